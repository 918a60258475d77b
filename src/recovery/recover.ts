/**
 * Rebuilds a platform's data directory from its object store (docs/internals/recovery/steps.md). It starts no service
 * and downloads no page. After an interruption, a new attempt starts from the beginning, with a new epoch.
 */
import { mkdtempDisposableSync, readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { RiskError } from '../api/access/risks.ts';
import type { RecoveryReport, RecoveryRequest } from '../api/recovery/report.ts';
import { pauseForTest } from '../base/process/test-pause.ts';
import type { StoreAccess } from '../base/store-access.ts';
import { Metadata, STATE_FILE_NAME } from '../control/metadata/metadata.ts';
import { Settings } from '../control/metadata/settings.ts';
import { type Keys, openKeyring } from '../object-store/encryption/keyring.ts';
import { type ObjectStore, ObjectStoreError } from '../object-store/object-store.ts';
import { absoluteLocation, openObjectStore } from '../object-store/open-object-store.ts';
import { claimOwnership, HEARTBEAT_INTERVAL_MS, lastHeartbeat } from '../object-store/ownership.ts';
import { chooseBackups, pauseNotes } from '../orchestration/admin/backup-setting.ts';
import { renewMetadataSecret } from '../orchestration/host/platform-directory.ts';
import { markRecovery } from '../orchestration/host/recovery-marker.ts';
import { explained, START_RETRY, writeIdentity } from '../orchestration/storage/object-store.ts';
import { writeRecoveryKey } from '../orchestration/storage/platform-keys.ts';
import { rejectDamage } from './damage.ts';
import { rejectSlotsInUse, takeOverSlots } from './followed-sources.ts';
import { downloadState } from './metadata.ts';
import { moveToNewHost, softwareWarnings } from './new-host.ts';
import { reconcile } from './reconcile/reconcile.ts';
import { openTarget } from './target-directory.ts';
import { checkTimelines, recoverTimelines } from './timelines.ts';

const OWNERSHIP_CLUSTER_VERSION = 12;
const SCRATCH_PREFIX = 'recovery-check-';
const POLL_MS = HEARTBEAT_INTERVAL_MS / 10;
/** A platform counts as stopped after this long without a heartbeat. */
const SILENCE_MS = 3 * HEARTBEAT_INTERVAL_MS;

export async function recoverDirectory(request: RecoveryRequest): Promise<RecoveryReport> {
  const url = absoluteLocation(request.objectStore);
  try {
    return await recover({ ...request, objectStore: url });
  } catch (error) {
    throw error instanceof ObjectStoreError ? explained(url, error) : error;
  }
}

async function recover(request: RecoveryRequest): Promise<RecoveryReport> {
  const { objectStore: url, overlayDirectory, progress } = request;
  const open = (access: StoreAccess) => openObjectStore(url, { access: { ...access, overlayDirectory } });
  const unowned = await openObjectStore(url, { access: { overlayDirectory }, retry: START_RETRY });
  const keys = request.keys ?? (await openKeyring(unowned, request.recoveryKey!));
  const { dataKey } = keys;
  if (!request.acceptsTakeover) await rejectInUse(unowned, progress);
  using target = await openTarget(request.dataDirectory);
  if (overlayDirectory === undefined) {
    progress('checking the metadata and the WAL');
    await checkStore(await open({ dataKey }), keys, { ...request, dataDirectory: target.path });
    progress('taking over the object store');
  }
  markRecovery(target.path, 'running');
  const ownerEpoch = await claimOwnership(unowned);
  await pauseForTest('recovery-claimed');
  const report = await fillDirectory(await open({ dataKey, ownerEpoch }), keys, {
    ...request,
    dataDirectory: target.path,
  });
  if (request.recoveryKey !== undefined) writeRecoveryKey(target.path, request.recoveryKey.trim());
  renewMetadataSecret(target.path);
  await pauseForTest('recovery-reconciled');
  markRecovery(target.path, 'finished');
  return report;
}

/** Watches the heartbeat. Its age would tell nothing, because the store's clock may differ from this machine's. */
async function rejectInUse(store: ObjectStore, progress: RecoveryRequest['progress']): Promise<void> {
  const first = await lastHeartbeat(store);
  if (first === undefined || first.isStopped) return;
  progress(`checking for ${SILENCE_MS / 1000} seconds that the previous platform has stopped`);
  for (let endMs = performance.now() + SILENCE_MS, isLast = false; !isLast;) {
    await sleep(POLL_MS);
    isLast = performance.now() >= endMs;
    const { mark, isStopped } = (await lastHeartbeat(store)) ?? first;
    if (isStopped) return;
    if (mark === first.mark) continue;
    const message =
      `the object store ${store.description} is in use (it has just received a heartbeat): ` +
      'stop its platform first, or this recovery replaces that platform permanently';
    throw new RiskError([{ name: 'accept_takeover', message }]);
  }
}

/** The claim stops the previous platform for ever, so a recovery that cannot succeed must fail before it. */
async function checkStore(
  store: ObjectStore,
  keys: Keys,
  { dataDirectory, acceptsTakeover, acceptsDamage }: RecoveryRequest,
): Promise<void> {
  // An interrupted attempt leaves its copy of the secrets.
  for (const name of readdirSync(dataDirectory).filter((each) => each.startsWith(SCRATCH_PREFIX))) {
    rmSync(join(dataDirectory, name), { recursive: true });
  }
  using scratch = mkdtempDisposableSync(join(dataDirectory, SCRATCH_PREFIX));
  const { damage } = await downloadState(store, keys, scratch.path);
  const metadata = Metadata.open(join(scratch.path, STATE_FILE_NAME));
  const isFenced = Number(new Settings(metadata).get('cluster-version') ?? Infinity) >= OWNERSHIP_CLUSTER_VERSION;
  try {
    if (!acceptsDamage) rejectDamage([...damage, ...(await checkTimelines(store, metadata))], 'before-claim');
    if (!acceptsTakeover) await rejectSlotsInUse(metadata, scratch.path);
  } finally {
    metadata.close();
  }
  if (isFenced || acceptsTakeover) return;
  const problem = "the cluster's upgrade was not finalized, and nodes of an earlier release do not notice a recovery";
  throw new RiskError([{ name: 'accept_takeover', message: `${problem}: stop all nodes first` }]);
}

/** Reads the metadata before the timelines, so that storage is ahead if the previous platform is still uploading. */
async function fillDirectory(store: ObjectStore, keys: Keys, request: RecoveryRequest): Promise<RecoveryReport> {
  const { dataDirectory, progress, acceptsDamage = false } = request;
  const state = await downloadState(store, keys, dataDirectory);
  if (!acceptsDamage) rejectDamage(state.damage, 'after-claim');
  const warnings = softwareWarnings(state.software, dataDirectory);
  const warn = (text: string) => void warnings.push(text);
  const metadata = Metadata.open(join(dataDirectory, STATE_FILE_NAME));
  try {
    if (request.overlayDirectory === undefined)
      warnings.push(...(await takeOverSlots(metadata, dataDirectory, store.ownerEpoch!)));
    progress('finding the end of each branch');
    const stored = await recoverTimelines(store, metadata, state.atMs, acceptsDamage, warn);
    const damage = [...state.damage, ...stored.damage];
    const context = { ...stored, metadata, metadataAtMs: state.atMs, nowMs: Date.now(), warn };
    const branches = reconcile({ ...context, pgBinDir: state.software.pgBinDir });
    moveToNewHost(context);
    const settings = new Settings(metadata);
    await writeIdentity(store, settings.get('object-store-id')!, keys); // The object may be corrupt or missing.
    settings.noteRecovery('recovery', undefined);
    settings.delete('unfinished-move');
    settings.set('object-store-url', request.objectStore);
    settings.set('owner-epoch', String(store.ownerEpoch));
    if (request.overlayDirectory === undefined)
      warnings.push(...pauseNotes(chooseBackups(undefined, settings, request.objectStore)));
    return {
      data_directory: dataDirectory,
      owner_epoch: store.ownerEpoch!,
      metadata_changed_at: new Date(state.atMs).toISOString(),
      branches,
      pg_versions: state.software.pgVersions,
      extensions: state.software.extensions.map(({ name, pgVersion }) => ({ name, pg_version: pgVersion })),
      pg_bin_dir: state.software.pgBinDir,
      allowed_extensions: state.software.allowedExtensions ?? [],
      warnings: [...damage, ...warnings],
      damage,
    };
  } finally {
    metadata.close();
  }
}
