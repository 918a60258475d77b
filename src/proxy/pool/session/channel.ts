/**
 * The private messages between the pool and the shim in its backends. compute/shim/sessions/channel.c describes the
 * format. Clients can neither send nor receive them.
 */
import { encodeMessage } from '../../../postgres/wire.ts';

/** The byte that precedes the startup packet, and marks the backend as one of the pool's. */
export const POOL_MARKER = Buffer.from([0xff]);

/** The kinds of the shim's messages (compute/shim/sessions/session.h). */
export const REPORT = {
  /** The backend has restored the session state that the pool sent. */
  restored: 0x52, // R
  settings: 0x53, // S
  sequences: 0x51, // Q
  pins: 0x50, // P
  /** The backend is exiting, and has executed nothing since its last ReadyForQuery. */
  endsIdle: 0x49, // I
  /** The transaction has changed a setting that affects parsing. */
  parsedLocally: 0x54, // T
  /** DEALLOCATE ALL or DISCARD ALL has run, possibly inside a function. */
  statementsDropped: 0x44, // D
  /** A query reads pg_prepared_statements, and waits for the client's statements. */
  listStatements: 0x4c, // L
  /** DEALLOCATE names a statement that Postgres does not have, and waits to learn whether the client has it. */
  deallocate: 0x58, // X
  // The following reports come only from the backends of forwarding clients (compute/shim/sessions/forward.c).
  refused: 0x72, // r
  begun: 0x62, // b
  position: 0x77, // w
  // The following kinds concern only the router (compute/shim/sessions/shard.c).
  entered: 0x4e, // N
  access: 0x41, // A
  clock: 0x57, // W
  privileged: 0x56, // V
  schemaChanged: 0x43, // C
  /** Has no effect except that the shim stops discarding messages. */
  resume: 0x55, // U
  settingsRestored: 0x47, // G
} as const;

export const KIND_OFFSET = 5;
export const PAYLOAD_OFFSET = 6;

/** Encodes a message for the shim. Its kind is that of the report that it causes or responds to. */
export function encodeForShim(kind: number, ...payload: readonly Buffer[]): Buffer {
  return encodeMessage('~', Buffer.from([kind]), ...payload);
}
