/**
 * Finds committed changes of rows in the WAL that a physical slot keeps. A heap record names a row by its file and
 * ctid, and need not have its values (pageserver/redo/heap.ts has the layouts). New rows are therefore read from the
 * source, and deleted ones from a copy of the branch at the cutover.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { DatabaseError } from 'pg';
import type { FollowSpec, LocatedRows, ReadCopyRows } from '../../api/follow/follower.ts';
import type { LateWrite } from '../../api/v2/follow/late-writes.ts';
import { type Lsn, withoutPageHeader } from '../../postgres/lsn.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import { RM_XACT } from '../../postgres/rmgr.ts';
import { type PgVersion, toPgVersion } from '../../postgres/version.ts';
import type { WalRecord } from '../../postgres/wal/record.ts';
import { WholeRecords } from '../../postgres/wal/whole-records.ts';
import { parseXactRecord, timestampToDate } from '../../postgres/xact-record.ts';
import { visibleIn } from '../logical/source/visibility.ts';
import { type HeapChange, heapChanges } from '../physical/heap-changes.ts';
import { readRowsAt } from '../physical/located-rows.ts';
import { ReplicationSession } from '../physical/replication-session.ts';
import { identify, readWalRange } from '../physical/source-wal.ts';
import { NOT_ADMITTED } from '../source/connect.ts';
import { addCount, inSource, type LateWriteReader, type Position, type Reading } from './reader.ts';

export interface PhysicalReaderOptions extends Pick<FollowSpec, 'source' | 'pgVersion'> {
  /** Runs `use` on a copy of the branch as it was at the cutover. */
  readonly withCopy: (use: (read: ReadCopyRows) => Promise<void>) => Promise<void>;
  /** Returns the writes that were reported earlier. */
  readonly earlier: () => readonly LateWrite[];
}

/** The OIDs of a database and of a relation's file. */
type FileKey = `${number}/${number}`;
type Change = Omit<HeapChange, 'kind'> & { kind: LateWrite['operation']; file: FileKey; xid: number; lsn: Lsn };
type Committed = Change & Pick<LateWrite, 'committed_at'> & { readonly commitXid: number };
type Files = Map<FileKey, LocatedRows>;

interface Transaction {
  /** The end of the record before its first change. */
  readonly startLsn: Lsn;
  readonly changes: Change[];
  readonly counts: Map<FileKey, number>;
}

const READ_BYTES_MAX = 64 * 1024 ** 2;
const [VISIBLE_POLL_MS, VISIBLE_POLLS_MAX] = [50, 100];

export class PhysicalReader implements LateWriteReader {
  readonly #options: PhysicalReaderOptions;
  readonly #version: PgVersion;
  readonly #records: WholeRecords;
  readonly #reportedLsn: Lsn;
  /** Transactions and subtransactions, by ID. */
  readonly #open = new Map<number, Transaction>();
  #receivedLsn: Lsn;
  #recordEndLsn: Lsn;
  #found = { changes: [] as Committed[], counts: new Map<FileKey, number>(), room: 0 };

  constructor(options: PhysicalReaderOptions, { readLsn, resumeLsn }: Position) {
    [this.#options, this.#version, this.#reportedLsn] = [options, toPgVersion(options.pgVersion), readLsn];
    this.#receivedLsn = this.#recordEndLsn = withoutPageHeader(resumeLsn);
    this.#records = new WholeRecords(this.#receivedLsn, this.#version, { onRecord: (record) => this.#take(record) });
  }

  async read(room: number, signal: AbortSignal): Promise<Reading> {
    this.#found = { changes: [], counts: new Map(), room };
    const session = await ReplicationSession.open(this.#options.source, signal);
    let isAtEnd: boolean;
    try {
      const { endLsn } = await identify(session);
      const toLsn = Math.min(endLsn, this.#receivedLsn + READ_BYTES_MAX);
      for await (const bytes of readWalRange(session, this.#receivedLsn, toLsn)) {
        this.#records.push(Buffer.from(bytes));
        this.#receivedLsn += bytes.length;
      }
      if (this.#records.damage !== undefined) throw this.#records.damage;
      isAtEnd = toLsn === endLsn;
    } finally {
      session.close();
    }
    const resumeLsn = [...this.#open.values()].reduce((lsn, each) => Math.min(lsn, each.startLsn), this.#recordEndLsn);
    const position = { readLsn: Math.max(this.#reportedLsn, this.#recordEndLsn), resumeLsn, isAtEnd };
    if (this.#found.counts.size === 0) return { ...position, writes: [], counts: new Map() };
    return { ...position, ...(await this.#describe(signal)) };
  }

  #take(record: WalRecord): void {
    const { xid, startLsn: lsn } = record;
    for (const { kind, ...change } of heapChanges(record)) {
      const file: FileKey = `${record.blocks[0]!.db}/${record.blocks[0]!.rel}`;
      const open: Transaction = this.#open.get(xid) ?? { startLsn: this.#recordEndLsn, changes: [], counts: new Map() };
      this.#open.set(xid, open);
      addCount(open.counts, file, kind === 'retract' ? -1 : 1);
      if (kind === 'retract') {
        const at = open.changes.findLastIndex((each) => each.file === file && each.location === change.location);
        if (at >= 0) open.changes.splice(at, 1);
      } else if (open.counts.get(file)! <= this.#found.room) open.changes.push({ ...change, kind, file, xid, lsn });
    }
    if (record.rmid === RM_XACT) this.#end(record);
    this.#recordEndLsn = record.endLsn;
  }

  #end(record: WalRecord): void {
    const end = parseXactRecord(record, this.#version);
    if (end === undefined || end.kind === 'prepare') return;
    const xids = [end.xid, ...end.subxacts];
    const parts = xids.flatMap((xid) => this.#open.get(xid) ?? []);
    for (const xid of xids) this.#open.delete(xid);
    if (end.kind === 'abort' || record.endLsn <= this.#reportedLsn) return;
    const { changes, counts, room } = this.#found;
    const commit = { committed_at: timestampToDate(end.timeUs).toISOString(), commitXid: end.xid };
    // TRUNCATE and DROP TABLE remove the table's file. So do the commands that rewrite a table.
    const removals = end.droppedRelations
      .filter(({ rel }) => rel >= FIRST_NORMAL_OID)
      .map(({ db, rel }): Change => ({ kind: 'truncate', file: `${db}/${rel}`, xid: end.xid, lsn: 0, location: '' }));
    for (const change of [...removals, ...parts.flatMap((each) => each.changes)].sort((a, b) => a.lsn - b.lsn)) {
      if ((counts.get(change.file) ?? 0) < room) changes.push({ ...change, ...commit });
    }
    for (const { file } of removals) addCount(counts, file);
    for (const part of parts) for (const [file, count] of part.counts) if (count > 0) addCount(counts, file, count);
  }

  async #describe(signal: AbortSignal): Promise<Pick<Reading, 'writes' | 'counts'>> {
    const { changes, counts: fileCounts } = this.#found;
    const databases = await this.#databases(signal);
    const databaseOf = (file: FileKey): string | undefined => databases.get(Number(file.split('/')[0]));
    const now = await this.#readSource(databaseOf, signal);
    const tableOf = (file: FileKey, files: Files): string =>
      `${databaseOf(file) ?? 'a dropped database'}.${files.get(file)?.table ?? `file ${file.split('/')[1]}`}`;
    // Follow each row back through its updates, to a reported version or to the one that the branch has.
    const origins = new Map<string, LateWrite['row'] | string>();
    for (const { table, location, operation, row } of this.#options.earlier()) {
      if (operation !== 'delete') origins.set(`${table} ${location}`, row);
    }
    const deleted = new Map<Committed, LateWrite['row'] | string>();
    for (const change of changes) {
      const keyOf = (location: string): string => `${tableOf(change.file, now)} ${location}`;
      const old = change.kind === 'delete' ? change.location : change.oldLocation;
      const origin = old !== undefined && origins.has(keyOf(old)) ? origins.get(keyOf(old)) : old;
      if (change.kind === 'delete') deleted.set(change, origin);
      else origins.set(keyOf(change.location), origin);
    }
    const wanted = new Map<FileKey, string[]>();
    for (const file of fileCounts.keys()) if (!now.has(file)) wanted.set(file, []);
    for (const [{ file }, origin] of deleted) {
      if (typeof origin !== 'string' || now.get(file)?.isUsers === false) continue;
      wanted
        .set(file, wanted.get(file) ?? [])
        .get(file)!
        .push(origin);
    }
    const before = await this.#readCopy(wanted, databaseOf);
    const files = new Map([...before, ...now]);
    const isReported = (file: FileKey): boolean => files.get(file)?.isUsers !== false;
    const counts = new Map<string, number>();
    for (const [file, count] of fileCounts) if (isReported(file)) addCount(counts, tableOf(file, files), count);
    const writes = changes
      .filter(({ file }) => isReported(file))
      .map((change): LateWrite => {
        const { committed_at, commitXid: xid, kind: operation, file, location } = change;
        const [current, origin] = [now.get(file)?.rows[location], deleted.get(change)];
        const old = typeof origin === 'string' ? before.get(file)?.rows[origin]?.row : origin;
        return {
          ...{ committed_at, xid, table: tableOf(file, files), operation, ...(location !== '' && { location }) },
          ...(operation !== 'delete' && current?.xid === change.xid && { row: current.row }),
          ...(old && { old_row: old }),
        };
      });
    return { writes, counts };
  }

  /** Also waits until the commits are visible, which they are not while they wait for a synchronous standby. */
  #databases(signal: AbortSignal): Promise<Map<number, string>> {
    return inSource(this.#options.source, signal, async (client) => {
      for (let poll = 0; poll < VISIBLE_POLLS_MAX; poll++, await sleep(VISIBLE_POLL_MS)) {
        const { rows } = await client.query<{ text: string }>('SELECT pg_current_snapshot()::text AS text');
        const isVisible = visibleIn(rows[0]!.text);
        if (this.#found.changes.every(({ commitXid }) => isVisible(commitXid))) break;
      }
      const { rows } = await client.query<{ oid: number; datname: string }>('SELECT oid, datname FROM pg_database');
      return new Map(rows.map(({ oid, datname }) => [oid, datname]));
    });
  }

  async #readSource(databaseOf: (file: FileKey) => string | undefined, signal: AbortSignal): Promise<Files> {
    const [files, byFile]: [Files, Map<FileKey, Committed[]>] = [
      new Map(),
      Map.groupBy(this.#found.changes, ({ file }) => file),
    ];
    for (const [dbname, keys] of Map.groupBy(this.#found.counts.keys(), databaseOf)) {
      if (dbname === undefined) continue;
      await inSource({ ...this.#options.source, dbname }, signal, async (client) => {
        for (const file of keys) {
          const added = (byFile.get(file) ?? []).filter(({ kind }) => kind === 'insert' || kind === 'update');
          const locations = added.map(({ location }) => location);
          const found = await readRowsAt(client, Number(file.split('/')[1]), locations);
          if (found !== undefined) files.set(file, found);
        }
      }).catch((error: unknown) => {
        if (!(error instanceof DatabaseError && NOT_ADMITTED.test(error.code ?? ''))) throw error;
      });
    }
    return files;
  }

  /** After a failure, as when the cutover has left the retention period, the writes are reported by their locations. */
  async #readCopy(wanted: Map<FileKey, string[]>, databaseOf: (file: FileKey) => string | undefined): Promise<Files> {
    const files: Files = new Map();
    if (wanted.size === 0) return files;
    const readAll = async (read: ReadCopyRows): Promise<void> => {
      for (const [file, locations] of wanted) {
        const database = databaseOf(file);
        const found = database === undefined ? undefined : await read(database, Number(file.split('/')[1]), locations);
        if (found !== undefined) files.set(file, found);
      }
    };
    await this.#options.withCopy(readAll).catch(() => {});
    return files;
  }
}
