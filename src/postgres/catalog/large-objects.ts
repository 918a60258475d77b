/**
 * Lists and deletes large objects. Deleting writes the catalogs, which needs a superuser. `lo_unlink` would hold a lock
 * for each object until the commit, and Postgres has room for a few thousand locks.
 */
import type { Client } from 'pg';

/** LargeObjectRelationId: the OID of pg_largeobject, and the class of a large object's comment and dependencies. */
export const LARGE_OBJECT_CLASS = 2613;

type Oids = readonly (number | string)[];

const DELETE_ROLES = `DELETE FROM pg_shdepend WHERE classid = ${LARGE_OBJECT_CLASS} AND objid = ANY ($1::oid[])
  AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database())`;
const DELETE_METADATA = 'DELETE FROM pg_largeobject_metadata WHERE oid = ANY ($1::oid[])';
const DELETE_COMMENTS = `DELETE FROM pg_description WHERE classoid = ${LARGE_OBJECT_CLASS}
  AND objoid = ANY ($1::oid[])`;
const DELETE_CONTENTS = 'DELETE FROM pg_largeobject WHERE loid = ANY ($1::oid[])';

/** Returns the OIDs of all large objects, or those of `among` that exist, in ascending order. */
export async function listLargeObjects(client: Client, among?: Oids): Promise<number[]> {
  const where = among === undefined ? '' : 'WHERE oid = ANY ($1::oid[])';
  const text = `SELECT oid FROM pg_largeobject_metadata ${where} ORDER BY oid`;
  return (await client.query<{ oid: number }>(text, among === undefined ? [] : [among])).rows.map(({ oid }) => oid);
}

/** Ignores the objects that do not exist. */
export async function deleteLargeObjects(client: Client, oids: Oids): Promise<void> {
  await client.query(
    `WITH contents AS (${DELETE_CONTENTS}), comments AS (${DELETE_COMMENTS}), roles AS (${DELETE_ROLES})
     ${DELETE_METADATA}`,
    [oids],
  );
}

/** Deletes the objects with their owners and grants, but keeps their contents and comments for a new `lo_create`. */
export async function disownLargeObjects(client: Client, oids: Oids): Promise<void> {
  await client.query(`WITH roles AS (${DELETE_ROLES}) ${DELETE_METADATA}`, [oids]);
}

export async function deleteLargeObjectComments(client: Client, oids: Oids): Promise<void> {
  await client.query(DELETE_COMMENTS, [oids]);
}
