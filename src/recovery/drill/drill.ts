/**
 * `strata recover --drill`: a real recovery and start in a temporary directory. All writes to the object store go to an
 * overlay there, so the store's owner notices nothing.
 *
 * The owner may delete an object that the drill still needs, after it has written a replacement. A failure therefore
 * counts only if it recurs in a new recovery. That recovery checks only the branches that have not passed yet.
 */
import { chmodSync, mkdirSync, mkdtempSync, realpathSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import type { RecoveryReport } from '../../api/recovery/report.ts';
import type { CheckedBranch, DrillReport, DrillRequest } from '../../api/recovery/tools.ts';
import { LOOPBACK } from '../../base/net/addresses.ts';
import { Cleanup } from '../../base/process/cleanup.ts';
import { packageVersion } from '../../base/process/package-version.ts';
import { unprivilegedUser } from '../../compute/process/installation.ts';
import { runDirectoryOf } from '../../orchestration/host/platform-directory.ts';
import { stablePorts } from '../../platform/host/ports.ts';
import { type Platform, startPlatform } from '../../platform/platform.ts';
import { recoverDirectory } from '../recover.ts';
import { BranchCheck } from './branch-check.ts';
import { isolate } from './isolation.ts';
import { findMissingLayers } from './missing-layers.ts';

/** The sessions of the check do not count as activity. */
const SUSPEND_TIMEOUT_SECONDS = 86_400;

export async function runDrill(request: DrillRequest): Promise<DrillReport> {
  const passed = new Map<string, CheckedBranch>();
  for (let previousCount = Infinity; ;) {
    const report = await attempt(request, passed);
    const failureCount = report.damage.length + report.branches.filter(({ error }) => error !== null).length;
    if (failureCount === 0 || failureCount >= previousCount) return { is_passed: failureCount === 0, ...report };
    previousCount = failureCount;
    request.progress('repeating the failed checks, because a running platform may have replaced objects');
  }
}

async function attempt(
  request: DrillRequest,
  passed: Map<string, CheckedBranch>,
): Promise<Omit<DrillReport, 'is_passed'>> {
  const { progress, signal } = request;
  const cleanup = new Cleanup();
  try {
    const places = createDirectories(request.directory, cleanup);
    const recovered = await recoverDirectory({ ...request, ...places, acceptsTakeover: true, acceptsDamage: true });
    const { data_directory: _directory, owner_epoch: _epoch, ...report } = recovered;
    const missing = await findMissingLayers(request, places.overlayDirectory);
    const unreadyIds = isolate(places.dataDirectory);
    signal.throwIfAborted();
    progress('starting a temporary platform');
    const platform = await start(recovered, places);
    cleanup.add(() => platform.stop());
    const check = new BranchCheck(platform, places.dataDirectory, signal);
    const branches: CheckedBranch[] = [];
    for (const branch of report.branches) {
      if (unreadyIds.has(branch.id)) {
        branches.push({ ...branch, table_count: null, error: null });
        continue;
      }
      if (!passed.has(branch.id)) progress(`checking ${branch.project_name}/${branch.name}`);
      const checked = passed.get(branch.id) ?? (await check.run(branch));
      if (checked.error === null) passed.set(branch.id, checked);
      branches.push(checked);
    }
    return { ...report, branches, damage: [...report.damage, ...missing], warnings: [...report.warnings, ...missing] };
  } finally {
    await cleanup.run();
  }
}

type Places = Readonly<Record<'root' | 'dataDirectory' | 'overlayDirectory', string>>;

function createDirectories(given: string | undefined, cleanup: Cleanup): Places {
  if (given !== undefined) mkdirSync(given);
  const root = realpathSync(given ?? mkdtempSync(join(tmpdir(), 'strata-drill-')));
  const [dataDirectory, overlayDirectory] = [join(root, 'data'), join(root, 'overlay')];
  cleanup.add(() => {
    for (const path of [runDirectoryOf(dataDirectory), root]) rmSync(path, { recursive: true, force: true });
  });
  chmodSync(root, 0o711); // Postgres may run as another user.
  mkdirSync(overlayDirectory, { mode: 0o700 });
  mkdirSync(dataDirectory, { mode: unprivilegedUser() === undefined ? 0o700 : 0o711 });
  return { root, dataDirectory, overlayDirectory };
}

async function start(report: RecoveryReport, { root, dataDirectory, overlayDirectory }: Places): Promise<Platform> {
  const [pgPort, pooledPort, httpPort] = await stablePorts(root, LOOPBACK, 3);
  const options = {
    ...{ dataDir: dataDirectory, overlayDirectory, pgPort: pgPort!, pooledPort, httpPort: httpPort! },
    ...{ pgVersion: undefined, pgBinDir: report.pg_bin_dir, allowedExtensions: report.allowed_extensions },
    ...{ suspendTimeoutSeconds: SUSPEND_TIMEOUT_SECONDS, refillObjectStore: false },
  };
  return startPlatform(options, packageVersion(), () => {});
}
