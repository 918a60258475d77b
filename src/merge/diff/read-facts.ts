/** The schema of a database as facts, as pg-delta has them: a table, a column's default, a grant. */
import type { Fact, StableId } from '@supabase/pg-delta/core';
import type { ExtractResult } from '@supabase/pg-delta/extract';
import type { Client, Pool } from 'pg';
import { isOpenInMapping, type Secrets } from './secrets.ts';
import { readJson } from '../core/tables.ts';
import { asPlatformWith, type UsersRights } from '../core/users-rights.ts';
import { inScope } from '../core/scope.ts';

export type SchemaFacts = Pick<ExtractResult, 'factBase' | 'diagnostics'>;

interface WithOptions {
  readonly id: StableId;
  /** `key=value` */
  readonly options: readonly string[];
}

const OPTIONS = `SELECT json_build_object('id', id, 'options', ARRAY(SELECT unnest(options) ORDER BY 1))::text FROM (
  SELECT json_build_object('kind', 'fdw', 'name', fdwname), fdwoptions FROM pg_foreign_data_wrapper
  UNION ALL SELECT json_build_object('kind', 'server', 'name', srvname), srvoptions FROM pg_foreign_server
  UNION ALL SELECT json_build_object('kind', 'foreignTable', 'schema', nspname, 'name', relname), ftoptions
    FROM pg_foreign_table JOIN pg_class c ON c.oid = ftrelid JOIN pg_namespace n ON n.oid = relnamespace
  UNION ALL SELECT json_build_object('kind', 'userMapping', 'server', srvname, 'role', COALESCE(rolname, 'PUBLIC')), umoptions
    FROM pg_user_mapping JOIN pg_foreign_server s ON s.oid = umserver LEFT JOIN pg_roles r ON r.oid = umuser
) AS found (id, options)`;

/** pg-delta knows stored ones alone. Of a virtual column the expression ends so. */
const VIRTUAL = ' /* virtual */';

/** A table in the EXCEPT list of a publication is a member with this row filter. */
export const EXCLUDED = 'false /* EXCEPT */';
/** A publication FOR ALL SEQUENCES has this among the operations that it publishes. */
export const ALL_SEQUENCES = 'all sequences';
const SEQUENCE_PUBLICATIONS = `SELECT to_json(pubname)::text FROM pg_publication p WHERE to_jsonb(p) ->> 'puballsequences' = 'true'`;

const FIRST_NORMAL_OID = 16384;

/** In the queries of pg-delta: what they have, and what is asked in its place. */
const MENDED: readonly (readonly [string, string])[] = [
  [
    'pg_get_expr(ad.adbin, ad.adrelid) AS default_expr',
    `pg_get_expr(ad.adbin, ad.adrelid) || CASE a.attgenerated WHEN 'v' THEN '${VIRTUAL}' ELSE '' END AS default_expr`,
  ],
  // The stored text has names as the search path of its author resolved them.
  ['t.typdefault AS default_expr', 'pg_get_expr(t.typdefaultbin, 0) AS default_expr'],
  // A replica identity whose index was dropped behaves as NOTHING. pg-delta cannot write a statement for it.
  [
    'c.relreplident AS',
    `CASE WHEN c.relreplident = 'i' AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisreplident)
      THEN 'n' ELSE c.relreplident END AS`,
  ],
  [
    'pg_get_expr(pr.prqual, pr.prrelid)',
    `CASE WHEN p.puballtables THEN '${EXCLUDED}' ELSE pg_get_expr(pr.prqual, pr.prrelid) END`,
  ],
  // What needs a multirange, or an array of it, needs its range.
  [
    'THEN tt.typelem ELSE tt.oid END',
    `THEN COALESCE((SELECT rngtypid FROM pg_range WHERE rngmultitypid = tt.typelem), tt.typelem)
      ELSE COALESCE((SELECT rngtypid FROM pg_range WHERE rngmultitypid = tt.oid), tt.oid) END`,
  ],
  // Built-in objects are not facts. Resolving their dependencies takes longer than reading a small schema.
  ["WHERE d.deptype IN ('n', 'a')", `WHERE d.deptype IN ('n', 'a') AND d.objid >= ${FIRST_NORMAL_OID}`],
  ["WHERE pp.prokind IN ('f','p','a','w')", `WHERE pp.oid >= ${FIRST_NORMAL_OID}`],
  ['cln.oid = cl.collnamespace', `cln.oid = cl.collnamespace AND cl.oid >= ${FIRST_NORMAL_OID}`],
];

/** Of a statement that pg-delta has made of these facts. */
export function withVirtualColumns(sql: string): string {
  return sql.replaceAll(`${VIRTUAL}) STORED`, ') VIRTUAL');
}

/** With stand-ins for what is secret. */
export async function readFacts(
  client: Client,
  secrets: Secrets,
  rights: UsersRights | undefined,
): Promise<SchemaFacts> {
  const [{ buildFactBase, encodeId }, { extract }] = await Promise.all([
    import('@supabase/pg-delta/core'),
    import('@supabase/pg-delta/extract'),
  ]);
  const { factBase, diagnostics } = await extract(poolOf(client));
  if (!factBase.facts().some(({ id }) => ['server', 'fdw', 'publication'].includes(id.kind)))
    return { factBase, diagnostics };
  const facts = new Map(factBase.facts().map((fact) => [encodeId(fact.id), fact]));
  for (const name of await readJson<string>(client, SEQUENCE_PUBLICATIONS)) {
    const fact = factBase.get({ kind: 'publication', name });
    if (fact === undefined) continue;
    const publish = [...(fact.payload['publish'] as readonly string[]), ALL_SEQUENCES];
    facts.set(encodeId(fact.id), { ...fact, payload: { ...fact.payload, publish } });
  }
  // pg-delta has one placeholder for all values, and leaves out the mappings of other roles, which no user may read.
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

/** Of a user mapping. Of other objects pg-delta knows which are no secrets. */
function isOpen(option: string): boolean {
  return isOpenInMapping(option.slice(0, option.indexOf('=')));
}

/** A pool of one client, which is in a transaction and stays there. */
function poolOf(client: Client): Pool {
  const query = async (text: string, values?: unknown[]): Promise<unknown> => {
    if (text.startsWith('BEGIN')) return client.query('SAVEPOINT extracted');
    if (text === 'COMMIT' || text === 'ROLLBACK') return client.query('ROLLBACK TO extracted; RELEASE extracted');
    return client.query(
      inScope(
        client,
        MENDED.reduce((sql, [was, is]) => sql.replace(was, is), text),
      ),
      values,
    );
  };
  return { connect: async () => ({ query, release: () => {} }) } as unknown as Pool;
}
