/**
 * Keeps the settings of the branch's database equal to those that the source's server and database give to every role.
 * They are stored with ALTER DATABASE, so children inherit them, and the settings of roles still take precedence.
 */
import { isDeepStrictEqual } from 'node:util';
import type { Client } from 'pg';
import type { SourceConnection } from '../../../api/follow/follower.ts';
import { SERIALIZABLE_LATER, settableNames } from '../../../api/settings/settable-names.ts';
import { quoteName, settingStatement } from '../../../postgres/sql-text.ts';
import {
  hiddenSettingsNotes,
  readCustomNames,
  readSettings,
  SETTINGS_VERSION,
  type SourceSettings,
} from '../../source/settings.ts';
import { ExtensionSettings } from '../../source/extension-settings.ts';
import { sessionsBeside } from '../../source/visit.ts';
import type { BranchState } from '../branch-state.ts';
import type { Scope } from '../source/probe.ts';
import { ask, sourceError } from '../source/sessions.ts';
import type { TargetSession } from '../target/session.ts';
import { readWriters, type Writer, writerSettings } from './writer-settings.ts';

const READ_ONLY = 'default_transaction_read_only';
const ISOLATION = 'default_transaction_isolation';

export class FollowedSettings {
  /** Names each setting that differs from the source's. */
  notes: readonly string[] = [];
  readonly #source: SourceConnection;
  readonly #probe: Client;
  readonly #target: TargetSession;
  readonly #state: BranchState;
  readonly #scope: Scope;
  readonly #extensions = new ExtensionSettings();
  #writers: readonly Writer[] | undefined;
  #version = '';
  #customNames: readonly string[] = [];
  #wanted!: SourceSettings;
  /** The schema with which the settings were last written. A new extension or object can make a value valid. */
  #fingerprint: string | undefined;
  #notesReadOnly = true;

  constructor(source: SourceConnection, probe: Client, target: TargetSession, state: BranchState, scope: Scope) {
    [this.#source, this.#probe, this.#target, this.#state, this.#scope] = [source, probe, target, state, scope];
  }

  /** Applies any change in a transaction of its own. `hasNewCode` says that the source's schema may have changed. */
  async follow(hasNewCode = false): Promise<void> {
    const fail = (error: unknown): Promise<never> => Promise.reject(sourceError(error));
    const sessions = sessionsBeside(this.#probe, this.#source);
    if (hasNewCode || this.#version === '')
      this.#customNames = await readCustomNames(sessions, this.#extensions).catch(fail);
    const rows = await ask(this.#probe, { name: 'settings', text: `SELECT ${SETTINGS_VERSION}` });
    const [version, { fingerprint }] = [JSON.stringify([rows, this.#customNames]), this.#state.summary];
    if (version === this.#version && fingerprint === this.#fingerprint) return;
    if (version !== this.#version)
      this.#wanted = await readSettings(this.#source, 'database', this.#customNames).catch(fail);
    this.#writers ??= await readWriters(this.#probe, this.#scope, []);
    await this.#target.begin();
    const notes = await this.#target.asPlatform(() => this.#write());
    const ofWriters = await this.#target.asPlatform(() => this.#writerSettings());
    await this.#target.adoptSettings(ofWriters.values);
    await this.#state.commit();
    [this.#version, this.#fingerprint, this.notes] = [version, fingerprint, [...notes, ...ofWriters.notes]];
  }

  /** Adopts the settings of the roles that write in this snapshot. Any change to them causes a synchronization. */
  async followWriters(snapshot: Client): Promise<void> {
    const writers = await readWriters(snapshot, this.#scope, this.#writers ?? []);
    if (isDeepStrictEqual(writers, this.#writers)) return;
    [this.#writers, this.#fingerprint] = [writers, undefined];
    await this.follow();
  }

  /**
   * Reads and compares both sides again, at the start of a cutover. If the source becomes read-only afterwards, that
   * gets no note, because a new note would stop the cutover.
   */
  async verify(): Promise<void> {
    [this.#version, this.#notesReadOnly] = ['', true];
    await this.follow();
    this.#notesReadOnly = false;
  }

  async #writerSettings() {
    const target = this.#target;
    const settable = await settableNames(target.client, this.#customNames, target.ownerName);
    return writerSettings(this.#writers!, await target.storedSettings(), [...settable].sort());
  }

  async #write(): Promise<string[]> {
    const target = this.#target;
    const [wanted, stored] = [new Map(this.#wanted.values), await target.storedSettings()];
    const notes = hiddenSettingsNotes(this.#wanted);
    const omit = (name: string, reason: string): void => {
      notes.push(`the branch lacks the source's setting ${name}: ${reason}`);
      wanted.delete(name);
    };
    const isTurnedOn =
      /^(?:on|t|y|1)/i.test(wanted.get(READ_ONLY) ?? '') && wanted.get(READ_ONLY) !== stored.get(READ_ONLY);
    if (isTurnedOn && this.#state.summary.phase !== 'loading') {
      if (this.#notesReadOnly) omit(READ_ONLY, 'the application could not write after the cutover');
      else wanted.delete(READ_ONLY);
    }
    const settable = await settableNames(target.client, [...wanted.keys()], target.ownerName);
    for (const name of wanted.keys()) if (!settable.has(name)) omit(name, "the project's role cannot set it");
    if (wanted.get(ISOLATION)?.toLowerCase() === 'serializable')
      wanted.set(ISOLATION, 'repeatable read').set(SERIALIZABLE_LATER, 'on');
    const database = `DATABASE ${quoteName(target.database)}`;
    for (const [name, value] of wanted) {
      if (stored.get(name) === value) continue;
      const error = await target.attempt(settingStatement(database, `${name}=${value}`).sql);
      if (error !== undefined) omit(name, error.message);
    }
    const removed = [...stored.keys()].filter((name) => !wanted.has(name) && !this.#wanted.hidden.includes(name));
    await target.run(removed.map((name) => `ALTER ${database} RESET ${quoteName(...name.split('.'))}`));
    return notes;
  }
}
