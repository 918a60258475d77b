/**
 * Points in a branch's history: from an LSN or a time to the LSN where a branch may begin, and back to the time of what is there.
 *
 * A branch's history is that of another below the point where it began, so a point may lie in any of those that it comes from: then it is a point of that
 * one, and a branch made there is its child. Which state is meant by a time is said in pageserver/timeline/wal-index.ts.
 *
 * A branch that was restored in place (restores.ts) had another history before. A time means what the branch was then, so it may lie in a backup; an LSN is
 * one of the history that the branch has.
 */
import { setTimeout as sleep } from 'node:timers/promises';

import type { TimelineStatus } from '../../api/control.ts';
import { StrataError } from '../../base/errors.ts';
import { readTime } from '../../base/written-time.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { formatLsn, parseLsn, withoutPageHeader } from '../../postgres/lsn.ts';
import type { ControlContext } from '../core/context.ts';
import { db, lit, type Parameter, prepared } from '../state/query.ts';
import type { BranchRow, RestoreRow } from '../state/state.ts';
import { formatTimestampMs, formatTimestampUs } from '../core/timestamps.ts';
import { isShard } from '../state/shard-layouts.ts';
import { startLsnOf } from '../state/branch-versions.ts';

/** How far before its flush a server may tell a position, in bytes, and for how long: its WAL writer comes every 200 ms (wal_writer_delay). */
const UNFLUSHED_MAX = 64 * 1024 * 1024;
const UNFLUSHED_WAIT_MS = 2000;
const UNFLUSHED_POLL_MS = 50;

export interface PointOptions {
  readonly lsn?: string | undefined;
  readonly timestamp?: string | undefined;
}

export interface PointInHistory {
  /** The branch that was asked about, or the one that it comes from in whose own history the point lies; that may be deleted. */
  readonly branch: BranchRow;
  /** Whose history was looked at: the branch that was asked about, or the backup that has what it was at that time. */
  readonly keeper: BranchRow;
  /** The end of a record. */
  readonly lsn: Lsn;
  /** Whether it is where the branch ended just now. */
  readonly isHead: boolean;
  /** The time that was asked for. */
  readonly timestampUs?: number;
}

const otherOwnerOf = prepared((timelineId: Parameter<string>, branchId: Parameter<string>) =>
  db.selectFrom('branches').selectAll().where('timeline_id', '=', timelineId).where('id', '<>', branchId),
);

export class BranchPoints {
  readonly #context: ControlContext;

  constructor(context: ControlContext) {
    this.#context = context;
  }

  /** The point that is asked for; the head when neither an LSN nor a time is. `bad-request` and `history-gone` name what there is. */
  async find(branch: BranchRow, { lsn, timestamp }: PointOptions): Promise<PointInHistory> {
    if (lsn !== undefined && timestamp !== undefined) {
      throw new StrataError('bad-request', 'cannot specify both an LSN and a timestamp');
    }
    if (lsn !== undefined) return this.#atLsn(branch, lsn);
    if (timestamp !== undefined) return this.#atTime(branch, readTime(timestamp).timeUs);
    return { branch, keeper: branch, lsn: await this.#context.storage.headLsn(branch.timeline_id), isHead: true };
  }

  /** When the latest commit of the state at a point was made, in microseconds since 1970; undefined when nobody has committed yet. */
  async timestampUs({ branch, lsn }: PointInHistory): Promise<number | undefined> {
    const root = this.#rootOf(branch);
    // What is in the template was committed by us.
    if (branch.id === root.id && lsn <= root.ancestor_lsn) return undefined;
    const timestampUs = await this.#context.storage.timestampOfLsn(branch.timeline_id, lsn);
    return timestampUs === undefined || timestampUs < this.#beginningUs(root) ? undefined : timestampUs;
  }

  /**
   * An LSN that a client gave, and the head, which is below it when the LSN is in the future. pg_current_wal_lsn() and pg_current_wal_insert_lsn() tell
   * positions that Postgres has still to flush: they are waited for. The head that a caller has just asked for is asked for again only when the LSN is past it.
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

  /** The error for an LSN that the branch does not have; what it has is in `kept`. */
  outside(branch: BranchRow, lsn: Lsn, kept: TimelineStatus): StrataError {
    const where = lsn < kept.oldestLsn ? 'before the beginning' : 'in the future';
    const backup = this.#context.state.get(
      db
        .selectFrom('restores')
        .innerJoin('branches', 'branches.id', 'backup_id')
        .selectAll('branches')
        .where('branch_id', '=', branch.id)
        .where('restored_at', 'is not', null)
        .where('deleted_at', 'is', null)
        .orderBy('restored_at', 'desc')
        .limit(lit(1)),
    );
    const advice = backup === undefined ? '' : `; the history from before the restore is in branch ${backup.name}`;
    return new StrataError(
      'bad-request',
      `LSN ${formatLsn(lsn)} is ${where} of branch ${branch.name}: ${keptText(kept)}${advice}`,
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
    const newestUs = (now() + 1) * 1000; // To the end of this millisecond.
    if (timestampUs < oldestUs || timestampUs > newestUs) {
      const where = timestampUs > newestUs ? 'in the future' : 'before the beginning';
      const range = `oldest ${formatTimestampUs(oldestUs)}, newest ${formatTimestampUs(newestUs)}`;
      throw new StrataError(
        'bad-request',
        `time ${formatTimestampUs(timestampUs)} is ${where} of branch ${branch.name}: ${range}`,
      );
    }
    const keeper = this.#keeperOf(branch, timestampUs);
    await storage.headLsn(keeper.timeline_id); // So that every commit up to now is known.
    // The home shard may have committed a transaction that this shard had only prepared by then.
    const includesPrepared = isShard(branch);
    const lsn = await storage
      .lsnForTimestamp(keeper.timeline_id, timestampUs, includesPrepared)
      .catch(async (error: unknown) => {
        if (!(error instanceof StrataError) || error.code !== 'history-gone') throw error;
        const kept = keptText(await storage.status(keeper.timeline_id)); // storage knows no names
        const state = `the state of branch ${branch.name} at ${formatTimestampUs(timestampUs)}`;
        throw new StrataError('history-gone', `${state} is no longer kept: ${kept}`, { cause: error });
      });
    const root = this.#rootOf(keeper);
    if (root.upgraded_lsn !== null && lsn < root.upgraded_lsn) {
      throw new StrataError(
        'history-gone',
        `time ${formatTimestampUs(timestampUs)} is before the upgrade by dump and restore with which the history of branch ${branch.name} begins: use the branch that has the previous version`,
      );
    }
    return { ...this.#owned(keeper, lsn), keeper, isHead: false, timestampUs };
  }

  /** Who has what the branch was at a time: itself, or the backup of a restore since then. */
  #keeperOf(branch: BranchRow, timestampUs: number): BranchRow {
    const restores = this.#restoresSince(branch.id, timestampUs);
    if (restores.every((restore) => timestampUs <= restore.shared_until_us)) return branch;
    for (const restore of restores) {
      const backup = this.#context.state.get(
        db.selectFrom('branches').selectAll().where('id', '=', restore.backup_id).where('deleted_at', 'is', null),
      );
      if (backup !== undefined) return this.#keeperOf(backup, timestampUs);
      if (timestampUs <= restore.shared_until_us) continue;
      throw new StrataError(
        'history-gone',
        `the state of branch ${branch.name} at ${formatTimestampUs(timestampUs)} was replaced by the restore at ${formatTimestampMs(restore.restored_at!)}, and the backup branch of that restore was deleted`,
      );
    }
    return branch;
  }

  /** Each that gave the branch another history than it had at a time, the earliest first. Before it was made, a backup was the branch that it keeps. */
  #restoresSince(branchId: string, timestampUs: number): RestoreRow[] {
    const { state } = this.#context;
    const restores = db.selectFrom('restores').selectAll();
    const found: RestoreRow[] = [];
    let id = branchId;
    for (let beforeMs = Number.MAX_SAFE_INTEGER; ;) {
      const since = restores
        .where('branch_id', '=', id)
        .where((eb) => eb('restored_at', '*', lit(1000)), '>', timestampUs)
        .where('restored_at', '<', beforeMs);
      found.push(...state.all(since));
      const made = state.get(restores.where('backup_id', '=', id));
      if (made === undefined || made.restored_at === null || made.restored_at * 1000 <= timestampUs) break;
      ({ branch_id: id, restored_at: beforeMs } = made as { branch_id: string; restored_at: number });
    }
    return found.toSorted((a, b) => a.restored_at! - b.restored_at!);
  }

  /** The branch, or the one that it comes from that has the LSN in its own history; what is below all of them was made by us. */
  #owned(branch: BranchRow, lsn: Lsn): { branch: BranchRow; lsn: Lsn } {
    let [owner, ownLsn] = [branch, lsn];
    while (ownLsn < startLsnOf(owner)) {
      const ancestor = this.#ancestorOf(owner);
      if (ancestor === undefined) break;
      ownLsn = Math.min(ownLsn, owner.ancestor_lsn); // A point within an upgrade is the state before it.
      owner = ancestor;
    }
    return { branch: owner, lsn: Math.max(ownLsn, owner.ancestor_lsn) };
  }

  /** The branch or its nearest ancestor whose timeline a major upgrade created. */
  lastUpgrade(branch: BranchRow): BranchRow | undefined {
    let each: BranchRow | undefined = branch;
    while (each?.upgraded_lsn === null) each = this.#ancestorOf(each);
    return each;
  }

  /** Diff and merge match objects by OID and pages by LSN, and an upgrade rewrites the catalogs. */
  rejectAcrossUpgrade(first: BranchRow, second: BranchRow, action: string, nextStep: string): void {
    const isSameVersion = first.pg_version === second.pg_version;
    const upgrades = [first, second].map((each) => this.lastUpgrade(each)?.timeline_id);
    if (isSameVersion && upgrades[0] === upgrades[1]) return;
    const versions = isSameVersion
      ? `they reached Postgres ${first.pg_version} separately`
      : `Postgres ${first.pg_version} and ${second.pg_version}`;
    throw new StrataError('conflict', `cannot ${action} across a major upgrade (${versions}): ${nextStep}`);
  }

  /** Whether both come from one branch. One without rows comes from none. */
  areRelated(branch: BranchRow, other: BranchRow): boolean {
    return this.#rootOf(branch).id === this.#rootOf(other).id;
  }

  #rootOf(branch: BranchRow): BranchRow {
    let root = branch;
    for (let next: BranchRow | undefined = root; next !== undefined; next = this.#ancestorOf(next)) root = next;
    return root;
  }

  /** In whose history the branch's begins; undefined for a project's first, which began in none of the project. */
  #ancestorOf({ id, ancestor_timeline_id: timelineId }: BranchRow): BranchRow | undefined {
    return this.#context.state.get(otherOwnerOf(timelineId, id));
  }

  /** Of all history in the project, in microseconds since 1970. */
  #beginningUs({ project_id: projectId }: BranchRow): number {
    return this.#context.state.byId('projects', projectId)!.created_at * 1000;
  }
}

function keptText({ oldestLsn, oldestTimeMs, newestLsn }: TimelineStatus): string {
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
