/** The limit on the number of queued wakes, and on that of queued API requests. */
import { RETRY_AFTER_SECONDS, StrataError } from '../../base/errors.ts';
import { counters } from '../../base/metrics.ts';

const DEFAULT_LIMIT = 20_000;

const rejections = counters('strata_queue_rejections_total', 'Rejections because a queue was full', ['queue']);

export class QueueLimit {
  readonly #queue: 'wakes' | 'requests';
  readonly #limit: number;

  constructor(queue: 'wakes' | 'requests', setting = process.env['STRATA_QUEUE_LIMIT']) {
    this.#queue = queue;
    this.#limit = Number(setting || DEFAULT_LIMIT);
    rejections.of(queue); // An alert on a counter's increase needs the initial zero.
    if (Number.isSafeInteger(this.#limit) && this.#limit > 0) return;
    const advice = 'set it to a positive whole number, or unset it';
    throw new StrataError('bad-request', `STRATA_QUEUE_LIMIT is ${JSON.stringify(setting)}: ${advice}`);
  }

  /** Throws `overloaded` if the queue is full. Call it before any change, because clients repeat such a request. */
  assertRoom(length: number): void {
    if (length < this.#limit) return;
    rejections.of(this.#queue).value++;
    const problem = `the queue of ${this.#queue} has reached its limit of ${this.#limit} (STRATA_QUEUE_LIMIT)`;
    throw new StrataError('overloaded', `${problem}: try again in ${RETRY_AFTER_SECONDS} s`);
  }
}
