/**
 * The Postgres backend of the metadata database (control/metadata/metadata-database.ts). The control plane's
 * transactions are synchronous, so its thread blocks on each response. A worker thread (postgres-session-thread.ts)
 * owns the session and reconnects after server restarts.
 *
 * Most statements never wait for the server: they run on a mirror in memory (metadata-mirror.ts), and a transaction's
 * changes go out in one round trip when it commits.
 *
 * Invariants:
 * - The mirror commits only after the server has, and rolls back otherwise. The worker thread finds out whether an
 *   interrupted commit succeeded. If it cannot, every later call fails.
 * - The mirror is used only while the session is known to be alive: it has responded within `TRUST_MS`, and has had no
 *   error or disconnection since.
 */
import { DatabaseSync, type SQLInputValue, type StatementSync } from 'node:sqlite';
import { setImmediate } from 'node:timers/promises';
import { MessageChannel, receiveMessageOnPort, Worker } from 'node:worker_threads';
import { StrataError } from '../../base/errors.ts';
import type { ConnectionParameters } from '../../pg-tools/source/connection-parameters.ts';
import { listOf, ROUTINE_TABLE, type RowListener, shapesOf, type TableShape } from './changes/row-tracking.ts';
import { compile, queryBuilder } from './query.ts';
import { copyDatabase } from './sqlite-database.ts';
import { type MetadataDatabase, type Parameters, writtenTable } from './metadata-database.ts';
import { MetadataMirror } from './metadata-mirror.ts';
import type { Statement, StatementResult } from './postgres-pipeline.ts';
import { emptyDatabase, schemaOf, tablesOf, toPostgres } from './postgres-schema.ts';
import type { Answer, Holder, Request, ThreadData } from './postgres-session-thread.ts';

/**
 * How long the main thread blocks waiting for the worker thread that queries the metadata database. The worker's own
 * timeouts are much shorter.
 */
const WAIT_MAX_MS = 180_000;
/**
 * How long after the Postgres server's last response the in-memory mirror may be used without checking the session
 * again. It is longer than the leading control plane's heartbeat interval, and shorter than the silence after which a
 * standby deposes the leader.
 */
const TRUST_MS = 2_000;
/**
 * A metadata commit that takes this long is reported as a problem. A commit that waits for a lost synchronous standby
 * takes 20 seconds.
 */
const SLOW_COMMIT_MS = 15_000;
/** How long a failed or slow write is reported, unless a later commit succeeds in time. */
const WRITE_PROBLEM_MS = 5 * 60_000;
const ROWS_AT_A_TIME = 1_000;
/** Selects the last value of each identity column, so that no ID is reused after the metadata is moved. */
const IDENTITIES = `SELECT name, counter, pg_sequence_last_value(counter::regclass) AS last FROM
  (SELECT table_name AS name, pg_get_serial_sequence(quote_ident(table_name), column_name) AS counter
     FROM information_schema.columns WHERE table_schema = current_schema() AND is_identity = 'YES') AS identities`;

/** The tables that may be too large to copy without a pause, and the columns of their primary keys. */
const LARGE_TABLES = new Map([
  ['audit_entries', ['sequence']],
  ['consumption_periods', ['project_id', 'unit', 'start', 'branch_id']],
]);

export interface PostgresOptions {
  /** The connection parameters, with all defaults already applied. */
  readonly parameters: ConnectionParameters;
  /** Called when this platform can no longer use the metadata database. No read or write succeeds afterwards. */
  readonly onLost: (reason: string) => void;
  /** Inspects the metadata database before this platform takes it over. Throws if the database must not be touched. */
  readonly check?: (found: Holder, name: string) => void;
  /** The path of the local file with the metadata database's last known commit count (commit-count.ts). */
  readonly commitCountPath?: string;
}

type CopiedRow = Readonly<Record<string, SQLInputValue>>;

interface Identity {
  /** The name of the identity column's table. */
  readonly name: string;
  readonly counter: string;
  readonly last: number | null;
}

const db = queryBuilder<{ state_holder: Holder }>();

export class PostgresDatabase implements MetadataDatabase {
  readonly name: string;
  readonly #worker: Worker;
  readonly #onLost: (reason: string) => void;
  readonly #port;
  #isClosed = false;
  readonly #answered = new Int32Array(new SharedArrayBuffer(4));
  readonly #interrupted = new Int32Array(new SharedArrayBuffer(4));
  #answeredAtMs = -Infinity;
  #writeProblem: { readonly text: string; readonly atMs: number } | undefined;
  /** The in-memory copy of the metadata. Undefined until the schema is migrated. */
  #mirror: MetadataMirror | undefined;
  #tracking: { readonly listener: RowListener; readonly tables: readonly TableShape[] } | undefined;
  /** The open transaction. `isOnServer` is true once a part of it has been sent. */
  #transaction: { readonly unsent: Statement[]; isOnServer: boolean } | undefined;

  /**
   * Throws `conflict` if another platform is using the metadata database, or if the schema contains another program's
   * tables.
   */
  constructor({ parameters, onLost, check, commitCountPath }: PostgresOptions) {
    this.name = `database ${parameters['dbname']} at ${parameters['host']}`;
    this.#onLost = onLost;
    const { port1, port2 } = new MessageChannel();
    this.#port = port1;
    const flags = { answered: this.#answered, interrupted: this.#interrupted };
    const workerData: ThreadData = { port: port2, ...flags, parameters, commitCountPath };
    this.#worker = new Worker(new URL('postgres-session-thread.ts', import.meta.url), {
      workerData,
      transferList: [port2],
    });
    this.#worker.on('message', onLost);
    this.#worker.on('error', (error) => onLost(error instanceof Error ? error.message : String(error)));
    this.#worker.unref();
    try {
      const [found] = this.#ask({ kind: 'open' }).rows;
      check?.(found as Holder, this.name);
      this.#ask({ kind: 'take' });
    } catch (error) {
      this.close();
      void this.#worker.terminate();
      throw error;
    }
  }

  get version(): number {
    return (this.get(...compile(db.selectFrom('state_holder').selectAll())) as Holder).schema_version;
  }

  get writeProblem(): string | undefined {
    const problem = this.#writeProblem;
    return problem !== undefined && performance.now() - problem.atMs < WRITE_PROBLEM_MS ? problem.text : undefined;
  }

  updateHolder(change: Partial<Holder>): void {
    this.write(...compile(db.updateTable('state_holder').set(change)));
  }

  migrate(migrations: readonly string[]): void {
    this.#dropMirror();
    if (this.version < migrations.length) this.#change(() => this.#migrate(migrations));
    this.#mirror = new MetadataMirror(migrations, (empty) => this.#copyInto(empty));
  }

  get(sql: string, parameters: Parameters): unknown {
    const onServer = () => this.#tracked({ sql, parameters }).rows[0];
    return this.#execute({ sql, parameters }, (statement) => statement.get(...parameters), onServer);
  }

  all(sql: string, parameters: Parameters): unknown[] {
    const onServer = () => [...this.#tracked({ sql, parameters }).rows];
    return this.#execute({ sql, parameters }, (statement) => statement.all(...parameters), onServer);
  }

  run(sql: string, parameters: Parameters): number {
    const onServer = () => this.#tracked({ sql, parameters }).count;
    return this.#execute({ sql, parameters }, (statement) => Number(statement.run(...parameters).changes), onServer);
  }

  write(sql: string, parameters: Parameters, id?: string | number): boolean {
    const atCommit = (): boolean => {
      if (id !== undefined) this.#tracking?.listener(writtenTable(sql)!, [id], false);
      else if (this.#tracking !== undefined) return this.#tracked({ sql, parameters }).count > 0;
      return this.#transaction!.unsent.push({ sql, parameters }) > 0;
    };
    return this.#execute({ sql, parameters }, (statement) => statement.run(...parameters).changes > 0, atCommit);
  }

  trackRows(listener: RowListener, migrations: readonly string[]): readonly TableShape[] {
    const empty = emptyDatabase(migrations);
    const tables = shapesOf(empty);
    empty.close();
    this.#mirror!.trackRows(listener);
    this.#tracking = { listener, tables };
    return tables;
  }

  assertHeld(): void {
    this.#ask({ kind: 'read', statements: [] });
  }

  begin(): void {
    this.#mirror?.begin();
    this.#transaction = { unsent: [], isOnServer: false };
  }

  commit(): void {
    const { unsent, isOnServer } = this.#transaction!;
    this.#transaction!.isOnServer = isOnServer || unsent.length > 0;
    if (this.#transaction!.isOnServer) this.#ask({ kind: 'commit', statements: unsent });
    this.#mirror?.commit();
    this.#transaction = undefined;
  }

  rollback(): void {
    const isOnServer = this.#transaction?.isOnServer;
    this.#transaction = undefined;
    this.#mirror?.rollback();
    if (isOnServer) this.#ask({ kind: 'rollback' });
  }

  copyTo(path: string, migrations: readonly string[]): void {
    const copy = emptyDatabase(migrations);
    try {
      copy.exec(`PRAGMA user_version = ${migrations.length}`);
      this.#copyInto(copy);
      copyDatabase(copy, path);
    } finally {
      copy.close();
    }
  }

  async copyWithPauses(path: string, migrations: readonly string[]): Promise<void> {
    const copy = emptyDatabase(migrations);
    try {
      copy.exec(`PRAGMA user_version = ${migrations.length}`);
      for (const _ of this.#copySteps(copy)) await setImmediate();
      copyDatabase(copy, path);
    } finally {
      copy.close();
    }
  }

  /**
   * Replaces the metadata in Postgres with the contents of a SQLite file, which must have the newest schema. Call
   * `migrate` afterwards.
   */
  fill(path: string, migrations: readonly string[]): void {
    this.#dropMirror();
    const file = new DatabaseSync(path);
    try {
      const tables = tablesOf(file);
      this.#change(() => {
        const { version } = this;
        if (version > 0) this.#runScript(`DROP TABLE ${tablesAfter(migrations.slice(0, version)).join(', ')}`);
        this.updateHolder({ schema_version: 0 });
        this.#migrate(migrations);
        for (const table of tables) {
          const rows = file.prepare(`SELECT * FROM ${table}`).all();
          for (let first = 0; first < rows.length; first += ROWS_AT_A_TIME) {
            const some = JSON.stringify(rows.slice(first, first + ROWS_AT_A_TIME), toJson);
            this.run(`INSERT INTO ${table} SELECT * FROM json_populate_recordset(NULL::${table}, ?)`, [some]);
          }
        }
        const lasts = file.prepare('SELECT name, seq FROM sqlite_sequence').all();
        for (const { name, counter } of this.#identities()) {
          const last = lasts.find((each) => each['name'] === name)?.['seq'];
          if (last) this.all('SELECT setval(?, ?)', [counter, last]);
        }
      });
    } finally {
      file.close();
    }
  }

  close(): void {
    this.#dropMirror();
    if (this.#isClosed) return;
    this.#ask({ kind: 'close' });
    this.#isClosed = true;
    void this.#worker.terminate();
  }

  /**
   * Runs a statement on the in-memory SQLite mirror of the metadata. If the mirror lacks a table that the statement
   * uses, calls `elsewhere` instead.
   */
  #execute<T>({ sql, parameters }: Statement, onMirror: (statement: StatementSync) => T, elsewhere: () => T): T {
    if (parameters.some((value) => typeof value === 'string' && value.includes('\0'))) {
      throw new StrataError('bad-request', `metadata ${this.name}: text cannot contain a NUL character`);
    }
    const run = (): T => {
      if (!this.#mirror?.canRun(sql)) return elsewhere();
      const wasInterrupted = Atomics.exchange(this.#interrupted, 0, 0) === 1;
      if (wasInterrupted || performance.now() - this.#answeredAtMs > TRUST_MS) this.assertHeld();
      const [result, changes] = this.#mirror.execute(sql, onMirror);
      for (const change of changes) this.#transaction!.unsent.push(change);
      return result;
    };
    return this.#transaction === undefined && writtenTable(sql) !== undefined ? this.#change(run) : run();
  }

  /** Like `#onServer`, and reports the written rows. The statement cannot have a RETURNING clause of its own. */
  #tracked({ sql, parameters }: Statement): StatementResult {
    const written = writtenTable(sql);
    const table = this.#tracking?.tables.find(({ name }) => name === written);
    if (table === undefined) return this.#onServer({ sql, parameters });
    const { rows, count } = this.#onServer({ sql: `${sql} RETURNING ${listOf(table.key)}`, parameters });
    for (const row of rows as CopiedRow[]) {
      this.#tracking!.listener(table.name, Object.values(row), table.name === ROUTINE_TABLE);
    }
    return { rows: [], count };
  }

  /** Runs a statement on the server now, after the open transaction's unsent changes. */
  #onServer(statement: Statement): StatementResult {
    const transaction = this.#transaction;
    const statements = [...(transaction?.unsent ?? []), statement];
    const writes = statements.length > 1 || writtenTable(statement.sql) !== undefined;
    if (transaction === undefined || !(writes || transaction.isOnServer))
      return this.#ask({ kind: 'read', statements });
    transaction.isOnServer = true;
    const result = this.#ask({ kind: 'run', statements });
    transaction.unsent.length = 0;
    return result;
  }

  /** Fills the tables of an empty SQLite database with the server's rows. */
  #copyInto(copy: DatabaseSync): void {
    Array.from(this.#copySteps(copy));
  }

  /**
   * Copies the metadata tables from Postgres into the SQLite database `copy`. The large tables come last, and the
   * generator yields after each batch of their rows. All other tables are copied without yielding.
   */
  *#copySteps(copy: DatabaseSync): Generator<void> {
    copy.exec('BEGIN; PRAGMA defer_foreign_keys = ON');
    for (const table of tablesOf(copy).sort((a, b) => Number(LARGE_TABLES.has(a)) - Number(LARGE_TABLES.has(b)))) {
      // Copy only the known columns. After a cluster upgrade was rolled back, Postgres has columns that this release
      // lacks.
      const columns = copy
        .prepare(`SELECT * FROM ${table}`)
        .columns()
        .map(({ name }) => name);
      const places = columns.map(() => '?').join(', ');
      const insert = copy.prepare(`INSERT INTO ${table} (${columns.join(', ')}) VALUES (${places})`);
      for (let last: CopiedRow | undefined; ;) {
        const rows = this.#onServer(nextPageOf(table, last)).rows as CopiedRow[];
        for (const row of rows) insert.run(...columns.map((column) => row[column]!));
        if (!LARGE_TABLES.has(table) || rows.length < ROWS_AT_A_TIME) break;
        last = rows.at(-1);
        yield;
      }
    }
    copy.exec('DELETE FROM sqlite_sequence');
    const setLast = copy.prepare('INSERT INTO sqlite_sequence (name, seq) VALUES (?, ?)');
    for (const { name, last } of this.#identities()) if (last !== null) setLast.run(name, BigInt(last));
    copy.exec('COMMIT');
  }

  #dropMirror(): void {
    this.#mirror?.close();
    this.#mirror = undefined;
  }

  #identities(): readonly Identity[] {
    return this.#onServer({ sql: IDENTITIES, parameters: [] }).rows as Identity[];
  }

  #migrate(migrations: readonly string[]): void {
    const { version } = this;
    const missing = version === 0 ? schemaOf(migrations) : migrations.slice(version).join('\n');
    this.#runScript(toPostgres(missing));
    this.updateHolder({ schema_version: migrations.length });
  }

  #runScript(sql: string): void {
    const transaction = this.#transaction!;
    transaction.isOnServer = true;
    if (transaction.unsent.length > 0) this.#ask({ kind: 'run', statements: transaction.unsent.splice(0) });
    this.#ask({ kind: 'script', sql });
  }

  #change<T>(change: () => T): T {
    this.begin();
    try {
      const result = change();
      this.commit();
      return result;
    } catch (error) {
      this.rollback();
      throw error;
    }
  }

  #ask(request: Request): Answer {
    this.#answeredAtMs = -Infinity;
    if (this.#isClosed) throw new StrataError('unavailable', `the connection to metadata ${this.name} is closed`);
    const askedAtMs = performance.now();
    this.#port.postMessage(request);
    // Check the response-ready flag in a loop. The worker thread sets the flag and then notifies, so the notification
    // for one response can arrive during the wait for the next.
    while (Atomics.load(this.#answered, 0) === 0) {
      if (Atomics.wait(this.#answered, 0, 0, WAIT_MAX_MS) !== 'timed-out') continue;
      // Stop using the connection after a timeout, because a late response would be mistaken for the response to the
      // next request.
      this.#isClosed = true;
      this.#onLost('the server does not respond');
      throw new StrataError('unavailable', `metadata ${this.name} does not respond`);
    }
    Atomics.store(this.#answered, 0, 0);
    const { message } = receiveMessageOnPort(this.#port) as { message: Answer };
    const { error } = message;
    this.#noteWrite(request, message, askedAtMs);
    if (error !== undefined) throw new StrataError(error.code, `metadata ${this.name}: ${error.message}`);
    // Record when the server last confirmed this platform's session. A rollback is no such confirmation, because it
    // succeeds even if the session is lost.
    if (request.kind !== 'rollback') this.#answeredAtMs = performance.now();
    return message;
  }

  #noteWrite({ kind }: Request, { error }: Answer, askedAtMs: number): void {
    const atMs = performance.now();
    if (error?.isOfServer === true && (kind === 'run' || kind === 'commit')) {
      this.#writeProblem = { text: `rejected a write: ${error.message}`, atMs };
    } else if (error === undefined && kind === 'commit') {
      const text = `took ${Math.round((atMs - askedAtMs) / 1000)} s for a commit`;
      this.#writeProblem = atMs - askedAtMs < SLOW_COMMIT_MS ? undefined : { text, atMs };
    }
  }
}

/** Returns the query for the next batch of a large table's rows after `last`. Other tables are read in one query. */
function nextPageOf(table: string, last: CopiedRow | undefined): Statement {
  const key = LARGE_TABLES.get(table);
  if (key === undefined) return { sql: `SELECT * FROM ${table}`, parameters: [] };
  const parameters = last === undefined ? [] : key.map((column) => last[column]!);
  const after = last === undefined ? '' : `WHERE (${key.join()}) > (${key.map(() => '?').join()})`;
  return { sql: `SELECT * FROM ${table} ${after} ORDER BY ${key.join()} LIMIT ${ROWS_AT_A_TIME}`, parameters };
}

function tablesAfter(migrations: readonly string[]): string[] {
  const database = emptyDatabase(migrations);
  try {
    return tablesOf(database);
  } finally {
    database.close();
  }
}

/** Serializes byte arrays in Postgres' bytea hex format. */
function toJson(_name: string, value: unknown): unknown {
  return value instanceof Uint8Array ? `\\x${Buffer.from(value).toString('hex')}` : value;
}
