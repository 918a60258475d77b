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
  type RestoredStatement,
  type RestoreError,
  restoreError,
  tableOf,
} from '../restore-errors.ts';
import type { DumpEntry, RestoreItem } from '../restore-item.ts';
import { PG_DUMP_PREAMBLE } from './dump-bounds.ts';
import { EarlySrids } from '../early-srids.ts';
import { Ownership, unquote } from './ownership.ts';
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
 * The session settings for a restore, which override the database's own. `lc_monetary` is fixed because a money value
 * such as `1.234,50` means a different amount in another locale.
 */
const SETTINGS = `SET default_transaction_read_only = off; SET idle_session_timeout = 0; SET statement_timeout = 0;
  SET lock_timeout = '1min'; SET lc_monetary = 'C'`;
const NAME = /("(?:[^"]|"")+"|[^\s"]+)/.source;
/**
 * Matches the dump statements that a restore skips. CREATE and DROP DATABASE are skipped because the target database
 * already exists. SET and RESET SESSION AUTHORIZATION are skipped because they need a superuser. A dump must not
 * turn off the lock timeout, because a prepared transaction can hold a lock forever.
 */
const LEFT_OUT = /^(?:(?:CREATE|DROP) DATABASE\s|(?:RE)?SET SESSION AUTHORIZATION\b|SET lock_timeout = 0\b)/i;
const SETS_GRANTOR = new RegExp(`^SET SESSION AUTHORIZATION ${NAME}`);
/** Matches the statements before which the objects must have their owners. */
const NEEDS_OWNERS = /^(?:GRANT|REVOKE|ALTER DEFAULT PRIVILEGES|CREATE EVENT TRIGGER|REFRESH) /;
const CHANGES_OWNER = new RegExp(`^ALTER ([^]*)\\sOWNER TO ${NAME}$`, 'i');
const ON_DATABASE = new RegExp(
  `^(?:ALTER|(?:COMMENT|GRANT|REVOKE|SECURITY LABEL|ALTER ROLE)\\b[^']*? (?:ON|IN)) DATABASE ${NAME}`,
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
  await client.query(SETTINGS);
  const { rows } = await client.query<{ name: string }>('SELECT current_database() AS name');
  const canSetReplicationRole = await client.query('SET session_replication_role = origin').then(
    () => true,
    () => false,
  );
  const ownership = keepsOwners ? new Ownership(client) : undefined;
  const restoration = new Restoration(client, rows[0]!.name, canSetReplicationRole, onTable, ownership, applyGrants);
  for await (const item of joinInserts(items)) await restoration.apply(item);
  if (client.getTransactionStatus() !== 'I') {
    throw new CliError('the dump is incomplete: it ends inside a transaction, without COMMIT');
  }
  await ownership?.flush();
  if (applyGrants !== undefined) await ownership?.retryGrants(applyGrants);
  return restoration.result();
}

class Restoration {
  readonly #client: Client;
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
  /** The source database's name, in a dump made with `--create`. */
  #sourceDatabase: string | undefined;

  constructor(
    client: Client,
    database: string,
    canSetReplicationRole: boolean,
    onTable: OnTable,
    ownership?: Ownership,
    applyGrants?: ApplyGrants,
  ) {
    this.#applyGrants = applyGrants;
    this.#ownership = ownership;
    this.#client = client;
    this.#database = database;
    this.#canSetReplicationRole = canSetReplicationRole;
    this.#onTable = onTable;
  }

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
        this.#sourceDatabase = item.database;
        return;
      case 'srids':
        this.#srids = new EarlySrids(this.#client, item.json);
        return;
      case 'statement': {
        const sql = withoutColumnVersion(item.sql);
        return sql === undefined ? undefined : this.#execute(sql);
      }
      case 'copy':
        return this.#execute(item.sql, item.data);
    }
  }

  result(): Restored {
    return {
      tableCount: this.#tableCount,
      rowCount: this.#rowCount,
      subscriptions: this.#subscriptions,
      owners: [...this.#owners].filter((name) => !this.#ownership?.hasSeen(name) || this.#ownership.replaced.has(name)),
      unchangedPrivileges: this.#ownership?.unchanged ?? [],
      errors: this.#errors,
    };
  }

  async #execute(bytes: Buffer, data?: AsyncIterable<Buffer>): Promise<void> {
    const sql = beginningOf(bytes);
    this.#isFromPgDump ||= PG_DUMP_PREAMBLE.test(sql);
    this.#hasDefinitions ||= /^CREATE\s/i.test(sql);
    const owner = newOwnerOf(sql);
    if (owner !== undefined) this.#owners.add(owner);
    if (this.#isFromPgDump) await this.#trackOwners(sql, bytes);
    if (owner !== undefined || LEFT_OUT.test(sql) || this.#skipsSourceDatabase(sql)) return;
    const statement = { sql, entry: this.#entry, isFromPgDump: this.#isFromPgDump };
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
      await withCustomSettings(this.#client, data ? undefined : this.#applyGrants, () => this.#run(sql, bytes, data));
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
    const owner = sql.startsWith('ALTER ') ? newOwnerOf(textOf(bytes)) : undefined;
    if (owner !== undefined) this.#ownership.defer(textOf(bytes), owner);
    if (NEEDS_OWNERS.test(sql) && this.#client.getTransactionStatus() === 'I') await this.#ownership.flush();
    // Policies apply to the owner of a materialized view, as they do in the source.
    if (sql.startsWith('REFRESH ')) await this.#client.query('SET row_security = on');
  }

  async #run(sql: string, bytes: Buffer, data?: AsyncIterable<Buffer>): Promise<void> {
    const isGrant = this.#isFromPgDump && /^(?:GRANT|REVOKE) /.test(sql) && this.#client.getTransactionStatus() === 'I';
    if (isGrant && this.#ownership !== undefined) {
      const grantor = unquote(this.#grantor ?? textOf(Buffer.from(this.#entry?.owner ?? '')));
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
    const name = ON_DATABASE.exec(sql)?.[1];
    if (name === undefined || unquote(name) !== this.#sourceDatabase || unquote(name) === this.#database) return false;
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
  const joined = (): RestoreItem => {
    const sql = Buffer.concat(inserts);
    inserts = [];
    size = 0;
    return { kind: 'statement', sql };
  };
  for await (const item of items) {
    const table = item.kind === 'statement' ? tableOf(item.sql.toString('latin1', 0, 300)) : undefined;
    if (inserts.length > 0 && (table !== insertsTable || size > JOINED_SIZE)) yield joined();
    if (item.kind === 'statement' && table !== undefined) {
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
