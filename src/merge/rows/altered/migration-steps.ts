/**
 * Tells which commits of a branch belong to its recorded migrations, and lists the writes of each table.
 *
 * A migration is the transaction that records it. If that transaction does nothing else, the migration has run before
 * it, and any commit since the previous record may be one of its steps.
 */
import { COMMIT_ITEMS_MAX } from '../../../api/history/commits.ts';
import type { SideCommit } from '../../../api/history/side-commits.ts';

/** A longer time between two commits separates two activities. */
const PAUSE_US = 2_000_000;
const BATCH_ROWS_MIN = 100;

/** Whether the merge base has a migration, or both sides have run it since, or only this side. */
export type Recorded = 'old' | 'shared' | 'own';

export interface Step {
  readonly of: Recorded;
  /**
   * - `certain`: it records the migration or changes the schema.
   * - `likely`: it is a merge that brought the record, or it writes several rows where a step is expected.
   * - `batch`: it is a step if all batches together update most rows of a table.
   * - `between`: it follows a schema change, so it is a step if it fills a new column. Otherwise it is like `near`.
   * - `near`: it is a step if it alone updates most rows of a table.
   * - `possible`: nothing tells it from the application's commits.
   */
  readonly is: 'certain' | 'likely' | 'batch' | 'between' | 'near' | 'possible';
}

/** What one commit has done to one table. */
export interface TableWrite {
  readonly xid: number;
  /** Undefined for the application's commits. */
  readonly step: Step | undefined;
  /** False if the table still had the columns of the merge base. */
  readonly isAltered: boolean;
  /** True if the commit repeats many transactions. */
  readonly isMixed: boolean;
  readonly inserted: number;
  readonly updated: number;
  readonly deleted: number;
  readonly changesOldRows: boolean;
}

export interface Records {
  /** The tables that record migrations, as `schema.name`. */
  readonly histories: readonly string[];
  /** Those that lack a record which the merge base and the other side have. */
  readonly shortened: readonly string[];
  /** The transactions that are known to belong to a migration, by their ID. */
  readonly xids: ReadonlyMap<number, Recorded>;
}

/** Returns the writes in commit order, by the last `schema.name` of their table. */
export function writesByTable(commits: readonly SideCommit[], records: Records): Map<string, TableWrite[]> {
  const steps = stepsOf(commits, records);
  const writes = new Map<string, TableWrite[]>();
  const altered = new Set<string>();
  let isAnyOmitted = false;
  for (const commit of commits) {
    const step = steps.get(commit);
    isAnyOmitted ||= commit.schemaChanges.length === COMMIT_ITEMS_MAX;
    for (const { kind, name } of commit.schemaChanges)
      altered.add(kind === 'column' ? name.replace(/\.[^.]*$/, '') : name);
    const changes = commit.schemaChanges.filter(({ kind }) => kind.endsWith('table'));
    const renames = changes.filter(({ formerName }) => formerName !== undefined);
    const moved = renames.map(({ name, formerName }) => [name, writes.get(formerName!) ?? []] as const);
    for (const { formerName } of renames) writes.delete(formerName!);
    // A table that takes the name of a dropped one may be its copy, so it keeps those writes too.
    for (const [name, earlier] of moved) writes.set(name, [...(writes.get(name) ?? []), ...earlier]);
    const replaced = changes.flatMap(({ action, name }) => (action === 'create' || action === 'alter' ? [] : name));
    const counts = new Map(commit.tables.map((each) => [`${each.schema}.${each.name}`, each]));
    for (const name of new Set([...counts.keys(), ...replaced])) {
      const { inserted = 0, updated = 0, deleted = 0 } = counts.get(name) ?? {};
      const changesOldRows = updated + deleted > 0 || replaced.includes(name);
      if (!writes.has(name)) writes.set(name, []);
      writes.get(name)!.push({
        xid: commit.xid,
        step,
        isAltered: isAnyOmitted || altered.has(name),
        isMixed: commit.madeBy !== undefined,
        inserted,
        updated,
        deleted,
        changesOldRows,
      });
    }
  }
  return writes;
}

/**
 * Returns true if only shared migrations can have made a change to a row. `writes` are all writes of the row's table,
 * and `xmin` is the row's last writer. That may be a subtransaction, whose ID follows that of its transaction.
 */
export function isMadeByShared(
  writes: readonly TableWrite[],
  xmin: number,
  change: 'insert' | 'update' | 'new column',
): boolean {
  const exact = writes.findLastIndex(({ xid }) => xid === xmin);
  const last = exact >= 0 ? exact : writes.findLastIndex(({ xid }) => ((xmin - xid) | 0) > 0);
  if (last < 0 || !isShared(writes[last]!)) return false;
  if (change === 'insert' && exact >= 0 && !writes[last]!.changesOldRows) return true;
  const isHarmless = (write: TableWrite): boolean =>
    (change !== 'insert' && !write.changesOldRows) || (change === 'new column' && !write.isAltered);
  return writes.slice(0, last).every((write) => isShared(write) || isHarmless(write));
}

export function isShared({ step }: TableWrite): boolean {
  return step?.of === 'shared' && step.is === 'certain';
}

function stepsOf(commits: readonly SideCommit[], records: Records): Map<SideCommit, Step> {
  const { histories, shortened, xids } = records;
  const steps = new Map<SideCommit, Step>();
  let since: SideCommit[] = [];
  let isOpen = false;
  for (const commit of commits) {
    const record = commit.tables.find(({ schema, name }) => histories.includes(`${schema}.${name}`));
    if (record === undefined) {
      since.push(commit);
      continue;
    }
    const isDown = record.deleted > 0 && shortened.includes(`${record.schema}.${record.name}`);
    const of = isDown ? 'own' : (xids.get(commit.xid) ?? nextAfter(commit.xid, xids));
    steps.set(commit, {
      of,
      is: ({ self: 'certain', merge: 'likely', follower: 'near' } as const)[commit.madeBy ?? 'self'],
    });
    // Prisma inserts its row before the migration, and updates it afterwards.
    const opens = record.name === '_prisma_migrations' && record.updated === 0;
    const isAlone = commit.tables.length === 1 && definitionsOf(commit, records).length === 0;
    if (isAlone && !opens && commit.madeBy !== 'merge')
      for (const [each, is] of judge(since, commit, isOpen, records)) steps.set(each, { of, is });
    [since, isOpen] = [[], opens];
  }
  return steps;
}

/** Judges the commits before a record that has its own transaction. With `isOpen`, the tool has marked their start. */
function judge(since: readonly SideCommit[], record: SideCommit, isOpen: boolean, records: Records) {
  const definitions = since.map((commit) => (commit.madeBy === undefined ? definitionsOf(commit, records) : []));
  const first = definitions.findIndex(({ length }) => length > 0);
  // A data step may clean up rows just before an index is created. The application goes on writing during the build.
  const indexTimes = since.flatMap(({ timeUs }, at) => {
    const isIndex = definitions[at]!.every(({ kind }) => kind === 'index');
    return isIndex && definitions[at]!.some(({ action }) => action === 'create') ? timeUs : [];
  });
  const firstAltering = definitions.findIndex((changes) => changes.some(({ kind }) => kind !== 'index'));
  let nearFrom = first < 0 ? since.length : first;
  while (nearFrom > 0 && (since[nearFrom] ?? record).timeUs - since[nearFrom - 1]!.timeUs <= PAUSE_US) nearFrom--;
  // A migration without a schema change may update one table row by row.
  const lastTable = since.at(-1)?.tables[0]?.name;
  const runFrom = 1 + since.findLastIndex(({ tables }) => tables.length !== 1 || tables[0]!.name !== lastTable);
  return since.map((commit, at): [SideCommit, Step['is']] => {
    const { tables, madeBy, xid } = commit;
    const [isNear, isBetween] = [at >= nearFrom, firstAltering >= 0 && at > firstAltering];
    if (madeBy !== undefined) return [commit, isNear ? 'near' : 'possible'];
    if (definitions[at]!.length > 0 || (first < 0 && records.xids.has(xid))) return [commit, 'certain'];
    const isExpected = isBetween || (first < 0 && (isOpen || (isNear && at === since.length - 1)));
    const isSetBased = tables.length === 1 && tables[0]!.inserted + tables[0]!.updated + tables[0]!.deleted > 1;
    const isCleanup =
      tables.some(({ updated, deleted }) => updated + deleted > 1) &&
      indexTimes.some((timeUs) => timeUs >= commit.timeUs && timeUs - commit.timeUs <= PAUSE_US);
    if ((isExpected || isCleanup) && isSetBased) return [commit, 'likely'];
    const isInRun = first < 0 && isNear && at >= runFrom;
    if (isInRun || tables.some(({ updated }) => updated >= BATCH_ROWS_MIN)) return [commit, 'batch'];
    return [commit, isBetween ? 'between' : isNear ? 'near' : 'possible'];
  });
}

function definitionsOf({ schemaChanges }: SideCommit, { histories }: Records): SideCommit['schemaChanges'] {
  return schemaChanges.filter(
    ({ action, kind, name }) => action !== 'truncate' && kind !== 'materialized view' && !histories.includes(name),
  );
}

/** Finds a record that a subtransaction of `xid` has written. An overwritten record counts as the next one. */
function nextAfter(xid: number, xids: Records['xids']): Recorded {
  const later = [...xids.keys()].filter((each) => ((each - xid) | 0) > 0);
  return xids.get(later.toSorted((a, b) => (a - b) | 0)[0]!) ?? 'own';
}
