/**
 * Tells the commits of a source's migrations from those of its application. A transaction that changes the schema or
 * records a migration is a step. Where a migration has several transactions, no commit says where it begins, or where
 * it ends if it has no record. The neighbouring commits are then judged by their timing and by what they write.
 */
import type { SchemaChange, SummarizedCommit, TableCounts } from '../../api/history/commits.ts';
import type { TableWriters } from '../../api/merge/rowless.ts';

export type WritingCommit = Pick<SummarizedCommit, 'tables' | 'schemaChanges' | 'timeUs' | 'lsn' | 'beforeLsn'>;

/** A longer time between two commits separates two activities. Each row of the later commit extends it. */
const PAUSE_US = 2_000_000;
const ROW_US = 1000;
/** A slow statement looks like a pause before its commit, but not like a longer one than this. */
const STATEMENT_US = 600_000_000;
/** These tools record even a transactional migration separately. They do so directly after its last statement. */
const SEPARATE_RECORDS = /^(?:django_migrations|flyway_schema_history)$/;
const RECORD_GAP_US = 1_000_000;

/**
 * `commits` begin with the oldest. `histories` are the tables that record migrations, as `schema.name`. The result
 * omits the application's commits.
 */
export function rolesOf<Commit extends WritingCommit>(
  commits: readonly Commit[],
  histories: readonly string[],
): Map<Commit, TableWriters> {
  const roles = new Map<Commit, TableWriters>();
  const mark = (marked: readonly Commit[], role: TableWriters): void => {
    for (const commit of marked) roles.set(commit, { ...roles.get(commit), ...role });
  };
  const records = commits.flatMap((commit, at) => {
    const table = commit.tables.find((each) => histories.includes(nameOf(each)));
    return table === undefined ? [] : { commit, at, table };
  });
  mark([...commits.filter(changesSchema), ...records.map(({ commit }) => commit)], { isMigrated: true });
  let isOpen = false;
  for (const [number, record] of [...records, undefined].entries()) {
    const since = commits.slice((records[number - 1]?.at ?? -1) + 1, record?.at);
    const lasting = lastingChanges(since);
    const isAlone = record !== undefined && !changesSchema(record.commit) && record.commit.tables.length === 1;
    const opens: boolean = !isOpen && isAlone && isOpening(record, records[number + 1]);
    mark(since.slice(0, lasting.at(-1) ?? 0), { mayPrepare: true });
    if (isOpen) mark(since, { isMigrated: true });
    else if (isAlone && !opens) mark(stepsBefore(record, since, lasting[0]), { isMigrated: true });
    else {
      // Where a tool records the migrations, only a schema change beside them shows that somebody ran another.
      const [first, last] = [since.findIndex(changesSchema), since.findLastIndex(changesSchema)];
      const suspects = lasting.length > 0 || records.length === 0 ? since : since.slice(first + 1, last + 1);
      mark([...suspects.filter(isSetBased), ...lasting.flatMap((at) => stepsAround(since, at))], { isMigrated: true });
      mark(since.slice(lasting[0] ?? since.length), { mayBackfill: true });
    }
    isOpen = opens;
  }
  return roles;
}

interface MigrationRecord {
  readonly commit: WritingCommit;
  readonly table: TableCounts;
}

/** Prisma inserts its row before a migration, and updates it afterwards. golang-migrate replaces its row both times. */
function isOpening(record: MigrationRecord, next: MigrationRecord | undefined): boolean {
  if (next === undefined) return false;
  if (record.table.name === '_prisma_migrations') return record.table.updated === 0 && next.table.updated > 0;
  return [record, next].every(({ commit }) => commit.schemaChanges.some(({ action }) => action === 'truncate'));
}

/** Returns the steps of a migration that is recorded in its own transaction. `first` is its first schema change. */
function stepsBefore<Commit extends WritingCommit>(
  { commit, table }: MigrationRecord,
  since: readonly Commit[],
  first: number | undefined,
): Commit[] {
  const isSeparate = SEPARATE_RECORDS.test(table.name);
  if (since.length === 0) return [];
  // Django records many migrations that have no SQL.
  if (isSeparate && first === undefined && commit.timeUs - since.at(-1)!.timeUs >= RECORD_GAP_US) return [];
  const known = first ?? since.length - 1;
  let start = known;
  while (start > 0 && !isPause(since[start - 1]!, since[start]!)) start--;
  const steps = since.filter((each, at) => {
    if (at < start) return false;
    if (at >= known || first === undefined || isSetBased(each)) return true;
    return !isSeparate && (isEdit(each) || insertedIn(each) > 1);
  });
  return isSeparate ? steps : [...stepsBeforePause(since.slice(0, start), since[start]!, steps), ...steps];
}

/**
 * Returns those of the `earlier` commits that a slow statement may have separated from the `known` steps, which begin
 * with the activity of `next`. They are in the last activity before a step, or write a table that a step changes.
 */
function stepsBeforePause<Commit extends WritingCommit>(
  earlier: readonly Commit[],
  next: Commit,
  known: readonly Commit[],
): Commit[] {
  const changed = known.flatMap(({ tables, schemaChanges }) => [
    ...tables.map(nameOf),
    ...schemaChanges.flatMap(({ name, formerName }) => [name, formerName ?? name]),
  ]);
  const names = [...new Set(changed)];
  const isChanged = (table: TableCounts) => names.some((name) => `${name}.`.startsWith(`${nameOf(table)}.`));
  const steps: Commit[] = [];
  let [first, pauseCount] = [next, 0];
  for (const commit of earlier.toReversed()) {
    if (first.timeUs - commit.timeUs > STATEMENT_US) break;
    if (isPause(commit, next)) pauseCount++;
    next = commit;
    if (!isSetBased(commit) || (pauseCount > 1 && !commit.tables.some(isChanged))) continue;
    steps.push(commit);
    [first, pauseCount] = [commit, 0];
  }
  return steps;
}

/** Returns the steps directly before and after the schema change `commits[at]`, which has no record. */
function stepsAround<Commit extends WritingCommit>(commits: readonly Commit[], at: number): Commit[] {
  const has = (action: SchemaChange['action'], test: (change: SchemaChange) => boolean): boolean =>
    commits[at]!.schemaChanges.some((change) => change.action === action && test(change));
  const savesDropped = (each: Commit) => insertedIn(each) > 1 && has('drop', ({ kind }) => /table|column/.test(kind));
  const fillsCreated = (each: Commit) =>
    insertedIn(each) > 1 && has('create', ({ name }) => name === nameOf(each.tables[0]!));
  const steps: Commit[] = [];
  for (const [direction, isStep] of [
    [-1, savesDropped],
    [1, fillsCreated],
  ] as const) {
    for (let next = at + direction; next in commits && !changesSchema(commits[next]!); next += direction) {
      const [commit, previous] = [commits[next]!, commits[next - direction]!];
      const isNear = direction > 0 ? !isPause(previous, commit) : !isPause(commit, previous);
      if (!isStep(commit) && !(isNear && isEdit(commit))) break;
      steps.push(commit);
    }
  }
  return steps;
}

/** Returns the positions of the schema changes, except those of objects that `commits` create and then drop. */
function lastingChanges(commits: readonly WritingCommit[]): number[] {
  const all = commits.flatMap(({ schemaChanges }, at) =>
    schemaChanges.filter(isDefinition).map((change) => ({ ...change, at })),
  );
  const lasting = new Set(all);
  for (const changes of Map.groupBy(all, ({ kind, name }) => `${kind} ${name}`).values()) {
    const created = changes.findIndex(({ action }) => action === 'create');
    const dropped = changes.findLastIndex(({ action }) => action === 'drop');
    if (created >= 0) for (const change of changes.slice(created, dropped + 1)) lasting.delete(change);
  }
  return [...new Set(Array.from(lasting, ({ at }) => at))];
}

/** True if a commit changes several rows of a table, and inserts none or, as a trigger does, one for each. */
function isSetBased({ tables }: WritingCommit): boolean {
  const inserts = tables.flatMap(({ inserted }) => (inserted > 0 ? inserted : []));
  return tables.some(
    ({ updated, deleted }) => updated + deleted > 1 && (inserts.length === 0 || inserts.includes(updated + deleted)),
  );
}

function isEdit({ tables }: WritingCommit): boolean {
  return tables.every(({ inserted }) => inserted === 0);
}

/** Returns 0 for a commit that writes several tables. */
function insertedIn({ tables }: WritingCommit): number {
  return tables.length === 1 ? tables[0]!.inserted : 0;
}

function isPause(earlier: WritingCommit, later: WritingCommit): boolean {
  const rowCount = later.tables.reduce((sum, each) => sum + each.inserted + each.updated + each.deleted, 0);
  return later.timeUs - earlier.timeUs > PAUSE_US + rowCount * ROW_US;
}

function changesSchema({ schemaChanges }: WritingCommit): boolean {
  return schemaChanges.some(isDefinition);
}

/** Applications also truncate tables and refresh materialized views. */
function isDefinition({ action, kind }: SchemaChange): boolean {
  return action !== 'truncate' && !(action === 'rewrite' && kind === 'materialized view');
}

function nameOf({ schema, name }: TableCounts): string {
  return `${schema}.${name}`;
}
