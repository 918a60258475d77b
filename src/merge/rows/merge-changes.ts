/**
 * Merges the rows of all tables into the target. Written rows stay locked until the merge ends, so slow read-only work
 * comes first. The source's changes are read ahead up to a memory limit, and the target's pages for those rows are
 * prefetched.
 */
import { DatabaseError } from 'pg';
import type {
  EarlierTable,
  MergedTable,
  MergeRule,
  RememberedTable,
  RowChange,
  RowMerge,
} from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import { tunable } from '../../base/process/tunable.ts';
import { ownRows, quoteName } from '../../postgres/sql-text.ts';
import { AlreadyMerged, isSmall } from './already-merged.ts';
import { isNamed } from '../diff/compare-databases.ts';
import { compareRows, isInKeyOrder } from '../diff/compare-rows.ts';
import { withHint } from '../core/attempt.ts';
import { Composites } from './altered/composites.ts';
import { conflictMessage, verbatimMessage } from '../core/conflict-messages.ts';
import { BOTH_SIDES, type Conflicts } from '../core/conflicts.ts';
import type { WrittenTable } from './constraints.ts';
import type { Conversions } from './altered/conversions.ts';
import { MissedRows } from './altered/missed-rows.ts';
import { missedDeletes } from './altered/replaced-copies.ts';
import { SharedKeys } from './altered/shared-keys.ts';
import { readNewNumbers, separateNewNumbers } from './altered/new-numbers.ts';
import { inKeyOrder } from './key-order.ts';
import { lockTables } from '../core/lock-tables.ts';
import type { MergedSides } from '../core/open-merge.ts';
import { heirsOf } from '../schema/dropped-data.ts';
import { columnKey } from '../schema/merge-schema.ts';
import { type MergedChange, TableMerge, TOO_LARGE } from './merge-table.ts';
import { toolTableOf } from './migration-tools.ts';
import { NO_VALUE, oldCellOf } from '../core/added-column-values.ts';
import { OWN_PATH } from '../core/owners-path.ts';
import { IS_DATA_EXCEPTION, selectPicked } from './cherry-picked-keys.ts';
import { EarlierCherryPicks, CherryPickRecorder } from './earlier-cherry-picks.ts';
import { PREFETCH_MIN, prefetchAhead, prefetchAsChanged } from '../diff/prefetch.ts';
import type { RecordedMigrations } from './altered/recorded-migrations.ts';
import { asOfNow, namesOf } from './recorded-tables.ts';
import {
  type Ids,
  NOT_FOLLOWED,
  Numbering,
  renumberedBefore,
  RenumberedKey,
  type RenumberedTable,
  renumberingNote,
  sumOfRenumbered,
} from './renumber.ts';
import type { RetypedColumns } from './altered/retyped-columns.ts';
import { mayHaveReverted, rejectRepeatedRules, withoutUnlogged } from './reverted-tables.ts';
import { unmatchedRules, ruleOf } from './rules.ts';
import { findSameRows, surrogateKeyOf } from './same-rows.ts';
import { ToolTables } from './tool-tables.ts';
import { pairTables, type ReadPart, type TablePair, withoutKey } from '../diff/table-pairs.ts';
import { inBatches, type SpoolStore } from '../core/spool.ts';
import type { RepairScript } from '../repair/repair-script.ts';
import { type Column, readTables, type Table, withKey } from '../core/tables.ts';
import type { MergeRole } from '../core/user-privileges.ts';
import { BATCH_BYTES, charactersOf, requireWhole, requireWholeChange } from '../core/wide-rows.ts';

const READ_AHEAD_CHARACTERS = 32 * 1024 * 1024;
const READ_AHEAD_ROWS = tunable('MERGE_READ_AHEAD_COUNT', 200_000);
/** The limit on the source's new rows in tables that may be renumbered. Their IDs are held in memory, and stored. */
const NEW_IDS_MAX = 500_000;
/** Finished tables may together hold this much in rows that wait for the verification pass. */
const UNVERIFIED_CHARACTERS_MAX = 16 * 1024 * 1024;
/**
 * Limits on the number and total size of the changed rows that the merge looks for in one scan of a table without a
 * key.
 */
const SCANNED_ROWS = tunable('MERGE_SCANNED_COUNT', 50_000);
const SCANNED_CHARACTERS = 8 * 1024 * 1024;
/**
 * The SQLSTATE classes of errors that user functions or merge rules cause, such as raised exceptions and missing
 * objects or privileges, or a failed connection to another server.
 */
const OF_USERS = /^(?:P0|42|2F|38|39|0A|08001|HV)/;
const NOT_RENUMBERED = 'no rows are renumbered because it is unknown which rows came from another merge';
const NOT_PAIRED = 'too many rows are new to look for those that both branches inserted under different keys';
const PICKED_UNSURE = {
  problem:
    'it is unknown which rows an earlier cherry-pick copied, so identical changes count as one, and the merge does ' +
    'not detect that a branch has reverted such a row',
  advice: 'check the preview, and resolve with theirs if it is correct',
};
const MAY_BE_COPIED = {
  problem: 'the table has no key, and both branches have identical changes, which an earlier merge may have copied',
  advice: 'resolve with theirs to apply them once',
};
const MAY_BE_MIGRATED = {
  problem: 'the table has no key, and both branches have identical changes, which their shared migration may have made',
  advice: 'use the once rule to apply them once, or resolve with theirs to apply them twice',
};
const APPLIED_TWICE =
  'the table has no key, and changes that both branches made identically are applied twice: ' +
  'use the once rule if they are the same change';
const MAY_BE_REVERTED =
  'the table has no key, and a later commit or revert has already made some of the same changes: ' +
  'resolve with ours to skip those, or individually with theirs to make them again';
const RELATION = `SELECT FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = $1 AND relname = $2`;
const NO_OBJECTS = {
  problem: 'large objects are not cherry-picked, so a copied OID may refer to another object, or to none',
  advice: 'merge the whole branch, or resolve with theirs to copy only the OIDs',
};

export interface ChangesToMerge {
  readonly sides: MergedSides;
  readonly merge: RowMerge;
  readonly conflicts: Conflicts;
  /** The time zone of the sessions to the merge's base, source and target. */
  readonly timeZone: string;
  /** The merge's temporary Postgres role, through which the session to the target also switches to a table's owner. */
  readonly role: MergeRole | undefined;
  /** The columns that the schema merge adds (`SchemaStep.newColumns`). */
  readonly newColumns: ReadonlySet<string>;
  readonly retyped: RetypedColumns;
  readonly conversions: Conversions;
  readonly migrations: RecordedMigrations;
  /**
   * The target's table definitions from before the merge. They show which columns only the target has
   * (`PairOptions.own`).
   */
  readonly own: ReadonlyMap<string, Table>;
  readonly spools: SpoolStore;
  readonly repair: RepairScript | undefined;
  /** True to lock all changed tables against writes first, so that no deadlock occurs between their rows. */
  readonly locksTables: boolean;
}

/** A group of row changes that the merge applies to one table in one step. */
interface Batch {
  readonly pair: TablePair;
  readonly merging: TableMerge;
  /** The next row changes to merge into the table. Undefined once the table has no more changes. */
  readonly changes: readonly MergedChange[] | undefined;
}

/** The rows that the merge's source inserted into one table in which row IDs may be renumbered. */
interface NewRows {
  readonly pair: TablePair;
  readonly target: Table;
  readonly column: Column;
  /** The IDs of the inserted rows, except those that a cherry-pick already copied. */
  readonly inserted: readonly string[];
  /** Maps the ID of a row in the source to the ID that an earlier merge gave that row in the target. */
  readonly ids: Map<string, string>;
  /** True if this merge has the `renumber` rule for the table. */
  readonly isRuled: boolean;
  /** True if it is unknown which of the source's inserted rows an earlier merge has already copied. */
  readonly isUnsure: boolean;
  /**
   * If true, a row that both sides inserted under different keys is merged as one row, with the target's key
   * (same-rows.ts).
   */
  readonly pairsRows: boolean;
}

export class ChangeMerge {
  readonly tables: MergedTable[] = [];
  readonly written: WrittenTable[] = [];
  readonly remembered: RememberedTable[] = [];
  /**
   * The number of rows that the merge wrote and that did not have their expected values when it read them back
   * (`MergeOutcome.remaining`).
   */
  remaining = 0;
  /** The merge rules that match nothing in this database (`OpenMerge.idleRules`). */
  idleRules: readonly string[] | undefined;
  readonly #context: ChangesToMerge;
  readonly #tools: ToolTables;
  #targets = new Map<string, Table>();
  #earlier: readonly EarlierTable[] = [];
  /** The table that is being read or written, for error messages. */
  #pair: TablePair | undefined;
  #unverifiedCharacters = 0;
  /** The files whose changed pages were prefetched for each table. That is done once, however many batches it has. */
  readonly #fetchedFiles = new Map<TablePair, readonly string[]>();

  constructor(context: ChangesToMerge) {
    this.#context = context;
    this.#tools = new ToolTables(context);
  }

  /**
   * Merges the source's row changes into the target. `before` has the table definitions of the merge base, and `after`
   * those of the source.
   */
  async run(before: readonly Table[], after: readonly Table[], databaseOids: readonly [number, number]): Promise<void> {
    const { sides, merge, conflicts, role } = this.#context;
    this.#targets = new Map(
      (await readTables(sides.ours)).map((table) => [quoteName(table.schema, table.name), table]),
    );
    const tables = { base: before, theirs: after, ours: [...this.#targets.values()] };
    this.#earlier = await asOfNow(merge.earlier ?? [], tables, sides.base);
    // Preserve the renumbered IDs of an earlier merge that took a newer state of the source than this merge does
    // (`isOfLater`). This merge sets the next merge base, and future merges ignore records from before their base. So
    // copy those IDs into this merge's record.
    for (const { side, isOfLater, oid, renumbered } of this.#earlier) {
      const target = tables.ours.find((table) => table.oid === oid);
      if (side === 'ours' && isOfLater === true)
        this.remembered.push({ oid, names: namesOf(target!), renumbered: renumbered! });
    }
    const columnIn = (table: Table, column: string): Column | undefined =>
      this.#context.retyped.withoutCast.has(columnKey(table.schema, table.name, column))
        ? undefined
        : this.#targetOf(table)?.columns.find(({ name }) => name === column);
    const options = { ...merge.comparison, databaseOids, columnIn, own: this.#context.own };
    const sharedKeys = new SharedKeys(sides, role);
    const { pairs: found } = pairTables(before, after, options);
    const compared = merge.isUndo === true ? await withoutUnlogged(sides, found, tables.ours, role, conflicts) : found;
    const pairs: TablePair[] = [];
    for (const paired of compared) {
      if (merge.isSchemaOnly === true && toolTableOf(paired.afterTable) === undefined) continue;
      const target = this.#targetOf(paired.afterTable);
      const keyed = target && merge.pick === undefined ? await sharedKeys.find(paired, target) : undefined;
      if (keyed !== undefined) this.#targets.set(quoteName(target!.schema, target!.name), keyed.ours);
      const pair = keyed === undefined ? paired : pairTables([keyed.base], [keyed.theirs], options).pairs[0]!;
      pairs.push(this.#withCommonKey(this.#context.conversions.applyTo(pair)));
    }
    const newNumbers = await readNewNumbers(sides, this.#context.newColumns, role);
    this.idleRules = unmatchedRules(merge.rules, [...before, ...after, ...this.#targets.values()]);
    await this.#checkPicked(pairs);
    if (this.#context.locksTables) await this.#lockChanged(pairs);
    const all = [sides.base, sides.theirs, sides.ours];
    await Promise.all(all.map((client) => client.query('SAVEPOINT tables')));
    try {
      const translated = await this.#tools.translate(pairs, (table) => this.#targetOf(table));
      await this.#checkMigrations(translated);
      if (!(await this.#hasOldNumbers(translated))) await this.#mergeTables(translated);
    } catch (error) {
      if (!(error instanceof DatabaseError) || this.#pair === undefined) throw error;
      const { schema, name } = this.#pair.table;
      if (OF_USERS.test(error.code ?? '')) {
        const where = error.where === undefined ? '' : ` (${error.where.split('\n').at(-1)})`;
        const reason = withHint(error, `${error.message}${where}`);
        const message = `Postgres rejected the rows of ${schema}.${name}, so nothing was merged: ${reason}`;
        throw new StrataError('conflict', message, { cause: error });
      }
      if (!IS_DATA_EXCEPTION.test(error.code ?? '')) throw error;
      await Promise.all(all.map((client) => client.query('ROLLBACK TO tables')));
      conflicts.add({ kind: 'cast', schema, table: name, ...conflictMessage('valuesDoNotFit', error.message) });
      return;
    }
    await Promise.all(all.map((client) => client.query('RELEASE tables')));
    if (conflicts.all.length === 0) await separateNewNumbers(sides, newNumbers, role);
    await sharedKeys.dropIndexes();
    await role?.actAsMergeRole();
  }

  /**
   * Chooses how to match rows if the target has no unique index on the table's key. Normally the key is removed from
   * the comparison, so rows are matched by all their cells, and an update becomes a delete and an insert.
   *
   * That would lose the values of any column that only the target has. For a table with such a column, the key is not
   * removed, and a later step reports a conflict.
   */
  #withCommonKey(pair: TablePair): TablePair {
    const target = this.#targetOf(pair.afterTable);
    if (target === undefined || pair.table.key.length === 0) return pair;
    const keyed = withKey(target, pair.table.key);
    if (keyed !== undefined) this.#targets.set(quoteName(target.schema, target.name), keyed);
    const isAllCompared = target.columns.every(({ name }) => pair.table.columns.includes(name));
    return keyed === undefined && (isAllCompared || pair.beforeTable === undefined) ? withoutKey(pair) : pair;
  }

  /** Rejects a selected name that is not that of a table. In a revert, notes the changed heirs that are left out. */
  async #checkPicked(pairs: readonly TablePair[]): Promise<void> {
    const { sides, merge, conflicts } = this.#context;
    for (const { table: name } of merge.pick ?? []) {
      if (pairs.some(({ table }) => isNamed(table, name))) continue;
      const root = pairs.find(({ afterTable }) => afterTable.parts.some((part) => isNamed(part, name)))?.table;
      if (root === undefined) throw new StrataError('not-found', `table ${JSON.stringify(name)} does not exist`);
      const next = `select ${root.schema}.${root.name}, and its rows by a condition`;
      throw new StrataError('bad-request', `table ${JSON.stringify(name)} is a partition: ${next}`);
    }
    if (merge.isUndo !== true || merge.pick === undefined) return;
    const isPicked = ({ table }: TablePair): boolean => merge.pick!.some((each) => isNamed(table, each.table));
    const others = pairs.filter((pair) => !isPicked(pair) && pair.before.parts.length + pair.after.parts.length > 0);
    for (const { afterTable: parent } of others.length === 0 ? [] : pairs.filter(isPicked)) {
      for (const { schema, name } of await heirsOf(sides.theirs, parent)) {
        if (!others.some(({ table }) => table.schema === schema && table.name === name)) continue;
        const why = `the table inherits from ${parent.schema}.${parent.name}, but is not reverted: select it too`;
        conflicts.notes.push(`${schema}.${name}: ${why}`);
      }
    }
  }

  /** Checks the recorded migrations of each side against the other side's writes. */
  async #checkMigrations(all: readonly TablePair[]): Promise<void> {
    const { sides, merge, role, migrations } = this.#context;
    if (!migrations.hasMigrated('theirs') && !migrations.hasMigrated('ours')) return;
    const pairs = all
      .filter(({ afterTable }) => toolTableOf(afterTable) === undefined)
      .filter(({ table }) => merge.pick?.some((each) => isNamed(table, each.table)) !== false);
    if (role !== undefined) await Promise.all([sides.base, sides.theirs].map((client) => client.query(OWN_PATH)));
    const missed = new MissedRows(this.#context, migrations);
    for (const pair of pairs) {
      const target = this.#targetOf(pair.afterTable);
      if (target === undefined || pair.beforeTable === undefined) continue;
      this.#pair = pair;
      // A cherry-pick does not apply the source's migrations.
      if (merge.pick === undefined || merge.isUndo === true) await missed.check('theirs', pair, target);
      await missed.check('ours', pair, target);
    }
    await missed.checkOutside([...this.#targets.values()]);
    await role?.actAsMergeRole();
  }

  async #lockChanged(pairs: readonly TablePair[]): Promise<void> {
    const { sides, merge, role } = this.#context;
    const tables = pairs
      .filter(({ before, after }) => before.parts.length + after.parts.length > 0)
      .filter(({ table }) => merge.pick?.some((each) => isNamed(table, each.table)) !== false)
      .flatMap(({ afterTable }) => this.#targetOf(afterTable) ?? []);
    await role?.actAsMergeRole();
    if (tables.length > 0)
      await lockTables(
        sides.ours,
        tables.map((table) => ownRows(table)),
        'EXCLUSIVE',
      );
  }

  async #mergeTables(pairs: readonly TablePair[]): Promise<void> {
    const { sides, merge, conflicts, role } = this.#context;
    const composites = await Composites.read(sides, pairs, conflicts);
    if (merge.comparison.isBase && merge.pick === undefined) for (const pair of pairs) composites.reportRecreated(pair);
    const numbering = await this.#renumber(pairs);
    const merged: Batch[] = [];
    let ahead: Batch[] = [];
    let [characters, rowCount] = [0, 0];
    // Write the configuration tables of extensions first, because generated columns and checks may read them.
    const turnOf = ({ afterTable }: TablePair): number => Number(afterTable.extension === null);
    for (const pair of pairs.toSorted((a, b) => turnOf(a) - turnOf(b))) {
      // Once a table's first rows are locked, reading ahead serves only to sort the others by key.
      let isStreamed = false;
      for await (const batch of this.#read(pair, numbering)) {
        if (!composites.fit(pair, batch.changes ?? [])) continue;
        ahead.push(batch);
        if (batch.changes === undefined) merged.push(batch);
        characters += charactersIn(batch.changes ?? []);
        rowCount += batch.changes?.length ?? 0;
        if (!isStreamed && characters <= READ_AHEAD_CHARACTERS && rowCount <= READ_AHEAD_ROWS) continue;
        await this.#write(ahead);
        if (conflicts.isFull) return;
        [ahead, characters, rowCount] = [[], 0, 0];
        isStreamed = isInKeyOrder(pair);
      }
    }
    await this.#write(ahead);
    if (conflicts.isFull) return;
    const places = new Map(pairs.map((pair, at) => [pair, at]));
    merged.sort((a, b) => places.get(a.pair)! - places.get(b.pair)!);
    this.tables.push(...merged.map(({ merging }) => merging.counts));
    this.written.push(...merged.map(({ merging }) => merging.written));
    if (conflicts.all.length > 0) return;
    for (const { pair, merging } of merged) {
      await role?.actAsOwnerOf(merging.written.table);
      this.#pair = pair;
      this.remaining += await merging.verify();
    }
  }

  async #write(ahead: readonly Batch[]): Promise<void> {
    const { sides, merge, conflicts, role } = this.#context;
    const tables: (readonly [last: Batch, pieces: readonly (readonly MergedChange[])[]])[] = [];
    for (const batches of Map.groupBy(ahead, ({ merging }) => merging).values()) {
      const { pair, merging } = batches[0]!;
      const { columns, key } = pair.table;
      const pieces = await inKeyOrder(
        batches.map(({ changes = [] }) => changes),
        columns.indexOf(key[0]!),
      );
      tables.push([batches.at(-1)!, pieces]);
      this.#pair = pair;
      const rowCount = pieces.reduce((sum, { length }) => sum + length, 0);
      if (rowCount < PREFETCH_MIN) continue;
      await role?.actAsOwnerOf(merging.written.table);
      const files =
        this.#fetchedFiles.get(pair) ??
        (await prefetchAsChanged(sides.ours, merging.written.table, merge.comparison.changed, rowCount));
      this.#fetchedFiles.set(pair, files);
      const isFetched = ({ part }: ReadPart) => files.some((file) => file.endsWith(`/${part.relfilenode}`));
      // Skip prefetching the target's rows by key if the pages that held those rows in the merge base were prefetched
      // above. The rows are still on the same pages in the target, unless the target has written them since.
      if (merge.isTargetOfBase && pair.before.parts.every((each) => each.changed && isFetched(each))) continue;
      for (const piece of pieces) await merging.fetchPages(piece);
    }
    for (const [{ pair, merging, changes }, pieces] of tables) {
      this.#pair = pair;
      await role?.actAsOwnerOf(merging.written.table);
      for (const piece of pieces.flatMap(inSmallBatches)) if (!conflicts.isFull) await merging.apply(piece);
      if (changes !== undefined || conflicts.isFull) continue;
      await merging.finish();
      this.#unverifiedCharacters += await merging.verifyAbove(UNVERIFIED_CHARACTERS_MAX - this.#unverifiedCharacters);
    }
  }

  async *#read(pair: TablePair, numbering: Numbering): AsyncGenerator<Batch> {
    const { sides, merge, conflicts, role, newColumns, retyped, timeZone, spools, repair } = this.#context;
    const { table } = pair;
    const picks = merge.pick?.filter((each) => isNamed(table, each.table));
    if (picks?.length === 0) return;
    const selection = await selectPicked(sides, pair, picks);
    const target = this.#targetOf(pair.afterTable);
    const hasKey = table.key.length > 0;
    const picked = target && this.#pickedBefore(pair, target);
    const withPicked = picked?.isEmpty === false;
    const subject = { schema: table.schema, table: table.name };
    if (picked?.isUnsure === true) conflicts.doubt({ ...subject, ...PICKED_UNSURE });
    const isBaseUnsure = merge.isBaseUnsure === true || picked?.isUnsure === true;
    if (!withPicked && pair.before.parts.length + pair.after.parts.length === 0) return;
    const translate = numbering.translatorOf(pair);
    const isOnce = ruleOf(merge.rules, table) === 'once';
    // A revert that adds a column to the table cannot have been applied before.
    const mayRepeat =
      merge.isUndo !== true || !table.columns.some((name) => newColumns.has(columnKey(table.schema, table.name, name)));
    let skipsEqual = isOnce || (merge.hasPartlyCome === true && mayRepeat);
    const isOfTool = this.#tools.toolOf(pair) !== undefined;
    const hasSharedMigration = !hasKey && this.#context.migrations.mayHaveShared(pair.afterTable);
    const isCounted =
      !hasKey &&
      target !== undefined &&
      (skipsEqual || hasSharedMigration || (merge.isUndo !== true && (await isSmall(sides.ours, target))));
    const come = isCounted ? new AlreadyMerged(sides, pair, target, translate) : undefined;
    let hasEqual = false;
    let merging: TableMerge | undefined;
    let pickedNow: CherryPickRecorder | undefined;
    const found = await this.#compare(pair);
    const isIdle = target !== undefined && picks === undefined && come === undefined;
    const fetched = isIdle ? prefetchAhead(sides.ours, target, pair, merge.comparison.changed) : undefined;
    // Avoid an unhandled rejection. An error of the prefetch is thrown when `fetched` is awaited.
    fetched?.catch(() => {});
    // In a table without a key, finding the rows that an earlier merge already copied takes a full scan in the base and
    // in the target. Process many changes at a time, so that fewer scans are needed. The same goes for a condition.
    const compared = come === undefined && selection?.hasQueries !== true ? found : inLargeBatches(found);
    for await (const all of withPicked ? picked.since(compared, sides.theirs) : compared) {
      const wanted = (await selection?.filter(all)) ?? all;
      await fetched;
      if (wanted.length === 0) continue;
      if (target === undefined && (await this.#areGone(pair, wanted))) continue;
      if (target === undefined || (hasKey && withKey(target, table.key) === undefined))
        return this.#refuseTable(pair, target);
      for (const change of wanted) {
        if (change.kind === 'delete') requireWhole(table, change.before, TOO_LARGE, []);
        else requireWholeChange(table, change, TOO_LARGE);
      }
      if (merging === undefined) rejectRepeatedRules(merge, target);
      if (come !== undefined) await role?.actAsOwnerOf(target);
      merging ??= new TableMerge(sides, pair, target, conflicts, {
        ...{ newColumns, converted: retyped.converted, rules: table.columns.map((name) => this.#ruleOf(pair, name)) },
        ...{ isBaseUnsure, migrations: this.#context.migrations, isUndo: merge.isUndo === true },
        countsEqualOnce: isOnce || isOfTool || isBaseUnsure || mayHaveReverted(merge, target),
        conflictAdvice: this.#tools.toolOf(pair)?.conflictAdvice,
        listedRows: merge.listedRows,
        isReviewed: merge.isReviewed === true,
        isRevert: merge.revertName !== undefined,
        ...{ spools, repair },
      });
      if (picks !== undefined) (pickedNow ??= new CherryPickRecorder(pair, target)).add(wanted);
      const unequal = (await come?.without(wanted)) ?? wanted;
      if (merge.isUndo === true && !isOnce && !hasEqual && unequal.length < wanted.length)
        skipsEqual = !this.#repeatsEqual(pair);
      hasEqual ||= unequal.length < wanted.length;
      if (skipsEqual && !isOnce && countDeletes(unequal) < countDeletes(wanted)) merging.noteSkippedDelete();
      const changes = (skipsEqual ? unequal : wanted).map((source): MergedChange => {
        const [change, isPicked] = [translate(source), picked?.has(source) === true];
        return change === source && !isPicked ? source : { ...change, source, isPicked };
      });
      yield { pair, merging, changes };
    }
    await fetched;
    if (merging === undefined) return;
    if (hasEqual && !isOnce && merge.isUndo !== true && !isBaseUnsure) {
      if (skipsEqual || hasSharedMigration)
        conflicts.doubt({ ...subject, ...(skipsEqual ? MAY_BE_COPIED : MAY_BE_MIGRATED) });
      else conflicts.notes.push(`${table.schema}.${table.name}: ${APPLIED_TWICE}`);
    }
    if (pickedNow !== undefined)
      this.remembered.push({ oid: target!.oid, names: namesOf(target!), picked: pickedNow.remembered(timeZone) });
    for (const { name, bareType } of picks === undefined ? [] : target!.columns) {
      if (bareType === 'oid') conflicts.doubt({ ...subject, column: name, ...NO_OBJECTS });
    }
    yield { pair, merging, changes: undefined };
  }

  /**
   * Asks whether a revert must repeat changes that later commits have made to a table without a key. `--theirs` does
   * not repeat them, because the table already has the earlier rows.
   */
  #repeatsEqual({ table: { schema, name } }: TablePair): boolean {
    const { conflicts } = this.#context;
    const conflict = { kind: 'count', schema, table: name, ...verbatimMessage(MAY_BE_REVERTED) } as const;
    const side = conflicts.sideOf(conflict);
    if (side === undefined) conflicts.add(conflict, BOTH_SIDES);
    return side === 'theirs' && conflicts.isResolvedIndividually(conflict);
  }

  async #compare(pair: TablePair): Promise<AsyncIterable<readonly RowChange[]>> {
    const { sides, role } = this.#context;
    this.#pair = pair;
    if (this.#tools.toolOf(pair) !== undefined) return inOneBatch(await this.#tools.changesOf(pair));
    if (role !== undefined) await Promise.all([sides.base, sides.theirs].map((client) => client.query(OWN_PATH)));
    return compareRows(sides.base, sides.theirs, pair);
  }

  #pickedBefore(pair: TablePair, target: Table): EarlierCherryPicks {
    return new EarlierCherryPicks(
      pair,
      target,
      this.#earlier,
      this.#context.timeZone,
      this.#tools.translatesKeyOf(pair),
    );
  }

  /**
   * Returns true if the source's changes can be skipped, because they only delete rows of a table that the target
   * dropped. A table that the target made unlogged or attached as a partition does not count as dropped.
   */
  async #areGone({ table }: TablePair, changes: readonly RowChange[]): Promise<boolean> {
    const { sides, conflicts } = this.#context;
    if (changes.some(({ kind }) => kind !== 'delete')) return false;
    if ((await sides.ours.query(RELATION, [table.schema, table.name])).rowCount !== 0) return false;
    conflicts.doubt(missedDeletes('ours', table));
    return true;
  }

  #refuseTable({ table, beforeTable }: TablePair, target: Table | undefined): void {
    const { conflicts } = this.#context;
    const whyMissing = beforeTable === undefined ? 'tableNewInSource' : 'tableDroppedInTarget';
    const why = conflictMessage(target === undefined ? whyMissing : 'keyDiffers');
    const conflict = { kind: 'schema', schema: table.schema, table: table.name, ...why } as const;
    if (conflicts.sideOf(conflict) !== 'ours') conflicts.add(conflict, ['ours']);
  }

  /**
   * Reads the rows that the source inserted and that may need new IDs. It covers each table whose IDs this merge or an
   * earlier one renumbers. All those tables are read before any ID is allocated with `nextval`, so that no sequence
   * advances if the merge is rejected as too large.
   */
  async #newRows(pairs: readonly TablePair[]): Promise<NewRows[]> {
    const { sides, merge, conflicts, role } = this.#context;
    const found: NewRows[] = [];
    const idsMax = merge.newIdsMax ?? NEW_IDS_MAX;
    let idCount = 0;
    for (const pair of pairs) {
      const target = this.#targetOf(pair.afterTable);
      if (target === undefined || toolTableOf(target) !== undefined) continue;
      const ruled = target.columns.find(({ name }) => this.#ruleOf(pair, name) === 'renumber');
      const surrogate = this.#mayPairRows(pair, ruled) ? await surrogateKeyOf(sides.ours, pair, target) : undefined;
      const [, column = ruled ?? surrogate, ids = new Map<string, string>()] =
        renumberedBefore(this.#earlier, 'ours', target) ?? [];
      if (column === undefined || !pair.table.columns.includes(column.name)) continue;
      if (ruled !== undefined) await new RenumberedKey(sides.ours, role, target, ruled).sequence();
      const picked = this.#pickedBefore(pair, target);
      const at = pair.table.columns.indexOf(column.name);
      const inserted: string[] = [];
      for await (const changes of picked.since(await this.#compare(pair), sides.theirs)) {
        for (const change of changes) if (change.kind === 'insert') inserted.push(change.after[at]!);
        // A cherry-pick needs all of the source's inserts too, because the selected rows may reference any of them.
        if (idCount + inserted.length > idsMax) break;
      }
      if (idCount + inserted.length > idsMax) {
        const name = `${target.schema}.${target.name}`;
        if (ruled === undefined && ids.size === 0) {
          conflicts.notes.push(`${name}: ${NOT_PAIRED}`);
          continue;
        }
        const message =
          `more than ${idsMax} rows are new in ${name} and other renumbered tables: ` +
          'change the ids of the rows in their branch, and merge without the renumber rule';
        throw new StrataError('bad-request', message);
      }
      idCount += inserted.length;
      const isUnsure = merge.isBaseUnsure === true || picked.isUnsure;
      const pairsRows = surrogate === column && !isUnsure && inserted.length > 0;
      found.push({ pair, target, column, ids, inserted, isRuled: ruled !== undefined, isUnsure, pairsRows });
    }
    return found;
  }

  /**
   * Returns true if two rows may be merged into one when the source and the target inserted them with equal values but
   * different keys. This needs the user's consent, given with `--ours`, `--theirs` or the `renumber` rule. The reason
   * is that the merged row keeps the target's key, so a later merge in the opposite direction changes the row's key in
   * the source.
   */
  #mayPairRows({ after }: TablePair, ruled: Column | undefined): boolean {
    const { prefer, pick, isUndo } = this.#context.merge;
    return (
      (prefer !== undefined || ruled !== undefined) && pick === undefined && isUndo !== true && after.parts.length > 0
    );
  }

  /**
   * Finds rows that both sides inserted with equal values, and maps each row's ID in the source to its ID in the
   * target. `keys` has the IDs that were renumbered in the tables processed so far. The source's foreign key values are
   * translated to those IDs before rows are compared.
   */
  async #sameRows({ pair, target, ids }: NewRows, keys: readonly RenumberedTable[]): Promise<Ids> {
    const { sides, role } = this.#context;
    const translate = (await Numbering.of(keys, [sides.theirs, sides.ours])).translatorOf(pair);
    const given = new Set(ids.values());
    const same = new Map<string, string>();
    await role?.actAsOwnerOf(target);
    for await (const changes of await this.#compare(pair)) {
      const rows = changes.map(translate).flatMap((change) => (change.kind === 'insert' ? [change.after] : []));
      for (const [from, to] of rows.length === 0 ? [] : await findSameRows(sides, pair, target, rows)) {
        if (ids.has(from) || same.has(from) || given.has(to)) continue;
        same.set(from, to);
        given.add(to);
      }
    }
    return same;
  }

  /**
   * Assigns the new IDs of renumbered rows for all tables before any is written, because a referencing table may be
   * written before the referenced one.
   */
  async #renumber(pairs: readonly TablePair[]): Promise<Numbering> {
    const { sides, conflicts, role } = this.#context;
    const keys: RenumberedTable[] = [];
    for (const rows of await this.#newRows(pairs)) {
      const { pair, target, column, ids, inserted, isRuled, isUnsure } = rows;
      this.#pair = pair;
      const key = new RenumberedKey(sides.ours, role, target, column);
      const name = `${target.schema}.${target.name}`;
      if (isRuled && isUnsure) conflicts.notes.push(`${name}: ${NOT_RENUMBERED}`);
      const same = rows.pairsRows ? await this.#sameRows(rows, keys) : new Map<string, string>();
      // Collect the IDs that the source's inserted rows cannot keep in the target. An ID is unavailable if a merge has
      // assigned it to another source row. With the `renumber` rule, it is also unavailable if the target already uses
      // it.
      const taken = !isRuled || isUnsure ? new Set<string>() : await key.taken(inserted);
      for (const id of [...ids.values(), ...same.values()]) taken.add(id);
      const moved = inserted.filter((id) => !ids.has(id) && !same.has(id) && taken.has(id));
      const drawn = moved.length === 0 ? [] : await key.draw(moved, new Set(inserted));
      const paired = [...same].filter(([from, to]) => from !== to);
      if (paired.length + drawn.length > 0) {
        const { number } = pair.afterTable.columns.find((each) => each.name === column.name)!;
        const source = { oid: pair.afterTable.oid, column: number };
        const renumbered = { column: column.number, source, ids: [...paired, ...drawn] };
        for (const [from, to] of renumbered.ids) ids.set(from, to);
        this.remembered.push({ oid: target.oid, names: namesOf(target), renumbered });
      }
      if (paired.length > 0) {
        const [from, to] = paired[0]!;
        const others = paired.length === 1 ? '' : `, and ${paired.length - 1} more rows were paired`;
        conflicts.notes.push(
          `${name}: source row ${from} is merged into target row ${to}, which has the same values${others}`,
        );
      }
      if (drawn.length > 0) conflicts.notes.push(`${name}: ${renumberingNote(drawn)}`);
      else if (paired.length > 0) conflicts.notes.push(`${name}: ${NOT_FOLLOWED}`);
      if (ids.size > 0) keys.push([target, column, ids]);
    }
    return Numbering.of(keys, [sides.theirs, sides.ours]);
  }

  /**
   * Reports a conflict and returns true if the target has written rows under IDs that this merge will reassign.
   *
   * IDs are reassigned if an earlier merge in the opposite direction copied rows from this merge's target and
   * renumbered the copies. This merge then gives the originals the new IDs too, and other rows take the old IDs
   * (renumber.ts). A write that the target made under an old ID would end up on the wrong row.
   */
  async #hasOldNumbers(pairs: readonly TablePair[]): Promise<boolean> {
    const { sides, merge, conflicts, role } = this.#context;
    const tables = [...this.#targets.values()].filter((table) => toolTableOf(table) === undefined);
    const keys = tables.map((table) => renumberedBefore(this.#earlier, 'theirs', table));
    const numbering = await Numbering.of(
      keys.filter((key) => key !== undefined),
      [sides.theirs, sides.ours],
    );
    let hasOld = false;
    for (const target of this.#targets.values()) {
      const columns = numbering.columnsOf(target);
      if (columns.length === 0 || merge.pick?.some(({ table }) => isNamed(target, table)) === false) continue;
      const before = pairs.find(({ afterTable }) => this.#targetOf(afterTable) === target)?.beforeTable;
      const cells = ownAndOldCells(before, this.#context.own.get(quoteName(target.schema, target.name)), target);
      await role?.actAsOwnerOf(target);
      await lockTables(sides.ours, [ownRows(target)], 'EXCLUSIVE');
      const is = await sumOfRenumbered(sides.ours, target, columns, [...cells.keys()]);
      const was = await sumOfRenumbered(sides.base, before, columns, [...cells.values()]);
      if (merge.pick === undefined && is === was) continue;
      const why = conflictMessage(merge.isUndo === true ? 'renumberedRowsWritten' : 'renumberedInSource');
      conflicts.add({ kind: 'renumbered', schema: target.schema, table: target.name, ...why });
      hasOld = true;
    }
    return hasOld;
  }

  #ruleOf({ table }: TablePair, column: string): MergeRule | undefined {
    return ruleOf(this.#context.merge.rules, table, column);
  }

  #targetOf({ schema, name }: Table): Table | undefined {
    return this.#targets.get(quoteName(schema, name));
  }
}

/**
 * Computes what a row of the merge base looks like in the target if the target never wrote it. Returns a SQL expression
 * over the base's row for each column, keyed by quoted column name. `before` is the table in the base, and `own` is the
 * table in the target before the merge. Only the columns of `own` that `target` still has are included.
 */
function ownAndOldCells(before: Table | undefined, own: Table | undefined, target: Table): ReadonlyMap<string, string> {
  const isIn = (table: Table | undefined, { name }: Column) => table?.columns.some((each) => each.name === name);
  return new Map(
    (own?.columns ?? [])
      .filter((column) => isIn(target, column))
      .map((column) => {
        const name = quoteName(column.name);
        return [name, isIn(before, column) === true ? name : (oldCellOf(before, own!, column) ?? NO_VALUE)];
      }),
  );
}

async function* inOneBatch(changes: readonly RowChange[]): AsyncGenerator<readonly RowChange[]> {
  yield changes;
}

async function* inLargeBatches(batches: AsyncIterable<readonly RowChange[]>): AsyncGenerator<readonly RowChange[]> {
  let large: RowChange[] = [];
  let characters = 0;
  for await (const batch of batches) {
    for (const change of batch) large.push(change);
    characters += charactersIn(batch);
    if (characters < SCANNED_CHARACTERS && large.length < SCANNED_ROWS) continue;
    yield large;
    [large, characters] = [[], 0];
  }
  yield large;
}

function inSmallBatches(changes: readonly MergedChange[]): MergedChange[][] {
  return [...inBatches(changes, Infinity, (change) => charactersOf(change) / BATCH_BYTES)];
}

function countDeletes(changes: readonly RowChange[]): number {
  return changes.filter(({ kind }) => kind !== 'insert').length;
}

function charactersIn(changes: readonly RowChange[]): number {
  return changes.reduce((sum, change) => sum + charactersOf(change), 0);
}
