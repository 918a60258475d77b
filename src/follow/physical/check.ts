/**
 * Finds what prevents physical following, and how a child of the followed branch will differ from the source. It only
 * reads the source.
 */
import { DatabaseError } from 'pg';
import type { FollowFinding, SourceConnection } from '../../api/follow/follower.ts';
import {
  JOB_SCHEDULER,
  librariesFor,
  libraryNames,
  STATEMENT_STATISTICS,
} from '../../api/settings/preload-libraries.ts';
import { WAL_PAGE_SIZE, WAL_SEGMENT_SIZE } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { BLOCKS_PER_SEGMENT } from '../../postgres/relation.ts';
import { versionOfCatalog } from '../../postgres/version.ts';
import { connectToSource, parametersOf, readCatalogs } from '../source/connect.ts';
import { NAME_THE_STANDBYS, synchronousStandbyProblem } from '../source/synchronous-standbys.ts';
import { inspectContents, type Inspection, type PlatformBuilds } from './contents.ts';
import { DROP_TABLESPACES } from './halt.ts';

export interface PhysicalPlatform extends PlatformBuilds {
  /** Returns the libraries that are installed and allowed. */
  preloadLibraries(pgVersion: number): Promise<readonly { readonly name: string }[]>;
}

export interface PhysicalCheck {
  readonly findings: readonly FollowFinding[];
  /** The libraries that the copy must preload for the extensions of its databases. */
  readonly libraries: readonly string[];
}

interface Facts {
  readonly version: string;
  readonly catalogVersion: number;
  /** The settings that the role may read. */
  readonly settings: Readonly<Record<string, string | undefined>>;
  readonly role: string;
  readonly hasFreeSlot: boolean;
  readonly hasReservedRole: boolean;
  readonly tablespaces: readonly string[];
  readonly resourceManagers: readonly string[];
}

/** The settings that are fixed when Postgres is built or initialized, with the values that Strata needs. */
const FIXED_SETTINGS = {
  block_size: BLOCK_SIZE,
  segment_size: BLOCKS_PER_SEGMENT,
  wal_block_size: WAL_PAGE_SIZE,
  wal_segment_size: WAL_SEGMENT_SIZE,
  max_identifier_length: 63,
  max_index_keys: 32,
};
const SETTINGS = [...Object.keys(FIXED_SETTINGS), 'synchronous_standby_names', 'shared_preload_libraries'];
const CPU_NAMES: Readonly<Record<string, string>> = { x64: 'x86_64', arm64: 'aarch64' };
const RESERVED_ROLE = 'strata_admin';
const USE_LOGICAL = 'use the logical method';
const NOT_AUTHORIZED = '28000';

const FACTS = `
  SELECT version(), (pg_control_system()).catalog_version_no AS "catalogVersion", quote_ident(current_user) AS role,
    (SELECT json_object_agg(name, setting) FROM pg_settings WHERE name = ANY ($1)) AS settings,
    (SELECT count(*) FROM pg_replication_slots) < current_setting('max_replication_slots')::int AS "hasFreeSlot",
    EXISTS (SELECT FROM pg_roles WHERE rolname = '${RESERVED_ROLE}') AS "hasReservedRole",
    ARRAY(SELECT spcname::text FROM pg_tablespace WHERE spcname !~ '^pg_' ORDER BY 1) AS tablespaces,
    ARRAY(SELECT rm_name FROM pg_get_wal_resource_managers() WHERE NOT rm_builtin) AS "resourceManagers"`;

export async function checkPhysical(source: SourceConnection, platform: PhysicalPlatform): Promise<PhysicalCheck> {
  const { pgVersions } = platform;
  const major = await readCatalogs(source, async (client) => {
    const version = await client.query<{ server_version_num: string }>('SHOW server_version_num');
    return Math.floor(Number(version.rows[0]!.server_version_num) / 10_000);
  });
  if (!pgVersions.includes(major)) {
    const message = `the source runs Postgres ${major}, but a physical copy needs one of ${pgVersions.join(', ')}`;
    return { findings: [obstacle(message, USE_LOGICAL)], libraries: [] };
  }
  const facts = await readCatalogs(source, async (client) => (await client.query<Facts>(FACTS, [SETTINGS])).rows[0]!);
  const inspection = await inspectContents(source, major, platform);
  const preloaded = facts.settings['shared_preload_libraries'];
  // The cutover adds the scheduler. Before that, it would start the jobs of database `postgres` after `follow stop`.
  const libraries = librariesFor(inspection.extensions, preloaded).filter((name) => name !== JOB_SCHEDULER);
  const available = libraries.length === 0 ? [] : await platform.preloadLibraries(major);
  // The control plane preloads this library if it finds the extension (control/follow/follow-run.ts).
  const isLeftOut = (name: string): boolean => name !== STATEMENT_STATISTICS || !inspection.extensions.includes(name);
  const findings = [
    ...checkBuild(facts, major),
    ...(await checkReplication(source, facts)),
    ...checkContents(facts),
    ...checkLibraries(libraryNames(preloaded).filter(isLeftOut), libraries, available),
    ...checkDatabases(source, inspection),
  ];
  return { findings, libraries };
}

function checkBuild({ version, catalogVersion, settings }: Facts, major: number): FollowFinding[] {
  const findings: FollowFinding[] = [];
  const platform = / on ([^,]+),/.exec(version)?.[1] ?? 'an unknown platform';
  const cpu = CPU_NAMES[process.arch] ?? process.arch;
  if (!platform.startsWith(`${cpu}-`) || !platform.includes('linux')) {
    findings.push(obstacle(`the source is built for ${platform}, but this platform for ${cpu}-linux`, USE_LOGICAL));
  }
  if (versionOfCatalog(catalogVersion) !== major) {
    const message = `the source has catalog version ${catalogVersion}, so it is a fork or another beta of ${major}`;
    findings.push(obstacle(message, USE_LOGICAL));
  }
  for (const [name, needed] of Object.entries(FIXED_SETTINGS)) {
    if (Number(settings[name]) === needed) continue;
    findings.push(obstacle(`${name} is ${settings[name]} in the source, but only ${needed} is supported`, USE_LOGICAL));
  }
  return findings;
}

async function checkReplication(source: SourceConnection, facts: Facts): Promise<FollowFinding[]> {
  const findings: FollowFinding[] = [];
  try {
    // The first copy reads the base backup and the WAL at the same time.
    const open = () => connectToSource(source, { replication: 'physical' });
    const first = await open();
    await (await open().finally(() => first.end())).end();
  } catch (error) {
    const { message } = error as Error;
    const isHba = error instanceof DatabaseError && error.code === NOT_AUTHORIZED;
    const fix = isHba
      ? `add "host replication ${facts.role} ADDRESS scram-sha-256" to pg_hba.conf, and reload the source`
      : `run ALTER ROLE ${facts.role} REPLICATION, and check that max_wal_senders has room for two more connections`;
    findings.push(obstacle(`the source rejects a physical replication connection: ${message}`, fix));
  }
  if (!facts.hasFreeSlot) {
    findings.push(obstacle('the source has no free replication slot', 'raise max_replication_slots, and restart it'));
  }
  const standbys = facts.settings['synchronous_standby_names'] ?? '';
  const problem = synchronousStandbyProblem(standbys, parametersOf(source)['application_name']!);
  if (problem !== undefined) findings.push(obstacle(problem, NAME_THE_STANDBYS));
  return findings;
}

function checkContents({ tablespaces, resourceManagers, hasReservedRole }: Facts) {
  const findings: FollowFinding[] = [];
  if (tablespaces.length > 0) {
    const message = `the source has tablespaces (${tablespaces.join(', ')}), which are not supported`;
    findings.push(obstacle(message, DROP_TABLESPACES));
  }
  if (resourceManagers.length > 0) {
    const message = `only an extension can replay the WAL of these resource managers: ${resourceManagers.join(', ')}`;
    findings.push(obstacle(message, USE_LOGICAL));
  }
  if (hasReservedRole) findings.push(obstacle(`Strata reserves the role name ${RESERVED_ROLE}`, 'rename that role'));
  return findings;
}

function* checkLibraries(
  preloaded: readonly string[],
  needed: readonly string[],
  available: readonly { readonly name: string }[],
): Generator<FollowFinding> {
  const missing = needed.filter((each) => !available.some(({ name }) => name === each));
  if (missing.length > 0) {
    const message =
      'extensions need these libraries, which are not installed or not allowed, so children may reject connections ' +
      `and the cutover may fail: ${missing.join(', ')}`;
    const fix =
      `install them, and run "strata extensions allow ${missing.join(' ')}"; ` +
      'if the project exists by then, add them with "strata projects update PROJECT --preload"';
    yield { kind: 'warning', message, fix };
  }
  const others = preloaded.filter((name) => !needed.includes(name));
  if (others.length > 0) {
    const message = `branches do not preload the source's libraries: ${others.join(', ')}`;
    yield { kind: 'warning', message, fix: "enable those that you need in the project's settings" };
  }
}

function* checkDatabases(source: SourceConnection, inspection: Inspection): Generator<FollowFinding> {
  const { databases, unread, unloggedCount, findings } = inspection;
  const others = databases.filter((name) => name !== source['dbname'] && name !== 'template1');
  if (others.length > 0) {
    const message = `this method also copies all roles, and the server's other databases: ${others.join(', ')}`;
    yield { kind: 'warning', message, fix: `to copy only ${source['dbname']}, ${USE_LOGICAL}` };
  }
  if (unloggedCount > 0) {
    yield { kind: 'warning', message: `unlogged tables have no WAL, so ${unloggedCount} tables will be empty` };
  }
  if (unread.length > 0) {
    const message = `these databases are copied, but reject the check of their contents: ${unread.join(', ')}`;
    yield { kind: 'warning', message, fix: 'to check them, allow the role in pg_hba.conf, and grant it CONNECT' };
  }
  yield* findings;
}

function obstacle(message: string, fix: string): FollowFinding {
  return { kind: 'obstacle', message, fix };
}
