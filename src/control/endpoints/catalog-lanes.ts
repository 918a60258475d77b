/**
 * The order of changes of a branch's roles and databases. None sees an older state than the one before, and none meets a restore, which would leave it in what is kept
 * of the branch: the restore waits for those that are under way, and others are refused until it is over.
 */
import { StrataError } from '../../base/errors.ts';
import { Lanes } from '../../base/lanes.ts';
import type { BranchRow } from '../state/state.ts';

export class CatalogLanes {
  /** By branch. */
  readonly #lanes = new Lanes();
  readonly #restored = new Set<string>();

  /** For a change that `refuseRestored` has let pass, with no `await` since. */
  run<T>(branchId: string, change: () => Promise<T>): Promise<T> {
    return this.#lanes.run(branchId, change);
  }

  refuseRestored({ id, name }: BranchRow): void {
    if (!this.#restored.has(id)) return;
    throw new StrataError('locked', `branch ${name} is being restored: try again in a moment`);
  }

  async whileRestored(branches: readonly BranchRow[], restore: () => Promise<void>): Promise<void> {
    for (const branch of branches) this.refuseRestored(branch);
    for (const { id } of branches) this.#restored.add(id);
    try {
      await Promise.all(branches.map(({ id }) => this.run(id, () => Promise.resolve())));
      await restore();
    } finally {
      for (const { id } of branches) this.#restored.delete(id);
    }
  }
}
