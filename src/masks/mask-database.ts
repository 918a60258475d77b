/**
 * Brings one database of a masked branch to the state of its source. The first copy is the case in which the target is
 * empty. Nothing is committed here, except during a full copy, which clients cannot see yet.
 */
import { isDeepStrictEqual } from 'node:util';
import type { Client } from 'pg';
import type { MaskOutcome, MaskProgress, MaskWatcher } from '../api/masker/masker.ts';
import { rejectUnguardedFunctions } from '../merge/core/dump-privileges.ts';
import { quoteName } from '../postgres/sql-text.ts';
import type { Open, Sessions, Target } from './core/sessions.ts';
import { nameOf } from './plan/catalog.ts';
import type { DatabasePlan } from './plan/mask-plan.ts';
import { copyLargeObjects, refreshLargeObjects } from './rows/large-objects.ts';
import { type RowWork, rowWork, type SourceChange } from './rows/row-work.ts';
import { setSequences } from './rows/sequences.ts';
import { fillViews } from './rows/views.ts';
import { deleteRows, hasNewValues, insertRows } from './rows/write-rows.ts';
import { createEntries, mayHaveChangedSchema, removeEntries } from './schema/apply-schema.ts';
import { withoutCredentials } from './schema/credentials.ts';
import { type Entry, labelOf, readEntries } from './schema/dump-entries.ts';
import { rejectQuotedValues, withMaskedDefaults } from './schema/quoted-values.ts';
import { NO_CHANGE, type SchemaChange, schemaChange } from './schema/schema-change.ts';
import { oldValues } from './schema/table-edits.ts';

export type MaskResult = Omit<MaskOutcome, 'catalog'>;

export interface MaskRun {
  readonly sessions: Sessions;
  readonly source: Open;
  readonly target: Open;
  readonly secret: string;
  readonly tally: Tally;
}

/** The state of the source from which the masked branch was last copied or refreshed. */
export interface Base extends SourceChange {
  readonly open: Open;
}

const PROGRESS_MS = 500;

/** Collects the result of a run, and reports its progress. */
export class Tally {
  readonly result = {
    writtenRowCount: 0,
    deletedRowCount: 0,
    copiedTables: [] as string[],
    hasSchemaChanged: false as boolean,
    notes: [] as string[],
  } satisfies Omit<MaskResult, 'reviewedTables'>;
  readonly #onProgress: MaskWatcher['onProgress'];
  #reportedAtMs = -Infinity;
  #step = '';

  constructor({ onProgress }: MaskWatcher) {
    this.#onProgress = onProgress;
  }

  report(database: string, step: MaskProgress['step'], table?: string): void {
    if (step === this.#step && performance.now() - this.#reportedAtMs < PROGRESS_MS) return;
    [this.#step, this.#reportedAtMs] = [step, performance.now()];
    // In a worker process, the callback is a remote call, which may fail.
    const reported: unknown = this.#onProgress?.({ database, step, table, rowCount: this.result.writtenRowCount });
    Promise.resolve(reported).catch(() => {});
  }
}

/** Returns the target's session, with its transaction still open. */
export async function maskDatabase(run: MaskRun, plan: DatabasePlan, from?: Base): Promise<Target> {
  const { sessions, secret, tally } = run;
  const { result } = tally;
  const database = plan.rules.name;
  tally.report(database, 'checking');
  const [source, base, target] = await Promise.all([
    sessions.source(run.source, database),
    from && sessions.source(from.open, database),
    sessions.target(run.target, database, from === undefined),
  ]);
  const hasSameSchema =
    from !== undefined &&
    isDeepStrictEqual(from.before.rules.reviewedObjects, plan.rules.reviewedObjects) &&
    !(await mayHaveChangedSchema(base!, source, from.pages));
  const schema = hasSameSchema ? NO_CHANGE : await checkedSchemaChange(run, source, plan, from);
  const hasSchemaChanged = schema.removed.length + schema.created.length > 0;
  const work = await rowWork(plan, schema, from);

  // All deletions precede all insertions, so that rows can exchange unique values, or move to a new partition.
  tally.report(database, 'schema');
  await removeEntries(target, schema);
  const remove = async (at: number, rows: RowWork): Promise<void> => {
    tally.report(database, 'rows', nameOf(rows.relation));
    const { rowCount, isCleared } = await deleteRows(target, { base, source }, rows, secret);
    result.deletedRowCount += rowCount;
    if (isCleared) work[at] = { ...rows, changes: undefined };
  };
  for (const [at, each] of work.entries()) if (each.isFilled) await remove(at, each);
  await createEntries(target, schema.created.filter(isEarly));
  for (const [at, each] of work.entries()) {
    if (each.changes === undefined || (await hasNewValues(target, source, each, secret))) continue;
    await remove(at, { ...each, changes: undefined });
  }
  for (const each of work) {
    await insertRows(target, { base, source }, each, secret, (count) => {
      result.writtenRowCount += count;
      tally.report(database, 'rows', nameOf(each.relation));
    });
    await target.releaseLocks();
  }
  if (plan.rules.largeObjects === 'keep') {
    if (from === undefined) await copyLargeObjects(source, target);
    else await refreshLargeObjects(base!, source, target, from.pages, from.databaseOid);
  }
  tally.report(database, 'indexes');
  await createEntries(
    target,
    schema.created.filter((entry) => !isEarly(entry)),
  );
  await setSequences(source, target, plan);
  const copied = work.filter(({ changes }) => changes === undefined);
  await analyze(target, copied);

  tally.report(database, 'views');
  const hasLostInputs = schema.removed.some(({ kind }) => kind === 'TABLE' || kind === 'FUNCTION');
  const written = hasLostInputs ? 'all' : new Set(work.flatMap(({ parts }) => parts.map(({ oid }) => oid)));
  const notes = [...redactionNotes(schema), ...(await fillViews(source, target, written))];
  result.notes.push(...notes.map((note) => `database ${database}: ${note}`));
  result.copiedTables.push(...copied.map(({ relation }) => `${database}.${nameOf(relation)}`));
  result.hasSchemaChanged ||= hasSchemaChanged;
  await Promise.all([sessions.close(source), base && sessions.close(base)]);
  return target;
}

function isEarly({ isLate }: Entry): boolean {
  return !isLate;
}

function redactionNotes({ created }: SchemaChange): string[] {
  const hint = 'to copy it unchanged, list it under reviewed_objects in the rules';
  return created
    .filter(({ isRedacted }) => isRedacted)
    .map((entry) => `a text in "${labelOf(entry)}" is replaced, because it may be a secret: ${hint}`);
}

async function checkedSchemaChange(
  { sessions, source: open, secret }: MaskRun,
  source: Client,
  plan: DatabasePlan,
  from: Base | undefined,
): Promise<SchemaChange> {
  await rejectUnguardedFunctions(source, plan.rules.name);
  const [before, after] = await Promise.all([
    from === undefined ? [] : readEntries(from.open, from.before.rules, sessions.signal),
    readEntries(open, plan.rules, sessions.signal),
  ]);
  const cleaned = (entries: readonly Entry[], of: DatabasePlan): Entry[] =>
    withoutCredentials(withMaskedDefaults(entries, of, secret), of);
  const known = from === undefined ? [] : cleaned(before, from.before);
  const change = await schemaChange(known, cleaned(after, plan), oldValues(plan, secret));
  await rejectQuotedValues(source, plan, change.created, known);
  return change;
}

async function analyze(target: Target, copied: readonly RowWork[]): Promise<void> {
  for (const [{ table }, some] of Map.groupBy(copied, ({ plan }) => plan)) {
    // Analyzing a partitioned table includes its partitions. Autovacuum never analyzes the table itself.
    const relations = some.length === table.parts.length ? [table] : some.map(({ relation }) => relation);
    for (const { schema, name } of relations)
      await (await target.as('rows')).query(`ANALYZE ${quoteName(schema, name)}`);
    await target.releaseLocks();
  }
}
