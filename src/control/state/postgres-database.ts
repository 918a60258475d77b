/**
 * The state in Postgres (control/state/state-database.ts). The control plane decides in one piece, so its thread waits for each answer; another has the session
 * (postgres-state-thread.ts) and outlasts the server's restarts.
 */
import { DatabaseSync, type SQLInputValue } from 'node:sqlite';
import { MessageChannel, receiveMessageOnPort, Worker } from 'node:worker_threads';
import { StrataError } from '../../base/errors.ts';
import type { ConnectionParameters } from '../../pg-tools/source/connection-parameters.ts';
import { compile, queryBuilder } from './query.ts';
import { copyDatabase } from './sqlite-database.ts';
import type { Parameters, StateDatabase } from './state-database.ts';
import { emptyDatabase, schemaOf, toPostgres } from './postgres-schema.ts';
import type { Answer, Holder, Request, ThreadData } from './postgres-state-thread.ts';

/** The thread itself gives up much earlier. */
const WAIT_MAX_MS = 180_000;
const ROWS_AT_A_TIME = 1_000;
/** Numbers are given out once, also after a move. */
const IDENTITIES = `SELECT name, counter, pg_sequence_last_value(counter::regclass) AS last FROM
  (SELECT table_name AS name, pg_get_serial_sequence(quote_ident(table_name), column_name) AS counter
     FROM information_schema.columns WHERE table_schema = current_schema() AND is_identity = 'YES') AS identities`;

export interface PostgresOptions {
  /** Complete. */
  readonly parameters: ConnectionParameters;
  /** Is told when this platform cannot work with the state any more: nothing is read or written from then on. */
  readonly onLost: (reason: string) => void;
  /** Throws when what is there is not to be touched. */
  readonly check?: (found: Holder, name: string) => void;
  /** A file (commit-count.ts). */
  readonly commitCountPath?: string;
}

interface Identity {
  /** Of the table. */
  readonly name: string;
  readonly counter: string;
  readonly last: number | null;
}

const db = queryBuilder<{ state_holder: Holder }>();

export class PostgresDatabase implements StateDatabase {
  readonly name: string;
  readonly #worker: Worker;
  readonly #onLost: (reason: string) => void;
  readonly #port;
  #isClosed = false;
  readonly #answered = new Int32Array(new SharedArrayBuffer(4));

  /** Throws `conflict` when another platform works on the state, and says which, or when the schema has tables of another program. */
  constructor({ parameters, onLost, check, commitCountPath }: PostgresOptions) {
    this.name = `database ${parameters['dbname']} at ${parameters['host']}`;
    this.#onLost = onLost;
    const { port1, port2 } = new MessageChannel();
    this.#port = port1;
    const workerData: ThreadData = { port: port2, answered: this.#answered, parameters, commitCountPath };
    this.#worker = new Worker(new URL('postgres-state-thread.ts', import.meta.url), {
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
        // After an upgrade of a cluster was rolled back, Postgres has columns that this release does not know.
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

  /** Takes all that a file of SQLite has, of the newest schema, in the place of the state that is here. */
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
    // The thread sets the flag and then notifies, so the notification for one answer can arrive during the next wait.
    while (Atomics.load(this.#answered, 0) === 0) {
      if (Atomics.wait(this.#answered, 0, 0, WAIT_MAX_MS) !== 'timed-out') continue;
      this.#isClosed = true; // Its answer would be taken for that to the next request.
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

/** As Postgres reads bytes. */
function toJson(_name: string, value: unknown): unknown {
  return value instanceof Uint8Array ? `\\x${Buffer.from(value).toString('hex')}` : value;
}
