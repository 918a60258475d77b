/**
 * Copies the contents of large objects as rows of pg_largeobject, so the holes of a sparse object stay holes. The
 * source's role must be able to read that catalog, and the target's must be a superuser. Logical following cannot
 * demand that of its source, so it reads with `lo_get` instead.
 */
import type { Client } from 'pg';
import { byteaDigestSql } from '../sql-text.ts';

/** The number of large object chunks to copy at a time, which is 1 MB. */
const PAGES = 512;
const PAGE = `concat_ws(' ', loid, pageno, ${byteaDigestSql('data')})`;
const IS_BETWEEN =
  'loid = ANY ($1::oid[]) AND (loid, pageno) > ($2::oid, $3::int4) AND (loid, pageno) <= ($4::oid, $5::int4)';
const START = [0, -1] as const;
const END = [2 ** 32 - 1, 2 ** 31 - 1] as const;

/** Writes only the chunks that differ. `from` must be in a transaction with a fixed snapshot. */
export async function copyLargeObjectContents(
  oids: readonly (number | string)[],
  from: Client,
  to: Client,
): Promise<void> {
  if (oids.length === 0) return;
  // Hashing is a large part of the cost, and new objects have nothing to compare.
  const isEmpty =
    (await to.query('SELECT FROM pg_largeobject WHERE loid = ANY ($1::oid[]) LIMIT 1', [oids])).rowCount === 0;
  await from.query(`DECLARE pages NO SCROLL CURSOR FOR
    SELECT ctid::text AS place, loid, pageno, ${isEmpty ? `''` : PAGE} AS page
    FROM pg_largeobject WHERE loid = ANY ('{${oids.join()}}') ORDER BY loid, pageno`);
  for (let [start, isLast] = [START as readonly [number, number], false]; !isLast;) {
    const { rows } = await from.query<{ place: string; loid: number; pageno: number; page: string }>(
      `FETCH ${PAGES} FROM pages`,
    );
    isLast = rows.length < PAGES;
    const end = isLast ? END : ([rows.at(-1)!.loid, rows.at(-1)!.pageno] as const);
    const range = [oids, ...start, ...end];
    const pages = rows.map(({ page }) => page);
    const here = isEmpty ? new Set() : await keepPages(to, range, pages);
    await copyPages(
      rows.flatMap(({ place, page }) => (here.has(page) ? [] : [place])),
      from,
      to,
    );
    start = end;
  }
  await from.query('CLOSE pages');
}

/** Deletes the chunks in a range of `IS_BETWEEN` that are not among `pages`. Returns those that remain. */
async function keepPages(client: Client, range: readonly unknown[], pages: readonly string[]): Promise<Set<string>> {
  await client.query(`DELETE FROM pg_largeobject WHERE ${IS_BETWEEN} AND ${PAGE} <> ALL ($6::text[])`, [
    ...range,
    pages,
  ]);
  const text = `SELECT ${PAGE} AS page FROM pg_largeobject WHERE ${IS_BETWEEN}`;
  return new Set((await client.query<{ page: string }>(text, [...range])).rows.map(({ page }) => page));
}

async function copyPages(places: readonly string[], from: Client, to: Client): Promise<void> {
  if (places.length === 0) return;
  const { rows } = await from.query<{ loid: number; pageno: number; data: Buffer }>(
    'SELECT loid, pageno, data FROM pg_largeobject WHERE ctid = ANY ($1::tid[])',
    [places],
  );
  await to.query('INSERT INTO pg_largeobject SELECT * FROM unnest($1::oid[], $2::int4[], $3::bytea[])', [
    rows.map(({ loid }) => loid),
    rows.map(({ pageno }) => pageno),
    rows.map(({ data }) => data),
  ]);
}
