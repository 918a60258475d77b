/**
 * The connection between a test process and its private platform: lines of JSON on a Unix socket in the data directory.
 * The kernel closes the socket however the process ends, and HTTP mocks and fake timers in the process do not affect
 * it.
 *
 *   request    { id, method, args }      `join` first, then the methods of Session
 *   response   { id, result } or { id, error: { code, message } }
 */
import { once } from 'node:events';
import { closeSync, existsSync, openSync } from 'node:fs';
import { connect, type Socket } from 'node:net';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import { type ErrorCode, StrataError, toStrataError } from '../base/errors.ts';
import type { Session } from './broker/session.ts';

export const PROTOCOL_VERSION = 2;
/**
 * The first command-line argument with which `strata` runs a private test platform. The next argument is a JoinRequest
 * as JSON.
 */
export const PLATFORM_ROLE = 'private-platform';
/** The socket's directory inside the data directory. Its mode, 0700, is the only authentication. */
export const SESSIONS_DIRECTORY = 'sessions';

export interface JoinRequest {
  readonly protocolVersion: number;
  readonly dataDir: string;
  readonly pgVersion: number | undefined;
  readonly pgBinDir: string | undefined;
}

export interface PlatformMethods extends Session {
  join(request: JoinRequest): Promise<void>;
}

type Method = keyof PlatformMethods;

interface Response {
  readonly id: number;
  readonly result?: unknown;
  readonly error?: { readonly code: ErrorCode; readonly message: string };
}

/**
 * Returns a short path to the platform's Unix socket, through an open descriptor of its directory. The real path could
 * exceed the limit of 107 bytes for a socket's path.
 */
export function socketPath(directoryDescriptor: number): string {
  return `/proc/self/fd/${directoryDescriptor}/socket`;
}

/** Connects to the private platform of `dataDir`. Returns undefined if none is listening. */
export async function connectToPlatform(dataDir: string): Promise<Socket | undefined> {
  const directory = join(dataDir, SESSIONS_DIRECTORY);
  if (!existsSync(directory)) return undefined;
  const descriptor = openSync(directory, 'r');
  try {
    const socket = connect(socketPath(descriptor));
    await once(socket, 'connect');
    return socket;
  } catch (error) {
    if (['ENOENT', 'ECONNREFUSED', 'ECONNRESET'].includes((error as NodeJS.ErrnoException).code!)) return undefined;
    throw error;
  } finally {
    closeSync(descriptor);
  }
}

export function serveCalls(socket: Socket, call: (method: Method, args: unknown[]) => Promise<unknown>): void {
  onMessages<{ id: number; method: Method; args: unknown[] }>(socket, ({ id, method, args }) => {
    call(method, args).then(
      (result) => send(socket, { id, result }),
      (error: unknown) => {
        const { code, message } = toStrataError(error);
        send(socket, { id, error: { code, message } });
      },
    );
  });
}

/**
 * Returns functions that call the platform's methods over `socket`. The socket keeps this process alive only while a
 * call is in progress. Once the socket is closed, calls reject with the error `lost`.
 */
export function remoteMethods(socket: Socket, lost: StrataError): PlatformMethods {
  const pending = new Map<number, (response: Response | undefined) => void>();
  let lastId = 0;
  onMessages<Response>(socket, (response) => pending.get(response.id)?.(response));
  socket.once('close', () => pending.forEach((settle) => settle(undefined)));
  const remote =
    (method: Method) =>
    async (...args: unknown[]): Promise<never> => {
      if (socket.destroyed) throw lost;
      const id = ++lastId;
      send(socket.ref(), { id, method, args });
      const response = await new Promise<Response | undefined>((resolve) => pending.set(id, resolve));
      pending.delete(id);
      if (pending.size === 0) socket.unref();
      if (response === undefined) throw lost;
      if (response.error !== undefined) throw new StrataError(response.error.code, response.error.message);
      return response.result as never;
    };
  return {
    join: remote('join'),
    claimTemplate: remote('claimTemplate'),
    finishTemplate: remote('finishTemplate'),
    failTemplate: remote('failTemplate'),
    fillPool: remote('fillPool'),
    lease: remote('lease'),
    diff: remote('diff'),
    keep: remote('keep'),
    release: remote('release'),
    // Ignore an error from `close`: a private test platform that no other process uses exits instead of responding.
    close: () => remote('close')().then(destroy, destroy),
  };

  function destroy(): void {
    socket.destroy();
  }
}

function send(socket: Socket, message: object): void {
  // Escape U+2028 and U+2029, which JSON leaves unescaped but readline treats as line ends.
  const line = JSON.stringify(message).replaceAll('\u2028', '\\u2028').replaceAll('\u2029', '\\u2029');
  socket.write(`${line}\n`);
}

function onMessages<Message>(socket: Socket, handle: (message: Message) => void): void {
  const lines = createInterface({ input: socket });
  // Ignore socket errors, because a `close` event follows each one.
  for (const emitter of [socket, lines]) emitter.on('error', () => {});
  lines.on('line', (line) => {
    try {
      handle(JSON.parse(line) as Message);
    } catch {
      socket.destroy(); // A line that is not valid JSON means that the peer died while writing it.
    }
  });
}
