/**
 * Finds commit records in the WAL. The states just before and after a commit record differ by that transaction alone,
 * however many others commit concurrently.
 */
import type { Client } from 'pg';
import type { CommitPoint } from '../api/row-comparison.ts';
import { type Lsn, parseLsn, segmentOffset, segmentStart, WAL_SEGMENT_SIZE } from '../postgres/lsn.ts';
import { RM_XACT } from '../postgres/rmgr.ts';
import { type PgVersion, toPgVersion } from '../postgres/version.ts';
import { WalReader } from '../postgres/wal/reader.ts';
import { parseXactRecord } from '../postgres/xact-record.ts';

const STATE = `SELECT pg_current_wal_flush_lsn()::text, current_setting('server_version_num')`;

export async function walEnd(client: Client): Promise<Lsn> {
  return parseLsn((await readRow(client, 'SELECT pg_current_wal_insert_lsn()::text'))[0]!);
}

export interface WalPart {
  readonly version: PgVersion;
  /** The LSN at which the search for commit records starts. It must be the start of a WAL record. */
  readonly startLsn: Lsn;
  readonly chunks: AsyncIterable<{ readonly lsn: Lsn; readonly bytes: Buffer }>;
}

/**
 * Finds the commit records of the given transactions in the WAL, and returns their positions by transaction ID. Returns
 * all of them or none, so that an undo cannot revert a merge in only some of its databases.
 */
export async function commitsIn(
  { version, startLsn, chunks }: WalPart,
  xids: readonly string[],
): Promise<ReadonlyMap<string, CommitPoint>> {
  const found = new Map<string, CommitPoint>();
  const wanted = new Map(xids.map((xid) => [Number(BigInt.asUintN(32, BigInt(xid))), xid]));
  const reader = new WalReader(startLsn, version);
  for await (const { lsn, bytes } of chunks) {
    reader.push(lsn, bytes);
    for (let record = reader.next(); record !== undefined; record = reader.next()) {
      const end = record.rmid === RM_XACT ? parseXactRecord(record, version) : undefined;
      const xid = end?.kind === 'commit' ? wanted.get(end.xid) : undefined;
      if (xid !== undefined) found.set(xid, { beforeLsn: record.startLsn, afterLsn: record.endLsn });
      if (found.size === wanted.size) return found;
    }
  }
  return new Map();
}

/**
 * Searches the Postgres server's local pg_wal for the commit records of the transactions `xids`, from `startLsn` on.
 * Returns an empty map if that WAL has been removed. Requires a superuser.
 */
export async function findCommits(
  client: Client,
  xids: readonly string[],
  startLsn: Lsn,
): Promise<ReadonlyMap<string, CommitPoint>> {
  try {
    const [end, number] = await readRow(client, STATE);
    const version = toPgVersion(Math.trunc(Number(number) / 10_000));
    return await commitsIn({ version, startLsn, chunks: readWal(client, startLsn, parseLsn(end!)) }, xids);
  } catch {
    return new Map(); // A failure to read the WAL must not fail the merge, whose transactions are already committed.
  }
}

async function readRow(client: Client, text: string): Promise<readonly (string | null)[]> {
  return (await client.query<(string | null)[]>({ text, rowMode: 'array' })).rows[0]!;
}

async function* readWal(client: Client, startLsn: Lsn, endLsn: Lsn): WalPart['chunks'] {
  for (let lsn = startLsn; lsn < endLsn; lsn = segmentStart(lsn) + WAL_SEGMENT_SIZE) {
    const offset = segmentOffset(lsn);
    const length = Math.min(WAL_SEGMENT_SIZE - offset, endLsn - lsn);
    // Add 1, because `pg_walfile_name` returns the segment of the byte before the LSN.
    const file = `'pg_wal/' || pg_walfile_name('0/0'::pg_lsn + ${lsn + 1})`;
    const text = `SELECT pg_read_binary_file(${file}, ${offset}, ${length}) AS bytes`;
    yield { lsn, bytes: (await client.query<{ bytes: Buffer }>(text)).rows[0]!.bytes };
  }
}
