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
 * The SQLSTATE class of the error from a terminated backend. Restoring a client's session state is always retried after
 * such an error, because the state was not the cause.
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
   * Returns false if restoring the client's session state would fail on another server connection too, for example
   * because its role was dropped.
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
