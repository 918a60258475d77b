/** Waits for operations on behalf of the CLI, the console and the library. */
import { isRunning } from '../v2/client-helpers.ts';
import type { Operation } from '../v2/operations.ts';
import type { ApiClient } from './api-client.ts';

/**
 * Polls the operations until all have finished, and calls `pause` between two polls. If one fails or is cancelled,
 * resolves to it instead. There is no timeout here, because an operation's steps have their own.
 */
export async function firstFailure(
  api: ApiClient,
  operations: readonly Operation[],
  pause: (running: Operation) => Promise<unknown>,
): Promise<Operation | undefined> {
  for (let operation of operations) {
    const params = { project: operation.project_id, operation: operation.id };
    while (isRunning(operation)) {
      ({ operation } = await api.request('GET /projects/:project/operations/:operation', params));
      if (isRunning(operation)) await pause(operation);
    }
    if (operation.status !== 'finished') return operation;
  }
  return undefined;
}
