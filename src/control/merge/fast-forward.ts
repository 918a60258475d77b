/**
 * A fast-forward replaces the data of a target branch that has no changes of its own with the data of the source
 * branch. It works like a restore. Undoing it replaces the data again, with the target's previous data.
 */
import type { BranchPoint } from '../../api/control.ts';
import type { MergeWarning } from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import { parseLsn } from '../../postgres/lsn.ts';
import { type FastForward, markUndone, type MergedPair, recordFastForward } from '../branches/merge-records.ts';
import { compareObjects } from '../diff/branch-objects.ts';
import { hasTransactionEnded } from '../diff/changed-pages.ts';
import { inspect, type Inspection, pointOf, type Plan } from './fast-forward-check.ts';
import { switchContents, WrittenMeanwhile } from './fast-forward-switch.ts';
import { findBase, lastRetained } from '../diff/merge-base.ts';
import { headOf, isIn, MergeGraph } from '../diff/merge-graph.ts';
import type { BranchMerge, MergedDatabase, MergeParts, MergeTerms } from './merge-parts.ts';
import { rejectStalePreview } from './stale-preview.ts';
import { quoteForShell } from '../../base/format.ts';

/**
 * Maximum number of attempts at a fast-forward. Any concurrent commit in the target fails an attempt, even one by
 * autovacuum. The next attempt's check finds out whether data has really changed.
 */
const ATTEMPTS = 3;

/** The kinds of schema objects whose removal by a fast-forward gets a warning. Other kinds hold no data. */
const DATA_KINDS: ReadonlySet<string> = new Set(['table', 'column', 'materialized_view', 'sequence']);

export async function fastForward(parts: MergeParts, pair: MergedPair, options: MergeTerms): Promise<BranchMerge> {
  refuseOptions(options, 'a fast-forward');
  const plan = await planOf(parts, pair);
  return (await nothingToMerge(parts, pair, plan)) ?? replace(parts, pair, plan, options);
}

export async function canFastForward(parts: MergeParts, pair: MergedPair): Promise<boolean> {
  try {
    await inspect(parts, await planOf(parts, pair));
    return true;
  } catch (error) {
    parts.context.log.debug({ err: error, branchId: pair.branch.id }, 'a fast-forward is not possible');
    return false;
  }
}

export async function undoFastForward(
  parts: MergeParts,
  pair: MergedPair,
  { sequence, previous, end }: FastForward,
  options: MergeTerms,
): Promise<BranchMerge> {
  refuseOptions(options, 'the undo of a fast-forward');
  const { context } = parts;
  const { branch } = pair;
  const what = `cannot undo the fast-forward of ${branch.name}`;
  const [retained, retainedEnd] = await Promise.all(
    [previous, end].map(async (point) => point && lastRetained(context, point)),
  );
  const backup = retained?.owner.deleted_at === null ? retained.owner.name : undefined;
  const nextStep =
    backup === undefined
      ? `restore ${branch.name} to an earlier time, or revert the changes with SQL`
      : `to discard all later writes too, run "strata branches restore ${quoteForShell(branch.name)} ` +
        `${quoteForShell(backup)}"`;
  if (previous === undefined || retained?.point.lsn !== previous.lsn || retainedEnd?.point.lsn !== end.lsn) {
    throw new StrataError('history-gone', `${what}, because its history is no longer kept: ${nextStep}`);
  }
  const plan: Plan = {
    branch,
    contents: previous,
    origin: end,
    baseOf: () => Promise.resolve({ base: pointOf(branch, end), history: { isTargetOfBase: false } }),
    isUndo: true,
    refusal: [what, nextStep],
    record: () => markUndone(context.metadata, sequence, context.now()),
  };
  return replace(parts, pair, plan, options);
}

function refuseOptions(
  { db_name: database, cherry_pick: pick, max_wait_ms: maxWaitMs }: MergeTerms,
  what: string,
): void {
  if (database !== undefined || pick !== undefined) {
    throw new StrataError(
      'bad-request',
      `${what} replaces all databases of the branch: do not select a database or tables`,
    );
  }
  if (maxWaitMs !== undefined) {
    throw new StrataError('bad-request', `${what} restarts the branch's compute: do not specify a maximum wait`);
  }
}

async function planOf(
  { context, branches, catalog, endpoints }: MergeParts,
  { source, branch }: MergedPair,
): Promise<Plan> {
  const { metadata, now } = context;
  const what = `cannot fast-forward ${branch.name} to ${source.name}`;
  if (!branches.points.areRelated(source, branch)) {
    throw new StrataError('conflict', `${what}: a schema-only branch shares no history with the other branch`);
  }
  await Promise.all([source, branch].map((each) => endpoints.catalogSync.refreshOrWake(each)));
  const contents = { timelineId: source.timeline_id, lsn: (await branches.points.find(source, {})).lsn };
  for (const { name } of catalog.databases(source.id)) {
    if (!(await findBase({ context, branches }, { source, branch }, name)).history.bringsDiscarded) continue;
    const problem = `${source.name} has writes that a restore or reset of one of its ancestors has discarded`;
    throw new StrataError('conflict', `${what}: ${problem}; merge that ancestor into ${source.name} first`);
  }
  const graph = new MergeGraph(metadata, { source, branch }, '');
  const sourcePast = graph.pastOf(contents);
  const [timelineId, lsn] = [...graph.pastOf(headOf(branch))].find(([id]) => sourcePast.has(id))!;
  return {
    branch,
    contents,
    origin: { timelineId, lsn: Math.min(lsn, sourcePast.get(timelineId)!) },
    baseOf: (database) => findBase({ context, branches }, { source: branch, branch: source }, database),
    isUndo: false,
    refusal: [what, `merge ${branch.name} into ${source.name} first, or merge without a fast-forward`],
    record: (switched) => recordFastForward(metadata, { ...switched, source: contents, mergedAt: now() }),
  };
}

/**
 * Returns an empty merge result if the source has committed nothing since the merge base. The fast-forward can then be
 * skipped, which saves a restart of the target's compute. Otherwise returns undefined.
 */
async function nothingToMerge(parts: MergeParts, pair: MergedPair, plan: Plan): Promise<BranchMerge | undefined> {
  const { metadata, storage } = parts.context;
  const { contents } = plan;
  const databases: MergedDatabase[] = [];
  for (const { name: database } of parts.catalog.databases(pair.source.id)) {
    const { base } = await plan.baseOf(database);
    const point: BranchPoint = { timelineId: base.timelineId ?? contents.timelineId, lsn: parseLsn(base.lsn!) };
    if (!isIn(new MergeGraph(metadata, pair, database).pastOf(contents), point)) return undefined;
    if (await hasTransactionEnded(storage, { ...contents, lsn: point.lsn }, contents.lsn)) return undefined;
    databases.push({ database, baseLsn: point.lsn, statements: [], tables: [], conflicts: [], notes: [] });
  }
  return { databases, sourceLsn: contents.lsn, lsn: await storage.headLsn(pair.branch.timeline_id) };
}

async function replace(parts: MergeParts, pair: MergedPair, plan: Plan, options: MergeTerms): Promise<BranchMerge> {
  const { branch, contents } = plan;
  const { preserve_under_name: backupName } = options;
  parts.branches.refuseNameInUse(branch.project_id, backupName);
  for (let attempt = 1; ; attempt++) {
    const inspection = await inspect(parts, plan);
    const lsns = { sourceLsn: contents.lsn, lsn: inspection.head.lsn };
    await rejectStalePreview(parts, pair, options, lsns);
    const databases = await describeDatabases(parts, plan, inspection);
    const notes = plan.isUndo ? [] : notesOnSource(parts, pair);
    if (options.preview === true) return { ...lsns, databases, fastForward: { notes } };
    try {
      const backup = await switchContents(parts, plan, inspection, options.job!, backupName);
      notes.push(`the previous state of ${branch.name} is kept as branch ${backup.name}`);
      return { ...lsns, databases, fastForward: { notes, backupId: backup.id } };
    } catch (error) {
      if (!(error instanceof WrittenMeanwhile) || attempt === ATTEMPTS) throw error;
    }
  }
}

/**
 * A fast-forward does not count changed rows, so that its duration does not depend on the size of the source's changes.
 */
async function describeDatabases(parts: MergeParts, plan: Plan, inspection: Inspection): Promise<MergedDatabase[]> {
  const { branch, contents } = plan;
  const { head, own, incoming } = inspection;
  const points = { base: pointOf(branch, head), changed: pointOf(branch, contents) };
  const { databases: compared } = await compareObjects(parts, branch.project_id, points, undefined);
  const isGone = (description: string): boolean =>
    description in own.definitions && !(description in incoming.definitions);
  const ofCluster: MergeWarning[] = [
    { kind: 'lock', message: `restarts the computes of ${branch.name}, which closes all of its connections` },
    ...Object.keys(own.definitions)
      .filter((description) => /^(role|database) /.test(description) && isGone(description))
      .map((description) => ({ kind: 'drop', message: `drops ${description}` }) as const),
  ];
  const databases: MergedDatabase[] = [];
  for (const { name: database } of parts.catalog.databases(branch.id)) {
    const removed = (compared.find(({ name }) => name === database)?.objects ?? []).filter(
      ({ change, kind }) => change === 'removed' && DATA_KINDS.has(kind),
    );
    const tables = new Set(
      removed.flatMap((each) => (each.kind === 'table' ? `${each.schema_name}.${each.name}` : [])),
    );
    const drops = removed.flatMap(({ kind, schema_name: schema = '', on, name }): MergeWarning[] => {
      const table = { schema, name: kind === 'column' ? on!.name : name };
      if (kind === 'column' && tables.has(`${schema}.${table.name}`)) return [];
      const what = `${kind.replace('_', ' ')} ${schema}.${table.name}${kind === 'column' ? `.${name}` : ''}`;
      return [{ kind: 'drop', table, message: `drops ${what}` }];
    });
    databases.push({
      database,
      baseLsn: parseLsn((await plan.baseOf(database)).base.lsn!),
      statements: [],
      tables: [],
      conflicts: [],
      warnings: [...(databases.length === 0 ? ofCluster : []), ...drops],
      notes: [],
    });
  }
  return databases;
}

/**
 * Returns notes for the user about what a fast-forward does not copy from the source branch, such as the passwords of
 * roles.
 */
function notesOnSource({ catalog, endpoints }: MergeParts, { source, branch }: MergedPair): string[] {
  const own = catalog.roles(branch.id);
  const roles = catalog.roles(source.id).flatMap(({ name, can_log_in: canLogIn, scram_verifier: verifier }) => {
    const retained = own.find((role) => role.name === name);
    if (retained !== undefined) {
      return retained.can_log_in === canLogIn
        ? []
        : `role ${name} keeps ${canLogIn ? 'NOLOGIN' : 'LOGIN'} in ${branch.name}`;
    }
    if (verifier === '' || own.some((role) => role.scram_verifier === verifier)) return [];
    const command = `strata roles reset-password ${quoteForShell(name)} --branch ${quoteForShell(branch.name)}`;
    return `role ${name} is created without its password: run "${command}"`;
  });
  const subscriptions = (JSON.parse(endpoints.records.subscriptionsOf(source.id)) as string[]).map(
    (name) => `subscription ${name} is disabled in ${branch.name}, because ${source.name} still uses its slot`,
  );
  return [...roles, ...subscriptions];
}
