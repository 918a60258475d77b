/** Copies large objects, for a database whose rules keep them. A refresh replaces each changed object as a whole. */
import type { Client } from 'pg';
import { type ChangedPages, fileKey } from '../../api/row-comparison.ts';
import { withoutSeqScan } from '../../merge/core/by-ctid.ts';
import { placesToScan } from '../../merge/diff/scans.ts';
import { type LargeObjects, largeObjectsQuery } from '../../pg-tools/privileges/catalog.ts';
import { writeObjects } from '../../pg-tools/privileges/catalog-writes.ts';
import { copyLargeObjectContents } from '../../postgres/catalog/large-object-contents.ts';
import { deleteLargeObjects } from '../../postgres/catalog/large-objects.ts';
import { NeedsCopy, type Target } from '../core/sessions.ts';

const OBJECTS_AT_ONCE = 500;
const CATALOGS = [
  ['pg_largeobject', 'loid'],
  ['pg_largeobject_metadata', 'oid'],
] as const;

export async function copyLargeObjects(source: Client, target: Target): Promise<void> {
  const next = `SELECT oid FROM pg_largeobject_metadata WHERE oid > $1 ORDER BY oid LIMIT ${OBJECTS_AT_ONCE}`;
  for (let oids = [0]; oids.length > 0;) {
    oids = (await source.query<{ oid: number }>(next, [oids.at(-1)])).rows.map(({ oid }) => oid);
    await replace(source, target, oids);
    await target.releaseLocks();
  }
}

export async function refreshLargeObjects(
  base: Client,
  source: Client,
  target: Target,
  pages: ChangedPages,
  databaseOid: number,
): Promise<void> {
  const oids = new Set<number>();
  for (const [catalog, column] of CATALOGS) {
    const text = `SELECT pg_relation_filenode('${catalog}') AS file`;
    const [was, is] = await Promise.all([base, source].map((client) => client.query<{ file: number }>(text)));
    if (was!.rows[0]!.file !== is!.rows[0]!.file) throw new NeedsCopy(`${catalog} was rewritten`);
    const file = fileKey(databaseOid, is!.rows[0]!.file);
    if (!pages.files.has(file)) continue;
    for (const condition of placesToScan(await pages.rows(file)).conditions) {
      const changed = `SELECT DISTINCT ${column} AS oid FROM ${catalog} WHERE ${condition}`;
      for (const client of [base, source]) {
        const { rows } = await withoutSeqScan(client, () => client.query<{ oid: number }>(changed));
        for (const { oid } of rows) oids.add(oid);
      }
    }
  }
  const all = [...oids];
  for (let at = 0; at < all.length; at += OBJECTS_AT_ONCE) {
    await replace(source, target, all.slice(at, at + OBJECTS_AT_ONCE));
  }
}

async function replace(source: Client, target: Target, oids: readonly number[]): Promise<void> {
  if (oids.length === 0) return;
  const client = await target.as('platform');
  await deleteLargeObjects(client, oids);
  for (const group of (await source.query<LargeObjects>(largeObjectsQuery('oid = ANY ($1)'), [oids])).rows) {
    await client.query('SELECT lo_create(unnest($1::oid[]))', [group.oids]);
    await client.query(writeObjects('pg_largeobject_metadata', group.oids, group.owner, group.acl));
  }
  await copyLargeObjectContents(oids, source, client);
}
