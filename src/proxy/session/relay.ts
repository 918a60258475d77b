/**
 * Relays a connection after its startup message. Bytes are copied unchanged in both directions, including the password
 * exchange. Only the error for a wrong password can get a hint.
 */
import type { Duplex } from 'node:stream';
import { TLSSocket } from 'node:tls';
import { cstring, encodeCancelRequest, encodeMessage } from '../../postgres/wire.ts';
import type { Passage } from './compute-access.ts';
import { ERROR_RESPONSE, MESSAGE_HEADER_BYTES } from './packets.ts';
import type { PasswordTried } from './password-guard.ts';
import { NO_ENDPOINT_HINT } from './startup.ts';

const READY_FOR_QUERY = 0x5a; // 'Z' (ReadyForQuery)
const BACKEND_KEY_DATA = 0x4b; // 'K' (BackendKeyData)
const CANCEL_KEY_BYTES_MAX = 4 + 256;

/** The SQLSTATE field of a wrong-password error. Postgres sends that error in one write. */
const WRONG_PASSWORD = '\0C28P01\0';

/** Returns a function that cancels the session's statement, and closes both connections. */
export function relay(
  client: Duplex,
  upstream: Duplex,
  passage: Passage,
  passwordTried: PasswordTried,
  lacksEndpoint: boolean,
): () => void {
  let cancelKey: Buffer | undefined;
  const watcher = new SessionStartWatcher((key) => {
    cancelKey = key;
    passage.noteCancelKey?.(key);
  });
  const settle = (isWrong: boolean): void => {
    passage.settled();
    passwordTried(isWrong);
  };
  const watch = (chunk: Buffer): void => {
    const isOver = watcher.push(chunk);
    const isWrong = isOver && chunk.includes(WRONG_PASSWORD);
    if (!client.destroyed) client.write(isWrong && lacksEndpoint ? withEndpointHint(chunk) : chunk);
    if (!isOver) return;
    upstream.off('data', watch);
    if (!client.destroyed) upstream.pipe(client);
    settle(isWrong);
  };
  upstream.on('data', watch).resume();
  upstream.once('end', () => client.end());
  upstream.once('close', () => {
    settle(false);
    client.end();
  });
  // When the client disconnects, Postgres still executes what the client has sent, as on a direct connection. The
  // responses are discarded.
  const leave = (): void => {
    settle(false);
    upstream.unpipe(client);
    upstream.resume();
    // Close the connection to the compute. A TLS tunnel to a gateway is only half-closed at first, because destroying
    // it could reset it before the client's last bytes have arrived. Postgres' next response closes it fully, as it
    // would a direct connection, so that a query does not go on sending rows to nobody.
    const close = (): void => void upstream.destroy();
    upstream.end(() => (upstream instanceof TLSSocket ? upstream.once('data', close) : close()));
  };
  client.pipe(upstream);
  if (client.destroyed) leave();
  else client.once('close', leave);
  return () => {
    client.destroy();
    upstream.destroy();
    if (cancelKey === undefined) return;
    passage.compute.cancel(encodeCancelRequest(cancelKey.readUInt32BE(0), cancelKey.subarray(4))).catch(() => {});
  };
}

/** Appends a hint to an ErrorResponse, whose fields end with a zero byte. Leaves any other bytes unchanged. */
function withEndpointHint(chunk: Buffer): Buffer {
  const isOneError = chunk[0] === ERROR_RESPONSE && chunk.readUInt32BE(1) === chunk.length - 1;
  if (!isOneError) return chunk;
  return encodeMessage('E', chunk.subarray(MESSAGE_HEADER_BYTES, -1), cstring(`H${NO_ENDPOINT_HINT}`), cstring(''));
}

/** Watches Postgres' messages until the session is ready or rejected, at which point `push` returns true. */
class SessionStartWatcher {
  /** The bytes of an incomplete message header. */
  #header: Buffer = Buffer.alloc(0);
  /** The number of bytes of Postgres' current message that have not arrived yet. */
  #bytesToCome = 0;
  /** The cancel key read so far. Defined only within a BackendKeyData message. */
  #key: Buffer | undefined;
  readonly #onKey: (key: Buffer) => void;

  constructor(onKey: (key: Buffer) => void) {
    this.#onKey = onKey;
  }

  push(chunk: Buffer): boolean {
    for (let at = 0; ;) {
      const passing = Math.min(this.#bytesToCome, chunk.length - at);
      this.#bytesToCome -= passing;
      if (this.#key !== undefined) {
        this.#key = Buffer.concat([this.#key, chunk.subarray(at, at + passing)]);
        if (this.#bytesToCome === 0) {
          this.#onKey(this.#key);
          this.#key = undefined;
        }
      }
      at += passing;
      if (at === chunk.length) return false;
      const part = chunk.subarray(at, at + MESSAGE_HEADER_BYTES - this.#header.length);
      this.#header = Buffer.concat([this.#header, part]);
      at += part.length;
      if (this.#header.length < MESSAGE_HEADER_BYTES) return false;
      if (this.#header[0] === READY_FOR_QUERY || this.#header[0] === ERROR_RESPONSE) return true;
      this.#bytesToCome = Math.max(0, this.#header.readUInt32BE(1) - 4);
      if (this.#header[0] === BACKEND_KEY_DATA && this.#bytesToCome <= CANCEL_KEY_BYTES_MAX)
        this.#key = Buffer.alloc(0);
      this.#header = Buffer.alloc(0);
    }
  }
}
