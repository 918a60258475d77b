/**
 * Tries rules on samples of a source, and reports every problem that would stop a copy. With the secret of the copy,
 * each problem is certain, because the sampled rows are among the copied ones. Everything else is a warning.
 *
 * The source must be a disposable copy: the trial rolls back its writes, but a user's function can advance a sequence.
 */
import { DatabaseError } from 'pg';
import type { InspectedSource, MaskInspection } from '../../api/masker/masker.ts';
import { fileKey } from '../../api/row-comparison.ts';
import type { MaskProblem, MaskWarning } from '../../api/v2/masks/masks.ts';
import { StrataError } from '../../base/errors.ts';
import { formatCount } from '../../base/format.ts';
import { rejectUnguardedFunctions } from '../../merge/core/dump-privileges.ts';
import type { UserPrivileges } from '../../merge/core/user-privileges.ts';
import { type Open, Sessions } from '../core/sessions.ts';
import { inspectSource } from '../inspect-source.ts';
import type { Cluster } from '../mask-cluster.ts';
import { nameOf } from '../plan/catalog.ts';
import { type ColumnPlan, type DatabasePlan, isMask, problemOf, type TablePlan } from '../plan/mask-plan.ts';
import { replacedColumns } from '../plan/reviewed-columns.ts';
import { readSchema } from '../schema/dump-entries.ts';
import { rejectQuotedValues } from '../schema/quoted-values.ts';
import { redacted } from '../schema/redaction.ts';
import { searchKeptColumns } from './kept-columns.ts';
import { previewRules } from './preview.ts';
import { type ChangedBlocks, Sampler } from './sampler.ts';
import { Trial, type Violation } from './trial.ts';

interface Check {
  readonly sessions: Sessions;
  readonly open: Open;
  readonly secret: string;
  readonly isMasked: boolean;
  readonly changed: ChangedBlocks | undefined;
  readonly problems: MaskProblem[];
  readonly warnings: MaskWarning[];
}

const SAMPLE_ROW_COUNT = 1000;
const CHECKED_TABLES = `SELECT conrelid AS oid FROM pg_constraint WHERE contype IN ('c', 'x')
  UNION SELECT attrelid FROM pg_attribute JOIN pg_constraint ON contypid = atttypid`;

/** Like `inspectSource`, and also serves the request's `trial`, `searchMs` or `preview`. */
export async function checkSource(
  cluster: Cluster,
  rights: UserPrivileges,
  request: MaskInspection,
): Promise<InspectedSource> {
  const { secret, trial, searchMs, earlier, preview, changedBlocks } = request;
  if (preview !== undefined) {
    return {
      problems: [],
      tables: [],
      reviewedTables: [],
      preview: await previewRules(cluster, rights, request, preview),
    };
  }
  const { plans, ...inspected } = await inspectSource(cluster, rights, request);
  const stepMs = trial?.stepMs ?? searchMs;
  if (stepMs === undefined) return inspected;
  const { open, oids } = cluster;
  const [problems, warnings] = [[...inspected.problems], [] as MaskWarning[]];
  const steps = [
    [tryTables, 'the trial of the constraints'],
    [searchSchema, 'the search of the schema for masked values'],
    [searchKept, 'the search of kept columns for masked values'],
  ] as const;
  for (const [step, name] of trial === undefined ? steps.slice(-1) : trial.withSearches ? steps : steps.slice(0, 1)) {
    const signal = AbortSignal.timeout(stepMs);
    const hides = (table: TablePlan): boolean => hasMasks(table) || (step === searchKept && table.isEmpty);
    for (const plan of plans.filter(({ tables }) => tables.some(hides))) {
      await using sessions = new Sessions(rights, signal);
      const database = plan.rules.name;
      const changed = changedBlocks && ((file: number) => changedBlocks[fileKey(oids.get(database)!, file)] ?? []);
      try {
        signal.throwIfAborted();
        await step({ sessions, open, secret, isMasked: trial?.isMasked === true, changed, problems, warnings }, plan);
      } catch (error) {
        if (!signal.aborted) throw error;
        const limit = formatCount(stepMs / 1000, 'second');
        const message = `${name} did not finish in database ${database} within ${limit}, so there may be more problems`;
        warnings.push({ kind: 'incomplete', database, message });
      }
    }
  }
  const replaced = earlier && plans.flatMap((plan) => replacedColumns(earlier, plan, oids.get(plan.rules.name)!));
  return { ...inspected, problems, warnings, ...(replaced && { replaced }) };
}

async function tryTables({ sessions, open, secret, problems, warnings }: Check, { rules, tables }: DatabasePlan) {
  const database = rules.name;
  const sampler = new Sampler(sessions, open, database, secret);
  let trial: Trial | undefined;
  // Start with the tables that are most likely to fail, in case the time does not suffice for all.
  const source = await sessions.source(open, database);
  const checked = new Set((await source.query<{ oid: number }>(CHECKED_TABLES)).rows.map(({ oid }) => oid));
  const risk = ({ table }: TablePlan): number => Number(table.isPartitioned || checked.has(table.oid));
  for (const plan of tables.filter(hasMasks).sort((a, b) => risk(b) - risk(a))) {
    const { table } = plan;
    const violations: Violation[] = [];
    try {
      const { columns, rows } = await maskedSample(sampler, plan, (each, { message }) => {
        const text = `fails on a sample${each === undefined ? '' : ` with its rule ${each.rule.kind}`}: ${message}`;
        problems.push(problemOf('invalid', database, table, each?.column.name, text, each?.line));
      });
      if (rows.length === 0) continue;
      trial ??= await Trial.open(sessions, open, database);
      await trial.run(table, columns, rows, violations);
    } catch (error) {
      if (sessions.signal?.aborted === true || !(error instanceof DatabaseError || error instanceof StrataError)) {
        throw error;
      }
      const cause = error instanceof StrataError ? error.message : `Postgres reported SQLSTATE ${error.code}`;
      const text = `was not tried completely, so it may have more problems: ${cause}`;
      warnings.push({ ...problemOf('invalid', database, table, undefined, text), kind: 'incomplete' });
      if (trial !== undefined) await sessions.close(trial.client);
      trial = undefined;
    } finally {
      for (const violation of violations) {
        const problem = describe(database, plan, violation);
        if (violation.isCertain) problems.push(problem);
        else warnings.push({ ...problem, kind: 'uncertain' });
      }
    }
  }
}

/** Reads the columns that can be masked, and reports the others. It reports no column if the table is at fault. */
async function maskedSample(
  sampler: Sampler,
  plan: TablePlan,
  report: (column: ColumnPlan | undefined, error: StrataError) => void,
) {
  const attempt = <T>(work: Promise<T>): Promise<T | StrataError> =>
    work.catch((error: unknown) => {
      if (error instanceof StrataError && error.code === 'conflict') return error;
      throw error;
    });
  const nothing = (error: StrataError) => (report(undefined, error), { columns: [], rows: [] });
  const sets = await attempt(sampler.choose(plan.table, SAMPLE_ROW_COUNT));
  if (sets instanceof StrataError) return nothing(sets);
  const rows = await attempt(sampler.read(plan, plan.columns, sets));
  if (!(rows instanceof StrataError)) return { columns: plan.columns, rows };
  const bare = await attempt(sampler.read(plan, [], sets));
  if (bare instanceof StrataError) return nothing(bare);
  const columns: ColumnPlan[] = [];
  for (const each of plan.columns) {
    const result = await attempt(sampler.read(plan, [each], sets));
    if (result instanceof StrataError) report(each, result);
    else columns.push(each);
  }
  return { columns, rows: columns.length === 0 ? [] : await sampler.read(plan, columns, sets) };
}

function describe(database: string, { table }: TablePlan, violation: Violation): MaskProblem {
  const { columns, constraint, what, isCertain } = violation;
  const [{ column, line }] = columns as [ColumnPlan];
  const rules = columns.map((each) => `${each.column.name} (${each.rule.kind})`).join(' or ');
  const shifted = columns.filter(({ rule }) => rule.kind === 'shift' && rule.keepsOrder !== true);
  const order = shifted.length > 1 ? ', for example to the same shift with keep_order' : '';
  const hint = `${isCertain ? '' : 'if the copy fails too, '}change the rule of ${rules}${order}`;
  const text = `${isCertain ? 'fails' : 'may fail'} on a sample: the masked values ${what}: ${hint}`;
  return {
    ...problemOf('invalid', database, table, column.name, text, line),
    ...(constraint !== undefined && { constraint }),
    columns: columns.map((each) => each.column.name),
  };
}

/** Makes the checks with which a copy begins. */
async function searchSchema(check: Check, plan: DatabasePlan): Promise<void> {
  const { sessions, open, secret, isMasked, problems, warnings } = check;
  const database = plan.rules.name;
  const report = (error: unknown, isCertain = true): void => {
    if (!(error instanceof StrataError) || error.code !== 'conflict') throw error;
    for (const message of error.message.split('\n')) {
      const [place] = plan.tables.flatMap(({ table, columns }) =>
        columns
          .filter(({ column }) => message.includes(` of ${nameOf(table)}.${column.name}: `))
          .map(({ column }) => ({ schema: table.schema, table: table.name, column: column.name })),
      );
      if (isCertain) problems.push({ kind: 'invalid', database, ...place, message });
      else warnings.push({ kind: 'uncertain', database, ...place, message: `a first copy would stop: ${message}` });
    }
  };
  const source = await sessions.source(open, database);
  await rejectUnguardedFunctions(source, database).catch(report);
  const { entries } = await readSchema(open, source, plan.rules, sessions.signal);
  const rules = { databases: [plan.rules] };
  const accepted = { known: [], job: { secret, rules, previousRules: rules, reviewedTables: [] }, harmless: [] };
  await rejectQuotedValues(source, plan, redacted(entries, plan, secret), accepted).catch((error: unknown) =>
    report(error, !isMasked),
  );
}

async function searchKept({ sessions, open, secret, changed, warnings }: Check, plan: DatabasePlan): Promise<void> {
  // Only the step has a time limit, so that no slow table is skipped.
  const sampler = new Sampler(sessions, open, plan.rules.name, secret, 'SET statement_timeout = 0');
  // An attached partition brings rows without writing a block.
  const isLimited = changed !== undefined && changed(await sampler.fileOf('pg_inherits')).length === 0;
  await searchKeptColumns(sampler, plan, warnings, isLimited ? changed : undefined);
}

function hasMasks({ table, columns }: TablePlan): boolean {
  return (table.filter !== undefined && columns.length > 0) || columns.some(({ rule }) => isMask(rule));
}
