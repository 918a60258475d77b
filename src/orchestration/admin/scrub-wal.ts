/**
 * Scrubs offloaded WAL. Every object is read, and must pass its checksum and match its name. Together, a timeline's
 * objects must cover all WAL from the oldest readable LSN to the LSN that the safekeepers report as offloaded.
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

/** A problem with the WAL in the range `[fromLsn, endLsn)`. */
export interface WalFinding extends Finding {
  readonly tenantId: string;
  readonly fromLsn: Lsn;
  readonly endLsn: Lsn;
  /** True if the offloaded WAL object is corrupt, and false if it is missing. */
  readonly isDamaged: boolean;
}

/** The safekeepers' statuses for one timeline. Empty if no safekeeper responded. */
type Statuses = readonly TimelineWalStatus[];

const RESTORE_MS = 90_000;
const POLL_MS = 500;
const ATTEMPTS = 3;

export async function scrubWal(options: WalScrubOptions): Promise<WalScrub> {
  const { store, isWanted, onProgress, signal } = options;
  const wal = new OffloadedWal(store);
  const result: WalScrub = { findings: [], objects: 0, bytes: 0 };
  const known = await statusesOf(options);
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
    if (
      holesIn(options, timelineId, known.get(timelineId) ?? [], await wal.list({ tenantId, timelineId })).length === 0
    )
      continue;
    result.findings.push(...(await holesOf(options, tenantId, timelineId)));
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
    if (!(known.get(finding.timelineId) ?? []).some(has)) continue;
    if (finding.isDamaged) await store.delete(finding.name);
    wanted.push(finding);
  }
  for (const { tenantId, timelineId } of wanted) {
    for (const endpoint of safekeepers) {
      const client = new SafekeeperClient(endpoint);
      // Ignore failures, because it is enough that one of the safekeepers uploads the WAL again.
      await client.offloadAgain(tenantId, timelineId).catch(() => {});
      client.close();
    }
  }
  const restored: WalFinding[] = [];
  const deadline = performance.now() + RESTORE_MS;
  for (const finding of wanted) {
    const { tenantId, timelineId, fromLsn, endLsn } = finding;
    for (;;) {
      const left = uncovered(await wal.list({ tenantId, timelineId }), fromLsn, endLsn);
      if (left.length === 0) restored.push(finding);
      if (left.length === 0 || performance.now() > deadline) break;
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
async function holesOf(options: WalScrubOptions, tenantId: string, timelineId: string): Promise<WalFinding[]> {
  const wal = new OffloadedWal(options.store);
  let holes: { fromLsn: Lsn; endLsn: Lsn }[] = [];
  for (let attempt = 1; attempt <= ATTEMPTS; attempt++) {
    const statuses = (await statusesOf(options)).get(timelineId) ?? [];
    holes = holesIn(options, timelineId, statuses, await wal.list({ tenantId, timelineId }));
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
): { fromLsn: Lsn; endLsn: Lsn }[] {
  const offloadedLsn = Math.max(0, ...statuses.map((status) => status.offloadedLsn));
  const oldestLsns = statuses.flatMap(({ feedback }) => (feedback === undefined ? [] : [feedback.oldestLsn]));
  const startLsn = startLsns.get(timelineId);
  // Report missing WAL before the first offloaded object only if it is known where the offloaded WAL should start. That
  // is unknown in these cases:
  // - The WAL was rebuilt after a loss, and so can begin later than the timeline does.
  // - No safekeeper has heard from the pageserver which WAL is still needed.
  const isBeginKnown = startLsn !== undefined && oldestLsns.length > 0 && !rebuilt.has(timelineId);
  const firstLsn = Math.min(offloadedLsn, ...objects.map(({ fromLsn }) => fromLsn));
  return uncovered(objects, isBeginKnown ? Math.max(startLsn, ...oldestLsns) : firstLsn, offloadedLsn);
}

/** Returns the parts of the WAL range `[fromLsn, endLsn)` that no offloaded object covers. */
export function uncovered(
  objects: readonly Pick<OffloadedName, 'fromLsn' | 'endLsn'>[],
  fromLsn: Lsn,
  endLsn: Lsn,
): { fromLsn: Lsn; endLsn: Lsn }[] {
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
