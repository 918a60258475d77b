/**
 * Fills and refreshes the databases of a masked branch. The rules of all databases are checked before anything is
 * written. This needs only superuser sessions and a list of changed rows, so it also works between plain servers.
 */
import { type Client, DatabaseError } from 'pg';
import { isDeepStrictEqual } from 'node:util';
import {
  type CopyNeeded,
  hasMovingFilter,
  type MaskJob,
  type MaskRefresh,
  type MaskWatcher,
} from '../api/masker/masker.ts';
import { MASK_VERSION } from '../api/masks/rules.ts';
import { rejectProblems } from '../api/v2/masks/problems.ts';
import { StrataError } from '../base/errors.ts';
import type { UserPrivileges } from '../merge/core/user-privileges.ts';
import { CopyJournal } from './core/copy-journal.ts';
import { RejectedWrite } from './core/rejected-write.ts';
import { NeedsCopy, type Open, Sessions, type Target } from './core/sessions.ts';
import { explainRejection } from './explain-rejection.ts';
import { type Base, maskDatabase, type MaskResult, type MaskRun, Tally } from './mask-database.ts';
import { changedRule, readPlan, readUncheckedPlan, rulesFor } from './plan/check-rules.ts';
import { changedFilter, withStoredFilters } from './plan/filters.ts';
import { type DatabasePlan, planDatabase } from './plan/mask-plan.ts';
import { replacedColumns, reviewedTables } from './plan/reviewed-columns.ts';

export interface Cluster {
  readonly open: Open;
  /** The OIDs of the databases to copy, by name. */
  readonly oids: ReadonlyMap<string, number>;
}

export interface FillParts {
  readonly source: Cluster;
  readonly target: Open;
  readonly rights: UserPrivileges;
  /** Creates the target's roles and empty databases, and calls `fill` for each database. */
  readonly createDatabases: (fill: (database: string) => Promise<void>) => Promise<void>;
}

export interface RefreshParts extends Pick<FillParts, 'source' | 'target' | 'rights'> {
  readonly base: Cluster;
  /** Set if something outside the databases has changed in the source, such as a new role. It describes that change. */
  readonly clusterChange?: string | undefined;
}

export type RefreshJob = Omit<MaskRefresh, 'baseEndpointId' | 'theirEndpointId'>;

/** SQLSTATE out_of_memory, which Postgres also reports if a transaction needs too many locks. */
const OUT_OF_LOCKS = '53200';

export async function fillCluster(parts: FillParts, job: MaskJob, watcher: MaskWatcher): Promise<MaskResult> {
  requireOwnMasks(job);
  const { source, target, rights } = parts;
  await using sessions = new Sessions(rights, watcher.signal);
  const [journal, tally] = [new CopyJournal(job), new Tally(watcher)];
  const run: MaskRun = { sessions, source: source.open, target, secret: job.secret, job, tally, journal };
  const inTarget = async (work: (client: Client) => Promise<void>): Promise<void> => {
    const client = await target([...source.oids.keys()][0]!);
    await work(client).finally(() => client.end());
  };
  if (job.isResumed === true) await inTarget((client) => journal.load(client));
  const plans = new Map<string, DatabasePlan>();
  for (const database of source.oids.keys()) plans.set(database, await planOf(run, job, database));
  const planned = [...source.oids].map(([database, oid]) => [plans.get(database)!, oid] as const);
  rejectProblems(planned.flatMap(([plan, oid]) => [...plan.problems, ...replacedColumns(job, plan, oid)]));
  await parts.createDatabases(async (database) => {
    const session = await explained(run, plans.get(database)!);
    await session.commit();
    await sessions.close(session.client);
    await rights.dropRoles((name = database) => target(name));
  });
  await inTarget((client) => journal.remove(client));
  return {
    ...run.tally.result,
    reviewedTables: planned.flatMap(([plan, oid]) => reviewedTables(plan, oid, job.reviewedTables)),
  };
}

export async function refreshCluster(
  parts: RefreshParts,
  job: RefreshJob,
  watcher: MaskWatcher,
): Promise<MaskResult | CopyNeeded> {
  requireOwnMasks(job);
  const { source, target, rights } = parts;
  await using sessions = new Sessions(rights, watcher.signal);
  const run: MaskRun = { sessions, source: source.open, target, secret: job.secret, job, tally: new Tally(watcher) };
  const written: Target[] = [];
  let databases: readonly (readonly [DatabasePlan, Base])[];
  try {
    databases = await changedDatabases(run, parts, job);
    for (const [plan, base] of databases) written.push(await explained(run, plan, base));
  } catch (error) {
    if (error instanceof NeedsCopy) return { needsCopy: error.message };
    if (!(error instanceof DatabaseError && error.code === OUT_OF_LOCKS)) throw error;
    return { needsCopy: 'the changes do not fit in one transaction' };
  }
  sessions.ignoreAbort();
  await job.willCommit();
  for (const session of written) await session.commit();
  const [first] = databases;
  if (first !== undefined) await rights.dropRoles((name = first[0].rules.name) => target(name));
  const planned = new Map(
    databases.map(([plan, { databaseOid: oid }]) => [oid, reviewedTables(plan, oid, job.reviewedTables)]),
  );
  const tablesOf = (oid: number) => planned.get(oid) ?? job.reviewedTables.filter((each) => each.databaseOid === oid);
  return { ...run.tally.result, reviewedTables: [...source.oids.values()].flatMap(tablesOf) };
}

function requireOwnMasks({ maskVersion }: MaskJob): void {
  if (maskVersion === MASK_VERSION) return;
  const problem = `the job needs mask version ${maskVersion}, but this host has version ${MASK_VERSION}`;
  throw new StrataError('conflict', `${problem}: finish the upgrade of the cluster`);
}

/**
 * Plans the refresh of the databases whose pages or rules have changed. If the rules have a problem, that is reported
 * even if a full copy is needed too.
 */
async function changedDatabases(
  run: MaskRun,
  { base, source, clusterChange }: RefreshParts,
  job: RefreshJob,
): Promise<(readonly [DatabasePlan, Base])[]> {
  const { changed } = job.comparison;
  const writtenOids = typeof changed === 'string' ? undefined : new Set([...changed.files].map((f) => parseInt(f, 10)));
  const pairs: { before: DatabasePlan; after: DatabasePlan; databaseOid: number }[] = [];
  for (const [database, databaseOid] of source.oids) {
    const rules = rulesFor(job.previousRules, database);
    const isKnown = base.oids.get(database) === databaseOid;
    const hasSameRules = isDeepStrictEqual(rules, rulesFor(job.rules, database));
    const isMoving = hasMovingFilter(job.reviewedTables.filter((each) => each.databaseOid === databaseOid));
    if (isKnown && hasSameRules && !isMoving && writtenOids?.has(databaseOid) === false) continue;
    const oldPlan = async () => {
      if (!isKnown) return planDatabase([], rules);
      const client = await run.sessions.source(base.open, database);
      return readUncheckedPlan(client, rules).finally(() => run.sessions.close(client));
    };
    const [old, after] = await Promise.all([oldPlan(), planOf(run, job, database)]);
    const before = withStoredFilters(old, job.reviewedTables, databaseOid);
    pairs.push({ before, after, databaseOid });
  }
  rejectProblems(
    pairs.flatMap(({ after, databaseOid }) => [...after.problems, ...replacedColumns(job, after, databaseOid)]),
  );
  if (typeof changed === 'string') throw new NeedsCopy(changed);
  if (!isDeepStrictEqual(base.oids, source.oids)) throw new NeedsCopy('a database was created, renamed or dropped');
  const reason =
    clusterChange ??
    pairs.map(({ before, after }) => changedRule(before, after) ?? changedFilter(before, after)).find(Boolean);
  if (reason !== undefined) throw new NeedsCopy(reason);
  return pairs.map(({ before, after, databaseOid }) => [
    after,
    { open: base.open, pages: changed, before, databaseOid },
  ]);
}

async function planOf({ sessions, source }: MaskRun, job: MaskJob, database: string): Promise<DatabasePlan> {
  const client = await sessions.source(source, database);
  return readPlan(client, rulesFor(job.rules, database), job.atMs).finally(() => sessions.close(client));
}

/**
 * Runs `maskDatabase`. If Postgres rejects a statement, throws an error that names the masking rules at fault, or else
 * `NeedsCopy` during a refresh.
 */
async function explained(run: MaskRun, plan: DatabasePlan, base?: Base): Promise<Target> {
  try {
    return await maskDatabase(run, plan, base);
  } catch (error) {
    run.sessions.signal?.throwIfAborted();
    if (!(error instanceof RejectedWrite)) throw error;
    const rules = await explainRejection(await run.sessions.source(run.source, plan.rules.name), plan, error);
    if (rules === undefined && base !== undefined) throw new NeedsCopy(error.message);
    const message = `${error.message} in the masked copy of database ${plan.rules.name}`;
    throw new StrataError('conflict', rules === undefined ? message : `${message}: change the rule of ${rules}`);
  }
}
