/**
 * Restores the owners and grantors of a dump without a superuser. An object goes only to a role whose privileges the
 * restoring role inherits, so the latter can still do everything with it.
 *
 * Owners change just before the privileges are restored. Earlier, an index would be built as its table's owner, who
 * does not have its grants yet. Statements are Latin-1 strings of the dump's bytes, because its encoding varies.
 */
import { type Client, DatabaseError } from 'pg';
import type { ApplyGrants, ImportedGrant } from '../../api/v2/imports.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import { runRaw } from '../raw-query.ts';

interface Transfer {
  readonly sql: string;
  readonly owner: string;
}

/** A group that matches an identifier. */
export const NAME = /("(?:[^"]|"")+"|[^\s"]+)/.source;

const TRANSFERS_AT_ONCE = 100;
/** The SQLSTATE classes of a missing object or privilege, and of an unsupported change. */
const REJECTED = /^(?:0A|0L|3F|42|55000)/;
/** The warnings privilege_not_revoked and privilege_not_granted. */
const NO_EFFECT = ['01006', '01007'];
/** These need a project owner's special privileges, which their owners in the source do not have here. */
const NEEDS_PROJECT_OWNER = /^ALTER\s+(?:EVENT\s+TRIGGER|SUBSCRIPTION|DATABASE)\s/i;
const REVOKES_ALL = /^REVOKE ALL (ON [^]*) FROM ((?:"[^"]*")+|\S+)$/;
const ON_WHOLE_OBJECT = new RegExp(
  '^(GRANT|REVOKE) ([A-Z,]+) ON (FUNCTION|PROCEDURE|TABLE|SEQUENCE|TYPE|SCHEMA|FOREIGN DATA WRAPPER) ([^]*) ' +
    '(?:TO|FROM) ((?:"[^"]*")+|[^ "]+)( WITH GRANT OPTION)?$',
);
const GRANTS_AT_ONCE = 250;

const bytesOf = (name: string): string => `pg_catalog.convert_to(${name}, pg_catalog.pg_client_encoding()) AS name`;
const ROLES = `SELECT ${bytesOf('rolname')} FROM pg_catalog.pg_roles
  WHERE pg_catalog.pg_has_role(oid, 'USAGE') AND NOT rolsuper`;
const CLOSED_SCHEMAS = `SELECT ${bytesOf('nspname')} FROM pg_catalog.pg_namespace WHERE nspname !~ '^pg_'
  AND pg_catalog.pg_has_role(nspowner, 'USAGE') AND NOT pg_catalog.has_schema_privilege('public', oid, 'CREATE')`;

export class Ownership {
  /** The roles that did not get all of their objects. */
  readonly replaced = new Set<string>();
  /** The grants and revocations that had no effect, as on the members of extensions. */
  readonly #ineffective = new Set<{ readonly object: string; readonly grant: ImportedGrant | undefined }>();
  readonly #client: Client;
  readonly #pending: Transfer[] = [];
  readonly #owners = new Set<string>();
  #roles: ReadonlySet<string> | undefined;

  constructor(client: Client) {
    this.#client = client;
  }

  /** The objects whose privileges were not restored in full. */
  get unchanged(): string[] {
    return [...new Set([...this.#ineffective].map(({ object }) => object))];
  }

  /** Returns true if an ALTER … OWNER statement of the dump has named the role. */
  hasSeen(owner: string): boolean {
    return this.#owners.has(Buffer.from(owner).toString('latin1'));
  }

  /** Keeps an ALTER … OWNER statement for `flush`. */
  defer(sql: string, owner: string): void {
    this.#owners.add(owner);
    if (!NEEDS_PROJECT_OWNER.test(sql)) this.#pending.push({ sql, owner });
  }

  /** The session must not be in a transaction. `isQualified` is false if the statements can omit a schema. */
  async flush(isQualified = true): Promise<void> {
    if (this.#pending.length === 0) return;
    for (const owner of new Set(this.#pending.map((each) => each.owner))) {
      if (await this.#canActAs(owner)) continue;
      if (await this.#attempt(`GRANT ${quoteName(owner)} TO SESSION_USER`)) this.#roles = undefined;
      if (!(await this.#canActAs(owner))) this.replaced.add(readable(owner));
    }
    const all = this.#pending.splice(0).filter(({ owner }) => this.#roles!.has(owner));
    if (all.length === 0) return;
    const schemas = (await this.#names(CLOSED_SCHEMAS)).map((name) => quoteName(name));
    // A new owner needs CREATE on the object's schema. No other session sees this grant.
    const transfer = (some: readonly Transfer[]): Promise<boolean> => {
      const sql = some.map((each) => each.sql).join(';\n');
      const named = schemas.filter((name) => !isQualified || sql.includes(name.slice(1, -1))).join();
      const privilege = `CREATE ON SCHEMA ${named}`;
      return this.#attempt(
        named === '' ? sql : `GRANT ${privilege} TO PUBLIC; ${sql}; REVOKE ${privilege} FROM PUBLIC`,
      );
    };
    for (let at = 0; at < all.length; at += TRANSFERS_AT_ONCE) {
      const some = all.slice(at, at + TRANSFERS_AT_ONCE);
      if (await transfer(some)) continue;
      for (const each of some) if (!(await transfer([each]))) this.replaced.add(readable(each.owner));
    }
  }

  /**
   * Runs a GRANT or REVOKE as `grantor` if possible. Otherwise Postgres would choose any role with the grant option,
   * and the owner could not revoke the grant.
   */
  async grant(sql: string, grantor: string, object: string): Promise<void> {
    const [, on, role = ''] = REVOKES_ALL.exec(sql) ?? [];
    if (this.#owners.has(unquote(role)) && (await this.#canActAs(unquote(role)))) {
      // The restoring role must not lose what an owner has revoked from itself.
      await this.#attempt(`GRANT ALL ${on} TO SESSION_USER`);
    }
    const isDone =
      (await this.#canActAs(grantor)) && (await this.#attempt(`SET LOCAL ROLE ${quoteName(grantor)}; ${sql}`));
    if (!isDone && !(await this.#run(sql))) this.#ineffective.add({ object, grant: parseGrant(readable(sql)) });
  }

  /** Asks Strata to run the grants that had no effect. */
  async retryGrants(applyGrants: ApplyGrants): Promise<void> {
    const all = [...this.#ineffective].filter(({ grant }) => grant !== undefined);
    for (let at = 0; at < all.length; at += GRANTS_AT_ONCE) {
      const some = all.slice(at, at + GRANTS_AT_ONCE);
      const applied = await applyGrants(some.map(({ grant }) => grant!));
      for (const [i, each] of some.entries()) if (applied[i]) this.#ineffective.delete(each);
    }
  }

  async #canActAs(role: string): Promise<boolean> {
    return (this.#roles ??= new Set(await this.#names(ROLES))).has(role);
  }

  async #names(query: string): Promise<string[]> {
    return (await this.#client.query<{ name: Buffer }>(query)).rows.map(({ name }) => name.toString('latin1'));
  }

  #attempt(sql: string): Promise<boolean> {
    return this.#run(sql).catch((error: unknown) => {
      if (error instanceof DatabaseError && REJECTED.test(error.code ?? '')) return false;
      throw error;
    });
  }

  /** Runs statements in one transaction. Returns false if Postgres warns that one had no effect. */
  async #run(sql: string): Promise<boolean> {
    let hasEffect = true;
    const onNotice = ({ code = '' }: { code: string | undefined }): void =>
      void (hasEffect &&= !NO_EFFECT.includes(code));
    this.#client.on('notice', onNotice);
    await runRaw(this.#client, Buffer.from(sql, 'latin1')).finally(() => this.#client.off('notice', onNotice));
    return hasEffect;
  }
}

export function unquote(name: string): string {
  if (name.startsWith('"')) return name.slice(1, -1).replaceAll('""', '"');
  return name.replace(/[A-Z]/g, (letter) => letter.toLowerCase());
}

function parseGrant(sql: string): ImportedGrant | undefined {
  const [, action, privileges, kind, name, role, option] = ON_WHOLE_OBJECT.exec(sql) ?? [];
  if (role === undefined) return undefined;
  const grantee = { role_name: role === 'PUBLIC' ? 'public' : unquote(role), grant_option: option !== undefined };
  return { action, privileges, kind, name, ...grantee } as ImportedGrant;
}

function readable(bytes: string): string {
  return Buffer.from(bytes, 'latin1').toString();
}
