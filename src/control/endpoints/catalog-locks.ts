/**
 * Runs the changes to a branch's roles and databases one at a time, so that each sees the result of the previous one. A
 * change must not overlap with a restore of the branch, or it would end up in the backup branch. A restore therefore
 * waits for running changes, and new changes are rejected until it ends.
 */
import { StrataError } from '../../base/errors.ts';
import { KeyedMutex } from '../../base/concurrency/keyed-mutex.ts';
import type { BranchRow } from '../metadata/metadata.ts';

export class CatalogLocks {
  /** Runs the role and database changes of each branch one at a time. Keyed by branch ID. */
  readonly #locks = new KeyedMutex();
  readonly #restored = new Set<string>();

  /**
   * Queues a change to the branch's roles or databases. The caller must first check with `refuseRestored` that no
   * restore is running, and must not `await` between the two calls.
   */
  run<T>(branchId: string, change: () => Promise<T>): Promise<T> {
    return this.#locks.run(branchId, change);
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
