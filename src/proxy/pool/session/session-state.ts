/**
 * The state that a Postgres session keeps between transactions, such as its settings. The shim reports every change
 * before the ReadyForQuery that ends the transaction (compute/shim/sessions/session.c), so the pool never has to query
 * the state.
 */
import { encodeForShim, KIND_OFFSET, PAYLOAD_OFFSET, REPORT } from './channel.ts';

/**
 * A snapshot of a session's state. It is immutable, and compared by object identity. Data from the shim is copied into
 * latin1 strings, so that it does not keep a socket buffer in memory.
 */
export interface SessionState {
  /** The session's settings, as the shim has serialized them. Empty until the client changes a setting. */
  readonly settings: string;
  /**
   * The key that decides whether two clients can share prepared statements: they can if their keys are equal. It
   * consists of the session's settings, except for custom settings that no loaded extension defines.
   */
  readonly settingsKey: string;
  readonly sequences: string;
  /** The reasons why the client is pinned to its server connection. Empty if the session can move to another one. */
  readonly pins: readonly string[];
}

export const NEW_SESSION: SessionState = { settings: '', settingsKey: '', sequences: '', pins: [] };

const LENGTH_BYTES = 4;
const RESTORE_NEW = encodeForShim(REPORT.restored, Buffer.alloc(LENGTH_BYTES));

/**
 * Encodes the message that tells a backend to replace its session state with `state`. If the replacement fails, the
 * backend executes no further messages.
 */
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
