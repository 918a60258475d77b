/** Restores a dump into a database. An object that cannot keep its owner belongs to the restoring role. */
import type { Client } from 'pg';
import type { ApplyGrants } from '../../api/v2/imports.ts';
import { CliError } from '../../base/cli-error.ts';
import { withCustomSettings } from '../custom-settings.ts';
import { withoutColumnVersion } from '../pg-dump/column-versions.ts';
import { runRaw } from '../raw-query.ts';
import {
  canContinueAfter,
  describeFailure,
  hasSeveralParts,
  isMissingInFunction,
  type RestoredStatement,
  type RestoreError,
  restoreError,
  tableOf,
} from '../restore-errors.ts';
import type { DumpEntry, RestoreItem } from '../restore-item.ts';
import { PG_DUMP_PREAMBLE } from './dump-bounds.ts';
import { EarlySrids } from '../early-srids.ts';
import { NAME, Ownership, unquote } from './ownership.ts';
import { RestoreSession } from './restore-session.ts';
import { createdDatabase } from './script-databases.ts';
import { beginningOf } from './sql-script.ts';

export interface Restored {
  readonly tableCount: number;
  readonly rowCount: number;
  /**
   * The names of the logical replication subscriptions that were restored. They are disabled, because pg_dump creates
   * them that way.
   */
  readonly subscriptions: readonly string[];
  /** The roles that owned objects in the source which now belong to the restoring role. */
  readonly owners: readonly string[];
  /** The objects whose privileges the restoring role cannot change. */
  readonly unchangedPrivileges: readonly string[];
  /** The errors that did not stop the restore. */
  readonly errors: readonly RestoreError[];
}

type OnTable = (name: string, tableCount: number) => void;

/**
 * Matches the dump statements that a restore skips. The target database already exists, so it is not dropped, and its
 * sessions are not ended for that. SET and RESET SESSION AUTHORIZATION need a superuser. A dump must not turn off the
 * lock timeout, because a prepared transaction can hold a lock forever. Adminer writes MySQL's `DELIMITER ;;` around
 * triggers, and psql continues after that syntax error.
 */
const LEFT_OUT = new RegExp(
  String.raw`^(?:(?:CREATE|DROP)\s+DATABASE|SELECT\s+(?:pg_catalog\.)?pg_terminate_backend|` +
    String.raw`(?:RE)?SET\s+SESSION\s+AUTHORIZATION|SET lock_timeout = 0|DELIMITER$)\b`,
  'i',
);
const SETS_GRANTOR = new RegExp(`^SET SESSION AUTHORIZATION ${NAME}`);
/** Matches the statements before which the objects must have their owners. */
const NEEDS_OWNERS = /^(?:GRANT|REVOKE|ALTER DEFAULT PRIVILEGES|CREATE EVENT TRIGGER|REFRESH) /;
const CHANGES_OWNER = new RegExp(String.raw`^ALTER\s([^]*)\sOWNER\s+TO\s+${NAME}$`, 'i');
const OWNED_SCHEMA = new RegExp(
  String.raw`^(CREATE\s+SCHEMA\s+(?:IF\s+NOT\s+EXISTS\s+)?${NAME})\s+AUTHORIZATION\s+${NAME}$`,
  'i',
);
const ON_DATABASE = new RegExp(
  String.raw`^(?:ALTER|(?:COMMENT|GRANT|REVOKE|SECURITY LABEL|ALTER\s+(?:ROLE|USER))\b[^']*?\s(?:ON|IN))` +
    String.raw`\s+DATABASE\s+${NAME}\s*(SET\s+search_path\b[^;]*$)?`,
  'i',
);
const DISABLED_SUBSCRIPTION = new RegExp(`^CREATE SUBSCRIPTION ${NAME}[^]*\\(connect = false`);
const SWITCHES_TRIGGERS = /^(ALTER TABLE .* (DIS|EN)ABLE TRIGGER) ALL$/;
const JOINED_SIZE = 1 << 16;

/**
 * Runs the items of a dump in the client's database. Throws at the first error that would lose data. `onTable` is
 * called when the loading of each table's data begins.
 */
export async function restore(
  client: Client,
  items: AsyncIterable<RestoreItem>,
  onTable: OnTable,
  keepsOwners = false,
  applyGrants?: ApplyGrants,
): Promise<Restored> {
  const session = await RestoreSession.open(client);
  const { rows } = await client.query<{ name: string }>('SELECT current_database() AS name');
  const canSetReplicationRole = await client.query('SET session_replication_role = origin').then(
    () => true,
    () => false,
  );
  const ownership = keepsOwners ? new Ownership(client) : undefined;
  const restoration = new Restoration(
    client,
    session,
    rows[0]!.name,
    canSetReplicationRole,
    onTable,
    ownership,
    applyGrants,
  );
  for await (const item of joinInserts(items)) await restoration.apply(item);
  if (client.getTransactionStatus() !== 'I') {
    throw new CliError('the dump is incomplete: it ends inside a transaction, without COMMIT');
  }
  await ownership?.flush(restoration.isQualified);
  if (applyGrants !== undefined) await ownership?.retryGrants(applyGrants);
  return restoration.result();
}

class Restoration {
  readonly #client: Client;
  readonly #session: RestoreSession;
  readonly #database: string;
  readonly #canSetReplicationRole: boolean;
  readonly #onTable: OnTable;
  readonly #ownership: Ownership | undefined;
  readonly #applyGrants: ApplyGrants | undefined;
  readonly #errors: RestoreError[] = [];
  readonly #owners = new Set<string>();
  readonly #subscriptions: string[] = [];
  readonly #tables = new Set<string>();
  #tableCount = 0;
  #rowCount = 0;
  #entry: DumpEntry | undefined;
  #srids: EarlySrids | undefined;
  /** The role of the last SET SESSION AUTHORIZATION, in the dump's bytes. */
  #grantor: string | undefined;
  #isFromPgDump = false;
  #hasDefinitions = false;
  /** The databases that the script names, each with whether it connects to that database. */
  readonly #sourceDatabases = new Map<string, boolean>();
  /** The SET statement for the search path that the script gives to a database of another name than the target. */
  #setSourcePath: string | undefined;

  constructor(
    client: Client,
    session: RestoreSession,
    database: string,
    canSetReplicationRole: boolean,
    onTable: OnTable,
    ownership?: Ownership,
    applyGrants?: ApplyGrants,
  ) {
    this.#applyGrants = applyGrants;
    this.#ownership = ownership;
    this.#client = client;
    this.#session = session;
    this.#database = database;
    this.#canSetReplicationRole = canSetReplicationRole;
    this.#onTable = onTable;
  }

  /** True if pg_dump wrote the last statement, so that it names each schema. */
  isQualified = true;

  async apply(item: RestoreItem): Promise<void> {
    switch (item.kind) {
      case 'entry':
        this.#entry = item.entry;
        this.#isFromPgDump = true;
        if (item.entry.owner !== '' && !/ACL|COMMENT|USER MAPPING/.test(item.entry.kind))
          this.#owners.add(item.entry.owner);
        return;
      case 'end':
        this.#entry = undefined;
        this.#isFromPgDump = false;
        return;
      case 'connect':
        if (item.database !== undefined) this.#sourceDatabases.set(item.database, true);
        if (item.user !== undefined) this.#owners.add(item.user);
        return this.#session.reconnect(this.#setSourcePath);
      case 'not-sql':
        this.#errors.push({
          kind: '',
          name: `line ${item.line}`,
          message: `"${item.text}" is not SQL`,
          isFatal: false,
        });
        return;
      case 'srids':
        this.#srids = new EarlySrids(this.#client, item.json);
        return;
      case 'statement': {
        const sql = withoutColumnVersion(item.sql);
        const { line, lastLine = line } = item;
        if (sql === undefined) return;
        const place = lastLine === line ? `line ${line}` : `lines ${line} to ${lastLine}`;
        for (const each of withSeparateOwner(sql)) await this.#execute(each, place);
        return;
      }
      case 'copy':
        return this.#execute(item.sql, `line ${item.line}`, item.data);
    }
  }

  result(): Restored {
    const message = `not created, because the script does not connect to it; the objects are in ${this.#database}`;
    for (const [name, isUsed] of this.#sourceDatabases) {
      if (!isUsed && name !== this.#database) this.#errors.push({ kind: 'DATABASE', name, message, isFatal: false });
    }
    return {
      tableCount: this.#tableCount,
      rowCount: this.#rowCount,
      subscriptions: this.#subscriptions,
      owners: [...this.#owners].filter((name) => !this.#ownership?.hasSeen(name) || this.#ownership.replaced.has(name)),
      unchangedPrivileges: this.#ownership?.unchanged ?? [],
      errors: this.#errors,
    };
  }

  async #execute(bytes: Buffer, place: string, data?: AsyncIterable<Buffer>): Promise<void> {
    const sql = beginningOf(bytes);
    this.#isFromPgDump ||= PG_DUMP_PREAMBLE.test(sql);
    this.isQualified = this.#isFromPgDump;
    this.#hasDefinitions ||= /^CREATE\s/i.test(sql);
    const owner = newOwnerOf(sql);
    if (owner !== undefined && /^(?:current_user|current_role|session_user)$/.test(owner)) return;
    if (owner !== undefined) this.#owners.add(owner);
    await this.#trackOwners(sql, bytes);
    const created = createdDatabase(sql)?.name;
    if (created !== undefined && !this.#sourceDatabases.has(created)) this.#sourceDatabases.set(created, false);
    if (owner !== undefined || LEFT_OUT.test(sql) || this.#skipsSourceDatabase(sql)) return;
    const statement = { sql, place, entry: this.#entry, isFromPgDump: this.#isFromPgDump };
    const table = tableOf(sql);
    if (data !== undefined || (table !== undefined && !this.#tables.has(table))) {
      this.#tables.add(table ?? '');
      this.#onTable(this.#entry?.name ?? table ?? '', ++this.#tableCount);
    }
    if (table !== undefined) await this.#srids?.beforeData(table);
    // If the script has an open transaction, run the statement under a savepoint. Otherwise an error that the restore
    // tolerates would abort the whole transaction.
    const isGuarded = this.#client.getTransactionStatus() === 'T' && canContinueAfter(statement);
    if (isGuarded) await this.#client.query('SAVEPOINT strata_import');
    try {
      // The rows of a COPY can be read only once.
      const run = () =>
        withCustomSettings(this.#client, data ? undefined : this.#applyGrants, () => this.#run(sql, bytes, data));
      if (!this.#isFromPgDump) await run();
      else if (table !== undefined) await this.#session.withLoginPath(run);
      else {
        // A definition is first tried with pg_dump's own path, for which its names were written.
        const canRepeat = isGuarded || this.#client.getTransactionStatus() === 'I';
        await run().catch(async (error: unknown) => {
          if (!canRepeat || !isMissingInFunction(error)) throw error;
          if (isGuarded) await this.#client.query('ROLLBACK TO SAVEPOINT strata_import');
          await this.#session.withLoginPath(run);
        });
      }
      const subscription = DISABLED_SUBSCRIPTION.exec(sql)?.[1];
      if (subscription !== undefined) {
        // DROP SUBSCRIPTION would otherwise drop the slot that the source still uses.
        await this.#client.query(`ALTER SUBSCRIPTION ${subscription} SET (slot_name = NONE)`);
        this.#subscriptions.push(unquote(subscription));
      }
    } catch (error) {
      this.#noteError(statement, error);
      if (isGuarded) await this.#client.query('ROLLBACK TO SAVEPOINT strata_import');
    }
    if (isGuarded) await this.#client.query('RELEASE SAVEPOINT strata_import');
    await this.#srids?.afterStatement(sql);
  }

  async #trackOwners(sql: string, bytes: Buffer): Promise<void> {
    if (this.#ownership === undefined) return;
    if (/^(?:RE)?SET SESSION AUTHORIZATION/.test(sql)) this.#grantor = SETS_GRANTOR.exec(textOf(bytes))?.[1];
    const owner = /^ALTER\s/i.test(sql) ? newOwnerOf(textOf(bytes)) : undefined;
    if (owner !== undefined) this.#ownership.defer(textOf(bytes), owner);
    // Another script than pg_dump's can go on to rename an object, or to change the search path.
    const isDue = NEEDS_OWNERS.test(sql) || !this.#isFromPgDump;
    if (isDue && this.#client.getTransactionStatus() === 'I') await this.#ownership.flush(this.#isFromPgDump);
    // Policies apply to the owner of a materialized view, as they do in the source.
    if (sql.startsWith('REFRESH ')) await this.#client.query('SET row_security = on');
  }

  async #run(sql: string, bytes: Buffer, data?: AsyncIterable<Buffer>): Promise<void> {
    const isGrant = this.#isFromPgDump && /^(?:GRANT|REVOKE) /.test(sql) && this.#client.getTransactionStatus() === 'I';
    if (isGrant && this.#ownership !== undefined) {
      const grantor = this.#grantor ? unquote(this.#grantor) : textOf(Buffer.from(this.#entry?.owner ?? ''));
      return this.#ownership.grant(textOf(bytes), grantor, this.#entry?.name ?? sql);
    }
    const isTriggerSwitch = this.#isFromPgDump && this.#canSetReplicationRole && SWITCHES_TRIGGERS.test(sql);
    this.#rowCount += await runRaw(this.#client, isTriggerSwitch ? triggerSwitchForOwner(bytes) : bytes, data);
  }

  /**
   * Returns true if a dump statement must be skipped because it names the source database, while the target database
   * has a different name. Running it could change an unrelated database that happens to have the source's name. The
   * skipped statement is reported as not applied.
   */
  #skipsSourceDatabase(sql: string): boolean {
    const [, name, setPath] = ON_DATABASE.exec(sql) ?? [];
    if (name === undefined || !this.#sourceDatabases.has(unquote(name)) || unquote(name) === this.#database)
      return false;
    if (/^ALTER\s+DATABASE/i.test(sql)) this.#setSourcePath = setPath ?? this.#setSourcePath;
    const message = `not applied, because the target database is named ${this.#database}`;
    this.#errors.push({ kind: 'DATABASE PROPERTIES', name: sql.split('\n', 1)[0]!, message, isFatal: false });
    return true;
  }

  #noteError(statement: RestoredStatement, error: unknown): void {
    // Rethrow an error that comes from reading the dump rather than from running a statement.
    if (error instanceof CliError || !(error instanceof Error)) throw error;
    const failure = restoreError(statement, error);
    if (failure === undefined) return;
    this.#errors.push(failure);
    if (!failure.isFatal) return;
    throw new CliError(describeFailure(this.#errors, this.#hasDefinitions || !this.#isFromPgDump), 1, { cause: error });
  }
}

function textOf(bytes: Buffer): string {
  return bytes.toString('latin1').trim();
}

/** Splits `CREATE SCHEMA … AUTHORIZATION`, so that the schema is created even if its owner is missing. */
function withSeparateOwner(bytes: Buffer): Buffer[] {
  const isSchema = /^CREATE\s+SCHEMA/i.test(bytes.toString('latin1', 0, 100));
  const [, create, schema = '', owner] = (isSchema && OWNED_SCHEMA.exec(textOf(bytes))) || [];
  if (create === undefined) return [bytes];
  // Every database has the schema public already.
  const change = unquote(schema) === 'public' ? [] : [`ALTER SCHEMA ${schema} OWNER TO ${owner}`];
  return [create, ...change].map((sql) => Buffer.from(sql, 'latin1'));
}

/** Returns the new owner if the statement does nothing but change an owner. A comma would indicate a second action. */
function newOwnerOf(sql: string): string | undefined {
  const [, object = '', owner] = CHANGES_OWNER.exec(sql) ?? [];
  return owner === undefined || hasSeveralParts(object) ? undefined : unquote(owner);
}

/**
 * Rewrites the DISABLE TRIGGER ALL and ENABLE TRIGGER ALL statements of `pg_dump --disable-triggers`, so that they need
 * no superuser. ALL includes foreign key triggers, which only a superuser may disable or enable. The rewritten
 * statement applies to user triggers only, and sets `session_replication_role` to control the foreign key triggers.
 */
function triggerSwitchForOwner(bytes: Buffer): Buffer {
  const sql = bytes
    .toString('latin1')
    .trimEnd()
    .replace(SWITCHES_TRIGGERS, (_, action: string, prefix: string) => {
      return `${action} USER; SET session_replication_role = ${prefix === 'DIS' ? 'replica' : 'origin'}`;
    });
  return Buffer.from(sql, 'latin1');
}

/**
 * Joins consecutive INSERT statements for one table, so that they take one round trip. They need no separate error
 * handling, because an error in any of them fails the restore.
 */
async function* joinInserts(items: AsyncIterable<RestoreItem>): AsyncGenerator<RestoreItem> {
  let inserts: Buffer[] = [];
  let insertsTable: string | undefined;
  let size = 0;
  let [line, lastLine] = [0, 0];
  const joined = (): RestoreItem => {
    const sql = Buffer.concat(inserts);
    inserts = [];
    size = 0;
    return { kind: 'statement', sql, line, lastLine };
  };
  for await (const item of items) {
    const table = item.kind === 'statement' ? tableOf(item.sql.toString('latin1', 0, 300)) : undefined;
    if (inserts.length > 0 && (table !== insertsTable || size > JOINED_SIZE)) yield joined();
    if (item.kind === 'statement' && table !== undefined) {
      if (inserts.length === 0) ({ line } = item);
      lastLine = item.line;
      // Put the semicolon on a new line, because a statement can end in a comment.
      inserts.push(item.sql, Buffer.from('\n;'));
      insertsTable = table;
      size += item.sql.length;
    } else {
      yield item;
    }
  }
  if (inserts.length > 0) yield joined();
}
