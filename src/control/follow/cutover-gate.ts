/**
 * Decides whether the source's application has stopped, for both methods. A quiet source proves little: a session can
 * be idle, and a pool or a job can connect again. Unless the request accepts that risk, a cutover finishes only if:
 *
 * - no session that can write is left, and no transaction is prepared; and
 * - the source has had no writes for longer than a minute. This wait is skipped if every new session is read-only, and
 *   no role that can write is connected. A session can override the read-only default, as some drivers do.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { type Client, DatabaseError } from 'pg';
import { isAccepted, type Risk } from '../../api/access/risks.ts';
import { READ_ONLY } from '../../api/follow/access.ts';
import type { FollowMethod, SourceConnection } from '../../api/follow/follower.ts';
import { tunable } from '../../base/process/tunable.ts';
import type { Session, SessionState } from '../../follow/source/writer-sessions.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import { type Consent, requireAccepted } from '../core/consent.ts';
import { isBlocked, type SessionHistory } from './session-history.ts';
import { loadSourceCode } from './source-code.ts';

export interface GateOptions {
  readonly source: SourceConnection;
  readonly method: FollowMethod;
  readonly history: SessionHistory;
  readonly consent: Consent;
  /** How long to wait for sessions to end, from the first poll on. */
  readonly timeoutMs: number;
  readonly onStep: (text: string) => void;
}

const SILENCE_MS = tunable('CUTOVER_SILENCE_MS', 65_000);
const POLL_MS = 200;
/** After the timeout, a session still gets this long to end, so that a health check does not fail the cutover. */
const GRACE_MS = 1_000;
const PRIVILEGES_TTL_MS = 3_000;
const NAMES_SHOWN = 5;
const ANY_WRITER = riskOf(undefined, 'the cutover does not wait for the sessions of the source');
const STANDBY = riskOf(
  'the primary',
  'the source is a standby, so Strata cannot see the sessions of its primary, whose later writes would be lost: ' +
    'connect to the primary with "strata follow update"',
);

export class CutoverGate implements AsyncDisposable {
  readonly #options: GateOptions;
  /** By role and database. */
  readonly #privileges = new Map<string, { readonly canWrite: boolean; readonly atMs: number }>();
  #client: Client | undefined;
  #deadlineMs: number | undefined;
  #occupiedSinceMs: number | undefined;
  #step = '';

  constructor(options: GateOptions) {
    this.#options = options;
  }

  /** Returns the risks that are known while the application still runs. */
  async begin(): Promise<Risk[]> {
    if (this.#isWaived) return [ANY_WRITER];
    return (await this.#read()).isStandby ? [STANDBY] : [];
  }

  /** Implements `CutoverOptions.mayFinish`. */
  async mayFinish(silentMs: number): Promise<boolean> {
    if (this.#isWaived) return true;
    const step = await this.#awaited(silentMs);
    if (step === undefined) return true;
    if (step !== this.#step) this.#options.onStep(`stop the application now: ${(this.#step = step)}`);
    return sleep(POLL_MS, false);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    void this.#client?.end().catch(() => {});
  }

  get #isWaived(): boolean {
    return isAccepted(this.#options.consent.acceptance, ANY_WRITER);
  }

  /** Describes what the cutover waits for, if anything. */
  async #awaited(silentMs: number): Promise<string | undefined> {
    const { history, consent, timeoutMs, method, source } = this.#options;
    const [state, nowMs] = [await this.#read(), performance.now()];
    this.#deadlineMs ??= nowMs + timeoutMs;
    const readOnly = new Set(state.sessions.filter((each) => history.isReadOnly(each)));
    const sessions = state.isStandby ? [] : await this.#ofWriters(state.sessions);
    const writers = sessions.filter((each) => !readOnly.has(each));
    const risks = [...sessionRisks(writers, isBlocked(state)), ...preparedRisks(state)];
    const open = risks.filter(({ risk }) => !isAccepted(consent.acceptance, risk));
    this.#occupiedSinceMs = open.length === 0 ? undefined : (this.#occupiedSinceMs ?? nowMs);
    const isLate = open.length > 0 && nowMs >= Math.max(this.#deadlineMs, this.#occupiedSinceMs! + GRACE_MS);
    const isSilent = silentMs >= SILENCE_MS || (isBlocked(state) && sessions.length === 0);
    const isOver = isLate || (open.length === 0 && isSilent);
    if (isOver)
      requireAccepted(
        risks.map(({ risk }) => risk),
        consent,
      );
    if (open.length > 0) return `waiting for ${open.map(({ awaited }) => awaited).join('; ')}`;
    if (isSilent) return undefined;
    const waiting = `waiting until the source has had no writes for ${Math.ceil(SILENCE_MS / 1000)} s`;
    if (isBlocked(state)) {
      const roles = listed([...new Set(sessions.map(({ role }) => role))]);
      return `${waiting}, because the sessions of ${roles} can override the read-only default`;
    }
    const all = method === 'logical' ? `DATABASE ${quoteName(source['dbname']!)}` : 'ROLE ALL';
    const shortcut = `to finish sooner, run there: ALTER ${all} SET ${READ_ONLY} = on`;
    return `${waiting}, because a pool or a job can connect again; ${shortcut}`;
  }

  async #read(): Promise<SessionState> {
    const { connectToSource, readSessionState } = await loadSourceCode();
    this.#client ??= await connectToSource(this.#options.source);
    const state = await readSessionState(this.#client, this.#options.method);
    this.#options.history.observe(state);
    return state;
  }

  /** Keeps the sessions whose roles can write. All roles count in a database that Strata cannot read. */
  async #ofWriters(sessions: readonly Session[]): Promise<Session[]> {
    const { readCatalogs, findReaders } = await loadSourceCode();
    const keyOf = (role: string, database: string): string => JSON.stringify([role, database]);
    const known = ({ role, database }: Session) => this.#privileges.get(keyOf(role, database));
    const unknown = sessions.filter((each) => performance.now() - (known(each)?.atMs ?? -Infinity) > PRIVILEGES_TTL_MS);
    for (const [dbname, same] of Map.groupBy(unknown, ({ database }) => database)) {
      const roles = [...new Set(same.map(({ role }) => role))];
      const reading = readCatalogs({ ...this.#options.source, dbname }, (client) => findReaders(client, roles));
      const readers = await reading.catch((error: unknown) =>
        error instanceof DatabaseError ? ([] as string[]) : Promise.reject(error),
      );
      for (const role of roles) {
        this.#privileges.set(keyOf(role, dbname), { canWrite: !readers.includes(role), atMs: performance.now() });
      }
    }
    return sessions.filter((each) => known(each)!.canWrite);
  }
}

function sessionRisks(sessions: readonly Session[], areNewOnesReadOnly: boolean) {
  return Array.from(
    Map.groupBy(sessions, ({ role }) => role),
    ([role, same]) => {
      const names = same.map(({ pid, application }) => `process ${pid}${application && ` of ${application}`}`);
      const which = `role ${role} (${listed(names)})`;
      const older = areNewOnesReadOnly ? ', which may be older than the read-only setting,' : '';
      const advice = 'stop the application, or end them with pg_terminate_backend, and try again';
      return {
        awaited: `the sessions of ${which}${older} to end`,
        risk: riskOf(role, `the sessions of ${which}${older} can still write to the source: ${advice}`),
      };
    },
  );
}

function preparedRisks({ prepared }: SessionState) {
  if (prepared.length === 0) return [];
  const which = `the prepared transactions ${listed(prepared)}`;
  const message = `${which} can still commit in the source: commit them or roll them back, and try again`;
  return [{ awaited: `${which} to end`, risk: riskOf('prepared transactions', message) }];
}

function riskOf(subject: string | undefined, message: string): Risk {
  return { name: 'accept_connected_writers', message, ...(subject !== undefined && { subject }) };
}

function listed(names: readonly string[]): string {
  const more = names.length > NAMES_SHOWN ? ` and ${names.length - NAMES_SHOWN} more` : '';
  return names.slice(0, NAMES_SHOWN).join(', ') + more;
}
