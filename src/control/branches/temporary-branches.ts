/**
 * Temporary branches. Each belongs to a scope: `using scope = branches.temporary.scope(purpose)`. The sweeper removes
 * those that nothing holds. Holds exist only in memory, so a crash ends them all. A branch that has become a user's,
 * such as the result of an upgrade, has another kind and is left alone.
 */
import type { ControlContext } from '../core/context.ts';
import { newBranchId } from '../core/ids.ts';
import type { Purpose } from '../metadata/branch-kinds.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { db, lit, prepared } from '../metadata/query.ts';
import { insertBranch, rootTimeline } from './branch-row.ts';

export interface TemporaryScope extends Disposable {
  /** Returns the columns with which `Branches.create` or `createAt` creates a branch in this scope. */
  reserve(): Pick<BranchRow, 'id' | 'kind' | 'holder'>;
  /** Inserts a branch whose timeline the caller creates. By default, it shares no history with `parent`. */
  insert(parent: BranchRow, columns: Pick<BranchRow, 'pg_version' | 'pg_build'> & Partial<BranchRow>): BranchRow;
  /** Takes the branch out of this scope, and keeps it until a sweep finds that `isNeeded` returns false. */
  keepWhile(branch: BranchRow, isNeeded: () => boolean): void;
  /** Moves an existing temporary branch into this scope. */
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
    const ids: string[] = [];
    const reserve = (id = newBranchId()) => {
      ids.push(id);
      this.#holds.set(id, () => isOpen);
      return { id, kind: 'temporary', holder: purpose } as const;
    };
    return {
      reserve,
      insert: ({ id: parent_id, project_id, restricted }, columns) => {
        const own = reserve();
        const row = { ...own, name: own.id, project_id, parent_id, restricted, created_at: now() };
        return insertBranch(metadata, { ...row, ...rootTimeline(), ...columns });
      },
      keepWhile: ({ id }, isNeeded) => void this.#holds.set(id, isNeeded),
      adopt: (branch) => {
        const { id, ...columns } = reserve(branch.id);
        if (branch.holder !== purpose) metadata.update('branches', id, columns);
        return { ...branch, ...columns };
      },
      [Symbol.dispose]: () => {
        isOpen = false;
        this.sweep(ids);
      },
    };
  }

  /**
   * Removes the branches among `ids` that nothing holds. A failure is only logged, because it must neither replace the
   * outcome of a scope's work nor keep other branches. The next full sweep tries again.
   */
  sweep(ids: Iterable<string> = this.#allIds()): void {
    const { metadata, log } = this.#context;
    for (const id of ids) {
      try {
        if (this.#holds.get(id)?.() === true) continue;
        this.#holds.delete(id);
        const branch = metadata.byId('branches', id);
        if (branch?.kind === 'temporary' && branch.is_default === 0) this.#remove(branch);
      } catch (error) {
        log.error({ err: error, branchId: id }, 'could not remove a temporary branch');
      }
    }
  }

  #allIds(): Set<string> {
    return new Set([...this.#holds.keys(), ...this.#context.metadata.all(temporaryIds()).map(({ id }) => id)]);
  }
}
