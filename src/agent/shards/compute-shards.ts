/** Operations on those computes of this host that are shards of a sharded branch (api/shards/service.ts). */
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { type Client, DatabaseError } from 'pg';
import { pauseForTest } from '../../base/process/test-pause.ts';
import type { CatalogChange } from '../../api/control.ts';
import type { Declaration, ShardSpec, ShardState } from '../../api/shards/layout.ts';
import type { ComputeShards, Drain, ReferenceCopies, ShardSteps, ShardUsage } from '../../api/shards/service.ts';
import { StrataError } from '../../base/errors.ts';
import type { ShardFence } from '../../compute/pgdata/shard-fence.ts';
import { literal } from '../../postgres/sql-text.ts';
import { clockAfter } from '../../sharding/clock.ts';
import { DECISION_LOCK, GLOBAL_LOCK } from '../../sharding/database/global-transactions.ts';
import { install, revisionOf, uninstall, upgrade } from '../../sharding/database/install.ts';
import { firstFreeNumber } from '../../sharding/database/sequences.ts';
import type { AnyCompute, LocalComputes } from '../computes.ts';
import { commitChange, flushCommits, prepareChange, prepared } from './commits.ts';
import { LockWaits } from './lock-waits.ts';
import { rangeText, ShardWork } from './shard-work.ts';

const DRAIN_POLL_MS = 1;
const UNDEFINED_OBJECT = '42704';
const LOCK_NOT_AVAILABLE = '55P03';
/**
 * Postgres raises this SQLSTATE for COMMIT PREPARED or ROLLBACK PREPARED if the router is finishing the same
 * transaction concurrently. The error is ignored.
 */
const NOT_IN_PREREQUISITE_STATE = '55000';
/** The SQLSTATEs of failures that a retry can avoid: connections, deadlocks, resources, locks, cancels and I/O. */
const TRANSIENT = /^(08|40|53|55P03|57|58)/;

interface Shard {
  readonly compute: AnyCompute;
  readonly fence: ShardFence;
  /** Returns the agent's Postgres session on this shard. Use it only for short queries that run no user code. */
  readonly session: () => Promise<Client>;
  readonly work: ShardWork;
}

export class LocalComputeShards implements ComputeShards {
  readonly #computes: Pick<LocalComputes, 'require' | 'requireWriter' | 'running'>;
  readonly #shards = new WeakMap<AnyCompute, Shard>();

  constructor(computes: Pick<LocalComputes, 'require' | 'requireWriter' | 'running'>) {
    this.#computes = computes;
  }

  install(endpointId: string, database: string, declaration: Declaration): Promise<number> {
    return this.#inSession(endpointId, database, (client) => install(client, declaration));
  }

  firstFreeNumber(endpointId: string, database: string): Promise<number> {
    return this.#inSession(endpointId, database, firstFreeNumber);
  }

  uninstall(endpointId: string, database: string): Promise<void> {
    return this.#inSession(endpointId, database, uninstall);
  }

  async finishStart(endpointId: string, lastCommitUs?: number): Promise<string | undefined> {
    const { fence, session } = this.#shard(endpointId);
    const problems: string[] = [];
    try {
      if (lastCommitUs !== undefined) await clockAfter(await session(), lastCommitUs);
      await continueSequences(await session(), fence.spec);
    } catch (error) {
      if (!(error instanceof DatabaseError) || TRANSIENT.test(error.code ?? '')) asConflict(error);
      problems.push((error as Error).message);
    }
    try {
      await upgrade(await session());
    } catch (error) {
      problems.push((error as Error).message);
    }
    return problems.join('; ') || undefined;
  }

  referenceCopies(endpointId: string): Promise<ReferenceCopies> {
    return this.#inSession(endpointId, this.#shard(endpointId).fence.spec.database.name, async (client) => {
      // Wait for the two-phase commits in progress to finish. Their prepared transactions hold the advisory lock
      // GLOBAL_LOCK, so acquiring it waits for them.
      await client.query(`SET search_path = pg_catalog, pg_temp; SET lock_timeout = '5s';
        SET default_transaction_isolation = 'read committed'; SELECT pg_advisory_xact_lock_shared(${GLOBAL_LOCK})`);
      const text = 'SELECT turn::text, strata_shards.checksums(false) FROM strata_shards.schema';
      return (await client.query<ReferenceCopies>(text)).rows[0]!;
    });
  }

  async assign(endpointId: string, spec: ShardSpec): Promise<void> {
    await pauseForTest('assign');
    if (this.#computes.running(endpointId) === undefined) return;
    const { fence, session, work } = this.#shard(endpointId);
    const { end } = fence.spec.buckets;
    const endsUndo = spec.version > fence.spec.version && end > 0 && spec.buckets.end > end;
    if (endsUndo) await continueSequences(await session(), spec);
    // Ignore a layout that is older than the current one. Applying it could make this shard accept transactions for
    // buckets that another shard now owns.
    if (spec.version < fence.spec.version) return;
    fence.assign(spec);
    await work.endSnapshot();
  }

  async drain(endpointId: string, version: number, { first, allowsReads, timeoutMs }: Drain): Promise<string[]> {
    const { fence, session } = this.#shard(endpointId, version);
    const client = await session();
    const deadlineMs = performance.now() + timeoutMs;
    fence.restrict(first, allowsReads);
    for (;;) {
      const blockers = fence.users(first, allowsReads).map((processId) => `the transaction of process ${processId}`);
      if (blockers.length === 0) blockers.push(...(await prepared(client, 0)).map((name) => `the commit "${name}"`));
      if (blockers.length === 0) break;
      if (performance.now() > deadlineMs) return blockers;
      await sleep(DRAIN_POLL_MS);
    }
    if (allowsReads) await flushCommits(client);
    await pauseForTest(allowsReads ? 'drainWrites' : 'drainReads');
    return [];
  }

  async run<Name extends keyof ShardSteps>(
    endpointId: string,
    version: number,
    step: Name,
    ...args: Parameters<ShardSteps[Name]>
  ): Promise<ReturnType<ShardSteps[Name]>> {
    const { work } = this.#shard(endpointId, version);
    const method = work[step] as (...values: unknown[]) => Promise<ReturnType<ShardSteps[Name]>>;
    const result = await method.apply(work, args).catch(asConflict);
    await pauseForTest(step);
    return result;
  }

  async prepared(endpointId: string, olderThanMs: number): Promise<string[]> {
    return prepared(await this.#shard(endpointId).session(), olderThanMs);
  }

  /**
   * Returns the outcome of the two-phase commit `name`. The deciding transaction records a commit by inserting the name
   * into `strata_shards.commits`. This method probes by inserting the same name, which waits for that transaction if it
   * is still open. A conflict means a commit, success means a rollback, and a lock timeout means that it is undecided.
   */
  decision(endpointId: string, name: string): Promise<'commit' | 'rollback' | 'undecided'> {
    return this.#inSession(endpointId, this.#shard(endpointId).fence.spec.database.name, async (client) => {
      await client.query("BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '1s'");
      try {
        const inserted = await client.query('INSERT INTO strata_shards.commits VALUES ($1) ON CONFLICT DO NOTHING', [
          name,
        ]);
        return inserted.rowCount === 0 ? 'commit' : 'rollback';
      } catch (error) {
        if (hasCode(error, LOCK_NOT_AVAILABLE)) return 'undecided';
        throw error;
      }
    });
  }

  async finish(endpointId: string, name: string, decision: 'commit' | 'rollback', afterUs?: number): Promise<void> {
    await pauseForTest('finish');
    const client = await this.#shard(endpointId).session();
    if (afterUs !== undefined) await clockAfter(client, afterUs);
    await client
      .query(`${decision === 'commit' ? 'COMMIT' : 'ROLLBACK'} PREPARED ${literal(name)}`)
      .catch((error: unknown) => {
        if (!hasCode(error, UNDEFINED_OBJECT) && !hasCode(error, NOT_IN_PREREQUISITE_STATE)) throw error;
      });
  }

  async commitChange(
    endpointId: string,
    name: string,
    change: CatalogChange,
    prepareOthers: () => Promise<number>,
  ): Promise<number> {
    const { database } = this.#shard(endpointId).fence.spec;
    const clockUs = await this.#inSession(endpointId, database.name, (client) =>
      commitChange(client, name, change, prepareOthers),
    );
    await pauseForTest('commitChange');
    return clockUs;
  }

  async prepareChange(endpointId: string, name: string, change: CatalogChange): Promise<number> {
    const { database, shards } = this.#shard(endpointId).fence.spec;
    assert(shards === undefined, 'the home shard prepares nothing');
    const clockUs = await this.#inSession(endpointId, database.name, (client) => prepareChange(client, name, change));
    await pauseForTest('prepareChange');
    return clockUs;
  }

  holdingCommits(endpointId: string, work: () => Promise<void>): Promise<void> {
    return this.#inSession(endpointId, this.#shard(endpointId).fence.spec.database.name, async (client) => {
      await client.query(`BEGIN ISOLATION LEVEL READ COMMITTED; SELECT pg_advisory_xact_lock(${DECISION_LOCK})`);
      await work();
      // Commit to release the advisory lock. This also verifies that the lock was held throughout `work`. If the
      // session ended early and lost the lock, the COMMIT fails and the caller gets an error.
      await client.query('COMMIT');
    });
  }

  async usage(endpointId: string): Promise<ShardUsage> {
    const { fence, session } = this.#shard(endpointId);
    const text = `SELECT held <@ $1::int4range AS "isClean", (xact_commit + xact_rollback)::float8 AS transactions
      FROM strata_shards.shard, pg_stat_database WHERE datname = current_database()`;
    return (await (await session()).query<ShardUsage>(text, [rangeText(fence.spec.buckets)])).rows[0]!;
  }

  async state(endpointId: string, knownSchemaId: number | null): Promise<ShardState> {
    const { fence, session } = this.#shard(endpointId);
    if (knownSchemaId === null) return { spec: fence.spec };
    const text = 'SELECT strata_shards.stored_schema()::text AS schema FROM strata_shards.schema WHERE id <> $1';
    const { rows } = await (await session()).query<{ schema: string }>(text, [knownSchemaId]).catch(asConflict);
    return { spec: fence.spec, schema: rows[0]?.schema };
  }

  #shard(endpointId: string, version?: number): Shard {
    const compute = this.#computes.require(endpointId);
    const { fence } = compute;
    if (fence === undefined)
      throw new StrataError('conflict', `endpoint "${endpointId}" is not part of a sharded branch`);
    if (version !== undefined && fence.spec.version !== version) {
      throw new StrataError(
        'conflict',
        `endpoint "${endpointId}" has layout ${fence.spec.version}, not ${version}: try again`,
      );
    }
    let shard = this.#shards.get(compute);
    if (shard === undefined) {
      const session = persistentSession(compute, fence);
      const waits = new LockWaits(session, fence);
      const work = new ShardWork(persistentSession(compute, fence), () => fence.spec.buckets, waits);
      this.#shards.set(compute, (shard = { compute, fence, session, work }));
    }
    return shard;
  }

  async #inSession<T>(endpointId: string, database: string, use: (client: Client) => Promise<T>): Promise<T> {
    const client = await this.#computes.requireWriter(endpointId).openSession(database).catch(asConflict);
    return use(client)
      .catch(asConflict)
      .finally(() => client.end());
  }
}

/**
 * Returns a function that provides one long-lived Postgres session on the shard. The session is opened on first use,
 * and reopened if it was lost. Callers need not close it, because Postgres ends it at shutdown.
 */
function persistentSession(compute: AnyCompute, fence: ShardFence): () => Promise<Client> {
  let kept: Promise<Client> | undefined;
  const open = async (): Promise<Client> => {
    try {
      const client = await compute.openSession(fence.spec.database.name);
      client.once('end', () => (kept = undefined));
      await client.query(`SET default_transaction_isolation = 'read committed'; SET synchronous_commit = on;
        SET idle_in_transaction_session_timeout = 0; SET lock_timeout = 0`);
      return client;
    } catch (error) {
      kept = undefined;
      throw error;
    }
  };
  return () => (kept ??= open());
}

async function continueSequences(client: Client, { buckets }: ShardSpec): Promise<void> {
  if (((await revisionOf(client)) ?? 0) < 2) return;
  const text = `SELECT strata_shards.continue_sequences($1) FROM strata_shards.shard
    WHERE sequences IS NOT NULL AND NOT pg_catalog.pg_is_in_recovery()`;
  await client.query(text, [buckets.end]);
}

function hasCode(error: unknown, code: string): boolean {
  return error instanceof DatabaseError && error.code === code;
}

function asConflict(error: unknown): never {
  if (!(error instanceof DatabaseError)) throw error;
  if (error.code === LOCK_NOT_AVAILABLE) {
    throw new StrataError('locked', 'another transaction holds a lock: try again when it has ended', { cause: error });
  }
  throw new StrataError(error.code?.startsWith('57P') ? 'unavailable' : 'conflict', error.message, { cause: error });
}
