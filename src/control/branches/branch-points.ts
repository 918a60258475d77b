/**
 * Resolves an LSN or a time to a point in a branch's history at which a branch can start, and finds the commit time of
 * such a point.
 *
 * Before its branch point, a branch shares the history of its ancestors. A point in that range belongs to the ancestor,
 * and a branch created there is the ancestor's child. pageserver/timeline/wal-index.ts defines which state a time
 * refers to.
 *
 * A branch that was restored in place (restores.ts) had a different history before. A time refers to the data that the
 * branch had then, so it may resolve to a backup branch. An LSN always refers to the current history.
 */
import { setTimeout as sleep } from 'node:timers/promises';

import type { TimelineStatus } from '../../api/control.ts';
import type { BranchOrigin } from '../../api/v2/branches.ts';
import { StrataError } from '../../base/errors.ts';
import { readTime } from '../../base/time-parser.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { formatLsn, parseLsn, withoutPageHeader } from '../../postgres/lsn.ts';
import { rootOf } from '../access/lineage.ts';
import type { ControlContext } from '../core/context.ts';
import { hasMaskedTimeline, refreshAround } from '../metadata/managed-branches.ts';
import { db, lit } from '../metadata/query.ts';
import type { BranchRow, RestoreRow } from '../metadata/metadata.ts';
import { formatTimestampMs, formatTimestampUs } from '../core/timestamps.ts';
import { isShard } from '../metadata/shard-layouts.ts';
import { startLsnOf } from '../metadata/branch-versions.ts';
import type { CopiedPoint } from '../endpoints/isolation.ts';
import { ownerOfTimeline, readableBackupsOf } from '../metadata/conditions.ts';
import { followOfTimeline, uncopiedError } from '../metadata/follows.ts';

/**
 * A client can ask for an LSN that Postgres has reported but not flushed yet, so the request waits for the flush. These
 * constants limit how far past the branch's head the LSN can be, in bytes, and how long the request waits. Postgres'
 * WAL writer flushes every 200 ms (`wal_writer_delay`).
 */
const UNFLUSHED_MAX = 64 * 1024 * 1024;
const UNFLUSHED_WAIT_MS = 2000;
const UNFLUSHED_POLL_MS = 50;

export interface PointOptions {
  readonly lsn?: string | undefined;
  readonly timestamp?: string | undefined;
}

export interface PointInHistory extends CopiedPoint {
  /** The requested time, if the point was given as a time. */
  readonly timestampUs?: number;
}

export class BranchPoints {
  readonly #context: ControlContext;

  constructor(context: ControlContext) {
    this.#context = context;
  }

  /**
   * Resolves an LSN or a time to a point in the branch's history, or returns the head if neither is given. Throws
   * `bad-request` or `history-gone` with the available range. Throws `forbidden` if an unrestricted branch would lead
   * into the history of a restricted one. A point after `lsnMax` is moved back to that LSN.
   */
  async find(branch: BranchRow, at: PointOptions, lsnMax = Infinity): Promise<PointInHistory> {
    let point = await this.findAnywhere(branch, at);
    if (point.lsn > lsnMax) point = { ...point, ...this.#owned(point.branch, lsnMax), isHead: false };
    if (branch.restricted === 1 || point.branch.restricted + point.keeper.restricted === 0) return point;
    if (point.keeper.restricted === 1) throw restrictedHistory(branch, point.keeper);
    let first = point.keeper;
    for (let next = this.#ancestorOf(first); next?.restricted === 0; next = this.#ancestorOf(next)) first = next;
    // The point lies in the history of a restricted ancestor. Allow it only if no commit lies between it and the branch
    // point of `first`. It then shows the same data with which that unrestricted branch began.
    const { storage } = this.#context;
    const lsn = startLsnOf(first);
    const isFirstState =
      point.timestampUs === undefined
        ? parsedLsn(at.lsn!) >= (await storage.lastCommitLsn(first.timeline_id, lsn))
        : point.timestampUs >= ((await storage.timestampOfLsn(first.timeline_id, lsn)) ?? 0);
    if (isFirstState && lsn <= lsnMax) return { ...point, branch: first, lsn };
    throw restrictedHistory(branch, point.branch);
  }

  /**
   * Resolves a point in history like `find()`, but also accepts a point in a restricted branch's history. Use it only
   * if no rows from that point will be shown to the caller.
   */
  async findAnywhere(branch: BranchRow, at: PointOptions): Promise<PointInHistory> {
    const point = this.#afterFirstCopy(branch, await this.#locate(branch, at));
    if (point.branch.init_source !== 'masked') return point;
    const lsn = refreshAround(this.#context.metadata, { timelineId: point.branch.timeline_id, lsn: point.lsn });
    return lsn === undefined ? point : { ...point, lsn, isHead: false };
  }

  /**
   * Returns the LSN from which all states of the branch can be read and compared. It excludes expired history, a
   * restricted ancestor's, an earlier major version's, and the copy with which the history began.
   */
  async firstLsn(branch: BranchRow): Promise<Lsn> {
    const { metadata, storage } = this.#context;
    let first = branch;
    for (;;) {
      const next = first.upgraded_lsn === null ? this.#ancestorOf(first) : undefined;
      if (next === undefined || next.restricted > branch.restricted) break;
      first = next;
    }
    const follow = followOfTimeline(metadata, first.timeline_id);
    if (follow?.copied_lsn === null) throw uncopiedError(branch);
    const { oldestLsn } = await storage.status(branch.timeline_id);
    return Math.max(oldestLsn, startLsnOf(first), follow?.copied_lsn ?? 0);
  }

  /** Rejects a point in a followed branch's history from before the initial copy of its source was complete. */
  #afterFirstCopy(branch: BranchRow, point: PointInHistory): PointInHistory {
    const follow = followOfTimeline(this.#context.metadata, point.branch.timeline_id);
    if (follow === undefined) return point;
    const { copied_lsn: lsn, copied_at: atMs } = follow;
    if (lsn === null || atMs === null) throw uncopiedError(branch);
    // If a time was requested, compare times instead of LSNs. A time resolves to the last commit before it, whose LSN
    // can precede the end of the initial copy.
    const isEarly = point.timestampUs === undefined ? point.lsn < lsn : point.timestampUs < atMs * 1000;
    if (!isEarly) return { ...point, lsn: Math.max(point.lsn, lsn) };
    throw new StrataError(
      'bad-request',
      `this point in the history of branch ${branch.name} is before the copy of its source was complete: ` +
        `oldest ${formatLsn(lsn)} (the state of ${formatTimestampMs(atMs)})`,
    );
  }

  async #locate(branch: BranchRow, { lsn, timestamp }: PointOptions): Promise<PointInHistory> {
    if (lsn !== undefined && timestamp !== undefined) {
      throw new StrataError('bad-request', 'cannot specify both an LSN and a timestamp');
    }
    if (lsn !== undefined) return this.#atLsn(branch, lsn);
    if (timestamp !== undefined) return this.#atTime(branch, readTime(timestamp).timeUs);
    return { branch, keeper: branch, lsn: await this.#context.storage.headLsn(branch.timeline_id), isHead: true };
  }

  /**
   * Returns the time of the last commit at or before the point, in microseconds since 1970. Returns undefined if no
   * user has committed yet.
   */
  async timestampUs({ branch, lsn }: PointInHistory): Promise<number | undefined> {
    const root = this.#rootOf(branch);
    // Return no time for a point at or before the start of the project's root branch. Such a point lies in the history
    // of the project template, which has no commits by users.
    if (branch.id === root.id && lsn <= root.ancestor_lsn) return undefined;
    const timestampUs = await this.#context.storage.timestampOfLsn(branch.timeline_id, lsn);
    return timestampUs === undefined || timestampUs < this.#beginningUs(root) ? undefined : timestampUs;
  }

  /**
   * Parses a client's LSN and returns it with the branch's head. The head is below the LSN if the LSN is in the future.
   *
   * `pg_current_wal_lsn()` and `pg_current_wal_insert_lsn()` can return positions that Postgres has not flushed yet, so
   * this waits briefly for the flush. The head is fetched only if the LSN is past `knownHead`.
   */
  async readLsn(branch: BranchRow, text: string, knownHead?: Lsn): Promise<{ lsn: Lsn; head: Lsn }> {
    const lsn = withoutPageHeader(parsedLsn(text));
    if (knownHead !== undefined && lsn <= knownHead) return { lsn, head: knownHead };
    const giveUpAt = performance.now() + UNFLUSHED_WAIT_MS;
    for (;;) {
      const head = await this.#context.storage.headLsn(branch.timeline_id);
      if (lsn <= head || lsn > head + UNFLUSHED_MAX || performance.now() > giveUpAt) return { lsn, head };
      await sleep(UNFLUSHED_POLL_MS);
    }
  }

  /**
   * Builds the error for an LSN that is outside the branch's history. `retained` has the oldest and newest LSNs that
   * storage can serve.
   */
  outside(branch: BranchRow, lsn: Lsn, retained: TimelineStatus): StrataError {
    const where = lsn < retained.oldestLsn ? 'before the beginning' : 'in the future';
    const backup = this.#context.metadata.get(readableBackupsOf(branch.id).limit(lit(1)));
    const advice = backup === undefined ? '' : `; the history from before the restore is in branch ${backup.name}`;
    return new StrataError(
      'bad-request',
      `LSN ${formatLsn(lsn)} is ${where} of branch ${branch.name}: ${retainedRangeText(retained)}${advice}`,
    );
  }

  async #atLsn(branch: BranchRow, text: string): Promise<PointInHistory> {
    const { storage } = this.#context;
    const { lsn, head } = await this.readLsn(branch, text);
    const status = await storage.status(branch.timeline_id);
    const oldestLsn = Math.max(status.oldestLsn, this.#rootOf(branch).ancestor_lsn);
    if (lsn < oldestLsn || lsn > head) throw this.outside(branch, lsn, { ...status, oldestLsn, newestLsn: head });
    const resolved = await storage.resolveLsn(branch.timeline_id, lsn);
    return { ...this.#owned(branch, resolved), keeper: branch, isHead: false };
  }

  async #atTime(branch: BranchRow, timestampUs: number): Promise<PointInHistory> {
    const { storage, now } = this.#context;
    const oldestUs = this.#beginningUs(branch);
    // `newestUs` is the end of the current millisecond, so a time within that millisecond is not rejected as being in
    // the future.
    const newestUs = (now() + 1) * 1000;
    if (timestampUs < oldestUs || timestampUs > newestUs) {
      const where = timestampUs > newestUs ? 'in the future' : 'before the beginning';
      const range = `oldest ${formatTimestampUs(oldestUs)}, newest ${formatTimestampUs(newestUs)}`;
      throw new StrataError(
        'bad-request',
        `time ${formatTimestampUs(timestampUs)} is ${where} of branch ${branch.name}: ${range}`,
      );
    }
    const keeper = this.#keeperOf(branch, timestampUs);
    await storage.headLsn(keeper.timeline_id); // Wait until storage has every commit made so far.
    // For a shard, include the transactions that were only prepared at the requested time, because the home shard may
    // already have committed them.
    const includesPrepared = isShard(branch);
    const lsn = await storage
      .lsnForTimestamp(keeper.timeline_id, timestampUs, includesPrepared)
      .catch(async (error: unknown) => {
        if (!(error instanceof StrataError) || error.code !== 'history-gone') throw error;
        // Replace storage's error about the requested time with one that names the branch.
        const retained = retainedRangeText(await storage.status(keeper.timeline_id));
        const state = `the state of branch ${branch.name} at ${formatTimestampUs(timestampUs)}`;
        throw new StrataError('history-gone', `${state} is no longer kept: ${retained}`, { cause: error });
      });
    const root = this.#rootOf(keeper);
    if (root.upgraded_lsn !== null && lsn < root.upgraded_lsn) {
      throw new StrataError(
        'history-gone',
        `time ${formatTimestampUs(timestampUs)} is before the upgrade by dump and restore with which the history ` +
          `of branch ${branch.name} begins: use the branch that has the previous version`,
      );
    }
    if (root.ancestor_timeline_id === root.timeline_id && lsn < root.ancestor_lsn) {
      // The root branch began as a base backup of an outside Postgres, so reject times before that backup ended.
      const firstUs = (await storage.timestampOfLsn(root.timeline_id, root.ancestor_lsn)) ?? 0;
      if (timestampUs < firstUs) {
        const range = `its first copy has the commits up to ${formatTimestampUs(firstUs)}`;
        const time = formatTimestampUs(timestampUs);
        throw new StrataError('bad-request', `time ${time} is before the beginning of branch ${branch.name}: ${range}`);
      }
    }
    return { ...this.#owned(keeper, lsn), keeper, isHead: false, timestampUs };
  }

  /**
   * Returns the branch that now holds the data that `branch` had at the given time. That is `branch` itself, unless a
   * later restore has moved the data to a backup branch.
   */
  #keeperOf(branch: BranchRow, timestampUs: number): BranchRow {
    const restores = this.#restoresSince(branch.id, timestampUs);
    if (restores.every((restore) => timestampUs <= restore.shared_until_us)) return branch;
    for (const restore of restores) {
      const backup = this.#context.metadata.byId('branches', restore.backup_id);
      if (backup?.deleted_at === null) return this.#keeperOf(backup, timestampUs);
      if (timestampUs <= restore.shared_until_us) continue;
      throw new StrataError(
        'history-gone',
        `the state of branch ${branch.name} at ${formatTimestampUs(timestampUs)} was replaced by the restore at ` +
          `${formatTimestampMs(restore.restored_at!)}, and the backup branch of that restore was deleted`,
      );
    }
    return branch;
  }

  /**
   * Returns the restores that replaced the branch's history after the given time, earliest first. For a backup branch,
   * this includes the restores of the original branch before the backup was created.
   */
  #restoresSince(branchId: string, timestampUs: number): RestoreRow[] {
    const { metadata } = this.#context;
    const restores = db.selectFrom('restores').selectAll();
    const found: RestoreRow[] = [];
    let id = branchId;
    for (let beforeMs = Number.MAX_SAFE_INTEGER; ;) {
      const since = restores
        .where('branch_id', '=', id)
        .where((eb) => eb('restored_at', '*', lit(1000)), '>', timestampUs)
        .where('restored_at', '<', beforeMs);
      found.push(...metadata.all(since));
      const made = metadata.get(restores.where('backup_id', '=', id));
      if (made === undefined || made.restored_at === null || made.restored_at * 1000 <= timestampUs) break;
      ({ branch_id: id, restored_at: beforeMs } = made as { branch_id: string; restored_at: number });
    }
    return found.toSorted((a, b) => a.restored_at! - b.restored_at!);
  }

  /**
   * Finds which timeline contains an LSN of the branch's history. Returns the branch or ancestor that owns that
   * timeline, and the LSN in it. An LSN from before the project was created is raised to the start of the project's
   * root branch.
   */
  #owned(branch: BranchRow, lsn: Lsn): { branch: BranchRow; lsn: Lsn } {
    let [owner, ownLsn] = [branch, lsn];
    while (ownLsn < startLsnOf(owner)) {
      const ancestor = this.#ancestorOf(owner);
      if (ancestor === undefined) break;
      // Cap the LSN at the branch point. This matters after a major version upgrade: an LSN in the WAL that the upgrade
      // itself wrote then resolves to the state before the upgrade.
      ownLsn = Math.min(ownLsn, owner.ancestor_lsn);
      owner = ancestor;
    }
    return { branch: owner, lsn: Math.max(ownLsn, owner.ancestor_lsn) };
  }

  /**
   * Finds the most recent major version upgrade in the branch's history. Returns the branch or ancestor whose timeline
   * that upgrade created, or undefined if there was no upgrade.
   */
  lastUpgrade(branch: BranchRow): BranchRow | undefined {
    const start = this.#lineageStart(branch);
    return start.upgraded_lsn === null ? undefined : start;
  }

  /**
   * Throws if a major upgrade lies between the two branches. Diff and merge match objects by OID and pages by LSN, and
   * an upgrade rewrites the catalogs.
   */
  rejectAcrossUpgrade(first: BranchRow, second: BranchRow, action: string, nextStep: string): void {
    const isSameVersion = first.pg_version === second.pg_version;
    const upgrades = [first, second].map((each) => this.lastUpgrade(each)?.timeline_id);
    if (isSameVersion && upgrades[0] === upgrades[1]) return;
    if (isSameVersion && first.pg_build !== second.pg_build) {
      const builds = `${first.pg_build} and ${second.pg_build}`;
      throw new StrataError('conflict', `cannot ${action} across a change of build (${builds}): ${nextStep}`);
    }
    const versions = isSameVersion
      ? `they reached Postgres ${first.pg_version} separately`
      : `Postgres ${first.pg_version} and ${second.pg_version}`;
    throw new StrataError('conflict', `cannot ${action} across a major upgrade (${versions}): ${nextStep}`);
  }

  /** Returns an ID that is equal for two branches if an OID identifies the same object in both. */
  lineageOf(branch: BranchRow): string {
    return this.#lineageStart(branch).timeline_id;
  }

  /** Describes the lineage of each branch, by branch ID. It reads each ancestor once. */
  originsOf(branches: readonly BranchRow[]): Record<string, BranchOrigin> {
    const startByTimeline = new Map<string, BranchRow>();
    const originOf = (branch: BranchRow): BranchOrigin => {
      const start = this.#lineageStart(branch, startByTimeline);
      return { kind: originKind(start), timeline_id: start.timeline_id };
    };
    return Object.fromEntries(branches.map((branch) => [branch.id, originOf(branch)]));
  }

  /** Returns true if the two branches have a common ancestor. A schema-only branch has no ancestor. */
  areRelated(branch: BranchRow, other: BranchRow): boolean {
    return this.#rootOf(branch).id === this.#rootOf(other).id;
  }

  /**
   * Returns the branch whose timeline began as a schema-only or masked copy and is the root of this branch's history,
   * or undefined if the history began otherwise. The root's `ancestor_lsn` is the end of the copy.
   */
  schemaCopyOf(branch: BranchRow): BranchRow | undefined {
    const root = this.#rootOf(branch);
    return root.init_source !== 'parent-data' && this.lastUpgrade(branch) === undefined ? root : undefined;
  }

  /**
   * Returns the branch whose timeline the last upgrade in the branch's history created, or else the root.
   * `startByTimeline` remembers the result for each ancestor timeline that the walk passes.
   */
  #lineageStart(branch: BranchRow, startByTimeline = new Map<string, BranchRow>()): BranchRow {
    const passed = [];
    let start = branch;
    while (start.upgraded_lsn === null) {
      const known = startByTimeline.get(start.ancestor_timeline_id);
      const next = known ?? this.#ancestorOf(start);
      if (next === undefined) break;
      passed.push(start.ancestor_timeline_id);
      start = next;
      if (known !== undefined) break;
    }
    for (const timelineId of passed) startByTimeline.set(timelineId, start);
    return start;
  }

  #rootOf(branch: BranchRow): BranchRow {
    return rootOf(this.#context.metadata, branch);
  }

  /** Returns the branch from whose timeline this branch was created, or undefined for a root branch. */
  #ancestorOf({ id, ancestor_timeline_id: timelineId }: BranchRow): BranchRow | undefined {
    const owner = this.#context.metadata.get(ownerOfTimeline(timelineId));
    return owner?.id === id ? undefined : owner;
  }

  /** Returns the start of the project's history, in microseconds since 1970. */
  #beginningUs({ project_id: projectId }: BranchRow): number {
    return this.#context.metadata.byId('projects', projectId)!.created_at * 1000;
  }
}

function originKind(start: BranchRow): BranchOrigin['kind'] {
  if (start.upgraded_lsn !== null) return 'upgrade';
  if (hasMaskedTimeline(start)) return 'masked';
  return start.init_source === 'parent-data' ? 'project' : 'schema';
}

export function restrictedHistory(branch: BranchRow, restricted: BranchRow): StrataError {
  return new StrataError(
    'forbidden',
    `this point in the history of branch ${branch.name} belongs to the restricted branch ${restricted.name}: ` +
      `specify a later point or, as a maintainer, use branch ${restricted.name}`,
  );
}

function retainedRangeText({ oldestLsn, oldestTimeMs, newestLsn }: TimelineStatus): string {
  const time = oldestTimeMs === undefined ? '' : ` (the state of ${formatTimestampMs(oldestTimeMs)})`;
  return `oldest ${formatLsn(oldestLsn)}${time}, newest ${formatLsn(newestLsn)}`;
}

export function parsedLsn(text: string): Lsn {
  try {
    return parseLsn(text);
  } catch (error) {
    throw new StrataError('bad-request', `invalid LSN ${JSON.stringify(text)}: expected a value such as 0/16B3748`, {
      cause: error,
    });
  }
}
