/**
 * Hands a tunnel's socket off to Postgres before its TLS handshake, so that the backend decrypts the tunnel instead of
 * the agent (compute/shim/sessions/tunnel.c).
 *
 * The gateway keeps a descriptor of the socket, but does not read from it. It can therefore still disconnect the
 * backend from a proxy that is lost or has been removed from the cluster.
 */
import { closeSync } from 'node:fs';
import { Socket } from 'node:net';
import { asTunnel, READ_BYTES_MAX, type SocketHandoff } from '../../api/gateway/handoff.ts';
import { readBytes } from '../../base/net/read-bytes.ts';
import { handleOf } from '../../base/net/socket-handle.ts';
import type { Ticket } from './tickets.ts';

const TLS_RECORD_HEADER_BYTES = 5;

/**
 * Offers a tunnel to Postgres. Resolves to undefined if Postgres has taken it. Otherwise, the gateway must relay the
 * tunnel, and the result is a socket that replaces `socket`. Throws if the proxy disconnects.
 */
export async function offerTunnel(socket: Socket, ticket: Ticket, sockets: SocketHandoff): Promise<Socket | undefined> {
  const { tlsClients, socketPath } = ticket.admission;
  if (tlsClients !== 'all' || ticket.isReturned) return socket;
  const hello = await readClientHello(socket);
  const message = Buffer.concat([ticket.secret, hello]);
  // A proxy that accepts the ticket as a pre-shared key has the ticket's ID in its ClientHello. Any other peer gets
  // the agent's certificate.
  const canHandOff = hello.includes(ticket.id) && message.length <= READ_BYTES_MAX;
  const fd = canHandOff ? sockets.copyDescriptor(handleOf(socket)?.fd ?? -1) : -1;
  if (fd < 0) {
    socket.unshift(hello);
    return socket;
  }
  // Close Node's descriptor first. Otherwise, Node would read bytes that are meant for the backend.
  socket.destroy();
  const takeBack = (): Socket => ticket.own(new Socket({ fd, readable: true, writable: true, allowHalfOpen: true }));
  const handoffFd = sockets.handOver(socketPath, fd, ...asTunnel(message));
  if (handoffFd >= 0) {
    const handoff = ticket.own(new Socket({ fd: handoffFd, readable: true, writable: true }));
    const closed = new Promise((resolve) => handoff.once('close', resolve));
    // Postgres declines by closing the connection. After any other outcome, a backend may have the socket.
    const isDeclined = (await readBytes(handoff, 1)) === undefined && handoff.readableEnded;
    if (!isDeclined) {
      handoff.resume();
      void closed.then(() => {
        // If the backend has exited, close the socket gracefully. A reset could discard the backend's last messages.
        if (handoff.readableEnded) return void takeBack().end().resume();
        sockets.cutConnection(fd);
        closeSync(fd);
      });
      return undefined;
    }
  }
  const replacement = takeBack();
  replacement.unshift(hello);
  return replacement;
}

/** Reads the first TLS record. The proxy sends nothing else until it gets a response. */
async function readClientHello(socket: Socket): Promise<Buffer> {
  const header = await readBytes(socket, TLS_RECORD_HEADER_BYTES);
  const body = header && (await readBytes(socket, header.readUInt16BE(3)));
  if (body === undefined) throw new Error('the proxy closed the tunnel');
  return Buffer.concat([header!, body]);
}
