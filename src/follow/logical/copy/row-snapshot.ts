/** A short snapshot of the source, from which rows are read. It does not wait for the consumer of the rows. */
import { PassThrough } from 'node:stream';
import { pipeline } from 'node:stream/promises';
import type { Client } from 'pg';
import { sharedRead } from '../../../base/concurrency/shared-read.ts';
import { copyOut } from '../../../pg-tools/copy-out.ts';
import { columnsVersion, STORAGE, type Table, tablesQuery } from '../../../pg-tools/schema/catalog.ts';
import type { Copy, SchemaObject } from '../../../pg-tools/schema/objects.ts';
import { sql } from '../../../postgres/catalog/query.ts';
import { COLUMN, columns } from '../../../postgres/catalog/relations.ts';
import type { Lsn } from '../../../postgres/lsn.ts';
import { arrayLiteral, literal, quoteName } from '../../../postgres/sql-text.ts';
import { hasYielded, LOCK_TIMEOUT_MS } from '../../source/guard.ts';
import type { Probe } from '../source/probe.ts';
import { ask, disconnect, SourceBusy, SourceError, sourceError, type SourceSessions } from '../source/sessions.ts';
import { streamedForm } from '../stream/streamed-tables.ts';
import type { Extent } from '../../../pg-tools/table-ranges.ts';
import { SessionPool } from './session-pool.ts';

/** What is read of the table `t`: a select list, and the format of COPY. */
export interface Projection {
  readonly list: string;
  readonly format: 'text' | 'binary';
}

export interface OpenTable extends Extent {
  readonly copy: Copy;
  /** Changes if the rows get other locations, or if the table may have had another name or replica identity. */
  readonly version: string;
}

export interface ReadOptions {
  /** Ends the snapshot as soon as the source has sent the rows. */
  readonly isLast?: boolean;
  /** Abandons the snapshot, and throws `TooSlow`, if the source has not sent the rows in time. */
  readonly isTimed?: boolean;
  readonly onEnd?: (elapsedMs: number, sizeBytes: number) => void;
}

export class TooSlow extends Error {}

const READ_MS_MAX = 2_500;
const FIRST_LOCK_MS_MAX = 2_000;
const BUFFERED_BYTES_MAX = 64 * 1024 * 1024;
/** An undefined table or schema, or a materialized view that is not populated. */
const IS_GONE = ['42P01', '3F000', '55000'];
const COLUMN_FORMS = columns(
  sql(`concat_ws(' ', attnum, attname, atttypid, atttypmod, attcollation, attnotnull::text,
    ${COLUMN.isGenerated}::text)`),
).all;

/** Returns the quoted name of a table or materialized view. */
export function nameOf({ table, schema, name }: SchemaObject): string {
  return table?.name ?? quoteName(schema, name);
}

/** Describes the columns on which a table's copied rows depend. Unlike `columnsVersion`, it survives a GRANT. */
export function columnForms({ columns }: Table): string[] {
  return columns.map((each) => [each.number, each.name, each.typeId, each.isNotNull, each.isGenerated].join(' '));
}

export function changingError(object: SchemaObject): SourceBusy {
  return new SourceBusy(`table ${nameOf(object)} is locked or changing in the source`);
}

export class RowSnapshots {
  /** `Probe.barrier` for concurrent callers. */
  readonly barrier: () => Promise<Lsn>;
  readonly #pool: SessionPool<Client>;

  constructor(sessions: SourceSessions, probe: Probe) {
    this.barrier = sharedRead(() => probe.barrier());
    this.#pool = new SessionPool(() => sessions.open(), disconnect);
  }

  /** `first` is locked before the snapshot is taken, so that the snapshot has its current definition. */
  use<T>(first: SchemaObject | undefined, work: (snapshot: RowSnapshot) => Promise<T>): Promise<T> {
    return this.#pool.use(async (client) => {
      await ask(client, 'BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY');
      const sql = `${first?.table ? `LOCK TABLE ONLY ${nameOf(first)} IN ACCESS SHARE MODE;` : ''}
        SELECT pg_current_snapshot()::text AS visibility`;
      const [row] = await askAbout<{ visibility: string }>(first, client, sql);
      const snapshot = new RowSnapshot({ client, ...row!, barrier: await this.barrier() });
      const result = await work(snapshot);
      await snapshot.end();
      return result;
    });
  }

  /** Runs `work` with a transaction that keeps locks, but no snapshot. The guard ends it if anyone waits for them. */
  async holding<T>(work: (client: Client) => Promise<T>): Promise<T> {
    const results: T[] = [];
    try {
      await this.#pool.use(async (client) => {
        await ask(client, 'BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY');
        results.push(await work(client));
        await ask(client, 'ROLLBACK');
        if (hasYielded(client)) throw new SourceBusy('the guard may still end this session');
      });
    } catch (error) {
      if (results.length === 0) throw error;
    }
    return results[0]!;
  }

  /**
   * Locks a materialized view in a transaction of `holding`. Only the first lock may wait for a refresh. What is then
   * read has the returned snapshot's rows, unless the stream has a concurrent refresh after it.
   */
  async lockView(client: Client, view: SchemaObject, isFirst: boolean): Promise<RowSnapshot> {
    // LOCK rejects views, and a query would also wait for the indexes while it holds the view's lock.
    const sql = `SET LOCAL lock_timeout = ${isFirst ? FIRST_LOCK_MS_MAX : LOCK_TIMEOUT_MS};
      PREPARE locking AS TABLE ${nameOf(view)}; DEALLOCATE locking; SET LOCAL lock_timeout = ${LOCK_TIMEOUT_MS};
      SELECT pg_current_snapshot()::text AS visibility`;
    const [row] = await askAbout<{ visibility: string }>(view, client, sql);
    return new RowSnapshot({ client, ...row!, barrier: await this.barrier() });
  }
}

export class RowSnapshot {
  readonly client: Client;
  /** See `Copy`. */
  readonly visibility: string;
  readonly barrier: Lsn;
  #ended: Promise<unknown> | undefined;

  constructor({ client, visibility, barrier }: Pick<RowSnapshot, 'client' | 'visibility' | 'barrier'>) {
    [this.client, this.visibility, this.barrier] = [client, visibility, barrier];
  }

  /**
   * Locks a table or materialized view. Throws `SourceBusy` if it has another name or other columns than `object`, or
   * was rewritten after the snapshot. Unless the table was locked first, the caller must also check for later DDL.
   */
  open(object: SchemaObject): Promise<OpenTable> {
    const { table } = object;
    if (table === undefined) return this.#open(object, 'true', '(SELECT xmin FROM pg_type WHERE oid = reltype)');
    return this.#open(object, `${columnsVersion('c.oid')} = ${literal(table.columnsVersion)}`, 'xmin');
  }

  /**
   * Like `open` for a table that was locked first, but accepts a GRANT on a column. That looks like altering the column
   * and altering it back, which changes no value without a rewrite. Corrections find the key's columns in the stream by
   * their names, however, so `version` covers those columns.
   */
  openLocked(object: SchemaObject): Promise<OpenTable> {
    const { table } = object;
    if (table === undefined) return this.open(object);
    const isSame = `relnatts = ${table.columnCount} AND ${COLUMN_FORMS} = ${arrayLiteral(columnForms(table))}`;
    const keyVersion = `ARRAY(SELECT xmin FROM pg_attribute
      WHERE attrelid = c.oid AND attnum = ANY ('{${table.key?.columns.join() ?? ''}}') ORDER BY attnum)`;
    return this.#open(object, isSame, `xmin, ${keyVersion}`);
  }

  async #open(object: SchemaObject, hasSameColumns: string, versions: string): Promise<OpenTable> {
    const [{ oid }, name] = [object, nameOf(object)];
    const [row] = await askAbout<Omit<OpenTable, 'copy'> & { storage: string }>(
      object,
      this.client,
      `SET LOCAL enable_seqscan = off; SET LOCAL enable_tidscan = on; SET LOCAL max_parallel_workers_per_gather = 0;
       SELECT FROM ONLY ${name} LIMIT 0;
       SELECT (pg_relation_size(oid) / current_setting('block_size')::int)::float8 AS "pageCount",
         pg_table_size(oid)::float8 AS "sizeBytes", relam = 2 AS "isHeap",
         concat_ws(' ', relfilenode, ${versions}) AS version,
         current_setting('server_version_num')::int / 10000 AS major, ${STORAGE} AS storage
       FROM pg_class c WHERE oid = '${oid}' AND oid = to_regclass(${literal(name)})
         AND relfilenode = pg_relation_filenode(oid) AND ${hasSameColumns}`,
    );
    if (row === undefined) throw changingError(object);
    const { storage, ...extent } = row;
    return { ...extent, copy: { visibility: this.visibility, barrier: this.barrier, storage } };
  }

  /** Opens all tables before any is read, so that none is read in vain. */
  async openAll(objects: readonly SchemaObject[]): Promise<Map<SchemaObject, OpenTable>> {
    const opened = new Map<SchemaObject, OpenTable>();
    for (const object of objects) opened.set(object, await this.open(object));
    return opened;
  }

  /**
   * Throws `SourceBusy` unless the stream still has the table under the name and with the key of `object`. A changed
   * schema matters only with `ChangeScan.hasNamesake`. Opening the table has checked its columns.
   */
  async assertSameForm(object: SchemaObject, { major }: Extent, hasNamesake = false): Promise<void> {
    if (object.table === undefined) return;
    const from = `(SELECT c.*, nspname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
      WHERE c.oid = '${object.oid}')`;
    const [table] = await ask<Table>(this.client, tablesQuery(from, major));
    const { schemaVersion } = hasNamesake ? table! : object.table;
    const form = streamedForm({ ...table!, schemaVersion, columnsVersion: object.table.columnsVersion });
    if (form !== streamedForm(object.table)) throw changingError(object);
  }

  /** Returns the output of COPY for the rows of an open table that meet `condition`. */
  read(object: SchemaObject, what: Projection, condition: string, options: ReadOptions = {}): AsyncIterable<Buffer> {
    const { client } = this;
    const sql = `COPY (SELECT ${what.list} FROM ONLY ${nameOf(object)} AS t WHERE ${condition})
      TO STDOUT (FORMAT ${what.format})`;
    const buffer = new PassThrough({ writableHighWaterMark: BUFFERED_BYTES_MAX });
    const abandon = (): void => {
      buffer.destroy(new TooSlow());
      disconnect(client);
    };
    const [timer, startedAtMs] = [options.isTimed ? setTimeout(abandon, READ_MS_MAX) : undefined, performance.now()];
    const chunks = async function* (snapshot: RowSnapshot): AsyncGenerator<Buffer> {
      let sizeBytes = 0;
      for await (const chunk of copyOut(client, sql, (cause) => sourceError(cause, client))) {
        sizeBytes += chunk.length;
        yield chunk;
      }
      clearTimeout(timer);
      options.onEnd?.(performance.now() - startedAtMs, sizeBytes);
      if (options.isLast) await snapshot.end();
    };
    // The consumer gets any error from the buffer.
    pipeline(chunks(this), buffer).catch(() => clearTimeout(timer));
    return buffer;
  }

  async end(): Promise<void> {
    await (this.#ended ??= ask(this.client, 'COMMIT'));
  }
}

export function askAbout<Row>(object: SchemaObject | undefined, client: Client, sql: string): Promise<Row[]> {
  return ask<Row>(client, sql).catch((error: unknown) => {
    const isChanging =
      error instanceof SourceBusy || (error instanceof SourceError && IS_GONE.includes(error.sqlState!));
    throw isChanging && object !== undefined ? changingError(object) : error;
  });
}
