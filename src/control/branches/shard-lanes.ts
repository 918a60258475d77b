/**
 * The order of work on the shards of a branch. Operations, such as a split, and the monitor's steps run one at a time.
 * An operation can take hours, so a restore or a deletion that meets one is rejected. Copies and changes of roles wait
 * only for the short part in which it changes the layout.
 */
import { StrataError } from '../../base/errors.ts';
import { Lanes } from '../../base/lanes.ts';
import type { BranchRow } from '../state/state.ts';

export class ShardLanes {
  readonly #steps = new Lanes();
  readonly #layouts = new Lanes();
  /** By branch: the names of the running operation and of those that wait. */
  readonly #operations = new Map<string, string[]>();

  /** `name` is the command, such as `split`. */
  async operation<T>(branchId: string, name: string, work: () => Promise<T>): Promise<T> {
    const names = this.#operations.get(branchId) ?? [];
    this.#operations.set(branchId, names);
    names.push(name);
    try {
      return await this.#steps.run(branchId, work);
    } finally {
      names.shift();
      if (names.length === 0) this.#operations.delete(branchId);
    }
  }

  /** Short work that must not overlap with an operation. */
  step<T>(branchId: string, work: () => Promise<T>): Promise<T> {
    return this.#steps.run(branchId, work);
  }

  /** Nobody else changes the layout while `work` runs. */
  holdingLayout<T>(branchId: string, work: () => Promise<T>): Promise<T> {
    return this.#layouts.run(branchId, work);
  }

  hasOperation(branchId: string): boolean {
    return this.#operations.has(branchId);
  }

  rejectBusy({ id, name }: BranchRow): void {
    const [operation] = this.#operations.get(id) ?? [];
    if (operation === undefined) return;
    throw new StrataError('locked', `"shards ${operation}" is running on branch ${name}: try again when it has ended`);
  }
}
