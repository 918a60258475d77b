/**
 * `strata cluster recover`: recovers the data directory of one machine into `recovered/` in the control plane's data
 * directory, and creates a cluster from it. The cluster gets a new authority and platform secret, so the nodes of the
 * lost one cannot join it.
 *
 * `recovered/report.json` marks the end of the first step, which a second attempt then skips.
 */
import { existsSync, readFileSync, rmSync } from 'node:fs';
import { join, resolve } from 'node:path';
import type { ClusterInitOptions, ClusterRecovery, InitializedCluster } from '../api/cluster-options.ts';
import type { RecoveryReport } from '../api/recovery/report.ts';
import { makeDirectories } from '../base/disk/directories.ts';
import { writeFileDurably } from '../base/disk/durable-file.ts';
import { StrataError } from '../base/errors.ts';
import { copyPlatformFiles } from '../cluster/backups/backup-load.ts';
import { readNodeFile } from '../cluster/link/node-file.ts';
import { assertNoMetadata, type ClusterSeed, initCluster, RECOVERY_SEED_ID } from '../cluster/setup.ts';
import { openObjectStore } from '../object-store/open-object-store.ts';
import { latestEpoch } from '../object-store/ownership.ts';
import { readSecrets } from '../orchestration/host/platform-directory.ts';
import { RECOVERY_KEY_FILE_NAME } from '../orchestration/storage/platform-keys.ts';
import { recoverDirectory } from './recover.ts';

/** The files that a recovery has in addition to those of a backup. */
const FURTHER_FILES = [RECOVERY_KEY_FILE_NAME, 'tls/provided-cert.pem', 'tls/provided-key.pem'];
const START_AGAIN = 'start again with an empty data directory and metadata database, and keep the bucket';

export async function recoverCluster(
  options: ClusterInitOptions,
  recovery: ClusterRecovery,
): Promise<InitializedCluster> {
  const path = resolve(options.dataDir, 'recovered');
  let report!: RecoveryReport;
  const cluster = await initCluster(options, async () => {
    report = await recoverOnce(options, recovery, path);
    return seedOf(path);
  });
  rmSync(path, { recursive: true });
  const directory = resolve(options.dataDir);
  const warnings = report.warnings.map((text) => text.replaceAll(report.data_directory, directory));
  return { ...cluster, recovery: { ...report, data_directory: directory, warnings } };
}

async function recoverOnce(
  { dataDir, state, objectStore }: ClusterInitOptions,
  recovery: ClusterRecovery,
  path: string,
): Promise<RecoveryReport> {
  const reportFile = join(path, 'report.json');
  if (existsSync(reportFile)) {
    const report = JSON.parse(readFileSync(reportFile, 'utf8')) as RecoveryReport;
    if ((await latestEpoch(await openObjectStore(objectStore))) === report.owner_epoch) return report;
    throw new StrataError('conflict', `the unfinished recovery in ${path} does not own ${objectStore}: ${START_AGAIN}`);
  }
  // These checks come first, because the recovery stops the previous cluster for ever.
  if (readNodeFile(dataDir, 'control') !== undefined) {
    throw new StrataError('conflict', `${resolve(dataDir)} holds the keys of another cluster: ${START_AGAIN}`);
  }
  await assertNoMetadata(state);
  makeDirectories(dataDir, 0o700);
  const progress = (text: string) => console.error(`${text} …`);
  const report = await recoverDirectory({ ...recovery, objectStore, dataDirectory: path, progress });
  writeFileDurably(reportFile, JSON.stringify(report), 0o600);
  return report;
}

function seedOf(path: string): ClusterSeed {
  return {
    id: RECOVERY_SEED_ID,
    adminPassword: readSecrets(path).adminPassword,
    copyFiles: (dataDirectory) => {
      copyPlatformFiles(path, dataDirectory);
      for (const name of FURTHER_FILES.filter((each) => existsSync(join(path, each)))) {
        writeFileDurably(join(dataDirectory, name), readFileSync(join(path, name)), 0o600);
      }
    },
    upload: async () => {},
  };
}
