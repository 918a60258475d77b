/**
 * Gives the statements of one session the snapshots that their plans need (sharding/scatter/isolation.ts).
 *
 * At READ COMMITTED, each shard holds a snapshot for the statement. At the higher levels, a statement must use the
 * snapshots of its transaction, which the router can choose only before the first query. If it has not chosen them, it
 * checks them when the transaction first uses data that can be on another shard.
 *
 * Each shard detects the conflicts of SERIALIZABLE by itself. With consistent snapshots, every anomaly has a writer
 * with two read/write conflicts. One shard sees both of them, provided that each writer stays on one shard.
 */
import { isDeepStrictEqual } from 'node:util';
import { quoteName } from '../../../postgres/sql-text.ts';
import { DECISION_LOCK } from '../../../sharding/database/global-transactions.ts';
import { Rejection } from '../../../sharding/rejection.ts';
import type { Route } from '../../../sharding/route.ts';
import type { SnapshotKind } from '../../../sharding/scatter/steps.ts';
import { SessionError } from '../../pool/session-error.ts';
import { NAME_PREFIX } from '../../pool/statements.ts';
import type { Commands } from '../commands.ts';
import { isShardError } from '../errors.ts';
import type { Link } from '../link.ts';
import { call, onEach, ownStatement, run, selectRows } from '../own-statements.ts';
import type { Shards } from '../shards.ts';
import type { Transaction } from '../transaction.ts';
import { havePrepared, lockStatement, type Method, takeConsistently } from './consistent-point.ts';
import { combined, NO_USE, type Use, useOf } from './data-use.ts';
import { release, withAction } from './snapshot-actions.ts';

const [READ_COMMITTED, SERIALIZABLE] = ['read committed', 'serializable'];
const READ_ONLY = 'transaction_read_only';
const HOLD = withAction('hold', ownStatement('SELECT pg_catalog.pg_current_snapshot()'));
const CHECK_IS_CURRENT = withAction('check');
const UNLOCK = ownStatement(`SELECT pg_catalog.pg_advisory_unlock(${DECISION_LOCK})`);
const SAVEPOINT = quoteName(`${NAME_PREFIX}snapshot`);
const SERIALIZATION_FAILURE = /\0C40001\0/;

export class Snapshots {
  readonly #shards: Shards;
  readonly #commands: Pick<Commands, 'settings' | 'lastSettings'>;
  /** The last transaction that has run a query. */
  #started: Transaction | undefined;
  #isFirstQuery = true;
  /** What that transaction has used, and its isolation level once that is needed. */
  #use = NO_USE;
  #level: string | undefined;
  /** The last transaction that has passed `checkHome`. */
  #checked: Transaction | undefined;
  /**
   * True once a statement has failed for lack of a consistent snapshot. The session's later transactions then begin
   * with one, so that a retry succeeds.
   */
  #hasLackedSnapshot = false;

  constructor(shards: Shards, commands: Pick<Commands, 'settings' | 'lastSettings'>) {
    this.#shards = shards;
    this.#commands = commands;
  }

  /** Call before each statement of a transaction. Returns true if `begin` must precede the statement. */
  needsBegin(transaction: Transaction, verdict: Route): boolean {
    this.#isFirstQuery = this.#started !== transaction;
    if (verdict.route === 'session' || !this.#isFirstQuery) return false;
    this.#started = transaction;
    this.#use = NO_USE;
    this.#level = undefined;
    if (verdict.route === 'all' || transaction.hasState || this.#shards.isReadOnly) return false;
    return this.#hasLackedSnapshot || useOf(verdict, undefined).isSpread || this.#mayLackRetry(transaction);
  }

  /** Gives a REPEATABLE READ or SERIALIZABLE transaction a consistent snapshot, if it can be expected to need one. */
  async begin(transaction: Transaction, verdict: Route, schemaId: number): Promise<void> {
    const { scatter, multiShard, consistentReads } = await this.#commands.settings();
    const kind = verdict.route === 'scatter' ? verdict.plan.snapshot : undefined;
    const isNeeded = kind === 'consistent' || kind === 'required' || 'refreshes' in verdict || this.#hasLackedSnapshot;
    const maySpread = scatter || multiShard || useOf(verdict, undefined).isSpread;
    if (!isNeeded && !(consistentReads && maySpread)) return;
    await transaction.join(this.#shards.home, schemaId);
    if ((await this.#levelOf(transaction)) !== READ_COMMITTED) await restart(this.#shards, transaction, schemaId);
  }

  /** Returns true if `admit` must precede a statement that uses this. */
  needsAdmission(added: Use): boolean {
    const use = combined(this.#use, added);
    if (!use.isSpread || this.#level === READ_COMMITTED) this.#use = use;
    return this.#use !== use;
  }

  /** Throws unless the transaction keeps its isolation level although it can use several shards. */
  async admit(transaction: Transaction, added: Use, schemaId: number): Promise<void> {
    const use = combined(this.#use, added);
    const level = await this.#levelOf(transaction);
    // A conflict that only two shards together could see needs a writer that has used both.
    if (level === SERIALIZABLE && use.writes && (await show(await transaction.anyMember(), READ_ONLY)) === 'off')
      throw new Rejection('ST-S020', 'a SERIALIZABLE transaction that writes can use only one shard key');
    const isSettled = level === READ_COMMITTED || transaction.hasSnapshot || this.#shards.isPointInTime;
    if (!isSettled && (level === SERIALIZABLE || (await this.#commands.settings()).consistentReads)) {
      this.#rejectReplica();
      const links = (await transaction.joinAll(schemaId)).map(({ link }) => link);
      if (links.length > 1) await this.#requireCurrent(transaction, links).finally(() => release(links));
      transaction.hasSnapshot = true;
    }
    this.#use = use;
  }

  /**
   * Starts the transaction on the shard of a key, where it reads reference tables from then on. If it has read one at
   * home with a fixed snapshot, the two copies must be equal. A transaction on all shards excludes their writers.
   */
  async joinKey(transaction: Transaction, key: string, schemaId: number): Promise<Link> {
    const shards = this.#shards;
    const { home, database } = shards;
    const changesCopy =
      !this.#isFirstQuery &&
      transaction.lead === home &&
      transaction.schema === undefined &&
      !shards.isReadOnly &&
      shards.placeOfKey(database.layout, key).link !== home;
    const before = changesCopy && (await isRepeatable(home)) ? await turnAt(home, { ifRead: true }) : undefined;
    const link = await transaction.joinKey(key, schemaId);
    await requireTurn(link, before);
    return link;
  }

  /** The reverse of `joinKey`, for a statement on the home shard after one on another shard. */
  async checkHome(transaction: Transaction): Promise<void> {
    const { home, isReadOnly } = this.#shards;
    const link = transaction.key?.link ?? home;
    if (link === home || transaction.schema !== undefined || isReadOnly || this.#checked === transaction) return;
    if (await isRepeatable(home)) await requireTurn(home, await turnAt(link));
    this.#checked = transaction;
  }

  /** Makes each of the shards hold a snapshot for the steps of a statement. The home shard comes first in `links`. */
  async hold(transaction: Transaction, links: readonly Link[], kind: SnapshotKind): Promise<void> {
    const shards = this.#shards;
    const isConsistent = kind === 'read' ? (await this.#commands.settings()).consistentReads : kind !== 'per-shard';
    if (isConsistent && kind === 'read') this.#rejectReplica();
    if (isConsistent && links.length > 1 && !transaction.hasSnapshot && !shards.isReadOnly) {
      if ((await this.#levelOf(transaction)) === READ_COMMITTED)
        return takeConsistently(shards, links.slice(1), forStatement(links));
      if (kind === 'required') await this.#requireCurrent(transaction, links);
    }
    await onEach(links, (link) => run(link, HOLD));
  }

  /**
   * Guesses, without asking a shard, whether the transaction is of a kind that one Postgres does not fail for a read.
   * Other SERIALIZABLE transactions must expect 40001 anyway, and most of them use one key.
   */
  #mayLackRetry({ modes, isExplicit }: Transaction): boolean {
    if (modes.has('serializable')) return modes.has('only');
    return modes.has('repeatable') || (isExplicit && this.#commands.lastSettings?.isRepeatableByDefault === true);
  }

  async #levelOf(transaction: Transaction): Promise<string> {
    return (this.#level ??= await levelAt(await transaction.anyMember()));
  }

  /** The replicas of the shards replay their WAL independently. */
  #rejectReplica(): void {
    if (!this.#shards.isReadOnly || this.#shards.isPointInTime) return;
    throw new Rejection('ST-S021', 'a read replica has no consistent snapshot of several shards');
  }

  async #requireCurrent(transaction: Transaction, links: readonly Link[]): Promise<void> {
    if (await areCurrent(links)) {
      transaction.hasSnapshot = links.length === this.#shards.database.layout.length;
      return;
    }
    this.#hasLackedSnapshot = true;
    const reason = 'the statement needs other shards, whose snapshots may differ from that of the transaction';
    throw new SessionError('40001', `ST-S017: could not serialize access, because ${reason}`, {
      hint: 'Run the transaction again in this session, or use READ COMMITTED.',
    });
  }
}

async function show(link: Link, setting: string): Promise<string> {
  const [row] = await selectRows(link, `SHOW ${setting}`);
  return row![0]!;
}

/** Postgres treats READ UNCOMMITTED as READ COMMITTED. */
async function levelAt(link: Link): Promise<string> {
  return (await show(link, 'transaction_isolation')).replace('uncommitted', 'committed');
}

async function isRepeatable(link: Link): Promise<boolean> {
  return (await levelAt(link)) !== READ_COMMITTED;
}

/** Counts the changes of reference tables and of the schema in a shard's snapshot. Older SQL functions omit it. */
async function turnAt(link: Link, options?: { readonly ifRead: true }): Promise<number | undefined> {
  const turn = await call<unknown>(link, 'schema', { only: 'turn', ...options });
  return typeof turn === 'number' ? turn : undefined;
}

async function requireTurn(link: Link, turn: number | undefined): Promise<void> {
  if (turn === undefined || turn === ((await turnAt(link)) ?? turn)) return;
  throw new SessionError('40001', 'could not serialize access because a reference table or the schema has changed', {
    hint: 'Run the transaction again.',
  });
}

/** The snapshots of a transaction are consistent, whenever they were taken, if nothing has committed since. */
async function areCurrent(links: readonly Link[]): Promise<boolean> {
  await onEach(links, (link) => run(link, HOLD));
  if (await havePrepared(links.slice(1))) return false;
  try {
    await onEach(links, (link) => run(link, CHECK_IS_CURRENT));
    return true;
  } catch (error) {
    if (isShardError(error, SERIALIZATION_FAILURE)) return false;
    throw error;
  }
}

/** The decision lock is taken in a savepoint, whose rollback releases it, and undoes a timeout. */
function forStatement(links: readonly Link[]): Method {
  const [home, ...others] = links as [Link, ...Link[]];
  const holdAll = (): Promise<unknown> => onEach(links, (link) => selectRows(link, HOLD));
  let hasSavepoint = false;
  return {
    // If no shard's snapshot has changed between two rounds, all were current at one moment.
    tryWithoutLock: async () => {
      const before = await holdAll();
      return !(await havePrepared(others)) && isDeepStrictEqual(await holdAll(), before);
    },
    lock: async () => {
      await run(home, ownStatement(`SAVEPOINT ${SAVEPOINT}`));
      hasSavepoint = true;
      await run(home, lockStatement('pg_advisory_xact_lock'));
    },
    takeAt: (link) => run(link, HOLD),
    unlock: async () => {
      if (!hasSavepoint) return;
      hasSavepoint = false;
      await home.server?.cancelling;
      for (const command of ['ROLLBACK TO', 'RELEASE']) await run(home, ownStatement(`${command} ${SAVEPOINT}`));
    },
  };
}

/**
 * Restarts the transaction on all shards with a consistent snapshot. The decision lock is a session-level lock here,
 * because a transaction would take its snapshot before it could take the lock.
 */
async function restart(shards: Shards, transaction: Transaction, schemaId: number): Promise<void> {
  const links = (await transaction.joinAll(schemaId)).map(({ link }) => link);
  await takeConsistently(shards, links.slice(1), {
    lock: () => run(shards.home, lockStatement('pg_advisory_lock')),
    takeAt: async (link) => {
      await transaction.restartAt(link);
      await run(link, HOLD);
    },
    unlock: () => unlock(shards, transaction),
  });
  release(links);
  transaction.hasSnapshot = true;
}

/** Releases the decision lock. If that fails, closes the connection, which releases it too. */
async function unlock(shards: Shards, transaction: Transaction): Promise<void> {
  const { home } = shards;
  const hasFailed = home.server?.hasFailedTransaction === true;
  shards.ignoresCancel = true;
  try {
    await home.server?.cancelling;
    if (hasFailed) await transaction.rollBackAt(home);
    await run(home, UNLOCK);
  } catch (error) {
    home.server?.close();
    throw error;
  } finally {
    shards.ignoresCancel = false;
  }
  if (hasFailed) await transaction.restartAt(home);
}
