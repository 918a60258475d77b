/** The proxy's open connections to doors, so that it can cut them and find the compute of a cancel request. */
import type { ComputeHandle } from '../session/compute-access.ts';
import type { DoorClient } from './door-client.ts';

export interface DoorSession {
  readonly door: DoorClient;
  readonly compute: ComputeHandle;
  readonly cut: () => void;
}

export class DoorSessions {
  /** By endpoint, each with its cancel key. */
  readonly #sessions = new Map<string, Map<DoorSession, string | undefined>>();
  /** By process ID and secret, in hex. The process ID alone repeats among hosts. */
  readonly #byKey = new Map<string, DoorSession>();

  add(session: DoorSession): void {
    const { endpointId } = session.compute;
    const sessions = this.#sessions.get(endpointId) ?? new Map<DoorSession, string | undefined>();
    this.#sessions.set(endpointId, sessions.set(session, undefined));
  }

  noteCancelKey(session: DoorSession, key: string): void {
    const sessions = this.#sessions.get(session.compute.endpointId);
    if (sessions?.has(session) !== true || sessions.get(session) !== undefined || this.#byKey.has(key)) return;
    sessions.set(session, key);
    this.#byKey.set(key, session);
  }

  remove(session: DoorSession): void {
    const { endpointId } = session.compute;
    const sessions = this.#sessions.get(endpointId);
    this.#byKey.delete(sessions?.get(session) ?? '');
    sessions?.delete(session);
    if (sessions?.size === 0) this.#sessions.delete(endpointId);
  }

  /** False if no session has the request's key. */
  cancel(request: Buffer): false | Promise<void> {
    return this.#byKey.get(request.toString('hex', 8))?.compute.cancel(request) ?? false;
  }

  *all(): Generator<DoorSession> {
    for (const sessions of this.#sessions.values()) yield* sessions.keys();
  }

  /** The endpoint now runs on that agent. A compute elsewhere is fenced, even if it does not know yet. */
  cutOthers(endpointId: string, agent: string): void {
    for (const { door, cut } of this.#sessions.get(endpointId)?.keys() ?? []) if (door.contact.name !== agent) cut();
  }
}
