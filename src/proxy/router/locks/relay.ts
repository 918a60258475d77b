/**
 * Takes the locks that a statement on one shard needs on other shards (compute/shim/locks/relay.c). They belong to the
 * client's own backends there, so Postgres queues, counts and releases them as usual.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { literal, quoteName } from '../../../postgres/sql-text.ts';
import { LOCKS_REVISION } from '../../../sharding/database/revision.ts';
import { Rejection } from '../../../sharding/rejection.ts';
import { FROM_SERVER } from '../../pool/messages.ts';
import { decodeRows } from '../../pool/protocol/data-rows.ts';
import { encodeSessionError } from '../../pool/session-error.ts';
import { CANCELED, encodeFailure, ShardError } from '../errors.ts';
import type { Link, LinkRelay, Sink } from '../link.ts';
import { call, HeldRows, ownStatement, run } from '../own-statements.ts';
import { haveRevision } from '../revisions.ts';
import type { Shards } from '../shards.ts';
import { Transaction } from '../transaction.ts';
import { type BlockEnd, encodeAnswer, type LockRequest } from './messages.ts';

export interface RelayHost {
  readonly shards: Shards;
  readonly out: Sink;
  transaction(): Transaction | undefined;
  /** True during a COPY into a sharded table. */
  isCopying(): boolean;
  /** True during VACUUM or a CONCURRENTLY statement, which has no transaction that could hold a lock elsewhere. */
  runsSeparately(): boolean;
}

interface Job {
  readonly from: Link;
  readonly request: LockRequest | BlockEnd;
  readonly done: PromiseWithResolvers<void>;
  /** True if the shard no longer waits for the response. */
  isAbandoned: boolean;
}

const SAVEPOINT = ownStatement('SAVEPOINT strata_block');
const RELEASE = ownStatement('RELEASE strata_block');
const ROLLBACK = ownStatement('ROLLBACK TO strata_block');
const BUSY_POLL_MS = 2;
const INTERRUPT_MS = 50;

export class LockRelay implements LinkRelay {
  readonly #host: RelayHost;
  readonly #jobs = new Set<Job>();
  #isWorking = false;
  /** Holds the locks of a statement that runs outside a transaction block. */
  #own: Transaction | undefined;
  /** The number of savepoints on each shard that stand for exception blocks, and the shard that runs those blocks. */
  readonly #depths = new Map<Link, number>();
  #nested: Link | undefined;
  /** An error that the statement must not survive, because locks may have been lost. */
  #failure: unknown;

  constructor(host: RelayHost) {
    this.#host = host;
  }

  receive(from: Link, payload: Buffer): void {
    if (payload.length === 0) return;
    this.#abandon(from);
    const request = JSON.parse(payload.toString()) as Job['request'];
    this.#jobs.add({ from, request, done: Promise.withResolvers(), isAbandoned: false });
    void this.#work();
  }

  async settle(from: Link): Promise<void> {
    await Promise.all(this.#abandon(from).map(({ done }) => done.promise));
    // A shard that was lost has not reported the ends of its blocks.
    if (this.#nested === from) {
      this.#depths.clear();
      this.#nested = undefined;
      void this.#work();
    }
    const [own, failure] = [this.#own, this.#failure];
    this.#own = this.#failure = undefined;
    await own?.end('rollback');
    // A cancel request can hit the end of a block after a statement outside a transaction has committed.
    if (failure !== undefined && (own === undefined || !(failure instanceof ShardError))) throw failure as Error;
  }

  #abandon(from: Link): Job[] {
    const jobs = [...this.#jobs].filter((job) => job.from === from);
    for (const job of jobs) job.isAbandoned = true;
    return jobs;
  }

  /** Runs one job at a time. The savepoints of two shards must not interleave. */
  async #work(): Promise<void> {
    if (this.#isWorking) return;
    this.#isWorking = true;
    for (;;) {
      const job = [...this.#jobs].find(({ from }) => from === (this.#nested ?? from));
      if (job === undefined) break;
      const { from, request } = job;
      if ('id' in request) {
        const result = await this.#lock(job, request).catch((error: unknown) => this.#encode(error));
        if (!job.isAbandoned) from.answer(encodeAnswer(request, result));
      } else {
        await this.#endBlock(request).catch((error: unknown) => (this.#failure ??= error));
      }
      this.#nested = this.#depths.size > 0 ? from : undefined;
      this.#jobs.delete(job);
      job.done.resolve();
    }
    this.#isWorking = false;
  }

  async #lock(job: Job, request: LockRequest): Promise<boolean> {
    const { shards } = this.#host;
    const targets = () => (request.end === 0 ? [shards.home] : shards.links.filter((link) => link !== job.from));
    if (this.#host.runsSeparately())
      throw new Rejection('ST-S011', 'the function of an index takes a lock: remove the lock from the function');
    if (request.end !== 0 && this.#host.isCopying()) throw onSeveralShards(request);
    for (; !job.isAbandoned && targets().some(({ isBusy }) => isBusy); await sleep(BUSY_POLL_MS)) {
      if ([...this.#jobs].some(({ from }) => targets().includes(from))) throw onSeveralShards(request);
    }
    if (job.isAbandoned) throw CANCELED;
    const timer = setInterval(() => {
      if (job.isAbandoned) for (const link of targets()) void link.interrupt();
    }, INTERRUPT_MS);
    try {
      return await this.#take(job.from, request);
    } finally {
      clearInterval(timer);
    }
  }

  async #take(from: Link, request: LockRequest): Promise<boolean> {
    const { shards } = this.#host;
    const transaction = this.#host.transaction() ?? (this.#own ??= new Transaction(shards));
    const { home } = shards;
    if (request.end === 0) transaction.keep(home.entry === undefined ? await transaction.join(home, 0) : home);
    for (const link of request.end === 0 ? [home] : await transaction.joinOthers(from, request.end)) {
      await this.#beginBlocks(link, request.depth);
      if (request.kind === 'advisory') return this.#callAtHome(request);
      // A shard whose SQL functions are of an earlier revision cannot take the lock.
      if ((await haveRevision([link], LOCKS_REVISION)) && !(await call<boolean>(link, 'lock', request))) return false;
    }
    return true;
  }

  /** The function that asks can have its own `lock_timeout`. An unlock can give a warning. */
  async #callAtHome({ name, keys, timeoutMs }: Extract<LockRequest, { kind: 'advisory' }>): Promise<boolean> {
    const { shards, out } = this.#host;
    const sql = `SELECT pg_catalog.set_config('lock_timeout', ${literal(String(timeoutMs))}, true),
      ${quoteName('pg_catalog', name)}(${keys.map(literal).join()}), pg_catalog.set_config('lock_timeout', before, true)
      FROM pg_catalog.current_setting('lock_timeout') AS before`;
    const statement = { ...ownStatement(sql), sharing: 'none' } as const;
    const rows = new HeldRows();
    await run(shards.home, statement, {
      receive: (message) => (message.type === FROM_SERVER.notice ? out : rows).receive(message),
    });
    return decodeRows(rows.messages)[0]![1] === 't';
  }

  async #beginBlocks(link: Link, depth: number): Promise<void> {
    for (let open = this.#depths.get(link) ?? 0; open < depth; this.#depths.set(link, ++open))
      await run(link, SAVEPOINT);
  }

  async #endBlock({ kind, depth }: BlockEnd): Promise<void> {
    const links = [...this.#depths].filter(([, open]) => open >= depth).map(([link]) => link);
    for (const link of links) {
      if (depth === 1) this.#depths.delete(link);
      else this.#depths.set(link, depth - 1);
    }
    for (const link of links) {
      if (kind === 'rollback') await run(link, ROLLBACK);
      await run(link, RELEASE);
    }
  }

  #encode(error: unknown): Buffer {
    const response = encodeFailure(error, undefined, 0, 0);
    if (response !== undefined) return response;
    this.#failure ??= error;
    // WHEN OTHERS does not catch this error.
    return encodeSessionError(CANCELED, 'ERROR');
  }
}

function onSeveralShards(request: LockRequest): Rejection {
  const what = request.kind === 'advisory' ? 'takes an advisory lock' : `takes a lock in table ${request.table}`;
  return new Rejection(
    'ST-S011',
    `a function ${what} while its statement runs on several shards: use one key at a time`,
  );
}
