/**
 * Brings one database of a masked branch to the state of its source. The first copy is the case in which the target is
 * empty. Nothing is committed here, except during a full copy, which clients cannot see yet.
 */
import { isDeepStrictEqual } from 'node:util';
import type { MaskJob, MaskOutcome, MaskProgress, MaskWatcher } from '../api/masker/masker.ts';
import { rejectUnguardedFunctions } from '../merge/core/dump-privileges.ts';
import { mirrorPrivileges } from '../pg-tools/privileges/mirror.ts';
import { relationKey } from '../pg-tools/schema/objects.ts';
import type { Strategy } from '../pg-tools/schema/plan.ts';
import { quoteName } from '../postgres/sql-text.ts';
import type { CopyJournal } from './core/copy-journal.ts';
import { RejectedWrite } from './core/rejected-write.ts';
import { NeedsCopy, type Open, type Sessions, type Target } from './core/sessions.ts';
import { blankNotes } from './plan/blanks.ts';
import { nameOf } from './plan/catalog.ts';
import type { DatabasePlan } from './plan/mask-plan.ts';
import { changedDefaults, filledTables } from './plan/rule-changes.ts';
import { copyRanges, type Lane } from './rows/copy-ranges.ts';
import { copyLargeObjects, refreshLargeObjects } from './rows/large-objects.ts';
import { type RowWork, rowWork, type SourceChange } from './rows/row-work.ts';
import { setSequences } from './rows/sequences.ts';
import { fillViews } from './rows/views.ts';
import { deleteRows, hasNewValues, insertRows, type Sources } from './rows/write-rows.ts';
import {
  mayHaveChangedSchema,
  removeEntries,
  runRecordedSteps,
  runSteps,
  verifyTables,
} from './schema/apply-schema.ts';
import { labelOf, majorOf, readSchema } from './schema/dump-entries.ts';
import { acceptedTextsOf, keptDefaults, quotedColumns, rejectQuotedValues } from './schema/quoted-values.ts';
import { redacted } from './schema/redaction.ts';
import { NO_CHANGE, type SchemaChange, schemaChange } from './schema/schema-change.ts';
import { readSettings } from './schema/user-settings.ts';

export type MaskResult = Omit<MaskOutcome, 'catalog'>;

export interface MaskRun {
  readonly sessions: Sessions;
  readonly source: Open;
  readonly target: Open;
  readonly secret: string;
  readonly job: MaskJob;
  readonly tally: Tally;
  /** Present during a full copy. Work that it does not record is repeated after an interruption. */
  readonly journal?: CopyJournal;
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
    acceptedTexts: {} as Record<string, readonly string[]>,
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
export async function maskDatabase(
  run: MaskRun,
  plan: DatabasePlan,
  from?: Base,
  strategy: Strategy = 'alter',
): Promise<Target> {
  const { sessions, tally } = run;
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
    changedDefaults(from.before, plan).length + filledTables(from.before, plan).length === 0 &&
    !(await mayHaveChangedSchema(base!, source, from.pages));
  const sources = { base, source };
  const schema = hasSameSchema ? NO_CHANGE : await checkedSchemaChange(run, sources, plan, from, strategy);
  const { writtenRowCount, deletedRowCount } = tally.result;
  try {
    await write(run, { ...sources, target }, plan, schema, from);
    return target;
  } catch (error) {
    const isRejected = error instanceof RejectedWrite || error instanceof NeedsCopy;
    if (!isRejected || strategy !== 'alter' || schema.altered.length === 0) throw error;
  } finally {
    await Promise.all([sessions.close(source), base && sessions.close(base)]);
  }
  await sessions.close(target.client);
  Object.assign(tally.result, { writtenRowCount, deletedRowCount });
  return maskDatabase(run, plan, from, 'recreate changed');
}

async function write(
  run: MaskRun,
  { base, source, target }: Sources & { readonly target: Target },
  plan: DatabasePlan,
  schema: SchemaChange,
  from: Base | undefined,
): Promise<void> {
  const { secret, tally, journal } = run;
  const { result } = tally;
  const database = plan.rules.name;
  target.useSettings(await readSettings(source));
  // Commit the temporary role of a full copy, so that further sessions can use it.
  await target.releaseLocks();
  const allWork = await rowWork(plan, schema, from);
  const work = allWork.filter((each) => !each.plan.table.isOfExtension);

  const runPhase = (phase: 'additions' | 'restrictions' | 'completions'): Promise<void> => {
    const checksRows = phase === 'restrictions';
    if (journal === undefined) return runSteps(target, schema[phase], checksRows);
    return runRecordedSteps(target, journal, [database, phase], schema[phase], checksRows);
  };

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
  await runPhase('additions');
  for (const [at, each] of work.entries()) {
    if (each.changes === undefined || (await hasNewValues(target, source, each, secret))) continue;
    await remove(at, { ...each, changes: undefined });
  }
  await runPhase('restrictions');
  const insert = (lane: Lane, rows: RowWork, onBatch: (count: number) => void): Promise<void> =>
    insertRows(lane.target, { base, source: lane.source }, rows, secret, onBatch);
  const onRows = ({ relation }: RowWork, count: number): void => {
    result.writtenRowCount += count;
    tally.report(database, 'rows', nameOf(relation));
  };
  const main = { source, target };
  if (journal === undefined) for (const each of work) await insert(main, each, (count) => onRows(each, count));
  else
    await copyRanges(
      { database, journal, main, insert, onRows, openLane: () => openLane(run, database, target) },
      work,
    );
  // An extension's script writes rows of its own, so its tables are always replaced as a whole.
  const configuration = allWork
    .filter((each) => each.plan.table.isOfExtension)
    .map((each) => ({ ...each, changes: undefined }));
  for (const each of configuration) {
    result.deletedRowCount += (await deleteRows(target, { base, source }, each, secret)).rowCount;
    await insert(main, each, (count) => onRows(each, count));
  }
  work.push(...configuration);
  if (plan.rules.largeObjects === 'keep') {
    if (from === undefined) await copyLargeObjects(source, target);
    else await refreshLargeObjects(base!, source, target, from.pages, from.databaseOid);
  }
  tally.report(database, 'indexes');
  await runPhase('completions');
  await verifyTables(target, schema);
  if (schema !== NO_CHANGE && (await mirrorPrivileges(source, await target.as('platform'), await majorOf(source)))) {
    result.hasSchemaChanged = true;
  }
  await setSequences(source, target, plan);
  const copied = work.filter(({ changes }) => changes === undefined);
  await analyze(target, plan, copied, schema);

  tally.report(database, 'views');
  const hasLostInputs = schema.removed.some(({ kind }) => kind === 'TABLE' || kind === 'FUNCTION');
  const written = hasLostInputs ? 'all' : new Set(work.flatMap(({ parts }) => parts.map(({ oid }) => oid)));
  const notes = [...blankNotes(plan), ...redactionNotes(schema), ...(await fillViews(source, target, written))];
  result.notes.push(...notes.map((note) => `database ${database}: ${note}`));
  result.copiedTables.push(...copied.map(({ relation }) => `${database}.${nameOf(relation)}`));
  result.hasSchemaChanged ||= schema.removed.length + schema.created.length + schema.altered.length > 0;
}

async function openLane(run: MaskRun, database: string, first: Target): Promise<Lane & AsyncDisposable> {
  const { sessions } = run;
  const [source, target] = await Promise.all([
    sessions.source(run.source, database),
    sessions.sibling(run.target, database, first),
  ]);
  const close = async () => void (await Promise.all([sessions.close(source), sessions.close(target.client)]));
  return { source, target, [Symbol.asyncDispose]: close };
}

function redactionNotes({ created, altered }: SchemaChange): string[] {
  const hint = 'to copy it unchanged, list it under reviewed_objects in the rules';
  return [...created, ...altered]
    .filter(({ isRedacted }) => isRedacted)
    .map((entry) => `a text in "${labelOf(entry)}" is replaced, because it may be a secret: ${hint}`);
}

async function checkedSchemaChange(
  { sessions, source: open, secret, job, tally }: MaskRun,
  { base, source }: Sources,
  plan: DatabasePlan,
  from: Base | undefined,
  strategy: Strategy,
): Promise<SchemaChange> {
  await rejectUnguardedFunctions(source, plan.rules.name);
  const [before, after] = await Promise.all([
    from && readSchema(from.open, base!, from.before.rules, sessions.signal),
    readSchema(open, source, plan.rules, sessions.signal),
  ]);
  const known = from === undefined ? [] : redacted(before!.entries, from.before, secret);
  // A table is not searched while it is empty, so the branch's history may have its values in a definition.
  const filled = { ...plan, tables: from === undefined ? [] : filledTables(from.before, plan) };
  const [quoted] = (await quotedColumns(source, filled, known, { known: [], job, harmless: [] })).values();
  if (quoted !== undefined) throw new NeedsCopy(`a definition in the masked branch quotes a value of ${quoted}`);
  const entries = redacted(after.entries, plan, secret);
  const change = await schemaChange(known, { ...after, entries }, strategy);
  const harmless = from === undefined ? [] : keptDefaults(from.before, plan);
  await rejectQuotedValues(source, plan, [...change.created, ...change.altered], { known, job, harmless });
  tally.result.acceptedTexts[plan.rules.name] = acceptedTextsOf(entries, plan, secret);
  return change;
}

/** Analyzes the copied tables, and those with new indexes or statistics objects, which autovacuum does not notice. */
async function analyze(
  target: Target,
  plan: DatabasePlan,
  copied: readonly RowWork[],
  { created }: SchemaChange,
): Promise<void> {
  const stale = new Set([
    ...copied.flatMap(({ parts }) => parts.map(({ oid }) => relationKey(oid))),
    ...created.flatMap(({ kind, needs }) => (kind === 'INDEX' || kind === 'STATISTICS' ? needs : [])),
  ]);
  for (const { table, isEmpty } of plan.tables) {
    const some = table.parts.filter(({ oid }) => stale.has(relationKey(oid)) || stale.has(relationKey(table.oid)));
    if (isEmpty || some.length === 0) continue;
    // Analyzing a partitioned table includes its partitions. Autovacuum never analyzes the table itself.
    const relations = some.length === table.parts.length ? [table] : some;
    for (const { schema, name } of relations)
      await (await target.as('rows')).query(`ANALYZE ${quoteName(schema, name)}`);
    await target.releaseLocks();
  }
}
