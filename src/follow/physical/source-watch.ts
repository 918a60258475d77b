/** Records the source's configuration, unlogged sequences and lockouts, for adoption (compute/source-state.ts). */
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import pLimit from 'p-limit';
import { ACCESS, type Access, LOCKOUT_NOTE_MS, lockoutNote, undoLockouts } from '../../api/follow/access.ts';
import type { FollowObserver, SourceConnection } from '../../api/follow/follower.ts';
import type { RecordedSource } from '../../api/follow/source-state.ts';
import { ANSWER_TIMEOUT_MS, hiddenSettingsNotes, readSettings, type SourceSettings } from '../source/settings.ts';
import { visitDatabase } from '../source/visit.ts';
import { DatabaseVisits, SERVER_STATE, type ServerState } from './database-visits.ts';

type Observer = Pick<FollowObserver, 'recordSource' | 'recordedSource'>;
type History = NonNullable<RecordedSource['accessHistory']>;

const POLL_MS = 2_000;
const LOCKOUTS_MAX = 20;
const STATE = { text: `${SERVER_STATE}, ${ACCESS} AS access`, query_timeout: ANSWER_TIMEOUT_MS };

export class SourceWatch {
  /** The `performance.now` time at which the last write arrived (`changesData`), or else the run began. */
  writtenAtMs = performance.now();
  readonly #source: SourceConnection;
  readonly #observer: Observer;
  readonly #visits: DatabaseVisits;
  /** Keeps a poll from replacing the newer values of a cutover. */
  readonly #turns = pLimit(1);
  #settings: SourceSettings = { values: new Map(), hidden: [] };
  #version: string | undefined;
  #recorded: RecordedSource | undefined;

  constructor(source: SourceConnection, observer: Observer) {
    [this.#source, this.#observer, this.#visits] = [source, observer, new DatabaseVisits(source)];
  }

  /** Names what could not be read. */
  get notes(): string[] {
    const unread = this.#visits.unreadDatabases.join(', ');
    const note =
      `could not find out which custom settings and unlogged sequences the databases ${unread} read: ` +
      `let ${this.#source['user']} connect to them`;
    return [...hiddenSettingsNotes(this.#settings), ...(unread === '' ? [] : [note])];
  }

  /** Reads everything again. Adoption will undo later lockouts, and this returns a note on earlier ones. */
  async beginCutover(): Promise<string[]> {
    this.#version = undefined;
    await this.recordChange();
    const history = this.#recorded!.accessHistory!;
    const accessAtCutover = history.at(-1)!;
    await this.#observer.recordSource?.({ accessAtCutover });
    return lockoutNote(history.flatMap((before) => undoLockouts(before, accessAtCutover)));
  }

  recordChange(databases: 'some' | 'all' = 'all'): Promise<void> {
    return this.#turns(async () => {
      const { rows } = await visitDatabase(this.#source, (visit) =>
        visit.read((client) => client.query<ServerState & { access: Access }>(STATE)),
      );
      const { access, ...state } = rows[0]!;
      await this.#visits.refresh(state, databases);
      const { settingNames, sequences } = this.#visits;
      const version = [state.version, ...settingNames].join();
      if (version !== this.#version) this.#settings = await readSettings(this.#source, 'server', settingNames);
      this.#version = version;
      this.#recorded ??= await this.#observer.recordedSource?.();
      const accessHistory = extended(this.#recorded?.accessHistory ?? [], access);
      const next = { settings: Object.fromEntries(this.#settings.values), sequences, accessHistory };
      if (!isDeepStrictEqual(next, this.#recorded)) await this.#observer.recordSource?.(next);
      this.#recorded = next;
    });
  }

  /** Records each change until `signal` aborts. A failure must not interrupt the WAL, and a cutover reports it. */
  async watch(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      await this.recordChange('some').catch(() => {});
      await sleep(POLL_MS, undefined, { signal }).catch(() => {});
    }
  }
}

function extended(history: History, access: Access): History {
  const kept = history
    .map((each) => ({ untilMs: Date.now(), ...each }))
    .filter((each) => Date.now() - each.untilMs < LOCKOUT_NOTE_MS && undoLockouts(each, access).length > 0);
  return [...kept.slice(-LOCKOUTS_MAX), access];
}
