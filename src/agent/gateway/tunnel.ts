/**
 * The gateway's end of a tunnel that Postgres has not taken (tunnel-handoff.ts). It terminates the proxy's TLS, and
 * relays the bytes to Postgres' Unix socket. compute/shim/sessions/tunnel.c must make the same checks.
 */
import { connect, type Socket } from 'node:net';
import { TICKET_BYTES, ticketIdOf } from '../../api/gateway/gateway-protocol.ts';
import { readBytes } from '../../base/net/read-bytes.ts';
import { acceptTls } from '../../base/net/tls-upgrade.ts';
import type { Identity } from '../../base/trust/identity.ts';
import { ADMIN_ROLE } from '../../compute/process/settings.ts';
import { decodeStartupPacket, encodeErrorResponse, startupPacketLength } from '../../postgres/wire.ts';
import type { Ticket } from './tickets.ts';

/**
 * The connection pool sends this byte before the startup packet, to mark a Postgres connection as its own
 * (compute/shim/sessions/channel.c).
 */
const POOL_MARKER = 0xff;
const REFUSED_MS = 1000;

/**
 * Serves a proxy's TLS connection to the gateway: checks its ticket, and relays its bytes to Postgres. Resolves once
 * relaying has begun. Throws if the proxy violates the protocol or disconnects.
 */
export async function serveTunnel(socket: Socket, ticket: Ticket, identity: Identity): Promise<void> {
  const tunnel = acceptTls(socket, identity);
  tunnel.on('error', () => tunnel.destroy());
  if (ticketIdOf(await read(tunnel, TICKET_BYTES)) !== ticket.id) throw new Error('the ticket does not match its ID');
  if (ticket.isReturned) return relay(tunnel, ticket.handoff!);
  const first = await read(tunnel, 1);
  const marker = first[0] === POOL_MARKER ? first : Buffer.alloc(0);
  if (marker.length === 0) tunnel.unshift(first);
  const header = await read(tunnel, 4);
  const packet = Buffer.concat([header, await read(tunnel, startupPacketLength(header)! - header.length)]);
  // Check the client's startup packet before forwarding it. Reject logins as Strata's own Postgres role, because
  // Postgres would accept them on its Unix socket. Also reject a first packet that is not a startup message, because
  // the startup message would then follow unchecked.
  const startup = decodeStartupPacket(packet);
  if (startup.kind !== 'startup') throw new Error(`a tunnel cannot begin with a packet of kind ${startup.kind}`);
  if (startup.parameters.get('user') === ADMIN_ROLE) {
    const message = `role "${ADMIN_ROLE}" is reserved for the platform`;
    tunnel.end(encodeErrorResponse({ severity: 'FATAL', code: '28000', message })).resume();
    setTimeout(() => tunnel.destroy(), REFUSED_MS).unref();
    return;
  }
  const postgres = connect(ticket.admission.socketPath);
  postgres.on('error', () => postgres.destroy());
  postgres.write(Buffer.concat([marker, packet]));
  relay(tunnel, postgres);
}

async function read(tunnel: Socket, count: number): Promise<Buffer> {
  const bytes = await readBytes(tunnel, count);
  if (bytes === undefined) throw new Error('the proxy closed the tunnel');
  return bytes;
}

/**
 * Relays bytes between a proxy's tunnel and Postgres. The tunnel is closed only after Postgres has closed its end, so
 * that the proxy's pool knows when the backend has exited. If the proxy disconnects first, the bytes that it has sent
 * still reach Postgres, and Postgres' next response closes the connection.
 */
function relay(tunnel: Socket, postgres: Socket): void {
  const leave = (): void => {
    tunnel.off('end', leave).off('close', leave);
    postgres.unpipe(tunnel);
    postgres.resume();
    postgres.end(() => postgres.once('data', () => postgres.destroy()));
  };
  const finish = (): void => {
    tunnel.unpipe(postgres);
    tunnel.end().resume();
  };
  if (postgres.destroyed) return finish();
  postgres.once('close', finish);
  if (tunnel.destroyed || tunnel.readableEnded) return leave();
  postgres.pipe(tunnel);
  tunnel.pipe(postgres, { end: false });
  tunnel.once('end', leave).once('close', leave);
}
