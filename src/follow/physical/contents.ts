/**
 * Finds what a physical copy has, but Strata's Postgres cannot use as the source does. That can change at any time, so
 * both the check and the cutover ask. A physical copy has every database of the source, so each one is read.
 */
import { DatabaseError } from 'pg';
import type { IcuCollations } from '../../api/agent.ts';
import type { FollowFinding, SourceConnection } from '../../api/follow/follower.ts';
import { completeBuildAdvice } from '../../api/settings/pg-builds.ts';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { isLocaleInstalled } from '../../base/process/locales.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import {
  type Collation,
  compareCollation,
  DATABASE_COLLATION,
  USED_COLLATIONS,
  type UsedCollation,
} from '../source/collations.ts';
import { type WeakenedCode, weakenedCode, weakenedFindings } from '../source/superuser-code.ts';
import { type CatalogSessions, visitDatabase } from '../source/visit.ts';
import { findLz4 } from './lz4.ts';
import { UNLOGGED_SEQUENCES } from './unlogged-sequences.ts';

export interface PlatformBuilds {
  readonly pgVersions: readonly number[];
  extensions(pgVersion: number): Promise<readonly { readonly name: string }[]>;
  icuCollations(pgVersion: number): Promise<IcuCollations>;
  hasLz4(pgVersion: number): Promise<boolean>;
}

export interface Inspection {
  readonly databases: readonly string[];
  /** The databases that reject the source's role. */
  readonly unread: readonly string[];
  /** The extensions of the databases that were read. */
  readonly extensions: readonly string[];
  readonly unloggedCount: number;
  readonly findings: readonly FollowFinding[];
  /** True if the first start of a copy must rebuild indexes. */
  readonly changesCollations: boolean;
}

interface Contents {
  readonly database: string;
  readonly extensions: readonly string[];
  /** The functions and dictionaries that need a file of the source's host, and belong to no extension. */
  readonly fileUsers: readonly string[];
  readonly collations: readonly UsedCollation[];
  readonly unloggedCount: number;
  readonly unreadableSequences: readonly string[];
  /** Settings such as `lc_time=de_DE`, of the server, its roles and databases, and of functions. */
  readonly localeSettings: readonly string[];
  readonly weakened: readonly WeakenedCode[];
  readonly lz4: readonly string[];
}

const DATABASES_AT_ONCE = 2;
const DATABASES = `SELECT ${DATABASE_COLLATION}, datallowconn AS "isOpen" FROM pg_database AS d
  WHERE datconnlimit <> -2 AND datname <> 'template0' ORDER BY datname`;

const CONTENTS = `
  SELECT current_database() AS database,
    ARRAY(SELECT extname::text FROM pg_extension WHERE extname <> 'plpgsql' ORDER BY 1) AS extensions,
    ARRAY(SELECT pg_describe_object(catalog, id, 0) FROM (
        SELECT tableoid, oid FROM pg_proc WHERE probin IS NOT NULL
        UNION ALL SELECT tableoid, oid FROM pg_ts_dict WHERE dictinitoption ~ 'dictfile|synonyms') AS o (catalog, id)
      WHERE id >= ${FIRST_NORMAL_OID}
        AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = catalog AND objid = id AND deptype = 'e')
      ORDER BY 1) AS "fileUsers",
    (SELECT coalesce(json_agg(c), '[]') FROM (${USED_COLLATIONS}) AS c) AS collations,
    ARRAY(SELECT name FROM (${UNLOGGED_SEQUENCES}) AS s WHERE NOT "isReadable") AS "unreadableSequences",
    ARRAY(SELECT config FROM (SELECT name || '=' || setting FROM pg_settings
        UNION SELECT unnest(setconfig) FROM pg_db_role_setting UNION SELECT unnest(proconfig) FROM pg_proc) c (config)
      WHERE config ~ '^lc_(monetary|numeric|time)=(?!C$)' ORDER BY 1) AS "localeSettings",
    (SELECT count(*)::int FROM pg_class WHERE relkind = 'r' AND relpersistence = 'u') AS "unloggedCount"`;

export async function inspectContents(
  source: SourceConnection,
  major: number,
  platform: PlatformBuilds,
): Promise<Inspection> {
  const [{ rows: databases }, hasLz4, installed] = await Promise.all([
    visitDatabase(source, (visit) => visit.read((client) => client.query<Collation & { isOpen: boolean }>(DATABASES))),
    platform.hasLz4(major),
    platform.extensions(major),
  ]);
  const read = async (visit: CatalogSessions): Promise<Contents> => ({
    ...(await visit.read((client) => client.query<Contents>(CONTENTS))).rows[0]!,
    weakened: await visit.read((client) => weakenedCode(client, 'physical')),
    lz4: hasLz4 ? [] : await findLz4(visit),
  });
  const names = databases.filter(({ isOpen }) => isOpen).map(({ name }) => name);
  const found = new Map<string, Contents>();
  await forEachLimited(names, DATABASES_AT_ONCE, async (dbname) => {
    try {
      found.set(dbname, await visitDatabase({ ...source, dbname }, read));
    } catch (error) {
      if (!(error instanceof DatabaseError) || dbname === source['dbname']) throw error;
    }
  });
  const contents = names.flatMap((name) => found.get(name) ?? []);
  const ofCollations = await collationFindings(databases, contents, () => platform.icuCollations(major));
  return {
    changesCollations: ofCollations.length > 0,
    databases: databases.map(({ name }) => name),
    unread: names.filter((name) => !found.has(name)),
    extensions: [...new Set(contents.flatMap((each) => each.extensions))],
    unloggedCount: contents.reduce((sum, each) => sum + each.unloggedCount, 0),
    findings: [...buildFindings(contents, major, installed), ...adoptionFindings(contents), ...ofCollations],
  };
}

function* buildFindings(
  contents: readonly Contents[],
  major: number,
  installed: readonly { readonly name: string }[],
): Generator<FollowFinding> {
  const list = (namesOf: (each: Contents) => readonly string[]): string =>
    contents.flatMap((each) => namesOf(each).map((name) => `${name} (in ${each.database})`)).join(', ');
  const lz4 = [...new Set(contents.flatMap((each) => each.lz4))].join(', ');
  if (lz4 !== '') {
    const message = `Strata's Postgres ${major} cannot read values that are compressed with LZ4, as by ${lz4}`;
    const fix = `use the logical method or, for a build that has LZ4, ${completeBuildAdvice(major)}`;
    yield { kind: 'obstacle', message, fix };
  }
  const missing = list(({ extensions }) => extensions.filter((each) => !installed.some(({ name }) => name === each)));
  if (missing !== '') {
    const message = `Strata lacks these extensions, so branches cannot use their objects: ${missing}`;
    yield { kind: 'warning', message, fix: 'see "strata extensions install --help"' };
  }
  const sequences = list((each) => each.unreadableSequences);
  if (sequences !== '') {
    const message = `these unlogged sequences cannot be read, so they restart and repeat their values: ${sequences}`;
    const fix =
      'run "ALTER SEQUENCE name SET LOGGED" in the source, or follow a primary with a role that can read them';
    yield { kind: 'warning', message, fix };
  }
  const fileUsers = list((each) => each.fileUsers);
  if (fileUsers !== '') {
    const message = `these objects need a library or a dictionary file, which is not copied: ${fileUsers}`;
    yield { kind: 'warning', message, fix: 'test them in a child branch' };
  }
}

function* adoptionFindings(contents: readonly Contents[]): Generator<FollowFinding> {
  const byLocale = Map.groupBy(new Set(contents.flatMap((each) => each.localeSettings)), (each) => each.split('=')[1]!);
  for (const [locale, configs] of byLocale) {
    if (isLocaleInstalled(locale)) continue;
    const message = `this machine lacks a locale, so branches cannot apply the settings ${configs.join(', ')}`;
    yield { kind: 'warning', message, fix: `install ${locale} on every host that runs Strata` };
  }
  yield* weakenedFindings(
    contents.flatMap(({ database, weakened }) =>
      weakened.map((each) => ({ ...each, name: `${database}.${each.name}` })),
    ),
  );
}

async function collationFindings(
  databases: readonly Collation[],
  contents: readonly Contents[],
  icuCollations: () => Promise<IcuCollations>,
): Promise<FollowFinding[]> {
  const alike = Map.groupBy(databases, ({ provider, locales, version }) => [provider, ...locales, version].join());
  const uses = [
    ...Array.from(alike.values(), (same) => ({
      collation: same[0]!,
      users: `the databases ${same.map(({ name }) => name).join(', ')}`,
      indexes: 'their indexes on text',
    })),
    ...contents.flatMap(({ database, collations }) =>
      collations.map((collation) => ({
        collation,
        users: `the objects with the collation ${collation.name} in ${database}`,
        indexes: collation.indexes.join(', ') || 'any index that uses it',
      })),
    ),
  ];
  const findings: FollowFinding[] = [];
  for (const { collation, users, indexes } of uses) {
    const { missing, differs } = await compareCollation(collation, icuCollations);
    if (missing !== undefined) {
      findings.push({ kind: 'obstacle', message: `this machine lacks ${missing.what} of ${users}`, fix: missing.fix });
    }
    if (differs !== undefined) {
      const message = `${users} sort text with ${differs}, so each child and the cutover first rebuild ${indexes}`;
      const fix = 'to avoid that delay, use the logical method';
      findings.push({ kind: 'warning', message, fix });
    }
  }
  return findings;
}
