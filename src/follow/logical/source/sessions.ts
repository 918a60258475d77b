/** The engine's sessions on the source. All of them end together, and their errors are told apart from the target's. */
import type { Socket } from 'node:net';
import type { Client, QueryConfig } from 'pg';
import type { SourceConnection } from '../../../api/follow/follower.ts';
import { StrataError } from '../../../base/errors.ts';
import { connectionOf } from '../../../pg-tools/raw-query.ts';
import { connectToSource } from '../../source/connect.ts';

/**
 * The settings under which values have the same text in the source and in the target, whatever the defaults of the
 * role or the database are. SQL_ASCII data is passed unconverted, because it need not be valid UTF-8.
 */
export const COMMON_SETTINGS = `SET DateStyle = 'ISO, YMD'; SET IntervalStyle = postgres; SET TimeZone = 'UTC';
  SET extra_float_digits = 3; SET bytea_output = hex; SET lc_monetary = 'C'; SET xmloption = content;
  SET array_nulls = on; SET standard_conforming_strings = on; SET quote_all_identifiers = off; SET search_path = '';
  SET row_security = off; SET jit = off; SET default_transaction_read_only = off;
  SET default_transaction_isolation = 'read committed';
  SELECT set_config(name, '0', false) FROM pg_settings WHERE name IN
    ('statement_timeout', 'transaction_timeout', 'idle_session_timeout', 'idle_in_transaction_session_timeout');
  SELECT set_config('client_encoding', 'SQL_ASCII', false) WHERE getdatabaseencoding() = 'SQL_ASCII'`;

/** Shorter than the usual `deadlock_timeout`, so that a deadlock ends Strata's statement and not the application's. */
const LOCK_TIMEOUT_MS = 200;
/** Makes the source end a session whose host is lost, and so release its snapshot and its locks. */
const KEEPALIVES = 'SET tcp_keepalives_idle = 10; SET tcp_keepalives_interval = 5; SET tcp_keepalives_count = 3';
const KEEPALIVE_IDLE_MS = 10_000;
const LOCK_NOT_AVAILABLE = '55P03';

export class SourceError extends StrataError {
  readonly sqlState: string | undefined;

  constructor(cause: unknown) {
    super('unavailable', `the source reported: ${(cause as Error).message}`, { cause });
    this.sqlState = (cause as { code?: string }).code;
  }
}

/** Thrown if the application's locks or schema changes interrupt a step. The step is repeated. */
export class SourceBusy extends Error {}

export function sourceError(cause: unknown): Error {
  const error = new SourceError(cause);
  return error.sqlState === LOCK_NOT_AVAILABLE ? new SourceBusy('a table or sequence is locked in the source') : error;
}

/** Runs SQL in the source, and returns the rows of its last statement. */
export async function ask<Row>(client: Client, query: string | QueryConfig): Promise<Row[]> {
  try {
    return [await client.query(query)].flat().at(-1)!.rows as Row[];
  } catch (error) {
    throw sourceError(error);
  }
}

/** Closes a connection at once, even if it is busy or its peer is unreachable. */
export function disconnect(client: Client): void {
  if (client.getTransactionStatus() === 'I') client.end().catch(() => {});
  connectionOf(client).stream.destroy();
}

export class SourceSessions {
  readonly source: SourceConnection;
  /** Closes every session when it aborts. */
  readonly signal: AbortSignal;

  constructor(source: SourceConnection, signal: AbortSignal) {
    this.source = source;
    this.signal = signal;
  }

  /** Returns sessions that also end when `signal` aborts. */
  until(signal: AbortSignal): SourceSessions {
    return new SourceSessions(this.source, AbortSignal.any([this.signal, signal]));
  }

  async open(replication?: 'logical'): Promise<Client> {
    this.signal.throwIfAborted();
    // A replication connection gets no lock timeout. Creating a slot waits for running transactions, but blocks no
    // other session meanwhile.
    const settings = `${COMMON_SETTINGS}; ${KEEPALIVES};
      SET lock_timeout = ${replication === undefined ? LOCK_TIMEOUT_MS : 0}`;
    const client = await connectToSource(this.source, { settings, ...(replication && { replication }) }).catch(
      (cause: Error) => {
        throw new StrataError('unavailable', `could not connect to the source: ${cause.message}`, { cause });
      },
    );
    (connectionOf(client).stream as Socket).setKeepAlive(true, KEEPALIVE_IDLE_MS);
    return closeOnAbort(client, this.signal);
  }
}

export function closeOnAbort(client: Client, signal: AbortSignal): Client {
  const close = (): void => disconnect(client);
  if (signal.aborted) close();
  signal.throwIfAborted();
  signal.addEventListener('abort', close, { once: true });
  client.once('end', () => signal.removeEventListener('abort', close));
  return client;
}
