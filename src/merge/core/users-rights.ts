/**
 * The rights with which users' tables are read and written. The platform's sessions are a superuser's, and whatever users have put into their tables runs in them: functions in
 * constraints, defaults and, as soon as a statement is planned, in indexes. So the session acts as a role of users, and the shim keeps it from taking its own rights
 * back (compute/shim/privileges/role.c) until the end of the transaction: what users have left for the commit runs in
 * it too.
 *
 * Who merges may do whatever any role of users may. Nobody is to gain that by what he has made: rows are written as the table's owner, and so is a schema changed where that runs functions.
 */
import { randomBytes } from 'node:crypto';
import type { Client } from 'pg';
import { StrataError } from '../../base/errors.ts';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import { attempt } from './attempt.ts';
import { isOnUsersObject } from './granted-object.ts';
import { OWN_PATH, type Owned, withOwnersPath } from './owners-path.ts';

const KEEP = `LOAD 'strata: keep role'`;
/** The same, and no function runs that users may have a hand in. */
export const KEEP_ALONE = `LOAD 'strata: keep role, without functions'`;
/** It would have run one. */
export const FUNCTION_REFUSED = '38003';
const FREE = `LOAD 'strata: free role'`;
const ROLE_PREFIX = 'strata_merge_';
/** Users may give a role such a name too. `$1`: the platform's password. */
const IS_MERGE_ROLE = `(rolname ~ '^${ROLE_PREFIX}[0-9a-f]{16}$' AND rolpassword IS NOT DISTINCT FROM $1)`;
/** Who may do most in the project. */
const OWNER = `SELECT rolname AS name FROM pg_catalog.pg_authid
  WHERE NOT rolsuper AND pg_catalog.pg_has_role(oid, $2, 'USAGE') AND rolname <> $2 AND NOT ${IS_MERGE_ROLE}
  ORDER BY rolbypassrls DESC, oid LIMIT 1`;
/**
 * `$1` becomes a member of every role of users. GRANT would do that, and keep others from granting them until the end of the transaction: the other databases of the
 * same merge too.
 */
const JOIN_USERS = `INSERT INTO pg_catalog.pg_auth_members
  SELECT COLUMNS FROM pg_catalog.pg_roles AS role, pg_catalog.pg_roles AS member
  WHERE member.rolname = $1 AND NOT role.rolsuper AND role.oid >= 16384 AND role.oid <> member.oid`;
/** Those of merges that have ended, and the databases in which each has something. */
const LEFT_ROLES = `SELECT rolname AS role,
    array_agg(DISTINCT datname::text) FILTER (WHERE datname IS NOT NULL) AS databases
  FROM pg_catalog.pg_authid AS role
    LEFT JOIN pg_catalog.pg_shdepend ON refclassid = 'pg_catalog.pg_authid'::pg_catalog.regclass AND refobjid = role.oid
    LEFT JOIN pg_catalog.pg_database AS database ON database.oid = dbid
  WHERE ${IS_MERGE_ROLE} GROUP BY rolname`;
/** Of pg_auth_members, as versions before 16 have them, and since. */
const MEMBER = 'role.oid, member.oid, 10, false';
const MEMBER_16 = `pg_nextoid('pg_auth_members', 'oid', 'pg_auth_members_oid_index'), ${MEMBER}, true, true`;

/** What he has left himself without is lent to him. */
interface Owner {
  readonly name: string;
  readonly is_superuser: boolean;
  readonly lacks: readonly string[];
  readonly lacks_schema: boolean;
  readonly sees_some_rows: boolean;
}

const TABLE_OWNER = `SELECT rolname AS name, rolsuper AS is_superuser,
    NOT has_schema_privilege(r.oid, relnamespace, 'USAGE') AS lacks_schema,
    ARRAY(SELECT right_to FROM unnest('{SELECT,INSERT,UPDATE,DELETE}'::text[]) AS right_to
      WHERE NOT has_table_privilege(r.oid, c.oid, right_to)) AS lacks,
    relrowsecurity AND relforcerowsecurity AND NOT rolbypassrls AS sees_some_rows
  FROM pg_class c JOIN pg_authid r ON r.oid = relowner WHERE c.oid = $1::regclass`;
const DOMAIN_OWNER = `SELECT rolname AS name, rolsuper AS is_superuser,
    NOT has_schema_privilege(r.oid, typnamespace, 'USAGE') AS lacks_schema,
    '{}'::text[] AS lacks, false AS sees_some_rows
  FROM pg_type t JOIN pg_authid r ON r.oid = typowner WHERE t.oid = $1::regtype`;
/**
 * Triggers that wait for the commit and fire for a replica, by table, as SET CONSTRAINTS has them. That knows them by schema and name alone: what has the name of one in
 * somebody else's table is left out.
 */
const DEFERRED_TRIGGERS = `SELECT nspname AS schema, relname AS name,
    string_agg(format('%I.%I', nspname, conname), ', ') AS triggers
  FROM (SELECT *, min(relowner) OVER named = max(relowner) OVER named AS has_one_owner
    FROM pg_trigger JOIN pg_constraint k ON k.oid = tgconstraint JOIN pg_class c ON c.oid = tgrelid
    WHERE tgdeferrable AND tgenabled IN ('A', 'R') AND NOT tgisinternal
    WINDOW named AS (PARTITION BY connamespace, conname)) AS found
  JOIN pg_namespace n ON n.oid = relnamespace WHERE has_one_owner GROUP BY nspname, relname ORDER BY 1, 2`;
/** Has no rights to anybody's tables. */
const NOBODY = 'pg_checkpoint';

export interface UsersRights {
  /** To read everything. */
  forReading(client: Client): Promise<void>;
  /** To do whatever any of the project's roles may do. */
  forAll(client: Client): Promise<MergeRole>;
  /** In sessions that act as others: what runs nothing that users have made. */
  asPlatform<T>(clients: readonly Client[], work: () => Promise<T>): Promise<T>;
  /** One that may do so, to be used in several transactions before `dropRoles`. */
  makeRole(client: Client): Promise<string>;
  /**
   * After the commit, and what a crash has left of earlier merges: Postgres 18 runs a deferred trigger as the role that queued it, so until then that has to be there. `open`: a
   * session of the platform.
   */
  dropRoles(open: (database?: string) => Promise<Client>): Promise<void>;
}

/** Of one transaction. */
export interface MergeRole {
  /** Until the next call. To one that a superuser owns, an extension's, nobody else can have added anything. */
  actAsOwnerOf(owned: Owned): Promise<void>;
  /** As at first, and no function of users comes before Postgres' own. */
  actForAll(): Promise<void>;
  /** The same, for statements that change the schema: one that wants to run a function ends with FUNCTION_REFUSED. */
  actForAllAlone(): Promise<void>;
  /**
   * For one GRANT or REVOKE. A role with all memberships would act as any role that has a grant option, and the owner
   * could not revoke that grant. The platform's role acts as the owner, so it is used for the objects of users.
   */
  actAsGrantor(statement: string): Promise<void>;
  /** After `actForAll()`, has the effect of `actForAllAlone()` but keeps the search path. */
  refuseFunctions(): Promise<void>;
  /** Before the commit: what was made belongs to the project's owner, and what users have left for the commit runs with users' rights. */
  takeBack(): Promise<void>;
}

/** Until the end of the transaction, which has to be open. `role`: as SQL has it. */
export async function actAs(client: Client, role: string, keep = KEEP): Promise<void> {
  await client.query(`SET LOCAL ROLE ${role}`);
  await client.query(keep);
}

/** `rights`: undefined where the sessions are a superuser's all along. */
export function asPlatformWith<T>(
  rights: UsersRights | undefined,
  clients: readonly Client[],
  work: () => Promise<T>,
): Promise<T> {
  return rights === undefined ? work() : rights.asPlatform(clients, work);
}

async function asPlatform<T>(clients: readonly Client[], work: () => Promise<T>): Promise<T> {
  const roles = await Promise.all(
    clients.map(async (client) => {
      const { rows } = await client.query<{ role: string }>('SELECT current_user AS role');
      await client.query(FREE);
      await client.query(`${OWN_PATH}; SET LOCAL ROLE none`);
      return quoteName(rows[0]!.role);
    }),
  );
  const done = await work();
  await Promise.all(clients.map((client, at) => actAs(client, roles[at]!)));
  return done;
}

class Acting implements MergeRole {
  readonly #client: Client;
  /** That may do everything. */
  readonly #role: string;
  readonly #ownerOfAll: (client: Client) => Promise<string>;
  /** Whose owner acts; undefined: who may do everything. */
  #table: string | undefined;
  /** Of all tables until now. */
  readonly #owners = new Set<string>();
  /** That were read or written; some may have been dropped since. */
  readonly #tablesOfExtensions = new Set<string>();
  #endOfLoan: readonly string[] = [];

  constructor(client: Client, role: string, ownerOfAll: (client: Client) => Promise<string>) {
    this.#client = client;
    this.#role = role;
    this.#ownerOfAll = ownerOfAll;
  }

  async actAsOwnerOf({ schema, name, isDomain = false }: Owned): Promise<void> {
    const table = quoteName(schema, name);
    if (this.#table === table) return;
    await this.#free();
    const { rows } = await this.#client.query<Owner>(isDomain ? DOMAIN_OWNER : TABLE_OWNER, [table]);
    const owner = rows[0]!;
    this.#table = table;
    if (owner.is_superuser) {
      this.#tablesOfExtensions.add(table);
      return actAs(this.#client, this.#role);
    }
    // What is new is the merge's own until it is given to somebody.
    if (owner.name === this.#role) return actAs(this.#client, this.#role, KEEP_ALONE);
    await this.#lend(owner, table, quoteName(schema));
    this.#owners.add(quoteName(owner.name));
    await actAs(this.#client, quoteName(owner.name));
  }

  async #lend(owner: Owner, table: string, schema: string): Promise<void> {
    const role = quoteName(owner.name);
    const lacks = [
      ...(owner.lacks.length > 0 ? [`${owner.lacks.join(', ')} ON ${table}`] : []),
      ...(owner.lacks_schema ? [`USAGE ON SCHEMA ${schema}`] : []),
    ];
    for (const right of lacks) await this.#client.query(`GRANT ${right} TO ${role}`);
    // ALTER TABLE would do that, and wait for whoever reads the table.
    const forceRowSecurity = (isForced: boolean): string =>
      `UPDATE pg_class SET relforcerowsecurity = ${isForced} WHERE oid = ${literal(table)}::regclass`;
    if (owner.sees_some_rows) await this.#client.query(forceRowSecurity(false));
    this.#endOfLoan = [
      ...lacks.map((right) => `REVOKE ${right} FROM ${role}`),
      ...(owner.sees_some_rows ? [forceRowSecurity(true)] : []),
    ];
  }

  async actForAll(): Promise<void> {
    await this.#free();
    await actAs(this.#client, this.#role);
  }

  async actForAllAlone(): Promise<void> {
    await this.#free();
    await actAs(this.#client, this.#role, KEEP_ALONE);
  }

  async actAsGrantor(statement: string): Promise<void> {
    await this.#free();
    let isOfUsers = false;
    await attempt(this.#client, async () => (isOfUsers = await isOnUsersObject(this.#client, statement)));
    if (!isOfUsers) await actAs(this.#client, this.#role, KEEP_ALONE);
  }

  async refuseFunctions(): Promise<void> {
    await this.#client.query(KEEP_ALONE);
  }

  async takeBack(): Promise<void> {
    await this.#free();
    const [onlyOwner, ...others] = this.#owners;
    // Up to Postgres 17 a deferred trigger runs as whoever acts when it is its turn.
    const { rows: tables } = await this.#client.query<Owned & { triggers: string }>(DEFERRED_TRIGGERS);
    for (const { triggers, ...table } of tables) {
      await this.actAsOwnerOf(table);
      await withOwnersPath(this.#client, table)(() => this.#client.query(`SET CONSTRAINTS ${triggers} IMMEDIATE`));
    }
    await this.#free();
    // No trigger has told a library that keeps in memory what is in its table, as pg_cron its jobs. It reads that anew when the table itself has changed.
    if (this.#tablesOfExtensions.size > 0) {
      const tables = [...this.#tablesOfExtensions].map((table) => `to_regclass(${literal(table)})`).join(', ');
      await this.#client.query(`UPDATE pg_class SET relname = relname WHERE oid IN (${tables})`);
    }
    const heir = await this.#ownerOfAll(this.#client);
    await this.#client.query(`REASSIGN OWNED BY ${this.#role} TO ${heir}`);
    // What these have left for later in their turn: nobody knows whose it is.
    await actAs(this.#client, others.length === 0 ? (onlyOwner ?? heir) : NOBODY);
    await this.#client.query('SET CONSTRAINTS ALL IMMEDIATE');
  }

  /** The session is the superuser's again. */
  async #free(): Promise<void> {
    await this.#client.query(FREE);
    await this.#client.query(`${OWN_PATH}; SET LOCAL ROLE none`);
    for (const statement of this.#endOfLoan) await this.#client.query(statement);
    this.#endOfLoan = [];
    this.#table = undefined;
  }
}

/** `ownerGroup`: whose members own the project. `noPassword`: a verifier that no password fits; roles that have it are shown to nobody. */
export function usersRights(ownerGroup: string, noPassword: string): UsersRights {
  const owner = async (client: Client): Promise<string> => {
    const { rows } = await client.query<{ name: string }>(OWNER, [noPassword, ownerGroup]);
    if (rows[0] === undefined)
      throw new StrataError('conflict', 'no role in the branch has owner privileges: create one');
    return quoteName(rows[0].name);
  };
  const makeRole = async (client: Client): Promise<string> => {
    const role = `${ROLE_PREFIX}${randomBytes(8).toString('hex')}`;
    await client.query(`CREATE ROLE ${role} BYPASSRLS PASSWORD ${literal(noPassword)}`);
    const { rows } = await client.query<{ is_16: boolean }>(
      `SELECT current_setting('server_version_num')::int >= 160000 AS is_16`,
    );
    await client.query(JOIN_USERS.replace('COLUMNS', rows[0]!.is_16 ? MEMBER_16 : MEMBER), [role]);
    return role;
  };
  return {
    ...{ makeRole, asPlatform },
    forReading: async (client) => actAs(client, await owner(client)),
    forAll: async (client) => {
      const role = await makeRole(client);
      await actAs(client, role);
      return new Acting(client, role, owner);
    },
    dropRoles: async (open) => {
      const client = await open();
      try {
        const { rows } = await client.query<{ role: string; databases: string[] | null }>(LEFT_ROLES, [noPassword]);
        for (const { role, databases } of rows) {
          const handOver = `REASSIGN OWNED BY ${role} TO ${await owner(client)}; DROP OWNED BY ${role}`;
          for (const database of databases ?? []) {
            const there = await open(database);
            await there.query(handOver).finally(() => there.end());
          }
          await client.query(`${handOver}; DROP ROLE ${role}`);
        }
      } finally {
        await client.end();
      }
    },
  };
}
