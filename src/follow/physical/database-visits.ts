/**
 * Tracks each database of the source: the custom settings that its code reads, and its unlogged sequences. It keeps no
 * session open, because that would block DROP DATABASE and the use of a database as a template.
 */
import { DatabaseError } from 'pg';
import type { SourceConnection } from '../../api/follow/follower.ts';
import type { SequenceValue } from '../../api/follow/source-state.ts';
import { forEachLimited } from '../../base/concurrency/all-done.ts';
import { NOT_ADMITTED } from '../source/connect.ts';
import { ExtensionSettings } from '../source/extension-settings.ts';
import { ANSWER_TIMEOUT_MS, CODE_VERSION, readCustomNames, SETTINGS_VERSION } from '../source/settings.ts';
import { visitDatabase } from '../source/visit.ts';
import { readUnloggedSequences } from './unlogged-sequences.ts';

export interface ServerState {
  readonly version: string;
  /** Changes with each commit in any database. */
  readonly snapshot: string;
  readonly databases: readonly string[];
}

interface Visit {
  readonly state: ServerState;
  readonly failure?: 'rejected' | 'other';
  /** A failed visit keeps the previous result. */
  readonly code?: { readonly version: string; readonly names: string[] };
  readonly sequences?: readonly SequenceValue[];
  readonly extensions: ExtensionSettings;
}

export const SERVER_STATE = `SELECT ${SETTINGS_VERSION} AS version, pg_current_snapshot()::text AS snapshot,
  ARRAY(SELECT datname::text FROM pg_database
    WHERE datallowconn AND datconnlimit <> -2 AND datname <> 'template1') AS databases`;
const DATABASES_AT_ONCE = 2;

export class DatabaseVisits {
  readonly #source: SourceConnection;
  /** By database, with the oldest visit first. */
  readonly #visits = new Map<string, Visit>();

  constructor(source: SourceConnection) {
    this.#source = source;
  }

  get settingNames(): string[] {
    return [...new Set([...this.#visits.values()].flatMap(({ code }) => code?.names ?? []))].sort();
  }

  get unreadDatabases(): string[] {
    return [...this.#visits].flatMap(([name, { failure }]) => (failure === undefined ? [] : [name])).sort();
  }

  get sequences(): SequenceValue[] {
    return [...this.#visits.keys()].sort().flatMap((name) => this.#visits.get(name)!.sequences ?? []);
  }

  /**
   * Reads the databases that may have changed. To limit the load, `some` reads only new ones, that of the connection
   * string, and one other in turn. It asks a database that rejects the role again only after a change of the settings.
   */
  async refresh(state: ServerState, extent: 'some' | 'all'): Promise<void> {
    for (const name of this.#visits.keys()) if (!state.databases.includes(name)) this.#visits.delete(name);
    // An unlogged sequence advances without a commit.
    const isDue = ({ state: then, failure, sequences = [] }: Visit): boolean =>
      failure === 'rejected'
        ? extent === 'all' || then.version !== state.version
        : failure !== undefined || then.snapshot !== state.snapshot || sequences.length > 0;
    const due = [...this.#visits].filter(([, visit]) => isDue(visit)).map(([name]) => name);
    const own = this.#source['dbname'];
    const next = due.find((name) => name !== own);
    const chosen = due.filter((name) => extent === 'all' || name === own || name === next);
    const added = state.databases.filter((name) => !this.#visits.has(name));
    await forEachLimited([...added, ...chosen], DATABASES_AT_ONCE, async (name) => {
      const visit = await this.#visit(name, state);
      this.#visits.delete(name);
      this.#visits.set(name, visit);
    });
  }

  async #visit(dbname: string, state: ServerState): Promise<Visit> {
    const source = { ...this.#source, dbname };
    const { code, sequences, extensions = new ExtensionSettings() } = this.#visits.get(dbname) ?? {};
    try {
      return await visitDatabase(source, async (visit) => {
        const query = { text: `SELECT ${CODE_VERSION} AS version`, query_timeout: ANSWER_TIMEOUT_MS };
        const { version } = (await visit.read((client) => client.query<{ version: string }>(query))).rows[0]!;
        const names = version === code?.version ? code.names : await readCustomNames(visit, extensions);
        return { state, extensions, code: { version, names }, sequences: await readUnloggedSequences(visit, dbname) };
      });
    } catch (error) {
      if (dbname === this.#source['dbname']) throw error;
      const isRejected = error instanceof DatabaseError && NOT_ADMITTED.test(error.code ?? '');
      return { state, code, sequences, extensions, failure: isRejected ? 'rejected' : 'other' };
    }
  }
}
