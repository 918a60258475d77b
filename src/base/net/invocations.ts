/**
 * Lets the control plane call the methods of a node's services as if they were local. Arguments and results may contain
 * `undefined`, maps and sets. Arguments may also contain abort signals, and asynchronous functions, which the node
 * calls back while the invocation lasts. A process calls its workers in the same way (process/worker-pool.ts).
 *
 *   control → node   invoke {id, service, method, args} → result
 *   control → node   abort {id, index}                    the signal with that index has aborted
 *   node → control   callback {id, index, args} → result
 *
 * Values that JSON cannot represent are encoded as `{"$": [kind, content]}`.
 */
import { StrataError } from '../errors.ts';
import type { RpcConnection, RpcReply } from './rpc-connection.ts';

/** The type of a service when it is called remotely: the same methods, but each returns a promise. */
export type Remote<Service> = {
  readonly [Name in keyof Service]: Service[Name] extends (...args: infer Args) => infer Result
    ? (...args: Args) => Promise<Awaited<Result>>
    : never;
};

export interface CallbackRequest {
  readonly id: number;
  readonly index: number;
  readonly args: unknown;
}

type Callback = (...args: unknown[]) => unknown;
type Handle = Callback | AbortSignal;
export type Peer = Pick<RpcConnection, 'call'>;

type InvocationHandler = (
  params: never,
  context: { readonly connection: Peer; readonly signal: AbortSignal },
) => Promise<RpcReply> | RpcReply;

interface Invocation {
  readonly handles: Handle[];
  /**
   * The error that one of the caller's callbacks threw during this remote call. If the call then fails, this original
   * object is rethrown instead of the copy that came back over RPC.
   */
  thrown?: { readonly error: unknown };
}

/**
 * Remote method calls have practically no timeout, because a merge may take hours. Heartbeats detect a node that hangs.
 */
const UNHURRIED = { timeoutMs: 7 * 24 * 3600 * 1000 };

/** The control plane's side of the remote method calls to one node. */
export class Invocations {
  readonly #connect: () => Promise<Peer>;
  readonly #open = new Map<number, Invocation>();
  #lastId = 0;

  constructor(connect: () => Promise<Peer>) {
    this.#connect = connect;
  }

  service<Service>(service: string, timeoutMs = UNHURRIED.timeoutMs): Remote<Service> {
    const get =
      (_target: object, method: string) =>
      (...args: unknown[]) =>
        this.#invoke(service, method, args, timeoutMs);
    return new Proxy({}, { get }) as Remote<Service>;
  }

  async callback({ id, index, args }: CallbackRequest): Promise<unknown> {
    const invocation = this.#open.get(id);
    const callback = invocation?.handles[index];
    if (invocation === undefined || typeof callback !== 'function') {
      throw new StrataError('unavailable', 'control no longer waits for this call');
    }
    try {
      return encodeValue(await callback(...(decodeValue(args) as unknown[])));
    } catch (error) {
      invocation.thrown ??= { error };
      throw error;
    }
  }

  async #invoke(service: string, method: string, values: unknown[], timeoutMs: number): Promise<unknown> {
    const peer = await this.#connect();
    const id = ++this.#lastId;
    const invocation: Invocation = { handles: [] };
    const args = encodeValue(values, (handle) => invocation.handles.push(handle) - 1);
    const ended = new AbortController();
    for (const [index, handle] of invocation.handles.entries()) {
      if (typeof handle === 'function') continue;
      handle.throwIfAborted();
      const abort = (): void => {
        invocation.thrown ??= { error: handle.reason };
        // Ignore a failure to send `abort` to the peer. If the connection is lost, the peer aborts the remote call
        // anyway.
        peer.call('abort', { id, index }).catch(() => {});
      };
      handle.addEventListener('abort', abort, { signal: ended.signal });
    }
    this.#open.set(id, invocation);
    try {
      return decodeValue((await peer.call('invoke', { id, service, method, args }, { timeoutMs })).result);
    } catch (error) {
      throw invocation.thrown === undefined ? error : invocation.thrown.error;
    } finally {
      this.#open.delete(id);
      ended.abort();
    }
  }
}

/**
 * Returns the RPC handlers with which a node runs the control plane's calls to the methods of `services`. The service
 * is looked up at each call, so entries can be added later.
 */
export function invocationHandlers(
  services: Readonly<Record<string, object>>,
): Record<'invoke' | 'abort', InvocationHandler> {
  /**
   * Lets a caller abort the remote calls that are running here. Each AbortSignal argument of a call is represented by
   * one local abort controller. The outer key is the RPC connection. The inner key combines the call's ID with the
   * signal's index in that call.
   */
  const aborters = new WeakMap<object, Map<string, AbortController>>();
  type Request = { id: number; service: string; method: string; args: unknown };
  return {
    invoke: async ({ id, service, method, args }: Request, { connection, signal }) => {
      const target = services[service] as Record<string, unknown> | undefined;
      if (typeof target?.[method] !== 'function') {
        throw new StrataError('not-implemented', `this node has no method ${service}.${method}`);
      }
      const open = aborters.get(connection) ?? new Map<string, AbortController>();
      aborters.set(connection, open);
      const keys: string[] = [];
      const handleOf = (kind: string, index: number): Handle => {
        if (kind === 'function') {
          return async (...values) => {
            const { result } = await connection.call('callback', { id, index, args: encodeValue(values) }, UNHURRIED);
            return decodeValue(result);
          };
        }
        const aborter = new AbortController();
        keys.push(`${id}/${index}`);
        open.set(`${id}/${index}`, aborter);
        return AbortSignal.any([aborter.signal, signal]);
      };
      try {
        const values = decodeValue(args, handleOf) as unknown[];
        return { result: encodeValue(await (target[method] as Callback).apply(target, values)) };
      } finally {
        for (const key of keys) open.delete(key);
      }
    },
    abort: ({ id, index }: { id: number; index: number }, { connection }) => {
      const aborter = aborters.get(connection)?.get(`${id}/${index}`);
      aborter?.abort(new StrataError('unavailable', 'the request was cancelled'));
      return { result: null };
    },
  };
}

export function encodeValue(value: unknown, indexOf?: (handle: Handle) => number): unknown {
  if (typeof value === 'string' || Number.isFinite(value)) return value;
  const encode = (each: unknown): unknown => encodeValue(each, indexOf);
  if (value === undefined) return { $: ['undefined'] };
  if (typeof value === 'number') return { $: ['number', String(value)] };
  if (typeof value === 'function' || value instanceof AbortSignal) {
    if (indexOf === undefined) throw new TypeError('only the arguments of an invocation can be functions or signals');
    return { $: [typeof value === 'function' ? 'function' : 'signal', indexOf(value as Handle)] };
  }
  if (typeof value !== 'object' || value === null) return value;
  if (Array.isArray(value)) return value.map(encode);
  if (value instanceof Map) return { $: ['map', encode([...value])] };
  if (value instanceof Set) return { $: ['set', encode([...value])] };
  if (![Object.prototype, null].includes(Object.getPrototypeOf(value) as object | null)) {
    throw new TypeError(`an instance of ${value.constructor.name} cannot be sent over the link`);
  }
  const entries = Object.entries(value).map(([key, each]) => [key, encode(each)] as const);
  // The key "$" marks an encoded value, but a plain object can have that key too, for example as a user's column name.
  // Encode such an object as a list of entries, so that it is not misread.
  return Object.hasOwn(value, '$') ? { $: ['object', entries] } : Object.fromEntries(entries);
}

export function decodeValue(value: unknown, handleOf?: (kind: string, index: number) => Handle): unknown {
  const decode = (each: unknown): unknown => decodeValue(each, handleOf);
  if (typeof value !== 'object' || value === null) return value;
  if (Array.isArray(value)) return value.map(decode);
  if (!('$' in value)) return Object.fromEntries(Object.entries(value).map(([key, each]) => [key, decode(each)]));
  const [kind, content] = value.$ as [string, unknown];
  if (kind === 'undefined') return undefined;
  if (kind === 'number') return Number(content);
  if (kind === 'map') return new Map(decode(content) as [unknown, unknown][]);
  if (kind === 'set') return new Set(decode(content) as unknown[]);
  if (kind === 'object') return Object.fromEntries(decode(content) as [string, unknown][]);
  if (handleOf !== undefined && (kind === 'function' || kind === 'signal')) return handleOf(kind, Number(content));
  throw new StrataError('bad-request', `unexpected value of kind ${JSON.stringify(kind)} on the link`);
}
