/**
 * One RPC connection between two roles. After the hello, either end may call the other.
 *
 * Frames (see frames.ts):
 *
 *   1  hello     client → server  version range (versions.ts), token in UTF-8; must be the first frame
 *   2  request   either           u32 LE length of the JSON, JSON {id, method, params, requestId, token}, attachment
 *   3  response  either           the same layout; JSON {id, result} or {id, error: {code, message}}
 *   4  welcome   server → client  u8 version
 *   5  refusal   server → client  JSON {code, message}; the server then closes the connection
 *   6  ping      either           empty
 *   7  pong      either           empty
 *
 * The client may send requests before the welcome. The token of the hello is verified once, so the connection outlives
 * it. A request that has its own token is authorized by that token alone: an agent uses one connection for the
 * timelines of all its computes.
 */
import type { Socket } from 'node:net';
import { type ErrorCode, errorTable, StrataError, toStrataError } from '../errors.ts';
import { currentRequestId, inRequest } from '../request-id.ts';
import { startTimeLimit } from '../time-limit.ts';
import { currentToken, type Token } from '../trust/credentials.ts';
import type { Identity } from '../trust/identity.ts';
import { authorize, type Claims, isRole, type Role, type Scopes, type Target } from '../trust/scopes.ts';
import {
  encodeFrame,
  encodeFrameStart,
  type Frame,
  FRAME_HEADER_BYTES,
  FrameReader,
  freeIfUnshared,
} from './frames.ts';
import { DEFAULT_PINGS, keepPinging, type PingOptions } from './pings.ts';
import { certificateProblem, dial, onceEstablished, type RoleAddress } from './transport.ts';
import { chooseVersion, VERSION_RANGE_BYTES, type VersionRange, writeVersions } from './versions.ts';

export const RPC_VERSIONS: VersionRange = { oldest: 1, newest: 1 };
export const DEFAULT_TIMEOUT_MS = 60_000;

const FRAME = { hello: 1, request: 2, response: 3, welcome: 4, refusal: 5, ping: 6, pong: 7 } as const;
const PING = encodeFrame(FRAME.ping);
const PONG = encodeFrame(FRAME.pong);
const HELLO_TIMEOUT_MS = 10_000;
const CONNECT_TIMEOUT_MS = 10_000;
const HELLO_BYTES_MAX = 8 * 1024;
/**
 * The default limit on the size of a peer's RPC frames. A peer can send larger frames only if two conditions hold. It
 * must be one of Strata's services or a node joining the cluster, and its token must permit at least one of this
 * server's methods.
 */
const SMALL_FRAME_BYTES_MAX = 64 * 1024;
const FRAME_BYTES_MAX = 1 << 30;

export interface RpcReply {
  readonly result: unknown;
  readonly attachment?: Buffer;
}

export interface RpcContext {
  readonly claims: Claims;
  /** Aborted when the caller's connection closes. */
  readonly signal: AbortSignal;
  readonly attachment: Buffer;
  /** Frees the attachment's memory without a garbage collection. No view of it may be used afterwards. */
  readonly freeAttachment: () => void;
  /** The RPC connection on which the call arrived. The handler can use it to call the caller's methods. */
  readonly connection: RpcConnection;
}

export type RpcHandler = (params: never, context: RpcContext) => Promise<RpcReply> | RpcReply;

/**
 * An RPC method, with the token scopes that may call it. A token that is limited to one timeline must match the call's
 * `params.timelineId`. A token that is limited to one project must match `params.projectId`.
 */
export interface RpcMethod {
  readonly scopes: Scopes;
  readonly handle: RpcHandler;
}

export interface CallOptions {
  /** Bytes to send with the call. They are not copied, so they must not change until the call has ended. */
  readonly attachment?: Uint8Array;
  readonly timeoutMs?: number;
  /**
   * True if the called method enforces its own time limit. `timeoutMs` then applies only to connecting, and the
   * connection's pings detect a peer that hangs.
   */
  readonly hasOwnLimit?: boolean;
  readonly signal?: AbortSignal;
  /**
   * A token that authorizes this one call, instead of the connection's token. Only calls from the client to the server
   * can have one.
   */
  readonly token?: Token;
}

interface AnswerOptions {
  readonly methods?: Readonly<Record<string, RpcMethod>>;
  readonly onError?: (method: string, error: StrataError) => void;
  readonly onAnswered?: (method: string, tookMs: number) => void;
}

export interface AcceptOptions extends AnswerOptions {
  readonly identity: Identity;
  /** How the server pings the client. If absent, the server only responds to pings and sends none. */
  readonly pings?: PingOptions;
}

export interface OpenOptions extends RoleAddress, AnswerOptions {
  readonly token: Token;
  /**
   * The service role that the server runs, such as `pageserver`. When the server calls the client's `methods`, the call
   * is authorized as if it came with a token of that role.
   */
  readonly role: Role;
  /** The server's name in error messages. Defaults to its role. */
  readonly service?: string;
  readonly pings?: PingOptions;
}

interface ErrorBody {
  readonly code: string;
  readonly message: string;
}

interface Request {
  readonly id: number;
  readonly method: string;
  readonly params: unknown;
  readonly requestId?: string;
  readonly token?: string;
}

export class RpcConnection {
  readonly #socket: Socket;
  readonly #options: AnswerOptions & { readonly identity?: Identity; readonly pings?: PingOptions };
  readonly #reader = new FrameReader(HELLO_BYTES_MAX, { ownsChunks: true });
  readonly #gone = new AbortController();
  readonly #closed = Promise.withResolvers<StrataError>();
  readonly #greeted = Promise.withResolvers<void>();
  readonly #pending = new Map<number, (outcome: RpcReply | StrataError) => void>();
  #peer: string;
  /** The peer's verified claims. Undefined until the hello is accepted. */
  #claims: Claims | undefined;
  #role: Role | undefined;
  #version = 0;
  #nextId = 1;
  #isVerifying = false;
  #hasReachedPeer = false;

  private constructor(socket: Socket, peer: string, options: AcceptOptions | OpenOptions) {
    this.#socket = socket;
    this.#peer = peer;
    this.#options = options;
    // Suppress the unhandled rejection of a failed RPC handshake. Pending calls fail with the same error, so it is
    // still reported.
    this.#greeted.promise.catch(() => {});
    socket.on('error', (error) => this.#onError(error));
    socket.on('close', () => this.#end(this.#lost()));
    socket.on('data', (chunk: Buffer) => {
      this.#reader.push(chunk);
      this.#readFrames();
    });
  }

  /** Wraps a socket that an RPC server has accepted. The connection is closed if the client sends no hello in time. */
  static accept(socket: Socket, options: AcceptOptions): RpcConnection {
    const connection = new RpcConnection(socket.setNoDelay(true), 'the client', options);
    connection.#hasReachedPeer = true;
    connection.#closeUnless(HELLO_TIMEOUT_MS, () => connection.#claims !== undefined || connection.#isVerifying);
    return connection;
  }

  /** Opens the client's end of a connection. Calls may be made immediately. */
  static open(options: OpenOptions): RpcConnection {
    const { role, service = role, token, pings = DEFAULT_PINGS } = options;
    const socket = dial(options, role, token);
    const connection = new RpcConnection(socket, service, options);
    connection.#role = role;
    onceEstablished(socket, () => {
      connection.#hasReachedPeer = true;
      connection.#ping(pings);
    });
    connection.#closeUnless(CONNECT_TIMEOUT_MS, () => connection.#hasReachedPeer);
    const versions = Buffer.alloc(VERSION_RANGE_BYTES);
    writeVersions(RPC_VERSIONS, versions, 0);
    socket.write(encodeFrame(FRAME.hello, versions, Buffer.from(currentToken(token))));
    return connection;
  }

  /** Resolves when the server has accepted the hello. Rejects with the reason if the connection ends first. */
  get greeted(): Promise<void> {
    return this.#greeted.promise;
  }

  /** Resolves when the RPC connection has ended, to an error that says why it ended. */
  get closed(): Promise<StrataError> {
    return this.#closed.promise;
  }

  /** A signal that aborts when the RPC connection ends. */
  get signal(): AbortSignal {
    return this.#gone.signal;
  }

  /** The protocol version that both ends use; 0 before the hello is accepted. */
  get version(): number {
    return this.#version;
  }

  /**
   * False until this connection has reached a server at its address. No request has been sent before then, so any
   * failed call is safe to retry.
   */
  get hasReachedPeer(): boolean {
    return this.#hasReachedPeer;
  }

  /**
   * Calls a method of the peer. Rejects with the callee's coded error, `timeout`, or `unavailable`. `deadlineMs` uses
   * the clock of `performance.now()`.
   */
  async call(method: string, params: unknown, options: CallOptions = {}, deadlineMs?: number): Promise<RpcReply> {
    const { timeoutMs = DEFAULT_TIMEOUT_MS, signal, attachment } = options;
    signal?.throwIfAborted();
    this.#gone.signal.throwIfAborted();
    const id = this.#nextId++;
    const token = options.token === undefined ? undefined : currentToken(options.token);
    const json = encodeJson({ id, method, params, requestId: currentRequestId(), token });
    const request = encodeFrameStart(FRAME.request, json, attachment?.length ?? 0);
    return new Promise<RpcReply>((resolve, reject) => {
      const settle = (outcome: RpcReply | StrataError): void => {
        this.#pending.delete(id);
        endLimit?.();
        signal?.removeEventListener('abort', onAbort);
        if (outcome instanceof StrataError) reject(outcome);
        else resolve(outcome);
      };
      const onAbort = (): void => settle(new StrataError('unavailable', `${this.#peer}.${method} was aborted`));
      const limit = {
        step: `the request ${this.#peer}.${method}`,
        limitMs: deadlineMs === undefined ? timeoutMs : Math.max(1, Math.round(deadlineMs - performance.now())),
        outcome: 'it may still complete; run "strata doctor"',
      };
      const endLimit = options.hasOwnLimit === true ? undefined : startTimeLimit(limit, settle);
      signal?.addEventListener('abort', onAbort, { once: true });
      this.#pending.set(id, settle);
      this.#socket.write(request);
      if (attachment !== undefined) this.#socket.write(attachment);
    });
  }

  /** Closes the connection. Calls in flight fail as `unavailable`. */
  close(): void {
    this.#end(this.#lost());
  }

  #readFrames(): void {
    try {
      while (!this.#isVerifying && !this.#gone.signal.aborted) {
        const frame = this.#reader.next();
        if (frame === undefined) return;
        if (this.#claims === undefined) this.#handleGreeting(frame);
        else this.#handle(frame, this.#claims);
      }
    } catch (error) {
      this.#end(this.#lost(toStrataError(error).message));
    }
  }

  #handleGreeting({ type, payload }: Frame): void {
    const { identity } = this.#options;
    if (this.#role === undefined && identity !== undefined && type === FRAME.hello) {
      void this.#verifyHello(identity, payload);
    } else if (this.#role !== undefined && type === FRAME.welcome) {
      this.#begin({ scope: this.#role }, payload.readUInt8(0), FRAME_BYTES_MAX);
    } else if (this.#role !== undefined && type === FRAME.refusal) {
      const { code, message } = toError(JSON.parse(payload.toString('utf8')) as ErrorBody);
      this.#end(new StrataError(code, `${this.#peer} refused the connection: ${message}`));
    } else {
      throw new StrataError('bad-request', `unexpected frame type ${type}`);
    }
  }

  async #verifyHello(identity: Identity, hello: Buffer): Promise<void> {
    const socket = this.#socket;
    const { methods = {}, pings } = this.#options;
    this.#isVerifying = true;
    socket.pause();
    try {
      const version = chooseVersion('RPC', RPC_VERSIONS, hello, 0);
      const claims = await identity.verify(hello.toString('utf8', VERSION_RANGE_BYTES), socket);
      if (socket.destroyed) return;
      const isOfRole = isRole(claims.scope) || claims.scope === 'join';
      const isExpected = isOfRole && Object.values(methods).some((m) => m.scopes.includes(claims.scope));
      this.#peer = claims.scope;
      this.#begin(claims, version, isExpected ? FRAME_BYTES_MAX : SMALL_FRAME_BYTES_MAX);
      socket.write(encodeFrame(FRAME.welcome, Buffer.of(version)));
      if (pings !== undefined) this.#ping(pings);
      this.#isVerifying = false;
      socket.resume();
      this.#readFrames();
    } catch (error) {
      const { code, message } = toStrataError(error);
      // Discard further input instead of leaving it unread. Closing a socket with unread input resets the connection,
      // and the client could then miss the refusal message.
      socket.removeAllListeners('data').resume();
      socket.end(encodeFrame(FRAME.refusal, Buffer.from(JSON.stringify({ code, message }))));
      this.#closeUnless(HELLO_TIMEOUT_MS, () => false);
    }
  }

  #begin(claims: Claims, version: number, frameBytesMax: number): void {
    this.#claims = claims;
    this.#version = version;
    this.#reader.maxPayloadBytes = frameBytesMax;
    this.#greeted.resolve();
  }

  #handle({ type, payload }: Frame, claims: Claims): void {
    if (type === FRAME.request) {
      this.#answer(payload, claims).catch(() => this.close());
    } else if (type === FRAME.response) {
      const { json, attachment } = decodeBody(payload);
      const { id, result, error } = json as { id: number; result?: unknown; error?: ErrorBody };
      this.#pending.get(id)?.(error === undefined ? { result, attachment } : toError(error));
    } else if (type === FRAME.ping) {
      if (!this.#socket.writableNeedDrain) this.#socket.write(PONG);
    } else if (type !== FRAME.pong) {
      throw new StrataError('bad-request', `unexpected frame type ${type}`);
    }
  }

  async #answer(payload: Buffer, peerClaims: Claims): Promise<void> {
    const { methods = {}, identity, onAnswered, onError } = this.#options;
    const { json, attachment } = decodeBody(payload);
    const { id, method, params, requestId, token } = json as Request;
    const { signal } = this.#gone;
    const startMs = performance.now();
    let reply: Buffer;
    try {
      const found = Object.hasOwn(methods, method) ? methods[method] : undefined;
      if (found === undefined) throw new StrataError('bad-request', `unknown method "${method}"`);
      const claims = token === undefined || identity === undefined ? peerClaims : await identity.verify(token);
      authorize(claims, found.scopes, method, params as Target | null | undefined);
      const freeAttachment = (): void => freeIfUnshared(payload, FRAME_HEADER_BYTES);
      const context = { claims, signal, attachment, freeAttachment, connection: this };
      const { result, attachment: bytes } = await inRequest(requestId, () => found.handle(params as never, context));
      inRequest(requestId, () => onAnswered?.(method, performance.now() - startMs));
      reply = encodeBody(FRAME.response, { id, result }, bytes);
    } catch (error) {
      const coded = toStrataError(error);
      if (!signal.aborted) onError?.(method, coded);
      reply = encodeBody(FRAME.response, { id, error: { code: coded.code, message: coded.message } });
    }
    if (!this.#socket.destroyed) this.#socket.write(reply);
  }

  #ping(options: PingOptions): void {
    keepPinging(this.#socket, PING, options, (reason) => this.#end(this.#lost(`it ${reason}`)));
  }

  #closeUnless(timeoutMs: number, isDone: () => boolean): void {
    const timer = setTimeout(() => isDone() || this.#end(this.#lost(`no answer in ${timeoutMs} ms`)), timeoutMs);
    timer.unref();
    this.#socket.once('close', () => clearTimeout(timer));
  }

  #onError(error: Error): void {
    const problem = this.#role === undefined ? undefined : certificateProblem(this.#socket, error);
    if (problem === undefined) return this.#end(this.#lost(this.#hasReachedPeer ? undefined : error.message));
    this.#hasReachedPeer = true;
    this.#end(new StrataError('unavailable', `could not verify ${this.#peer}: ${problem}`, { cause: error }));
  }

  #lost(reason?: string): StrataError {
    const lost = `the connection to ${this.#peer} ${this.#hasReachedPeer ? 'was lost' : 'failed'}`;
    return new StrataError('unavailable', reason === undefined ? lost : `${lost}: ${reason}`);
  }

  #end(reason: StrataError): void {
    if (this.#gone.signal.aborted) return;
    this.#socket.destroy();
    this.#gone.abort(reason);
    this.#greeted.reject(reason);
    this.#closed.resolve(reason);
    for (const settle of this.#pending.values()) settle(reason);
  }
}

function toError({ code, message }: ErrorBody): StrataError {
  return new StrataError(Object.hasOwn(errorTable, code) ? (code as ErrorCode) : 'internal', message);
}

function encodeBody(type: number, json: unknown, attachment?: Uint8Array): Buffer {
  return encodeFrame(type, ...encodeJson(json), ...(attachment === undefined ? [] : [attachment]));
}

function encodeJson(json: unknown): [length: Buffer, text: Buffer] {
  const text = Buffer.from(JSON.stringify(json), 'utf8');
  const length = Buffer.allocUnsafe(4);
  length.writeUInt32LE(text.length, 0);
  return [length, text];
}

function decodeBody(payload: Buffer): { json: unknown; attachment: Buffer } {
  if (payload.length < 4) throw new StrataError('bad-request', `message of ${payload.length} bytes is too short`);
  const length = payload.readUInt32LE(0);
  if (4 + length > payload.length) {
    throw new StrataError('bad-request', `message declares ${length} bytes of JSON but contains ${payload.length - 4}`);
  }
  return { json: JSON.parse(payload.toString('utf8', 4, 4 + length)), attachment: payload.subarray(4 + length) };
}
