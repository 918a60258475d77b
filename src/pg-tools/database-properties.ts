/**
 * What belongs to a database itself, not to what is in it: encoding and locale, which it must be made with, and its settings, privileges, comment, … pg_dump has
 * it only for a pg_restore that makes the database, of the same name and on a server that has all of it. So it is read from the source here, and made or named.
 */
import { type Client, DatabaseError, escapeIdentifier, escapeLiteral } from 'pg';
import { settingStatement } from '../postgres/sql-text.ts';
import type { RestoreError } from './restore-errors.ts';

/** How a database is made. */
export interface DatabaseForm {
  readonly encoding: string;
  readonly provider: 'libc' | 'icu' | 'builtin';
  /** The C library's locales, which every database has. */
  readonly collate: string;
  readonly ctype: string;
  /** The provider's own, unless it is libc. */
  readonly locale?: string;
  readonly icuRules?: string;
}

export interface DatabaseProperties extends DatabaseForm {
  /** Numbers of texts (`textOf`), as this database sorts them. */
  readonly order: readonly number[];
  /** `code upper lower`, for each character. */
  readonly folding: readonly string[];
  readonly tablespace: string;
  readonly connectionLimit: number;
  readonly isTemplate: boolean;
  readonly comment: string | null;
  /** `config` as pg_db_role_setting has it: `name=value`. Without a role: of everybody. */
  readonly settings: readonly { readonly role: string | null; readonly config: string }[];
  readonly labels: readonly { readonly provider: string; readonly label: string }[];
  /** But for the owner's. Without a grantee: everybody's. */
  readonly grants: readonly {
    readonly grantee: string | null;
    readonly privileges: string;
    readonly option: boolean;
  }[];
}

/** A property that is no part of the form. */
export interface PropertyStatement {
  /** As pg_restore names it. */
  readonly kind: string;
  readonly name: string;
  /** May hold a secret: settings do. */
  readonly sql: string;
}

/** Characters that sort and fold in interesting ways: Latin, Greek and Cyrillic, or what the encoding has in one byte. */
const LAST_CHARACTER = `CASE WHEN pg_encoding_to_char(encoding) = 'UTF8' THEN 1327 WHEN pg_encoding_max_length(encoding) = 1 THEN 255 ELSE 126 END`;
/**
 * One JSON value, of any Postgres from 9.4 on: later columns of pg_database are taken from the row as a whole. The answer comes in UTF-8, whatever the database's
 * encoding is; but bytes of SQL_ASCII are in none.
 */
export const PROPERTIES_QUERY = `
  SELECT json_build_object(
    'client_encoding', set_config('client_encoding', CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END, false),
    'row', row_to_json(d),
    'encoding', pg_encoding_to_char(encoding),
    'tablespace', (SELECT spcname FROM pg_tablespace AS t WHERE t.oid = dattablespace),
    'comment', shobj_description(d.oid, 'pg_database'),
    'order', (SELECT json_agg(number ORDER BY text)
                FROM (SELECT 2 * c AS number, chr(c) AS text FROM generate_series(33, ${LAST_CHARACTER}) AS c
                      UNION ALL SELECT 2 * c + 1, 'a' || chr(c) || 'b' FROM generate_series(33, ${LAST_CHARACTER}) AS c) AS texts),
    'folding', (SELECT json_agg(format('%s %s %s', c, ascii(upper(chr(c))), ascii(lower(chr(c)))) ORDER BY c)
                  FROM generate_series(33, ${LAST_CHARACTER}) AS c),
    'settings', (SELECT coalesce(json_agg(json_build_object('role', rolname, 'config', config)), '[]')
                   FROM pg_db_role_setting LEFT JOIN pg_roles AS r ON r.oid = setrole, unnest(setconfig) AS config WHERE setdatabase = d.oid),
    'labels', (SELECT coalesce(json_agg(json_build_object('provider', provider, 'label', label)), '[]')
                 FROM pg_shseclabel WHERE classoid = 'pg_database'::regclass AND objoid = d.oid),
    'grants', (SELECT coalesce(json_agg(json_build_object('grantee', CASE WHEN grantee <> 0 THEN pg_get_userbyid(grantee) END,
                                                          'privileges', privileges, 'option', is_grantable)), '[]')
                 FROM (SELECT grantee, is_grantable, string_agg(privilege_type, ', ' ORDER BY privilege_type) AS privileges
                         FROM aclexplode(coalesce(datacl, acldefault('d', datdba))) WHERE grantee <> datdba GROUP BY 1, 2) AS g))
    FROM pg_database AS d WHERE datname = current_database()`;

interface PropertiesAnswer extends Pick<
  DatabaseProperties,
  'encoding' | 'tablespace' | 'comment' | 'order' | 'folding' | 'settings' | 'labels' | 'grants'
> {
  readonly row: {
    readonly datcollate: string;
    readonly datctype: string;
    readonly datconnlimit: number;
    readonly datistemplate: boolean;
    /** From 15 on; before there was libc only. */
    readonly datlocprovider?: string;
    /** In 15 and 16; datlocale afterwards. */
    readonly daticulocale?: string | null;
    readonly datlocale?: string | null;
    /** From 16 on. */
    readonly daticurules?: string | null;
  };
}

const PROVIDERS: Readonly<Record<string, DatabaseForm['provider']>> = { c: 'libc', i: 'icu', b: 'builtin' };

/** `answer`: what PROPERTIES_QUERY gave. */
export function readProperties(answer: unknown): DatabaseProperties {
  const { row, encoding, tablespace, comment, order, folding, settings, labels, grants } = answer as PropertiesAnswer;
  const locale = row.datlocale ?? row.daticulocale ?? undefined;
  return {
    ...{ encoding, tablespace, comment, order, folding, settings, labels, grants },
    provider: PROVIDERS[row.datlocprovider ?? 'c'] ?? 'libc',
    collate: row.datcollate,
    ctype: row.datctype,
    ...(locale === undefined ? {} : { locale }),
    ...(row.daticurules === undefined || row.daticurules === null ? {} : { icuRules: row.daticurules }),
    connectionLimit: row.datconnlimit,
    isTemplate: row.datistemplate,
  };
}

export async function propertiesOf(client: Client): Promise<DatabaseProperties> {
  const { rows } = await client.query<{ json_build_object: unknown }>(PROPERTIES_QUERY);
  return readProperties(rows[0]?.json_build_object);
}

/** What makes the other properties of a database here those of one there. */
export function differentStatements(
  there: DatabaseProperties,
  here: DatabaseProperties,
  databaseName: string,
): PropertyStatement[] {
  const known = new Set(propertyStatements(here, databaseName).map(({ sql }) => sql));
  return propertyStatements(there, databaseName).filter(({ sql }) => !known.has(sql));
}

/** Runs each by itself. Gives those that failed, as some need rights or roles that are not there. */
export async function execute(client: Client, statements: readonly PropertyStatement[]): Promise<RestoreError[]> {
  const refused: RestoreError[] = [];
  for (const { kind, name, sql } of statements) {
    try {
      await client.query(sql);
    } catch (error) {
      if (!(error instanceof DatabaseError)) throw error;
      refused.push({ kind, name, message: error.message, isFatal: false });
    }
  }
  return refused;
}

/**
 * What makes the other properties of a database. As pg_dump --create has them (dumpDatabase in
 * src/bin/pg_dump/pg_dump.c).
 */
function propertyStatements(properties: DatabaseProperties, databaseName: string): PropertyStatement[] {
  const { settings, labels, grants, comment, connectionLimit, isTemplate, tablespace } = properties;
  const database = `DATABASE ${escapeIdentifier(databaseName)}`;
  const of = (kind: string, sql: string): PropertyStatement => ({ kind, name: `DATABASE ${databaseName}`, sql });
  const everybodys = grants
    .filter(({ grantee }) => grantee === null)
    .map(({ privileges }) => privileges)
    .join();
  return [
    ...settings.map(({ role, config }) => {
      const whose = role === null ? database : `ROLE ${escapeIdentifier(role)} IN ${database}`;
      const { name, sql } = settingStatement(whose, config);
      return { kind: 'SETTING', name: role === null ? name : `${name} of role ${role}`, sql };
    }),
    ...['CONNECT', 'TEMPORARY']
      .filter((privilege) => !everybodys.includes(privilege))
      .map((privilege) => of('ACL', `REVOKE ${privilege} ON ${database} FROM PUBLIC`)),
    ...grants.map(({ grantee, privileges, option }) => {
      const to = grantee === null ? 'PUBLIC' : escapeIdentifier(grantee);
      return of('ACL', `GRANT ${privileges} ON ${database} TO ${to}${option ? ' WITH GRANT OPTION' : ''}`);
    }),
    ...(comment === null ? [] : [of('COMMENT', `COMMENT ON ${database} IS ${escapeLiteral(comment)}`)]),
    ...labels.map(({ provider, label }) =>
      of(
        'SECURITY LABEL',
        `SECURITY LABEL FOR ${escapeIdentifier(provider)} ON ${database} IS ${escapeLiteral(label)}`,
      ),
    ),
    ...(tablespace === 'pg_default'
      ? []
      : [of('TABLESPACE', `ALTER ${database} SET TABLESPACE ${escapeIdentifier(tablespace)}`)]),
    ...(connectionLimit < 0 ? [] : [of('CONNECTION LIMIT', `ALTER ${database} CONNECTION LIMIT ${connectionLimit}`)]),
    ...(isTemplate ? [of('IS_TEMPLATE', `ALTER ${database} IS_TEMPLATE true`)] : []),
  ];
}
