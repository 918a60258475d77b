/**
 * Gives a client's own socket to its Postgres, which speaks to the client itself from then on. How the two sides of that agree: compute/shim/handover.c.
 *
 * Postgres returns a TLS client whose first packet is a cancel request or names a point in time. The handoff connection
 * then carries that client's decrypted bytes (compute/shim/handback.c).
 */
import { X509Certificate } from 'node:crypto';
import { Socket } from 'node:net';
import type { Duplex } from 'node:stream';
import { TLSSocket } from 'node:tls';
import type { Admission } from '../../api/wake.ts';
import type { NativeSockets } from '../native/native.ts';
import { handleOf } from '../native/socket-handle.ts';
import type { Handoff } from './compute-access.ts';
import { readBytes } from './packets.ts';
import { directSessions } from './session-metrics.ts';

/** As much as Postgres' side takes of what was read from a client. */
export const READ_BYTES_MAX = 16 * 1024;

/** What Postgres' side says when it was one. */
const WRONG_PASSWORD = 1;
const RETURNED = 2;
const CERTIFICATE_BYTES_MAX = 128 * 1024;

/** The handoff connection. As a subclass it is never handed off itself. */
class HandoffSocket extends Socket {
  /** The certificate that Postgres has shown to the client that it returned. */
  certificate: X509Certificate | undefined;
}

/**
 * Resolves to true when Postgres has the client; to undefined when there is no Postgres that takes it. The client is
 * held, and stays so.
 */
export async function handOver(
  sockets: NativeSockets,
  client: Socket,
  compute: Admission,
  handoff: Handoff,
): Promise<true | undefined> {
  const { read, tls } = handoff;
  const handle = handleOf(client);
  if (handle === null) return undefined;
  handle.readStop();
  const fd = sockets.handOver(compute.socketPath, handle.fd, tls?.answeredBytes ?? 0, read);
  if (fd < 0) return undefined;
  const session = new HandoffSocket({ fd, readable: true, writable: tls !== undefined });
  session.on('error', () => session.destroy());
  session.once('close', () => compute.settled());
  if ((await readBytes(session, 1)) === undefined) return undefined;
  directSessions.value++;
  client.destroy(); // closes this process' descriptor; the connection goes on
  follow(session, compute, handoff).catch(() => session.destroy());
  return true;
}

/** The server certificate of a client whose TLS session is not with the Postgres that will serve it. */
export function certificateShownTo(client: Duplex): X509Certificate | undefined {
  if (client instanceof HandoffSocket) return client.certificate;
  return client instanceof TLSSocket ? client.getX509Certificate() : undefined;
}

async function follow(session: HandoffSocket, compute: Admission, { passwordTried, tls }: Handoff): Promise<void> {
  const outcome = (await readBytes(session, 1))?.[0];
  passwordTried(outcome === WRONG_PASSWORD);
  if (outcome !== RETURNED || tls === undefined) return void session.resume();
  compute.keepAwake?.();
  const length = (await readBytes(session, 4))?.readUInt32BE(0) ?? Infinity;
  const der = length > CERTIFICATE_BYTES_MAX ? undefined : await readBytes(session, length);
  if (der === undefined) return void session.destroy();
  session.certificate = new X509Certificate(der);
  tls.returned(session);
}
