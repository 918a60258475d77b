/**
 * Lets autovacuum finish the work that is due before an idle compute is suspended.
 *
 * The autovacuum launcher spreads its first workers over `autovacuum_naptime`, so a compute that runs only briefly
 * would never be vacuumed. If work is due, this module lowers the naptime until the work is done or a client arrives.
 * Postgres' own workers do the work, so they respect all settings and yield locks to clients.
 *
 * To skip unchanged databases, `<instance>/maintenance.json` stores a fingerprint of each database from its last check.
 * A database is checked again only when its fingerprint changes. The file is a cache: without it, all databases are
 * checked once.
 */
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Logger } from '../../base/log.ts';
import { digestSql } from '../../postgres/sql-text.ts';
import type { PgVersion } from '../../postgres/version.ts';
import type { AdminSessions } from './admin-sessions.ts';
import { findDueTables } from './due-tables.ts';

export interface MaintenanceOptions {
  readonly sessions: AdminSessions;
  readonly pgVersion: PgVersion;
  readonly instanceDir: string;
  /** Overrides `autovacuum_naptime` in the running Postgres. Undefined restores the endpoint's own value. */
  readonly setNaptime: (naptime: string | undefined) => void;
  /** Is aborted when the compute stops. */
  readonly signal: AbortSignal;
  readonly log: Logger;
}

interface Database {
  readonly oid: number;
  readonly name: string;
  /**
   * A fingerprint of the Postgres database. It changes when rows are written, when its transaction IDs age, and when
   * the autovacuum settings change.
   */
  readonly version: string;
  readonly nears_wraparound: boolean;
}

const CHECKED_FILE = 'maintenance.json';
const SHORTEST_NAPTIME = '1s';
const POLL_MS = 400;
/**
 * The length of one round of autovacuum before a suspend. During a round, `autovacuum_naptime` is lowered so that
 * pending vacuums start. A round is extended for each database, because the autovacuum launcher starts at most one
 * worker every 110 ms.
 */
const ROUND_MS = 5_000;
const ROUND_MS_PER_DATABASE = 200;
/**
 * The number of files in pg_multixact/members above which Postgres forces vacuums. That happens at 2^31 members, half
 * of the member space, and each file holds 52,352.
 */
const MEMBER_FILES_MAX = 41_020;

/**
 * Lists the databases to check for autovacuum work before a suspend. Lists none if autovacuum is off: Postgres then
 * runs only anti-wraparound vacuums, which it starts at once, so a suspend need not wait for them.
 */
const DATABASES_QUERY = `
  SELECT oid, datname AS name, nears_wraparound,
         concat_ws(' ', changes, age(datfrozenxid) / 10000, mxid_age(datminmxid) / 1000, settings) AS version
    FROM pg_database,
         (SELECT ${digestSql("string_agg(setting, ' ' ORDER BY name)")} AS settings FROM pg_settings
           WHERE name LIKE 'autovacuum%' AND name <> 'autovacuum_naptime') AS server,
         LATERAL (SELECT sum(pg_stat_get_db_tuples_inserted(id) + pg_stat_get_db_tuples_updated(id)
                             + pg_stat_get_db_tuples_deleted(id)) AS changes
                    FROM unnest(ARRAY[oid, CASE WHEN datname = current_database() THEN 0::oid END]) AS id) AS counted,
         LATERAL (SELECT age(datfrozenxid) > current_setting('autovacuum_freeze_max_age')::int
                      OR mxid_age(datminmxid) > current_setting('autovacuum_multixact_freeze_max_age')::int
                      OR (SELECT count(*) FROM pg_ls_dir('pg_multixact/members')) > ${MEMBER_FILES_MAX}
                      AS nears_wraparound) AS aged
   WHERE current_setting('autovacuum')::bool AND datconnlimit <> -2
     AND (changes > 0 OR oid >= 16384 OR nears_wraparound)`;

export class Maintenance {
  readonly #options: MaintenanceOptions;
  /**
   * The start of the last idle period in which this object checked for autovacuum work. It prevents a second check in
   * the same idle period.
   */
  #idleSinceMs: number | undefined;
  #isRunning = false;

  constructor(options: MaintenanceOptions) {
    this.#options = options;
  }

  /**
   * Starts any pending autovacuum work, once in each idle period. Resolves to whether that work is still running. Never
   * rejects.
   */
  async start(idleSinceMs: number): Promise<boolean> {
    if (this.#isRunning || idleSinceMs === this.#idleSinceMs) return this.#isRunning;
    const { signal, log } = this.#options;
    this.#idleSinceMs = idleSinceMs;
    this.#isRunning = true;
    await new Promise<void>((resolve) => {
      void this.#run(resolve)
        .catch((error: unknown) => {
          if (!signal.aborted) log.warn({ err: error }, 'could not run autovacuum before a suspend');
        })
        .finally(() => {
          this.#isRunning = false;
          resolve();
        });
    });
    return this.#isRunning;
  }

  /**
   * Repeats rounds of autovacuum only while they make progress, so a table whose vacuum fails cannot keep the compute
   * active.
   */
  async #run(onDue: () => void): Promise<void> {
    const { sessions, log } = this.#options;
    const search = new DueWorkSearch(this.#options);
    const { lastVisitMs } = await sessions.activity();
    let due = await search.find();
    while (due.size > 0) {
      onDue();
      log.info({ count: due.size }, 'waiting for autovacuum before a suspend');
      const left = await this.#round(search, lastVisitMs);
      if (left === undefined) {
        this.#idleSinceMs = undefined;
        return;
      }
      if ([...due].every((key) => left.has(key))) {
        log.warn({ count: left.size }, 'autovacuum could not process some tables; see the Postgres log');
        break;
      }
      due = left;
    }
    search.save();
  }

  /**
   * Lowers `autovacuum_naptime` temporarily, so that autovacuum visits every database. Resolves to the work that is
   * still pending, or to undefined if a client has connected.
   */
  async #round(search: DueWorkSearch, lastVisitMs: number | undefined): Promise<Set<string> | undefined> {
    const { sessions, setNaptime, signal } = this.#options;
    const nextIdleSample = async () => {
      await sleep(POLL_MS, undefined, { signal });
      const sample = await sessions.activity();
      return sample.clientCount === 0 && sample.lastVisitMs === lastVisitMs ? sample : undefined;
    };
    const deadlineMs = performance.now() + ROUND_MS + ROUND_MS_PER_DATABASE * search.databaseCount;
    signal.throwIfAborted();
    setNaptime(SHORTEST_NAPTIME);
    try {
      while (performance.now() < deadlineMs) {
        if ((await nextIdleSample()) === undefined) return undefined;
        const left = await search.find();
        if (left.size === 0) return left;
      }
    } finally {
      // Restore `autovacuum_naptime` only if the compute is still running. If it has stopped, its data directory may
      // already belong to the next compute, which writes its own settings.
      if (!signal.aborted) setNaptime(undefined);
    }
    for (;;) {
      const sample = await nextIdleSample();
      if (sample === undefined) return undefined;
      if (sample.autovacuumWorkerCount === 0) return search.find();
    }
  }
}

/**
 * Finds the tables and databases that are due for autovacuum. Work that autovacuum has attempted since this object was
 * created is not reported again.
 */
class DueWorkSearch {
  readonly #options: MaintenanceOptions;
  readonly #since = new Date();
  readonly #path: string;
  /**
   * For each database OID, the database's fingerprint (`version`) at the last check that found no autovacuum work due.
   */
  readonly #checked: Map<number, string>;
  #databases: readonly Database[] = [];

  constructor(options: MaintenanceOptions) {
    this.#options = options;
    this.#path = join(options.instanceDir, CHECKED_FILE);
    this.#checked = readChecked(this.#path);
  }

  get databaseCount(): number {
    return this.#databases.length;
  }

  /**
   * Returns a key for each table that is due for autovacuum, and for each database that needs an autovacuum worker
   * regardless of its tables.
   */
  async find(): Promise<Set<string>> {
    const { sessions, pgVersion, signal } = this.#options;
    this.#databases = (await (await sessions.shared()).query<Database>(DATABASES_QUERY)).rows;
    const due = new Set<string>();
    for (const { oid, name, version, nears_wraparound: nearsWraparound } of this.#databases) {
      signal.throwIfAborted();
      if (this.#checked.get(oid) === version) continue;
      // If a database cannot be queried, assume that it needs a vacuum. It cannot be skipped, because autovacuum also
      // processes databases that accept no connections.
      const tables = nearsWraparound
        ? undefined
        : await sessions.visit(name, (client) => findDueTables(client, pgVersion, this.#since)).catch(() => undefined);
      if (tables === undefined) due.add(`${oid}`);
      else if (tables.length === 0) this.#checked.set(oid, version);
      else for (const table of tables) due.add(`${oid}/${table}`);
    }
    return due;
  }

  /**
   * Records all databases as checked for autovacuum work, including those whose vacuum failed. A failed vacuum is
   * therefore retried only after its database changes again.
   */
  save(): void {
    this.#options.signal.throwIfAborted();
    const versions = this.#databases.map(({ oid, version }) => [oid, version]);
    writeFileSync(this.#path, JSON.stringify(versions), { mode: 0o600 });
  }
}

function readChecked(path: string): Map<number, string> {
  try {
    return new Map(JSON.parse(readFileSync(path, 'utf8')) as [number, string][]);
  } catch {
    return new Map();
  }
}
