/**
 * Rehearses the script of a merge request on a hidden copy of the target, and compares the result with the source's
 * change. All computes are isolated, and the copy is restricted if the target is. What the script has produced, errors
 * included, is only returned. It is never thrown, because the audit log stores errors.
 */
import type { RehearsedScript, ScriptJob, ScriptStep } from '../../../api/scripts/script-runner.ts';
import type { DatabaseObjects, RowDifference } from '../../../api/v2/diffs.ts';
import { DEFAULT_LOCK_TIMEOUT_MS, type ScriptRehearsal } from '../../../api/v2/rehearsal/scripts.ts';
import { toStrataError } from '../../../base/errors.ts';
import { formatLsn, type Lsn } from '../../../postgres/lsn.ts';
import type { MergedPair } from '../../branches/merge-records.ts';
import { compareObjects } from '../../diff/branch-objects.ts';
import { withComparedBranches } from '../../diff/branch-rows.ts';
import { collectRows, readRowDifference } from '../../diff/row-difference.ts';
import type { PointOfBranch } from '../../point-in-time/past-branches.ts';
import type { BranchRow } from '../../metadata/metadata.ts';
import { findBase } from '../../diff/merge-base.ts';
import type { MergeParts } from '../merge-parts.ts';
import { readRowWriters, readScriptWrites } from '../row-writers.ts';
import { outsideRoleOf } from './outside-script.ts';
import { findPartialSteps, type Replayer } from './partial-steps.ts';
import { findLostState, findUnloggedUse } from './rehearsal-gaps.ts';
import { historiesIn, matchRows, readStepColumns, type UnmatchedRows } from './row-match.ts';
import { matchSchemas } from './schema-match.ts';
import { planSteps } from './script-text.ts';

/** The errors with which Postgres says that a statement needs no transaction, or a new one. */
const BREAKS: Readonly<Record<string, ScriptStep['kind']>> = {
  '25001': 'standalone', // active_sql_transaction
  '2D000': 'standalone', // invalid_transaction_termination: a procedure commits
  '55P04': 'transaction', // unsafe_new_enum_value_usage
  '55006': 'transaction', // object_in_use: the table has pending trigger events
};
const PROBLEMS_LISTED_MAX = 50;
const COMPARED_ROWS = 100;
const COMPARED = { valueLength: 1000, withNewColumns: true } as const;

export interface RehearsalAsked extends MergedPair {
  readonly job: Omit<ScriptJob, 'steps' | 'lockTimeoutMs'>;
  /** The number of statements to omit, because they have run on the target. */
  readonly skippedCount: number;
  readonly isContinued: boolean;
  /** True if the script was replaced after a part had run, so that no review has compared all of its rows. */
  readonly isEdited: boolean;
  readonly shownRows: number;
  readonly signal: AbortSignal;
}

export interface Rehearsed {
  readonly report: ScriptRehearsal;
  readonly notes: readonly string[];
  /** Where the script may do less than the source did. The reviewer must confirm these. */
  readonly unverified: readonly string[];
  readonly unusable: readonly string[];
  readonly digests: readonly string[];
  readonly settings: RehearsedScript['settings'];
  readonly baseLsn: string;
  readonly sourceLsn: Lsn;
  /** The state of the target that was copied. */
  readonly lsn: Lsn;
}

type Requested = Awaited<ReturnType<typeof readRequested>>;

export async function rehearse(parts: MergeParts, asked: RehearsalAsked): Promise<Rehearsed> {
  const { context, pastBranches, endpoints } = parts;
  const { branch, job, signal } = asked;
  const requested = await readRequested(parts, asked);
  const statements = job.statements.slice(asked.skippedCount);
  const breaks = new Map<number, ScriptStep['kind']>();
  const point = { branchId: branch.id, isWritten: true } as const;
  for (;;) {
    const steps = planSteps(statements, breaks);
    const rehearsed = await pastBranches.use(branch.project_id, point, async (copy) => {
      const outcome = await endpoints.lifecycle.withAwakeCompute(copy, ({ id }) =>
        context.computeAdmin.rehearseScript(id, { ...job, steps, lockTimeoutMs: DEFAULT_LOCK_TIMEOUT_MS }, signal),
      );
      signal.throwIfAborted();
      // If the statement failed only because of a transaction that Strata added, start again on a new copy.
      const { number = 0, sqlState = '' } = outcome.failure ?? {};
      if (sqlState in BREAKS && breaks.get(number) !== 'standalone') breaks.set(number, BREAKS[sqlState]!);
      if (JSON.stringify(planSteps(statements, breaks)) !== JSON.stringify(steps)) return undefined;
      const { notes, unverified = [], ...found } = await judge(parts, asked, requested, { copy, steps }, outcome);
      return {
        report: { ...found, steps, recording: outcome.recording },
        notes: [...notes, ...(asked.isContinued ? outcome.invalidIndexes.map(noteOnInvalid) : [])],
        ...{ unverified, unusable: outcome.unusable ?? [], digests: outcome.digests, lsn: copy.ancestor_lsn },
        ...{ baseLsn: requested.schema.base_lsn, sourceLsn: requested.lsn, settings: outcome.settings },
      };
    });
    if (rehearsed !== undefined) return rehearsed;
  }
}

async function readRequested(parts: MergeParts, { source, branch, job }: RehearsalAsked) {
  const lsn = await parts.context.storage.headLsn(source.timeline_id);
  const { base } = await findBase(parts, { source, branch }, job.database);
  const changed = { branchId: source.id, lsn: formatLsn(lsn) };
  const points = { base, changed };
  const schema = await compareObjects(parts, source.project_id, points, undefined);
  const shown = { ...COMPARED, shownRows: COMPARED_ROWS };
  const rows = await readRowDifference(parts, source.project_id, points, shown);
  const databases = [];
  for (const { name: database, tables } of rows.databases.filter((each) => each.tables.length > 0)) {
    const writers = await readRowWriters(parts, { source, base, database }, historiesIn(tables));
    const objects = schema.databases.find(({ name }) => name === database)?.objects ?? [];
    const stepColumns = await readStepColumns({ tables, writers }, (range) =>
      compareRange(parts, source, database, range),
    );
    databases.push({ database, tables, objects, writers, stepColumns });
  }
  return { lsn, point: changed, schema, databases };
}

async function compareRange(
  parts: MergeParts,
  { id: branchId, project_id: projectId }: BranchRow,
  database: string,
  { fromLsn, toLsn }: { readonly fromLsn: Lsn; readonly toLsn: Lsn },
) {
  const ends = { base: { branchId, lsn: formatLsn(fromLsn) }, changed: { branchId, lsn: formatLsn(toLsn) } };
  const shown = { ...COMPARED, shownRows: COMPARED_ROWS, database };
  return (await readRowDifference(parts, projectId, ends, shown)).databases[0]!.tables;
}

function replayerOf(
  parts: MergeParts,
  { source, job, signal }: RehearsalAsked,
  steps: readonly ScriptStep[],
): Replayer {
  const { context, pastBranches, endpoints } = parts;
  const { database } = job;
  const replayOn = async (copy: BranchRow) => {
    const { failure } = await endpoints.lifecycle.withAwakeCompute(copy, ({ id }) =>
      context.computeAdmin.rehearseScript(id, { ...job, steps, lockTimeoutMs: DEFAULT_LOCK_TIMEOUT_MS }, signal),
    );
    const { points, range } = await writtenPartOf(parts, copy, database);
    const writes = failure === undefined ? await readScriptWrites(parts, range) : undefined;
    if (writes === undefined) throw new Error('the script does not run on the source');
    const shown = { ...COMPARED, shownRows: COMPARED_ROWS, database, signal };
    return { writes, tables: (await readRowDifference(parts, copy.project_id, points, shown)).databases[0]!.tables };
  };
  return {
    compare: (range) => compareRange(parts, source, database, range),
    replay: ({ fromLsn }) =>
      pastBranches.use(source.project_id, { branchId: source.id, lsn: formatLsn(fromLsn), isWritten: true }, replayOn),
  };
}

async function judge(
  parts: MergeParts,
  asked: RehearsalAsked,
  requested: Requested,
  { copy, steps }: { readonly copy: BranchRow; readonly steps: readonly ScriptStep[] },
  { failure, unloggedTables = [] }: RehearsedScript,
): Promise<Pick<ScriptRehearsal, 'problems' | 'schema' | 'rows'> & { notes: string[]; unverified?: string[] }> {
  const { job, branch, isContinued, isEdited, skippedCount } = asked;
  if (failure !== undefined) {
    const { line } = job.statements[failure.number - 1]!;
    return { problems: [`statement ${failure.number} (line ${line}) failed: ${failure.message}`], notes: [] };
  }
  const result = await readResult(parts, asked, requested.point, copy).catch(toStrataError);
  if (result instanceof Error) return { problems: [`could not compare the result: ${result.message}`], notes: [] };
  const { made, remaining, rows, writes } = result;
  const { statements, role } = job;
  const objects = matchSchemas({ requested: requested.schema.databases, made, remaining, isContinued, statements });
  const tablesIn = (database: string) => rows.databases.find(({ name }) => name === database)?.tables ?? [];
  const migrated = requested.databases.find(({ database }) => database === job.database);
  const canReplay = migrated !== undefined && writes !== undefined && !isContinued && objects.problems.length === 0;
  const partial = canReplay
    ? await findPartialSteps(migrated, { writes, tables: tablesIn(job.database) }, replayerOf(parts, asked, steps))
    : undefined;
  asked.signal.throwIfAborted();
  const matches = requested.databases.map((source) =>
    matchRows(source, {
      tables: tablesIn(source.database),
      writes: source.database === job.database ? writes : undefined,
      partial: source === migrated ? partial : undefined,
      isEdited,
    }),
  );
  const all = (field: keyof UnmatchedRows): string[] => matches.flatMap((each) => each[field]);
  const [unrecorded, missing, used] = [all('unrecorded'), all('missing'), all('used')];
  // The team may apply the migration to an outside server with its tool, which then records it.
  const needsRecord = branch.follow_method === null;
  const more = objects.problems.length - PROBLEMS_LISTED_MAX;
  return {
    problems: [
      ...objects.problems.slice(0, PROBLEMS_LISTED_MAX),
      ...(more > 0 ? [`${more} more objects differ`] : []),
      ...(needsRecord && !isContinued ? unrecorded : []),
    ],
    notes: [
      ...(needsRecord ? [] : unrecorded),
      ...(used.length > 0
        ? [`the rows that the application changed in the source are not merged: ${used.join(', ')}`]
        : []),
    ],
    unverified: [
      ...objects.notes,
      ...(isContinued ? [] : missing),
      ...(isEdited
        ? [...unrecorded, ...missing].map((note) => `not counting the statements that have run, ${note}`)
        : []),
      ...(!needsRecord && outsideRoleOf(role) === undefined && made.some(addsOwnedObject)
        ? [
            `the outside server has no role ${role}, so the role that applies the script will own its new objects: ` +
              'run the migration and attach the script as a role of that server (--role)',
          ]
        : []),
      ...findLostState(job.statements.slice(0, skippedCount)),
      ...findUnloggedUse(job.statements.slice(skippedCount), unloggedTables),
    ],
    schema: { base_lsn: rows.base_lsn, lsn: rows.lsn, knows_renames: true, databases: made },
    rows: withFirstRows(rows, asked.shownRows),
  };
}

function addsOwnedObject({ objects }: DatabaseObjects): boolean {
  return objects.some(({ change, after }) => change === 'added' && after?.['owner'] !== undefined);
}

function withFirstRows(difference: RowDifference, count: number): RowDifference {
  const databases = difference.databases.map(({ tables, ...rest }) => ({
    ...rest,
    tables: tables.map((table) => ({ ...table, rows: table.rows.slice(0, count) })),
  }));
  return { ...difference, databases };
}

/** Returns the states of a copy before and after the script, and the WAL between them. */
async function writtenPartOf({ context: { storage } }: MergeParts, copy: BranchRow, database: string) {
  const { id: branchId } = copy;
  // `isWritten` keeps these states out of the cache, so that they do not outlive the copy.
  const at = (timelineId: string, lsn: Lsn) =>
    ({ branchId, timelineId, lsn: formatLsn(lsn), isWritten: true }) as const;
  const base = at(copy.ancestor_timeline_id, copy.ancestor_lsn);
  const toLsn = await storage.headLsn(copy.timeline_id);
  const changed = at(copy.timeline_id, toLsn);
  const range = { timelineId: copy.timeline_id, fromLsn: copy.ancestor_lsn, toLsn, database };
  return { points: { base, changed }, range };
}

async function readResult(parts: MergeParts, asked: RehearsalAsked, source: PointOfBranch, copy: BranchRow) {
  const { merger } = parts.context;
  const { project_id: projectId } = copy;
  const { points, range } = await writtenPartOf(parts, copy, asked.job.database);
  return withComparedBranches(parts, projectId, points, async (compared) => {
    const { baseEndpointId: before, theirEndpointId: after } = compared.sides;
    const { shownRows, signal } = asked;
    return {
      rows: await collectRows(compared, { ...COMPARED, shownRows: Math.max(shownRows, COMPARED_ROWS), signal }),
      writes: await readScriptWrites(parts, range),
      made: await merger.compareObjects(before, after, { database: undefined, origin: 'either' }),
      remaining: await parts.pastBranches.withCompute(projectId, source, (id) =>
        merger.compareObjects(id, after, { database: undefined, origin: undefined }),
      ),
    };
  });
}

function noteOnInvalid(index: string): string {
  const fix = `DROP INDEX CONCURRENTLY ${index}`;
  return `the target has an invalid index: if the script left it, run "${fix}" there, and review again`;
}
