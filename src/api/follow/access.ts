/**
 * Describes who may connect to a cluster and write there. A lockout is a loss of such access, by which an operator
 * stops an application for a cutover.
 */
import { IS_EXPIRED, literal, quoteName } from '../../postgres/sql-text.ts';

export interface Access {
  /** The login roles. */
  readonly logins: readonly string[];
  readonly roles: readonly {
    readonly name: string;
    readonly limit: number;
    readonly validUntil: string;
    readonly isExpired: boolean;
  }[];
  readonly databases: readonly { readonly name: string; readonly limit: number; readonly grantees: string[] }[];
  /** The stored values of `READ_ONLY`. Null stands for all roles or all databases. */
  readonly readOnly: readonly {
    readonly role: string | null;
    readonly database: string | null;
    readonly isOn: boolean;
  }[];
}

export const READ_ONLY = 'default_transaction_read_only';
export const IS_READ_ONLY = new RegExp(`^${READ_ONLY}=(?:on|t|y|1)`, 'i');
/** After this time, a lockout is taken to be permanent, and has no note. */
export const LOCKOUT_NOTE_MS = 24 * 3_600_000;

const list = (query: string): string => `(SELECT coalesce(json_agg(q), '[]') FROM (${query}) AS q)`;

/** An expression for `Access.readOnly`. */
export const READ_ONLY_SETTINGS = list(`SELECT pg_get_userbyid(nullif(setrole, 0)) AS role, datname AS database,
    config ~* '${IS_READ_ONLY.source}' AS "isOn"
  FROM pg_db_role_setting LEFT JOIN pg_database d ON d.oid = setdatabase, unnest(setconfig) AS config
  WHERE config ~* '^${READ_ONLY}=' ORDER BY 1, 2`);

/** An expression of the type `Access`. Any role can evaluate it, in any database. */
export const ACCESS = `json_build_object(
  'logins', ARRAY(SELECT rolname FROM pg_roles WHERE rolcanlogin ORDER BY 1),
  'roles', ${list(`SELECT rolname AS name, rolconnlimit AS limit, coalesce(rolvaliduntil, 'infinity') AS "validUntil",
      ${IS_EXPIRED} AS "isExpired"
    FROM pg_roles ORDER BY 1`)},
  'databases', ${list(`SELECT datname AS name, datconnlimit AS limit,
      ARRAY(SELECT coalesce(pg_get_userbyid(nullif(grantee, 0)), 'public')
        FROM aclexplode(coalesce(datacl, acldefault('d', datdba))) WHERE privilege_type = 'CONNECT') AS grantees
    FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1`)},
  'readOnly', ${READ_ONLY_SETTINGS})`;

/** Compares two values of VALID UNTIL. A password that expires as planned keeps its value, and is no lockout. */
export function isEarlier(validUntil: string, before: string): boolean {
  const timeOf = (text: string): number => (text === '-infinity' ? -Infinity : Date.parse(text));
  return timeOf(validUntil) < (Number.isNaN(timeOf(before)) ? Infinity : timeOf(before));
}

/** Returns the statements that undo the lockouts since `before`. */
export function undoLockouts(before: Access, now: Access): string[] {
  return [...ofRoles(before, now), ...ofDatabases(before, now), ...ofSettings(before, now)];
}

/** Returns the clause that undoes a read-only lockout. An explicit `off` can override a read-only database. */
export function allowWrites(wasExplicit = false): string {
  return wasExplicit ? `SET ${READ_ONLY} = off` : `RESET ${READ_ONLY}`;
}

export function lockoutNote(statements: readonly string[]): string[] {
  const problem = 'roles were recently locked out of the source, and so of the branch';
  const sql = [...new Set(statements)].sort().join(' ');
  return sql === '' ? [] : [`${problem}: to undo that, run this in Strata after the cutover: ${sql}`];
}

function* ofRoles(before: Access, now: Access): Generator<string> {
  const [couldLogIn, canLogIn] = [new Set(before.logins), new Set(now.logins)];
  const roles = new Map(now.roles.map((role) => [role.name, role]));
  for (const { name, limit, validUntil, isExpired } of before.roles) {
    const [role, alter] = [roles.get(name), `ALTER ROLE ${quoteName(name)}`];
    if (role === undefined || !couldLogIn.has(name)) continue;
    if (!canLogIn.has(name)) yield `${alter} LOGIN;`;
    if (role.limit === 0 && limit !== 0) yield `${alter} CONNECTION LIMIT ${Number(limit)};`;
    if (role.isExpired && !isExpired && isEarlier(role.validUntil, validUntil))
      yield `${alter} VALID UNTIL ${literal(validUntil)};`;
  }
}

function* ofDatabases(before: Access, now: Access): Generator<string> {
  for (const { name, limit, grantees } of before.databases) {
    const [database, object] = [now.databases.find((each) => each.name === name), `DATABASE ${quoteName(name)}`];
    if (database === undefined) continue;
    if (database.limit === 0 && limit !== 0) yield `ALTER ${object} CONNECTION LIMIT ${Number(limit)};`;
    if (database.grantees.includes('public')) continue;
    for (const role of grantees.filter((each) => !database.grantees.includes(each))) {
      const exists = role === 'public' || now.roles.some((each) => each.name === role);
      if (exists) yield `GRANT CONNECT ON ${object} TO ${quoteName(role)};`;
    }
  }
}

function* ofSettings(before: Access, now: Access): Generator<string> {
  for (const { role, database, isOn } of now.readOnly) {
    const old = before.readOnly.find((each) => each.role === role && each.database === database);
    if (!isOn || old?.isOn) continue;
    if (role !== null && !before.logins.includes(role)) continue;
    if (database !== null && !before.databases.some(({ name }) => name === database)) continue;
    const where = database === null ? '' : ` IN DATABASE ${quoteName(database)}`;
    yield `ALTER ROLE ${role === null ? 'ALL' : quoteName(role)}${where} ${allowWrites(old !== undefined)};`;
  }
}
