/**
 * Merges the tables of migration tools (migration-tools.ts). Their IDs mean nothing across branches, so rows are
 * matched by what the tool looks up, such as the name of a migration.
 *
 * The merge reads all three versions of such a table, and gives every row the ID that it has or will have in the
 * target. Foreign keys of the base and the source are translated as they are read. A target row never changes its ID,
 * and no mapping is stored, so later merges, reverse merges and undo all work the same way.
 */
import type { Client } from 'pg';
import type { Cells, RowChange, RowMerge } from '../../api/row-comparison.ts';
import { literal, ownRows, quoteName } from '../../postgres/sql-text.ts';
import { conflictMessage } from '../core/conflict-messages.ts';
import { BOTH_SIDES, type Conflicts } from '../core/conflicts.ts';
import { sequenceOf } from '../core/key-sequence.ts';
import type { MergedSides } from '../core/open-merge.ts';
import { readCells, type Table } from '../core/tables.ts';
import type { MergeRole } from '../core/user-privileges.ts';
import type { Side, TablePair } from '../diff/table-pairs.ts';
import { toFurther } from './merge-sequences.ts';
import { type NamedCells, type ToolTable, toolTableOf } from './migration-tools.ts';
import { type Ids, Numbering, renumberingNote, type RenumberedTable } from './renumber.ts';

interface Context {
  readonly sides: MergedSides;
  readonly merge: RowMerge;
  readonly conflicts: Conflicts;
  readonly role: MergeRole | undefined;
}

type Versions = Readonly<Record<keyof MergedSides, readonly NamedCells[]>>;

/** The rows of a migration tool's table, keyed by their ID in the merge's target. */
type RowsById = ReadonlyMap<string, NamedCells>;

interface MatchedTable {
  readonly tool: ToolTable;
  readonly target: Table;
  readonly rows: Versions;
  /** Maps each row of the merge base and of the source to the ID that the row has in the target. */
  readonly ids: ReadonlyMap<NamedCells, string>;
}

export const SHARED_MIGRATION =
  'this counts as one run, but if a branch has since dropped or renamed an object that it created, ' +
  'the merge can bring that object back';

export class ToolTables {
  readonly #context: Context;
  /** The migration tools' tables whose rows have been matched across branches, keyed by the source's table. */
  readonly #matched = new Map<Table, MatchedTable>();
  readonly #keys: RenumberedTable[] = [];
  /**
   * Has one entry for each migration tool's table. The entry's key maps the source's row IDs to the target's. Its value
   * maps the merge base's row IDs to the target's.
   */
  readonly #baseIds = new Map<Ids, Ids>();
  #numbering = new Numbering();

  constructor(context: Context) {
    this.#context = context;
  }

  /**
   * Prepares the merge of migration tools' bookkeeping tables, by assigning each of their rows the ID that it will have
   * in the target. It covers such a table if it changed, or if a changed table references it. Returns `pairs`, adjusted
   * so that the row comparison sees the assigned IDs.
   */
  async translate(pairs: readonly TablePair[], targetOf: (table: Table) => Table | undefined): Promise<TablePair[]> {
    const { sides, merge, role } = this.#context;
    for (const pair of changedOrReferenced(pairs, targetOf)) {
      const [tool, target] = [toolTableOf(pair.afterTable), targetOf(pair.afterTable)];
      if (tool === undefined || target === undefined || toolTableOf(target) !== tool) continue;
      if (pair.table.key.length === 0) continue;
      await role?.actAsOwnerOf(target);
      const rows = await readVersions(sides, this.#translated(pair), target);
      const key = target.columns.find(({ name }) => name === tool.columns[0])!;
      const ids = assignIds(tool, rows, {
        isCounted: key.bareType === 'integer' || key.bareType === 'bigint',
        followsRenames: { theirs: merge.comparison.isBase, ours: merge.isTargetOfBase },
        isReferenced: target.isReferenced,
      });
      this.#matched.set(pair.afterTable, { tool, target, rows, ids });
      const [base, theirs] = [rows.base, rows.theirs].map(
        (all): Ids => new Map(all.map((row) => [row[key.name]!, ids.get(row)!] as const).filter(([a, b]) => a !== b)),
      );
      if (base!.size + theirs!.size === 0) continue;
      this.#baseIds.set(theirs!, base!);
      this.#keys.push([target, key, theirs!]);
      this.#numbering = await Numbering.of(this.#keys, [sides.theirs, sides.ours]);
    }
    return pairs.map((pair) => this.#translated(pair));
  }

  toolOf(pair: TablePair): ToolTable | undefined {
    return this.#matched.get(pair.afterTable)?.tool;
  }

  /**
   * Returns true if one row of the table can have different keys in the two branches. That is so for a migration tool's
   * table, and for a table whose key includes a reference to one.
   */
  translatesKeyOf(pair: TablePair): boolean {
    const columns = this.#numbering.columnsOf(pair.afterTable);
    return this.#matched.has(pair.afterTable) || columns.some(([name]) => pair.table.key.includes(name));
  }

  /**
   * Returns the row changes to merge for a migration tool's bookkeeping table. Such a table does not go through the
   * normal row comparison. Also adds the table's merge notes, and advances its sequence past any newly assigned IDs.
   */
  async changesOf(pair: TablePair): Promise<RowChange[]> {
    const { merge, conflicts } = this.#context;
    const matched = this.#matched.get(pair.afterTable)!;
    const { tool, target, rows, ids } = matched;
    const [key] = tool.columns;
    const ours: RowsById = new Map(rows.ours.map((row) => [row[key]!, row]));
    const [base, theirs] = [rows.base, rows.theirs].map(
      (all): RowsById => new Map(all.map((row) => [ids.get(row)!, { ...row, [key]: ids.get(row)! }])),
    ) as [RowsById, RowsById];
    const newIn = (side: RowsById): string[] => [...side.keys()].filter((id) => !base.has(id));
    const onlyIn = (side: RowsById, other: RowsById) =>
      newIn(side).flatMap((id) => (other.has(id) ? [] : [side.get(id)!]));
    const added = { theirs: onlyIn(theirs, ours), ours: onlyIn(ours, theirs) };

    const notes = tool.notes?.(added, quoteName(target.schema, target.name)) ?? [];
    const [shared, ...others] = newIn(theirs).filter((id) => ours.has(id));
    if (shared !== undefined && tool.migration !== undefined && merge.isUndo !== true) {
      const more = others.length === 0 ? '' : ` and ${others.length} more`;
      notes.push(`both branches ran migration ${ours.get(shared)![tool.migration]}${more}: ${SHARED_MIGRATION}`);
    }
    const moved = rows.theirs.flatMap((row) => {
      const [from, to] = [row[key]!, ids.get(row)!];
      return from === to || base.has(to) ? [] : [[from, to] as const];
    });
    if (moved.length > 0 && target.isReferenced) notes.push(renumberingNote(moved));
    conflicts.notes.push(...notes.map((note) => `${target.schema}.${target.name}: ${note}`));
    // Advance the table's sequence if rows got new IDs. Always advance it in a cherry-pick, because a cherry-pick does
    // not merge sequences afterwards.
    if (moved.length > 0 || merge.pick !== undefined) await this.#advanceSequence(matched, added.theirs);

    const { columns } = pair.table;
    if (tool.isCurrentVersion)
      return this.#takesTheirVersion(matched) ? changesBetween(columns, ours, theirs, ours) : [];
    const wanted = new Map(withIncidental(tool, theirs, (id) => ours.get(id) ?? base.get(id)));
    if (tool.batch !== undefined && merge.isUndo !== true) {
      const retained = [...ours].flatMap(([id, row]) => (base.has(id) && !theirs.has(id) ? [] : [row]));
      for (const row of inLaterBatches(tool.batch, added.theirs, retained)) wanted.set(row[key]!, row);
    }
    const before = withIncidental(tool, base, (id) => ours.get(id));
    return changesBetween(columns, before, wanted, ours);
  }

  /**
   * For a migration tool that stores only its current version number: returns true if the target must take the source's
   * number. If both branches raised it, the higher number is used, because it covers the migrations of both.
   */
  #takesTheirVersion({ target, rows }: MatchedTable): boolean {
    const { conflicts } = this.#context;
    const [base, theirs, ours] = [rows.base, rows.theirs, rows.ours].map(([row]) => ({
      version: BigInt(row?.['version'] ?? -1),
      isDirty: row?.['dirty'] === 't',
      text: row === undefined ? null : `${row['version']}${row['dirty'] === 't' ? ' (dirty)' : ''}`,
    }));
    if (theirs!.text === base!.text || theirs!.text === ours!.text) return false;
    if (ours!.text === base!.text) return true;
    if ([theirs!, ours!].every(({ version, isDirty }) => version > base!.version && !isDirty))
      return theirs!.version > ours!.version;
    const conflict = {
      ...({ kind: 'update_update', schema: target.schema, table: target.name, column: 'version' } as const),
      ...{ base: base!.text, ours: ours!.text, theirs: theirs!.text, ...conflictMessage('versionsDiverge') },
    };
    const side = conflicts.sideOf(conflict);
    if (side === undefined) conflicts.add(conflict, BOTH_SIDES);
    return side === 'theirs';
  }

  async #advanceSequence({ tool, target }: MatchedTable, inserted: readonly NamedCells[]): Promise<void> {
    const { sides, role } = this.#context;
    const key = target.columns.find(({ name }) => name === tool.columns[0])!;
    const sequence = await sequenceOf(sides.ours, target, key);
    if (sequence === undefined || inserted.length === 0) return;
    await role?.actAsMergeRole();
    await sides.ours.query(toFurther(sequence, { lastValue: String(greatest(inserted, key.name)), isCalled: true }));
  }

  #translated(pair: TablePair): TablePair {
    const columns = this.#numbering.columnsOf(pair.afterTable);
    if (columns.length === 0) return pair;
    const inBase = columns.map(([name, ids]) => [name, this.#baseIds.get(ids)!] as const);
    const before = withIds(pair.before, pair.beforeTable, inBase);
    return { ...pair, before, after: withIds(pair.after, pair.afterTable, columns) };
  }
}

/**
 * Returns the tables that changed or that a changed table references, in the order of `pairs`, which has referenced
 * tables first.
 */
function changedOrReferenced(pairs: readonly TablePair[], targetOf: (table: Table) => Table | undefined): TablePair[] {
  const inTheirs = new Map(pairs.map((pair) => [pair.afterTable.oid, pair]));
  const inOurs = new Map(pairs.map((pair) => [targetOf(pair.afterTable)?.oid, pair]));
  const found = new Set(pairs.filter(({ before, after }) => before.parts.length + after.parts.length > 0));
  for (const { afterTable } of found) {
    const referenced = [
      ...afterTable.references.map((oid) => inTheirs.get(oid)),
      ...(targetOf(afterTable)?.references ?? []).map((oid) => inOurs.get(oid)),
    ];
    for (const pair of referenced) if (pair !== undefined) found.add(pair);
  }
  return pairs.filter((pair) => found.has(pair));
}

function withIds(side: Side, table: Table | undefined, columns: readonly (readonly [string, Ids])[]): Side {
  const read = new Map(side.read);
  for (const [name, ids] of columns) {
    const column = table?.columns.find((each) => each.name === name);
    if (column === undefined) continue;
    const cell = read.get(quoteName(name)) ?? quoteName(name);
    const found = `${literal(JSON.stringify(Object.fromEntries(ids)))}::jsonb ->> (${cell})::text`;
    read.set(quoteName(name), `COALESCE((${found})::${column.bareType}, ${cell})`);
  }
  return { ...side, read };
}

/**
 * Reads a migration tool's table in the base, the source and the target, ordered by key. The target's rows have only
 * the compared columns that the target has.
 */
async function readVersions(sides: MergedSides, pair: TablePair, target: Table): Promise<Versions> {
  const { columns, key } = pair.table;
  const read = async (client: Client, table: Table, names: readonly string[], cells: readonly string[]) => {
    const text = `SELECT ${cells.join(', ')} FROM ${ownRows(table)} AS t ORDER BY t.${quoteName(key[0]!)}`;
    return (await readCells(client, text)).map((row) => Object.fromEntries(names.map((name, at) => [name, row[at]!])));
  };
  const cellsOf = (side: Side): string[] => side.columns.map((name) => side.read?.get(name) ?? name);
  const shared = columns.filter((name) => target.columns.some((column) => column.name === name));
  const sharedCells = shared.map((name) => quoteName(name));
  const [base, theirs, ours] = await Promise.all([
    pair.beforeTable === undefined ? [] : read(sides.base, pair.beforeTable, columns, cellsOf(pair.before)),
    read(sides.theirs, pair.afterTable, columns, cellsOf(pair.after)),
    read(sides.ours, target, shared, sharedCells),
  ]);
  return { base, theirs, ours };
}

interface IdOptions {
  /**
   * True if the IDs are integers that each branch counts up independently, so that the same ID can mean different rows.
   * False for IDs such as UUIDs, which identify one row in all branches.
   */
  readonly isCounted: boolean;
  /**
   * For each side of the merge, whether a row of a migration tool's table counts as renamed if it has the same ID as in
   * the merge base but a different name. This is true only for a side that descends from the merge base.
   */
  readonly followsRenames: Readonly<Record<'theirs' | 'ours', boolean>>;
  readonly isReferenced: boolean;
}

/**
 * Decides which ID each row of a migration tool's bookkeeping table will have in the merge's target
 * (`MatchedTable.ids`). The result depends only on the rows, so that conflicts get the same IDs in each attempt of the
 * merge.
 */
function assignIds(tool: ToolTable, { base, theirs, ours }: Versions, options: IdOptions): Map<NamedCells, string> {
  const [key] = tool.columns;
  const idOf = (row: NamedCells): string => row[key]!;
  const nameOf = (row: NamedCells): string => JSON.stringify(tool.identity(row));
  const criteria = (followsRenames: boolean) =>
    options.isCounted
      ? [
          (row: NamedCells) => `${idOf(row)} ${nameOf(row)}`,
          nameOf,
          ...(followsRenames && options.isReferenced ? [idOf] : []),
        ]
      : [idOf, nameOf];
  const baseOfTheirs = match(theirs, base, criteria(options.followsRenames.theirs));
  const ids = new Map(Array.from(match(base, ours, criteria(options.followsRenames.ours)), ([a, b]) => [a, idOf(b)]));
  for (const [row, old] of baseOfTheirs) if (ids.has(old)) ids.set(row, ids.get(old)!);

  const withoutId = (rows: readonly NamedCells[]) => rows.filter((row) => !ids.has(row));
  const taken = new Set(theirs.map((row) => ids.get(row)));
  const free = ours.filter((row) => !taken.has(idOf(row)));
  for (const [row, same] of match(withoutId(theirs), free, criteria(false))) ids.set(row, idOf(same));

  // If the target already uses the ID of any row that the source added, give new IDs to all the rows that the source
  // added. This preserves their order.
  const used = new Set(ours.map(idOf));
  const append = (rows: readonly NamedCells[]): void => {
    const isTaken = options.isCounted && rows.some((row) => used.has(idOf(row)));
    let last = isTaken ? [...used].map(BigInt).reduce((a, b) => (a > b ? a : b)) : 0n;
    for (const row of rows) {
      ids.set(row, isTaken ? String(++last) : idOf(row));
      used.add(ids.get(row)!);
    }
  };
  append(withoutId(theirs));
  for (const [row, old] of baseOfTheirs) ids.set(old, ids.get(row)!);
  append(withoutId(base));
  return ids;
}

/**
 * Maps each of `rows` to a distinct row of `others` for which the first function in `criteria` returns the same value.
 * Rows that are still unmatched are then matched with the next function.
 */
function match(
  rows: readonly NamedCells[],
  others: readonly NamedCells[],
  criteria: readonly ((row: NamedCells) => string)[],
): Map<NamedCells, NamedCells> {
  const found = new Map<NamedCells, NamedCells>();
  for (const criterion of criteria) {
    const taken = new Set(found.values());
    const free = others.filter((row) => !taken.has(row));
    const candidates = Map.groupBy(free, criterion);
    for (const row of rows) {
      const other = found.has(row) ? undefined : candidates.get(criterion(row))?.shift();
      if (other !== undefined) found.set(row, other);
    }
  }
  return found;
}

/**
 * Makes the rows from two runs of one migration compare as equal, although `incidental` cells such as timestamps
 * differ. Returns `rows` with those cells copied from each row's other version, which `otherOf` looks up. A cell is not
 * copied if it is null in either version, because null marks an unfinished migration.
 */
function withIncidental(tool: ToolTable, rows: RowsById, otherOf: (id: string) => NamedCells | undefined): RowsById {
  return new Map(
    Array.from(rows, ([id, row]) => {
      const other = otherOf(id) ?? {};
      const names = (tool.incidental ?? []).filter((name) =>
        [row, other].every((each) => typeof each[name] === 'string'),
      );
      return [id, { ...row, ...Object.fromEntries(names.map((name) => [name, other[name]!])) }];
    }),
  );
}

function inLaterBatches(column: string, rows: readonly NamedCells[], earlier: readonly NamedCells[]): NamedCells[] {
  const offset = greatest(earlier, column) + 1n - BigInt(rows[0]?.[column] ?? 0);
  return offset <= 0n ? [] : rows.map((row) => ({ ...row, [column]: String(BigInt(row[column] ?? 0) + offset) }));
}

function greatest(rows: readonly NamedCells[], column: string): bigint {
  return rows.map((row) => BigInt(row[column] ?? 0)).reduce((a, b) => (a > b ? a : b), 0n);
}

/**
 * Returns the row changes that turn `before` into `after`, two versions of a migration tool's table. Omits the changes
 * that the target's version, `ours`, already has.
 */
function changesBetween(columns: readonly string[], before: RowsById, after: RowsById, ours: RowsById): RowChange[] {
  const cellsOf = (row: NamedCells): Cells => columns.map((name) => row[name] ?? null);
  const isEqual = (a?: NamedCells, b?: NamedCells): boolean =>
    a === undefined || b === undefined ? a === b : columns.every((name) => a[name] === b[name]);
  return [...new Set([...before.keys(), ...after.keys()])].flatMap((id): RowChange[] => {
    const [was, is] = [before.get(id), after.get(id)];
    if (isEqual(is, was) || isEqual(is, ours.get(id))) return [];
    if (was === undefined) return [{ kind: 'insert', after: cellsOf(is!) }];
    if (is === undefined) return [{ kind: 'delete', before: cellsOf(was) }];
    return [{ kind: 'update', before: cellsOf(was), after: cellsOf(is) }];
  });
}
