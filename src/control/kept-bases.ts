/**
 * Keeps the state that the last merge of two branches took, before history ends there: their next merge begins at it. It is kept as a snapshot is, by a branch that no user
 * sees and that is never written, for as long as both are there.
 */
import type { Lsn } from '../postgres/lsn.ts';
import type { Branches } from './branches.ts';
import type { ControlContext } from './context.ts';
import { type BranchRow, MERGE_BASE } from './state.ts';

interface Base {
  readonly branch_id: string;
  readonly name: string;
  readonly timeline_id: string;
  readonly lsn: Lsn;
}

/** Of each pair and database, the last one of which half of its time in history is over. `used`: up to where users' branches have each timeline. */
const WANTED = `WITH RECURSIVE used (timeline_id, lsn) AS (
    SELECT timeline_id, CAST(${Number.MAX_SAFE_INTEGER} AS BIGINT) FROM branches
      WHERE (deleted_at IS NULL OR recoverable_until IS NOT NULL) AND kept_for IS NULL
    UNION SELECT ancestor_timeline_id, ancestor_lsn FROM branches JOIN used ON branches.timeline_id = used.timeline_id
  ), last AS (
    SELECT max(sequence) AS sequence FROM merges JOIN branches ON timeline_id = from_timeline_id JOIN projects ON projects.id = project_id
    WHERE undone_at IS NULL AND is_partial = 0 AND merged_at + CAST(history_retention_seconds AS BIGINT) * 500 <= ?
    GROUP BY db_name, CASE WHEN from_timeline_id < into_timeline_id THEN from_timeline_id || into_timeline_id ELSE into_timeline_id || from_timeline_id END)
  SELECT DISTINCT id AS branch_id, name, timeline_id, from_lsn AS lsn FROM merges JOIN branches ON timeline_id = from_timeline_id
  WHERE sequence IN (SELECT sequence FROM last) AND from_lsn > ancestor_lsn AND into_timeline_id IN (SELECT timeline_id FROM used)
    AND EXISTS (SELECT 1 FROM used WHERE used.timeline_id = from_timeline_id AND used.lsn >= from_lsn)`;

export class KeptBases {
  readonly #context: ControlContext;
  readonly #branches: Branches;
  /** That are being made, or that history has no more. */
  readonly #tried = new Set<string>();

  constructor(context: ControlContext, branches: Branches) {
    this.#context = context;
    this.#branches = branches;
  }

  look(): void {
    const { state, operations, now } = this.#context;
    const kept = state.all<BranchRow>('SELECT * FROM branches WHERE kept_for = ?', MERGE_BASE);
    if (kept.length === 0 && state.get('SELECT 1 FROM merges LIMIT 1') === undefined) return;
    const wanted = new Map(state.all<Base>(WANTED, now()).map((base) => [`${base.timeline_id} ${base.lsn}`, base]));
    for (const branch of kept) {
      const isWanted = wanted.delete(`${branch.ancestor_timeline_id} ${branch.ancestor_lsn}`);
      if (!isWanted && branch.state === 'ready') this.#branches.remove(branch, ', which no merge needs');
    }
    for (const [key, base] of wanted) {
      if (!this.#tried.has(key)) operations.inBackground('keeping the base of a merge', this.#keep(key, base));
    }
  }

  async #keep(key: string, { branch_id: branchId, name, timeline_id: timelineId, lsn }: Base): Promise<void> {
    const { storage, now } = this.#context;
    this.#tried.add(key);
    let isGone = false;
    try {
      isGone = (await storage.status(timelineId)).oldestLsn > lsn;
      if (!isGone)
        await this.#branches.createAt(branchId, lsn, {
          name: `base of the next merge of ${name}`,
          kept_for: MERGE_BASE,
          deleted_at: now(),
        });
    } finally {
      if (!isGone) this.#tried.delete(key);
    }
  }
}
