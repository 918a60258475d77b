/**
 * Opens one of the pool's connections to an endpoint's Postgres. It logs in as the client's role, with the SCRAM keys
 * derived from the client's password.
 */
import type { Socket } from 'node:net';
import type { ClientRequest } from '../../api/wake.ts';
import { ScramClient, type ScramKeys } from '../../postgres/scram.ts';
import {
  cstring,
  decodeErrorResponse,
  encodeMessage,
  encodeStartupPacket,
  MessageReader,
} from '../../postgres/wire.ts';
import type { ComputeAccess, ComputeHandle } from '../session/compute-access.ts';
import { STARTUP_TIMEOUT_MS } from '../session/packets.ts';
import { connectUpstream } from '../session/upstream.ts';
import { POOL_MARKER } from './session/channel.ts';
import { SessionError } from './session-error.ts';

export interface LoggedIn {
  readonly socket: Socket;
  readonly compute: ComputeHandle;
  /** The ParameterStatus values that Postgres reported, by name. */
  readonly parameters: ReadonlyMap<string, string>;
  /** The process ID and secret, as in BackendKeyData. */
  readonly cancelKey: Buffer;
}

const AUTHENTICATION = { ok: 0, sasl: 10, saslContinue: 11, saslFinal: 12 } as const;

/** Wakes the endpoint if necessary, and logs in. Throws SessionError with Postgres' error if the login is rejected. */
export async function logIn(
  access: ComputeAccess,
  request: ClientRequest,
  parameters: ReadonlyMap<string, string>,
  keys: ScramKeys,
  signal: AbortSignal,
): Promise<LoggedIn> {
  const startup = Buffer.concat([POOL_MARKER, encodeStartupPacket(parameters)]);
  const { socket, passage } = await connectUpstream(access, request, startup, signal);
  const timer = setTimeout(() => socket.destroy(), STARTUP_TIMEOUT_MS);
  const drop = (): void => void socket.destroy();
  signal.addEventListener('abort', drop, { once: true });
  try {
    const session = await readSessionStart(socket, new ScramClient(keys));
    return { socket, compute: passage.compute, ...session };
  } catch (error) {
    socket.destroy();
    throw error;
  } finally {
    clearTimeout(timer);
    signal.removeEventListener('abort', drop);
    passage.settled();
  }
}

/**
 * Logs in to Postgres after the startup message has been sent, and reads its responses up to ReadyForQuery. Postgres
 * sends nothing after that, because it has received no query yet.
 */
async function readSessionStart(
  socket: Socket,
  scram: ScramClient,
): Promise<Pick<LoggedIn, 'parameters' | 'cancelKey'>> {
  const reader = new MessageReader();
  const parameters = new Map<string, string>();
  let cancelKey: Buffer = Buffer.alloc(0);
  for await (const chunk of socket.iterator({ destroyOnReturn: false }) as AsyncIterable<Buffer>) {
    reader.push(chunk);
    for (let message = reader.next(); message !== undefined; message = reader.next()) {
      const { type, payload } = message;
      if (type === 'Z') return { parameters, cancelKey };
      if (type === 'K') cancelKey = Buffer.from(payload);
      else if (type === 'R') authenticate(socket, scram, payload);
      else if (type === 'S') {
        const [name = '', value = ''] = payload.toString('utf8').split('\0');
        parameters.set(name, value);
      } else if (type === 'E') {
        const { code, message: text } = decodeErrorResponse(payload);
        throw new SessionError(code, text, { response: encodeMessage('E', payload) });
      }
    }
  }
  throw new SessionError('08006', 'Postgres closed the connection while the pool was logging in');
}

function authenticate(socket: Socket, scram: ScramClient, payload: Buffer): void {
  const kind = payload.readUInt32BE(0);
  const text = payload.toString('utf8', 4);
  if (kind === AUTHENTICATION.sasl) {
    const first = Buffer.from(scram.first());
    const length = Buffer.alloc(4);
    length.writeUInt32BE(first.length);
    socket.write(encodeMessage('p', cstring('SCRAM-SHA-256'), length, first));
  } else if (kind === AUTHENTICATION.saslContinue) {
    socket.write(encodeMessage('p', scram.final(text)));
  } else if (kind === AUTHENTICATION.saslFinal) {
    scram.verify(text);
  } else if (kind !== AUTHENTICATION.ok) {
    throw new SessionError('08006', `Postgres requested unsupported authentication method ${kind}`);
  }
}
