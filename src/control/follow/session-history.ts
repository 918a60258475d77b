/**
 * Tells which sessions of a source are read-only. Making a role or a database read-only affects only new sessions, and
 * Postgres does not show another session's settings. Successive polls show which sessions are newer than the setting.
 */
import type { Session, SessionState } from '../../follow/source/writer-sessions.ts';

export class SessionHistory {
  #last: SessionState | undefined;
  #readOnlyPids = new Set<number>();

  observe(state: SessionState): void {
    this.#readOnlyPids = new Set(state.sessions.filter((each) => this.#judge(state, each)).map(({ pid }) => pid));
    this.#last = state;
  }

  /** `session` must be from the last poll. */
  isReadOnly({ pid }: Session): boolean {
    return this.#readOnlyPids.has(pid);
  }

  #judge(state: SessionState, { pid, role, database }: Session): boolean {
    const [stored, last] = [storedDefault(state, role, database), this.#last];
    if (stored !== true) return stored ?? state.isServerReadOnly;
    if (last === undefined) return false;
    if (last.sessions.some((each) => each.pid === pid)) return this.#readOnlyPids.has(pid);
    if (beginsReadOnly(last, role, database)) return true;
    // The setting and the session have both appeared since the last poll. If the role's earlier sessions have all
    // ended too, the operator has ended them after the change, and a pool has connected again.
    const earlier = last.sessions.filter((each) => each.role === role);
    return earlier.length > 0 && earlier.every((old) => !state.sessions.some((each) => each.pid === old.pid));
  }
}

/** Returns true if every new session is read-only. */
export function isBlocked(state: SessionState): boolean {
  return state.logins.every((role) => state.databases.every((database) => beginsReadOnly(state, role, database)));
}

function beginsReadOnly(state: SessionState, role: string, database: string): boolean {
  return storedDefault(state, role, database) ?? state.isServerReadOnly;
}

/** A role's setting takes precedence over a database's. */
function storedDefault({ readOnly }: SessionState, role: string, database: string): boolean | undefined {
  const find = (ofRole: string | null, ofDatabase: string | null) =>
    readOnly.find((each) => each.role === ofRole && each.database === ofDatabase);
  return (find(role, database) ?? find(role, null) ?? find(null, database) ?? find(null, null))?.isOn;
}
