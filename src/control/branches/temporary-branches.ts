/**
 * Temporary branches. Each belongs to a scope: `using scope = branches.temporary.scope(purpose)`. The sweeper removes
 * those that nothing holds. Holds exist only in memory, so a crash ends them all. A branch that has become a user's,
 * such as the result of an upgrade, has another kind and is left alone.
 */
import type { ControlContext } from '../core/context.ts';
import { newBranchId, newTimelineId } from '../core/ids.ts';
import type { Purpose } from '../metadata/kinds/branch-kinds.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { db, lit, prepared } from '../metadata/query.ts';
import { newBranchRow } from './branch-row.ts';

export interface TemporaryScope extends Disposable {
  /** Returns the columns with which `Branches.create` or `createAt` creates a branch in this scope. */
  reserve(): Pick<BranchRow, 'id' | 'kind' | 'holder'>;
  /** Inserts a branch whose timeline the caller creates. By default, it shares no history with `parent`. */
  insert(parent: BranchRow, columns: Pick<BranchRow, 'pg_version'> & Partial<BranchRow>): BranchRow;
  /** Takes the branch out of this scope, and keeps it until a sweep finds that `isNeeded` returns false. */
  keepWhile(branch: BranchRow, isNeeded: () => boolean): void;
  /** Moves a branch that `keepWhile` has kept into this scope. */
  adopt(branch: BranchRow): BranchRow;
}

export const temporaryIds = prepared(() =>
  db.selectFrom('branches').select('id').where('kind', '=', lit('temporary')).where('is_default', '=', lit(0)),
);

export class TemporaryBranches {
  readonly #context: ControlContext;
  readonly #remove: (branch: BranchRow) => void;
  /** For each held branch, a function that says whether it is still needed. */
  readonly #holds = new Map<string, () => boolean>();

  constructor(context: ControlContext, remove: (branch: BranchRow) => void) {
    this.#context = context;
    this.#remove = remove;
  }

  scope(purpose: Purpose): TemporaryScope {
    const { metadata, now } = this.#context;
    let isOpen = true;
    const reserve = (id = newBranchId()) => {
      this.#holds.set(id, () => isOpen);
      return { id, kind: 'temporary', holder: purpose } as const;
    };
    return {
      reserve,
      insert: ({ id: parent_id, project_id, restricted }, columns) => {
        const [own, timelineId] = [reserve(), newTimelineId()];
        const row = newBranchRow({
          ...{ ...own, name: own.id, project_id, parent_id, restricted, created_at: now() },
          ...{ timeline_id: timelineId, ancestor_timeline_id: timelineId, ancestor_lsn: 0, ...columns },
        });
        metadata.insert('branches', row);
        return row;
      },
      keepWhile: ({ id }, isNeeded) => void this.#holds.set(id, isNeeded),
      adopt: (branch) => {
        const { id, ...columns } = reserve(branch.id);
        if (branch.holder !== purpose) metadata.update('branches', id, columns);
        return { ...branch, ...columns };
      },
      [Symbol.dispose]: () => {
        isOpen = false;
        this.sweep();
      },
    };
  }

  /** Never throws, because that would replace the outcome of a scope's work. The next sweep tries again. */
  sweep(): void {
    const { metadata, log } = this.#context;
    try {
      for (const [id, isNeeded] of this.#holds) if (!isNeeded()) this.#holds.delete(id);
      for (const { id } of metadata.all(temporaryIds())) {
        if (!this.#holds.has(id)) this.#remove(metadata.byId('branches', id)!);
      }
    } catch (error) {
      log.error({ err: error }, 'could not remove temporary branches');
    }
  }
}
