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
  /**
   * A query is reading pg_prepared_statements, and the backend waits for the pool to list the client's prepared
   * statements.
   */
  listStatements: 0x4c, // message kind 'L'
  /** DEALLOCATE names a statement that Postgres does not have, and waits to learn whether the client has it. */
  deallocate: 0x58, // message kind 'X'
  // The shim sends the following reports only for clients whose writes are forwarded from a replica to the primary
  // (compute/shim/sessions/forward.c).
  refused: 0x72, // message kind 'r'
  begun: 0x62, // message kind 'b'
  position: 0x77, // message kind 'w'
  // The following kinds of private message between the shim and the pool are used only for sharded databases
  // (compute/shim/sessions/shard.c).
  entered: 0x4e, // message kind 'N'
  access: 0x41, // message kind 'A'
  clock: 0x57, // message kind 'W'
  privileged: 0x56, // message kind 'V'
  schemaChanged: 0x43, // message kind 'C'
  /** A private message whose only effect is that the shim stops discarding the messages that it receives. */
  resume: 0x55, // message kind 'U'
  settingsRestored: 0x47, // message kind 'G'
} as const;

export const KIND_OFFSET = 5;
export const PAYLOAD_OFFSET = 6;

/**
 * Encodes a private message from the pool to the shim. It has the same kind byte as the shim's message that it requests
 * or answers.
 */
export function encodeForShim(kind: number, ...payload: readonly Buffer[]): Buffer {
  return encodeMessage('~', Buffer.from([kind]), ...payload);
}
