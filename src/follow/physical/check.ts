/**
 * Finds what prevents physical following, and how a child of the followed branch will differ from the source. It only
 * reads the source.
 */
import { type Client, DatabaseError } from 'pg';
import type { FollowFinding, SourceConnection } from '../../api/follow/follower.ts';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { isLocaleInstalled } from '../../base/process/locales.ts';
import { WAL_PAGE_SIZE, WAL_SEGMENT_SIZE } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { BLOCKS_PER_SEGMENT } from '../../postgres/relation.ts';
import { versionOfCatalog } from '../../postgres/version.ts';
import { connectToSource, parametersOf } from '../source/connect.ts';
import { NAME_THE_STANDBYS, synchronousStandbyProblem } from '../source/synchronous-standbys.ts';
import { DROP_TABLESPACES } from './halt.ts';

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
  readonly databases: readonly Database[];
}

interface Database {
  readonly name: string;
  readonly locales: readonly string[];
  readonly provider: string;
  readonly collationVersion: string | null;
  readonly isOpen: boolean;
}

interface Contents {
  readonly extensions: readonly string[];
  readonly unloggedCount: number;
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
const DATABASES_AT_ONCE = 2;

const FACTS = `
  SELECT version(), (pg_control_system()).catalog_version_no AS "catalogVersion", quote_ident(current_user) AS role,
    (SELECT json_object_agg(name, setting) FROM pg_settings WHERE name = ANY ($1)) AS settings,
    (SELECT count(*) FROM pg_replication_slots) < current_setting('max_replication_slots')::int AS "hasFreeSlot",
    EXISTS (SELECT FROM pg_roles WHERE rolname = '${RESERVED_ROLE}') AS "hasReservedRole",
    ARRAY(SELECT spcname::text FROM pg_tablespace WHERE spcname !~ '^pg_' ORDER BY 1) AS tablespaces,
    ARRAY(SELECT rm_name FROM pg_get_wal_resource_managers() WHERE NOT rm_builtin) AS "resourceManagers",
    (SELECT json_agg(json_build_object('name', datname, 'locales', ARRAY[datcollate, datctype],
       'provider', datlocprovider, 'collationVersion', datcollversion,
       'isOpen', datallowconn AND datconnlimit <> -2) ORDER BY datname)
       FROM pg_database) AS databases`;

const CONTENTS = `
  SELECT ARRAY(SELECT extname::text FROM pg_extension WHERE extname <> 'plpgsql' ORDER BY 1) AS extensions,
    (SELECT count(*)::int FROM pg_class WHERE relkind = 'r' AND relpersistence = 'u') AS "unloggedCount"`;

export interface PlatformBuilds {
  readonly pgVersions: readonly number[];
  extensions(pgVersion: number): Promise<readonly { readonly name: string }[]>;
}

export async function checkPhysical(source: SourceConnection, platform: PlatformBuilds): Promise<FollowFinding[]> {
  const { pgVersions } = platform;
  const major = await reading(source, async (client) => {
    const version = await client.query<{ server_version_num: string }>('SHOW server_version_num');
    return Math.floor(Number(version.rows[0]!.server_version_num) / 10_000);
  });
  if (!pgVersions.includes(major)) {
    const message = `the source runs Postgres ${major}, but a physical copy needs one of ${pgVersions.join(', ')}`;
    return [obstacle(message, USE_LOGICAL)];
  }
  const facts = await reading(source, async (client) => (await client.query<Facts>(FACTS, [SETTINGS])).rows[0]!);
  return [
    ...checkBuild(facts, major),
    ...(await checkReplication(source, facts)),
    ...checkContents(facts),
    ...(await checkDatabases(source, facts.databases, await platform.extensions(major))),
    ...checkLocales(facts.databases),
  ];
}

async function reading<T>(source: SourceConnection, read: (client: Client) => Promise<T>): Promise<T> {
  const client = await connectToSource(source, { settings: '' });
  try {
    await client.query('BEGIN READ ONLY; SET LOCAL search_path = pg_catalog');
    return await read(client);
  } finally {
    await client.end().catch(() => {});
  }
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
    await (await connectToSource(source, { replication: 'physical' })).end();
  } catch (error) {
    const { message } = error as Error;
    const isHba = error instanceof DatabaseError && error.code === NOT_AUTHORIZED;
    const fix = isHba
      ? `add "host replication ${facts.role} ADDRESS scram-sha-256" to pg_hba.conf, and reload the source`
      : `run ALTER ROLE ${facts.role} REPLICATION, and check that max_wal_senders has room for one more connection`;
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

function checkContents({ tablespaces, resourceManagers, hasReservedRole, settings }: Facts) {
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
  if (settings['shared_preload_libraries']) {
    const message = `branches do not preload the source's libraries: ${settings['shared_preload_libraries']}`;
    findings.push({ kind: 'warning', message, fix: "enable those that you need in the project's settings" });
  }
  return findings;
}

/** A physical copy has every database of the source, so each one is checked. */
async function checkDatabases(
  source: SourceConnection,
  databases: readonly Database[],
  installed: readonly { readonly name: string }[],
): Promise<FollowFinding[]> {
  const names = databases.filter(({ isOpen }) => isOpen).map(({ name }) => name);
  const contents = new Map<string, Contents>();
  const read = async (client: Client): Promise<Contents> => (await client.query<Contents>(CONTENTS)).rows[0]!;
  await forEachLimited(names, DATABASES_AT_ONCE, async (dbname) => {
    try {
      contents.set(dbname, await reading({ ...source, dbname }, read));
    } catch (error) {
      if (!(error instanceof DatabaseError)) throw error;
    }
  });
  const findings: FollowFinding[] = [];
  const unloggedCount = [...contents.values()].reduce((sum, each) => sum + each.unloggedCount, 0);
  if (unloggedCount > 0) {
    findings.push({
      kind: 'warning',
      message: `unlogged tables have no WAL, so ${unloggedCount} tables will be empty`,
    });
  }
  const missing = names.flatMap((database) =>
    (contents.get(database)?.extensions ?? [])
      .filter((extension) => !installed.some(({ name }) => name === extension))
      .map((extension) => `${extension} (in ${database})`),
  );
  if (missing.length > 0) {
    const message = `Strata lacks these extensions, so branches cannot use their objects: ${missing.join(', ')}`;
    findings.push({ kind: 'warning', message, fix: 'see "strata extensions install --help"' });
  }
  const unread = names.filter((name) => !contents.has(name));
  if (unread.length > 0) {
    const what = 'these databases are copied, but reject the check of their extensions and unlogged tables';
    const message = `${what}: ${unread.join(', ')}`;
    findings.push({
      kind: 'warning',
      message,
      fix: 'to check them, allow the role in pg_hba.conf, and grant it CONNECT',
    });
  }
  return findings;
}

function checkLocales(databases: readonly Database[]): FollowFinding[] {
  const findings: FollowFinding[] = [];
  const namesOf = (some: readonly Database[]): string => some.map(({ name }) => name).join(', ');
  for (const locale of new Set(databases.flatMap(({ locales }) => locales))) {
    if (isLocaleInstalled(locale)) continue;
    const users = namesOf(databases.filter(({ locales }) => locales.includes(locale)));
    const fix = 'install it on every host that runs Strata (Debian: dpkg-reconfigure locales; elsewhere localedef)';
    findings.push(obstacle(`this machine lacks the locale ${locale} of the databases ${users}`, fix));
  }
  // Only the libc and ICU providers take their order from a library.
  const sorted = databases.filter(({ provider, collationVersion }) => provider !== 'b' && collationVersion !== null);
  for (const same of Map.groupBy(sorted, (each) => `${each.provider} ${each.collationVersion}`).values()) {
    const { provider, collationVersion } = same[0]!;
    const here = provider === 'c' ? libcVersion() : undefined;
    if (collationVersion === here) continue;
    const message =
      `the databases ${namesOf(same)} sort text with ${provider === 'c' ? 'glibc' : 'the ICU collator'} ` +
      `${collationVersion}, and this machine ${here === undefined ? 'may have another version' : `has ${here}`}`;
    const fix = 'if a branch warns of a collation version mismatch, REINDEX its text indexes before you rely on them';
    findings.push({ kind: 'warning', message, fix });
  }
  return findings;
}

function libcVersion(): string | undefined {
  return (process.report.getReport() as { header: { glibcVersionRuntime?: string } }).header.glibcVersionRuntime;
}

function obstacle(message: string, fix: string): FollowFinding {
  return { kind: 'obstacle', message, fix };
}
