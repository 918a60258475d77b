/** Extends a client's transaction to all shards, and commits it with two-phase commit (docs/internals/sharding.md). */
import { randomUUID } from 'node:crypto';
import { COMMIT_PREFIX } from '../../api/shards/layout.ts';
import { literal } from '../../postgres/sql-text.ts';
import { type Checksums, differingTables } from '../../sharding/database/references.ts';
import { LOOKUPS_REVISION } from '../../sharding/database/revision.ts';
import { Rejection } from '../../sharding/rejection.ts';
import { withKeyArguments } from '../../sharding/schema/key-arguments.ts';
import { schemaProblems } from '../../sharding/schema/problems.ts';
import {
  type Declared,
  type Described,
  nextSchema,
  publication,
  schemaOf,
  type StoredOids,
  type StoredSchema,
} from '../../sharding/schema/stored-schema.ts';
import { encodeForShim, REPORT } from '../pool/session/channel.ts';
import { ANY_DATA } from './access.ts';
import { ShardError } from './errors.ts';
import type { Link } from './link.ts';
import { oidTranslation } from './oids/oids.ts';
import { call, callWithJson, onEach, ownStatement, run, selectJson, selectRows } from './own-statements.ts';
import { requireRevision } from './revisions.ts';
import { RoutingSchema } from './routing-schema.ts';
import { notifyWithin } from './session/effects.ts';
import type { Place, Shards } from './shards.ts';
import type { Transaction } from './transaction.ts';

const CHECK_CONSTRAINTS = ownStatement('SET CONSTRAINTS ALL IMMEDIATE');
const ANY_DEFERRABLE = 'SELECT FROM pg_catalog.pg_trigger WHERE tgdeferrable LIMIT 1';
const TAKE = Buffer.from('{"action":"take"}');
/**
 * Forces synchronous commit even if the client has turned it off, because a crash must not lose a prepared transaction.
 */
const WAIT_FOR_WAL = ownStatement('SET LOCAL synchronous_commit = on');

/** Whether each schema has a deferrable constraint or trigger. */
const deferrable = new WeakMap<RoutingSchema, boolean>();

export class GlobalTransaction {
  places: readonly Place[] = [];
  readonly #shards: Shards;
  readonly #transaction: Transaction;
  #lock: 'none' | 'shared' | 'exclusive' = 'none';
  /**
   * True if the transaction has ever taken the lock on all shards in exclusive mode. `#hasChangedSchema` is true if it
   * has ever changed the schema. ROLLBACK TO SAVEPOINT resets neither flag.
   */
  #wasExclusive = false;
  #hasChangedSchema = false;

  constructor(shards: Shards, transaction: Transaction) {
    this.#shards = shards;
    this.#transaction = transaction;
  }

  /** The client's connections to all shards except the home shard. */
  get others(): Link[] {
    return this.places.slice(1).map(({ link }) => link);
  }

  /**
   * Starts the transaction on all shards, and takes a lock on each that keeps other transactions from changing the
   * schema. Also loads the current schema for this transaction.
   */
  async lock(isExclusive: boolean): Promise<void> {
    if (this.#lock === 'exclusive' || (this.#lock === 'shared' && !isExclusive)) return;
    const { home, database } = this.#shards;
    await this.#transaction.join(home);
    const id = await call<number>(home, 'begin', { isExclusive, isHome: true, mayWait: !isExclusive });
    if (id !== this.#transaction.schema?.id) {
      this.#transaction.schema = id === database.schema.id ? database.schema : await this.#readSchema();
    }
    this.places = await this.#transaction.joinAll();
    await onEach(this.others, (link) => call(link, 'begin', { isExclusive, isHome: false, mayWait: !isExclusive }));
    this.#lock = isExclusive ? 'exclusive' : 'shared';
    this.#wasExclusive ||= isExclusive;
  }

  /**
   * Takes the schema lock on all shards again after ROLLBACK TO SAVEPOINT. The rollback may have released the lock, and
   * may have undone a schema change.
   */
  async relock(): Promise<void> {
    this.#lock = 'none';
    await this.lock(this.#wasExclusive);
    if (this.#hasChangedSchema) await this.#readOids();
  }

  /**
   * Deletes from each shard the rows that it still stores for other shards' buckets. If `exposed` names a table, DDL
   * may then enable or disable the triggers that protect that table's shard key, until `publish` stores the new schema.
   */
  async clean(exposed?: string): Promise<void> {
    const places = new Map(this.places.map(({ link, first, end }) => [link, { first, end, exposed }]));
    await onEach([...places.keys()], (link) => call(link, 'clean', places.get(link)));
  }

  /** Applies the home shard's changes of reference tables to the other shards. */
  async copyReferences(): Promise<void> {
    const batch = await callWithJson(this.#shards.home, TAKE);
    if (batch.length <= '[]'.length) return;
    const request = Buffer.concat([Buffer.from('{"action":"copy","batch":'), batch, Buffer.from('}')]);
    await onEach(this.others, (link) => callWithJson(link, request));
  }

  /**
   * Makes the copies of reference tables equal again, by copying the home shard's values to the other shards. The
   * copies can differ after DDL that fills a column, because each shard computes the values separately.
   */
  async equalizeReferences(): Promise<void> {
    const tables = await this.#differingReferences();
    if (tables.length === 0) return;
    await call(this.#shards.home, 'record', { tables });
    await this.copyReferences();
    const [table] = await this.#differingReferences();
    if (table === undefined) return;
    const steps = 'add the column without values and then update the rows, or run "strata doctor"';
    throw new Rejection('ST-S011', `the copies of reference table ${table} would differ between the shards: ${steps}`);
  }

  /** Stores the schema that results from a DDL statement on every shard, for the routers to read. */
  async publish(declared?: Declared): Promise<void> {
    const { home } = this.#shards;
    const before = this.#transaction.schema!.schema;
    const described = await call<Described>(home, 'describe');
    const catalog = await withKeyArguments(described.catalog, before.catalog, declared, (sql) => selectJson(home, sql));
    const schema = nextSchema(before, catalog, declared);
    const published = publication(schema, described);
    if (published.tables.some(({ lookups }) => lookups.length > 0))
      await requireRevision([home, ...this.others], LOOKUPS_REVISION);
    this.#hasChangedSchema = true;
    await onEach([this.#shards.home, ...this.others], (link) => call(link, 'publish', published));
    await this.#readOids();
    this.#transaction.schema = new RoutingSchema(published.id, schema);
  }

  /** Commits the transaction on all shards. `commitHome` sends the home shard's COMMIT, which decides the outcome. */
  async commit(commitHome: () => Promise<unknown>): Promise<void> {
    const { home, database } = this.#shards;
    await this.lock(false);
    if (this.#hasChangedSchema) this.#checkSchema();
    if (this.#lock === 'exclusive') {
      // Run deferred triggers before copying the reference tables to the other shards, because the triggers may write
      // to those tables.
      await run(home, CHECK_CONSTRAINTS);
      await this.copyReferences();
    }
    await this.#runDeferred();
    // Deferred triggers can have changed the session.
    this.#shards.shared.check();
    await notifyWithin(this.#shards, this.#transaction, true);
    const name = `${COMMIT_PREFIX}${randomUUID()}`;
    const hasWritten = this.others.length > 0 && (await call<boolean>(home, 'decide', { name }));
    if (hasWritten) await this.#commitInTwoPhases(literal(name), commitHome);
    else await this.#commitReadOnly(commitHome);
    if (this.#hasChangedSchema) database.schema = this.#transaction.schema!;
  }

  /**
   * Runs the deferred triggers before any shard prepares. Statements wait for a prepared transaction, so it must not
   * wait for their locks. The shards take turns, because a trigger can need a lock on the others.
   */
  async #runDeferred(): Promise<void> {
    const { home } = this.#shards;
    const schema = this.#transaction.schema!;
    if (this.others.length === 0) return;
    if (!deferrable.has(schema)) deferrable.set(schema, (await selectRows(home, ANY_DEFERRABLE)).length > 0);
    if (deferrable.get(schema) === false) return;
    // Nothing is prepared yet, so the client can still cancel a wait.
    this.#shards.ignoresCancel = false;
    for (const link of [home, ...this.others]) {
      link.server?.sendData(ANY_DATA);
      await run(link, CHECK_CONSTRAINTS);
      this.#shards.throwIfCanceled();
    }
    this.#shards.ignoresCancel = true;
  }

  /** The transaction can have written the rows of its first key before it became read-only. */
  async #commitReadOnly(commitHome: () => Promise<unknown>): Promise<void> {
    const link = this.#transaction.key?.link;
    if (link?.isHome === false) await this.#transaction.commitAt(link);
    await commitHome();
  }

  /**
   * Prepares the transaction on the other shards, commits it on the home shard, and then commits the prepared
   * transactions. If the router dies at any point, the control plane commits or rolls them back according to the
   * outcome on the home shard.
   */
  async #commitInTwoPhases(name: string, commitHome: () => Promise<unknown>): Promise<void> {
    const { home } = this.#shards;
    const prepared: Link[] = [];
    const finish = (verb: string, time: bigint): Promise<unknown> =>
      Promise.allSettled(
        prepared.map(async (link) => {
          await clockAfter(link, time);
          await run(link, { ...ownStatement(`${verb} PREPARED ${name}`), isPrivileged: true });
        }),
      );
    try {
      const times = await onEach(this.others, async (link) => {
        await run(link, WAIT_FOR_WAL);
        await run(link, ownStatement(`PREPARE TRANSACTION ${name}`));
        prepared.push(link);
        return clockAfter(link, 0n);
      });
      await clockAfter(
        home,
        times.reduce((latest, time) => (time > latest ? time : latest)),
      );
    } catch (error) {
      await finish('ROLLBACK', 0n);
      throw error;
    }
    try {
      await commitHome();
    } catch (error) {
      // Roll back the prepared transactions only if the home shard's COMMIT returned an error. If no response arrived,
      // that COMMIT may have succeeded.
      if (error instanceof ShardError) await finish('ROLLBACK', 0n);
      throw error;
    }
    await finish('COMMIT', await clockAfter(home, 0n));
  }

  /**
   * Returns the reference tables whose checksums differ between shards. Skips shards whose SQL functions are of a
   * revision that returns no checksums.
   */
  async #differingReferences(): Promise<string[]> {
    if (this.others.length === 0) return [];
    const described = await onEach([this.#shards.home, ...this.others], (link) =>
      call<{ checksums?: Checksums }>(link, 'describe', { only: 'checksums' }),
    );
    const [home, ...others] = described.map(({ checksums }) => checksums);
    return differingTables(home ?? {}, ...others.filter((other) => other !== undefined));
  }

  #checkSchema(): void {
    const problem = schemaProblems(this.#transaction.schema!.schema).find(({ kind }) => kind !== 'undeclared_table');
    if (problem === undefined) return;
    throw new Rejection(problem.kind === 'function' ? 'ST-S009' : 'ST-S015', `${problem.object}: ${problem.message}`);
  }

  async #readOids(): Promise<void> {
    await onEach(this.others, async (link) => {
      const stored = await call<StoredOids>(link, 'schema', { only: 'oids' });
      link.server!.oids = oidTranslation(stored);
    });
  }

  async #readSchema(): Promise<RoutingSchema> {
    const { id, content } = await call<StoredSchema>(this.#shards.home, 'schema');
    return new RoutingSchema(id, schemaOf(content));
  }
}

/**
 * Waits until the shard's clock is past `time`, and returns the shard's current time. Two-phase commit uses this so
 * that the timestamps of its phases are in order, even if the hosts' clocks differ.
 */
async function clockAfter(link: Link, time: bigint): Promise<bigint> {
  const payload = Buffer.alloc(8);
  payload.writeBigInt64LE(time);
  return (await link.askShim(encodeForShim(REPORT.clock, payload))).readBigInt64LE();
}
