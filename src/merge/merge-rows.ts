/**
 * Brings into a database what another changed since a base, in one transaction, which it leaves open: first the schema, then rows. Each row that theirs changed is
 * looked at as it is in the target now; ours' other rows are not read.
 *
 * The session has the role of a replica: triggers do not fire, as what they did is in theirs' rows, and no foreign key takes ours' rows along. Postgres judges
 * everything but foreign keys and deferrable constraints, which are looked at afterwards (constraints.ts).
 *
 * The base and theirs are copies that nobody else uses: they get the names that things have in the end, and are rolled back.
 */
import type { Client, DatabaseError } from 'pg';
import { escapeLiteral } from 'pg';
import {
  type Cells,
  fileKey,
  type MergedTable,
  type MergeOutcome,
  type PickedRows,
  type RowChange,
  type RowMerge,
} from '../api/row-comparison.ts';
import { StrataError } from '../base/errors.ts';
import { STEP } from '../postgres/sequence-steps.ts';
import { literal, ownRows, quoteName } from '../postgres/sql-text.ts';
import { AlreadyCome } from './already-come.ts';
import { type AlignedNames, alignNames } from './align-names.ts';
import { type AlignedPartitions, alignPartitions } from './align-partitions.ts';
import { changedSequences, COMPARING, isNamed, readDatabase } from './compare-databases.ts';
import { compareRows } from './compare-rows.ts';
import { Conflicts } from './conflicts.ts';
import { findBroken, type WrittenTable } from './constraints.ts';
import { mergeLargeObjects } from './merge-large-objects.ts';
import { columnKey, isRetyping, mergeSchema, NO_STEP, ownedIn, type SchemaStep } from './merge-schema.ts';
import { TableMerge, VIOLATIONS } from './merge-table.ts';
import { checkRetyped, NO_CAST } from './retyped-columns.ts';
import { isSameSchema } from './same-schema.ts';
import { pairTables, type Side, type TablePair } from './table-pairs.ts';
import { AS_TEXT, type Column, readSequences, readTables, type Table } from './tables.ts';
import { FUNCTION_REFUSED, type MergeRole, OWN_PATH, type UsersRights } from './users-rights.ts';

const CHANGES_MAX = 500_000;
/** No trigger fires, an event trigger neither. */
const AS_REPLICA = 'SET LOCAL session_replication_role = replica';
const WAITING = `SET LOCAL lock_timeout = '10s'`;
/** Of two that wait for each other it is the merge that gives way: it looks first. */
const GIVING_WAY = 'SET LOCAL deadlock_timeout = 10';
const MERGING = `BEGIN ISOLATION LEVEL READ COMMITTED; ${AS_REPLICA}; ${WAITING}; ${GIVING_WAY}; SET LOCAL check_function_bodies = off; ${COMPARING}`;
/** Some rows of a table are found by its index, whatever its statistics say. */
const BY_INDEX = 'SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off';
const BY_ANY_WAY = 'SET LOCAL enable_hashjoin TO DEFAULT; SET LOCAL enable_mergejoin TO DEFAULT';
const NO_TABLE = 'the table is gone here, and its rows have changed in the other';
const NEW_TABLE =
  'the table is new in the other, and rows come without their schema: merge the branch, or make it here';
const OTHER_KEY = 'it has another key here: give both the same first';
/** lock_not_available, deadlock_detected */
export const WAITED_IN_VAIN: ReadonlySet<string> = new Set(['55P03', '40P01']);
const UNDEFINED_OBJECT = '42704';
/** data_exception */
const IS_UNFIT = /^22/;
const OF_SCHEMA: ReadonlySet<string> = new Set(['schema', 'cast', 'column_missing']);
const BY_HAND = 'change the type here first, with a USING that fits';

export interface MergedSides {
  readonly base: Client;
  readonly theirs: Client;
  readonly ours: Client;
}

export interface OpenMerge {
  readonly outcome: MergeOutcome;
  /** `SchemaStep.emptyViews` */
  readonly emptyViews: readonly string[];
  /** The last before the commit: no rollback takes a sequence back. */
  complete(): Promise<void>;
}

export function mergeRows(
  { base, theirs, ours }: MergedSides,
  merge: RowMerge,
  rights: UsersRights | undefined,
): Promise<OpenMerge> {
  return new Merger(base, theirs, ours, merge, rights).run();
}

class Merger {
  readonly #base: Client;
  readonly #theirs: Client;
  readonly #ours: Client;
  readonly #merge: RowMerge;
  readonly #rights: UsersRights | undefined;
  /** Of ours. */
  #role: MergeRole | undefined;
  readonly #tables: MergedTable[] = [];
  readonly #written: WrittenTable[] = [];
  readonly #conflicts: Conflicts;
  #renames: Pick<AlignedNames, 'statements' | 'reverse'> = { statements: [], reverse: [] };
  #partitions: AlignedPartitions = { detached: [], attaching: [] };
  #step: SchemaStep = NO_STEP;
  /** Columns whose values are compared as each side has them. */
  #withoutCast: ReadonlySet<string> = new Set();
  #changeCount = 0;

  constructor(base: Client, theirs: Client, ours: Client, merge: RowMerge, rights: UsersRights | undefined) {
    this.#base = base;
    this.#theirs = theirs;
    this.#ours = ours;
    this.#merge = merge;
    this.#rights = rights;
    this.#conflicts = new Conflicts(
      merge.settled,
      merge.prefer,
      merge.isOneOfSeveral === true ? merge.database : undefined,
    );
  }

  async run(): Promise<OpenMerge> {
    const [base, theirs] = await Promise.all([
      readDatabase(this.#base, 'read write'),
      readDatabase(this.#theirs, 'read write'),
      this.#ours.query(MERGING),
    ]);
    if (base.encoding === 'SQL_ASCII') {
      throw new StrataError('bad-request', 'its text has no encoding (SQL_ASCII), so that its rows cannot be merged');
    }
    await Promise.all([this.#base.query(AS_REPLICA), this.#theirs.query(AS_REPLICA)]);
    const clients = [this.#base, this.#theirs, this.#ours];
    const roles = await Promise.all(clients.map(async (client) => this.#rights?.forAll(client)));
    this.#role = roles[2];
    const [tablesBefore, tablesAfter] = await this.#mergeSchema([base.oid, theirs.oid], roles);
    const after = [...this.#step.after, ...this.#partitions.attaching];
    if (this.#step.alone.length > 0 && this.#isClean) {
      await Promise.all(clients.map((client) => client.query('ROLLBACK')));
      return this.#runAlone(this.#step.alone);
    }
    if (this.#isClean) await this.#execute(this.#step.before, true);
    if (this.#isClean) {
      await this.#ours.query(BY_INDEX);
      await this.#mergeTables(tablesBefore, tablesAfter, [base.oid, theirs.oid]);
      if (this.#merge.pick === undefined) await this.#mergeLargeObjects([base.oid, theirs.oid]);
      await this.#ours.query(BY_ANY_WAY);
      if (this.#isClean) await this.#execute(after, false);
      // So that all is told at once.
      if (this.#conflicts.all.every(({ kind }) => !OF_SCHEMA.has(kind))) {
        await findBroken(this.#ours, this.#written, this.#role, this.#conflicts);
      }
      if (this.#isClean) await this.#role?.actForAll();
    }
    const outcome = {
      statements: [...this.#renames.statements, ...this.#partitions.detached, ...this.#step.before, ...after],
      tables: this.#tables,
      conflicts: this.#conflicts.all,
      notes: [...this.#step.notes, ...this.#conflicts.notes],
    };
    return { outcome, emptyViews: this.#step.emptyViews, complete: () => this.#complete() };
  }

  async #complete(): Promise<void> {
    if (this.#merge.pick === undefined) await this.#mergeSequences();
    await this.#role?.takeBack();
  }

  /** New roles and labels of enums, which harm nobody when the merge stops after all; then everything from the beginning. They are written for the names that things get. */
  async #runAlone(statements: readonly string[]): Promise<OpenMerge> {
    const { statements: renames, reverse } = this.#renames;
    for (const statement of statements) {
      const all = ['BEGIN', AS_REPLICA, WAITING, ...renames, statement, ...reverse, 'COMMIT'];
      try {
        await this.#ours.query(all.join('; '));
      } catch (error) {
        await this.#ours.query('ROLLBACK');
        const message = `${(error as Error).message}: do what this is to do here by hand first: ${statement}`;
        this.#conflicts.add({ kind: 'schema', schema: '', table: '', message });
        const outcome = { statements: [], tables: [], conflicts: this.#conflicts.all, notes: [] };
        return { outcome, emptyViews: [], complete: async () => {} };
      }
    }
    const open = await new Merger(this.#base, this.#theirs, this.#ours, this.#merge, this.#rights).run();
    const all = open.outcome.statements.toSpliced(renames.length, 0, ...statements);
    const notes = [...new Set([...this.#step.notes, ...open.outcome.notes])];
    return { ...open, outcome: { ...open.outcome, statements: all, notes } };
  }

  get #isClean(): boolean {
    return this.#conflicts.all.length === 0;
  }

  /** Says what is to be done, and gives the tables of the base and of theirs. */
  async #mergeSchema(
    databaseOids: readonly [number, number],
    roles: readonly (MergeRole | undefined)[],
  ): Promise<readonly [readonly Table[], readonly Table[]]> {
    const sides = { base: this.#base, theirs: this.#theirs, ours: this.#ours };
    const { comparison, isTargetOfBase, counterparts } = this.#merge;
    const isPicked = this.#merge.pick !== undefined;
    // Before names are aligned, which changes both.
    const written = writtenFiles(comparison, databaseOids);
    const isSame =
      isPicked || (comparison.isBase && (await isSameSchema([this.#base, this.#theirs], written, this.#rights)));
    const lineage = {
      isBaseOfTheirs: comparison.isBase,
      isBaseOfOurs: isTargetOfBase,
      counterparts,
      keepsOurs: isPicked,
    };
    const { conflicts, ...renames } = await alignNames(sides, lineage);
    this.#renames = renames;
    for (const conflict of conflicts) this.#conflicts.add(conflict);
    if (this.#isClean && !isPicked) this.#partitions = await alignPartitions(sides, roles);
    // What users have put there cannot change what comes from there.
    await Promise.all([this.#base, this.#theirs].map((client) => client.query('SET TRANSACTION READ ONLY')));
    const tables = await Promise.all([readTables(this.#base), readTables(this.#theirs)]);
    if (this.#isClean && !isSame) {
      this.#step = await mergeSchema(
        { ...sides, rights: this.#rights, role: this.#role, tables: tables[1] },
        this.#conflicts,
      );
    }
    if (this.#isClean) {
      const options = { ...comparison, databaseOids };
      const pairs = pairTables(...tables, options).pairs.filter(
        ({ table }) => this.#merge.pick?.some((each) => isNamed(table, each.table)) !== false,
      );
      const retyped = { ...sides, role: this.#role, comparison: options, isTargetOfBase };
      this.#withoutCast = await checkRetyped(retyped, pairs, this.#conflicts);
    }
    return tables;
  }

  /** Each by itself, so that each that cannot be done is told. */
  async #execute(statements: readonly string[], isFirstLast: boolean): Promise<void> {
    await this.#role?.actForAllAlone();
    for (const statement of statements) {
      let error = await this.#refusalOf(statement);
      const owned = error?.code === FUNCTION_REFUSED ? ownedIn(statement) : undefined;
      if (owned !== undefined) {
        await this.#role?.actAsOwnerOf(owned);
        error = await this.#refusalOf(statement);
        await this.#role?.actForAllAlone();
      }
      if (error === undefined) continue;
      const about = ownedIn(statement);
      const { code = '', message, detail, schema = about?.schema ?? '', table = about?.name ?? '' } = error;
      const kind = VIOLATIONS[code] ?? (NO_CAST.test(code) && isRetyping(statement) ? 'cast' : 'schema');
      const told = [message, detail ?? [], kind === 'cast' ? BY_HAND : [], statement].flat().join(': ');
      // After a conflict, something that is missing is its consequence.
      if (code !== UNDEFINED_OBJECT || this.#isClean) {
        this.#conflicts.add({ kind, schema, table, message: told });
      }
      if (isFirstLast) break;
    }
    await this.#role?.actForAll();
  }

  /** Undefined: it is done. */
  async #refusalOf(statement: string): Promise<DatabaseError | undefined> {
    await this.#ours.query('SAVEPOINT changing');
    try {
      await this.#ours.query(this.#step.withSecrets.get(statement) ?? statement);
      await this.#ours.query('RELEASE changing');
      return undefined;
    } catch (error) {
      if (WAITED_IN_VAIN.has((error as DatabaseError).code ?? '')) throw error;
      await this.#ours.query('ROLLBACK TO changing; RELEASE changing');
      return error as DatabaseError;
    }
  }

  async #mergeTables(
    before: readonly Table[],
    after: readonly Table[],
    databaseOids: readonly [number, number],
  ): Promise<void> {
    const targets = new Map(
      (await readTables(this.#ours)).map((table) => [quoteName(table.schema, table.name), table]),
    );
    const targetOf = ({ schema, name }: Table): Table | undefined => targets.get(quoteName(schema, name));
    const columnIn = (table: Table, column: string): Column | undefined =>
      this.#withoutCast.has(columnKey(table.schema, table.name, column))
        ? undefined
        : targetOf(table)?.columns.find(({ name }) => name === column);
    const { pairs } = pairTables(before, after, { ...this.#merge.comparison, databaseOids, columnIn });
    const { pick } = this.#merge;
    const missing = pick?.find(({ table }) => !pairs.some((pair) => isNamed(pair.table, table)));
    if (missing !== undefined) throw new StrataError('not-found', `there is no table ${JSON.stringify(missing.table)}`);
    const all = [this.#base, this.#theirs, this.#ours];
    await Promise.all(all.map((client) => client.query('SAVEPOINT tables')));
    for (const pair of pairs) {
      const picked = pick?.filter(({ table }) => isNamed(pair.table, table));
      if (picked?.length === 0) continue;
      const keys = await this.#keysOf(pair, picked);
      if (pair.before.parts.length + pair.after.parts.length === 0) continue;
      if (this.#rights !== undefined) {
        await Promise.all([this.#base, this.#theirs].map((client) => client.query(OWN_PATH)));
      }
      try {
        await this.#mergeTable(pair, targetOf(pair.afterTable), keys);
      } catch (error) {
        if (!IS_UNFIT.test((error as DatabaseError).code ?? '')) throw error;
        await Promise.all(all.map((client) => client.query('ROLLBACK TO tables')));
        const { schema, name } = pair.table;
        const message = `values of the other do not fit the types here: ${(error as Error).message}`;
        this.#conflicts.add({ kind: 'cast', schema, table: name, message });
        return;
      }
    }
    await Promise.all(all.map((client) => client.query('RELEASE tables')));
    await this.#role?.actForAll();
  }

  /** `keys`: of the rows that are wanted; undefined: all. */
  async #mergeTable(pair: TablePair, target: Table | undefined, keys: ReadonlySet<string> | undefined): Promise<void> {
    const { table } = pair;
    let merging: TableMerge | undefined;
    const keyAt = table.key.map((name) => table.columns.indexOf(name));
    const isWhole = table.columns.every((name) => target?.columns.some((column) => column.name === name));
    const isCounted = this.#merge.hasPartlyCome === true && keyAt.length === 0 && isWhole && target !== undefined;
    const come = isCounted ? new AlreadyCome(this.#base, this.#ours, pair, target) : undefined;
    for await (const changes of compareRows(this.#base, this.#theirs, pair)) {
      const wanted = changes.filter(
        (change) => keys?.has(JSON.stringify(keyAt.map((at) => oldestOf(change)[at]))) !== false,
      );
      if (wanted.length === 0) continue;
      if (target === undefined || !isKeyThere(pair, target)) {
        const isNew = pair.beforeTable === undefined;
        const message = target !== undefined ? OTHER_KEY : isNew ? NEW_TABLE : NO_TABLE;
        const conflict = { kind: 'schema', schema: table.schema, table: table.name, message } as const;
        if (this.#conflicts.sideOf(conflict) !== 'ours') this.#conflicts.add(conflict, ['ours']);
        return;
      }
      await this.#role?.actAsOwnerOf(target);
      merging ??= new TableMerge(this.#ours, pair, target, this.#conflicts, {
        ...{ rules: this.#merge.rules, newColumns: this.#step.newColumns },
      });
      this.#count(wanted.length);
      const left = come === undefined ? wanted : await come.without(wanted);
      if (left.length > 0) await merging.apply(left);
    }
    if (merging === undefined) return;
    await merging.place();
    this.#tables.push(merging.counts);
    this.#written.push(merging.written);
    if (this.#merge.pick === undefined) return;
    for (const { name } of target!.columns.filter(({ bareType }) => bareType === 'oid')) {
      const why = 'large objects are not picked, and a number that comes may be that of another one here, or of none';
      this.#conflicts.notes.push(`${table.schema}.${table.name}.${name}: ${why}`);
    }
  }

  #count(changes: number): void {
    this.#changeCount += changes;
    if (this.#changeCount <= CHANGES_MAX) return;
    throw new StrataError('bad-request', `more than ${CHANGES_MAX} rows have changed: merge fewer tables at a time`);
  }

  async #mergeLargeObjects(databaseOids: readonly [number, number]): Promise<void> {
    const sides = { base: this.#base, theirs: this.#theirs, ours: this.#ours };
    const comparison = { ...this.#merge.comparison, databaseOids };
    const merge = () => mergeLargeObjects(sides, comparison, this.#conflicts, (changes) => this.#count(changes));
    const counts = await (this.#rights === undefined ? merge() : this.#rights.asPlatform(Object.values(sides), merge));
    if (counts.inserted + counts.updated + counts.deleted > 0) this.#tables.push(counts);
  }

  /** As JSON, in the words of the rows; undefined: all rows are wanted. */
  async #keysOf(pair: TablePair, picked: readonly PickedRows[] | undefined): Promise<Set<string> | undefined> {
    if (picked === undefined || picked.some(({ keys, where }) => keys === undefined && where === undefined)) {
      return undefined;
    }
    const { name, key } = pair.table;
    const is = key.length === 0 ? 'none' : `(${key.join(', ')})`;
    const found = new Set<string>();
    for (const where of picked.flatMap((each) => each.where ?? [])) {
      if (key.length === 0)
        throw new StrataError('bad-request', `${name} has no key: its rows are picked all together`);
      for (const row of await findKeys(this.#theirs, pair.afterTable, pair.after, where)) found.add(row);
      for (const row of await findKeys(this.#base, pair.beforeTable, pair.before, where)) found.add(row);
    }
    for (const values of picked.flatMap((each) => each.keys ?? [])) {
      const told = JSON.stringify(values);
      if (values.length !== key.length || key.length === 0) {
        throw new StrataError('bad-request', `${told} is no key of a row of ${name}: its key is ${is}`);
      }
      const row =
        (await findKey(this.#theirs, pair.afterTable, pair.after, values)) ??
        (await findKey(this.#base, pair.beforeTable, pair.before, values));
      if (row === undefined) throw new StrataError('not-found', `${name} has no row with ${is} = ${told}`);
      found.add(JSON.stringify(row));
    }
    return found;
  }

  /** The one that is further goes on, in the direction in which it counts. With ids apart each does, where there is room for that. */
  async #mergeSequences(): Promise<void> {
    const { sequenceSteps: steps } = this.#merge;
    const here = new Set((await readSequences(this.#ours)).map((each) => quoteName(each.schema, each.name)));
    for (const { schema, name, before, after } of await changedSequences(this.#base, this.#theirs)) {
      const sequence = quoteName(schema, name);
      if (!here.has(sequence)) continue;
      const isApart =
        steps === undefined || before === undefined
          ? 'false'
          : `(s.last_value + ${Math.abs(steps)} * ${STEP} BETWEEN seqmin AND seqmax)`;
      const further = `${after.lastValue} + ${before === undefined ? (steps ?? 0) : 0} * ${STEP}`;
      await this.#ours.query(
        `SELECT setval(${escapeLiteral(sequence)}, (CASE WHEN ${further} BETWEEN seqmin AND seqmax THEN ${further} ELSE ${after.lastValue} END)::bigint, ${after.isCalled})
         FROM ${sequence} AS s, pg_sequence
         WHERE seqrelid = ${escapeLiteral(sequence)}::regclass AND NOT seqcycle AND NOT ${isApart}
           AND (CASE WHEN seqincrement > 0 THEN s.last_value < ${after.lastValue} ELSE s.last_value > ${after.lastValue} END
             OR (s.last_value = ${after.lastValue} AND NOT s.is_called))`,
      );
    }
  }
}

/** Of a database, as it is on both sides; undefined: nobody knows. */
function writtenFiles(
  { changed }: RowMerge['comparison'],
  [before, after]: readonly [number, number],
): readonly string[] | undefined {
  if (typeof changed === 'string' || before !== after) return undefined;
  const prefix = fileKey(before, '');
  return [...changed.files].filter((file) => file.startsWith(prefix)).map((file) => file.slice(prefix.length));
}

function oldestOf(change: RowChange): Cells {
  return change.kind === 'insert' ? change.after : change.before;
}

/** Of the rows for which the condition is true, as JSON. */
async function findKeys(
  client: Client,
  table: Table | undefined,
  { key, read }: Side,
  where: string,
): Promise<string[]> {
  if (table === undefined) return [];
  const columns = key.map((name) => read?.get(name) ?? name).join(', ');
  // Extended: whatever it is, it is one statement.
  const extended = { rowMode: 'array', types: AS_TEXT, queryMode: 'extended' } as const;
  const text = `SELECT ${columns} FROM ${ownRows(table)} WHERE (${where}\n) LIMIT ${CHANGES_MAX}`;
  try {
    const { rows } = await client.query<(string | null)[]>({ text, ...extended });
    if (rows.length < CHANGES_MAX) return rows.map((row) => JSON.stringify(row));
  } catch (error) {
    throw new StrataError('bad-request', `${JSON.stringify(where)}: ${(error as Error).message}`);
  }
  throw new StrataError('bad-request', `${where} is true for ${CHANGES_MAX} rows or more of ${table.name}: pick fewer`);
}

async function findKey(
  client: Client,
  table: Table | undefined,
  { key, read }: Side,
  values: readonly string[],
): Promise<Cells | undefined> {
  if (table === undefined) return undefined;
  const text = `SELECT ${key.map((name) => read?.get(name) ?? name).join(', ')} FROM ${ownRows(table)}
    WHERE (${key.join(', ')}) = (${values.map(literal).join(', ')})`;
  try {
    return (await client.query<(string | null)[]>({ text, rowMode: 'array', types: AS_TEXT })).rows[0];
  } catch (error) {
    if (!IS_UNFIT.test((error as DatabaseError).code ?? '')) throw error;
    throw new StrataError(
      'bad-request',
      `${JSON.stringify(values)} is no key of ${table.name}: ${(error as Error).message}`,
    );
  }
}

/** By which rows are found. */
function isKeyThere({ table: { key } }: TablePair, target: Table): boolean {
  return key.length === 0 || (key.length === target.key?.length && key.every((name) => target.key!.includes(name)));
}
