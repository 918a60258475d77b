/**
 * The ID of the request that the current work belongs to. It propagates through awaits, timers and RPC calls to other
 * processes (rpc.ts), and appears in every log line (log.ts). One search through all logs therefore shows a request's
 * whole history. Anything that the request starts, such as a compute, keeps the ID.
 */
import { AsyncLocalStorage } from 'node:async_hooks';
import { randomUUID } from 'node:crypto';

const GIVEN = /^[A-Za-z0-9._-]{1,128}$/;

const requests = new AsyncLocalStorage<string | undefined>();

/** Returns the current request's ID, or undefined for work that belongs to no request. */
export function currentRequestId(): string | undefined {
  return requests.getStore();
}

/** Returns the client's request ID if it is valid, and otherwise a new one. */
export function chooseRequestId(given: unknown): string {
  return typeof given === 'string' && GIVEN.test(given) ? given : randomUUID();
}

/** Runs `work` under this request ID. An undefined `id` detaches the work from any request. */
export function inRequest<T>(id: string | undefined, work: () => T): T {
  return requests.run(id, work);
}
