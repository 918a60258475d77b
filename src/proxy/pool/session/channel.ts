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
  restored: 0x52, // message kind 'R'
  settings: 0x53, // message kind 'S'
  sequences: 0x51, // message kind 'Q'
  pins: 0x50, // message kind 'P'
  /** The backend is exiting, and has executed nothing since its last ReadyForQuery. */
  endsIdle: 0x49, // message kind 'I'
  /** The transaction has changed a setting that affects parsing. */
  parsedLocally: 0x54, // message kind 'T'
  /** DEALLOCATE ALL or DISCARD ALL has run, possibly inside a function. */
  statementsDropped: 0x44, // message kind 'D'
  /** A query reads pg_prepared_statements, and waits for the client's statements. */
  listStatements: 0x4c, // message kind 'L'
  /** DEALLOCATE names a statement that Postgres does not have, and waits to learn whether the client has it. */
  deallocate: 0x58, // message kind 'X'
  // The following reports come only from the backends of forwarding clients (compute/shim/sessions/forward.c).
  refused: 0x72, // message kind 'r'
  begun: 0x62, // message kind 'b'
  position: 0x77, // message kind 'w'
  // The following kinds concern only the router (compute/shim/sessions/shard.c).
  entered: 0x4e, // message kind 'N'
  access: 0x41, // message kind 'A'
  clock: 0x57, // message kind 'W'
  privileged: 0x56, // message kind 'V'
  schemaChanged: 0x43, // message kind 'C'
  /** Has no effect except that the shim stops discarding messages. */
  resume: 0x55, // message kind 'U'
  settingsRestored: 0x47, // message kind 'G'
} as const;

export const KIND_OFFSET = 5;
export const PAYLOAD_OFFSET = 6;

/** Encodes a message for the shim. Its kind is that of the report that it causes or responds to. */
export function encodeForShim(kind: number, ...payload: readonly Buffer[]): Buffer {
  return encodeMessage('~', Buffer.from([kind]), ...payload);
}
