/**
 * The steps that a primary runs on new data before it admits clients, such as on a new branch, an import or a restore.
 * The compute's spec says which of them are due. The control plane requests them again until a start has succeeded.
 */
import type { Client } from 'pg';
import type { AdoptionReport, CatalogSpec, ClusterCatalog, ComputeSpec, RoleSpec } from '../api/control.ts';
import { STATEMENT_STATISTICS } from '../api/settings/preload-libraries.ts';
import type { Logger } from '../base/log.ts';
import { moveSequences } from '../postgres/sequence-steps.ts';
import type { PgVersion } from '../postgres/version.ts';
import { applyCatalog, replacePasswords } from './admin/admin.ts';
import type { AdminSessions } from './admin/admin-sessions.ts';
import { adoptCluster } from './admin/adoption.ts';
import { dropFollowState } from './admin/follow-state.ts';
import { cleanDatabases, isMissingLocale } from './admin/inherited-secrets.ts';
import { grantOwnerPrivileges } from './admin/owner-privileges.ts';
import { createStatementStatistics, grantLibrarySettings } from './admin/preload-libraries.ts';
import { allowReplication } from './admin/replication-privileges.ts';
import { assignSlots } from './admin/subscriptions.ts';
import { sourceSteps } from './source-state.ts';
import type { Stopwatch } from './start-metrics.ts';

export interface FirstStart {
  readonly spec: ComputeSpec;
  readonly sessions: AdminSessions;
  readonly pgVersion: PgVersion;
  readonly mayHaveSubscriptions: boolean;
  /** The subscriptions that were disabled before Postgres started. */
  readonly disabledSubscriptions: readonly string[] | undefined;
  readonly times: Stopwatch;
  readonly log: Logger;
}

export interface FirstStartResult {
  /** The report on converting an imported cluster to the platform's roles. */
  adoption?: AdoptionReport;
  /** True if the adoption has removed all inherited credentials from the databases. */
  areDatabasesClean?: boolean;
  /** The roles and databases after the requested changes. */
  catalog?: ClusterCatalog | undefined;
}

/** Does nothing unless it is due. */
type Step = (start: FirstStart, result: FirstStartResult) => Promise<void>;

const STEPS: readonly Step[] = [
  adopt,
  // Leaving a follow mostly waits for catalog pages of another database.
  inBackground(leaveFollow, applyRoles),
  prepareLibraries,
  skipSequenceValues,
  assignOwnSlots,
  persistDisabledSubscriptions,
];

export async function runFirstStartSteps(start: FirstStart): Promise<Readonly<FirstStartResult>> {
  const result: FirstStartResult = {};
  for (const step of STEPS) await step(start, result);
  return result;
}

/** Applies roles and databases, and removes the secrets that the branch has inherited if `catalog` asks for that. */
export async function applyBranchCatalog(
  { spec, sessions }: Pick<FirstStart, 'spec' | 'sessions'>,
  client: Client,
  catalog: CatalogSpec,
  areDatabasesClean = false,
): Promise<ClusterCatalog> {
  if (spec.hasLogicalReplication) await allowReplication(client);
  const found = await applyCatalog(client, catalog);
  if (catalog.inheritedSecrets === undefined) return found;
  if ((catalog.inheritedSecrets === 'all' || catalog.removesSamples) && !areDatabasesClean) {
    await cleanDatabases(client, (database) => sessions.open(database), catalog.inheritedSecrets);
  }
  return { ...found, isolation: { lsn: await sessions.flushLsn(), passwords: [] } };
}

export async function moveAllSequences(sessions: AdminSessions, steps: number): Promise<void> {
  for (const { name } of (await sessions.catalog()).databases) {
    const client = await sessions.open(name);
    await moveSequences(client, steps).finally(() => client.end());
  }
}

/** Runs `background` concurrently with `foreground`, whose failure is reported first. */
function inBackground(background: Step, foreground: Step): Step {
  return async (start, result) => {
    const running = background(start, result);
    running.catch(() => {});
    await foreground(start, result);
    await running;
  };
}

async function adopt({ spec, sessions, pgVersion, times, log }: FirstStart, result: FirstStartResult): Promise<void> {
  const { adoption } = spec;
  if (adoption === undefined) return;
  const isCopy = spec.leavesFollow === 'physical';
  const ownOwner = spec.catalog?.passwords.find(({ name }) => name === adoption.owner.name);
  const owner: RoleSpec = ownOwner ?? adoption.owner;
  const connect = (database: string) => sessions.open(database);
  const adoptThrough = (client: Client) =>
    adoptCluster({ client, connect, pgVersion, owner, isCopy, ...sourceSteps(adoption, owner.name, isCopy) });
  const report = await times.lap('adoption', sessions.shared().then(adoptThrough));
  result.adoption = report ?? { notes: [] };
  result.areDatabasesClean = isCopy && report !== undefined && ownOwner !== undefined;
  const { notes } = result.adoption;
  if (notes.length > 0) log.info({ notes }, 'the adopted cluster differs from its original');
}

/** Drops the table in which logical following stored its position. */
async function leaveFollow({ spec, sessions, times }: FirstStart): Promise<void> {
  if (spec.leavesFollow !== 'logical') return;
  const drop = (client: Client) =>
    dropFollowState(client, (database) => sessions.open(database), spec.keepsFollowState === true);
  await times.lap('follow', sessions.shared().then(drop));
}

/** Replaces only the passwords if that is enough. Otherwise, grants the owners' privileges and applies the catalog. */
async function applyRoles(start: FirstStart, result: FirstStartResult): Promise<void> {
  const { spec, sessions, pgVersion, times } = start;
  const { catalog } = spec;
  if (catalog === undefined) return;
  if (catalog.isPasswordsOnly) result.catalog = await times.lap('passwords', replaceOnlyPasswords(sessions, catalog));
  if (result.catalog !== undefined) return;
  const grant = (client: Client) => grantOwnerPrivileges(client, (database) => sessions.open(database), pgVersion);
  await times.lap('rights', sessions.shared().then(grant));
  const applying = applyBranchCatalog(start, await sessions.shared(), catalog, result.areDatabasesClean);
  result.catalog = await times.lap('catalog', applying);
}

/** Uses the default database, because the first client would otherwise build that database's caches itself. */
async function replaceOnlyPasswords(
  sessions: AdminSessions,
  catalog: CatalogSpec,
): Promise<ClusterCatalog | undefined> {
  const client = await sessions.open(catalog.first?.databaseName).catch(() => sessions.open());
  return replacePasswords(client, catalog).finally(() => void client.end().catch(() => {}));
}

/** Creates the extension and grants the settings that go with the preloaded libraries. */
async function prepareLibraries({ spec, sessions, times, log }: FirstStart): Promise<void> {
  if (spec.isCopyTarget) return;
  if (spec.preloadLibraries?.includes(STATEMENT_STATISTICS) && !spec.hasStatementStatistics) {
    const creating = createStatementStatistics((database) => sessions.open(database), log);
    await times.lap('extensions', creating);
  }
  await grantLibrarySettings(spec, () => sessions.shared(), log);
}

async function skipSequenceValues({ spec, sessions, times }: FirstStart): Promise<void> {
  if (spec.sequenceSteps !== undefined) await times.lap('sequences', moveAllSequences(sessions, spec.sequenceSteps));
}

async function assignOwnSlots({ spec, sessions, mayHaveSubscriptions }: FirstStart): Promise<void> {
  if (!mayHaveSubscriptions || spec.ownSlots === undefined) return;
  const connect = (database: string) =>
    sessions.open(database).catch((error: unknown) => (isMissingLocale(error) ? undefined : Promise.reject(error)));
  const client = await sessions.open();
  await assignSlots(client, connect, spec.ownSlots).finally(() => client.end());
}

/**
 * Waits until the change that disabled the subscriptions is durable, because the control plane does not repeat its
 * request. To do so, it commits a WAL message, which returns only when a quorum of safekeepers has all earlier WAL.
 */
async function persistDisabledSubscriptions({ sessions, disabledSubscriptions, log }: FirstStart): Promise<void> {
  if (!disabledSubscriptions?.length) return;
  const client = await sessions.open();
  try {
    await client.query(`SELECT pg_logical_emit_message(true, 'strata', 'subscriptions are disabled')`);
  } finally {
    await client.end();
  }
  log.warn(
    { subscriptions: disabledSubscriptions },
    'subscriptions are disabled on this branch because the original branch still uses them',
  );
}
