/**
 * The worker thread that owns the session with the Postgres metadata database. The main thread blocks on each response
 * (postgres-database.ts).
 *
 * Only one platform at a time may use the database. Its session holds an advisory lock until Postgres ends the session.
 * The `state_holder` row identifies the platform and counts its committed transactions.
 *
 * A lost session is replaced transparently. Once the new session has the lock, the old one can no longer write. If the
 * row is unchanged, no other platform has written either. The open transaction is then replayed, and must give the same
 * results. The commit count shows whether a commit with a lost response succeeded. Any mismatch stops the platform, and
 * so does a server that is unreachable for longer than `UNREACHABLE_MAX_MS`.
 */
import { randomUUID } from 'node:crypto';
import { hostname } from 'node:os';
import { setTimeout as sleep } from 'node:timers/promises';
import { type MessagePort, parentPort, workerData } from 'node:worker_threads';
import pRetry from 'p-retry';
import { type Client, DatabaseError } from 'pg';
import type { ErrorCode } from '../../base/errors.ts';
import { connectionOf } from '../../pg-tools/raw-query.ts';
import type { ConnectionParameters } from '../../pg-tools/source/connection-parameters.ts';
import { openSession } from '../../pg-tools/source/source-session.ts';
import { CommitCount } from './commit-count.ts';
import { IN_USE, KEEPALIVES, STATE_LOCK } from './metadata-database.ts';
import { runPipeline, type Statement, type StatementResult, types } from './postgres-pipeline.ts';
import { signalWhileStarved } from './starvation-signal.ts';
import { whileSignalling } from './waiting-signal.ts';

export interface ThreadData {
  readonly port: MessagePort;
  /** A flag in memory shared with the main thread, which is 1 while the worker thread's response is ready. */
  readonly answered: Int32Array;
  /** A shared flag that the worker thread sets to 1 when a session ends. */
  readonly interrupted: Int32Array;
  /** The connection parameters, with all defaults already applied. */
  readonly parameters: ConnectionParameters;
  /**
   * The path of the local file with the metadata database's last known commit count. If undefined, the count is not
   * stored locally.
   */
  readonly commitCountPath: string | undefined;
}

/** The only row of the table `state_holder`, which identifies the platform that uses the metadata database. */
export interface Holder {
  /** The number of applied migrations. 0 means that the database has no metadata yet. */
  readonly schema_version: number;
  /** The ID of the platform that owns this metadata database. Empty if no platform has used it yet. */
  readonly platform: string;
  /** 1 if a platform uses this database. 0 if it is only a copy of metadata that a platform uses elsewhere. */
  readonly is_in_use: number;
  /** The number of committed transactions. It never decreases, even if the metadata is moved elsewhere and back. */
  readonly commits: number;
}

export type Request =
  /** Runs the statements in one round trip, as part of the transaction, and returns the result of the last one. */
  | { readonly kind: 'run'; readonly statements: readonly Statement[] }
  /** Runs the statements and commits the transaction, in one round trip. */
  | { readonly kind: 'commit'; readonly statements: readonly Statement[] }
  /**
   * Runs the statements outside a transaction. An empty list only checks that this session still holds the metadata
   * database's advisory lock.
   */
  | { readonly kind: 'read'; readonly statements: readonly Statement[] }
  /** Runs SQL that has several statements and no parameters, as part of the transaction. */
  | { readonly kind: 'script'; readonly sql: string }
  /**
   * `open` connects and returns the `state_holder` row, which identifies the platform that uses the metadata database,
   * without changing anything. `take` then claims that database for this platform.
   */
  | { readonly kind: 'open' | 'take' | 'rollback' | 'close' };

export interface Answer extends StatementResult {
  readonly error?: { readonly message: string; readonly code: ErrorCode; readonly isOfServer?: boolean };
}

/** A part of a transaction. The first step begins the transaction. */
type Step = Extract<Request, { kind: 'run' | 'script' }>;

/** How long to wait for the advisory lock, which a platform that is stopping may still hold. */
const LOCK_WAIT_MS = 5_000;
const ANSWER_MAX_MS = 20_000;
const UNREACHABLE_MAX_MS = 60_000;
const RETRY_MS = 100;
const NOTHING: Answer = { rows: [], count: 0 };
const BEGIN: Statement = { sql: 'BEGIN', parameters: [] };
const COMMIT: Statement = { sql: 'COMMIT', parameters: [] };

/**
 * Session settings. The search path excludes other schemas, so that their tables are never mistaken for Strata's. The
 * server's timeouts are disabled.
 */
const SETTINGS = `
  SELECT set_config('search_path', quote_ident(current_schema()), false);
  SELECT set_config(name, '0', false) FROM pg_settings
    WHERE name IN (
      'statement_timeout', 'lock_timeout', 'transaction_timeout',
      'idle_session_timeout', 'idle_in_transaction_session_timeout');
  SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off';
  ${KEEPALIVES};
  SET client_min_messages = warning; SET standard_conforming_strings = on; SET bytea_output = hex`;
const HOLDER = `CREATE TABLE IF NOT EXISTS state_holder (
  schema_version BIGINT NOT NULL, platform TEXT NOT NULL, is_in_use BIGINT NOT NULL,
  session TEXT NOT NULL, host TEXT NOT NULL, process_id BIGINT NOT NULL, since TIMESTAMPTZ NOT NULL,
  commits BIGINT NOT NULL)`;

/**
 * Selects the name of any one table or view in the current schema other than `state_holder`, to detect that another
 * program uses the schema. Relations of extensions are ignored.
 */
const FOREIGN_RELATION = `SELECT relname AS name FROM pg_class
  WHERE relnamespace = (SELECT oid FROM pg_namespace WHERE nspname = current_schema())
    AND relkind IN ('r', 'p', 'v', 'm', 'f') AND relname <> 'state_holder'
    AND NOT EXISTS (
      SELECT 1 FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = pg_class.oid AND deptype = 'e')
  ORDER BY relname LIMIT 1`;

/**
 * The SQLSTATEs with which the server ends a session, including its timeouts
 * (https://www.postgresql.org/docs/current/errcodes-appendix.html).
 */
const ENDS_SESSION = /^(?:08|57P0|25P0[34])/;
/** character_not_in_repertoire and untranslatable_character: the server's encoding cannot store the text. */
const IS_NO_TEXT = /^22(?:021|P05)$/;
/** The server is at fault, not the statement: it is read-only, denies access, lacks a resource, or is corrupt. */
const IS_OF_SERVER = /^(?:25006|42501|53|58|XX)/;

/** Identifies this process in `state_holder.session`. */
const SESSION = randomUUID();

/** Thrown when this platform has permanently lost the metadata database. */
class MetadataLost extends Error {}

class MetadataSession {
  readonly #parameters: ConnectionParameters;
  readonly #onEnd: () => void;
  #client: Client | undefined;
  /** The backend process ID of the latest session with the metadata database. */
  #processId = 0;
  /** The steps of the open transaction with their results, for replay if the session is lost. */
  #done: { readonly step: Step; readonly answer: Answer }[] = [];
  /** True once BEGIN has been sent on the current session. */
  #hasBegun = false;
  #commitCount = 0;
  #isCommitting = false;
  /** The number of committed transactions that the `state_holder` row showed when this session was opened. */
  #storedCount = 0;
  #isTaken = false;
  readonly #remembered: CommitCount | undefined;

  /** `onEnd` is called if the connection to the metadata database closes while no request is running. */
  constructor(parameters: ConnectionParameters, remembered: CommitCount | undefined, onEnd: () => void) {
    this.#parameters = parameters;
    this.#remembered = remembered;
    this.#onEnd = onEnd;
  }

  async do(request: Request): Promise<Answer> {
    switch (request.kind) {
      case 'open':
        return this.#open();
      case 'take':
        return this.#take();
      case 'read':
        return this.#inSession((client) => runPipeline(client, request.statements));
      case 'run':
      case 'script': {
        const answer = await this.#inSession((client) => this.#runStep(client, request));
        this.#done.push({ step: request, answer });
        return answer;
      }
      case 'commit':
        return this.#commit(request.statements);
      case 'rollback':
        return this.#rollback();
      case 'close':
        await this.#close();
        return NOTHING;
    }
  }

  /** Opens the first session and takes the advisory lock. */
  async #open(): Promise<Answer> {
    const client = await this.#connect();
    try {
      await this.#lock(client);
      const { rows: tables } = await client.query(`SELECT 1 WHERE to_regclass('state_holder') IS NOT NULL`);
      const sql = 'SELECT schema_version, platform, is_in_use, commits FROM state_holder';
      const rows = tables.length === 0 ? [] : (await client.query<Holder>({ text: sql, types })).rows;
      const holder = rows[0] ?? { schema_version: 0, platform: '', is_in_use: 0, commits: 0 };
      const [stranger] = holder.schema_version > 0 ? [] : (await client.query<{ name: string }>(FOREIGN_RELATION)).rows;
      if (stranger !== undefined) {
        throw new MetadataLost(
          `the schema must be empty, but contains ${stranger.name}: create a separate database for the metadata, ` +
            'or create a schema and select it with ?options=-csearch_path%3DNAME',
        );
      }
      this.#client = client;
      return { rows: [holder], count: 1 };
    } catch (error) {
      await client.end().catch(() => {});
      throw error;
    }
  }

  /**
   * Claims the metadata database for this platform. This runs in the first session, so the `state_holder` row that
   * `open` returned is still current.
   */
  async #take(): Promise<Answer> {
    await this.#inSession(async (client) => {
      await client.query(HOLDER);
      const make = `INSERT INTO state_holder SELECT 0, '', 0, '', '', 0, now(), 0
        WHERE NOT EXISTS (SELECT 1 FROM state_holder)`;
      await client.query(make);
      const take = `UPDATE state_holder
        SET session = $1, host = $2, process_id = $3, since = now(), commits = greatest(commits, $4)
        RETURNING commits`;
      const values = [SESSION, hostname(), process.pid, this.#remembered?.read() ?? 0];
      const { rows } = await client.query<{ commits: number }>({ text: take, values, types });
      this.#commitCount = rows[0]!.commits;
    });
    this.#isTaken = true;
    this.#remembered?.write(this.#commitCount);
    return NOTHING;
  }

  async #runStep(client: Client, step: Step): Promise<Answer> {
    const begin = this.#hasBegun ? [] : [BEGIN];
    this.#hasBegun = true;
    if (step.kind === 'run') return runPipeline(client, [...begin, ...step.statements]);
    await client.query([...begin.map(({ sql }) => sql), step.sql].join(';\n'));
    return NOTHING;
  }

  async #commit(statements: readonly Statement[]): Promise<Answer> {
    const next = this.#commitCount + 1;
    const count = { sql: 'UPDATE state_holder SET commits = ?', parameters: [next] };
    this.#isCommitting = true;
    await this.#inSession(async (client) => {
      if (this.#storedCount === next) return;
      await this.#runStep(client, { kind: 'run', statements: [...statements, count, COMMIT] });
    });
    this.#commitCount = next;
    this.#remembered?.write(next);
    this.#endTransaction();
    return NOTHING;
  }

  async #rollback(): Promise<Answer> {
    const client = this.#client;
    const hasBegun = this.#hasBegun;
    this.#endTransaction();
    // If the session was lost, the server has already rolled the transaction back.
    if (hasBegun && client !== undefined) {
      await inTime(client, () => client.query('ROLLBACK')).catch(() => connectionOf(client).stream.destroy());
    }
    return NOTHING;
  }

  async #close(): Promise<void> {
    const client = this.#client;
    this.#client = undefined;
    if (client !== undefined) await inTime(client, () => client.end()).catch(() => {});
  }

  #endTransaction(): void {
    this.#done = [];
    this.#hasBegun = false;
    this.#isCommitting = false;
  }

  /** Runs `work` in the current session, and retries it in a new session if the current one is lost. */
  async #inSession<T>(work: (client: Client) => Promise<T>): Promise<T> {
    for (;;) {
      this.#client ??= await this.#reconnect();
      const client = this.#client;
      const { stream } = connectionOf(client);
      try {
        return await inTime(client, () => whileSignalling(this.#parameters, this.#processId, () => work(client)));
      } catch (error) {
        const isEnded = error instanceof DatabaseError && ENDS_SESSION.test(error.code ?? '');
        if (!isEnded && !stream.destroyed) throw error;
        stream.destroy();
        if (this.#client === client) this.#client = undefined;
      }
    }
  }

  /** Opens a session to replace a lost one, retrying for up to `UNREACHABLE_MAX_MS`. */
  async #reconnect(): Promise<Client> {
    const deadline = performance.now() + UNREACHABLE_MAX_MS;
    const open = async (): Promise<Client> => {
      let client: Client | undefined;
      try {
        client = await this.#connect();
        await this.#lock(client);
        await this.#resume(client);
        return client;
      } catch (error) {
        if (client !== undefined) connectionOf(client).stream.destroy();
        if (error instanceof MetadataLost) throw error;
        const message = `the server is unreachable: ${error instanceof Error ? error.message : String(error)}`;
        throw performance.now() > deadline ? new MetadataLost(message) : new Error(message);
      }
    };
    return pRetry(open, {
      retries: Infinity,
      minTimeout: RETRY_MS,
      factor: 1,
      shouldRetry: ({ error }) => !(error instanceof MetadataLost),
    });
  }

  /**
   * Continues on a new connection to the metadata database: checks in `state_holder` that no other platform has used
   * it, and replays the open transaction. `client` holds the advisory lock, so the previous session has ended.
   */
  async #resume(client: Client): Promise<void> {
    if (!this.#isTaken) throw new MetadataLost('the connection was lost during startup: start the platform again');
    const { rows } = await client.query({ text: 'SELECT session, commits FROM state_holder', types });
    const [row] = rows as { session: string; commits: number }[];
    if (row?.session !== SESSION)
      throw new MetadataLost('another platform used the database while the connection was lost');
    this.#storedCount = row.commits;
    this.#hasBegun = false;
    if (this.#isCommitting && row.commits === this.#commitCount + 1) return;
    if (row.commits !== this.#commitCount) {
      throw new MetadataLost(
        `the database has only ${row.commits} of ${this.#commitCount} commits: ` +
          'it was restored to an earlier point in time',
      );
    }
    for (const { step, answer } of this.#done) {
      if (textOf(await this.#runStep(client, step)) === textOf(answer)) continue;
      throw new MetadataLost('the connection was lost during a transaction that could not be replayed');
    }
  }

  async #connect(): Promise<Client> {
    const client = await openSession(this.#parameters, this.#parameters['dbname']!, SETTINGS);
    // After a FATAL message, the driver rejects statements although the socket may still be open.
    client.on('error', () => connectionOf(client).stream.destroy());
    client.once('end', () => {
      if (this.#client !== client) return;
      this.#client = undefined;
      this.#onEnd();
    });
    return client;
  }

  async #lock(client: Client): Promise<void> {
    const deadline = performance.now() + LOCK_WAIT_MS;
    for (;;) {
      const asked = `SELECT pg_try_advisory_lock(${STATE_LOCK}) AS has_lock, current_schema() AS schema,
        pg_backend_pid() AS process_id`;
      const { rows } = await client.query<{ has_lock: boolean; schema: string | null; process_id: number }>(asked);
      const { has_lock: hasLock, schema, process_id: processId } = rows[0]!;
      if (schema === null) throw new Error('no schema in search_path exists');
      if (hasLock) {
        this.#processId = processId;
        return;
      }
      // Terminate this platform's previous session, which the server may not have noticed is disconnected.
      const ours = `SELECT pg_terminate_backend(pid) FROM pg_locks WHERE locktype = 'advisory' AND pid = $1
        AND database = (SELECT oid FROM pg_database WHERE datname = current_database())`;
      if (this.#processId !== 0) await client.query(ours, [this.#processId]);
      if (performance.now() > deadline) throw new MetadataLost(await readHolder(client));
      await sleep(RETRY_MS);
    }
  }
}

/** Runs `work`, and destroys the connection if it takes longer than `ANSWER_MAX_MS`. */
async function inTime<T>(client: Client, work: () => Promise<T>): Promise<T> {
  const timer = setTimeout(() => connectionOf(client).stream.destroy(), ANSWER_MAX_MS);
  try {
    return await work();
  } finally {
    clearTimeout(timer);
  }
}

async function readHolder(client: Client): Promise<string> {
  const sql = `SELECT host, process_id, to_char(since AT TIME ZONE 'UTC', 'YYYY-MM-DD HH24:MI:SS') AS since
    FROM state_holder`;
  const { rows } = await client.query<{ host: string; process_id: string; since: string }>(sql);
  const [row] = rows;
  if (row === undefined) return 'another platform is starting to use the database';
  return `${IN_USE} on ${row.host} (process ${row.process_id}) since ${row.since} UTC: stop that platform first`;
}

/**
 * Serializes a query result, to compare it with the result of a replay. The rows are sorted, because a query without
 * ORDER BY may return them in any order.
 */
function textOf({ rows, count }: Answer): string {
  return `${count} ${rows
    .map((row) => JSON.stringify(row))
    .toSorted()
    .join()}`;
}

const { port, answered, interrupted, parameters, commitCountPath } = workerData as ThreadData;
let lost: MetadataLost | undefined;
let turn: Promise<unknown> = Promise.resolve();
const remembered = commitCountPath === undefined ? undefined : new CommitCount(commitCountPath);
const session = new MetadataSession(parameters, remembered, () => {
  Atomics.store(interrupted, 0, 1);
  turn = turn.then(() => settle({ kind: 'read', statements: [] }));
});

let lastRequestAtMs = 0;
let endSignals: (() => void) | undefined;

port.on('message', (request: Request) => {
  lastRequestAtMs = performance.now();
  if (request.kind === 'take') endSignals = signalWhileStarved(() => lastRequestAtMs, showLife);
  else if (request.kind === 'close') endSignals?.();
  turn = turn.then(async () => {
    port.postMessage(await settle(request));
    Atomics.store(answered, 0, 1);
    Atomics.notify(answered, 0);
  });
});

function showLife(): Promise<unknown> {
  return (turn = turn.then(() => settle({ kind: 'read', statements: [{ sql: 'SELECT 1', parameters: [] }] })));
}

async function settle(request: Request): Promise<Answer> {
  try {
    if (lost !== undefined && request.kind !== 'close') throw lost;
    return await session.do(request);
  } catch (error) {
    const message = error instanceof Error ? error.message : String(error);
    if (request.kind === 'open' || request.kind === 'take') {
      return { ...NOTHING, error: { message, code: error instanceof MetadataLost ? 'conflict' : 'unavailable' } };
    }
    if (error instanceof MetadataLost) {
      if (lost === undefined) parentPort!.postMessage(message);
      lost = error;
      return { ...NOTHING, error: { message, code: 'unavailable' } };
    }
    const sqlState = (error instanceof DatabaseError && error.code) || '';
    const code = IS_NO_TEXT.test(sqlState) ? 'bad-request' : 'internal';
    return { ...NOTHING, error: { message, code, isOfServer: IS_OF_SERVER.test(sqlState) } };
  }
}
