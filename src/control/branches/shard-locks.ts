/**
 * Serializes work on the shards of a branch. Shard operations, such as a split, and the background tasks of the shard
 * monitor run one at a time. A shard operation can take hours, so a restore or deletion of the branch is rejected
 * instead of waiting for it. Copying the branch or changing its roles waits only for the short phase in which the
 * operation changes the shard layout.
 */
import { StrataError } from '../../base/errors.ts';
import { KeyedMutex } from '../../base/concurrency/keyed-mutex.ts';
import type { BranchRow } from '../metadata/metadata.ts';

export class ShardLocks {
  readonly #steps = new KeyedMutex();
  readonly #layouts = new KeyedMutex();
  /** The names of the running and queued shard operations, such as a split, by branch ID. */
  readonly #operations = new Map<string, string[]>();

  /**
   * Runs a long shard operation, after any other operation or monitor step on the branch's shards has ended. `name` is
   * the operation's command, such as `split`. `signal` ends only the wait.
   */
  async operation<T>(branchId: string, name: string, work: () => Promise<T>, signal?: AbortSignal): Promise<T> {
    const names = this.#operations.get(branchId) ?? [];
    this.#operations.set(branchId, names);
    names.push(name);
    try {
      return await this.#steps.run(branchId, work, signal);
    } finally {
      names.splice(names.indexOf(name), 1);
      if (names.length === 0) this.#operations.delete(branchId);
    }
  }

  /**
   * Runs a short task on a branch's shards, such as a step of the shard monitor. The task first waits for any running
   * shard operation of the branch, such as a split.
   */
  step<T>(branchId: string, work: () => Promise<T>): Promise<T> {
    return this.#steps.run(branchId, work);
  }

  /** Runs `work` while no other caller can change the branch's layout. */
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
