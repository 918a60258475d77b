/**
 * Finds the data steps that a merge without rows would drop. A step for which the source has evidence is a conflict.
 * Where the source cannot have any, the merge gets an `unverified` warning. No finding quotes a value of the target.
 */
import { ON_SHARDS } from '../../api/access/branch-rules.ts';
import {
  isOnlyApplication,
  type RowlessTerms,
  type RowTally,
  type RowWriters,
  writersIn,
} from '../../api/merge/rowless.ts';
import type { MergeWarning } from '../../api/row-comparison.ts';
import { ownRows, quoteName } from '../../postgres/sql-text.ts';
import { hasOldFile } from '../core/added-column-values.ts';
import type { Conflicts } from '../core/conflicts.ts';
import { lockTables } from '../core/lock-tables.ts';
import type { MergedSides } from '../core/open-merge.ts';
import type { Table } from '../core/tables.ts';
import type { MergeRole } from '../core/user-privileges.ts';
import type { PairOptions } from '../diff/table-pairs.ts';
import { recordsMigrations, toolTableOf } from '../rows/migration-tools.ts';
import type { SchemaStep } from '../schema/schema-step.ts';
import { type Evidence, judgeColumn } from './column-steps.ts';
import { findEmptied, findOriginal } from './empty-tables.ts';
import { report, type Unproven } from './findings.ts';
import { findMaskedLiterals, findPlaceholders, type MaskedLiteral } from './masked-literals.ts';
import { newMigrations } from './new-migrations.ts';
import { findSetSequences } from './sequence-values.ts';
import {
  attributeOf,
  CHANGES_MAX,
  columnOf,
  compareTable,
  countTouched,
  hasPart,
  hasRows,
  readAttributes,
  readUnlogged,
  type SourceTable,
} from './source-tables.ts';

interface Context {
  readonly sides: MergedSides;
  readonly terms: RowlessTerms;
  readonly comparison: PairOptions;
  readonly role: MergeRole | undefined;
}

type TablesByName = ReadonlyMap<string, Table>;

export class DataSteps {
  readonly warnings: MergeWarning[] = [];
  readonly #context: Context;
  readonly #attributes: Evidence['attributes'];
  readonly #literals: readonly MaskedLiteral[];
  readonly #found: Unproven[] = [];
  /** The target's tables whose findings were omitted, because they have no rows. */
  readonly #harmless = new Map<Table, readonly Unproven[]>();
  readonly #notes: string[] = [];
  /** The target's unlogged tables. They are always empty in the copy on which a preview runs. */
  #unlogged: ReadonlySet<Table> = new Set();
  #writers: RowWriters = new Map();

  private constructor(context: Context, attributes: Evidence['attributes'], literals: readonly MaskedLiteral[]) {
    this.#context = context;
    this.#attributes = attributes;
    this.#literals = literals;
  }

  /** Call it before the merge renames objects, which writes to the catalogs of the base and the source. */
  static async begin(context: Context, isSameSchema: boolean): Promise<DataSteps> {
    const { sides, terms } = context;
    const [base, theirs] = await Promise.all([readAttributes(sides.base), readAttributes(sides.theirs)]);
    const literals = terms.masked === undefined || isSameSchema ? [] : await findMaskedLiterals(sides, terms);
    return new DataSteps(context, { base, theirs }, literals);
  }

  /** Examines the tables of the three databases, whose names must be aligned. */
  async examine(logged: Readonly<Record<keyof MergedSides, readonly Table[]>>): Promise<void> {
    const { sides, terms, comparison, role } = this.#context;
    const read = async (side: keyof MergedSides): Promise<TablesByName> =>
      new Map([...logged[side], ...(await readUnlogged(sides[side]))].map((table) => [keyOf(table), table]));
    const [base, theirs, ours] = await Promise.all([read('base'), read('theirs'), read('ours')]);
    this.#unlogged = new Set([...ours.values()].slice(logged.ours.length));
    const [tables, migrations]: [SourceTable[], string[]] = [[], []];
    for (const [key, table] of theirs) {
      const versions = { base: base.get(key), theirs: table, ours: ours.get(key) };
      if (toolTableOf(table) !== undefined) migrations.push(...(await newMigrations(sides, versions, role)));
      else tables.push(this.#onAllShards(await this.#compare(versions)));
    }
    if (!terms.shardTallies && tables.some(isWritten)) {
      const histories = [...theirs.values()].filter((table) => recordsMigrations(toolTableOf(table)));
      this.#writers = await terms.readWriters(histories.map(nameOf));
    }
    for (const table of tables) await this.#judgeColumns(table);
    for (const each of tables) if (!each.base && !each.ours) await this.#judgeNewTable(each.theirs, base, ours);
    const dropped = await this.#judgeDrops(base, theirs, ours, tables);
    for (const table of tables) this.#judgeRows(table, migrations, dropped);
    const insertedCount = tables.reduce((sum, { tally }) => sum + tally.inserted, 0);
    // Strata itself restarts the sequences of shards.
    const sequences = terms.shardTallies ? [] : await findSetSequences(sides, comparison, insertedCount);
    for (const { message, isRestarted } of sequences) {
      if (isRestarted) this.warnings.push({ kind: 'unverified', message });
      else this.#notes.push(message);
    }
    if (migrations.length === 0 || (await this.#areAllEmpty(ours))) return;
    for (const name of migrations) {
      const message = `migration ${name} is not run, and only its schema changes apply: check that it has no data step`;
      this.warnings.push({ kind: 'unverified', message });
    }
  }

  /** Adds the conflicts and notes. `renames` are the statements that run in addition to those of `step`. */
  async report(conflicts: Conflicts, step: SchemaStep, renames: readonly string[]): Promise<void> {
    for (const [table, found] of this.#harmless) if (!(await this.#isEmpty(table, true))) this.#found.push(...found);
    const properties = [...(step.properties?.wanted.values() ?? [])].flatMap((each) => [...each.properties.values()]);
    const all = [...renames, ...step.alone, ...step.before, ...step.after, ...properties.map(({ give }) => give)];
    const sql = all.join('\n').replaceAll(/'+/g, "'");
    // After a conflict, the statements are unknown.
    const literals = this.#literals.flatMap(({ value, ...finding }) =>
      conflicts.all.length > 0 || sql.includes(value.replaceAll(/'+/g, "'")) ? finding : [],
    );
    const placeholders = this.#context.terms.masked === undefined ? [] : findPlaceholders(step.withSecrets);
    const advice = this.#context.terms.rejectsScripts && { advice: ON_SHARDS };
    for (const each of [...this.#found, ...literals, ...placeholders]) report(conflicts, { ...advice, ...each });
    conflicts.notes.push(...this.#notes);
  }

  async #compare(versions: Pick<SourceTable, keyof MergedSides>): Promise<SourceTable> {
    const { sides, terms, comparison } = this.#context;
    const table = { ...versions, ...(await compareTable(sides, versions, comparison)) };
    return { ...table, touchedCount: terms.masked && comparison.isBase ? await countTouched(sides, table) : 0 };
  }

  /** Replaces the home shard's tally with that of all shards, if there is one. */
  #onAllShards(table: SourceTable): SourceTable {
    const { shardTallies } = this.#context.terms;
    if (shardTallies === undefined) return table;
    const { base, theirs } = table;
    const original = this.#originalKey(base ?? theirs, base ? 'base' : 'theirs');
    const all = shardTallies.find((each) => keyOf(each) === original);
    // The home shard also deletes the rows that a split has left behind.
    if (all === undefined) return { ...table, tally: { ...table.tally, deleted: 0 } };
    const names = new Map(
      base?.columns.map((each) => [attributeOf(this.#attributes.base, base, each)?.name, each.name]),
    );
    const columns = Array.from(all.columns, ([name, count]) => [names.get(name) ?? name, count] as const);
    return { ...table, tally: { ...all, columns: new Map(columns) } };
  }

  #originalKey(table: Table, side: 'base' | 'theirs'): string {
    const [first] = this.#attributes[side].get(table.oid) ?? [];
    return first === undefined ? keyOf(table) : quoteName(first.schema, first.table);
  }

  async #judgeColumns(table: SourceTable): Promise<void> {
    const { sides, terms, comparison } = this.#context;
    const { base, theirs, ours } = table;
    if (base === undefined || ours === undefined) return;
    const subject = { schema: theirs.schema, table: theirs.name };
    if (comparison.isBase && base.oid !== theirs.oid) {
      const problem = 'the source replaced this table with a new one, and the merge cannot compute its rows';
      return this.#add(ours, [{ ...subject, problem, unless: "the target's rows should stay, with plain casts" }], []);
    }
    const isUsed = isOnlyApplication(writersIn(this.#writers, theirs.schema, theirs.name));
    const steps = isUsed ? { ...table, tally: { ...table.tally, columns: new Map() }, touchedCount: 0 } : table;
    const evidence = { ...steps, base, ours, sides, terms, attributes: this.#attributes, isBase: comparison.isBase };
    const [found, doubts]: [Unproven[], string[]] = [[], []];
    for (const column of theirs.columns) {
      const verdict = await judgeColumn(evidence, column);
      if (verdict === undefined) continue;
      if ('note' in verdict) this.#notes.push(`${nameOf(theirs)}.${column.name}: ${verdict.note}`);
      else if ('doubt' in verdict) doubts.push(`${nameOf(theirs)}.${column.name}: ${verdict.doubt}`);
      else found.push({ ...subject, column: column.name, ...verdict });
    }
    const isRetyped = base.columns.some(({ name, type }) => (columnOf(theirs, name)?.type ?? type) !== type);
    if (comparison.isBase && !terms.shardTallies && !isRetyped && !isUsed && found.length + doubts.length === 0) {
      doubts.push(...(await findEmptied(sides.base, base, theirs)));
    }
    await this.#add(ours, found, doubts);
  }

  async #judgeNewTable(added: Table, base: TablesByName, ours: TablesByName): Promise<void> {
    const original = await findOriginal(this.#context.sides.base, base.values(), added);
    const here = original && ours.get(keyOf(original));
    if (here === undefined) return;
    await this.#add(here, [], [`${nameOf(added)}: this table looks like a copy of ${nameOf(here)}, but gets no rows`]);
  }

  /** Returns the names of what the merge would drop, and whose values the source may have moved elsewhere. */
  async #judgeDrops(base: TablesByName, theirs: TablesByName, ours: TablesByName, tables: readonly SourceTable[]) {
    const { sides, terms } = this.#context;
    const isAnyNew = tables.some((each) => each.theirs.columns.some(({ name }) => !columnOf(each.ours, name)));
    const dropped: string[] = [];
    for (const [key, was] of base) {
      const [is, here] = [theirs.get(key), ours.get(key)];
      if (here === undefined) continue;
      const columns = was.columns.filter(({ name }) => !columnOf(is, name) && columnOf(here, name));
      const parts = was.parts.filter((part) => is !== undefined && !hasPart(is, part) && hasPart(here, part));
      const names = is ? [...columns.map(({ name }) => `${nameOf(was)}.${name}`), ...parts.map(nameOf)] : [nameOf(was)];
      const successor = theirs.get(this.#originalKey(was, 'base'));
      if (successor !== undefined && successor !== is && !ours.has(keyOf(successor))) {
        const problem = 'the source gave the name of this table to a new one, which would be empty in the target';
        const subject = { schema: successor.schema, table: successor.name };
        await this.#add(here, [{ ...subject, problem, unless: 'the table should be empty' }], []);
      }
      if (names.length === 0) continue;
      if (terms.shardTallies !== undefined || (await hasRows(sides.base, was))) dropped.push(...names);
      if (!isAnyNew) continue;
      await this.#add(here, [], [`${names.join(', ')}: the dropped values are not copied to any new column or table`]);
    }
    return dropped;
  }

  /** Decides whether the table's changed rows may be a data step, or are test data. */
  #judgeRows(table: SourceTable, migrations: readonly string[], dropped: readonly string[]): void {
    const { theirs } = table;
    // An update that leaves masked values as they are can change real ones.
    const tally = { ...table.tally, updated: table.tally.updated + table.touchedCount };
    const { inserted, updated, deleted } = tally;
    if (inserted + updated + deleted === 0) return;
    const subject = {
      schema: theirs.schema,
      table: theirs.name,
      unless: 'none of these changes belongs in the target',
    };
    const changes = `the source changed rows (${describe(tally)})`;
    const { isMigrated, mayPrepare } = writersIn(this.#writers, theirs.schema, theirs.name);
    if (dropped.length > 0 && inserted + updated > 0 && (isMigrated || mayPrepare)) {
      const problem = `${changes}, possibly with values from ${dropped.join(', ')}, which the merge would drop`;
      this.#found.push({ ...subject, problem: problem + (migrations.length > 0 ? ` in ${namesOf(migrations)}` : '') });
    } else if (migrations.length > 0 && isMigrated) {
      const problem = `${changes}, and the merge would record ${namesOf(migrations)} without these changes`;
      this.#found.push({ ...subject, problem });
    } else {
      this.#notes.push(`${nameOf(theirs)}: ${changes}, which are not merged`);
    }
  }

  /** Returns true if the target has no rows on which a data step could act. */
  async #areAllEmpty(tables: TablesByName): Promise<boolean> {
    for (const table of tables.values()) {
      if (toolTableOf(table) === undefined && !(await this.#isEmpty(table, false))) return false;
    }
    return !this.#context.terms.hasUnseenRows;
  }

  /** Adds findings about the existing rows of a table of the target. */
  async #add(table: Table, found: readonly Unproven[], doubts: readonly string[]): Promise<void> {
    if (found.length + doubts.length === 0) return;
    if (await this.#isEmpty(table, false)) {
      this.#harmless.set(table, [...(this.#harmless.get(table) ?? []), ...found]);
      return;
    }
    this.#found.push(...found);
    const { schema, name } = table;
    for (const message of doubts) this.warnings.push({ kind: 'unverified', table: { schema, name }, message });
  }

  /** With `isFinal`, the table is locked, so that it stays empty. */
  async #isEmpty(table: Table, isFinal: boolean): Promise<boolean> {
    const { sides, terms, role } = this.#context;
    if (terms.hasUnseenRows || this.#unlogged.has(table)) return false;
    await role?.actAsOwnerOf(table);
    if (isFinal) await lockTables(sides.ours, [ownRows(table)], 'SHARE');
    const isEmpty = !(await hasRows(sides.ours, table));
    await role?.actAsMergeRole();
    return isEmpty;
  }
}

function isWritten({ base, theirs, tally, touchedCount }: SourceTable): boolean {
  const isReplaced = base !== undefined && !hasOldFile(base, theirs);
  return isReplaced || tally.inserted + tally.updated + tally.deleted + touchedCount > 0;
}

function describe({ inserted, updated, deleted }: RowTally): string {
  if (updated + deleted >= CHANGES_MAX) return `at least ${CHANGES_MAX}`;
  const counts = Object.entries({ inserted, updated, deleted });
  return counts.flatMap(([verb, count]) => (count === 0 ? [] : `${count} ${verb}`)).join(', ');
}

function namesOf(migrations: readonly string[]): string {
  return `migration${migrations.length === 1 ? '' : 's'} ${migrations.join(', ')}`;
}

function keyOf({ schema, name }: Pick<Table, 'schema' | 'name'>): string {
  return quoteName(schema, name);
}

function nameOf({ schema, name }: Pick<Table, 'schema' | 'name'>): string {
  return `${schema}.${name}`;
}
