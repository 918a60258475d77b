/**
 * Clients for the safekeeper, one for each kind of connection. The wire format is in safekeeper-protocol.ts.
 *
 *   SafekeeperClient       status, list, create and delete timelines
 *   readWal                a timeline's WAL from an LSN on, following the commit LSN
 *   watchCommits           the commit LSNs of all timelines, as they advance
 *   SafekeeperConnection   raw frames, for the proposer
 *
 * Streams do not reconnect. A stream that ends rejects with `unavailable`, and the caller starts another from its last
 * position.
 */
import { connect, type OnReadOpts, type Socket } from 'node:net';
import { errorTable, type ErrorCode, StrataError } from '../base/errors.ts';
import { SpareBuffers } from '../base/spare-buffers.ts';
import { FrameAssembler } from '../base/net/frame-assembler.ts';
import { encodeFrame, type Frame, FrameReader } from '../base/net/frames.ts';
import { DEFAULT_PINGS, keepPinging, type PingOptions } from '../base/net/pings.ts';
import { certificateProblem, dial } from '../base/net/transport.ts';
import { startTimeLimit } from '../base/time-limit.ts';
import { currentToken, type Token } from '../base/trust/credentials.ts';
import type { AcceptorState } from '../consensus/acceptor.ts';
import type { Configuration } from '../consensus/configuration.ts';
import type { TermHistory } from '../consensus/messages.ts';
import type { LogPosition } from '../consensus/term-history.ts';
import type { Lsn } from '../postgres/lsn.ts';
import {
  decodeHelloReply,
  decodeJson,
  decodeProgress,
  decodeWal,
  type ErrorBody,
  encodeFeedback,
  encodeHello,
  encodeHurry,
  encodeJson,
  FRAME,
  type GiveRequest,
  type Greeting,
  type PageserverFeedback,
  type ReadRequest,
  type TimelineList,
  type TimelineProgress,
  type TimelineWalStatus,
  MAX_WAL_BYTES,
  type WalChunk,
  type WalUpload,
} from './safekeeper-protocol.ts';

export type { PageserverFeedback, TimelineProgress, TimelineWalStatus, WalChunk } from './safekeeper-protocol.ts';

const CONNECT_TIMEOUT_MS = 5_000;
const CALL_TIMEOUT_MS = 30_000;
const RECEIVE_BYTES = 16 * 1024;
const SHARED_RECEIVE_BYTES = 256 * 1024;
/** The smallest frame of WAL that gets a reused buffer. */
const REUSED_FROM_BYTES = 32 * 1024;
/**
 * If the buffers of one socket write total less than this, they are concatenated first. That is cheaper than writing
 * several small buffers.
 */
const JOINED_BYTES_MAX = 4 * 1024;
/** Reading from a safekeeper's socket is paused when this many received frames have not been consumed yet. */
const MAX_QUEUED_FRAMES = 16;
const PING = encodeFrame(FRAME.ping);

/** The connections that keep their frames all receive into this buffer, because they copy each read at once. */
let sharedBuffer: Buffer | undefined;
const walFrames = new SpareBuffers(MAX_WAL_BYTES + 64);

export interface SafekeeperAddress {
  readonly host: string;
  readonly port: number;
  /** A Unix socket for clients on the same machine. It needs half the CPU time of TCP. */
  readonly socketPath?: string;
  /**
   * If present, the connection fails when the safekeeper reports a different node ID. In a cluster, a safekeeper with a
   * new disk can reuse the address of an old one.
   */
  readonly nodeId?: number;
}

/** The information needed to create a timeline's WAL on a safekeeper. */
export interface TimelineIdentity {
  readonly tenantId: string;
  readonly timelineId: string;
  /** The LSN at which the timeline branches from its ancestor. It is always the end of a complete WAL record. */
  readonly startLsn: Lsn;
  readonly pgVersion: number;
  /** Postgres' system identifier, a u64 in decimal. */
  readonly systemId: string;
}

export interface SafekeeperTimelineStatus extends TimelineIdentity {
  readonly term: number;
  readonly generation: number;
  readonly configuration: Configuration;
  readonly lastLogTerm: number;
  /** The election terms in which the flushed WAL was written, each with the LSN at which it starts. */
  readonly history: TermHistory;
  readonly flushLsn: Lsn;
  readonly commitLsn: Lsn;
  /** The LSN of the first byte on the safekeeper's disk. Earlier WAL is in the object store, if anywhere. */
  readonly localStartLsn: Lsn;
  /** The safekeeper has confirmed that the object store has the WAL before this LSN. */
  readonly offloadedLsn: Lsn;
  /** Absent if the safekeeper does not upload continuously. */
  readonly upload?: WalUpload;
  /** False if the safekeeper's copy of the WAL is corrupt, or was lost and recreated and has not caught up yet. */
  readonly isVoter: boolean;
  /**
   * The position that the safekeeper's WAL must reach before it can vote in elections again. Present only after it has
   * lost its copy of the WAL. It might have acknowledged WAL up to this position before the loss.
   */
  readonly votesFrom?: LogPosition;
  /** True if the proposer that leads this timeline is connected to the safekeeper. */
  readonly hasLeader: boolean;
  /** The number of connected proposers. */
  readonly proposerCount: number;
}

/** A safekeeper that has a timeline's WAL up to `endLsn`. */
export interface WalSource {
  readonly nodeId: number;
  readonly address: SafekeeperAddress;
  readonly endLsn: Lsn;
}

/**
 * Asks a safekeeper to check a timeline's committed WAL, and to repair corrupt parts from `sources`. The sources are
 * safekeepers, each of which has the WAL up to its own commit LSN.
 */
export interface RepairRequest {
  readonly tenantId: string;
  readonly timelineId: string;
  readonly sources: readonly WalSource[];
}

/** Describes how to rebuild a timeline's WAL that was lost with a quorum of its disks. */
export interface RebuildRequest {
  readonly timeline: TimelineIdentity;
  /**
   * The LSN at which the rebuilt WAL begins. It is the start of the timeline, unless the timeline's earliest WAL no
   * longer exists.
   */
  readonly logStartLsn: Lsn;
  /**
   * The consensus state that the safekeeper has after the WAL rebuild. Its `commitLsn` must be the end of a record. If
   * `copy` is not set, the rebuilt WAL also ends at that LSN.
   */
  readonly state: AcceptorState;
  /**
   * If present, the safekeeper copies the WAL from `logStartLsn` to `endLsn`, which must both be ends of records. It
   * tries the source with the most WAL first, and replaces corrupt parts from the other sources and the object store.
   * The safekeeper itself may be a source. If absent, the last segment of the rebuilt WAL must be in the object store.
   */
  readonly copy?: { readonly endLsn: Lsn; readonly sources: readonly WalSource[] };
  /**
   * If true, the rebuild moves aside the safekeeper's existing WAL for the timeline. Otherwise, existing WAL makes the
   * request fail.
   */
  readonly replace: boolean;
}

export interface SafekeeperEndpoint {
  readonly address: SafekeeperAddress;
  readonly token: Token;
  /** When to treat an unresponsive safekeeper as lost. Defaults to the values in base/net/pings.ts. */
  readonly pings?: PingOptions;
}

export interface ReadWalOptions extends SafekeeperEndpoint, ReadRequest {
  readonly signal?: AbortSignal;
  /**
   * Called when the connection is established. It receives a function, `hurry`, that asks the safekeeper to send the
   * WAL before `lsn` immediately. Without that request, the safekeeper sends new WAL in batches, several times a
   * second.
   */
  readonly onConnected?: (hurry: (lsn: Lsn) => void) => void;
  /** If true, a chunk's bytes are valid only until the next chunk is requested. That is much cheaper for bulk WAL. */
  readonly reusesMemory?: boolean;
}

/**
 * Streams WAL from `fromLsn` up to the commit LSN, and continues as the commit LSN advances. Each chunk begins where
 * the previous one ended. An empty chunk only carries a newer commit LSN. The stream ends when the signal is aborted.
 * It can reject with `not-found` or `unavailable`. It rejects with `bad-request` if `fromLsn` precedes the timeline's
 * start.
 */
export async function* readWal(options: ReadWalOptions): AsyncGenerator<WalChunk, void, void> {
  const { tenantId, timelineId, fromLsn, term, isRebuild, onConnected, signal } = options;
  const request: ReadRequest = {
    tenantId,
    timelineId,
    fromLsn,
    ...(term === undefined ? {} : { term }),
    ...(isRebuild === undefined ? {} : { isRebuild }),
  };
  const onOpen = (connection: SafekeeperConnection): void => {
    onConnected?.((lsn) => connection.write(encodeHurry(lsn)));
  };
  const isReused = (sizeBytes: number): boolean =>
    options.reusesMemory === true && sizeBytes >= REUSED_FROM_BYTES && sizeBytes <= walFrames.sizeBytes;
  const allocate = (sizeBytes: number): Buffer =>
    isReused(sizeBytes) ? walFrames.take().subarray(0, sizeBytes) : Buffer.allocUnsafe(sizeBytes);
  for await (const frame of streamFrames(options, encodeJson(FRAME.read, request), signal, onOpen, allocate)) {
    if (frame.type === FRAME.wal) yield decodeWal(frame.payload);
    if (isReused(frame.payload.length)) walFrames.give(Buffer.from(frame.payload.buffer));
  }
}

export interface WatchCommitsOptions extends SafekeeperEndpoint {
  readonly signal?: AbortSignal;
  /**
   * Called when the connection is established. A pageserver uses the function `tell` to report its own progress on each
   * timeline to the safekeeper.
   */
  readonly onConnected?: (tell: (entries: readonly PageserverFeedback[]) => void) => void;
}

/**
 * Streams the commit LSNs of a safekeeper's timelines. First yields an entry for every timeline, in one or more batches
 * that can be empty. Then yields entries only for timelines that advance, with updates coalesced. After a safekeeper
 * restart, a commit LSN can be lower than one seen before, so the consumer must keep the highest.
 */
export async function* watchCommits(options: WatchCommitsOptions): AsyncGenerator<TimelineProgress[], void, void> {
  const { onConnected, signal } = options;
  const onOpen = (connection: SafekeeperConnection): void => {
    onConnected?.((entries) => connection.write(encodeFeedback(entries)));
  };
  for await (const frame of streamFrames(options, encodeJson(FRAME.watch, {}), signal, onOpen)) {
    if (frame.type === FRAME.progress) yield decodeProgress(frame.payload);
  }
}

/** An RPC client for one safekeeper. It opens its connection on first use, and again after a loss. */
export class SafekeeperClient {
  readonly #endpoint: SafekeeperEndpoint;
  readonly #pending = new Map<number, { resolve(result: unknown): void; reject(error: Error): void }>();
  #connection: SafekeeperConnection | undefined;
  #nextId = 1;
  #listed: Required<TimelineList> = { id: '', timelines: [] };

  constructor(endpoint: SafekeeperEndpoint) {
    this.#endpoint = endpoint;
  }

  /** Returns a timeline's status. Rejects with `not-found` if this safekeeper does not have the timeline. */
  async status(tenantId: string, timelineId: string): Promise<SafekeeperTimelineStatus> {
    return (await this.#call('status', { tenantId, timelineId })) as SafekeeperTimelineStatus;
  }

  /**
   * Returns the LSN at which to start copying the timeline's WAL to a new safekeeper. No reader will need earlier WAL
   * from that safekeeper. The LSN is the end of a record.
   */
  async resumePoint(tenantId: string, timelineId: string): Promise<Lsn> {
    return (await this.#call('resumePoint', { tenantId, timelineId })) as Lsn;
  }

  /** The LSN from which the safekeeper can serve WAL without a gap, from its disk or the object store. */
  async oldestWalLsn(tenantId: string, timelineId: string): Promise<Lsn> {
    return (await this.#call('oldestWalLsn', { tenantId, timelineId })) as Lsn;
  }

  /**
   * Rebuilds a timeline's WAL, which is durable when this resolves. Rejects with `conflict` if the safekeeper already
   * has WAL for the timeline and `replace` is not set.
   */
  async rebuildTimeline(rebuild: RebuildRequest): Promise<void> {
    await this.#call('rebuildTimeline', rebuild, { hasOwnLimit: true });
  }

  /**
   * Verifies each record of the committed WAL on the safekeeper's disk, and repairs corrupt parts from the sources in
   * `request`. Returns the number of repairs. Rejects if no source has an intact copy of a corrupt part.
   */
  async mendWal(request: RepairRequest): Promise<number> {
    return (await this.#call('mendWal', request, { hasOwnLimit: true })) as number;
  }

  async walStatus(): Promise<TimelineWalStatus[]> {
    return (await this.#call('walStatus', {})) as TimelineWalStatus[];
  }

  /** Re-uploads the WAL that the object store has lost and the safekeeper's disk still has. */
  async offloadAgain(tenantId: string, timelineId: string): Promise<void> {
    await this.#call('offloadAgain', { tenantId, timelineId });
  }

  /**
   * Resolves when the object store has all WAL that the safekeeper has now. Needs continuous upload to have an effect.
   */
  async storeWal(): Promise<void> {
    await this.#call('storeWal', {});
  }

  /** Returns the progress of all timelines. The safekeeper does not send an unchanged list again. */
  async list(): Promise<TimelineProgress[]> {
    const known = this.#listed;
    const response = (await this.#call('list', { knownId: known.id })) as TimelineList;
    this.#listed = { ...known, ...response };
    return [...this.#listed.timelines];
  }

  /**
   * Durably creates an empty WAL on the safekeeper, for a timeline that has never been written to. Idempotent for the
   * same `TimelineIdentity`. A proposer does not need this call, because it creates a missing WAL itself.
   */
  async createTimeline(timeline: TimelineIdentity): Promise<void> {
    await this.#call('createTimeline', timeline);
  }

  /**
   * Durably deletes a timeline, whose ID can never be used again. Idempotent. Deleting an unknown timeline also leaves
   * a tombstone.
   */
  async deleteTimeline(tenantId: string, timelineId: string): Promise<void> {
    await this.#call('deleteTimeline', { tenantId, timelineId });
  }

  /**
   * Durably stores the membership configuration on the safekeeper. The safekeeper then refuses to create a timeline
   * under an older configuration. Returns the safekeeper's incarnation, an ID that changes each time it starts.
   */
  async configure(configuration: Configuration): Promise<{ readonly incarnation: string }> {
    return (await this.#call('configure', { configuration })) as { incarnation: string };
  }

  /**
   * Creates an empty WAL for the timeline on the safekeeper, unless it has one. `incarnation` is an ID that the
   * safekeeper reported earlier, and that changes at each restart. Rejects with `conflict` if the safekeeper has
   * restarted since then.
   */
  async giveTimeline(timeline: TimelineIdentity, incarnation: string, state: AcceptorState): Promise<void> {
    await this.#call('giveTimeline', { timeline: greetingOf(timeline), incarnation, state } satisfies GiveRequest);
  }

  close(): void {
    this.#connection?.close();
    this.#connection = undefined;
  }

  /**
   * Calls an RPC method of the safekeeper. With `hasOwnLimit`, the client applies no timeout, because the safekeeper
   * itself aborts the call if it makes no progress. Pings still detect a safekeeper that hangs.
   */
  #call(method: string, params: unknown, { hasOwnLimit = false } = {}): Promise<unknown> {
    this.#connection ??= this.#connect();
    const connection = this.#connection;
    const id = this.#nextId++;
    return new Promise((resolve, reject) => {
      const outcome = 'it may still complete; run "strata doctor"';
      const progress = hasOwnLimit ? { isProgressing: () => true } : {};
      const endLimit = startTimeLimit(
        { step: `the safekeeper request ${method}`, limitMs: CALL_TIMEOUT_MS, outcome, ...progress },
        (error) => {
          this.#pending.delete(id);
          reject(error);
        },
      );
      this.#pending.set(id, {
        resolve: (result) => {
          endLimit();
          resolve(result);
        },
        reject: (error) => {
          endLimit();
          reject(error);
        },
      });
      connection.write(encodeJson(FRAME.request, { id, method, params }));
    });
  }

  #connect(): SafekeeperConnection {
    const connection = new SafekeeperConnection(this.#endpoint, {
      onFrame: (frame) => {
        if (frame.type === FRAME.response) this.#answered(frame);
      },
      onClose: (error) => {
        if (this.#connection === connection) this.#connection = undefined;
        const calls = [...this.#pending.values()];
        this.#pending.clear();
        for (const call of calls) call.reject(error);
      },
    });
    return connection;
  }

  #answered(frame: Frame): void {
    const { id, result, error } = decodeJson(frame.payload) as { id: number; result?: unknown; error?: ErrorBody };
    const call = this.#pending.get(id);
    this.#pending.delete(id);
    if (error === undefined) call?.resolve(result);
    else call?.reject(toError(error));
  }
}

/** Resolves to whether the safekeeper accepts a connection within `timeoutMs`. Any valid token will do. */
export function isReachable(endpoint: SafekeeperEndpoint, timeoutMs: number): Promise<boolean> {
  return new Promise((resolve) => {
    const timer = setTimeout(() => connection.close(), timeoutMs);
    const onClose = (): void => {
      clearTimeout(timer);
      resolve(connection.version > 0);
    };
    const connection = new SafekeeperConnection(endpoint, { onFrame() {}, onHello: () => connection.close(), onClose });
  });
}

export interface ConnectionHandlers {
  /** Called when the safekeeper has accepted the connection. */
  onHello?(): void;
  onFrame(frame: Frame): void;
  /**
   * Set this if the handler still uses a frame after `onFrame` returns. If it is not set, each frame can overwrite the
   * previous one, because receiving into one reused buffer is cheaper.
   */
  readonly keepsFrames?: boolean;
  /** Returns the memory for a frame that the handler keeps. */
  readonly allocate?: ((sizeBytes: number) => Buffer) | undefined;
  /** Called once when the connection closes, whichever side closed it. */
  onClose(error: StrataError): void;
}

/**
 * One connection to a safekeeper. The constructor sends the hello with the token, and writing may begin immediately.
 */
export class SafekeeperConnection {
  readonly #socket: Socket;
  readonly #handlers: ConnectionHandlers;
  readonly #name: string;
  #version = 0;
  #closed = false;

  constructor(endpoint: SafekeeperEndpoint, handlers: ConnectionHandlers) {
    const { keepsFrames = true, allocate = (sizeBytes: number) => Buffer.allocUnsafe(sizeBytes) } = handlers;
    const { host, port, socketPath, nodeId } = endpoint.address;
    this.#handlers = handlers;
    this.#name = `safekeeper ${host}:${port}`;
    const reader = keepsFrames ? new FrameAssembler(allocate) : new FrameReader();
    const onGreeted = (payload: Buffer): void => {
      const { nodeId: actualId, version } = decodeHelloReply(payload);
      if (nodeId !== undefined && actualId !== nodeId) {
        throw new StrataError('unavailable', `${this.#name} has ID ${actualId}, not ${nodeId}`);
      }
      this.#version = version;
      clearTimeout(timer);
      keepPinging(socket, PING, endpoint.pings ?? DEFAULT_PINGS, (reason) =>
        this.#close(new StrataError('unavailable', `${this.#name} ${reason}`)),
      );
      handlers.onHello?.();
    };
    const receive = (chunk: Buffer): void => {
      try {
        reader.push(chunk);
        for (let frame = reader.next(); frame !== undefined && !this.#closed; frame = reader.next()) {
          if (frame.type === FRAME.helloReply) onGreeted(frame.payload);
          else if (frame.type === FRAME.error) this.#close(toError(decodeJson(frame.payload) as ErrorBody));
          else if (frame.type !== FRAME.pong) handlers.onFrame(frame);
        }
        if (reader instanceof FrameReader) reader.keepRest();
      } catch (error) {
        this.#close(
          error instanceof StrataError
            ? error
            : new StrataError('internal', `${this.#name}: ${String(error)}`, { cause: error }),
        );
      }
    };
    sharedBuffer ??= Buffer.allocUnsafeSlow(SHARED_RECEIVE_BYTES);
    const onread = receiveInto(keepsFrames ? sharedBuffer : Buffer.allocUnsafeSlow(RECEIVE_BYTES), receive);
    const socket =
      socketPath === undefined
        ? dial({ host, port }, 'safekeeper', endpoint.token, onread)
        : connect({ path: socketPath, onread });
    this.#socket = socket;
    const timer = setTimeout(
      () =>
        this.#close(new StrataError('unavailable', `${this.#name} did not respond within ${CONNECT_TIMEOUT_MS} ms`)),
      CONNECT_TIMEOUT_MS,
    );
    socket.on('error', (error) => {
      const reason = certificateProblem(socket, error) ?? error.message;
      this.#close(new StrataError('unavailable', `${this.#name}: ${reason}`, { cause: error }));
    });
    socket.on('close', () => {
      clearTimeout(timer);
      this.#close(new StrataError('unavailable', `${this.#name} closed the connection`));
    });
    socket.write(encodeHello(currentToken(endpoint.token)));
  }

  /** The protocol version that the safekeeper has chosen. It is 0 until the safekeeper's first frame. */
  get version(): number {
    return this.#version;
  }

  /** The number of bytes queued in this process for sending. */
  get queuedBytes(): number {
    return this.#socket.writableLength;
  }

  /** Sends the buffers to the safekeeper in one socket write. */
  write(...parts: readonly Uint8Array[]): void {
    if (this.#closed) return;
    let bytes = 0;
    for (const part of parts) bytes += part.length;
    if (bytes <= JOINED_BYTES_MAX) {
      this.#socket.write(parts.length === 1 ? parts[0]! : Buffer.concat(parts, bytes));
      return;
    }
    this.#socket.cork();
    for (const part of parts) this.#socket.write(part);
    this.#socket.uncork();
  }

  /** Calls back once, when all queued bytes have been passed to the kernel. */
  onceDrained(callback: () => void): void {
    this.#socket.once('drain', callback);
  }

  pause(): void {
    this.#socket.pause();
  }

  resume(): void {
    this.#socket.resume();
  }

  close(): void {
    this.#close(new StrataError('unavailable', `the connection to ${this.#name} was closed`));
  }

  /** Sends the queued bytes, and then closes the connection. Resolves when it is closed, or after the timeout. */
  async end(timeoutMs: number): Promise<void> {
    if (this.#closed) return;
    // If the socket is still connecting, close it immediately. Waiting to send to an unreachable host would take the
    // whole timeout.
    if (this.#socket.connecting) return this.close();
    await new Promise<void>((resolve) => {
      const timer = setTimeout(resolve, timeoutMs);
      this.#socket.once('close', () => {
        clearTimeout(timer);
        resolve();
      });
      this.#socket.end();
    });
    this.close();
  }

  #close(error: StrataError): void {
    if (this.#closed) return;
    this.#closed = true;
    this.#socket.destroy();
    this.#handlers.onClose(error);
  }
}

/**
 * Builds an `onread` option for net.connect that avoids allocating a buffer for each read. The socket reads every chunk
 * into `buffer`, and passes the filled part to `receive`.
 */
function receiveInto(buffer: Buffer, receive: (chunk: Buffer) => void): OnReadOpts {
  const callback = (bytes: number): boolean => {
    receive(buffer.subarray(0, bytes));
    return true;
  };
  return { buffer, callback };
}

/**
 * Connects to a safekeeper, sends the request frame `opening`, and yields the frames that it responds with. Pauses the
 * socket while the consumer lags behind.
 */
async function* streamFrames(
  endpoint: SafekeeperEndpoint,
  opening: Buffer,
  signal: AbortSignal | undefined,
  onOpen?: (connection: SafekeeperConnection) => void,
  allocate?: ConnectionHandlers['allocate'],
): AsyncGenerator<Frame, void, void> {
  if (signal?.aborted) return;
  const queue: Frame[] = [];
  let closed: StrataError | undefined;
  let wake: (() => void) | undefined;
  const connection = new SafekeeperConnection(endpoint, {
    allocate,
    onFrame: (frame) => {
      queue.push(frame);
      if (queue.length >= MAX_QUEUED_FRAMES) connection.pause();
      wake?.();
    },
    onClose: (error) => {
      closed = error;
      wake?.();
    },
  });
  const onAbort = (): void => connection.close();
  signal?.addEventListener('abort', onAbort, { once: true });
  connection.write(opening);
  onOpen?.(connection);
  try {
    for (;;) {
      const frame = queue.shift();
      if (signal?.aborted) return;
      if (frame !== undefined) {
        if (queue.length === 0) connection.resume();
        yield frame;
      } else if (closed !== undefined) {
        throw closed;
      } else {
        await new Promise<void>((resolve) => {
          wake = resolve;
        });
        wake = undefined;
      }
    }
  } finally {
    signal?.removeEventListener('abort', onAbort);
    connection.close();
  }
}

export function toError(body: ErrorBody): StrataError {
  const code: ErrorCode = Object.hasOwn(errorTable, body.code) ? (body.code as ErrorCode) : 'internal';
  return new StrataError(code, body.message);
}

/** Returns the `Greeting` message with which a proposer identifies this timeline to a safekeeper. */
export function greetingOf(timeline: TimelineIdentity): Greeting {
  const { tenantId, timelineId, startLsn, pgVersion, systemId } = timeline;
  return { tenantId, timelineId, startLsn, pgVersion, systemId };
}
