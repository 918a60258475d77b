/** Reads the parts of a running compute's Postgres cluster that a diff does not show (api/agent.ts). */
import type { Client } from 'pg';
import type { ClusterInventory, UncomparedRows } from '../api/agent.ts';
import { NO_PASSWORD } from '../compute/admin/admin.ts';
import { HAS_STORED_SECRETS } from '../compute/admin/inherited-secrets.ts';
import { pick, sql } from '../postgres/catalog/query.ts';
import { COLUMN, columns, RELATION, relations } from '../postgres/catalog/relations.ts';

interface ClusterRow extends Omit<ClusterInventory, 'databases'> {
  readonly databaseNames: readonly string[];
}

interface DatabaseRow extends Pick<ClusterInventory, 'definitions'> {
  readonly unloggedTables: ClusterInventory['databases'][number]['unloggedTables'];
  readonly hasUnloggedSequences: boolean;
  readonly views: readonly UncomparedRows[];
  readonly hasSecrets: boolean;
}

/**
 * SQL that selects the Postgres cluster's roles and databases, with their definitions. It excludes the platform's own
 * roles, whose password is NO_PASSWORD. A role's attributes are listed only if they differ from the defaults, because
 * only then would a merge, which creates roles with default attributes, lose them.
 */
const CLUSTER = `WITH roles AS (SELECT * FROM pg_authid WHERE rolpassword IS DISTINCT FROM '${NO_PASSWORD}'),
  databases AS (
    SELECT *,
      datallowconn AND datconnlimit NOT IN (0, -2) AND pg_encoding_to_char(encoding) <> 'SQL_ASCII' AS is_compared
    FROM pg_database WHERE datname NOT IN ('template0', 'template1') AND datdba IN (SELECT oid FROM roles)),
  definitions (description, value) AS (
    SELECT format('role %I', rolname), '' FROM roles WHERE oid >= 16384
    UNION ALL SELECT format('the attributes of role %I', rolname), attributes
      FROM roles, concat_ws(' ', rolinherit, rolcreaterole, rolcreatedb, rolreplication, rolbypassrls, rolconnlimit,
        extract(epoch FROM rolvaliduntil)) AS attributes
      WHERE oid >= 16384 AND attributes <> 't f f f f -1'
    UNION ALL SELECT format('the membership of role %I in %I', m.rolname, r.rolname),
        concat(bool_or(admin_option), max(to_jsonb(a) ->> 'inherit_option'), max(to_jsonb(a) ->> 'set_option'))
      FROM pg_auth_members a JOIN roles m ON m.oid = member JOIN roles r ON r.oid = roleid
      WHERE member >= 16384 GROUP BY m.rolname, r.rolname
    UNION ALL SELECT format('database %I', datname),
        concat_ws(' ', pg_get_userbyid(datdba), datconnlimit, datallowconn, datistemplate)
      FROM databases
    UNION ALL
      SELECT concat('setting ', split_part(config, '=', 1),
          ' of role ' || quote_ident(rolname), ' in database ' || quote_ident(datname)),
        config
      FROM pg_db_role_setting
        LEFT JOIN roles r ON r.oid = setrole
        LEFT JOIN databases d ON d.oid = setdatabase,
        unnest(setconfig) AS config
      WHERE (setrole = 0 OR r.oid >= 16384) AND (setdatabase = 0 OR d.oid IS NOT NULL))
  SELECT (SELECT json_object_agg(description, encode(sha256(textsend(value)), 'hex')) FROM definitions) AS definitions,
    ARRAY(SELECT datname::text FROM databases WHERE is_compared ORDER BY oid) AS "databaseNames",
    ARRAY(SELECT json_build_object(
        'description', format('the contents of database %I', datname), 'databaseOid', oid::int8)
      FROM databases WHERE NOT is_compared) AS "uncomparedRows",
    ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'logical' ORDER BY 1) AS "logicalSlots",
    ARRAY(SELECT subname::text FROM pg_subscription WHERE subenabled ORDER BY 1) AS "enabledSubscriptions",
    ARRAY(SELECT gid FROM pg_prepared_xacts ORDER BY 1) AS "preparedTransactions",
    ARRAY(SELECT pid FROM pg_stat_activity
      WHERE backend_type = 'client backend' AND backend_xid IS NOT NULL AND usesysid <> 10) AS "writerPids"`;

const UNMERGED_CATALOGS = ['pg_cast', 'pg_operator', 'pg_opclass', 'pg_opfamily', 'pg_ts_config', 'pg_ts_dict'];

const UNMERGED_OBJECTS = UNMERGED_CATALOGS.map(
  (catalog) => `SELECT tableoid, oid FROM ${catalog} WHERE oid >= 16384`,
).join(' UNION ALL ');

const UNLOGGED_TABLES = relations(
  {
    ...pick(RELATION, 'schema', 'name'),
    isEmpty: sql<boolean>('pg_relation_size(c.oid) = 0'),
    columns: columns(sql<string>(`format('%I %s %s', ${COLUMN.name}, ${COLUMN.type}, a.attgenerated)`)).all,
  },
  { where: `${RELATION.kind} = 'r' AND ${RELATION.isUnlogged}` },
);

const DATABASE = `SELECT (
    SELECT COALESCE(
      json_object_agg(format('%s in database %I', pg_describe_object(catalog, id, 0), current_database()), ''), '{}')
    FROM (${UNMERGED_OBJECTS}) AS objects (catalog, id)
    WHERE NOT EXISTS (SELECT FROM pg_depend WHERE classid = catalog AND objid = id AND deptype = 'e')) AS definitions,
  ${UNLOGGED_TABLES.all} AS "unloggedTables",
  EXISTS (SELECT FROM pg_class WHERE relkind = 'S' AND relpersistence = 'u') AS "hasUnloggedSequences",
  ARRAY(SELECT json_build_object('description', format('the rows of materialized view %s', c.oid::regclass),
      'databaseOid', d.oid::int8, 'relfilenode', relfilenode::int8)
    FROM pg_class c, pg_database d WHERE relkind = 'm' AND datname = current_database()) AS views,
  ${HAS_STORED_SECRETS} AS "hasSecrets"`;

export async function readInventory(open: (database: string) => Promise<Client>): Promise<ClusterInventory> {
  const read = async <Row extends object>(database: string, query: string): Promise<Row> => {
    const client = await open(database);
    return (await client.query<Row>(query).finally(() => client.end())).rows[0]!;
  };
  const { databaseNames, ...cluster } = await read<ClusterRow>('template1', CLUSTER);
  const databases: (DatabaseRow & { readonly name: string })[] = [];
  for (const name of databaseNames) databases.push({ name, ...(await read<DatabaseRow>(name, DATABASE)) });
  return {
    ...cluster,
    definitions: Object.fromEntries([cluster, ...databases].flatMap(({ definitions }) => Object.entries(definitions))),
    databases: databases.map(({ name, unloggedTables, hasUnloggedSequences }) => ({
      name,
      unloggedTables,
      hasUnloggedSequences,
    })),
    databasesWithSecrets: databases.flatMap(({ name, hasSecrets }) => (hasSecrets ? name : [])),
    uncomparedRows: [...cluster.uncomparedRows, ...databases.flatMap(({ views }) => views)],
  };
}
