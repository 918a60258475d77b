/**
 * Merges the source's changes since the base into one database of the target: first the schema, then the rows. It uses
 * one transaction and leaves it open. Each row that the source changed is compared with its current state in the
 * target, whose other rows are not read.
 *
 * The session runs with `session_replication_role = replica`. Triggers do not fire, because the source's rows already
 * include their effects, and foreign keys do not cascade. Postgres enforces all constraints except foreign keys and
 * deferrable ones, which are checked afterwards (constraints.ts).
 *
 * The base and the source are private copies. Their objects are renamed to the final names, and the changes are rolled
 * back.
 */
import { isDeepStrictEqual } from 'node:util';
import type { Client } from 'pg';
import {
  type Counterparts,
  fileKey,
  LARGE_OBJECTS,
  type MergedTable,
  type MergeEnd,
  type RowMerge,
} from '../api/row-comparison.ts';
import { StrataError } from '../base/errors.ts';
import type { MergedSides, OpenMerge } from './core/open-merge.ts';
import { literal, quoteName } from '../postgres/sql-text.ts';
import { type AlignedNames, alignNames, readNamed, type Renaming } from './diff/align-names.ts';
import { type AlignedPartitions, alignPartitions } from './schema/align-partitions.ts';
import { AS_REPLICA, isNamed, readDatabase } from './diff/compare-databases.ts';
import { conflictMessage } from './core/conflict-messages.ts';
import { Conflicts } from './core/conflicts.ts';
import { Conversions } from './rows/altered/conversions.ts';
import { MERGING, type Retry, runStatements, WAITING } from './rows/altered/run-statements.ts';
import { findViolations, findViolationsInTables } from './rows/constraints.ts';
import { counterpartsOf } from './scope/counterparts.ts';
import { findLargeObjects, type Oids } from './diff/large-objects.ts';
import { ChangeMerge, type ChangesToMerge } from './rows/merge-changes.ts';
import { addCounts, type EditedTable, findEditedRows, mergeEditedRows } from './extension-rows.ts';
import { doubtUnmergedRows } from './unmerged-relations.ts';
import { doubtsOnLostObjects } from './rows/unlinked-large-objects.ts';
import { mergeLargeObjects } from './rows/merge-large-objects.ts';
import { propertyStatements } from './schema/merge-properties.ts';
import { mergeSchema, NO_STEP } from './schema/merge-schema.ts';
import { rejectMovedPartitions } from './rows/reverted-tables.ts';
import { allowMissingValues } from './schema/restored-columns.ts';
import type { SchemaStep } from './schema/schema-step.ts';
import { commitOnAllShards, HomeShard } from './shards/home-shard.ts';
import { mergeSequences, placeSequences, readNumbered, withRestarts } from './rows/merge-sequences.ts';
import { DerivedData } from './derived/derived-data.ts';
import { hasNewLabels } from './derived/changed-definitions.ts';
import { addLabelsAndRoles, namePendingLabels } from './schema/pending-labels.ts';
import { hasOldFile, withColumnsBack } from './core/added-column-values.ts';
import { checkRetyped, type RetypedColumns } from './rows/altered/retyped-columns.ts';
import { toolTableOf } from './rows/migration-tools.ts';
import { DataSteps } from './rowless/data-steps.ts';
import { checkScript } from './rowless/masked-literals.ts';
import { hidesValues } from './rowless/stand-ins.ts';
import type { AssumesValues } from './schema/dropped-data.ts';
import { isSameSchema } from './diff/same-schema.ts';
import { pairTables } from './diff/table-pairs.ts';
import { readCells, readTables, type Table } from './core/tables.ts';
import { asPlatformWith, type MergeRole, type UserPrivileges } from './core/user-privileges.ts';
import { RepairScript, type RepairSteps } from './repair/repair-script.ts';
import { findMergeScope, type MergeScope } from './merge-scope.ts';
import { RecordedMigrations } from './rows/altered/recorded-migrations.ts';
import { doubtDroppedInSource, doubtReplacedInSource, doubtReplacedInTarget } from './rows/altered/replaced-copies.ts';
import { checkFiredTriggers, notesOnSharedMigration } from './verify/repeated-effects.ts';
import { readUnmergedChanges, type UnmergedChanges } from './verify/unmerged-changes.ts';
import { verifySchema } from './verify/verify-schema.ts';

/** Forces nested loop joins, so that a batch of rows is looked up by index whatever the table's statistics say. */
const BY_INDEX = 'SET LOCAL enable_hashjoin = off; SET LOCAL enable_mergejoin = off';
const BY_ANY_WAY = 'SET LOCAL enable_hashjoin TO DEFAULT; SET LOCAL enable_mergejoin TO DEFAULT';
const OF_SCHEMA: ReadonlySet<string> = new Set(['schema', 'cast', 'column_missing']);
const BASE_UNSURE = {
  problem:
    'the merge base is older than some changes that both branches share, so identical changes count as one, and the ' +
    'merge does not detect that a branch has reverted such a change',
  advice: 'check the preview, and resolve with theirs if it is correct',
};
const DISCARDED_MERGE = {
  problem:
    'a restore discarded an earlier merge whose result the other branch already had, so the changes of that merge ' +
    'count as reverted',
  advice: 'repeat them in a new branch, or resolve with theirs to leave them out',
};
const DISCARDED_WRITES = {
  problem:
    'the source has writes that a restore or reset of one of its ancestors has discarded, and the merge cannot tell ' +
    "them from the source's own changes",
  advice: 'merge that ancestor into the source first, or resolve with theirs to apply those writes too',
};
const SCHEMA_ONLY =
  'the source is a schema-only branch or has masked data, so its rows are not merged, ' +
  'except in the tables of migration tools';
const FOLLOWED = 'the target follows an outside server, so the statements include no rows';
const SHARDED =
  'the target is sharded, so rows are not merged, except in the tables of migration tools: ' +
  'each dropped table or column is a conflict';

/**
 * The statements that a merge has already committed outside its main transaction (`SchemaStep.alone`), and the notes
 * about them. If the merge is retried, this object is passed to the next attempt.
 */
export interface DoneAlone {
  readonly statements: string[];
  readonly notes: string[];
}

type AskedMerge = RowMerge & Pick<MergeEnd, 'isPreview' | 'shards'> & Pick<ChangesToMerge, 'spools' | 'locksTables'>;

export function mergeRows(
  sides: MergedSides,
  merge: AskedMerge,
  rights: UserPrivileges | undefined,
  alone: DoneAlone,
): Promise<OpenMerge> {
  return new Merger(sides, merge, rights, alone).run();
}

class Merger {
  readonly #base: Client;
  readonly #theirs: Client;
  readonly #ours: Client;
  readonly #merge: AskedMerge;
  readonly #rights: UserPrivileges | undefined;
  readonly #alone: DoneAlone;
  /** The merge's temporary Postgres role, through which the session to the target also switches to a table's owner. */
  #role: MergeRole | undefined;
  readonly #conflicts: Conflicts;
  #renames: Omit<AlignedNames, 'conflicts'> = { statements: [], reverse: [], replaced: [] };
  #pendingLabels: readonly Renaming[] = [];
  #derived!: DerivedData;
  #hasNewLabels = false;
  #editedTables: readonly EditedTable[] = [];
  #partitions: AlignedPartitions = { detached: [], attaching: [], isAnyMoved: false };
  #scope: MergeScope | undefined;
  #step: SchemaStep = NO_STEP;
  #retyped: RetypedColumns = { withoutCast: new Set(), converted: new Set(), unwritten: new Map() };
  readonly #conversions = new Conversions();
  #migrations: RecordedMigrations | undefined;
  #dataSteps: DataSteps | undefined;
  #unmerged: UnmergedChanges | undefined;
  /**
   * The target's table definitions from before the merge. They show which columns only the target has
   * (`PairOptions.own`).
   */
  #own: ReadonlyMap<string, Table> = new Map();

  constructor(
    { base, theirs, ours }: MergedSides,
    merge: AskedMerge,
    rights: UserPrivileges | undefined,
    alone: DoneAlone,
  ) {
    this.#base = base;
    this.#theirs = theirs;
    this.#ours = ours;
    this.#merge = merge;
    this.#rights = rights;
    this.#alone = alone;
    this.#conflicts = new Conflicts(
      merge.settled,
      merge.prefer,
      merge.isOneOfSeveral === true ? merge.database : undefined,
      merge.revertName,
    );
  }

  async run(): Promise<OpenMerge> {
    const timeZone = (await readCells(this.#ours, 'SHOW TimeZone'))[0]![0]!;
    const [base, theirs] = await Promise.all([
      readDatabase(this.#base, 'read write'),
      readDatabase(this.#theirs, 'read write'),
      this.#ours.query(MERGING),
    ]);
    if (base.encoding === 'SQL_ASCII') {
      throw new StrataError('bad-request', 'cannot merge rows because the database encoding is SQL_ASCII');
    }
    const clients = [this.#base, this.#theirs, this.#ours];
    // Use the target's time zone, so that casts, checks and views give the same results as for its clients.
    await Promise.all(
      clients.map((client) => client.query(`${AS_REPLICA}; SET LOCAL TimeZone = ${literal(timeZone)}`)),
    );
    const databaseOids = [base.oid, theirs.oid] as const;
    const sides = { base: this.#base, theirs: this.#theirs, ours: this.#ours };
    this.#scope = await findMergeScope(sides, this.#merge, databaseOids);
    const isSharded = this.#merge.shards?.database === this.#merge.database;
    const home = isSharded ? await HomeShard.begin(sides, this.#rights, this.#conflicts) : undefined;
    const roles = await Promise.all(clients.map(async (client) => this.#rights?.forAll(client)));
    this.#role = roles[2];
    if (this.#merge.withoutRows?.script !== undefined) {
      await checkScript(sides, this.#merge.withoutRows, this.#conflicts);
      return this.#withoutChanges();
    }
    const target = { client: this.#ours, role: this.#role };
    this.#derived = await DerivedData.of({ ...target, rights: this.#rights, conflicts: this.#conflicts });
    const [tablesBefore, tablesAfter] = await this.#mergeSchema(databaseOids, roles);
    const after = [...this.#step.after, ...this.#partitions.attaching];
    if (this.#step.alone.length > 0 && this.#isClean) {
      await Promise.all(clients.map((client) => client.query('ROLLBACK')));
      return this.#runAlone(this.#step.alone);
    }
    const isAll = this.#merge.pick === undefined;
    // Do as many reads as possible before the merge's first write, because its locks can block clients from then on.
    const hasRows = isAll && this.#merge.isSchemaOnly !== true;
    const objects = hasRows && this.#isClean ? await this.#findLargeObjects(databaseOids) : undefined;
    const readCounterparts = await this.#counterpartsReader();
    const known = this.#step.before.length + after.length === 0 ? await readCounterparts?.() : undefined;
    // A revert of only some tables advances sequences too, because TRUNCATE can have restarted them.
    const hasSequences = isAll || this.#merge.isUndo === true;
    const numbered =
      hasSequences && this.#isClean
        ? await readNumbered(
            sides,
            tablesBefore,
            [...this.#step.before, ...after],
            this.#refilled(tablesBefore, tablesAfter),
          )
        : undefined;
    if (numbered !== undefined)
      this.#step = { ...this.#step, before: await withRestarts(sides, numbered, this.#step.before) };
    if (this.#isClean) await home?.beforeStatements(this.#statements(after), this.#merge.shards!.homeBuckets);
    if (this.#isClean) await this.#execute(this.#step.before, true);
    this.#step = { ...this.#step, before: this.#conversions.executed(this.#step.before) };
    const mayBeStale = this.#hasNewLabels || this.#statements([]).length > 0;
    if (this.#isClean && mayBeStale) await this.#derived.invalidate(this.#hasNewLabels);
    after.unshift(...this.#conversions.restoring);
    if (numbered !== undefined && this.#isClean && [...this.#merge.rules.values()].includes('renumber')) {
      await placeSequences(sides, numbered, this.#merge.sequenceSteps, this.#role);
    }
    const { spools, locksTables } = this.#merge;
    const repair = this.#merge.writeScript && new RepairScript(this.#ours, spools);
    const rows = new ChangeMerge({
      ...{ sides, merge: this.#merge, conflicts: this.#conflicts, timeZone },
      ...{ role: this.#role, newColumns: this.#step.newColumns, retyped: this.#retyped, own: this.#own },
      ...{ conversions: this.#conversions, migrations: this.#migrations!, spools, repair, locksTables },
    });
    if (this.#isClean) {
      const edited = await mergeEditedRows(this.#ours, this.#editedTables, this.#role, this.#conflicts);
      await this.#ours.query(BY_INDEX);
      await rows.run(tablesBefore, tablesAfter, databaseOids);
      addCounts(rows.tables, edited);
      if (objects !== undefined) await this.#mergeLargeObjects(rows, objects);
      await this.#ours.query(BY_ANY_WAY);
      await this.#executeAfterRows(after, rows.tables);
      const done = [...this.#step.before, ...after];
      const mayLackProperties = this.#isClean && !this.#isVerified(after);
      const last = mayLackProperties ? await propertyStatements(this.#ours, this.#step.properties, done) : [];
      if (last.length > 0) await this.#execute(last, false);
      after.push(...last);
      // Check the constraints even if some rows already have conflicts, so that the merge reports all conflicts at
      // once.
      if (this.#conflicts.all.every(({ kind }) => !OF_SCHEMA.has(kind))) {
        await findViolations(this.#ours, rows.written, this.#role, this.#conflicts);
      }
      if (this.#isClean)
        await findViolationsInTables(target, [...edited, ...this.#derived.repairedTables], this.#conflicts);
      if (this.#isClean) await this.#role?.actAsMergeRole();
      if (this.#isClean && !this.#isVerified(after)) {
        await verifySchema(target, this.#step, this.#partitions.attaching, this.#conflicts);
      }
    }
    const written = { ...this.#merge.comparison, databaseOids };
    const sequences =
      numbered !== undefined && this.#isClean
        ? await mergeSequences(sides, written, numbered, this.#merge, this.#role)
        : undefined;
    const statements = this.#statements(after);
    const unmerged = this.#isClean
      ? await this.#unmerged?.notesAfter(statements, this.#conflicts)
      : this.#unmerged?.notesAfterConflict;
    if (this.#merge.isBaseUnsure === true) this.#conflicts.doubt({ schema: '', table: '', ...BASE_UNSURE });
    if (this.#merge.hasDiscardedMerge === true && isAll)
      this.#conflicts.doubt({ schema: '', table: '', ...DISCARDED_MERGE });
    if (this.#merge.bringsDiscarded === true) this.#conflicts.doubt({ schema: '', table: '', ...DISCARDED_WRITES });
    doubtReplacedInTarget(this.#renames.replaced, rows, this.#conflicts);
    if (this.#isClean) await checkFiredTriggers(this.#ours, rows, this.#conflicts);
    this.#conflicts.raiseDoubts();
    const published = this.#isClean ? await home?.publish(statements, rows.tables, sequences?.changed) : undefined;
    const outcome = {
      statements: [...statements, ...(home?.declarations ?? [])],
      ...{ tables: rows.tables, remaining: rows.remaining, remembered: rows.remembered },
      counterparts: this.#isClean ? (known ?? (await readCounterparts?.())) : undefined,
      ...{ conflicts: this.#conflicts.all, settledIds: [...this.#conflicts.settledIds] },
      resolved: this.#conflicts.resolved(),
      ...(this.#dataSteps && { warnings: this.#dataSteps.warnings }),
      ...(this.#merge.isReviewed && { overwritten: this.#conflicts.overwritten(), sequences: sequences?.changed }),
      notes: [
        ...new Set([...this.#alone.notes, ...this.#step.notes]),
        ...(unmerged ?? []),
        ...(this.#merge.isSchemaOnly === true
          ? [this.#merge.shards ? SHARDED : this.#merge.isTargetOfBase ? FOLLOWED : SCHEMA_ONLY]
          : []),
        ...this.#conflicts.notes,
        ...(isAll ? notesOnSharedMigration(tablesBefore, tablesAfter, this.#own, this.#conflicts.notes) : []),
        ...(sequences?.notes ?? []),
      ],
    };
    return {
      outcome,
      repairNotes: this.#derived.repairNotes,
      idleRules: rows.idleRules,
      emptyViews: this.#step.emptyViews,
      staleRelations: this.#derived.staleRelations,
      shardChange: published && { ...published, ...this.#repeatedOnShards(after), timeZone },
      complete: () => this.#complete(sequences?.statements ?? []),
      script:
        repair &&
        ((views, warnings) => {
          const steps = { timeZone, after, sequences: sequences?.statements ?? [] };
          return repair.finish({ ...steps, ...this.#repairSteps(rows.tables) }, views, warnings);
        }),
    };
  }

  /**
   * Returns the truncated or dropped tables that a repair script fills again. The logical method copies the values of
   * sequences apart from the commits, so the states around a commit may not show that it restarted a sequence.
   */
  #refilled(before: readonly Table[], after: readonly Table[]): Table[] {
    const { writeScript, pick } = this.#merge;
    if (writeScript === undefined) return [];
    const byOid = new Map(before.map((table) => [table.oid, table]));
    const isPicked = (table: Table) => pick?.some((each) => isNamed(table, each.table)) !== false;
    return after.filter((table) => isPicked(table) && !hasOldFile(byOid.get(table.oid), table));
  }

  #repairSteps(tables: readonly MergedTable[]): Pick<RepairSteps, 'before' | 'obstacle'> {
    const { statements, repairedTables } = this.#derived;
    const obstacles = {
      'creates roles or enum labels': this.#alone.statements.length > 0,
      'restores passwords': this.#step.withSecrets.size > 0,
      'rebuilds indexes or generated columns': statements.length + repairedTables.length > 0,
      'changes the rows of an extension': this.#editedTables.length > 0,
      'changes large objects': tables.some(({ schema }) => schema === LARGE_OBJECTS.schema),
    };
    const before = [...this.#allRenames, ...this.#partitions.detached, ...this.#step.before];
    return { before, obstacle: Object.entries(obstacles).find(([, isMet]) => isMet)?.[0] };
  }

  #repeatedOnShards(after: readonly string[]) {
    const { database, isOneOfSeveral = false, settled, prefer } = this.#merge;
    const before = [...this.#allRenames, ...this.#partitions.detached, ...this.#step.before];
    const change = { kind: 'schema', before, after, hasNewLabels: this.#hasNewLabels } as const;
    return { ...change, database, isOneOfSeveral, settled, prefer };
  }

  get #allRenames(): string[] {
    return [...this.#renames.statements, ...this.#pendingLabels.map(({ statement }) => statement)];
  }

  #statements(after: readonly string[]): string[] {
    const { detached } = this.#partitions;
    const first = [...this.#renames.statements, ...this.#alone.statements, ...detached];
    return [...first, ...this.#step.before, ...after, ...this.#derived.statements];
  }

  /**
   * Runs the schema statements that come after the rows are merged. It first recreates the indexes that were dropped
   * for the row merge, because the statements need them. Afterwards it rebuilds any indexes and generated columns that
   * the statements made stale.
   */
  async #executeAfterRows(statements: readonly string[], tables: readonly MergedTable[]): Promise<void> {
    if (this.#isClean) await this.#derived.rebuild(tables);
    if (this.#isClean) await this.#execute(statements, false);
    if (statements.length > 0 && this.#isClean) await this.#derived.invalidate();
    if (statements.length > 0 && this.#isClean) await this.#derived.rebuild();
    if (this.#derived.statements.length > 0) await this.#scope?.refresh();
  }

  /**
   * Returns true if schema verification can be skipped. That is so if a trial merge into a copy of the target has run
   * exactly the same statements, and produced the expected schema.
   */
  #isVerified(after: readonly string[]): boolean {
    return isDeepStrictEqual(this.#statements(after), this.#merge.verifiedStatements);
  }

  async #complete(sequences: readonly string[]): Promise<void> {
    if (sequences.length > 0) await this.#ours.query(sequences.join('; '));
    await this.#role?.prepareCommit();
  }

  /**
   * Creates new roles and enum labels in a separate transaction, commits it, and then restarts the merge. If the merge
   * later fails, the roles and labels remain, which is harmless.
   *
   * `statements` use the names that objects have after the merge. The transaction therefore applies the merge's renames
   * first, and reverts them before it commits.
   */
  async #runAlone(statements: readonly string[]): Promise<OpenMerge> {
    const { shards, database } = this.#merge;
    const renames = this.#allRenames;
    const reverse = [...this.#pendingLabels.map(({ reverse }) => reverse), ...this.#renames.reverse];
    this.#alone.notes.push(...this.#step.notes);
    let running = statements[0]!;
    try {
      const change = { kind: 'labels and roles', renames, statements, reverse } as const;
      const run = () => addLabelsAndRoles(this.#ours, change, (statement) => (running = statement));
      await this.#ours.query(['BEGIN', AS_REPLICA, WAITING].join('; '));
      if (shards === undefined) await run().then(() => this.#ours.query('COMMIT'));
      else await commitOnAllShards(this.#ours, { database, shards }, change, run);
      this.#alone.statements.push(...statements);
    } catch (error) {
      await this.#ours.query('ROLLBACK');
      const why = conflictMessage('statementFailed', (error as Error).message, running);
      this.#conflicts.add({ kind: 'schema', schema: '', table: '', ...why });
      return this.#withoutChanges();
    }
    const sides = { base: this.#base, theirs: this.#theirs, ours: this.#ours };
    return mergeRows(sides, this.#merge, this.#rights, this.#alone);
  }

  #withoutChanges(): OpenMerge {
    const outcome = { statements: [], tables: [], conflicts: this.#conflicts.all, notes: [] };
    return { outcome, emptyViews: [], staleRelations: new Map(), complete: async () => {} };
  }

  get #isClean(): boolean {
    return this.#conflicts.all.length === 0;
  }

  /** Plans the schema changes, and returns the tables of the base and of the source. */
  async #mergeSchema(
    databaseOids: readonly [number, number],
    roles: readonly (MergeRole | undefined)[],
  ): Promise<readonly [readonly Table[], readonly Table[]]> {
    const sides = { base: this.#base, theirs: this.#theirs, ours: this.#ours };
    const { comparison, isTargetOfBase, counterparts, withoutRows: terms } = this.#merge;
    const options = { ...comparison, databaseOids };
    const isPicked = this.#merge.pick !== undefined;
    // Check whether the base and the source have the same schema before renaming their objects to match, which writes
    // to the catalogs of both.
    const written = this.#scope === undefined ? writtenFiles(comparison, databaseOids) : [];
    const mayBeSame = comparison.isBase && this.#scope?.hasCatalogChanges !== true;
    const isSame = isPicked || (mayBeSame && (await isSameSchema([this.#base, this.#theirs], written, this.#rights)));
    const context = { sides, comparison: options, role: this.#role };
    this.#dataSteps = terms && (await DataSteps.begin({ ...context, terms }, isSame));
    const lineage = {
      isBaseOfTheirs: comparison.isBase,
      isBaseOfOurs: isTargetOfBase,
      counterparts,
      keepsOurs: isPicked,
    };
    const { conflicts, ...renames } = await alignNames(sides, lineage);
    this.#renames = renames;
    // Add each conflict only once, because the base, the source and the target may each report it.
    for (const conflict of conflicts) this.#conflicts.addOnce(conflict);
    if (this.#isClean && !isSame) this.#pendingLabels = await namePendingLabels(sides);
    if (this.#isClean && !isPicked) this.#partitions = await alignPartitions(sides, roles);
    if (this.#partitions.isAnyMoved) {
      // Partitions were attached or detached, so align the object names of the base, the source and the target again. A
      // detached partition no longer follows the column renames of its former parent, so its columns need their own
      // renames.
      const own = await alignNames(sides, lineage);
      this.#partitions = { ...this.#partitions, detached: [...this.#partitions.detached, ...own.statements] };
      for (const conflict of own.conflicts) this.#conflicts.addOnce(conflict);
    }
    const [before, after, own] = await Promise.all([
      readTables(this.#base),
      readTables(this.#theirs),
      readTables(this.#ours),
    ]);
    if (this.#merge.isUndo === true && this.#merge.pick !== undefined)
      rejectMovedPartitions(before, after, this.#merge.pick);
    const tables = [before, this.#merge.isUndo === true ? withColumnsBack(before, after) : after] as const;
    if (this.#isClean && !isSame) {
      this.#hasNewLabels = await hasNewLabels(sides);
      this.#editedTables = await findEditedRows(sides, tables, roles[0], this.#conflicts);
    }
    if (this.#isClean && this.#merge.isSchemaOnly !== true) {
      const asked = { written: writtenFiles(comparison, databaseOids), picked: this.#merge.pick };
      await doubtUnmergedRows({ ...asked, sides, rights: this.#rights, role: roles[0] }, this.#conflicts);
    }
    if (this.#isClean && !isSame && this.#merge.isUndo === true)
      this.#conflicts.notes.push(...(await allowMissingValues(sides, this.#role, [...tables, own])));
    // Make the base and the source read-only, so that user code cannot change the data being merged.
    await Promise.all([this.#base, this.#theirs].map((client) => client.query('SET TRANSACTION READ ONLY')));
    if (this.#isClean && !isPicked) this.#unmerged = await readUnmergedChanges(sides, this.#rights, isSame);
    this.#migrations = new RecordedMigrations({ sides, merge: this.#merge, role: this.#role });
    if (this.#isClean) await this.#migrations.read({ base: before, theirs: after, ours: own }, options);
    if (this.#isClean) await this.#dataSteps?.examine({ base: before, theirs: after, ours: own });
    if (this.#isClean && this.#merge.isSchemaOnly !== true) {
      const clients = { ...sides, role: this.#role };
      await doubtReplacedInSource(renames.replaced, clients, this.#conflicts);
      if (!isPicked) await doubtDroppedInSource({ base: before, theirs: after, ours: own }, clients, this.#conflicts);
    }
    const restoring = this.#restoring(before, after);
    if (this.#isClean && (!isSame || restoring !== undefined)) {
      const assumesValues: AssumesValues = async (table, column) =>
        this.#merge.shards !== undefined ||
        (terms !== undefined && table !== undefined && hidesValues(this.#base, terms, table, column));
      this.#step = await mergeSchema(
        {
          ...sides,
          rights: this.#rights,
          role: this.#role,
          baseTables: tables[0],
          tables: tables[1],
          assumesValues,
          restoring,
        },
        this.#conflicts,
      );
    }
    await this.#dataSteps?.report(this.#conflicts, this.#step, [...this.#allRenames, ...this.#partitions.attaching]);
    if (this.#isClean) {
      const pairs = pairTables(...tables, options).pairs.filter(({ table, afterTable }) =>
        this.#merge.isSchemaOnly === true
          ? toolTableOf(afterTable) !== undefined
          : this.#merge.pick?.some((each) => isNamed(table, each.table)) !== false,
      );
      // Fetch the changed row positions from the pageserver now, because that is slow and the merge's schema statements
      // will lock the tables.
      if (this.#step.before.length > 0)
        for (const { changed } of pairs.flatMap(({ after }) => after.parts)) await changed?.();
      const retyped = {
        ...sides,
        role: this.#role,
        comparison: options,
        isTargetOfBase,
        isUndo: this.#merge.isUndo === true,
      };
      this.#own = new Map(own.map((table) => [quoteName(table.schema, table.name), table]));
      this.#retyped = await checkRetyped(retyped, pairs, this.#own, this.#conflicts);
      // Never discard a column's values in a merge without rows, because the source's rows do not replace them.
      if (this.#merge.isSchemaOnly === true) this.#retyped = { ...this.#retyped, unwritten: new Map() };
    }
    return tables;
  }

  /** Returns the wholly selected tables of a revert that were dropped or have lost a partition, if there are any. */
  #restoring(before: readonly Table[], after: readonly Table[]): Table[] | undefined {
    const { isUndo, pick } = this.#merge;
    if (isUndo !== true || pick === undefined) return undefined;
    const namesIn = (table: Table) => [table, ...table.parts].map(({ schema, name }) => quoteName(schema, name));
    const left = new Set(before.flatMap(namesIn));
    const whole = pick.filter(({ keys, where }) => (keys ?? where) === undefined);
    const tables = after.filter(
      (table) => whole.some((each) => isNamed(table, each.table)) && namesIn(table).some((name) => !left.has(name)),
    );
    return tables.length === 0 ? undefined : tables;
  }

  /**
   * Runs the merge's schema statements one at a time, and reports each failure as a conflict. With `isFirstLast`, a
   * failed statement is first retried with the fallback type conversions, and a failure that remains ends the run.
   */
  async #execute(statements: readonly string[], isFirstLast: boolean): Promise<void> {
    const target = { client: this.#ours, role: this.#role };
    const retry: Retry = (failure, attempt) =>
      this.#conversions.retry(failure, { ...target, retyped: this.#retyped, attempt });
    const { withSecrets } = this.#step;
    await runStatements({ ...target, conflicts: this.#conflicts, withSecrets }, statements, isFirstLast && retry);
    if (statements.length > 0) await this.#scope?.refresh();
  }

  /**
   * Returns a function that reads the mapping from the source's objects to the target's. Undefined for a cherry-pick, a
   * preview or a merge with conflicts, because those do not become the next merge base.
   */
  async #counterpartsReader(): Promise<(() => Promise<Counterparts>) | undefined> {
    if (this.#merge.pick !== undefined || this.#merge.isPreview || !this.#isClean) return undefined;
    const { isAnyMoved, detached } = this.#partitions;
    const [inBase, inTheirs, inOurs] = (isAnyMoved || detached.length > 0 ? undefined : this.#renames.unchanged) ?? [];
    const readBase = async () => this.#scope?.readUnchanged(inBase ?? (await readNamed(this.#base)));
    const [theirs, complete] = await Promise.all([inTheirs ?? readNamed(this.#theirs), readBase()]);
    return async () => {
      const isAsRead = inOurs !== undefined && this.#step === NO_STEP && this.#pendingLabels.length === 0;
      const found = counterpartsOf(theirs, isAsRead ? inOurs : await readNamed(this.#ours));
      return complete?.(found) ?? found;
    };
  }

  async #findLargeObjects(databaseOids: readonly [number, number]): Promise<Oids> {
    const find = () => findLargeObjects(this.#base, this.#theirs, { ...this.#merge.comparison, databaseOids });
    return (await asPlatformWith(this.#rights, [this.#base, this.#theirs], find)).oids;
  }

  async #mergeLargeObjects(rows: ChangeMerge, oids: Oids): Promise<void> {
    const sides = { base: this.#base, theirs: this.#theirs, ours: this.#ours };
    for (const doubt of await doubtsOnLostObjects(sides, oids, rows.written, this.#role)) this.#conflicts.doubt(doubt);
    const merge = () => mergeLargeObjects(sides, oids, this.#conflicts);
    const counts = await asPlatformWith(this.#rights, Object.values(sides), merge);
    if (counts.inserted + counts.updated + counts.deleted > 0) rows.tables.push(counts);
  }
}

/**
 * Returns the names of the database's files that were written in either of the two compared branches, or undefined if
 * they are unknown.
 */
function writtenFiles(
  { changed }: RowMerge['comparison'],
  [before, after]: readonly [number, number],
): readonly string[] | undefined {
  if (typeof changed === 'string' || before !== after) return undefined;
  const prefix = fileKey(before, '');
  return [...changed.files].filter((file) => file.startsWith(prefix)).map((file) => file.slice(prefix.length));
}
