/** The short queries with which the engine watches the source. */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { excludesAnything, type FollowSpec } from '../../../api/follow/follower.ts';
import { StrataError } from '../../../base/errors.ts';
import { formatDuration } from '../../../base/format.ts';
import { type Named, SCHEMA_VERSION, STORAGE } from '../../../pg-tools/schema/catalog.ts';
import { LARGE_OBJECT_CLASS } from '../../../postgres/catalog/large-objects.ts';
import { formatLsn, type Lsn, parseLsn } from '../../../postgres/lsn.ts';
import { guardAs } from '../../source/guard.ts';
import { NAME_THE_STANDBYS, synchronousStandbyProblem } from '../../source/synchronous-standbys.ts';
import { FingerprintReader } from './fingerprint.ts';
import { IS_READABLE_OBJECT, withScope } from './scope.ts';
import { ask } from './sessions.ts';
import { visibleIn } from './visibility.ts';

export type Scope = Pick<FollowSpec, 'name' | 'exclusions'>;

/** For each relation's OID, a text that changes when its rows may have changed in a way that logical decoding omits. */
export type Activity = Readonly<Record<number, string>>;
export const LARGE_OBJECTS = LARGE_OBJECT_CLASS;

/** A table and the version of its schema. See `SCHEMA_VERSION`. */
export interface Place {
  readonly oid: number;
  readonly schemaVersion: string;
}

/** A table as it was when its name was last read. A staged table has no version. */
export type KnownName = Named & { readonly nameVersion?: string };

const POLL_MS = 10;
const POLL_MS_MAX = 250;
/** The status names a wait once it has lasted this long. */
const REPORTED_WAIT_MS = 1_000;
const FLUSH_TIMEOUT_MS = 60_000;
/** Postgres cannot have more unflushed WAL than its buffers and one segment hold. */
const UNFLUSHED_BYTES_MAX = 4 * 1024 ** 3;
const USE_AN_IMPORT = 'Strata cannot follow such a server: copy the database with "strata import"';

export class Probe {
  readonly client: Client;
  /** How far the source's clock is ahead of this host's. */
  clockOffsetMs = 0;
  lastFingerprint = '';
  /** What `waitFor` has long been waiting for, as a note for the status. */
  obstacle: string | undefined;
  /** Called before `fingerprint` returns, if an object may have entered or left the excluded ones. */
  onRearranged: (() => Promise<void>) | undefined;
  readonly #scope: Scope;
  readonly #fingerprints: FingerprintReader;
  #versions: string | null = null;

  constructor(client: Client, scope: Scope) {
    guardAs(client, 'kept');
    this.client = client;
    this.#scope = scope;
    this.#fingerprints = new FingerprintReader(client, scope.exclusions);
  }

  /** Calls `check` until it no longer returns a description of what it waits for. */
  async waitFor(check: (waitedMs: number) => Promise<string | undefined>): Promise<void> {
    const startedAtMs = performance.now();
    let note: string | undefined;
    try {
      for (let waitedMs = 0; ; waitedMs = performance.now() - startedAtMs) {
        const awaited = await check(waitedMs);
        if (awaited === undefined) return;
        if (waitedMs >= REPORTED_WAIT_MS) this.obstacle = note = `waiting for ${awaited}`;
        await sleep(Math.min(POLL_MS_MAX, POLL_MS + waitedMs / 10));
      }
    } finally {
      if (this.obstacle === note) this.obstacle = undefined;
    }
  }

  /**
   * Returns the fingerprint at a moment when the given transactions are visible. The stream can deliver a commit
   * earlier than that, for example while the commit waits for a synchronous standby.
   */
  async fingerprint(xids: readonly number[] = []): Promise<string> {
    await this.waitFor(async () => {
      const row = await this.#fingerprints.read();
      assertAsynchronous(row);
      this.clockOffsetMs = row.now - Date.now();
      if (!xids.every(visibleIn(row.snapshot)))
        return 'a commit to become visible in the source, which may be waiting for a synchronous standby';
      if (row.versions !== this.#versions) await this.onRearranged?.();
      this.#versions = row.versions;
      this.lastFingerprint = row.fingerprint;
      return undefined;
    });
    return this.lastFingerprint;
  }

  /**
   * Returns an LSN after every commit so far. Postgres streams only flushed WAL, so if that LSN is not flushed yet,
   * this commits an empty transaction to cause a flush.
   */
  async barrier(): Promise<Lsn> {
    const [row] = await ask<{ lsn: string; flushed: string; standbys: string; application: string }>(
      this.client,
      `SELECT lsn::text, flushed::text, CASE WHEN lsn > flushed THEN pg_current_xact_id() END,
         current_setting('synchronous_standby_names') AS standbys, current_setting('application_name') AS application
       FROM (SELECT pg_current_wal_flush_lsn() AS flushed, pg_current_wal_insert_lsn() AS lsn) AS positions`,
    );
    assertAsynchronous(row!);
    const [lsn, flushed] = [parseLsn(row!.lsn), parseLsn(row!.flushed)];
    if (lsn >= flushed && lsn - flushed <= UNFLUSHED_BYTES_MAX) return lsn;
    // A server with its own storage, such as Aurora, need not count both positions in the same way.
    const positions = `insert position ${row!.lsn} and flush position ${row!.flushed}`;
    throw new StrataError('conflict', `the source's WAL ${positions} are not comparable. ${USE_AN_IMPORT}`);
  }

  /** Waits until the source has flushed its WAL up to the given LSN. */
  awaitFlush(barrier: Lsn, timeoutMs = FLUSH_TIMEOUT_MS): Promise<void> {
    return this.waitFor(async (waitedMs) => {
      const [row] = await ask<{ lsn: string }>(this.client, 'SELECT pg_current_wal_flush_lsn() AS lsn');
      if (parseLsn(row!.lsn) >= barrier) return undefined;
      if (waitedMs < timeoutMs) return `the source to flush its WAL up to ${formatLsn(barrier)}`;
      throw new StrataError(
        'timeout',
        `after ${formatDuration(timeoutMs)}, the source has flushed its WAL only to ${row!.lsn}, not to ` +
          `${formatLsn(barrier)}. If its storage is healthy, these positions are not comparable. ${USE_AN_IMPORT}`,
      );
    });
  }

  /** For the large objects, this reads the statistics counters, which trail the commits by up to a minute. */
  async activity(): Promise<Activity> {
    const [row] = await ask<{ activity: Activity }>(
      this.client,
      `${withScope(this.#scope.exclusions)}
       SELECT json_object_agg(oid, version ORDER BY oid) AS activity FROM (
         SELECT oid, ${STORAGE} AS version FROM followed WHERE relkind IN ('r', 'm') AND relpersistence = 'p'
         UNION ALL SELECT ${LARGE_OBJECTS}, concat_ws(' ', count(*), sum(xmin::text::int8), CASE WHEN count(*) > 0 THEN
             concat_ws(' ', ${writeCount(String(LARGE_OBJECTS))}, extract(epoch FROM pg_postmaster_start_time()),
               CASE WHEN NOT current_setting('track_counts')::bool THEN date_trunc('minute', now()) END) END)
           FROM pg_largeobject_metadata WHERE ${IS_READABLE_OBJECT}) AS c`,
    );
    return row!.activity;
  }

  /** Returns the number of rows that were written to unlogged tables, according to the statistics. */
  async unloggedWrites(): Promise<string | null> {
    const [row] = await ask<{ sum: string | null }>(
      this.client,
      `${withScope(this.#scope.exclusions)} SELECT sum(${writeCount('oid')}) FROM followed WHERE relpersistence = 'u'`,
    );
    return row!.sum;
  }

  /** Returns the tables that are not followed, and have the same name as one of `tables` in another schema. */
  async excludedNamesakes(tables: readonly number[]): Promise<number[]> {
    if (tables.length === 0) return [];
    const rows = await ask<{ oid: number }>(this.client, {
      text: `${withScope(this.#scope.exclusions)}
        SELECT oid FROM pg_class WHERE relkind = 'r' AND relpersistence = 'p'
          AND relname IN (SELECT relname FROM pg_class WHERE oid = ANY ($1)) EXCEPT SELECT oid FROM followed`,
      values: [tables],
    });
    return rows.map(({ oid }) => oid);
  }

  /** Returns the OIDs of those tables whose names an excluded table may have taken, even for a moment. */
  async renamed(tables: readonly KnownName[]): Promise<number[]> {
    if (tables.length === 0 || !excludesAnything(this.#scope.exclusions)) return [];
    const rows = await ask<{ oid: number }>(this.client, {
      text: `SELECT id AS oid FROM unnest($1::oid[], $2::name[], $3::name[], $4::text[])
          AS known (id, schema, name, version)
        WHERE NOT EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
          JOIN pg_type t ON t.oid = reltype
          WHERE (c.oid, nspname, relname) = (id, schema, name) AND coalesce(t.xmin::text = version, true))`,
      values: (['oid', 'schema', 'ownName', 'nameVersion'] as const).map((field) =>
        tables.map((table) => table[field]),
      ),
    });
    return rows.map(({ oid }) => oid);
  }

  /** Returns the followed tables. */
  schemasOfTables(): Promise<Place[]> {
    return ask(
      this.client,
      `${withScope(this.#scope.exclusions)}
       SELECT oid, ${SCHEMA_VERSION} AS "schemaVersion" FROM followed WHERE relkind IN ('r', 'p')`,
    );
  }
}

/**
 * As a synchronous standby, Strata would deadlock: the source's commits would wait for Strata's confirmation, while
 * Strata waits for those commits to become visible.
 */
function assertAsynchronous({ standbys, application }: { standbys: string; application: string }): void {
  const problem = synchronousStandbyProblem(standbys, application);
  if (problem !== undefined) throw new StrataError('conflict', `${problem}: ${NAME_THE_STANDBYS}`);
}

export function writeCount(table: string): string {
  return ['inserted', 'updated', 'deleted'].map((kind) => `pg_stat_get_tuples_${kind}(${table})`).join(' + ');
}
