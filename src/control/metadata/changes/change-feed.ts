/**
 * Keeps a copy of the metadata up to date. The feed remembers only the keys of written rows, and reads their current
 * values when the changes are taken. Rolled back and repeated writes therefore need no special handling.
 *
 * A *scan* treats all rows as written, a slice at a time. The changes taken from the start of a scan until its end, or
 * until any later time, turn an empty database into a consistent copy.
 */
import type { DatabaseSync, SQLInputValue } from 'node:sqlite';
import type { MetadataDatabase, Parameters } from '../metadata-database.ts';
import { listOf, type TableShape } from './row-tracking.ts';

/** The rows with one of the `keys` are replaced by `rows`. */
export interface TableChange extends TableShape {
  readonly keys: readonly Parameters[];
  readonly rows: readonly Parameters[];
}

export interface RowChanges {
  readonly schemaVersion: number;
  readonly tables: readonly TableChange[];
  /** The last generated ID of each table that generates them. */
  readonly identities: readonly { readonly name: string; readonly seq: number }[];
}

/** Reading a slice blocks the thread, which also sends WAL. */
const SLICE_ROWS = 2_000;
const KEYS_PER_QUERY = 100;

export class ChangeFeed {
  readonly #database: MetadataDatabase;
  readonly #schemaVersion: number;
  readonly #tables: readonly TableShape[];
  /** The keys of the written rows, by table and by their JSON. */
  readonly #written = new Map<string, Map<string, Parameters>>();
  #changedAtMs: number | undefined;
  #unscanned: TableShape[] = [];
  #scannedKey: Parameters | undefined;

  constructor(database: MetadataDatabase, migrations: readonly string[]) {
    this.#database = database;
    this.#schemaVersion = migrations.length;
    this.#tables = database.trackRows((table, key, isRoutine) => {
      const count = this.#add(table, key);
      if (!isRoutine || count >= SLICE_ROWS) this.#changedAtMs ??= performance.now();
    }, migrations);
  }

  /** The `performance.now()` of the oldest change that is not taken. Routine writes count once they fill a slice. */
  get changedAtMs(): number | undefined {
    return this.#changedAtMs;
  }

  get isEmpty(): boolean {
    return this.#written.size === 0;
  }

  get isScanning(): boolean {
    return this.#unscanned.length > 0;
  }

  startScan(): void {
    this.#unscanned = [...this.#tables];
    this.#scannedKey = undefined;
  }

  /** Returns the changes since the last successful call, and the next slice of a scan. No transaction may be open. */
  take(): RowChanges {
    this.#changedAtMs ??= performance.now(); // If a read fails, the slice remains to be taken.
    this.#scanSlice();
    const tables = this.#tables.flatMap((table) => {
      const keys = [...(this.#written.get(table.name)?.values() ?? [])];
      return keys.length === 0 ? [] : { ...table, keys, rows: [...this.#read(table, keys)] };
    });
    const identities = this.#database.all('SELECT name, seq FROM sqlite_sequence', []) as RowChanges['identities'];
    this.#written.clear();
    this.#changedAtMs = undefined;
    return { schemaVersion: this.#schemaVersion, tables, identities };
  }

  /** Returns the number of the table's written rows. */
  #add(table: string, key: Parameters): number {
    if (!this.#written.has(table)) this.#written.set(table, new Map());
    return this.#written.get(table)!.set(JSON.stringify(key), key).size;
  }

  #scanSlice(): void {
    for (let count = 0; count < SLICE_ROWS && this.isScanning;) {
      const { name, key } = this.#unscanned[0]!;
      const after = this.#scannedKey === undefined ? '' : `WHERE (${listOf(key)}) > (${placesFor(key)})`;
      const source = `${name} ${after} ORDER BY ${listOf(key)} LIMIT ${SLICE_ROWS}`;
      const keys = this.#select(key, source, this.#scannedKey ?? []);
      for (const each of keys) this.#add(name, each);
      count += keys.length;
      this.#scannedKey = keys[SLICE_ROWS - 1];
      if (this.#scannedKey === undefined) this.#unscanned.shift();
    }
  }

  *#read({ name, columns, key }: TableShape, keys: readonly Parameters[]): Generator<Parameters> {
    for (let first = 0; first < keys.length; first += KEYS_PER_QUERY) {
      const some = keys.slice(first, first + KEYS_PER_QUERY);
      yield* this.#select(columns, `${name} WHERE ${some.map(() => conditionOn(key)).join(' OR ')}`, some.flat());
    }
  }

  #select(columns: readonly string[], source: string, parameters: Parameters): Parameters[] {
    const rows = this.#database.all(`SELECT ${listOf(columns)} FROM ${source}`, parameters);
    return (rows as Record<string, SQLInputValue>[]).map((row) => columns.map((column) => row[column]!));
  }
}

/** Applies changes to a copy, whose foreign keys must be off. */
export function applyChanges(copy: DatabaseSync, { tables, identities }: RowChanges): void {
  for (const { name, columns, key, keys, rows } of tables) {
    const remove = copy.prepare(`DELETE FROM ${name} WHERE ${conditionOn(key)}`);
    const insert = copy.prepare(`INSERT INTO ${name} (${listOf(columns)}) VALUES (${placesFor(columns)})`);
    for (const each of keys) remove.run(...each);
    for (const row of rows) insert.run(...row);
  }
  const takeLast = copy.prepare('DELETE FROM sqlite_sequence WHERE name = ? RETURNING seq');
  const setLast = copy.prepare('INSERT INTO sqlite_sequence (name, seq) VALUES (?, ?)');
  // With Postgres, the feed has outdated values for the tables that are not mirrored. The inserts have raised those.
  for (const { name, seq } of identities) {
    setLast.run(name, BigInt(Math.max(seq, Number(takeLast.get(name)?.['seq'] ?? 0))));
  }
}

function conditionOn(key: readonly string[]): string {
  return key.map((column) => `"${column}" = ?`).join(' AND ');
}

function placesFor(columns: readonly string[]): string {
  return columns.map(() => '?').join(', ');
}
