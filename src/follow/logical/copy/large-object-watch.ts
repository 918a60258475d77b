/**
 * Notices changes to large objects. The stream has no trace of a write, and the statistics arrive late, so the only
 * certain test reads all their pages. That is affordable before each batch only up to a size.
 */
import type { Client } from 'pg';
import { FIRST_NORMAL_OID } from '../../../postgres/relation.ts';
import { IS_READABLE_OBJECT } from '../source/scope.ts';
import { ask } from '../source/sessions.ts';

export const CHUNK_BYTES = 512 * 1024;
export const READABLE = `FROM pg_largeobject_metadata WHERE ${IS_READABLE_OBJECT}`;

const [PAGES_BYTES_MAX, CONTENTS_BYTES_MAX, CONTENTS_COUNT_MAX] = [64 * 1024 ** 2, 4 * 1024 ** 2, 1_000];
/** An aggregate on pg_largeobject_metadata for `ObjectsVersion.method`. */
export const WATCH_METHOD = `CASE WHEN count(*) = 0 THEN 'none'
  WHEN pg_relation_size('pg_largeobject') > ${PAGES_BYTES_MAX} THEN 'unwatched'
  WHEN has_table_privilege('pg_largeobject', 'SELECT') THEN 'pages'
  WHEN pg_relation_size('pg_largeobject') <= ${CONTENTS_BYTES_MAX} AND count(*) <= ${CONTENTS_COUNT_MAX} THEN 'contents'
  ELSE 'unwatched' END`;
const ROW_VERSIONS = `concat(count(*), ' ', sum(xmin::text::int8)) AS text`;
const DETAILS = {
  pages: `SELECT ${ROW_VERSIONS} FROM pg_largeobject`,
  contents: `SELECT sum(hashint8extended(oid::int8, digest)) AS text FROM (${digestsQuery('true')}) AS digests`,
};
/** Keeps these tests below 5 % of a CPU of the source. */
const [PAUSE_FACTOR, PAUSE_MS_MAX] = [25, 3_000];
const XID_AGE_MAX = 1e9;

export interface ObjectsVersion {
  /** What shows a write: the row versions of pg_largeobject, if the role may read it, or else the contents. */
  readonly method: 'none' | 'pages' | 'contents' | 'unwatched';
  /** Changes when an object is created or deleted, gets other privileges or, unless it is unwatched, is written. */
  readonly text: string;
  /** The text of the `pg_snapshot`. */
  readonly visibility: string;
}

export class LargeObjectWatch {
  /** The least interval between batches. */
  pauseMs = 0;
  #last: ObjectsVersion | undefined;

  /** Like `readObjectsVersion`, but cheap while nothing commits. */
  async read(probe: Client): Promise<ObjectsVersion> {
    const startedAtMs = performance.now();
    const version = await readObjectsVersion(probe, this.#last);
    const pauseMs = version.method in DETAILS ? PAUSE_FACTOR * (performance.now() - startedAtMs) : 0;
    // One slow test must not delay the next batch.
    this.pauseMs = Math.min(pauseMs, 2 * this.pauseMs + PAUSE_FACTOR, PAUSE_MS_MAX);
    return (this.#last = version);
  }
}

export async function readObjectsVersion(source: Client, last?: ObjectsVersion): Promise<ObjectsVersion> {
  const text = `SELECT ${ROW_VERSIONS}, ${WATCH_METHOD} AS method, pg_current_snapshot()::text AS visibility
    FROM pg_largeobject_metadata`;
  const version = (await ask<ObjectsVersion>(source, { name: 'large objects', text }))[0]!;
  const { method, visibility } = version;
  if (method === 'none') return version;
  if (method === last?.method && visibility === last.visibility) return last;
  const [details] =
    method === 'unwatched' ? [] : await ask<{ text: string }>(source, { name: method, text: DETAILS[method] });
  return { ...version, text: [version.text, method, details?.text].join(' ') };
}

/** Returns the objects that may have been written since the snapshot `since`, or undefined if that is unknown. */
export async function writtenSince(source: Client, now: ObjectsVersion, since = ''): Promise<number[] | undefined> {
  const xmin = Number.parseInt(since);
  if (now.method !== 'pages' || !(Number.parseInt(now.visibility) - xmin < XID_AGE_MAX)) return undefined;
  // Truncating an object also writes a page (inv_truncate in inv_api.c).
  const isNew = `age(xmin) BETWEEN 0 AND (SELECT age('${xmin % 2 ** 32}'::xid))`;
  const sql = `SELECT oid FROM pg_largeobject_metadata WHERE ${isNew}
    UNION SELECT loid FROM pg_largeobject WHERE ${isNew}`;
  return (await ask<{ oid: number }>(source, sql)).map(({ oid }) => oid);
}

/** Returns true if one of the values may refer to an object that was created and has already been deleted again. */
export async function hasVanished(source: Client, references: readonly number[]): Promise<boolean> {
  const text = `SELECT FROM unnest($1::oid[]) AS value
    WHERE value >= ${FIRST_NORMAL_OID} AND (SELECT pg_relation_size('pg_largeobject_metadata') > 0)
      AND NOT EXISTS (SELECT FROM pg_largeobject_metadata WHERE oid = value)
      AND NOT EXISTS (SELECT FROM pg_class WHERE oid = value) LIMIT 1`;
  return references.length > 0 && (await ask(source, { name: 'vanished', text, values: [references] })).length > 0;
}

/** Returns a query for the `oid` and the `digest` of each readable object that meets the condition. */
export function digestsQuery(condition: string): string {
  return `WITH RECURSIVE parts (oid, next, digest) AS (
      SELECT oid, 0::int8, 0::int8 ${READABLE} AND ${condition}
      UNION ALL SELECT oid, CASE WHEN length(bytes) = ${CHUNK_BYTES} THEN next + ${CHUNK_BYTES} END,
        hashtextextended(encode(sha256(bytes), 'hex'), digest)
      FROM parts, lo_get(oid, next, ${CHUNK_BYTES}) AS bytes WHERE next IS NOT NULL
    ) SELECT oid, digest FROM parts WHERE next IS NULL`;
}
