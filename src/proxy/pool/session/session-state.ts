/**
 * What a Postgres session keeps between transactions, as the shim reports it (compute/shim/sessions/session.c). The
 * shim reports each part before the ReadyForQuery of the transaction that changed it, so the pool never has to ask.
 */
import { encodeForShim, KIND_OFFSET, PAYLOAD_OFFSET, REPORT } from './channel.ts';

/**
 * A session's state. It is immutable, and compared by identity. The shim's bytes are stored as latin1 strings, which
 * retain no socket buffer.
 */
export interface SessionState {
  /** The session's settings, as the shim has serialized them. Empty until the client changes a setting. */
  readonly settings: string;
  /**
   * The session's settings, without custom settings that no loaded extension defines. Clients whose `settingsKey` is
   * equal can share prepared statements.
   */
  readonly settingsKey: string;
  readonly sequences: string;
  /** The reasons why the client is pinned to its server connection. Empty if the session can move to another one. */
  readonly pins: readonly string[];
}

export const NEW_SESSION: SessionState = { settings: '', settingsKey: '', sequences: '', pins: [] };

const LENGTH_BYTES = 4;
const RESTORE_NEW = encodeForShim(REPORT.restored, Buffer.alloc(LENGTH_BYTES));

/** The message that replaces a backend's session state. If that fails, the backend executes nothing after it. */
export function encodeRestore(state: SessionState, isWhole = true): Buffer {
  if (state === NEW_SESSION && isWhole) return RESTORE_NEW;
  const { settings, sequences } = state;
  const settingsAt = RESTORE_NEW.length;
  const message = Buffer.allocUnsafe(settingsAt + settings.length + sequences.length);
  RESTORE_NEW.copy(message);
  message.writeUInt32BE(message.length - 1, 1);
  if (!isWhole) message[KIND_OFFSET] = REPORT.settingsRestored;
  message.writeUInt32LE(settings.length, PAYLOAD_OFFSET);
  message.write(settings + sequences, settingsAt, 'latin1');
  return message;
}

export function withSettings(state: SessionState, payload: Buffer): SessionState {
  const settings = payload.toString('latin1');
  return { ...state, settings, settingsKey: settings.slice(LENGTH_BYTES, LENGTH_BYTES + payload.readUInt32LE()) };
}

export function withSequences(state: SessionState, payload: Buffer): SessionState {
  return { ...state, sequences: payload.toString('latin1') };
}

export function withPins(state: SessionState, payload: Buffer): SessionState {
  return { ...state, pins: payload.toString('latin1', 1).split('\0').slice(0, -1) };
}

/**
 * Returns true if the backend has state that cannot be reset, and so can serve no other client. `payload` is the shim's
 * report of why the session is pinned.
 */
export function retiresBackend(payload: Buffer): boolean {
  return payload[0] === 1;
}
