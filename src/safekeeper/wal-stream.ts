/**
 * Streams a timeline's existing and new WAL (wal-cursor.ts) to one reader, in the frames of api/safekeeper-protocol.ts.
 */
import type { Socket } from 'node:net';
import { StrataError } from '../base/errors.ts';
import { SpareBuffers } from '../base/spare-buffers.ts';
import { unlessAborted } from '../base/time-limit.ts';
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

const spare = new SpareBuffers(MAX_WAL_BYTES);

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
      const memory = spare.take();
      const bytes = await cursor.read(memory);
      if (bytes !== undefined || sentCommitLsn < timeline.commitLsn) {
        sentCommitLsn = timeline.commitLsn;
        if (await send(socket, lsn, sentCommitLsn, bytes, signal)) spare.give(memory);
        continue;
      }
      spare.give(memory);
      await cursor.arrival();
      const leftMs = sentAtMs + GATHER_MS - performance.now();
      if (term === undefined && leftMs > 0 && !isEnough()) await cursor.arrival(leftMs, isEnough);
      sentAtMs = performance.now();
    }
  } finally {
    await cursor.close();
  }
}

/** Resolves to true when the socket no longer needs `bytes`, and to false if the signal aborts first. */
async function send(
  socket: Socket,
  lsn: Lsn,
  commitLsn: Lsn,
  bytes: Buffer | undefined,
  signal: AbortSignal,
): Promise<boolean> {
  const head = encodeWalHead(lsn, commitLsn, bytes?.length ?? 0);
  const written = new Promise<boolean>((resolve) => {
    socket.cork();
    if (bytes !== undefined) socket.write(head);
    // A failed write ends the connection, and so aborts the signal.
    socket.write(bytes ?? head, (error) => error ?? resolve(true));
    socket.uncork();
  });
  return !signal.aborted && unlessAborted(written, signal).catch(() => false);
}
