/**
 * What the engine knows about the followed branch. It is stored in the branch, and changes in the same transactions as
 * the rows and objects that it describes. Each row of the table has a key and a value:
 *
 *   position     separated by spaces: the ID of the run that may write, the source's LSN as a decimal number (0 without
 *                a slot), `History` as JSON, and optionally `ahead` as JSON. The field `entry` of the history says what
 *                the commit has applied (`SourceEntry`), for "strata history"
 *   commits      `AppliedCommits`, as JSON
 *   summary      `Summary`, as JSON
 *   database     the notes on the database's locale and comment, as JSON
 *   object KEY   a `SchemaObject` of the target, as JSON
 *   scratch …    see target/scratch.ts
 *
 * Version 2 had neither `ahead` nor scratch rows (migrations/earlier-state.ts).
 */
import { randomUUID } from 'node:crypto';
import { StrataError } from '../../base/errors.ts';
import type { Sequence, Table } from '../../pg-tools/schema/catalog.ts';
import { relationKey, type SchemaObject } from '../../pg-tools/schema/objects.ts';
import { APPLIED_COMMITS, FOLLOW_STATE, type SourceEntry } from '../../api/follow/state-table.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { CommitLog } from './commit-log.ts';
import { type EarlierSummary, outdateComputed } from './migrations/earlier-state.ts';
import type { StoredPrivileges } from './privileges/stored-privileges.ts';
import type { Commit, History, Mark } from './source/history.ts';
import type { Activity } from './source/probe.ts';
import type { Moment } from './source/visibility.ts';
import { DATABASE_NOTES, readDatabaseNotes } from './target/database.ts';
import { SCRATCH, takenOver } from './target/scratch.ts';
import type { TargetSession } from './target/session.ts';

const FORMAT_VERSION = 3;
const OLDEST_VERSION = 2;
const OBJECT = 'object ';

export type FollowedSequence = Pick<Sequence, 'oid' | 'name' | 'isAscending'>;

/** A table or sequence of an extension's configuration (derived/extension-configuration.ts), as it was last copied. */
export interface CopiedConfiguration {
  readonly version: string;
  readonly notes: readonly string[];
  /** The target has rejected this version, and still has earlier rows. */
  readonly isRejected?: boolean;
}

export interface Summary extends EarlierSummary {
  readonly version: number;
  /**
   * While `loading`, tables are copied one by one. Once `loaded`, the stream catches up. From `following` on, every
   * commit is a consistent moment of the source.
   */
  readonly phase: 'loading' | 'loaded' | 'following';
  /**
   * The fingerprint (source/probe.ts) of the source's schema at the last synchronization, and an LSN after every commit
   * that the synchronization's snapshot saw.
   */
  readonly fingerprint: string;
  readonly barrier: Lsn;
  /** The keys of the branch's schema objects, in dependency order. */
  readonly order: readonly string[];
  readonly sequences: readonly FollowedSequence[];
  /** By qualified name. */
  readonly configuration?: Readonly<Record<string, CopiedConfiguration>>;
  readonly activity: Activity;
  /** `ObjectsVersion.text`, and a snapshot whose writes to large objects the branch has, unless that is empty. */
  readonly largeObjects?: string;
  readonly largeObjectsSeen?: string;
  /** See `FollowProgress`. */
  readonly deviations?: readonly string[];
  readonly notes: readonly string[];
  readonly privileges?: StoredPrivileges;
}

const EMPTY: Summary = {
  ...{ version: FORMAT_VERSION, phase: 'loading', fingerprint: '', barrier: 0 },
  ...{ order: [], sequences: [], activity: {}, notes: [] },
};

const NOTHING_APPLIED = { commitCount: 0, copyCount: 0 };

export class BranchState {
  /** Every commit of the source before this position is in the branch. */
  position: Lsn = 0;
  /** The source's history up to the position. The next commit stores it. */
  history: History | null = null;
  /**
   * A snapshot whose transactions the branch has, including some after the position. Postgres does not make commits
   * visible in the order of the WAL. The next commit stores it.
   */
  ahead: Moment | undefined;
  summary = EMPTY;
  readonly runId = randomUUID();
  databaseNotes: readonly string[] = [];
  readonly #session: TargetSession;
  readonly #objects = new Map<string, SchemaObject>();
  /** The rows of the state table that the next commit writes. Null deletes a row. */
  readonly #unsaved = new Map<string, string | null>();
  /** What the open transaction has applied. */
  #entry: SourceEntry & typeof NOTHING_APPLIED = NOTHING_APPLIED;
  #log = new CommitLog();

  constructor(session: TargetSession) {
    this.#session = session;
  }

  /**
   * Fences off earlier runs of the engine, so that they can no longer commit, and reads the stored state. The commit of
   * the fence also makes their last commit durable: if its session ended, that commit can be visible before the
   * safekeepers have it.
   */
  async takeOver(): Promise<void> {
    await this.#session.begin();
    await this.#session.client.query(
      `INSERT INTO ${FOLLOW_STATE} VALUES ('position', $1 || ' 0 null')
       ON CONFLICT (key) DO UPDATE SET value = $1 || substring(state.value FROM ' .*')`,
      [this.runId],
    );
    await this.#session.run(['COMMIT']);
    await this.#load(true);
    if (this.summary === EMPTY || this.summary.version < FORMAT_VERSION) await this.#upgrade();
  }

  /** Ends any open transaction, and reads the committed state. */
  async rollBack(): Promise<void> {
    await this.#session.run(['ROLLBACK']);
    await this.#load(this.hasUnsaved);
  }

  get mark(): Mark {
    return { lsn: this.position, lastCommit: this.history!.lastCommit };
  }

  /** A text that changes whenever the branch advances. */
  get moment(): string {
    return `${this.position} ${this.ahead?.visibility}`;
  }

  get hasUnsaved(): boolean {
    return this.#unsaved.size > 0;
  }

  /** The target's objects, each after those that it depends on. */
  objects(): SchemaObject[] {
    return this.summary.order.flatMap((key) => this.#objects.get(key) ?? []);
  }

  get(key: string): SchemaObject | undefined {
    return this.#objects.get(key);
  }

  set(object: SchemaObject): void {
    const value = JSON.stringify(object);
    if (object.table && object.copy && object.copy.visibility !== this.#objects.get(object.key)?.copy?.visibility) {
      this.#entry = { ...this.#entry, copyCount: this.#entry.copyCount + 1 };
      this.#log.addCopy(this.#rootName(object.table));
    }
    if (value !== JSON.stringify(this.#objects.get(object.key))) this.#unsaved.set(OBJECT + object.key, value);
    this.#objects.set(object.key, object);
  }

  delete(key: string): void {
    this.#objects.delete(key);
    this.#unsaved.set(OBJECT + key, null);
  }

  summarize(change: Partial<Summary>): void {
    this.summary = { ...this.summary, ...change };
    this.#unsaved.set('summary', JSON.stringify(this.summary));
    if (change.fingerprint !== undefined) this.#entry = { ...this.#entry, isSynchronization: true };
  }

  /** Notes a row that the source's next transaction has changed. See `CommitLog.addRow`. */
  countRow(table: Table, columns: readonly string[] | undefined, keys: readonly (string | undefined)[]): void {
    this.#log.addRow(this.#rootName(table), columns, keys);
  }

  /** Counts a transaction of the source whose changes the open transaction has written. */
  countCommit({ xid, committedAtMs: lastAtMs }: Commit): void {
    this.#log.endCommit(xid, lastAtMs);
    const { commitCount, firstAtMs = lastAtMs } = this.#entry;
    this.#entry = { ...this.#entry, commitCount: commitCount + 1, firstAtMs, lastAtMs };
  }

  /** Records the last source transaction that the target's next commit will include. */
  advance(lastCommit: History['lastCommit']): void {
    this.history = { ...this.history!, lastCommit };
  }

  /** Commits the open transaction together with the state. Resolves when it is durable. */
  async commit(position = this.position): Promise<void> {
    const { client } = this.#session;
    const { commitCount, copyCount, isSynchronization = false } = this.#entry;
    const log = commitCount > 1 || (commitCount === 1 && (copyCount > 0 || isSynchronization)) ? this.#log : undefined;
    if (log !== undefined) this.#unsaved.set(APPLIED_COMMITS, log.text ?? null);
    if (this.#unsaved.size > 0) {
      await client.query(`DELETE FROM ${FOLLOW_STATE} WHERE key = ANY ($1)`, [[...this.#unsaved.keys()]]);
      await client.query(
        `INSERT INTO ${FOLLOW_STATE} SELECT * FROM unnest($1::text[], $2::text[]) AS new (key, value)
         WHERE value IS NOT NULL`,
        [[...this.#unsaved.keys()], [...this.#unsaved.values()]],
      );
    }
    if (this.ahead !== undefined && position >= this.ahead.barrier) this.ahead = undefined;
    const history = this.history && { ...this.history, entry: { position, ...this.#entry } };
    const fields = [position, history, ...(this.ahead ? [this.ahead] : [])].map((each) => JSON.stringify(each));
    const { rowCount } = await client.query(
      `UPDATE ${FOLLOW_STATE} SET value = $1 WHERE key = 'position' AND starts_with(value, $2)`,
      [[this.runId, ...fields].join(' '), `${this.runId} ${this.position} `],
    );
    if (rowCount !== 1) throw takenOver();
    await client.query('COMMIT');
    this.#unsaved.clear();
    [this.#entry, this.#log] = [NOTHING_APPLIED, new CommitLog()];
    this.position = position;
  }

  #rootName(table: Table): string {
    const { schema, ownName } = (table.root === null ? undefined : this.get(relationKey(table.root))?.table) ?? table;
    return `${schema}.${ownName}`;
  }

  async #upgrade(): Promise<void> {
    await this.#session.begin();
    // Scratch rows contain the tables' rows, which policies may hide from a member of pg_read_all_data.
    await this.#session.asPlatform(() => this.#session.run([`ALTER TABLE ${FOLLOW_STATE} ENABLE ROW LEVEL SECURITY`]));
    for (const object of outdateComputed(this.objects(), (key) => this.get(key))) this.set(object);
    this.summarize({ version: FORMAT_VERSION });
    await this.commit();
  }

  async #load(isWhole: boolean): Promise<void> {
    await this.#session.begin();
    const { rows } = await this.#session.client.query<{ key: string; value: string }>(
      `SELECT * FROM ${FOLLOW_STATE} WHERE ${isWhole ? `NOT key ^@ '${SCRATCH}'` : `key = 'position'`}`,
    );
    await this.#session.run(['COMMIT']);
    this.#unsaved.clear();
    [this.#entry, this.#log] = [NOTHING_APPLIED, new CommitLog()];
    if (isWhole) this.#objects.clear();
    for (const { key, value } of rows) {
      if (key === 'position') this.#readPosition(value);
      else if (key === 'summary') this.summary = JSON.parse(value) as Summary;
      else if (key === DATABASE_NOTES) this.databaseNotes = readDatabaseNotes(value);
      else if (key.startsWith(OBJECT)) this.#objects.set(key.slice(OBJECT.length), JSON.parse(value) as SchemaObject);
    }
    if (this.summary.version >= OLDEST_VERSION && this.summary.version <= FORMAT_VERSION) return;
    throw new StrataError('conflict', `the branch's follow state has version ${this.summary.version}: upgrade Strata`);
  }

  #readPosition(value: string): void {
    const [, position, history = 'null', ahead] = value.split(' ');
    this.ahead = ahead === undefined ? undefined : (JSON.parse(ahead) as Moment);
    const stored = JSON.parse(history) as (History & { entry?: unknown }) | null;
    delete stored?.entry;
    [this.position, this.history] = [Number(position), stored];
  }
}
