/**
 * The session state that a pooled client has accumulated. The pool either restores it on the client's next server
 * connection, or, if it cannot be moved, pins the client to its current connection.
 */
import { NEW_SESSION, type SessionState } from './session-state.ts';

/** A reason why a client keeps its server connection. */
export interface Pin {
  readonly reason: string;
  readonly sinceMs: number;
}

const FAILED_RESTORES_MAX = 3;
/**
 * The SQLSTATE class of errors such as the termination of a backend. If restoring a client's session state fails with
 * such an error, the pool always retries, because the state itself was not at fault.
 */
const OPERATOR_INTERVENTION = '57';

export class CarriedState {
  #state = NEW_SESSION;
  #pins: readonly Pin[] = [];
  #failedRestores = 0;

  get state(): SessionState {
    return this.#state;
  }

  get pins(): readonly Pin[] {
    return this.#pins;
  }

  get isPinned(): boolean {
    return this.#pins.length > 0;
  }

  update(state: SessionState): void {
    if (state.pins !== this.#state.pins) this.#pin(state.pins);
    this.#state = state;
  }

  /**
   * Counts a failed attempt to restore the client's session state. Returns true if the pool should retry on another
   * server connection. Returns false after repeated failures, which occur for example if the session's role was
   * dropped.
   */
  noteFailedRestore(sqlState: string): boolean {
    return sqlState.startsWith(OPERATOR_INTERVENTION) || ++this.#failedRestores < FAILED_RESTORES_MAX;
  }

  noteServed(): void {
    this.#failedRestores = 0;
  }

  /**
   * Replaces the reasons why the client is pinned to its server connection. Reasons that already applied keep their
   * start times.
   */
  #pin(reasons: readonly string[]): void {
    const before = this.#pins;
    this.#pins = reasons.map(
      (reason) => before.find((pin) => pin.reason === reason) ?? { reason, sinceMs: Date.now() },
    );
  }
}
