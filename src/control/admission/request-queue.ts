/**
 * Queues API requests, so that a burst of them delays neither commits nor other kinds of request. Each combination of
 * a caller and a route has its own queue and its own slots. The queues share the event loop's time (own-turn.ts).
 * Concurrent changes in one queue are also paced (pacer.ts).
 */
import { setImmediate as nextIteration } from 'node:timers/promises';
import type { FastifyInstance } from 'fastify';
import { sharedTurn } from '../../base/concurrency/own-turn.ts';
import { histograms } from '../../base/metrics.ts';
import { Pacer } from './pacer.ts';
import { QueueLimit } from './queue-limit.ts';
import { Slots } from './slots.ts';

export const SLOTS_PER_QUEUE = 16;
/** Only one read in this many iterations skips its turn, so that a stream of reads is queued. */
const SKIP_ITERATIONS = 3;

const waits = histograms('strata_request_wait_duration_seconds', 'Time that API requests were queued').of();

/** Call it before adding the hook that authorizes requests, so that a key that is revoked meanwhile is rejected. */
export function queueRequests(api: FastifyInstance, limit = new QueueLimit('requests')): void {
  const queues = new Map<string, { readonly slots: Slots; readonly pacer: Pacer }>();
  let waitingCount = 0;
  let hasSkippedTurn = false;
  /** A read needs no turn if it is alone in its queue. During a burst, turns are far apart. */
  const skipTurn = async (): Promise<void> => {
    hasSkippedTurn = true;
    for (let count = 0; count < SKIP_ITERATIONS; count++) await nextIteration();
    hasSkippedTurn = false;
  };
  api.addHook('onRequest', (request, reply, done) => {
    const name = `${request.method} ${request.routeOptions.url} ${request.headers.authorization}`;
    const queue = queues.get(name) ?? { slots: new Slots(SLOTS_PER_QUEUE), pacer: new Pacer() };
    const { slots, pacer } = queue;
    const isRead = request.method === 'GET';
    const isAlone = slots.isIdle;
    if (slots.isFull) limit.assertRoom(waitingCount);
    queues.set(name, queue);
    const closed = new AbortController();
    const ended = new Promise((resolve) => reply.raw.once('close', resolve).once('finish', resolve));
    const sinceMs = performance.now();
    const counted = slots.isFull ? 1 : 0;
    waitingCount += counted;
    void ended.then(() => closed.abort('closed'));
    const handle = async (): Promise<void> => {
      waitingCount -= counted;
      if (!isRead && !isAlone) await pacer.next(closed.signal);
      if (isRead && isAlone && !hasSkippedTurn) void skipTurn();
      else await sharedTurn(name);
      if (closed.signal.aborted) return;
      waits.observe((performance.now() - sinceMs) / 1000);
      done();
      await ended;
    };
    void slots
      .run(name, handle, closed.signal)
      .catch(() => (waitingCount -= counted)) // The client has left the queue, and needs no response.
      .then(() => slots.isIdle && queues.get(name) === queue && queues.delete(name));
  });
}
