/**
 * Reads the settings, privileges and comment of the current database, and the settings of roles. These are stored in
 * shared catalogs.
 */
import type { Client } from 'pg';
import { literal, quoteName, settingStatement } from '../../postgres/sql-text.ts';
import { readJson } from '../core/tables.ts';

export interface DatabaseProperty {
  readonly value: string;
  /**
   * Builds the statements that set and reset the property. Absent if the property is not merged. `database` has the
   * form `DATABASE name`.
   */
  readonly statements?: (database: string) => { readonly give: string; readonly takeAway: string };
  readonly grantee?: string;
}

type Row =
  | {
      readonly kind: 'setting';
      readonly config: string;
      readonly role: string | null;
      readonly isUserSettable: boolean;
    }
  | {
      readonly kind: 'privilege';
      readonly privilege: string;
      readonly grantee: string | null;
      readonly isGrantable: boolean;
    }
  | { readonly kind: 'comment' | 'connection limit' | 'owner'; readonly value: string | null };

/**
 * Selects the current database's properties. A role's setting for this database comes after its setting for all
 * databases, so that it overrides that one, as it does at login.
 */
const PROPERTIES = `SELECT found::text FROM pg_database d, LATERAL (
    (SELECT json_build_object('kind', 'setting', 'config', config, 'role', rolname,
        'isUserSettable', EXISTS (
          SELECT FROM pg_settings WHERE name = split_part(config, '=', 1) AND context = 'user' AND name !~ '\\.'))
      FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole, unnest(setconfig) AS config
      WHERE setdatabase IN (0, d.oid) AND (r.oid IS NULL OR rolcanlogin AND NOT rolsuper) ORDER BY setdatabase)
    UNION ALL SELECT json_build_object(
        'kind', 'privilege', 'privilege', privilege_type, 'grantee', rolname, 'isGrantable', bool_or(is_grantable))
      FROM aclexplode(COALESCE(datacl, acldefault('d', datdba))) LEFT JOIN pg_roles r ON r.oid = grantee
      WHERE grantee <> datdba GROUP BY privilege_type, rolname
    UNION ALL SELECT json_build_object('kind', kind, 'value', value)
      FROM (VALUES
        ('comment', shobj_description(d.oid, 'pg_database')),
        ('connection limit', datconnlimit::text),
        ('owner', pg_get_userbyid(datdba)::text)) AS others (kind, value)
  ) AS properties (found) WHERE datname = current_database()`;

/** Returns the database's properties, keyed by a description for users such as `setting search_path`. */
export async function readDatabaseProperties(client: Client): Promise<Map<string, DatabaseProperty>> {
  return new Map((await readJson<Row>(client, PROPERTIES)).flatMap(propertyOf));
}

/** Returns the descriptions of the properties that differ between two databases. */
export async function differingDatabaseProperties(clients: readonly [Client, Client]): Promise<string[]> {
  const [before, after] = await Promise.all(clients.map(readDatabaseProperties));
  const names = new Set([...before!.keys(), ...after!.keys()]);
  return [...names].filter((name) => before!.get(name)?.value !== after!.get(name)?.value).sort();
}

function propertyOf(row: Row): [string, DatabaseProperty][] {
  if (row.kind === 'setting') {
    const { name } = settingStatement('', row.config);
    const value = row.config.slice(name.length + 1);
    if (row.role !== null) return [[`setting ${name} of role ${quoteName(row.role)}`, { value }]];
    const statements = (database: string) => ({
      give: settingStatement(database, row.config).sql,
      takeAway: `ALTER ${database} RESET ${quoteName(name)}`,
    });
    // Custom settings are not merged, because they often hold values that must differ between branches, such as
    // secrets.
    return [[`setting ${name}`, row.isUserSettable ? { value, statements } : { value }]];
  }
  if (row.kind === 'privilege') {
    const { privilege, grantee } = row;
    const whom = grantee === null ? 'PUBLIC' : quoteName(grantee);
    const option = row.isGrantable ? ' WITH GRANT OPTION' : '';
    const statements = (database: string) => ({
      give: `GRANT ${privilege} ON ${database} TO ${whom}${option}`,
      takeAway: `REVOKE ${privilege} ON ${database} FROM ${whom}`,
    });
    const property = { value: `granted${option}`, statements, ...(grantee === null ? {} : { grantee }) };
    return [[`privilege ${privilege} of ${whom}`, property]];
  }
  const { kind, value } = row;
  if (value === null) return [];
  const statements = (database: string) => ({
    give: `COMMENT ON ${database} IS ${literal(value)}`,
    takeAway: `COMMENT ON ${database} IS NULL`,
  });
  return [[kind, kind === 'comment' ? { value, statements } : { value }]];
}
