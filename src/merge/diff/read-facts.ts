/** Extracts a database's schema as pg-delta facts. A fact is a unit such as a table, a column's default or a grant. */
import type { Fact, FactBase, StableId } from '@supabase/pg-delta/core';
import type { ExtractResult } from '@supabase/pg-delta/extract';
import type { Client, Pool } from 'pg';
import { emptyQueryTest } from './absent-kinds.ts';
import { isOpenInMapping, type Secrets } from './secrets.ts';
import { readJson } from '../core/tables.ts';
import { asPlatformWith, type UserPrivileges } from '../core/user-privileges.ts';
import { inScope } from '../core/scope.ts';

export type SchemaFacts = Pick<ExtractResult, 'factBase' | 'diagnostics'>;

interface WithOptions {
  readonly id: StableId;
  /** The options of a foreign-data wrapper, server, foreign table or user mapping, each as `key=value`. */
  readonly options: readonly string[];
}

const OPTIONS = `SELECT json_build_object('id', id, 'options', ARRAY(SELECT unnest(options) ORDER BY 1))::text FROM (
  SELECT json_build_object('kind', 'fdw', 'name', fdwname), fdwoptions FROM pg_foreign_data_wrapper
  UNION ALL SELECT json_build_object('kind', 'server', 'name', srvname), srvoptions FROM pg_foreign_server
  UNION ALL SELECT json_build_object('kind', 'foreignTable', 'schema', nspname, 'name', relname), ftoptions
    FROM pg_foreign_table JOIN pg_class c ON c.oid = ftrelid JOIN pg_namespace n ON n.oid = relnamespace
  UNION ALL SELECT json_build_object('kind', 'userMapping', 'server', srvname, 'role', COALESCE(rolname, 'PUBLIC')),
      umoptions
    FROM pg_user_mapping JOIN pg_foreign_server s ON s.oid = umserver LEFT JOIN pg_roles r ON r.oid = umuser
) AS found (id, options)`;

/** pg-delta supports only stored generated columns. This suffix on the expression marks a virtual one. */
const VIRTUAL = ' /* virtual */';

/**
 * A placeholder row filter that marks a table in a publication's EXCEPT list. The schema diff library pg-delta does not
 * support EXCEPT, so it is told that the table is published with this filter.
 */
export const EXCLUDED = 'false /* EXCEPT */';
/**
 * Marks a publication as FOR ALL SEQUENCES in the schema that pg-delta sees. The marker is added to the publication's
 * list of published operations.
 */
export const ALL_SEQUENCES = 'all sequences';
const SEQUENCE_PUBLICATIONS = `SELECT to_json(pubname)::text FROM pg_publication p
  WHERE to_jsonb(p) ->> 'puballsequences' = 'true'`;

const FIRST_NORMAL_OID = 16384;
const SHARD_SCHEMA = 'strata_shards';
/** The start of pg-delta's query for the kinds of objects that it does not model. */
const UNMODELED = `SELECT 'cast'::text AS kind,`;

/** Patches for pg-delta's catalog queries, as pairs of original text and replacement. */
const QUERY_PATCHES: readonly (readonly [string, string])[] = [
  [
    'pg_get_expr(ad.adbin, ad.adrelid) AS default_expr',
    `pg_get_expr(ad.adbin, ad.adrelid) || CASE a.attgenerated WHEN 'v' THEN '${VIRTUAL}' ELSE '' END AS default_expr`,
  ],
  // Print a type's default from its expression tree. The stored text is unreliable, because its names are qualified
  // according to the search path of the session that created the type.
  ['t.typdefault AS default_expr', 'pg_get_expr(t.typdefaultbin, 0) AS default_expr'],
  // If a table's replica identity index was dropped, report its replica identity as NOTHING, which is how it behaves.
  // pg-delta could not write a statement for the original state.
  [
    'c.relreplident AS',
    `CASE WHEN c.relreplident = 'i' AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisreplident)
      THEN 'n' ELSE c.relreplident END AS`,
  ],
  [
    'pg_get_expr(pr.prqual, pr.prrelid)',
    `CASE WHEN p.puballtables THEN '${EXCLUDED}' ELSE pg_get_expr(pr.prqual, pr.prrelid) END`,
  ],
  // Report a dependency on a multirange, or on an array of one, as a dependency on the underlying range type.
  [
    'THEN tt.typelem ELSE tt.oid END',
    `THEN COALESCE((SELECT rngtypid FROM pg_range WHERE rngmultitypid = tt.typelem), tt.typelem)
      ELSE COALESCE((SELECT rngtypid FROM pg_range WHERE rngmultitypid = tt.oid), tt.oid) END`,
  ],
  // Skip built-in objects, which pg-delta does not compare. Resolving their dependencies takes longer than reading a
  // small schema.
  ["WHERE d.deptype IN ('n', 'a')", `WHERE d.deptype IN ('n', 'a') AND d.objid >= ${FIRST_NORMAL_OID}`],
  ["WHERE pp.prokind IN ('f','p','a','w')", `WHERE pp.oid >= ${FIRST_NORMAL_OID}`],
  ['cln.oid = cl.collnamespace', `cln.oid = cl.collnamespace AND cl.oid >= ${FIRST_NORMAL_OID}`],
];

/**
 * Corrects a statement from pg-delta, which writes every generated column as STORED. A column whose expression ends
 * with the `VIRTUAL` marker is declared VIRTUAL instead.
 */
export function withVirtualColumns(sql: string): string {
  return sql.replaceAll(`${VIRTUAL}) STORED`, ') VIRTUAL');
}

/**
 * Reads the schema as pg-delta facts (objects and their parts), with placeholders for secrets. The diagnostics list the
 * kinds of objects that pg-delta does not model only with `withUnmodeled`.
 */
export async function readFacts(
  client: Client,
  secrets: Secrets,
  rights: UserPrivileges | undefined,
  withUnmodeled = false,
): Promise<SchemaFacts> {
  const [{ buildFactBase, encodeId }, { extract }] = await Promise.all([
    import('@supabase/pg-delta/core'),
    import('@supabase/pg-delta/extract'),
  ]);
  const { factBase: extracted, diagnostics } = await extract(poolOf(client, withUnmodeled));
  const own = (await hasShardSchema(client)) ? factsOfShardSchema(extracted, encodeId) : new Set<string>();
  const isUsers = (id: StableId): boolean => !own.has(encodeId(id));
  const factBase =
    own.size === 0
      ? extracted
      : buildFactBase(
          extracted.facts().filter(({ id }) => isUsers(id)),
          extracted.edges.filter(({ from, to }) => isUsers(from) && isUsers(to)),
        );
  if (!factBase.facts().some(({ id }) => ['server', 'fdw', 'publication'].includes(id.kind)))
    return { factBase, diagnostics };
  const facts = new Map(factBase.facts().map((fact) => [encodeId(fact.id), fact]));
  for (const name of await readJson<string>(client, SEQUENCE_PUBLICATIONS)) {
    const fact = factBase.get({ kind: 'publication', name });
    if (fact === undefined) continue;
    const publish = [...(fact.payload['publish'] as readonly string[]), ALL_SEQUENCES];
    facts.set(encodeId(fact.id), { ...fact, payload: { ...fact.payload, publish } });
  }
  // Read the options of foreign data wrappers, servers, tables and user mappings separately. pg-delta uses one
  // placeholder for all secret values, and omits other roles' user mappings, which users cannot read.
  for (const { id, options } of await asPlatformWith(rights, [client], () => readJson<WithOptions>(client, OPTIONS))) {
    const fact: Fact | undefined =
      id.kind === 'userMapping'
        ? { id, parent: { kind: 'server', name: id.server }, payload: { options: options.filter(isOpen) } }
        : factBase.get(id);
    if (fact === undefined || (fact.parent !== undefined && !factBase.has(fact.parent))) continue;
    const open = fact.payload['options'] as readonly string[];
    const hidden = options.map((option) => {
      const key = option.slice(0, option.indexOf('='));
      return open.includes(option) ? option : `${key}=${secrets.standIn(key, option.slice(key.length + 1))}`;
    });
    facts.set(encodeId(id), { ...fact, payload: { ...fact.payload, options: hidden } });
  }
  return { factBase: buildFactBase([...facts.values()], [...factBase.edges]), diagnostics };
}

async function hasShardSchema(client: Client): Promise<boolean> {
  const text = `SELECT FROM pg_catalog.pg_namespace WHERE nspname = '${SHARD_SCHEMA}' AND nspowner = 10`;
  return (await client.query(text)).rowCount === 1;
}

/** Returns the encoded IDs of the schema that Strata installs in a sharded database, and of everything in it. */
function factsOfShardSchema(all: FactBase, encodeId: (id: StableId) => string): Set<string> {
  const found = new Set<string>();
  const add = ({ id }: Fact): void => {
    found.add(encodeId(id));
    for (const child of all.childrenOf(id)) add(child);
  };
  for (const fact of all.facts()) {
    const { id } = fact;
    if (id.kind === 'schema' ? id.name === SHARD_SCHEMA : 'schema' in id && id.schema === SHARD_SCHEMA) add(fact);
  }
  return found;
}

/** Returns true if a user mapping's option is not secret. For other objects, pg-delta decides that. */
function isOpen(option: string): boolean {
  return isOpenInMapping(option.slice(0, option.indexOf('=')));
}

/**
 * Wraps one client as a pool for pg-delta. Its transactions become savepoints, so the client's own transaction stays
 * open.
 */
function poolOf(client: Client, withUnmodeled: boolean): Pool {
  const isEmpty = emptyQueryTest(client);
  const query = async (text: string, values?: unknown[]): Promise<unknown> => {
    if (text.startsWith('BEGIN')) return client.query('SAVEPOINT extracted');
    if (text === 'COMMIT' || text === 'ROLLBACK') return client.query('ROLLBACK TO extracted; RELEASE extracted');
    if ((!withUnmodeled && text.startsWith(UNMODELED)) || (await isEmpty(text))) return { rows: [] };
    return client.query(
      inScope(
        client,
        QUERY_PATCHES.reduce((sql, [was, is]) => sql.replace(was, is), text),
      ),
      values,
    );
  };
  return { connect: async () => ({ query, release: () => {} }) } as unknown as Pool;
}
