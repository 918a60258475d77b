/** Creates, upgrades and removes the `strata_shards` schema. The client is a session of the platform's superuser. */
import type { Client } from 'pg';
import type { Declaration } from '../../api/shards/layout.ts';
import { StrataError } from '../../base/errors.ts';
import { lacksMd5 } from '../../postgres/auth/fips.ts';
import { Rejection } from '../rejection.ts';
import { ShardedSchema } from '../schema/declaration.ts';
import { schemaProblems } from '../schema/problems.ts';
import { type Described, publication } from '../schema/stored-schema.ts';
import { CLEANUP } from './cleanup.ts';
import { GLOBAL_TRANSACTIONS } from './global-transactions.ts';
import { GUARDS } from './guards.ts';
import { RELAYED_LOCKS } from './locks.ts';
import { LOOKUPS } from './lookups.ts';
import { REFERENCES } from './references.ts';
import { LOOKUPS_REVISION, REVISION, SELECT_REVISION } from './revision.ts';
import { ROW_CHANGES } from './row-changes.ts';
import { SEQUENCES } from './sequences.ts';
import { SPOOLS } from './spools.ts';
import { ADDED_TABLES, TABLE_ACCESS, TABLES } from './tables.ts';

const PROBLEMS_SHOWN = 10;
/** How the message of `strata_shards.publish` begins if it refuses a schema. */
const BROKEN_RULE = 'ST-S015: ';
const FUNCTIONS = [
  TABLE_ACCESS,
  ROW_CHANGES,
  REFERENCES,
  CLEANUP,
  LOOKUPS,
  GUARDS,
  RELAYED_LOCKS,
  SEQUENCES,
  GLOBAL_TRANSACTIONS,
  SPOOLS,
].join(';\n');

const OBJECTS = `
  SELECT classid, objid FROM pg_depend
  WHERE refclassid = 'pg_namespace'::regclass AND refobjid = to_regnamespace('strata_shards') AND deptype = 'n'
  UNION ALL SELECT 'pg_namespace'::regclass, to_regnamespace('strata_shards')`;

/**
 * Makes Postgres evaluate the built-in regex, LIKE and jsonb predicates after the shard key comparison. These
 * predicates could otherwise raise an error on leftover rows that belong to another shard.
 *
 * Postgres evaluates a scan's conditions in order of increasing cost, so a slightly higher planner cost is enough.
 * Conditions with several function calls need no change, because they already cost more than the comparison.
 */
const setPredicateCost = (cost: number): string => `
  UPDATE pg_proc SET procost = ${cost} WHERE oid < 16384 AND prorettype = 'bool'::regtype AND procost < 2
    AND prosrc ~ 'regex|like|^jsonb_(bool|path_)'`;

/**
 * Removes the `strata_shards` objects from the plpgsql extension, of which Strata has made them members. This must
 * precede dropping any of them. The drop would otherwise cascade to plpgsql, and so to the user's PL/pgSQL functions.
 */
const LEAVE_EXTENSION = `
  DELETE FROM pg_depend WHERE deptype = 'e' AND refobjid = (SELECT oid FROM pg_extension WHERE extname = 'plpgsql')
    AND (SELECT coalesce(schema, identity) FROM pg_identify_object(classid, objid, 0)) = 'strata_shards'`;

/**
 * Drops the `strata_shards` schema. The final, empty DO block is a safety check: it fails if the drop has cascaded to
 * the plpgsql extension.
 */
const DROP = `
  ${LEAVE_EXTENSION};
  DROP SCHEMA IF EXISTS strata_shards CASCADE;
  ${setPredicateCost(1)};
  DO $$ BEGIN END $$`;

const RIGHTS = `
  REVOKE ALL ON ALL ROUTINES IN SCHEMA strata_shards FROM PUBLIC;
  GRANT EXECUTE ON ROUTINE strata_shards.call, strata_shards.declare, strata_shards.check_key,
    strata_shards.spool, strata_shards.spooled, strata_shards.swap_query, strata_shards.parse_value,
    strata_shards.claim_id, strata_shards.reject_schema TO PUBLIC;
  DO $$ DECLARE o record; BEGIN
    FOR o IN SELECT i.* FROM (${OBJECTS}) AS objects, pg_identify_object(classid, objid, 0) AS i LOOP
      EXECUTE format('ALTER EXTENSION plpgsql ADD %s %s', o.type, o.identity);
    END LOOP;
  END $$`;

/**
 * What revision 3 adds besides functions. The empty table is a marker. Without the privilege, only a superuser could
 * store the router's settings for a role or a database, because Postgres does not know them.
 */
const REVISION_3 = `
  CREATE TABLE strata_shards.revision_3 ();
  GRANT SET ON PARAMETER strata.scatter, strata.multi_shard, strata.consistent_reads TO PUBLIC`;

const REVISION_4 = 'CREATE TABLE strata_shards.revision_4 ()';
const REVISION_5 = 'CREATE TABLE strata_shards.revision_5 ()';

/**
 * Adds `isOfExtension` to the routines in the stored schema description, because earlier releases of Strata did not
 * store that field. Only the home shard's description matters, because routers read no other.
 */
const MARK_EXTENSION_ROUTINES = `
  UPDATE strata_shards.schema SET content = jsonb_set(content::jsonb, '{catalog,routines}', (
    SELECT jsonb_agg(routine || jsonb_build_object('isOfExtension', (routine ->> 'oid')::oid IN (
      SELECT objid FROM pg_depend WHERE classid = 'pg_proc'::regclass AND deptype = 'e')) ORDER BY place)
    FROM jsonb_array_elements(content::jsonb #> '{catalog,routines}') WITH ORDINALITY AS r (routine, place)))::json`;

/**
 * Also turns off `strata.require_key`, so that existing user functions can still look up rows without the shard key.
 */
const FROM_REVISION_1 = `
  ${ADDED_TABLES}; ${MARK_EXTENSION_ROUTINES};
  DO $$ BEGIN EXECUTE format('ALTER DATABASE %I SET strata.require_key = off', current_database()); END $$`;

/**
 * Upgrades the `strata_shards` schema of an earlier Strata release, in one transaction. All functions are dropped and
 * recreated, except for those that triggers use, which are replaced in place.
 */
const upgradeFrom = (revision: number): string => `
  SET LOCAL lock_timeout = '5s'; SET LOCAL search_path = pg_catalog, pg_temp;
  ${LEAVE_EXTENSION};
  DO $$ DECLARE f regprocedure; BEGIN
    FOR f IN SELECT oid FROM pg_proc
      WHERE pronamespace = 'strata_shards'::regnamespace AND prorettype <> 'trigger'::regtype AND proname <> 'claim_id'
    LOOP EXECUTE format('DROP ROUTINE %s', f); END LOOP;
  END $$;
  ${[FROM_REVISION_1, REVISION_3, REVISION_4, REVISION_5].slice(revision - 1).join(';')}; ${FUNCTIONS}; ${RIGHTS};
  SELECT strata_shards.guard_tables()`;

const OBSTACLES = `
  SELECT 'publication ' || quote_ident(pubname) || ' would publish only one shard: drop it' AS message
    FROM pg_publication
  UNION ALL SELECT 'prepared transaction ' || quote_literal(gid) || ' is pending: commit it or roll it back'
    FROM pg_prepared_xacts
  UNION ALL SELECT 'the database has the encoding ' || current_setting('server_encoding') || ': use a UTF8 database'
    WHERE current_setting('server_encoding') <> 'UTF8'
  UNION ALL SELECT 'a schema named strata_shards exists: rename it' FROM pg_namespace
    WHERE nspname = 'strata_shards' AND nspowner <> 10`;

/**
 * Installs the `strata_shards` schema, and resolves to the database's OID. After an error, the caller must end the
 * session.
 */
export function install(client: Client, declaration: Declaration): Promise<number> {
  return inTransaction(client, async () => {
    await requireMd5(client);
    reject((await client.query<{ message: string }>(OBSTACLES)).rows.map(({ message }) => message));
    const tables = [TABLES, ADDED_TABLES, REVISION_3, REVISION_4, REVISION_5];
    await client.query([DROP, ...tables, FUNCTIONS, RIGHTS, setPredicateCost(1.01)].join(';\n'));
    const { rows } = await client.query<{ described: Described; oid: number }>(
      'SELECT strata_shards.describe() AS described, oid FROM pg_database WHERE datname = current_database()',
    );
    const { described, oid } = rows[0]!;
    const schema = new ShardedSchema(described.catalog, declaration);
    reject(schemaProblems(schema).map(({ object, message }) => `${object}: ${message}`));
    await client.query('SELECT strata_shards.publish($1)', [JSON.stringify(publication(schema, described, true))]);
    return oid;
  });
}

/**
 * Upgrades the SQL functions and shard key triggers of a database that an earlier Strata release has sharded. Each
 * shard is upgraded independently, so the new functions must keep working for the routers and agents of the earlier
 * release.
 */
export async function upgrade(client: Client): Promise<void> {
  await requireMd5(client);
  const revision = await revisionOf(client);
  if (revision !== undefined && revision < REVISION) await client.query(upgradeFrom(revision));
}

/** Returns the revision of the `strata_shards` schema, or undefined if it is not installed. */
export async function revisionOf(client: Client): Promise<number | undefined> {
  const { rows } = await client.query<{ revision: number | null }>(SELECT_REVISION);
  return rows[0]!.revision ?? undefined;
}

/**
 * Stores a changed schema on this shard. `published` is the JSON of a publication (schema/stored-schema.ts). Throws a
 * `Rejection` if the shard's rows or triggers break a rule of the schema. The transaction can then continue.
 */
export async function publishSchema(client: Client, published: string): Promise<void> {
  if (((await revisionOf(client)) ?? 0) < LOOKUPS_REVISION)
    throw new StrataError('conflict', 'a shard has not been restarted since Strata was upgraded: restart its endpoint');
  await client.query('SAVEPOINT publish');
  try {
    await client.query('SELECT strata_shards.publish($1)', [published]);
  } catch (error) {
    const { message } = error as Error;
    if (!message.startsWith(BROKEN_RULE)) throw error;
    await client.query('ROLLBACK TO publish');
    throw new Rejection('ST-S015', message.slice(BROKEN_RULE.length));
  }
  await client.query('RELEASE publish');
}

export async function uninstall(client: Client): Promise<void> {
  await client.query(DROP);
}

/** Stored rows are placed by MD5 (buckets.ts), so no other hash can replace it. */
async function requireMd5(client: Client): Promise<void> {
  if (!(await lacksMd5(client))) return;
  const hint = 'use a Postgres build or a host that is not in FIPS mode';
  throw new StrataError('conflict', `sharding needs md5(), which fails in FIPS mode: ${hint}`);
}

async function inTransaction<T>(client: Client, work: () => Promise<T>): Promise<T> {
  await client.query(`BEGIN ISOLATION LEVEL READ COMMITTED;
    SET LOCAL lock_timeout = '5s'; SET LOCAL client_min_messages = warning`);
  const result = await work();
  await client.query('COMMIT');
  return result;
}

function reject(problems: readonly string[]): void {
  if (problems.length === 0) return;
  const more = problems.length > PROBLEMS_SHOWN ? ['"strata shards check" lists the rest'] : [];
  const lines = [...problems.slice(0, PROBLEMS_SHOWN), ...more].map((problem) => `\n  ${problem}`);
  throw new StrataError('bad-request', `cannot shard the database:${lines.join('')}`);
}
