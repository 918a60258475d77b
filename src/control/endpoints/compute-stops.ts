/** Tells the work that uses a compute why it has failed, if the compute was stopped or a lock was not released. */
import { Interruption, isUnexplained, lockEventOf } from '../../api/jobs/interruptions.ts';
import { toStrataError } from '../../base/errors.ts';
import type { BranchRow } from '../metadata/metadata.ts';

const CAUSES = { command: 'was stopped by another command', exit: 'exited unexpectedly' } as const;

export class ComputeStops {
  readonly #users = new Set<{ readonly endpointId: string; cause?: keyof typeof CAUSES }>();

  /** Call it before the stop, because the compute's sessions fail at once. */
  note(endpointId: string, cause: keyof typeof CAUSES): void {
    for (const user of this.#users) if (user.endpointId === endpointId) user.cause ??= cause;
  }

  async explaining<T>(branch: BranchRow, endpointId: string, work: () => Promise<T>): Promise<T> {
    const user: { endpointId: string; cause?: keyof typeof CAUSES } = { endpointId };
    this.#users.add(user);
    try {
      return await work();
    } catch (error) {
      if (!isUnexplained(error)) throw error;
      if (user.cause === undefined) {
        // A lost connection can be that of another compute of the same work.
        const event = lockEventOf(toStrataError(error).message);
        throw event === undefined ? error : new Interruption(event, error);
      }
      const compute = branch.kind === 'branch' ? `the compute of branch ${branch.name}` : 'an internal compute';
      throw new Interruption(`${compute} ${CAUSES[user.cause]}`, error);
    } finally {
      this.#users.delete(user);
    }
  }
}
