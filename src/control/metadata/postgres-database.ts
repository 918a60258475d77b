/**
 * The Postgres backend of the metadata database (control/metadata/metadata-database.ts). The control plane's
 * transactions are synchronous, so its thread blocks on each response. A worker thread (postgres-session-thread.ts)
 * owns the session and reconnects after server restarts.
 */
import { DatabaseSync, type SQLInputValue } from 'node:sqlite';
import { MessageChannel, receiveMessageOnPort, Worker } from 'node:worker_threads';
import { StrataError } from '../../base/errors.ts';
import type { ConnectionParameters } from '../../pg-tools/source/connection-parameters.ts';
import { compile, queryBuilder } from './query.ts';
import { copyDatabase } from './sqlite-database.ts';
import type { Parameters, MetadataDatabase } from './metadata-database.ts';
import { emptyDatabase, schemaOf, toPostgres } from './postgres-schema.ts';
import type { Answer, Holder, Request, ThreadData } from './postgres-session-thread.ts';

/**
 * How long the main thread blocks waiting for the worker thread that queries the metadata database. The worker's own
 * timeouts are much shorter.
 */
const WAIT_MAX_MS = 180_000;
const ROWS_AT_A_TIME = 1_000;
/** Selects the last value of each identity column, so that no ID is reused after the metadata is moved. */
const IDENTITIES = `SELECT name, counter, pg_sequence_last_value(counter::regclass) AS last FROM
  (SELECT table_name AS name, pg_get_serial_sequence(quote_ident(table_name), column_name) AS counter
     FROM information_schema.columns WHERE table_schema = current_schema() AND is_identity = 'YES') AS identities`;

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

  /**
   * Throws `conflict` if another platform is using the metadata database, or if the schema contains another program's
   * tables.
   */
  constructor({ parameters, onLost, check, commitCountPath }: PostgresOptions) {
    this.name = `database ${parameters['dbname']} at ${parameters['host']}`;
    this.#onLost = onLost;
    const { port1, port2 } = new MessageChannel();
    this.#port = port1;
    const workerData: ThreadData = { port: port2, answered: this.#answered, parameters, commitCountPath };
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

  updateHolder(change: Partial<Holder>): void {
    this.run(...compile(db.updateTable('state_holder').set(change)));
  }

  migrate(migrations: readonly string[]): void {
    if (this.version < migrations.length) this.#change(() => this.#migrate(migrations));
  }

  get(sql: string, parameters: Parameters): unknown {
    return this.all(sql, parameters)[0];
  }

  all(sql: string, parameters: Parameters): unknown[] {
    return [...this.#ask({ kind: 'statement', sql, parameters, way: 'read' }).rows];
  }

  run(sql: string, parameters: Parameters): number {
    return this.#ask({ kind: 'statement', sql, parameters, way: 'write' }).count;
  }

  begin(): void {
    this.#ask({ kind: 'begin' });
  }

  commit(): void {
    this.#ask({ kind: 'commit' });
  }

  rollback(): void {
    this.#ask({ kind: 'rollback' });
  }

  copyTo(path: string, migrations: readonly string[]): void {
    const copy = emptyDatabase(migrations);
    try {
      copy.exec(`PRAGMA user_version = ${migrations.length}; BEGIN`);
      for (const table of tablesOf(copy)) {
        const rows = this.all(`SELECT * FROM ${table}`, []) as Record<string, SQLInputValue>[];
        // Copy only the known columns. After a cluster upgrade was rolled back, Postgres has columns that this release
        // lacks.
        const columns = copy
          .prepare(`SELECT * FROM ${table}`)
          .columns()
          .map(({ name }) => name);
        const places = columns.map(() => '?').join(', ');
        const insert = copy.prepare(`INSERT INTO ${table} (${columns.join(', ')}) VALUES (${places})`);
        for (const row of rows) insert.run(...columns.map((column) => row[column]!));
      }
      copy.exec('DELETE FROM sqlite_sequence');
      const setLast = copy.prepare('INSERT INTO sqlite_sequence (name, seq) VALUES (?, ?)');
      for (const { name, last } of this.#identities()) if (last !== null) setLast.run(name, last);
      copy.exec('COMMIT');
      copyDatabase(copy, path);
    } finally {
      copy.close();
    }
  }

  /** Replaces the metadata in Postgres with the contents of a SQLite file, which must have the newest schema. */
  fill(path: string, migrations: readonly string[]): void {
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
    if (this.#isClosed) return;
    this.#ask({ kind: 'close' });
    this.#isClosed = true;
    void this.#worker.terminate();
  }

  #identities(): Identity[] {
    return this.all(IDENTITIES, []) as Identity[];
  }

  #migrate(migrations: readonly string[]): void {
    const { version } = this;
    const missing = version === 0 ? schemaOf(migrations) : migrations.slice(version).join('\n');
    this.#runScript(toPostgres(missing));
    this.updateHolder({ schema_version: migrations.length });
  }

  #runScript(sql: string): void {
    this.#ask({ kind: 'statement', sql, parameters: [], way: 'script' });
  }

  #change(change: () => void): void {
    this.begin();
    try {
      change();
      this.commit();
    } catch (error) {
      this.rollback();
      throw error;
    }
  }

  #ask(request: Request): Answer {
    if (this.#isClosed) throw new StrataError('unavailable', `the connection to metadata ${this.name} is closed`);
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
    if (message.error === undefined) return message;
    const { code, message: reason } = message.error;
    throw new StrataError(code, `metadata ${this.name}: ${reason}`);
  }
}

function tablesAfter(migrations: readonly string[]): string[] {
  const database = emptyDatabase(migrations);
  try {
    return tablesOf(database);
  } finally {
    database.close();
  }
}

function tablesOf(database: DatabaseSync): string[] {
  const sql = "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT LIKE 'sqlite_%' ORDER BY rowid";
  return database
    .prepare(sql)
    .all()
    .map(({ name }) => name as string);
}

/** Serializes byte arrays in Postgres' bytea hex format. */
function toJson(_name: string, value: unknown): unknown {
  return value instanceof Uint8Array ? `\\x${Buffer.from(value).toString('hex')}` : value;
}
