/**
 * The metadata database, in SQLite or Postgres (metadata-database.ts). It stores projects, branches, endpoints, roles,
 * databases, operations, API keys and settings. Queries are built with `db` (query.ts) and checked against the table
 * types (tables.ts).
 *
 * Invariants:
 * - A transaction is synchronous, and durable when it returns. Its checks hold while it writes, but must be repeated
 *   after any `await`.
 * - Every change outside the metadata has an operation row, written before the change begins (operations.ts).
 * - Times are milliseconds since 1970, unless the name ends in `_us`. LSNs are integers. Flags are 0 or 1.
 * - A row with `deleted_at` is hidden from users. Its external resources are removed first, and the row last. A
 *   branch's timeline and row remain while it has child timelines.
 * - A deleted project or branch with `recoverable_until` retains all its rows and data until then (deleted-projects.ts,
 *   deleted-branches.ts).
 * - A schema from a newer Strata is rejected. An older one is copied to a file before it is migrated.
 */
import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import type { SQLInputValue } from 'node:sqlite';
import type { Generated, Selectable } from 'kysely';
import { isDiskFull } from '../../base/disk/disk-space.ts';
import { StrataError } from '../../base/errors.ts';
import { ChangeFeed } from './changes/change-feed.ts';
import { outdatedKinds, withKeptFor } from './migrations/kept-for.ts';
import { MIGRATIONS } from './migrations/schema.ts';
import { compile, type Query } from './query.ts';
import { isOutOfSpace, SqliteDatabase } from './sqlite-database.ts';
import { type MetadataDatabase, type Parameters, writtenTable } from './metadata-database.ts';
import type { Tables } from './tables.ts';

/** The `creation_source` of a temporary endpoint that Strata creates for its own use (temporary-endpoints.ts). */
export const TEMPORARY_ENDPOINT = 'temporary';

/** The name of the SQLite metadata file in the data directory. */
export const STATE_FILE_NAME = 'state.db';

export type Row<Table extends keyof Tables> = Selectable<Tables[Table]>;

export type ProjectRow = Row<'projects'>;
export type BranchRow = Row<'branches'>;
export type RestoreRow = Row<'restores'>;
export type MergeRow = Row<'merges'>;
export type StartedMergeRow = Row<'started_merges'>;
export type EndpointRow = Row<'endpoints'>;
export type RoleRow = Row<'roles'>;
export type DatabaseRow = Row<'databases'>;
export type OperationRow = Row<'operations'>;
export type ApiKeyRow = Row<'api_keys'>;
export type UserRow = Row<'users'>;
export type SeenPasswordRow = Row<'seen_passwords'>;
export type ImportRow = Row<'imports'>;
export type FollowRow = Row<'follows'>;
export type LeftoverSlotRow = Row<'leftover_slots'>;
export type AttachmentRow = Row<'attachments'>;
export type NodeRow = Row<'nodes'>;

export type OperationStatus = OperationRow['status'];

type TableWithId = { [Table in keyof Tables]: 'id' extends keyof Tables[Table] ? Table : never }[keyof Tables];

/** A row to insert: every column except an identity column, including the nullable ones. */
type NewRow<Table extends keyof Tables> = {
  [
    Column in keyof Row<Table> as Tables[Table][Column & keyof Tables[Table]] extends Generated<number> ? never : Column
  ]: Row<Table>[Column];
};

/** Describes a write to the metadata, for watchers. */
export interface MetadataChange {
  readonly table: string;
  /** The ID of the changed row. Undefined if any rows of the table may have changed. */
  readonly id: string | number | undefined;
}

/**
 * An extra write that must commit atomically with an operation's first metadata change, such as the operation's audit
 * entry. See `withFirstChange`.
 */
export interface CompanionWrite {
  /** True while this extra write still has to be added to a metadata transaction. */
  readonly isPending: boolean;
  /**
   * Performs the extra write, just before the metadata transaction commits. If that transaction then fails, this is
   * called again in the next transaction.
   */
  write(changes: readonly MetadataChange[]): void;
  committed(): void;
}

/**
 * Matches the audit and consumption tables, which only record history. A write to them does not count as a metadata
 * change, so it neither notifies watchers nor triggers a `CompanionWrite`.
 */
const UNWATCHED_TABLE = /^(?:audit|consumption)_/;

/** The rows of branches as they were before the open transaction, by ID. A new branch has no former row. */
export type FormerBranches = ReadonlyMap<string, BranchRow | undefined>;

/** The columns of `branches` that decide which rows a branch has, and who can read them. */
const GUARDED_COLUMN = /\b(?:timeline_id|restricted|kind|holder|recoverable_until)\b/;

export class Metadata {
  readonly #companion = new AsyncLocalStorage<CompanionWrite>();
  readonly #database: MetadataDatabase;
  #inTransaction = false;
  readonly #watchers = new Set<(changes: readonly MetadataChange[]) => void>();
  /** The metadata changes that the open transaction has made, to report to watchers after the commit. */
  #changes: MetadataChange[] = [];
  #formerBranches = new Map<string, BranchRow | undefined>();
  #branchGuard: ((former: FormerBranches) => void) | undefined;
  #afterCommit: (() => void)[] = [];

  /**
   * Migrates the database to the current schema. A database with an older schema is first copied to
   * `<path>.version-<n>`. By default, a schema that is newer than this code causes a `conflict` error. The caller can
   * pass `checkVersion` to do its own version check instead.
   */
  constructor(database: MetadataDatabase, path: string, checkVersion?: (unmigrated: Metadata) => void) {
    this.#database = database;
    const { version } = database;
    if (checkVersion === undefined) this.#assertSchemaIsKnown();
    else if (version > 0) checkVersion(this);
    if (version > 0 && version < MIGRATIONS.length) this.copyTo(`${path}.version-${version}`);
    database.migrate(MIGRATIONS);
    const outdated = outdatedKinds(database);
    if (outdated.size > 0) this.transaction(() => outdated.forEach((kind, id) => this.update('branches', id, kind)));
  }

  /** Opens or creates a SQLite metadata file. */
  static open(path: string): Metadata {
    let database: MetadataDatabase | undefined;
    try {
      database = new SqliteDatabase(path);
      return new Metadata(database, path);
    } catch (error) {
      database?.close();
      if (error instanceof StrataError) throw error;
      const reason = error instanceof Error ? error.message : String(error);
      if (isOutOfSpace(error) || isDiskFull(error)) {
        throw new StrataError('disk-full', `could not open ${path}: the disk is full`, { cause: error });
      }
      throw new StrataError('conflict', `could not open ${path}: ${reason}; restore the file from a backup`, {
        cause: error,
      });
    }
  }

  /** Why the database's server rejected or delayed the latest write, if it did so recently. */
  get writeProblem(): string | undefined {
    return this.#database.writeProblem;
  }

  close(): void {
    this.#database.close();
  }

  /**
   * Registers `freeSpace`, which is called when a metadata write fails because the disk is full. It must return true if
   * it has freed any space.
   */
  onFullDisk(freeSpace: () => boolean): void {
    this.#database.onFullDisk?.(freeSpace);
  }

  /**
   * Throws if another control plane has taken over. A successful write proves the same, but reads can be a few seconds
   * behind a takeover. Call this before a decision that depends on being the leader and writes nothing.
   */
  assertHeld(): void {
    this.#database.assertHeld?.();
  }

  /** Writes a consistent snapshot durably to a SQLite file, replacing any existing file. */
  copyTo(path: string): void {
    this.#database.copyTo(path, MIGRATIONS.slice(0, this.#database.version));
  }

  /**
   * Like `copyTo`, but lets other work run while a long audit log or consumption history is read from Postgres. Those
   * two may then be newer than the rest of the snapshot.
   */
  async copyWithPauses(path: string): Promise<void> {
    if (this.#database.copyWithPauses === undefined) this.copyTo(path);
    else await this.#database.copyWithPauses(path, MIGRATIONS.slice(0, this.#database.version));
  }

  /** Starts to record which rows change. Can be called only once. */
  openChangeFeed(): ChangeFeed {
    return new ChangeFeed(this.#database, MIGRATIONS);
  }

  #assertSchemaIsKnown(): void {
    const { name, version } = this.#database;
    if (version <= MIGRATIONS.length) return;
    const message =
      `${name} has schema version ${version}, but this version of Strata supports up to ${MIGRATIONS.length}: ` +
      'run the newer version that wrote it';
    throw new StrataError('conflict', message);
  }

  /**
   * Runs `change` atomically: all of it is durable when this returns, and none of it if this throws. Joins a
   * transaction that is already open.
   */
  transaction<T>(change: () => T): T {
    if (this.#inTransaction) return change();
    this.#database.begin();
    this.#inTransaction = true;
    this.#changes = [];
    this.#formerBranches = new Map();
    const afterCommit: (() => void)[] = (this.#afterCommit = []);
    let result: T;
    let companion: CompanionWrite | undefined;
    try {
      result = change();
      if (this.#formerBranches.size > 0) this.#branchGuard?.(this.#formerBranches);
      if (this.#changes.length > 0) companion = this.#pendingCompanion();
      companion?.write(this.#changes);
      this.#database.commit();
    } catch (error) {
      this.#database.rollback();
      throw error;
    } finally {
      this.#inTransaction = false;
    }
    companion?.committed();
    if (this.#changes.length > 0) this.#tellWatchers(this.#changes);
    for (const action of afterCommit) action();
    return result;
  }

  /** Calls `action` once the open transaction has committed, or at once if none is open. */
  afterCommit(action: () => void): void {
    if (this.#inTransaction) this.#afterCommit.push(action);
    else action();
  }

  /**
   * Calls `guard` at the end of each transaction that inserts a branch or sets one of its guarded columns. The guard
   * can write, which extends its argument, or throw, which rolls the transaction back.
   */
  guardBranches(guard: (former: FormerBranches) => void): void {
    this.#branchGuard = guard;
  }

  /** Runs `work`. Its first change of the metadata, even after an `await`, commits together with `companion`. */
  withFirstChange<T>(companion: CompanionWrite, work: () => T): T {
    return this.#companion.run(companion, work);
  }

  #pendingCompanion(): CompanionWrite | undefined {
    const companion = this.#companion.getStore();
    return companion?.isPending === true ? companion : undefined;
  }

  /**
   * Runs a single metadata write. If a `CompanionWrite` is pending, runs it in a transaction, so that both commit
   * together.
   */
  #accompanied<T>(write: () => T): T {
    return this.#pendingCompanion() === undefined ? write() : this.transaction(write);
  }

  /** The first row of the result. */
  get<Result>(query: Query<Result>): Result | undefined {
    return this.#database.get(...compile(query)) as Result | undefined;
  }

  all<Result>(query: Query<Result>): Result[] {
    return this.#database.all(...compile(query)) as Result[];
  }

  /** Whether the query returns any row. */
  has(query: Query<unknown>): boolean {
    return this.get(query) !== undefined;
  }

  /**
   * Returns the table's row with this ID, even if it is marked as deleted. Returns undefined if there is none, or if
   * `id` is null.
   */
  byId<Table extends TableWithId>(
    table: Table,
    id: Row<Table>['id' & keyof Row<Table>] | null,
  ): Row<Table> | undefined {
    return this.#database.get(`SELECT * FROM ${table} WHERE id = ?`, [id as SQLInputValue]) as Row<Table> | undefined;
  }

  /** Returns how many rows changed. `id` tells watchers that the query changes only that row. */
  run(query: Query<unknown>, id?: string): number {
    const [sql, parameters] = compile(query);
    assert(!isGuarded(sql), 'only `insert` and `update` write the guarded columns of a branch');
    return this.#accompanied(() => {
      const count = this.#database.run(sql, parameters);
      if (count > 0) this.#noteChange(id, sql);
      return count;
    });
  }

  #write(id: MetadataChange['id'], sql: string, parameters: Parameters): void {
    const write = (): void => {
      if (this.#database.write(sql, parameters, id)) this.#noteChange(id, sql);
    };
    if (typeof id !== 'string' || !isGuarded(sql)) return this.#accompanied(write);
    this.transaction(() => {
      if (!this.#formerBranches.has(id)) this.#formerBranches.set(id, this.byId('branches', id));
      write();
    });
  }

  #noteChange(id: MetadataChange['id'], sql: string): void {
    const table = writtenTable(sql);
    assert(table !== undefined, 'a statement that writes begins with what it does to which table');
    if (UNWATCHED_TABLE.test(table)) return;
    const change = { table, id };
    if (this.#inTransaction) this.#changes.push(change);
    else this.#tellWatchers([change]);
  }

  /** Calls `onChange` after each durable change. Returns a function that unsubscribes. */
  watch(onChange: (changes: readonly MetadataChange[]) => void): () => void {
    this.#watchers.add(onChange);
    return () => this.#watchers.delete(onChange);
  }

  #tellWatchers(changes: readonly MetadataChange[]): void {
    for (const onChange of this.#watchers) onChange(changes);
  }

  insert<Table extends keyof Tables>(table: Table, row: NewRow<Table>): void {
    if (table === 'branches') row = withKeptFor(row);
    const columns = Object.keys(row);
    const places = columns.map(() => '?').join(', ');
    const id = 'id' in row ? (row.id as string) : undefined;
    const sql = `INSERT INTO ${table} (${columns.join(', ')}) VALUES (${places})`;
    this.#write(id, sql, Object.values(row) as SQLInputValue[]);
  }

  /** Sets columns of the row with that id. */
  update<Table extends TableWithId>(table: Table, id: string | number, change: Partial<NewRow<Table>>): void {
    if (table === 'branches') change = withKeptFor(change);
    const columns = Object.keys(change);
    if (columns.length === 0) return;
    const assignments = columns.map((column) => `${column} = ?`).join(', ');
    const values = Object.values(change) as SQLInputValue[];
    this.#write(id, `UPDATE ${table} SET ${assignments} WHERE id = ?`, [...values, id]);
  }
}

function isGuarded(sql: string): boolean {
  return /^(?:insert into|update) "?branches\b/i.test(sql) && GUARDED_COLUMN.test(sql.split(/ where /i, 1)[0]!);
}
