/**
 * Reads a database's catalogs without making DROP DATABASE fail. That command, CREATE DATABASE ... TEMPLATE, and ALTER
 * DATABASE ... RENAME or SET TABLESPACE block new sessions, and then wait five seconds for the others to end
 * (CountOtherDBBackends in procarray.c).
 *
 * Invariants:
 * - A visit has one session at a time. A second one would wait for the command, which waits for the first.
 * - Only a new session begins a step, and the server limits each statement and each pause from the login on. A session
 *   therefore ends in time even if Strata freezes. The exception is a statement that keeps exceeding its limit.
 */
import { type Client, DatabaseError } from 'pg';
import type { SourceConnection } from '../../api/follow/follower.ts';
import { beginReading, connectToSource, withSource } from './connect.ts';

/** Runs one query or `glance`. It may be repeated. */
export type Step<T> = (client: Client) => Promise<T>;

export interface CatalogSessions {
  read<T>(step: Step<T>): Promise<T>;
  /** Runs the step in a session that runs nothing else. */
  readAlone<T>(step: Step<T>): Promise<T>;
}

const [SESSION_AGE_MS_MAX, IDLE_MS_MAX, STATEMENT_MS_MAX] = [750, 750, 1_500];
/** Huge catalogs must stay readable, so a statement gets more time after this many timeouts. */
const [TIMEOUTS_MAX, SLOW_STATEMENT_MS_MAX] = [2, 15_000];
const [ATTEMPTS_MAX, RETRYING_MS_MAX] = [8, 25_000];
/** Unlike SET LOCAL, these also apply before the first query and after an error. */
const OPTIONS = `-c idle_session_timeout=${IDLE_MS_MAX} -c idle_in_transaction_session_timeout=${IDLE_MS_MAX}`;
const QUERY_CANCELED = '57014';
const TIMEOUTS = [QUERY_CANCELED, '57P05', '25P03'];

/** The steps must run one after another, and share no snapshot. This needs Postgres 14. */
export async function visitDatabase<T>(source: SourceConnection, use: (visit: CatalogSessions) => Promise<T>) {
  const visit = new Visit(source);
  return use(visit).finally(() => visit.leave());
}

/** For a database in which Strata keeps the session `client` anyway. */
export function sessionsBeside(client: Client, source: SourceConnection): CatalogSessions {
  return { read: (step) => step(client), readAlone: (step) => withSource(source, step) };
}

class Visit implements CatalogSessions {
  readonly #source: SourceConnection;
  #client: Client | undefined;
  #expiresAtMs = 0;

  constructor(source: SourceConnection) {
    this.#source = source;
  }

  async read<T>(step: Step<T>): Promise<T> {
    const deadlineMs = performance.now() + RETRYING_MS_MAX;
    if (performance.now() > this.#expiresAtMs) await this.leave();
    for (let attempt = 1, timeoutCount = 0; ; attempt++) {
      try {
        this.#client ??= await this.#open(timeoutCount < TIMEOUTS_MAX ? STATEMENT_MS_MAX : SLOW_STATEMENT_MS_MAX);
        return await step(this.#client);
      } catch (error) {
        await this.leave();
        // A session that the server has ended between two queries fails without a SQLSTATE.
        const code = error instanceof DatabaseError ? error.code : undefined;
        if (code !== undefined && !TIMEOUTS.includes(code)) throw error;
        if (code === QUERY_CANCELED) timeoutCount++;
        if (timeoutCount > TIMEOUTS_MAX || attempt === ATTEMPTS_MAX || performance.now() > deadlineMs) throw error;
      }
    }
  }

  async readAlone<T>(step: Step<T>): Promise<T> {
    await this.leave();
    return this.read(step).finally(() => this.leave());
  }

  async leave(): Promise<void> {
    await this.#client?.end().catch(() => {});
    this.#client = undefined;
  }

  #open(statementMs: number): Promise<Client> {
    const [source, settings] = [this.#source, beginReading(statementMs, IDLE_MS_MAX)];
    const options = `${source['options'] ?? ''} ${OPTIONS}`;
    this.#expiresAtMs = performance.now() + SESSION_AGE_MS_MAX;
    return connectToSource({ ...source, options }, { settings }).catch((error: unknown) => {
      // Poolers reject these options, each with another SQLSTATE. Their sessions outlast a visit anyway.
      if (!(error instanceof DatabaseError && /option|startup param/i.test(error.message))) throw error;
      return connectToSource(source, { settings });
    });
  }
}
