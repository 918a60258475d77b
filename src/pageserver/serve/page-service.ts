/**
 * Serves pages to computes, using the protocol in api/pages.ts.
 *
 * A connection serves one timeline, and must present a token for it. Its requests are answered in order, so a request
 * whose LSN is not ingested yet blocks those behind it. Pages are read and sent without a promise, with one write per
 * response. A connection yields after SLICE_MS, or when its client is not reading.
 *
 * A large response is built in pieces, and each iteration of the event loop builds one piece for one connection. A
 * single-page request therefore waits for one piece at most, and a scan's previous response is sent meanwhile.
 *
 * A request whose layer data must come from the disk or the object store waits without delaying other connections.
 * Meanwhile, the data of the requests behind it is loaded too.
 *
 * Worker threads build the responses of scans (page-threads.ts), and start on a connection's next requests ahead of
 * time.
 */

import type { Server, Socket } from 'node:net';
import {
  decodePageHello,
  decodePageRequest,
  encodeHelloReply,
  encodePageError,
  encodePagesHeader,
  PAGE_REQUEST_BYTES,
  PAGE_RESPONSE_HEADER_BYTES,
} from '../../api/pages.ts';
import type { PageRange, PageRequest } from '../../api/pages.ts';
import { ownTurn } from '../../base/concurrency/own-turn.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import { counters, histograms } from '../../base/metrics.ts';
import { listen } from '../../base/net/rpc.ts';
import { createRoleServer } from '../../base/net/transport.ts';
import type { Identity } from '../../base/trust/identity.ts';
import { authorize, TIMELINE_READERS } from '../../base/trust/scopes.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import { BLOCK_SIZE } from '../../postgres/page-size.ts';
import { UncachedError, whenCached, withoutWaiting } from '../disk/kernel-cache.ts';
import { LayerCorruptError } from '../layers/block.ts';
import { isMiss } from '../timeline/read-ahead.ts';
import { isRepairProgressing } from '../timeline/repair-progress.ts';
import type { Timeline } from '../timeline/timeline.ts';
import type { Timelines } from '../store/timelines.ts';
import { setHintBits } from './hint-bits.ts';
import type { PageThreads } from './page-threads.ts';
import { ResponseMemory } from './response-memory.ts';
import { readWithRepair } from '../timeline/repairing-reads.ts';
import type { Repair } from '../timeline/repairing-reads.ts';

export interface PageServiceOptions {
  readonly host: string;
  readonly port: number;
  readonly identity: Identity;
  readonly timelines: Timelines;
  readonly log: Logger;
  /**
   * True in a Strata cluster, where a timeline may be moving to or from this pageserver. A connection for such a
   * timeline is closed without sending an error. This is because the shim retries for a minute after a plain close,
   * which is long enough for the move, but for only seconds after an error.
   */
  readonly isInCluster?: boolean;
  /** How long a request waits for its LSN to be ingested. */
  readonly waitLsnTimeoutMs?: number;
  /**
   * The function that restores a corrupt or missing layer. Without this option, a read that needs such a layer fails
   * immediately.
   */
  readonly repair?: Repair;
  /** Worker threads for scans. If absent, the main thread builds all pages. */
  readonly threads?: PageThreads;
}

/** A page request that was passed to a worker thread. */
interface StartedRead {
  readonly request: PageRequest;
  /** The response that the worker thread is building. Resolves to undefined if the thread fails. */
  readonly response: Promise<Buffer | undefined>;
}

const HELLO_TIMEOUT_MS = 10_000;
const HELLO_BYTES_MAX = 8 * 1024;
const WAIT_LSN_TIMEOUT_MS = 60_000;
const SLICE_MS = 5;
/** The page service builds a large response in pieces of this many pages. One piece takes about half a millisecond. */
const PIECE_PAGES = 16;
/** While a page request waits for layer data, the data of about this many further pages is loaded concurrently. */
const PAGES_AHEAD = 256;
/** The most page requests of one connection that worker threads may work on at once. */
const STARTED_READS_MAX = 4;
/** The limit on buffered, unanswered requests, beyond which the socket is paused. */
const PENDING_BYTES_MAX = 64 * 1024;
/** Once this many response bytes are waiting for the client to read them, the connection builds no more responses. */
const UNSENT_BYTES_MAX = 8 * 1024 * 1024;

const readTimes = histograms(
  'strata_page_read_duration_seconds',
  'Latency of page requests to the pageserver; one request reads up to several hundred pages',
).of();
const pagesRead = counters('strata_pages_read_total', 'Pages that computes have read from the pageserver').of();

/**
 * The number of page requests, per timeline, that wait for a layer to be downloaded or repaired. A request stays
 * counted until the wait ends, even if its connection has closed.
 */
const repairWaits = new WeakMap<Timeline, number>();

export class PageService {
  readonly #options: PageServiceOptions;
  readonly #server: Server;
  readonly #connections = new Set<PageConnection>();
  readonly #memory = new ResponseMemory();

  private constructor(options: PageServiceOptions) {
    this.#options = options;
    this.#server = createRoleServer(options.identity, (socket) => {
      // Drop a connection whose TLS handshake completed after `close`.
      if (!this.#server.listening) return void socket.destroy();
      const connection = new PageConnection(socket, this.#options, this.#memory);
      this.#connections.add(connection);
      socket.once('close', () => this.#connections.delete(connection));
    });
  }

  /** Starts the page service, and resolves when it accepts connections. */
  static async start(options: PageServiceOptions): Promise<PageService> {
    const service = new PageService(options);
    await listen(service.#server, options.host, options.port);
    return service;
  }

  get port(): number {
    const address = this.#server.address();
    return typeof address === 'object' && address !== null ? address.port : this.#options.port;
  }

  /** Frees the worker threads and the memory that only large sequential page reads need. */
  async rest(): Promise<void> {
    this.#memory.clear();
    await this.#options.threads?.stop();
  }

  async close(): Promise<void> {
    for (const connection of this.#connections) connection.destroy();
    await new Promise<void>((resolve) => this.#server.close(() => resolve()));
    await this.#options.threads?.stop();
  }
}

class PageConnection {
  readonly #socket: Socket;
  readonly #options: PageServiceOptions;
  readonly #memory: ResponseMemory;
  readonly #gone = new AbortController();
  readonly #helloTimer: NodeJS.Timeout;
  #input: Buffer = Buffer.alloc(0);
  /**
   * The page requests that worker threads are working on, oldest first. They precede all requests still in the input
   * buffer (`#input`).
   */
  readonly #started: StartedRead[] = [];
  /** The timeline that this connection reads. Undefined until the client's opening hello message is accepted. */
  #timeline: Timeline | undefined;
  /**
   * True while the connection waits for an asynchronous operation. Buffered page requests are processed when it
   * finishes.
   */
  #isBusy = false;
  #loggedErrors = 0;
  /** The time at which work on the current request began. */
  #takenUpMs = 0;

  constructor(socket: Socket, options: PageServiceOptions, memory: ResponseMemory) {
    this.#socket = socket;
    this.#options = options;
    this.#memory = memory;
    socket.setNoDelay(true);
    this.#helloTimer = setTimeout(() => socket.destroy(), HELLO_TIMEOUT_MS);
    socket.on('error', () => socket.destroy());
    socket.once('close', () => {
      clearTimeout(this.#helloTimer);
      this.#gone.abort();
    });
    socket.on('data', (chunk: Buffer) => {
      this.#input = this.#input.length === 0 ? chunk : Buffer.concat([this.#input, chunk]);
      this.#proceed();
      if (this.#isBusy && this.#input.length > PENDING_BYTES_MAX) socket.pause();
    });
  }

  destroy(): void {
    this.#socket.destroy();
  }

  #proceed(): void {
    try {
      if (this.#timeline !== undefined) this.#startReads(this.#timeline);
      if (this.#isBusy) return;
      if (this.#timeline === undefined) this.#takeHello();
      else if (this.#started.length > 0) this.#after(this.#answerStarted(this.#timeline, this.#started.shift()!));
      else this.#answerRequests(this.#timeline);
    } catch (error) {
      // After a protocol error, the rest of the input cannot be parsed.
      this.#options.log.warn(
        { err: error, client: this.#socket.remoteAddress },
        'page connection closed after a protocol error',
      );
      // Send the error to the client, so that the shim can log a protocol version mismatch.
      const { message } = toStrataError(error);
      if (this.#timeline === undefined) this.#socket.write(encodeHelloReply({ kind: 'refused', message }));
      this.#socket.destroy();
    }
  }

  #takeHello(): void {
    const hello = decodePageHello(this.#input);
    if (hello === undefined) {
      if (this.#input.length > HELLO_BYTES_MAX) throw new StrataError('bad-request', 'the hello is too long');
      return;
    }
    this.#input = this.#input.subarray(hello.bytes);
    const { token, timelineId } = hello.value;
    this.#after(
      this.#options.identity.verify(token, this.#socket).then((claims) => {
        authorize(claims, TIMELINE_READERS, 'reading pages', { timelineId });
        const { timelines, isInCluster } = this.#options;
        const isKnown = timelines.find(timelineId) !== undefined || timelines.broken.has(timelineId);
        if (isInCluster === true && !isKnown) return this.destroy();
        this.#timeline = timelines.get(timelineId);
        clearTimeout(this.#helloTimer);
        const isRepairing = (repairWaits.get(this.#timeline) ?? 0) > 0 && isRepairProgressing();
        this.#socket.write(encodeHelloReply({ kind: 'welcome', hasHints: true, isRepairing }));
      }),
      (error) => {
        this.#options.log.warn({ timelineId, reason: error.message }, 'page connection refused');
        this.#socket.end(encodeHelloReply({ kind: 'refused', message: error.message }));
      },
    );
  }

  /**
   * Hands buffered page requests to worker threads, oldest first. Stops at the first request that is not part of a
   * large sequential read.
   */
  #startReads(timeline: Timeline): void {
    const { threads } = this.#options;
    if (threads === undefined) return;
    while (this.#started.length < STARTED_READS_MAX && this.#socket.writableLength <= UNSENT_BYTES_MAX) {
      const request = decodePageRequest(this.#input, 0);
      if (request === undefined || !isScan(timeline, request) || !threads.prepare()) return;
      this.#input = this.#input.subarray(PAGE_REQUEST_BYTES);
      this.#started.push({ request, response: threads.read(timeline, request, this.#memory.take(request.count)) });
    }
  }

  async #answerStarted(timeline: Timeline, { request, response }: StartedRead): Promise<void> {
    this.#takenUpMs = performance.now();
    const built = await response;
    if (built === undefined) return this.#answerInPieces(timeline, request);
    try {
      await whenCached(() => setHintBits(timeline, request, built, PAGE_RESPONSE_HEADER_BYTES));
    } catch (error) {
      this.#fail(timeline, request, error);
      return;
    }
    this.#writePages(request, built);
    this.#countRead();
  }

  #answerRequests(timeline: Timeline): void {
    const startMs = performance.now();
    this.#takenUpMs = startMs;
    let at = 0;
    const socket = this.#socket;
    try {
      for (;;) {
        const request = decodePageRequest(this.#input, at);
        if (request === undefined) return;
        if (socket.writableLength > UNSENT_BYTES_MAX) {
          this.#after(new Promise<void>((resolve) => this.#onceWritable(resolve)));
          return;
        }
        if (!timeline.isVisible(request.lsn)) {
          this.#waitFor(timeline, request);
          // Remove the page request from the input buffer. `#waitFor` sends its pages once its LSN is ingested, or an
          // error if that wait fails.
          at += PAGE_REQUEST_BYTES;
          return;
        }
        at += PAGE_REQUEST_BYTES;
        if (request.count > PIECE_PAGES || !this.#answerAtOnce(timeline, request)) {
          this.#after(this.#answerInPieces(timeline, request));
          return;
        }
        this.#takenUpMs = this.#countRead();
        if (this.#takenUpMs - startMs > SLICE_MS) {
          this.#after(new Promise<void>((resolve) => setImmediate(resolve)));
          return;
        }
      }
    } finally {
      if (at > 0) this.#input = this.#input.subarray(at);
    }
  }

  async #answerInPieces(timeline: Timeline, request: PageRequest): Promise<void> {
    const { blk, count } = request;
    const response = this.#memory.take(count);
    for (let done = 0; done < count; done += PIECE_PAGES) {
      await ownTurn();
      if (this.#socket.destroyed) return;
      const piece = { ...request, blk: blk + done, count: Math.min(PIECE_PAGES, count - done) };
      const read = (): void => {
        try {
          readPages(timeline, piece, response, PAGE_RESPONSE_HEADER_BYTES + done * BLOCK_SIZE);
        } catch (error) {
          if (isMiss(error)) this.#readAhead(timeline, { ...piece, count: count - done });
          throw error;
        }
      };
      try {
        await readWithRepair(read, (damage) => this.#repair(timeline, damage));
      } catch (error) {
        if (!this.#socket.destroyed) this.#fail(timeline, request, error);
        return;
      }
    }
    this.#writePages(request, response);
    this.#countRead();
  }

  /** Starts to load the layer data of the pages in `first`, and of the requests that are queued behind them. */
  #readAhead(timeline: Timeline, first: PageRange): void {
    const ranges = [first, ...this.#started.map(({ request }) => request)];
    try {
      for (let at = 0, pageCount = 0; pageCount < PAGES_AHEAD;) {
        const range = ranges.shift() ?? decodePageRequest(this.#input, PAGE_REQUEST_BYTES * at++);
        if (range === undefined) return;
        timeline.readAhead(range, range.blk, range.count, range.lsn);
        pageCount += range.count;
      }
    } catch {
      // The request gets the same error when its turn comes.
    }
  }

  #waitFor(timeline: Timeline, request: PageRequest): void {
    const timeoutMs = this.#options.waitLsnTimeoutMs ?? WAIT_LSN_TIMEOUT_MS;
    this.#after(
      timeline.waitLsn(request.lsn, timeoutMs, this.#gone.signal).then(() => this.#answerInPieces(timeline, request)),
      (error) =>
        timeline.isDetached ? this.destroy() : this.#socket.write(encodePageError(request.requestId, error.message)),
    );
  }

  async #repair(timeline: Timeline, damage: LayerCorruptError): Promise<void> {
    const { repair } = this.#options;
    if (repair === undefined) throw damage;
    repairWaits.set(timeline, (repairWaits.get(timeline) ?? 0) + 1);
    await repair(damage).finally(() => repairWaits.set(timeline, repairWaits.get(timeline)! - 1));
  }

  /**
   * Sends the requested pages or an error. Sends nothing and returns false if layer data must first be loaded or
   * repaired.
   */
  #answerAtOnce(timeline: Timeline, request: PageRequest): boolean {
    const response = this.#memory.take(request.count);
    try {
      withoutWaiting(() => readPages(timeline, request, response, PAGE_RESPONSE_HEADER_BYTES));
      this.#writePages(request, response);
    } catch (error) {
      this.#memory.giveBack(response, request.count);
      if (error instanceof UncachedError || error instanceof LayerCorruptError) return false;
      this.#fail(timeline, request, error);
    }
    return true;
  }

  /** Records the latency of the request that was just answered, and returns the current time. */
  #countRead(): number {
    const nowMs = performance.now();
    readTimes.observe((nowMs - this.#takenUpMs) / 1000);
    return nowMs;
  }

  /** Writes the header into a response buffer that already holds the pages, and sends it. */
  #writePages({ requestId, count }: PageRequest, response: Buffer): void {
    pagesRead.value += count;
    encodePagesHeader(requestId, count * BLOCK_SIZE).copy(response);
    this.#socket.write(response, (error) => {
      // After an error, the socket may still be using the buffer, so it is not reused.
      if (error === undefined || error === null) this.#memory.giveBack(response, count);
    });
  }

  #fail(timeline: Timeline, request: PageRequest, error: unknown): void {
    if (timeline.isDetached) return this.destroy();
    const { requestId, spc, db, rel, fork, blk, count, lsn } = request;
    const what = `pages ${spc}/${db}/${rel}.${fork} ${blk} + ${count} at ${formatLsn(lsn)}`;
    const reason = error instanceof Error ? error.message : String(error);
    // Limit the errors logged per connection, so that a retrying client cannot flood the log.
    if (this.#loggedErrors++ < 10) {
      this.#options.log.error({ timelineId: timeline.timelineId, err: error }, `could not serve ${what}`);
    }
    this.#socket.write(encodePageError(requestId, `${what}: ${reason}`));
  }

  /** Calls back when the socket has drained or closed. */
  #onceWritable(callback: () => void): void {
    this.#socket.once('drain', callback);
    this.#gone.signal.addEventListener('abort', () => callback(), { once: true });
  }

  /** Suspends the processing of this connection's page requests until the promise settles. */
  #after(promise: Promise<void>, failed?: (error: Error) => void): void {
    this.#isBusy = true;
    promise
      .catch((error: unknown) => {
        if (!this.#socket.destroyed) failed?.(error instanceof Error ? error : new Error(String(error)));
      })
      .finally(() => {
        this.#isBusy = false;
        if (this.#socket.destroyed || this.#socket.writableEnded) return;
        this.#proceed();
        if (!this.#isBusy || this.#input.length <= PENDING_BYTES_MAX) this.#socket.resume();
      })
      .catch(() => this.#socket.destroy());
  }
}

function readPages(timeline: Timeline, range: PageRange, response: Buffer, offset: number): void {
  timeline.readPages(range, range.blk, range.count, range.lsn, response, offset);
  setHintBits(timeline, range, response, offset);
}

function isScan(timeline: Timeline, request: PageRequest): boolean {
  try {
    const { count, lsn } = request;
    return count > PIECE_PAGES && timeline.isVisible(lsn) && withoutWaiting(() => timeline.isScan(request, count, lsn));
  } catch {
    return false; // Leave the page request to the main thread, whose read hits the same error and handles it.
  }
}
