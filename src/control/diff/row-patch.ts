/**
 * Writes row differences as a SQL script that psql runs in one transaction. The order is:
 *
 * - Checks that the rows to update or delete still have their old values, which also locks them.
 * - Deletes from unreferenced tables, because new rows may reuse their unique values.
 * - Inserts and updates, referenced tables first.
 * - Deletes from referenced tables, in reverse order, so that no foreign key action deletes a row that must stay.
 * - Sequences, last because a rollback does not undo `setval`.
 *
 * The script fails if a delete makes a foreign key change a row that the script does not list.
 */
import {
  type Cells,
  type ComparedTable,
  type ComparisonReader,
  LARGE_OBJECTS,
  type RowChange,
} from '../../api/row-comparison.ts';
import { lineOf } from '../../merge/core/row-statements.ts';
import { charactersOf, comparable } from '../../merge/core/wide-rows.ts';
import {
  cascadesRejected,
  constraintsChecked,
  counted,
  orphansNoted,
  withoutCascades,
  withoutEffects,
} from '../../merge/repair/patch-guards.ts';
import { arrayLiteral, deleteOneRow, literal, ownRows, quoteName } from '../../postgres/sql-text.ts';
import type { ComparedBranches } from './branch-rows.ts';

/**
 * Maximum number of rows per statement. Within one statement, the rows of a self-referencing table can be in any order.
 */
const ROWS_MAX = 1000;
/** A statement also ends at this size. */
const CHARACTERS_MAX = 8 * 1024 * 1024;
const OBJECTS_LEFT_OUT = 'large objects differ but are not included in this patch: use a merge to copy them';
/**
 * The patch script's session settings must match the ones under which its values were formatted
 * (merge/diff/compare-databases.ts).
 */
const BEGIN = `BEGIN;
SET LOCAL client_encoding = 'UTF8';
SET LOCAL standard_conforming_strings = on;
SET LOCAL DateStyle = 'ISO';
SET LOCAL IntervalStyle = 'postgres';
SET LOCAL TimeZone = 'UTC';
SET LOCAL extra_float_digits = 1;
SET LOCAL bytea_output = 'hex';
SET LOCAL lc_monetary = 'C';
SET CONSTRAINTS ALL DEFERRED;
`;
/** Lets the script write the rows of several shard keys. An unsharded database ignores these settings. */
const ON_ALL_SHARDS = 'SET LOCAL strata.scatter = on;\nSET LOCAL strata.multi_shard = on;\n';
/** The router rejects the DO blocks and the `setval` calls of a script for a whole database. */
const NOT_ON_SHARDS = '-- a sharded database rejects a patch of all tables: generate one for each table with --table\n';

/**
 * The SQL patch script is generated in these passes, in this order. Each pass reads all row differences.
 * - 'look' writes only notes.
 * - 'check' writes the checks of old values. They precede all writes, whose triggers can change other rows.
 * - 'gone' writes the deletes from tables that no foreign key references.
 * - 'new and changed' writes the inserts and updates.
 * - 'gone and referred to' writes the deletes from referenced tables.
 */
type Pass = 'look' | 'check' | 'gone' | 'new and changed' | 'gone and referred to';

type OldRow = Exclude<RowChange, { kind: 'insert' }>;

/**
 * Generates the SQL script that applies the row differences between two branches in one database. `write` receives the
 * script in chunks. It is first called after a whole comparison, so that an unknown name is an error without output.
 */
export async function writePatch(
  compared: Pick<ComparedBranches, 'read' | 'shardedDatabase'>,
  asked: { readonly database: string; readonly table?: string | undefined },
  write: (text: string) => Promise<void>,
): Promise<void> {
  const isRouted = asked.database === compared.shardedDatabase && asked.table !== undefined;
  const pass = async (name: Pass, output = write): Promise<PatchWriter> => {
    const writer = new PatchWriter(output, name, isRouted);
    const childrenFirst = name !== 'new and changed';
    await compared.read(
      { databases: [asked.database], table: asked.table, childrenFirst, abbreviates: false, isForPatch: true },
      writer,
    );
    await writer.flush();
    return writer;
  };
  const notes: string[] = [];
  const { passes, tables, deleted, identities, sequences } = await pass('look', async (note) => void notes.push(note));
  await write(BEGIN);
  if (asked.database === compared.shardedDatabase)
    await write(asked.table === undefined ? NOT_ON_SHARDS : ON_ALL_SHARDS);
  for (const note of notes) await write(note);
  // Disable triggers only if the SQL script covers the whole database, because it then already includes the rows that
  // the triggers wrote. A script for one table relies on that table's triggers to update other tables.
  const isGuarded = asked.table === undefined && tables.size > 0;
  const deletedLast = [...(deleted.get('gone and referred to')?.keys() ?? [])];
  if (isGuarded) await write(withoutEffects([...tables], deletedLast) + orphansNoted([...tables]));
  // Make the identity columns writable before changing any rows. Row changes can leave pending trigger events, and
  // Postgres then rejects ALTER TABLE.
  for (const identity of identities) await write(`${identity} SET GENERATED BY DEFAULT;\n`);
  for (const name of ['check', 'gone', 'new and changed', 'gone and referred to'] as const) {
    if (!passes.has(name)) continue;
    const [before, after] = guardsOf(deleted.get(name), isRouted);
    if (before !== undefined) await write(before);
    await pass(name);
    if (after !== undefined) await write(after);
  }
  if (identities.size + sequences.length > 0) await write('SET CONSTRAINTS ALL IMMEDIATE;\n');
  for (const identity of identities) await write(`${identity} SET GENERATED ALWAYS;\n`);
  if (isGuarded) await write(constraintsChecked([...tables]));
  for (const sequence of sequences) await write(sequence);
  await write('COMMIT;\n');
}

/** Returns the SQL that precedes and follows a pass, which deletes these numbers of rows. */
function guardsOf(deleted: ReadonlyMap<string, number> | undefined, isRouted: boolean): readonly string[] {
  if (deleted === undefined) return [];
  return isRouted ? [[...deleted.keys()].map(cascadesRejected).join('')] : withoutCascades(deleted);
}

class PatchWriter implements ComparisonReader {
  readonly #write: (text: string) => Promise<void>;
  readonly #pass: Pass;
  readonly #isRouted: boolean;
  #checked: OldRow[] = [];
  #table: ComparedTable | undefined;
  #rows: string[] = [];
  /**
   * Buffered UPDATE statements. They are written to the script after the buffered inserts, because the updated rows may
   * reference the new ones.
   */
  #updates: string[] = [];
  #characters = 0;
  /**
   * The passes (`Pass`) for which row changes were found. The generator of the SQL patch script skips the other passes.
   */
  readonly passes = new Set<Pass>();
  /** The tables that the SQL patch script modifies. */
  readonly tables = new Set<string>();
  /** The number of rows that each pass deletes from each table. */
  readonly deleted = new Map<Pass, Map<string, number>>();
  /** The `setval` statements for the changed sequences. */
  readonly sequences: string[] = [];
  /** The `ALTER TABLE … ALTER …` prefix for each GENERATED ALWAYS identity column that the SQL patch script updates. */
  readonly identities = new Set<string>();

  constructor(write: (text: string) => Promise<void>, pass: Pass, isRouted: boolean) {
    this.#isRouted = isRouted;
    this.#write = write;
    this.#pass = pass;
  }

  async database(_name: string, notes: readonly string[]): Promise<void> {
    if (this.#pass === 'look') await this.#note(notes);
  }

  async table(table: ComparedTable): Promise<void> {
    await this.flush();
    this.#table = table;
    const notes = isOfObjects(table) ? [...table.notes, OBJECTS_LEFT_OUT] : table.notes;
    if (this.#pass === 'look') await this.#note(notes.map((note) => `${nameOf(table)}: ${note}`));
  }

  async change(change: RowChange): Promise<void> {
    const table = this.#table!;
    if (isOfObjects(table)) return;
    if (this.#pass === 'look') this.#look(table, change);
    if (this.#pass === 'check' && change.kind !== 'insert') {
      this.#characters += charactersOf(change);
      if (this.#checked.push(change) >= ROWS_MAX || this.#characters >= CHARACTERS_MAX) await this.flush();
    }
    if (this.#pass !== passOf(table, change)) return;
    if (change.kind === 'update') {
      this.#buffer(this.#updates, updateOf(table, change.before, change.after));
    } else if (change.kind === 'delete' && table.key.length === 0) {
      const cells = table.columns.map((name, at) => [name, change.before[at]!] as const);
      await this.#write(`${deleteOneRow(ownRows(table), cells)};\n`);
    } else {
      const cells = change.kind === 'insert' ? change.after : keyOf(table, change.before);
      this.#buffer(this.#rows, `(${cells.map(literal).join(', ')})`);
    }
    if (this.#rows.length + this.#updates.length >= ROWS_MAX || this.#characters >= CHARACTERS_MAX) await this.flush();
  }

  #buffer(texts: string[], text: string): void {
    texts.push(text);
    this.#characters += text.length;
  }

  sequence({ schema, name, after }: Parameters<ComparisonReader['sequence']>[0]): void {
    const sequence = literal(quoteName(schema, name));
    this.sequences.push(`SELECT pg_catalog.setval(${sequence}, ${after.lastValue}, ${after.isCalled});\n`);
  }

  #look(table: ComparedTable, change: RowChange): void {
    this.passes.add(passOf(table, change));
    this.tables.add(nameOf(table));
    if (change.kind !== 'insert') this.passes.add('check');
    if (change.kind === 'delete') {
      const counts = this.deleted.get(passOf(table, change)) ?? new Map<string, number>();
      this.deleted.set(passOf(table, change), counts.set(nameOf(table), (counts.get(nameOf(table)) ?? 0) + 1));
    }
    if (change.kind !== 'update') return;
    for (const name of table.alwaysGenerated) {
      const at = table.columns.indexOf(name);
      if (change.before[at] === change.after[at]) continue;
      this.identities.add(`ALTER TABLE ${nameOf(table)} ALTER ${quoteName(name)}`);
    }
  }

  async flush(): Promise<void> {
    const table = this.#table;
    if (table === undefined) return;
    this.#characters = 0;
    for (const alike of Map.groupBy(this.#checked.splice(0), (row) =>
      checkedCells(table, row)
        .map(([sql]) => sql)
        .join(),
    ).values())
      await this.#write(checkOf(table, alike, this.#isRouted));
    const rows = this.#rows.splice(0).join(',\n  ');
    if (rows !== '') {
      await this.#write(
        this.#pass === 'new and changed'
          ? `INSERT INTO ${nameOf(table)} (${names(table.columns)}) OVERRIDING SYSTEM VALUE VALUES\n  ${rows};\n`
          : `DELETE FROM ${ownRows(table)} WHERE (${names(table.key)}) IN (\n  ${rows});\n`,
      );
    }
    for (const update of this.#updates.splice(0)) await this.#write(update);
  }

  /** Writes each note as a one-line SQL comment. */
  async #note(notes: readonly string[]): Promise<void> {
    for (const note of notes) await this.#write(`-- ${note.replaceAll(/[\r\n]+/g, ' ')}\n`);
  }
}

function passOf({ isReferenced }: ComparedTable, { kind }: RowChange): Pass {
  if (kind !== 'delete') return 'new and changed';
  return isReferenced ? 'gone and referred to' : 'gone';
}

/**
 * Returns true for the pseudo-table that represents large objects in a diff. Its rows have a hash of each object's
 * content instead of the content.
 */
function isOfObjects({ schema, name }: ComparedTable): boolean {
  return schema === LARGE_OBJECTS.schema && name === LARGE_OBJECTS.name;
}

function nameOf({ schema, name }: ComparedTable): string {
  return quoteName(schema, name);
}

function names(columns: readonly string[]): string {
  return columns.map((name) => quoteName(name)).join(', ');
}

function keyOf(table: ComparedTable, row: Cells): Cells {
  return table.key.map((name) => row[table.columns.indexOf(name)]!);
}

/** Returns the key and the cells that a change overwrites, except those whose text a type change can alter. */
function checkedCells({ columns, key, retyped = [] }: ComparedTable, row: OldRow) {
  const isWritten = (at: number): boolean => row.kind === 'delete' || row.before[at] !== row.after[at];
  return columns.flatMap((name, at) =>
    !retyped.includes(name) && (key.includes(name) || isWritten(at))
      ? [comparable(quoteName(name), row.before[at]!)]
      : [],
  );
}

/**
 * Returns a statement that fails if one of the rows has changed. They must all have the same checked columns. The
 * router runs no DO block, so `isRouted` gives a query that fails by a cast.
 */
function checkOf(table: ComparedTable, rows: readonly OldRow[], isRouted: boolean): string {
  const checked = checkedCells(table, rows[0]!).map(([sql]) => sql);
  if (checked.length === 0) return '';
  const line = lineOf(checked);
  const lines = [...new Set(rows.map((row) => JSON.stringify(checkedCells(table, row).map(([, text]) => text))))];
  const isSame = `${line} = ANY (${arrayLiteral(lines)})`;
  const keys = rows.map(({ before }) => `(${keyOf(table, before).map(literal).join(', ')})`);
  const hasKey = table.key.length === 0 ? 'true' : `(${names(table.key)}) IN (${keys.join(', ')})`;
  const locked = `(SELECT ${line} AS line FROM ${ownRows(table)} WHERE ${hasKey} AND ${isSame} FOR UPDATE) AS old`;
  if (!isRouted) return counted(table, `PERFORM DISTINCT line FROM ${locked}`, lines.length);
  const message = literal(`rows of ${table.schema}.${table.name} are no longer as expected, so nothing was changed`);
  const verdict = `CASE count(DISTINCT line) WHEN ${lines.length} THEN 'false' ELSE ${message} END`;
  return `SELECT (${verdict})::boolean AS changed FROM ${locked};\n`;
}

function updateOf(table: ComparedTable, before: Cells, after: Cells): string {
  const changes = table.columns.flatMap((name, at) =>
    before[at] === after[at] ? [] : [`${quoteName(name)} = ${literal(after[at]!)}`],
  );
  const key = keyOf(table, before).map((cell, at) => `${quoteName(table.key[at]!)} = ${literal(cell)}`);
  return `UPDATE ${ownRows(table)} SET ${changes.join(', ')} WHERE ${key.join(' AND ')};\n`;
}
