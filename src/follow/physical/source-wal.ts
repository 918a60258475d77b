/**
 * Reads the source's WAL. Each promotion starts a new Postgres timeline (TLI), and a stream covers one of them.
 * Strata's WAL always has TLI 1, so the TLI in each page header is replaced on arrival. No checksum covers that field.
 *
 *   CopyData from the source:  'w' u64 start, u64 source's end, i64 time, WAL bytes
 *                              'k' u64 source's end, i64 time, u8 reply wanted
 *   CopyData to the source:    'r' u64 written, u64 flushed, u64 applied, i64 time, u8 reply wanted
 *
 * Integers are big-endian, and times are microseconds since 2000.
 */
import { StrataError } from '../../base/errors.ts';
import { formatLsn, INVALID_LSN, type Lsn, pageStart, parseLsn, WAL_PAGE_SIZE } from '../../postgres/lsn.ts';
import { WAL_TIMELINE_ID } from '../../postgres/wal/page-header.ts';
import { dateToTimestamp } from '../../postgres/xact-record.ts';
import { type ReplicationSession, SILENCE_MS } from './replication-session.ts';

export interface SourceState {
  readonly systemId: string;
  /** The end of the WAL that the source can send. */
  readonly endLsn: Lsn;
  /** The source's current Postgres timeline and its ancestors, oldest first. */
  readonly history: readonly SourceTimeline[];
}

export interface SourceTimeline {
  readonly tli: number;
  readonly startLsn: Lsn;
  /** Infinity for the current timeline. */
  readonly endLsn: Lsn;
}

export type WalMessage =
  | {
      readonly kind: 'wal';
      readonly lsn: Lsn;
      readonly bytes: Buffer;
      readonly sourceEndLsn: Lsn;
      readonly sentAtUs: number;
    }
  | { readonly kind: 'keepalive'; readonly wantsReply: boolean };

const WAL = 0x77;
const KEEPALIVE = 0x6b;
const STATUS = 0x72;
const WAL_HEADER_BYTES = 25;
const TLI_OFFSET = 4;

export async function identify(session: ReplicationSession): Promise<SourceState> {
  const [systemId, current, end] = (await session.query('IDENTIFY_SYSTEM'))[0]!;
  const tli = Number(current);
  const file = tli === 1 ? '' : (await session.query(`TIMELINE_HISTORY ${tli}`))[0]![1]!;
  const history: SourceTimeline[] = [];
  let startLsn = INVALID_LSN;
  // Each line of a history file has an ancestor's TLI, the LSN at which it ended, and a reason.
  for (const [, ancestor, lsn] of file.matchAll(/^\s*(\d+)\s+(\S+)/gm)) {
    const endLsn = parseLsn(lsn!);
    history.push({ tli: Number(ancestor), startLsn, endLsn });
    startLsn = endLsn;
  }
  return { systemId: systemId!, endLsn: parseLsn(end!), history: [...history, { tli, startLsn, endLsn: Infinity }] };
}

/** Returns the Postgres timeline that has the byte at `lsn`. */
export function timelineAt({ history }: SourceState, lsn: Lsn): SourceTimeline {
  return history.findLast(({ startLsn }) => startLsn <= lsn)!;
}

/** Streams WAL from `fromLsn`, until a promotion ends the timeline. The last bytes may be an incomplete record. */
export async function* streamWal(
  session: ReplicationSession,
  fromLsn: Lsn,
  tli: number,
  slot?: string,
): AsyncGenerator<WalMessage, void, void> {
  const withSlot = slot === undefined ? '' : `SLOT ${slot} `;
  await session.begin(`START_REPLICATION ${withSlot}PHYSICAL ${formatLsn(fromLsn)} TIMELINE ${tli}`);
  let isCopying = false;
  try {
    for (;;) {
      const { type, payload } = await session.next(SILENCE_MS);
      // 'W' is CopyBothResponse, and 'c' is CopyDone. There is neither if the timeline ends at `fromLsn`.
      if (type === 'W') isCopying = true;
      if (type === 'c' || type === 'Z') return;
      if (type === 'C' && isCopying) throw new StrataError('unavailable', 'the source is shutting down');
      if (type !== 'd') continue;
      if (payload[0] === KEEPALIVE) yield { kind: 'keepalive', wantsReply: payload[17] === 1 };
      if (payload[0] !== WAL) continue;
      const lsn = Number(payload.readBigUInt64BE(1));
      const bytes = withOwnTli(lsn, payload.subarray(WAL_HEADER_BYTES));
      const sourceEndLsn = Number(payload.readBigUInt64BE(9));
      yield { kind: 'wal', lsn, bytes, sourceEndLsn, sentAtUs: Number(payload.readBigInt64BE(17)) };
    }
  } finally {
    if (isCopying) session.send('c');
  }
}

/** Yields exactly the WAL in [fromLsn, toLsn), which the source must have written. Does not advance any slot. */
export async function* readWalRange(
  session: ReplicationSession,
  fromLsn: Lsn,
  toLsn: Lsn,
): AsyncGenerator<Buffer, void, void> {
  for (let lsn = fromLsn; lsn < toLsn;) {
    const { tli, endLsn } = timelineAt(await identify(session), lsn);
    const limit = Math.min(toLsn, endLsn);
    for await (const message of streamWal(session, lsn, tli)) {
      if (message.kind === 'keepalive') {
        if (message.wantsReply) sendStatus(session, INVALID_LSN);
        continue;
      }
      const bytes = message.bytes.subarray(0, limit - lsn);
      lsn += bytes.length;
      yield bytes;
      if (lsn === limit) break;
    }
  }
}

/** Tells the source that the WAL before `durableLsn` has arrived, and that it may remove the WAL before `flushLsn`. */
export function sendStatus(
  session: ReplicationSession,
  durableLsn: Lsn,
  wantsReply = false,
  flushLsn = durableLsn,
): void {
  const status = Buffer.alloc(34);
  status[0] = STATUS;
  for (const at of [1, 17]) status.writeBigUInt64BE(BigInt(durableLsn), at);
  status.writeBigUInt64BE(BigInt(flushLsn), 9);
  status.writeBigInt64BE(BigInt(dateToTimestamp(new Date())), 25);
  status[33] = wantsReply ? 1 : 0;
  session.send('d', status);
}

/** Changes `bytes` in place. The source never splits a page header between messages. */
function withOwnTli(lsn: Lsn, bytes: Buffer): Buffer {
  const first = pageStart(lsn + WAL_PAGE_SIZE - 1) - lsn + TLI_OFFSET;
  for (let at = first; at + 4 <= bytes.length; at += WAL_PAGE_SIZE) {
    // The pages after a segment switch are all zeros, and stay so.
    if (bytes.readUInt32LE(at) !== 0) bytes.writeUInt32LE(WAL_TIMELINE_ID, at);
  }
  return bytes;
}
