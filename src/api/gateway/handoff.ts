/**
 * The socket handoff to Postgres, as the proxy and the agent's gateway use it. compute/shim/sessions/handoff.c has the
 * format.
 */

/** The maximum number of already-read bytes that can accompany a socket. */
export const READ_BYTES_MAX = 16 * 1024;

/**
 * The codes of the messages that the shim sends on the handoff connection, after Postgres has accepted the client's
 * socket.
 */
export const HANDOFF_REPORT = { wrongPassword: 1, returned: 2, cancelKey: 3 } as const;

export interface SocketHandoff {
  /**
   * Hands a client's socket off to the Postgres that listens at `socketPath`, with the bytes that were read from it.
   * The caller has already responded to the first `answeredBytes`. Returns the descriptor of the handoff connection, or
   * a negative errno. Postgres sends one byte on it when it has the client, and closes it when the session has begun or
   * ended.
   */
  handOver(socketPath: string, clientFd: number, answeredBytes: number, bytes: Buffer): number;
}

const HAS_ORIGIN = 0x8000_0000;
const ADDRESS_BYTES = 46;

/**
 * Builds the last two arguments of `handOver` so that they also tell Postgres the client's address and port. Needed
 * when the handed-off socket is connected to a proxy instead of the client.
 */
export function withOrigin(answeredBytes: number, read: Buffer, address: string, port: number): [number, Buffer] {
  const origin = Buffer.alloc(2 + ADDRESS_BYTES);
  origin.writeUInt16BE(port);
  origin.write(address.replace(/%.*/, ''), 2, ADDRESS_BYTES - 1, 'latin1');
  return [HAS_ORIGIN + answeredBytes, Buffer.concat([origin, read])];
}
