/**
 * The router's state for one transaction of a client: a transaction block, or the implicit transaction that lasts until
 * a Sync or the end of a Query. A shard *joins* the transaction when a statement first needs that shard. The router
 * then replays the transaction's earlier settings and savepoints on that shard.
 */
import type { BucketRange } from '../../api/shards/layout.ts';
import { Rejection } from '../../sharding/rejection.ts';
import { encodeDescribe, encodeQuery } from '../pool/messages.ts';
import { SessionError } from '../pool/session-error.ts';
import { asUntouched, LinkLost, ShardError } from './errors.ts';
import type { Entry, Link } from './link.ts';
import { onEach, type OwnStatement, ownStatement, run } from './own-statements.ts';
import type { RoutingSchema } from './routing-schema.ts';
import type { Layout } from './sharded-database.ts';
import type { Place, Shards } from './shards.ts';

export const NO_BUCKETS: BucketRange = { first: 0, end: 0 };
const BEGIN = encodeQuery('BEGIN');
const COMMIT = encodeQuery('COMMIT');
const ROLLBACK = encodeQuery('ROLLBACK');
const RESTART = ownStatement('ROLLBACK AND CHAIN');
/**
 * A message that the router sends to a shard in order to abort the transaction there. It describes a nonexistent
 * statement, and so always fails. The statement's name is an explanation for readers of the Postgres log.
 */
const FAIL = encodeDescribe('strata: the statement has failed in the router or on another shard');
const REPEATED_BYTES_MAX = 1024 * 1024;
const STATEMENT_COST_BYTES = 100;
const MODE_WORDS = /repeatable|serializable|only/gi;

export class Transaction {
  isExplicit = false;
  hasFailed = false;
  /** A shard on which this transaction's block is in the aborted state, if there is one. */
  failedAt: Link | undefined;
  /** The single shard key that the transaction has used, and that key's shard. */
  key: { readonly value: string; readonly link: Link } | undefined;
  writesHome = false;
  /** True after LOCK. Like DDL, it lets the transaction use several keys. */
  hasLockedTable = false;
  /** True if all shards have taken their snapshots at one consistent point. */
  hasSnapshot = false;
  /** The words of MODE_WORDS in the transaction's BEGIN and SET statements. They are only a hint. */
  readonly modes = new Set<string>();
  /** An object that is replaced whenever the transaction may have changed the session's settings. */
  settings: object | undefined;
  /** The size of the rows that the router has buffered for the transaction's portals. */
  readonly held = { bytes: 0 };
  /** The current schema. Set only while the transaction holds the lock that prevents schema changes on all shards. */
  schema: RoutingSchema | undefined;
  readonly #shards: Shards;
  /**
   * The BEGIN statement to send to a shard when it joins the transaction. Undefined for maintenance commands such as
   * VACUUM, which cannot run in a transaction block.
   */
  #begin: Buffer | undefined;
  readonly #members = new Set<Link>();
  /**
   * The shards on which the transaction has state that it cannot give up. Any other shard has run only statements that
   * can be repeated elsewhere, so the router can release it before the transaction ends.
   */
  readonly #needed = new Set<Link>();
  #repeated: OwnStatement[] | undefined = [];
  #repeatedBytes = 0;
  #started = 0n;

  constructor(shards: Shards, isBlock = true) {
    this.#shards = shards;
    this.#begin = isBlock ? BEGIN : undefined;
  }

  get members(): Link[] {
    return [...this.#members];
  }

  /** The shard that this transaction uses for statements which any shard could run. */
  get lead(): Link | undefined {
    const { home } = this.#shards;
    return this.failedAt ?? this.key?.link ?? (this.#members.has(home) ? home : undefined);
  }

  /** True if the transaction has run a statement that the router cannot replay, so that it cannot be restarted. */
  get hasState(): boolean {
    return this.#needed.size > 0 || this.#repeated === undefined;
  }

  /** Records the client's own BEGIN. `link` is the shard that has already run it, if any. */
  begin(query: Buffer, link?: Link): void {
    this.isExplicit = true;
    this.#begin = query;
    this.#noteModes(query);
    if (link !== undefined) this.#members.add(link);
  }

  keep(link: Link): void {
    this.#needed.add(link);
  }

  async anyMember(): Promise<Link> {
    return this.join(this.lead ?? this.#shards.home);
  }

  /**
   * Makes a shard join the transaction without asking it for any buckets. This suffices for a statement that uses no
   * rows of sharded tables. `schemaId` is the schema version under which the statement was planned.
   */
  join(link: Link, schemaId = this.#shards.database.schema.id): Promise<Link> {
    return this.#shards.whenAdmitted(async () =>
      (await this.#enter({ link, ...NO_BUCKETS }, schemaId)) ? link : undefined,
    );
  }

  async joinKey(key: string, schemaId: number): Promise<Link> {
    const link = await this.#shards.whenAdmitted(async (layout) => {
      const place = this.#shards.placeOfKey(layout, key);
      // First release the shards that the transaction does not need. Holding a connection to one shard while waiting
      // for a connection to another could exhaust the pools of both.
      for (const other of this.#repeated === undefined ? [] : this.#members)
        if (other !== place.link && !this.#needed.has(other)) await this.#leave(other, ROLLBACK);
      return (await this.#enter(place, schemaId)) ? place.link : undefined;
    });
    this.#needed.add(link);
    this.key ??= { value: key, link };
    return link;
  }

  /**
   * Starts the transaction on all shards, or only on the home shard and those of `buckets`. Their buckets cannot move
   * until the transaction ends.
   */
  joinAll(schemaId = 0, buckets?: readonly number[]): Promise<Place[]> {
    return this.#shards.whenAdmitted(async (layout: Layout) => {
      const places = layout
        .filter(({ first, end }) => first === 0 || (buckets?.some((bucket) => bucket >= first && bucket < end) ?? true))
        .map((shard) => ({ link: this.#shards.linkTo(shard), first: shard.first, end: shard.end }));
      for (const place of places) if (!(await this.#enter(place, schemaId))) return undefined;
      for (const { link } of places) this.#needed.add(link);
      return places;
    });
  }

  /**
   * Starts the transaction on all shards except `busy`, which is running a statement. That shard already keeps its
   * buckets from moving, and has reported their `end`.
   */
  joinOthers(busy: Link, end: number): Promise<Link[]> {
    const shards = this.#shards;
    return shards.whenAdmitted(async (layout) => {
      const places = layout.map((shard) => ({ link: shards.linkTo(shard), first: shard.first, end: shard.end }));
      if (!places.some((place) => place.link === busy && place.end === end)) {
        await shards.refresh();
        if (shards.database.layout !== layout) return undefined;
        throw new SessionError('40001', 'could not take the lock because rows have moved to another shard');
      }
      const others = places.filter(({ link }) => link !== busy);
      for (const place of others) if (!(await this.#enter(place, 0))) return undefined;
      for (const { link } of places) this.#needed.add(link);
      return others.map(({ link }) => link);
    });
  }

  /**
   * Runs a statement on the transaction's other shards, after it has run on the shard `link`. Also stores it, so that
   * it is replayed on shards that join later.
   */
  async repeat(statement: OwnStatement, link: Link | undefined): Promise<void> {
    this.#repeatedBytes +=
      statement.definition.length +
      (statement.parameters?.encoded.length ?? 0) +
      (statement.settings?.length ?? 0) +
      STATEMENT_COST_BYTES;
    if (this.#repeatedBytes > REPEATED_BYTES_MAX) this.#repeated = undefined;
    this.#repeated?.push(statement);
    this.#noteModes(statement.definition);
    this.settings = {};
    await onEach(this.others(link), (other) => run(other, statement));
  }

  /**
   * Restarts the transaction on one shard, so that it takes a new snapshot. `hasState` must be false. The shard's
   * buckets cannot move meanwhile.
   */
  async restartAt(link: Link): Promise<void> {
    await this.rollBackAt(link);
    for (const statement of this.#repeated!) await run(link, statement);
  }

  /** Does the first half of `restartAt`, which runs none of the client's queries. */
  async rollBackAt(link: Link): Promise<void> {
    const hasFailed = link.server?.hasFailedTransaction === true;
    await run(link, RESTART);
    // An error has reset the isolation level and the other options of BEGIN. Within a block, BEGIN only sets them.
    if (hasFailed) await run(link, ownStatement(this.#begin!.subarray(5, -1)));
    await this.#admit(link, { ...link.entry!, schemaId: Math.max(0, link.entry!.schemaId) });
  }

  /**
   * Marks the transaction as failed, and aborts it on all its shards, which releases its locks. No other shard is
   * contacted. The failure may have been a lack of server connections, and contacting a shard would need one.
   */
  async fail(): Promise<void> {
    this.hasFailed = true;
    if (this.#members.size > 0) await onEach(this.others(await this.failedMember()), abortAt);
  }

  /**
   * Returns a shard on which the transaction is in the aborted state. If there is none, first aborts it on one shard.
   * The router sends the client's further statements there, so that Postgres itself rejects them.
   */
  async failedMember(): Promise<Link> {
    this.failedAt ??= this.members.find(({ server }) => server?.hasFailedTransaction === true);
    if (this.failedAt !== undefined) return this.failedAt;
    const link = this.lead ?? this.members[0] ?? (await this.anyMember());
    await abortAt(link);
    return (this.failedAt = link);
  }

  /**
   * Ends the transaction on the shards that still have it open. `lead`, if given, is the shard whose COMMIT or ROLLBACK
   * has decided the outcome. The session continues with the settings from that shard.
   */
  async end(outcome: 'commit' | 'rollback', lead?: Link): Promise<void> {
    const members = this.members;
    await onEach(members, (link) =>
      // Ignore errors from the remaining shards, because the transaction's outcome does not depend on them.
      this.#leave(link, outcome === 'commit' ? COMMIT : ROLLBACK).catch((error: unknown) => {
        if (!(error instanceof LinkLost) || error.isFinal) ignoreShardError(error);
      }),
    );
    if (lead !== undefined) this.#shards.adopt(lead);
  }

  /** Sends COMMIT to one shard. That shard remains a member of this transaction until `end` is called. */
  async commitAt(link: Link): Promise<void> {
    link.begin().sendQuery(COMMIT);
    await link.finish();
  }

  others(link: Link | undefined): Link[] {
    return this.members.filter((other) => other !== link);
  }

  #noteModes(text: Buffer): void {
    for (const word of text.toString('latin1').match(MODE_WORDS) ?? []) this.modes.add(word.toLowerCase());
  }

  /** Asks a shard to accept the transaction. Returns false if the shard does not serve the requested buckets. */
  async #enter({ link, first, end }: Place, plannedUnder: number): Promise<boolean> {
    const schemaId = this.schema === undefined ? plannedUnder : 0;
    const held = link.entry;
    if (!this.#members.has(link)) return this.#open(link, { first, end, schemaId });
    const entry =
      held === undefined || held.end === 0 ? { first, end, schemaId } : { ...widened(held, first, end), schemaId };
    if (held?.first === entry.first && held.end === entry.end && held.schemaId === schemaId) return true;
    return this.#admit(link, entry);
  }

  async #admit(link: Link, entry: Entry): Promise<boolean> {
    const started = await link.enter(entry, this.#started);
    if (started !== undefined && this.#begin !== undefined) this.#started = started;
    return started !== undefined;
  }

  async #open(link: Link, entry: Entry): Promise<boolean> {
    const repeated = this.#repeated;
    if (repeated === undefined) {
      throw new Rejection(
        'ST-S012',
        'the transaction has too many savepoints and settings to continue on another shard',
      );
    }
    await this.#shards.acquireForTransaction(link);
    this.#members.add(link);
    try {
      if (this.#begin !== undefined) link.begin().sendQuery(this.#begin);
      if (await this.#admit(link, entry)) {
        for (const statement of repeated) await run(link, statement);
        return true;
      }
      await this.#leave(link, ROLLBACK);
      return false;
    } catch (error) {
      if (error instanceof ShardError) await this.#leave(link, ROLLBACK);
      this.#members.delete(link);
      return asUntouched(error);
    }
  }

  async #leave(link: Link, query: Buffer): Promise<void> {
    this.#members.delete(link);
    this.#needed.delete(link);
    try {
      // End the transaction on the shard. If the router sent no BEGIN there, send only a Sync. The resulting
      // ReadyForQuery tells the shim that the transaction is over.
      if (link.server?.isInTransaction === true) link.begin().sendQuery(query);
      else if (link.server !== undefined && this.#begin === undefined) link.begin().sendSync();
      else return;
      await link.finish();
    } finally {
      // Repeat the ROLLBACK until the transaction has ended, because a cancel request can hit even a ROLLBACK.
      while (link.server?.isInTransaction === true) {
        link.begin().sendQuery(ROLLBACK);
        await link.finish().catch(ignoreShardError);
      }
      link.release();
    }
  }
}

async function abortAt(link: Link): Promise<void> {
  if (link.server?.hasFailedTransaction === true) return;
  const server = link.begin();
  server.send(FAIL);
  server.sendSync();
  await link.finish().catch(ignoreShardError);
}

function widened(held: BucketRange, first: number, end: number): BucketRange {
  return end === 0 ? held : { first: Math.min(held.first, first), end: Math.max(held.end, end) };
}

function ignoreShardError(error: unknown): void {
  if (!(error instanceof ShardError)) throw error;
}
