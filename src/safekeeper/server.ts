/**
 * Handles a safekeeper's connections. One port serves proposers, readers, watchers and RPC callers
 * (api/safekeeper-protocol.ts), as well as Postgres replication clients (replication.ts).
 *
 * The frames of a connection are handled in order. A frame that must wait, such as for token verification or for
 * opening a timeline, blocks the frames behind it. A proposer's appends never wait. A connection is paused while its
 * client does not read the responses.
 */
import { once } from 'node:events';
import type { Socket } from 'node:net';
import { encodeFrame, type Frame, FRAME_HEADER_BYTES, FrameReader } from '../base/net/frames.ts';
import { StrataError, toStrataError } from '../base/errors.ts';
import { authorize, type Claims, type Target } from '../base/trust/scopes.ts';
import type { RepairRequest, RebuildRequest, TimelineIdentity } from '../api/safekeeper.ts';
import {
  APPEND_FIXED_BYTES,
  decodeFeedback,
  decodeHello,
  decodeHurry,
  decodeJson,
  decodeLease,
  decodeLeaseClock,
  decodeProposerMessage,
  decodeRelease,
  encodeAcceptorMessage,
  encodeFeedback,
  encodeGreetingReply,
  encodeHelloReply,
  encodeJson,
  encodeLease,
  encodeProgress,
  FRAME,
  type CreateRequest,
  type GiveRequest,
  type Greeting,
  type LoadRequest,
  type PageserverFeedback,
  MAX_FRAME_BYTES,
  type ReadRequest,
} from '../api/safekeeper-protocol.ts';
import type { Configuration } from '../consensus/configuration.ts';
import type { AcceptorMessage, Append, ProposerMessage } from '../consensus/messages.ts';
import {
  authorizeStream,
  isMethod,
  maySendLargeFrames,
  METHOD_SCOPES,
  type SafekeeperMethod,
  type SafekeeperStream,
} from './operation-scopes.ts';
import { type ReplicationContext, serveReplication } from './replication.ts';
import type { ProposerLink, Timeline } from './timeline.ts';
import { progressOf, type Timelines } from './timelines.ts';
import { oldestWalLsn, resumePoint } from './wal-cursor.ts';
import { Hurry, streamWal } from './wal-stream.ts';

const HELLO_TIMEOUT_MS = 10_000;
/**
 * The minimum interval between progress updates to a watcher. The first update after a quiet period is sent
 * immediately. A client that needs lower latency streams the WAL instead.
 */
const WATCH_INTERVAL_MS = 100;
const WATCH_BATCH = 1_000;
const MAX_QUEUED_FRAMES = 64;
/** The frame size limit before authentication, and for read-only scopes. */
const MAX_SMALL_FRAME_BYTES = 16 * 1024;
/**
 * The first byte of the code in a Postgres startup packet: 0x00 for protocol 3.x, and 0x04 for encryption and cancel
 * requests.
 */
const POSTGRES_CODES: readonly number[] = [0x00, 0x04];
const PONG = encodeFrame(FRAME.pong);

export interface ServerContext extends ReplicationContext {
  readonly nodeId: number;
  /** True for a connection to the Unix socket, whose client has this process's own access to files. */
  readonly isLocal: boolean;
}

/** Serves an accepted connection until it closes. The first bytes distinguish Strata's protocol from Postgres'. */
export function serveConnection(socket: Socket, context: ServerContext): void {
  let opening = Buffer.alloc(0);
  const timer = setTimeout(() => socket.destroy(), HELLO_TIMEOUT_MS);
  const onError = (): void => void socket.destroy();
  const onData = (chunk: Buffer): void => {
    opening = Buffer.concat([opening, chunk]);
    if (opening.length < FRAME_HEADER_BYTES) return;
    clearTimeout(timer);
    socket.off('data', onData);
    socket.off('error', onError);
    // Tell the two protocols apart by the byte at offset 4. It is a frame type in Strata's protocol, and the first byte
    // of the startup code in Postgres'. No value is valid in both.
    if (POSTGRES_CODES.includes(opening[4]!)) serveReplication(socket, context, opening);
    else new Connection(socket, context).start(opening);
  };
  socket.on('error', onError);
  socket.on('close', () => clearTimeout(timer));
  socket.on('data', onData);
}

class Connection implements ProposerLink {
  readonly #socket: Socket;
  readonly #context: ServerContext;
  readonly #reader = new FrameReader(MAX_SMALL_FRAME_BYTES);
  readonly #frames: Frame[] = [];
  readonly #gone = new AbortController();
  #claims: Claims | undefined;
  #timeline: Timeline | undefined;
  /** The timeline that the proposer named in its greeting, if this safekeeper does not have it. */
  #offered: TimelineIdentity | undefined;
  /**
   * For a large WAL append that is processed in pieces as it arrives: the last piece, and the number of bytes still to
   * arrive.
   */
  #append: (Append & { readonly leftBytes: number }) | undefined;
  #busy = false;
  /** True while the timeline's buffer of unwritten WAL is full. */
  #isTimelineFull = false;
  #use: 'proposer' | 'reader' | 'watcher' | undefined;
  /** The LSN up to which a reader has asked for WAL to be sent without delay. */
  readonly #hurry = new Hurry();

  constructor(socket: Socket, context: ServerContext) {
    this.#socket = socket;
    this.#context = context;
  }

  start(opening: Buffer): void {
    const socket = this.#socket;
    socket.setNoDelay(true);
    const timer = setTimeout(() => {
      if (this.#claims === undefined) socket.destroy();
    }, HELLO_TIMEOUT_MS);
    socket.on('error', () => socket.destroy());
    socket.on('close', () => {
      clearTimeout(timer);
      this.#gone.abort();
      this.#timeline?.detach(this);
    });
    const onData = (chunk: Buffer): void => {
      try {
        this.#reader.push(chunk);
        this.#readAppend();
        this.#readFrames();
      } catch (error) {
        this.fail(toStrataError(error));
      }
    };
    socket.on('data', onData);
    socket.on('drain', () => this.#listen());
    onData(opening);
  }

  /** Resumes reading from the socket, unless a reason for backpressure remains. */
  #listen(): void {
    if (!this.#isTimelineFull && this.#frames.length === 0 && !this.#socket.writableNeedDrain) this.#socket.resume();
  }

  #readFrames(): void {
    while (!this.#isBeingVerified) {
      const frame = this.#reader.next();
      if (frame === undefined) break;
      if (frame.type === FRAME.ping && this.#claims !== undefined) this.#pong();
      else if (frame.type === FRAME.hurry && this.#timeline === undefined)
        this.#hurry.raise(decodeHurry(frame.payload));
      else if (this.#busy) this.#frames.push(frame);
      else this.#handle(frame);
    }
    if (this.#timeline !== undefined && this.#frames.length === 0 && !this.#busy) this.#beginAppend(this.#timeline);
    if (this.#frames.length > MAX_QUEUED_FRAMES || this.#isBeingVerified) this.#socket.pause();
  }

  #pong(): void {
    if (this.#socket.writable && !this.#socket.writableNeedDrain) this.#socket.write(PONG);
  }

  /**
   * True while the token in the client's first message is being verified. Later frames are not parsed until the client
   * is authenticated.
   */
  get #isBeingVerified(): boolean {
    return this.#busy && this.#claims === undefined;
  }

  // The following methods implement `ProposerLink`, through which a timeline sends messages to its proposer.

  send(message: AcceptorMessage): void {
    this.#respond(encodeAcceptorMessage(message));
  }

  #respond(frame: Buffer): void {
    if (!this.#socket.writable || this.#socket.write(frame)) return;
    this.#socket.pause(); // Stop reading until the client has read its responses. 'drain' resumes the socket.
  }

  tell(feedback: PageserverFeedback): void {
    if (!this.#socket.destroyed) this.#socket.write(encodeFeedback([feedback]));
  }

  fail(error: StrataError): void {
    if (this.#socket.destroyed) return;
    this.#socket.end(encodeJson(FRAME.error, { code: error.code, message: error.message }));
    this.#socket.destroySoon();
  }

  /**
   * Starts processing a large WAL append before all of it has arrived. Each piece is handled as a separate append,
   * because copying the pieces into one buffer would cost more than processing them.
   */
  #beginAppend(timeline: Timeline): void {
    const part = this.#reader.nextPartial(FRAME.append, APPEND_FIXED_BYTES);
    if (part === undefined) return;
    const append = decodeProposerMessage(FRAME.append, part.payload) as Append;
    this.#append = { ...append, leftBytes: part.leftBytes };
    this.#take(timeline, append);
  }

  /** Processes the newly arrived bytes of a large WAL append, which is handled in pieces. */
  #readAppend(): void {
    while (this.#append !== undefined) {
      const bytes = this.#reader.rest(this.#append.leftBytes);
      if (bytes === undefined) return;
      const beginLsn = this.#append.beginLsn + this.#append.bytes.length;
      const leftBytes = this.#append.leftBytes - bytes.length;
      const append: Append = { ...this.#append, beginLsn, bytes };
      this.#append = leftBytes === 0 ? undefined : { ...append, leftBytes };
      this.#take(this.#timeline!, append);
    }
  }

  #take(timeline: Timeline, message: ProposerMessage): void {
    if (this.#socket.writableEnded) return; // Ignore the message if the connection has failed.
    if (timeline.receive(this, message)) return;
    this.#isTimelineFull = true;
    this.#socket.pause();
    timeline.onWritable(() => {
      this.#isTimelineFull = false;
      this.#listen();
    });
  }

  #handle(frame: Frame): void {
    if (this.#socket.writableEnded) return; // Ignore the frame if the connection has failed.
    const pending = this.#dispatch(frame);
    if (pending === undefined) return;
    this.#busy = true;
    pending.then(
      () => this.#resume(),
      (error: unknown) => this.fail(toStrataError(error)),
    );
  }

  #resume(): void {
    this.#busy = false;
    try {
      while (!this.#busy && !this.#socket.destroyed) {
        const frame = this.#frames.shift();
        if (frame === undefined) break;
        this.#handle(frame);
      }
      if (this.#frames.length > 0) return;
      this.#listen();
      this.#readFrames();
    } catch (error) {
      this.fail(toStrataError(error));
    }
  }

  #dispatch(frame: Frame): Promise<void> | undefined {
    const { type, payload } = frame;
    if (this.#timeline !== undefined) {
      if (type === FRAME.load) return this.#load(this.#timeline, decodeJson(payload) as LoadRequest);
      this.#fromProposer(this.#timeline, frame);
      return undefined;
    }
    if (type === FRAME.hello) return this.#hello(payload);
    if (this.#claims === undefined) throw new StrataError('unauthorized', 'the first frame must be a hello');
    switch (type) {
      case FRAME.greeting:
        return this.#greeting(decodeJson(payload) as Greeting);
      case FRAME.create:
        return this.#create(decodeJson(payload) as CreateRequest);
      case FRAME.read:
        return this.#read(decodeJson(payload) as ReadRequest);
      case FRAME.feedback:
        this.#authorize('feedback');
        this.#context.timelines.feedback(decodeFeedback(payload));
        return undefined;
      case FRAME.watch:
        this.#watch();
        return undefined;
      case FRAME.request:
        return this.#call(decodeJson(payload) as { id: number; method: string; params: unknown });
      default:
        throw new StrataError('bad-request', `unknown frame type ${type}`);
    }
  }

  #fromProposer(timeline: Timeline, { type, payload }: Frame): void {
    if (type === FRAME.lease) {
      const [request, clockMs] = [decodeLease(payload), decodeLeaseClock(payload)];
      if (!timeline.grantLease(request.term)) return;
      this.#respond(encodeLease(request));
      if (clockMs !== undefined) this.#context.timelines.noteClock(timeline, clockMs);
    } else if (type === FRAME.release) {
      timeline.releaseLease(decodeRelease(payload));
    } else {
      const message = decodeProposerMessage(type, payload);
      if (message === undefined) throw new StrataError('bad-request', `unexpected frame type ${type} from a proposer`);
      this.#take(timeline, message);
    }
  }

  async #load(timeline: Timeline, request: LoadRequest): Promise<void> {
    if (!this.#context.isLocal) throw new StrataError('forbidden', 'WAL can be loaded only over the Unix socket');
    this.#respond(encodeJson(FRAME.loadReply, await timeline.load(this, request)));
  }

  async #hello(payload: Buffer): Promise<void> {
    if (this.#claims !== undefined) throw new StrataError('bad-request', 'duplicate hello frame');
    const { token, version } = decodeHello(payload);
    this.#claims = await this.#context.identity.verify(token, this.#socket);
    if (maySendLargeFrames(this.#claims)) this.#reader.maxPayloadBytes = MAX_FRAME_BYTES;
    this.#socket.write(encodeHelloReply(this.#context.nodeId, version));
  }

  /**
   * Records which kind of client uses the connection, such as a proposer or a WAL reader. Throws if that is already
   * set.
   */
  #begin(use: 'proposer' | 'reader' | 'watcher'): void {
    if (this.#use !== undefined)
      throw new StrataError('bad-request', `a ${this.#use}'s connection cannot be used for anything else`);
    this.#use = use;
  }

  async #greeting(greeting: Greeting): Promise<void> {
    this.#begin('proposer');
    const { tenantId, timelineId, startLsn, pgVersion, systemId } = greeting;
    this.#authorize('propose', greeting);
    const identity: TimelineIdentity = { tenantId, timelineId, startLsn, pgVersion, systemId };
    const { timelines, nodeId } = this.#context;
    const timeline = await timelines.find(identity);
    if (timeline !== undefined) {
      await this.#follow(timeline);
      return;
    }
    this.#offered = identity;
    const { incarnation } = timelines;
    const neverHad = timelines.neverHad(timelineId) ? { neverHad: true } : {};
    this.#socket.write(encodeGreetingReply({ kind: 'absent', nodeId, incarnation, ...neverHad }));
  }

  async #create(request: CreateRequest): Promise<void> {
    const { timelines } = this.#context;
    if (this.#offered === undefined)
      throw new StrataError('bad-request', 'a timeline can be created only after a greeting');
    assertIncarnation(timelines, request.incarnation);
    await timelines.assertUnused(this.#offered, request);
    await this.#follow(await timelines.getOrCreate(this.#offered, request.state));
  }

  async #follow(timeline: Timeline): Promise<void> {
    await timeline.open();
    if (this.#gone.signal.aborted) return;
    this.#timeline = timeline;
    const { hasLeader } = timeline;
    timeline.attach(this);
    this.#socket.write(
      encodeGreetingReply({ kind: 'present', nodeId: this.#context.nodeId, hasLeader, ...timeline.greeting }),
    );
    const { feedback } = timeline.kept;
    if (feedback !== undefined) this.tell(feedback);
  }

  async #read(request: ReadRequest): Promise<void> {
    this.#begin('reader');
    this.#authorize('read', request);
    if (request.term !== undefined) this.#authorize('readUncommitted', request);
    if (request.isRebuild !== undefined) this.#authorize('readForRebuild', request);
    const timeline = this.#context.timelines.get(request.tenantId, request.timelineId);
    if (request.term !== undefined || request.isRebuild === true) await timeline.open();
    await streamWal(this.#socket, timeline, request, this.#hurry, this.#gone.signal);
  }

  #watch(): void {
    this.#authorize('watch');
    this.#begin('watcher');
    const { timelines } = this.#context;
    const moved = new Set<Timeline>();
    let timer: NodeJS.Timeout | undefined;
    let flushedAtMs = 0;
    const schedule = (): void => {
      timer ??= setTimeout(flush, Math.max(0, flushedAtMs + WATCH_INTERVAL_MS - performance.now()));
    };
    const flush = (): void => {
      timer = undefined;
      flushedAtMs = performance.now();
      // The socket's write buffer is full. Its 'drain' event schedules the next send.
      if (this.#socket.destroyed || this.#socket.writableNeedDrain) return;
      const batch = Array.from(moved, progressOf);
      moved.clear();
      if (batch.length > 0) this.#socket.write(encodeProgress(batch));
    };
    const stop = timelines.watch((timeline) => {
      moved.add(timeline);
      schedule();
    });
    this.#socket.on('drain', schedule);
    this.#gone.signal.addEventListener('abort', () => {
      stop();
      clearTimeout(timer);
    });
    const all = timelines.list();
    for (let from = 0; from === 0 || from < all.length; from += WATCH_BATCH) {
      this.#socket.write(encodeProgress(all.slice(from, from + WATCH_BATCH)));
    }
  }

  async #call(request: { id: number; method: string; params: unknown }): Promise<void> {
    const { id, method, params } = request;
    let reply: unknown;
    try {
      if (!isMethod(method)) throw new StrataError('bad-request', `unknown method "${method}"`);
      authorize(this.#claims!, METHOD_SCOPES[method], method, params as Target);
      reply = { id, result: (await this.#answer(method, params)) ?? null };
    } catch (error) {
      const { code, message } = toStrataError(error);
      reply = { id, error: { code, message } };
    }
    if (this.#socket.destroyed || this.#socket.write(encodeJson(FRAME.response, reply))) return;
    await once(this.#socket, 'drain', { signal: this.#gone.signal }).catch(() => {});
  }

  async #answer(method: SafekeeperMethod, params: unknown): Promise<unknown> {
    const { timelines } = this.#context;
    const { tenantId, timelineId } = params as { tenantId: string; timelineId: string };
    switch (method) {
      case 'status': {
        const timeline = timelines.get(tenantId, timelineId);
        await timeline.open();
        return { ...timeline.status, ...timelines.uploadOf(timeline) };
      }
      case 'walStatus':
        return timelines.walStatus();
      case 'offloadAgain':
        await timelines.offloadAgain(tenantId, timelineId);
        return null;
      case 'storeWal':
        return timelines.storeWal(this.#gone.signal);
      case 'list':
        return timelines.listUnless((params as { knownId: string }).knownId);
      case 'resumePoint':
        return resumePoint(timelines.get(tenantId, timelineId));
      case 'oldestWalLsn':
        return oldestWalLsn(timelines.get(tenantId, timelineId));
      case 'rebuildTimeline':
        await timelines.rebuild(params as RebuildRequest, this.#context.identity);
        return null;
      case 'mendWal':
        return timelines.repair(params as RepairRequest, this.#context.identity);
      case 'createTimeline':
        await timelines.getOrCreate(params as TimelineIdentity);
        return null;
      case 'configure':
        await timelines.configure((params as { configuration: Configuration }).configuration);
        return { incarnation: timelines.incarnation };
      case 'giveTimeline': {
        const { timeline, incarnation, state } = params as GiveRequest;
        assertIncarnation(timelines, incarnation);
        await timelines.getOrCreate(timeline, state);
        return null;
      }
      case 'deleteTimeline':
        await timelines.delete(tenantId, timelineId);
        return null;
    }
  }

  #authorize(stream: SafekeeperStream, target?: Target): void {
    authorizeStream(this.#claims!, stream, target);
  }
}

function assertIncarnation(timelines: Timelines, incarnation: string): void {
  if (incarnation === timelines.incarnation) return;
  throw new StrataError('conflict', `this safekeeper is incarnation ${timelines.incarnation}, not ${incarnation}`);
}
