/**
 * The connection to an endpoint's Postgres, which is woken for it.
 *
 * A Postgres that is just going down or coming up says so (SQLSTATE 57P03), or nothing, before it asks for a password. The client does not get to see
 * that: the endpoint is woken again, and the same startup message goes to the Postgres that is up then.
 */
import type { Socket } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';
import type { EndpointRequest } from '../../api/wake.ts';
import { StrataError } from '../../base/errors.ts';
import { readBytes } from '../../base/net/read-bytes.ts';
import type { ComputeAccess, Passage } from './compute-access.ts';
import { ERROR_RESPONSE, MESSAGE_HEADER_BYTES, STARTUP_TIMEOUT_MS } from './packets.ts';

/** How long a Postgres that refuses for now is asked again. */
const REFUSED_FOR_MS = 30_000;
const RETRY_DELAY_MAX_MS = 250;
const CANNOT_CONNECT_NOW = '57P03';

/** A connection to the endpoint's Postgres that has answered the startup message; the answer is still to be read from it. */
export function connectUpstream(
  access: ComputeAccess,
  request: EndpointRequest,
  startup: Buffer,
  signal: AbortSignal,
): Promise<{ socket: Socket; passage: Passage }> {
  return enterCompute(access, request, signal, async (passage) => {
    const socket = await greet(passage, startup, signal);
    return socket && { socket, passage };
  });
}

/**
 * What `enter` gives for the endpoint's compute, which is woken for it. While that is undefined, as no Postgres takes clients there, the compute is asked for again.
 */
export async function enterCompute<T>(
  access: ComputeAccess,
  request: EndpointRequest,
  signal: AbortSignal,
  enter: (passage: Passage) => Promise<T | undefined>,
): Promise<T> {
  const deadline = Date.now() + REFUSED_FOR_MS;
  for (let attempt = 1; ; attempt++) {
    const passage = await access.admit(request, signal);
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

/** A connection to the compute's Postgres that has answered the startup message, as connectUpstream() gives it. Undefined: it takes no clients now. */
export async function greet(passage: Passage, startup: Buffer, signal: AbortSignal): Promise<Socket | undefined> {
  const socket = await passage.connect();
  return (await isAnswered(socket, startup, signal)) ? socket : undefined;
}

/**
 * Sends the startup message and reads the first answer, which is put back. False, and the socket destroyed, when Postgres cannot take clients now.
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
    // Fields of an error: a letter, then text that ends with a zero byte; C is the SQLSTATE.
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
