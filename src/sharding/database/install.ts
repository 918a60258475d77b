/** Creates, upgrades and removes the `strata_shards` schema. The client is a session of the platform's superuser. */
import type { Client } from 'pg';
import type { Declaration } from '../../api/shards/layout.ts';
import { StrataError } from '../../base/errors.ts';
import { lacksMd5 } from '../../postgres/auth/fips.ts';
import { readSqlFile } from '../../postgres/sql-text.ts';
import { Rejection } from '../rejection.ts';
import { CATALOG_OBJECT } from '../schema/catalog.ts';
import { ShardedSchema } from '../schema/declaration.ts';
import { schemaProblems } from '../schema/problems.ts';
import { type Described, publication } from '../schema/stored-schema.ts';
import { LOOKUPS_REVISION, REVISION, SELECT_REVISION } from './revision.ts';

const PROBLEMS_SHOWN = 10;
/** How the message of `strata_shards.publish` begins if it refuses a schema. */
const BROKEN_RULE = 'ST-S015: ';
/** The files of functions, in order: Postgres checks the body of an SQL function when it creates the function. */
const FUNCTIONS = [
  ...['table-access', 'row-changes', 'references', 'cleanup', 'lookups', 'guards', 'locks', 'sequences'],
  ...['global-transactions', 'spools'],
];
/** The body of `strata_shards.describe`. */
const DESCRIPTION = `SELECT json_build_object(
  'catalog', ${CATALOG_OBJECT}, 'oids', (SELECT json_object_agg(name, id) FROM strata_shards.oids()))`;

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
    await uninstall(client);
    await client.query(script(['tables', ...revisionsAfter(1), ...FUNCTIONS, 'privileges', 'predicate-cost']));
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
 * Upgrades the SQL functions and shard key triggers of a database to `REVISION`. Each shard is upgraded
 * independently, so the new functions must keep working for the routers and agents of the previous release.
 */
export async function upgrade(client: Client): Promise<void> {
  await requireMd5(client);
  const revision = await revisionOf(client);
  if (revision === undefined || revision >= REVISION) return;
  const changes = [...revisionsAfter(revision), ...(revision === 1 ? ['from-revision-1'] : [])];
  // The statements are sent as one string, so that they run in one transaction.
  await client.query(`SET LOCAL lock_timeout = '5s'; SET LOCAL search_path = pg_catalog, pg_temp;
    ${script(['leave-extension', 'drop-routines', ...changes, ...FUNCTIONS, 'privileges'])}
    SELECT strata_shards.guard_tables()`);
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
  await client.query(script(['leave-extension', 'drop-schema', 'predicate-cost'], '1'));
}

/** Joins the SQL files of this directory. `cost` is the variable of predicate-cost.sql. */
function script(names: readonly string[], cost = '1.01'): string {
  return names
    .map((name) => readSqlFile(import.meta.dirname, `${name}.sql`, { description: DESCRIPTION, cost }))
    .join('');
}

function revisionsAfter(revision: number): string[] {
  return Array.from({ length: REVISION - revision }, (_, at) => `revision-${revision + 1 + at}`);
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
