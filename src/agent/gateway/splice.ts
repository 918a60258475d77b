/**
 * Lets a remote client's TLS end in Postgres instead of the proxy. The proxy forwards the encrypted bytes to the
 * gateway over a *spliced* connection. The gateway hands that connection's socket off to Postgres, together with the
 * client's address.
 */
import { Socket } from 'node:net';
import type { HandoffOutcome } from '../../api/gateway/gateway-protocol.ts';
import { HANDOFF_REPORT, READ_BYTES_MAX, type SocketHandoff, withOrigin } from '../../api/gateway/handoff.ts';
import { readBytes } from '../../base/net/read-bytes.ts';
import { handleOf } from '../../base/net/socket-handle.ts';
import { encodeSslRequest } from '../../postgres/wire.ts';
import type { Ticket } from './tickets.ts';

/**
 * Hands a proxy's socket, which carries a client's TLS, off to Postgres. Resolves when Postgres has the socket. Throws
 * if Postgres does not accept it, or if the client has not begun TLS.
 */
export async function serveSplice(socket: Socket, ticket: Ticket, sockets: SocketHandoff): Promise<void> {
  const { admission, clientAddress } = ticket;
  if (admission.tlsClients !== 'all') throw new Error('this build of Postgres must not serve TLS on a network');
  const header = await readBytes(socket, 4);
  const length = header?.readUInt16BE(2) ?? Infinity;
  const read = length > READ_BYTES_MAX ? undefined : await readBytes(socket, length);
  const request = encodeSslRequest();
  if (read?.subarray(0, request.length).equals(request) !== true) throw new Error('the client has not begun TLS');
  const handle = handleOf(socket);
  if (handle === null) throw new Error('the proxy closed the connection');
  const message = withOrigin(request.length, read, clientAddress, header!.readUInt16BE(0));
  const fd = sockets.handOver(admission.socketPath, handle.fd, ...message);
  // Destroying the socket closes only this process's descriptor. After a handoff, Postgres has its own descriptor.
  socket.destroy();
  if (fd < 0) throw new Error(`the handoff failed with error number ${-fd}`);
  const handoff = (ticket.handoff = new Socket({ fd, readable: true, writable: true }));
  handoff.on('error', () => handoff.destroy());
  handoff.once('close', () => admission.settled());
  if ((await readBytes(handoff, 1)) === undefined) throw new Error('Postgres did not take the socket');
  ticket.isTaken.resolve(true);
  void follow(handoff, ticket);
}

async function follow(handoff: Socket, ticket: Ticket): Promise<void> {
  const outcome = await readOutcome(handoff);
  if (outcome.kind === 'returned') ticket.noteReturned();
  else handoff.resume();
  ticket.outcome.resolve(outcome);
}

async function readOutcome(handoff: Socket): Promise<HandoffOutcome> {
  const report = (await readBytes(handoff, 1))?.[0];
  if (report === HANDOFF_REPORT.wrongPassword) return { kind: 'wrong-password' };
  if (report === HANDOFF_REPORT.returned) return { kind: 'returned' };
  const length = report === HANDOFF_REPORT.cancelKey ? (await readBytes(handoff, 1))?.[0] : undefined;
  const key = length === undefined ? undefined : await readBytes(handoff, length);
  return key === undefined ? { kind: 'ended' } : { kind: 'authenticated', cancelKey: key.toString('hex') };
}
