/**
 * Connects to an endpoint's Postgres, and wakes the endpoint if necessary.
 *
 * A Postgres that is starting or stopping responds with SQLSTATE 57P03, or not at all, before it asks for a password.
 * The client does not see this. The proxy wakes the endpoint again, and sends the same startup message to the Postgres
 * that is running then.
 */
import type { Socket } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import type { EndpointRequest } from '../../api/wake.ts';
import { StrataError } from '../../base/errors.ts';
import { readBytes } from '../../base/net/read-bytes.ts';
import type { ComputeAccess, Passage } from './compute-access.ts';
import { ERROR_RESPONSE, MESSAGE_HEADER_BYTES, STARTUP_TIMEOUT_MS } from './packets.ts';

/** How long to retry a Postgres that is temporarily not accepting connections. */
const REFUSED_FOR_MS = 30_000;
const RETRY_DELAY_MAX_MS = 250;
const CANNOT_CONNECT_NOW = '57P03';

/**
 * Returns a connection to the endpoint's Postgres, which has responded to the startup message. The response is still
 * unread.
 */
export function connectUpstream(
  access: ComputeAccess,
  request: EndpointRequest,
  startup: Buffer,
  signal: AbortSignal,
): Promise<{ socket: Socket; passage: Passage }> {
  return enterCompute(access, request, signal, async (passage) => {
    const socket = await sendStartup(passage, startup, signal);
    return socket && { socket, passage };
  });
}

/**
 * Wakes the endpoint's compute, calls `enter` to connect to it, and returns the result. `enter` returns undefined if
 * Postgres is not accepting clients, and both steps are then retried.
 */
export async function enterCompute<T>(
  access: ComputeAccess,
  request: EndpointRequest,
  signal: AbortSignal,
  enter: (passage: Passage) => Promise<T | undefined>,
): Promise<T> {
  let deadline: number | undefined;
  for (let attempt = 1; ; attempt++) {
    const passage = await access.admit(request, signal);
    deadline ??= Date.now() + REFUSED_FOR_MS;
    let cause: unknown;
    try {
      const entered = await enter(passage);
      if (entered !== undefined) return entered;
    } catch (error) {
      cause = error;
    }
    passage.settled();
    signal.throwIfAborted();
    if (Date.now() > deadline) {
      throw new StrataError(
        'unavailable',
        `endpoint "${passage.compute.endpointId}" is running but does not accept connections`,
        cause === undefined ? {} : { cause },
      );
    }
    await sleep(Math.min(20 * attempt, RETRY_DELAY_MAX_MS));
  }
}

/**
 * Connects to the compute's Postgres and sends the startup message, leaving the response unread. Returns undefined if
 * Postgres is not accepting clients.
 */
export async function sendStartup(passage: Passage, startup: Buffer, signal: AbortSignal): Promise<Socket | undefined> {
  const socket = await passage.connect();
  return (await isAnswered(socket, startup, signal)) ? socket : undefined;
}

/**
 * Sends the startup message and peeks at the first response. Destroys the socket and returns false if Postgres is not
 * accepting clients.
 */
async function isAnswered(socket: Socket, startup: Buffer, signal: AbortSignal): Promise<boolean> {
  const drop = (): void => void socket.destroy();
  const timer = setTimeout(drop, STARTUP_TIMEOUT_MS);
  signal.addEventListener('abort', drop, { once: true });
  try {
    socket.write(startup);
    const header = await readBytes(socket, MESSAGE_HEADER_BYTES);
    const body = header && (await readBytes(socket, Math.max(0, header.readUInt32BE(1) - 4)));
    if (header === undefined || body === undefined || signal.aborted) {
      socket.destroy();
      return false;
    }
    // Each error field is a letter followed by zero-terminated text. C is the SQLSTATE.
    if (header[0] === ERROR_RESPONSE && body.toString('latin1').split('\0').includes(`C${CANNOT_CONNECT_NOW}`)) {
      socket.destroy();
      return false;
    }
    socket.unshift(Buffer.concat([header, body]));
    return true;
  } finally {
    clearTimeout(timer);
    signal.removeEventListener('abort', drop);
  }
}
