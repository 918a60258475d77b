/**
 * Scrubs offloaded WAL. Every object is read, and must pass its checksum and match its name. Together, a timeline's
 * objects must cover all WAL from the oldest readable LSN to the LSN that the safekeepers report as offloaded. Batches
 * of recent WAL are read too, and must cover the rest of what the safekeepers report as stored.
 *
 * A corrupt or missing object can be restored while a safekeeper still has that WAL on disk, by asking it to offload
 * again. Pages do not depend on offloaded WAL, but rebuilding a corrupt layer and reading old WAL do.
 *
 * Objects are superseded and deleted during the scrub, so an apparent problem is rechecked against a fresh listing.
 */

import { setTimeout as sleep } from 'node:timers/promises';
import type { Finding } from '../../api/scrub.ts';
import { SafekeeperClient, type SafekeeperEndpoint } from '../../api/safekeeper.ts';
import type { TimelineWalStatus } from '../../api/safekeeper-protocol.ts';
import { toStrataError } from '../../base/errors.ts';
import { isObjectError, listAll, type ObjectStore } from '../../object-store/object-store.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';
import { BATCH_PREFIX } from '../../safekeeper/batches/batch-format.ts';
import { StoredBatches } from '../../safekeeper/batches/stored-batches.ts';
import {
  decodeOffloaded,
  OFFLOADED_PREFIX,
  type OffloadedName,
  offloadedPrefix,
} from '../../safekeeper/offloaded-segment.ts';
import { OffloadedWal } from '../../safekeeper/offloaded-wal.ts';

export interface WalScrubOptions {
  readonly store: ObjectStore;
  readonly safekeepers: readonly SafekeeperEndpoint[];
  readonly isWanted: (timelineId: string) => boolean;
  /** The LSN at which each timeline's WAL begins, unless it was rebuilt. */
  readonly startLsns: ReadonlyMap<string, Lsn>;
  /** The timelines whose WAL was lost and rebuilt. Their stored WAL may begin later than the LSN in `startLsns`. */
  readonly rebuilt: ReadonlySet<string>;
  readonly onProgress: (objects: number, bytes: number) => void;
  readonly signal: AbortSignal;
}

export interface WalScrub {
  readonly findings: WalFinding[];
  objects: number;
  bytes: number;
}

/** A problem with the WAL in the range `[fromLsn, endLsn)`. The IDs are empty if the head of a batch is corrupt. */
export interface WalFinding extends Finding {
  readonly tenantId: string;
  readonly fromLsn: Lsn;
  readonly endLsn: Lsn;
  /** True if the offloaded WAL object is corrupt, and false if it is missing. */
  readonly isDamaged: boolean;
}

/** The safekeepers' statuses for one timeline. Empty if no safekeeper responded. */
type Statuses = readonly TimelineWalStatus[];

type Range = Pick<OffloadedName, 'fromLsn' | 'endLsn'>;

const RESTORE_MS = 90_000;
const POLL_MS = 500;
const ATTEMPTS = 3;

export async function scrubWal(options: WalScrubOptions): Promise<WalScrub> {
  const { store, isWanted, onProgress, signal } = options;
  const wal = new OffloadedWal(store);
  const result: WalScrub = { findings: [], objects: 0, bytes: 0 };
  const known = await statusesOf(options);
  const batches = new StoredBatches(store);
  await checkBatches(options, batches, result);
  const tenants = new Map<string, string>();
  for (const [timelineId, [status]] of known) tenants.set(timelineId, status!.tenantId);
  for await (const { name } of listAll(store, OFFLOADED_PREFIX)) {
    const [, tenantId, timelineId] = name.split('/');
    if (tenantId !== undefined && timelineId !== undefined) tenants.set(timelineId, tenantId);
  }
  for (const [timelineId, tenantId] of tenants) {
    if (!isWanted(timelineId)) continue;
    for (const object of await wal.list({ tenantId, timelineId })) {
      signal.throwIfAborted();
      const found = await checkObject(store, tenantId, timelineId, object, result);
      if (found !== undefined) result.findings.push(found);
      onProgress(result.objects, result.bytes);
    }
    const objects = await wal.list({ tenantId, timelineId });
    if (holesIn(options, timelineId, known.get(timelineId) ?? [], objects, batches).length === 0) continue;
    result.findings.push(...(await holesOf(options, tenantId, timelineId, batches)));
  }
  return result;
}

/**
 * Asks the safekeepers to offload corrupt or missing WAL objects again, where they still have the WAL. Resolves to the
 * scrub findings that were repaired.
 */
export async function restoreWal(options: WalScrubOptions, findings: readonly WalFinding[]): Promise<WalFinding[]> {
  const { store, safekeepers, signal } = options;
  const wal = new OffloadedWal(store);
  const wanted: WalFinding[] = [];
  const known = findings.length === 0 ? new Map<string, Statuses>() : await statusesOf(options);
  for (const finding of findings) {
    const has = ({ localStartLsn }: TimelineWalStatus): boolean => localStartLsn <= finding.fromLsn;
    // The safekeepers delete a batch after they have replaced it, because it has the WAL of other timelines too.
    if (!finding.name.startsWith(BATCH_PREFIX)) {
      if (!(known.get(finding.timelineId) ?? []).some(has)) continue;
      if (finding.isDamaged) await store.delete(finding.name);
    }
    wanted.push(finding);
  }
  for (const endpoint of wanted.length === 0 ? [] : safekeepers) {
    const client = new SafekeeperClient(endpoint);
    // A request for any of its timelines makes a safekeeper replace all batches.
    const hasBatch = wanted.some(({ name }) => name.startsWith(BATCH_PREFIX));
    const any = hasBatch ? (await client.walStatus().catch(() => [])).slice(0, 1) : [];
    // Ignore failures, because it is enough that one of the safekeepers uploads the WAL again.
    for (const { tenantId, timelineId } of [...any, ...wanted.filter((each) => known.has(each.timelineId))])
      await client.offloadAgain(tenantId, timelineId).catch(() => {});
    client.close();
  }
  const batches = new StoredBatches(store);
  const isRestored = async (finding: WalFinding): Promise<boolean> => {
    const { name, timelineId, fromLsn, endLsn, isDamaged } = finding;
    if (!name.startsWith(BATCH_PREFIX)) return uncovered(await wal.list(finding), fromLsn, endLsn).length === 0;
    if (isDamaged) return (await store.list(name)).objects.length === 0;
    await batches.refresh();
    return uncovered([...piecesOf(batches, timelineId), ...(await wal.list(finding))], fromLsn, endLsn).length === 0;
  };
  const restored: WalFinding[] = [];
  const deadline = performance.now() + RESTORE_MS;
  for (const finding of wanted) {
    for (;;) {
      const isDone = await isRestored(finding);
      if (isDone) restored.push(finding);
      if (isDone || performance.now() > deadline) break;
      await sleep(POLL_MS, undefined, { signal });
    }
  }
  return restored;
}

/** Collects the WAL statuses of all safekeepers, by timeline ID. */
async function statusesOf({ safekeepers }: WalScrubOptions): Promise<Map<string, Statuses>> {
  const found = new Map<string, TimelineWalStatus[]>();
  for (const endpoint of safekeepers) {
    const client = new SafekeeperClient(endpoint);
    const statuses = await client.walStatus().catch(() => []);
    client.close();
    for (const status of statuses.filter(({ damage }) => damage === undefined))
      found.set(status.timelineId, [...(found.get(status.timelineId) ?? []), status]);
  }
  return found;
}

async function checkBatches(options: WalScrubOptions, batches: StoredBatches, result: WalScrub): Promise<void> {
  const { isWanted, onProgress, signal } = options;
  const report = (name: string, { tenantId = '', timelineId = '', fromLsn = 0, endLsn = 0 } = {}): void => {
    const place = { where: 'object store', name, offset: 0, reason: 'the batch of recent WAL is corrupt' } as const;
    result.findings.push({ ...place, tenantId, timelineId, fromLsn, endLsn, isDamaged: true });
  };
  await batches.refresh({ signal });
  for (const name of batches.damaged) report(name);
  for (const batch of batches.known) {
    signal.throwIfAborted();
    const pieces = batch.pieces.filter(({ head }) => isWanted(head.timelineId));
    const isIntact = (entries: typeof pieces): Promise<boolean> =>
      batches.read(batch, entries).then(
        () => true,
        (error: unknown) => {
          if (!isObjectError(error, 'not-found') && !isObjectError(error, 'damaged')) throw error;
          return isObjectError(error, 'not-found');
        },
      );
    if (pieces.length === 0) continue;
    if (!(await isIntact(pieces)))
      for (const piece of pieces) if (!(await isIntact([piece]))) report(batch.name, piece.head);
    result.objects++;
    result.bytes += pieces.reduce((sum, { sizeBytes }) => sum + sizeBytes, batch.headBytes);
    onProgress(result.objects, result.bytes);
  }
}

function piecesOf(batches: StoredBatches, timelineId: string): Range[] {
  return batches.known.flatMap(({ pieces }) =>
    pieces.flatMap(({ head }) => (head.timelineId === timelineId ? head : [])),
  );
}

async function checkObject(
  store: ObjectStore,
  tenantId: string,
  timelineId: string,
  { name, fromLsn, endLsn }: OffloadedName,
  result: WalScrub,
): Promise<WalFinding | undefined> {
  try {
    const bytes = await store.get(name);
    result.objects++;
    result.bytes += bytes.length;
    await decodeOffloaded(name, bytes);
    return undefined;
  } catch (error) {
    // Ignore a listed WAL object that has disappeared. Either a newer object superseded it, or the check for gaps will
    // report it.
    if (isObjectError(error, 'not-found')) return undefined;
    if (isObjectError(error, 'transient') || isObjectError(error, 'denied')) throw error;
    const reason = toStrataError(error).message;
    const place = { where: 'object store', name, offset: 0, reason } as const;
    return { ...place, timelineId, tenantId, fromLsn, endLsn, isDamaged: true };
  }
}

/**
 * Finds gaps in a timeline's offloaded WAL. Apparent gaps are rechecked, because unneeded WAL is deleted concurrently.
 */
async function holesOf(
  options: WalScrubOptions,
  tenantId: string,
  timelineId: string,
  batches: StoredBatches,
): Promise<WalFinding[]> {
  const wal = new OffloadedWal(options.store);
  let holes: ReturnType<typeof holesIn> = [];
  for (let attempt = 1; attempt <= ATTEMPTS; attempt++) {
    const statuses = (await statusesOf(options)).get(timelineId) ?? [];
    await batches.refresh();
    holes = holesIn(options, timelineId, statuses, await wal.list({ tenantId, timelineId }), batches);
    if (holes.length === 0) return [];
  }
  return holes.map((hole) => {
    const reason = `no object contains the WAL from ${formatLsn(hole.fromLsn)} to ${formatLsn(hole.endLsn)}`;
    const name = offloadedPrefix(tenantId, timelineId);
    return { where: 'object store', name, offset: 0, reason, ...hole, timelineId, tenantId, isDamaged: false };
  });
}

function holesIn(
  { startLsns, rebuilt }: WalScrubOptions,
  timelineId: string,
  statuses: Statuses,
  objects: readonly OffloadedName[],
  batches: StoredBatches,
): (Range & { readonly name?: string })[] {
  const offloadedLsn = Math.max(0, ...statuses.map((status) => status.offloadedLsn));
  const oldestLsns = statuses.flatMap(({ feedback }) => (feedback === undefined ? [] : [feedback.oldestLsn]));
  const startLsn = startLsns.get(timelineId);
  // Report missing WAL before the first offloaded object only if it is known where the offloaded WAL should start. That
  // is unknown in these cases:
  // - The WAL was rebuilt after a loss, and so can begin later than the timeline does.
  // - No safekeeper has heard from the pageserver which WAL is still needed.
  const isBeginKnown = startLsn !== undefined && oldestLsns.length > 0 && !rebuilt.has(timelineId);
  const firstLsn = Math.min(offloadedLsn, ...objects.map(({ fromLsn }) => fromLsn));
  const storedLsn = Math.max(0, ...statuses.map(({ upload }) => upload?.storedLsn ?? 0));
  const unbatched = uncovered([...objects, ...piecesOf(batches, timelineId)], offloadedLsn, storedLsn);
  return [
    ...uncovered(objects, isBeginKnown ? Math.max(startLsn, ...oldestLsns) : firstLsn, offloadedLsn),
    ...unbatched.map((hole) => ({ ...hole, name: BATCH_PREFIX })),
  ];
}

/** Returns the parts of the WAL range `[fromLsn, endLsn)` that no offloaded object covers. */
export function uncovered(objects: readonly Range[], fromLsn: Lsn, endLsn: Lsn): { fromLsn: Lsn; endLsn: Lsn }[] {
  const holes: { fromLsn: Lsn; endLsn: Lsn }[] = [];
  let at = fromLsn;
  for (const object of [...objects].sort((a, b) => a.fromLsn - b.fromLsn)) {
    if (object.fromLsn >= endLsn) break;
    if (object.fromLsn > at) holes.push({ fromLsn: at, endLsn: object.fromLsn });
    at = Math.max(at, object.endLsn);
  }
  if (at < endLsn) holes.push({ fromLsn: at, endLsn });
  return holes;
}
