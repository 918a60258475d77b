/**
 * Streams a timeline's existing and new WAL (wal-cursor.ts) to one reader, in the frames of api/safekeeper-protocol.ts.
 */
import { once } from 'node:events';
import type { Socket } from 'node:net';
import { StrataError } from '../base/errors.ts';
import { encodeWalHead, MAX_WAL_BYTES, type ReadRequest } from '../api/safekeeper-protocol.ts';
import { formatLsn, type Lsn } from '../postgres/lsn.ts';
import type { Timeline } from './timeline.ts';
import { WalCursor } from './wal-cursor.ts';

/**
 * The batching interval for a reader that has caught up. A message per commit would cost both sides more than the
 * commit itself. WAL is sent sooner after a quiet period, when `GATHER_BYTES` have accumulated, or when the reader asks
 * to hurry.
 */
export const GATHER_MS = 50;
const GATHER_BYTES = 256 * 1024;

/**
 * Tracks the LSN that a WAL reader urgently needs, because a request is waiting for it. The safekeeper sends the WAL up
 * to that LSN without the usual batching delay.
 */
export class Hurry {
  #lsn: Lsn = 0;
  /** Called when the reader raises the LSN up to which it wants WAL without delay. */
  onRaised: (() => void) | undefined;

  get lsn(): Lsn {
    return this.#lsn;
  }

  raise(lsn: Lsn): void {
    if (lsn <= this.#lsn) return;
    this.#lsn = lsn;
    this.onRaised?.();
  }
}

/** Streams WAL until the signal aborts. Throws if the requested WAL cannot be read. */
export async function streamWal(
  socket: Socket,
  timeline: Timeline,
  request: ReadRequest,
  hurry: Hurry,
  signal: AbortSignal,
): Promise<void> {
  const { startLsn } = timeline.identity;
  const { fromLsn, term, isRebuild } = request;
  if (!Number.isSafeInteger(fromLsn) || fromLsn < startLsn) {
    throw new StrataError(
      'bad-request',
      `the WAL of timeline ${timeline.identity.timelineId} begins at ${formatLsn(startLsn)}, not ${fromLsn}`,
    );
  }
  const cursor = new WalCursor({ timeline, fromLsn, signal, term, isRebuild });
  hurry.onRaised = () => cursor.poke();
  const isEnough = (): boolean =>
    timeline.isFailed || cursor.lsn < hurry.lsn || timeline.commitLsn - cursor.lsn >= GATHER_BYTES;
  let sentCommitLsn = -1;
  let sentAtMs = 0;
  try {
    while (!signal.aborted) {
      const { lsn } = cursor;
      const bytes = await cursor.read(MAX_WAL_BYTES);
      if (bytes !== undefined || sentCommitLsn < timeline.commitLsn) {
        sentCommitLsn = timeline.commitLsn;
        await send(socket, lsn, sentCommitLsn, bytes, signal);
        continue;
      }
      await cursor.arrival();
      const leftMs = sentAtMs + GATHER_MS - performance.now();
      if (term === undefined && leftMs > 0 && !isEnough()) await cursor.arrival(leftMs, isEnough);
      sentAtMs = performance.now();
    }
  } finally {
    await cursor.close();
  }
}

async function send(
  socket: Socket,
  lsn: Lsn,
  commitLsn: Lsn,
  bytes: Buffer | undefined,
  signal: AbortSignal,
): Promise<void> {
  socket.cork();
  let hasRoom = socket.write(encodeWalHead(lsn, commitLsn, bytes?.length ?? 0));
  if (bytes !== undefined) hasRoom = socket.write(bytes);
  socket.uncork();
  if (!hasRoom) await once(socket, 'drain', { signal }).catch(() => {});
}
