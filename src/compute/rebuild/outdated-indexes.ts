/**
 * Rebuilds the indexes of a database that another build of Postgres has written, and records the collation versions of
 * the running one. No client may be connected. REINDEX runs a user's code as the owner, and not as the superuser.
 */
import { type Client, DatabaseError } from 'pg';
import type { BuildDifferences } from '../../api/agent.ts';
import { listed } from '../../api/settings/upgrade-notes.ts';
import { StrataError } from '../../base/errors.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import { checkCollatedRows, hasCollation } from './collated-rows.ts';
import { searchPathOf } from './owner-checks.ts';

type Differences = Pick<BuildDifferences, 'changesIcu' | 'changesBpchar' | 'losesLz4'>;

const DEFAULT_COLLATION = 100;

/** $1 is true if the ICU library has changed. pg_upgrade records new versions without rebuilding anything. */
const CHANGED_COLLATIONS = `
  SELECT oid::int8::text AS oid FROM (
    SELECT oid, collprovider AS provider, collversion AS stored, pg_collation_actual_version(oid) AS actual
      FROM pg_collation WHERE collprovider IN ('c', 'i')
    UNION ALL SELECT ${DEFAULT_COLLATION}, datlocprovider, datcollversion, pg_database_collation_actual_version(oid)
      FROM pg_database WHERE datname = current_database()) AS c
  WHERE actual IS NOT NULL AND (stored IS DISTINCT FROM actual OR (provider = 'i' AND $1))`;

/**
 * $1 has the changed collations. indcollation omits those of expressions, of predicates, of the functions that they
 * call, and of values inside rows, ranges and jsonb. $2 is true if B-tree indexes on bpchar must be rebuilt.
 * $3 is true if the build loses LZ4. An index compresses long entries by itself, and keeps those of deleted rows.
 */
const OUTDATED_INDEXES = `
  WITH used AS (SELECT ${DEFAULT_COLLATION} = ANY ($1::oid[]) OR EXISTS (
    SELECT FROM pg_attribute WHERE attcollation = ANY ($1) UNION ALL
    SELECT FROM pg_range WHERE rngcollation = ANY ($1)) AS "isUsed")
  SELECT indexrelid::regclass::text AS name, indrelid >= ${FIRST_NORMAL_OID} AS "isUsers",
    relowner::regrole::text AS owner
  FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid JOIN pg_am AS am ON am.oid = relam, used
  WHERE relkind = 'i' AND relpersistence <> 't' AND (($3 AND indisready
    AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attlen = -1)
    AND (indrelid >= ${FIRST_NORMAL_OID} OR pg_relation_size(c.oid) > current_setting('block_size')::int)
  ) OR (indisvalid AND indrelid >= ${FIRST_NORMAL_OID} AND (
    indcollation::oid[] && $1
    OR ${hasCollation('concat(indexprs, indpred)')}
    OR (cardinality($1) > 0 AND EXISTS (SELECT FROM pg_depend
      WHERE classid = c.tableoid AND objid = c.oid AND refclassid = 'pg_proc'::regclass))
    OR ("isUsed" AND EXISTS (SELECT FROM pg_attribute JOIN pg_type AS t ON t.oid = atttypid WHERE attrelid = c.oid
      AND (t.oid IN ('jsonb'::regtype, 'jsonb[]'::regtype) OR (t.oid >= ${FIRST_NORMAL_OID} AND typtype <> 'e'
        AND (typtype <> 'b' OR typcategory = 'A')))))
    OR ($2 AND amname = 'btree' AND indnatts = indnkeyatts
      AND EXISTS (SELECT FROM pg_opclass WHERE oid = ANY (indclass) AND opcintype = 'bpchar'::regtype)))))
  ORDER BY 1`;

/**
 * Tests only the collations that are in use, because Postgres opens each one for its version. A function's body can
 * name any collation, for which the root collation stands in.
 */
const USES_CHANGED_COLLATION = `SELECT FROM pg_database
    WHERE datname = current_database()
      AND pg_database_collation_actual_version(oid) IS DISTINCT FROM datcollversion
      AND pg_database_collation_actual_version(oid) IS NOT NULL
  UNION ALL SELECT FROM pg_collation WHERE CASE WHEN collprovider IN ('c', 'i') AND oid IN (
      SELECT attcollation FROM pg_attribute UNION SELECT rngcollation FROM pg_range
      UNION SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass
      UNION SELECT oid FROM pg_collation WHERE collname = 'und-x-icu' AND (
        EXISTS (SELECT FROM pg_proc WHERE oid >= ${FIRST_NORMAL_OID} AND prosrc ~* 'collate') OR
        EXISTS (SELECT FROM pg_index WHERE concat(indexprs, indpred) ~ 'COLLATE')))
    THEN pg_collation_actual_version(oid) <> coalesce(collversion, '') END`;

interface OutdatedIndex {
  readonly name: string;
  readonly isUsers: boolean;
  readonly owner: string;
}

/** For the first start of a physical copy, whose source may have sorted text with other libraries. */
export async function rebuildForCollations(client: Client, database: string): Promise<string[]> {
  if ((await client.query(USES_CHANGED_COLLATION)).rowCount === 0) return [];
  return rebuildIn(client, database, { changesIcu: false, changesBpchar: false, losesLz4: false });
}

/** Throws if the collations of the running build make a row invalid. Returns notes. */
export async function rebuildIn(client: Client, database: string, differences: Differences): Promise<string[]> {
  const { changesIcu, changesBpchar, losesLz4 } = differences;
  const changed = (await client.query<{ oid: string }>(CHANGED_COLLATIONS, [changesIcu])).rows.map(({ oid }) => oid);
  const { rows: indexes } = await client.query<OutdatedIndex>(OUTDATED_INDEXES, [changed, changesBpchar, losesLz4]);
  for (const { name, owner } of indexes) {
    await client.query(`SELECT set_config('search_path', $1, false)`, [await searchPathOf(client, owner)]);
    await client.query(`REINDEX INDEX ${name}`).catch((error: unknown) => {
      if (!(error instanceof DatabaseError)) throw error;
      throw new StrataError(
        'conflict',
        `could not rebuild index ${name} in database ${database} on the new build (${error.message}): ` +
          'correct its rows or drop it, and try again',
      );
    });
    await client.query('RESET search_path');
  }
  await client.query(
    `UPDATE pg_collation SET collversion = pg_collation_actual_version(oid)
      WHERE oid = ANY ($1::oid[]) AND oid <> ${DEFAULT_COLLATION}`,
    [changed],
  );
  // ALTER DATABASE … REFRESH COLLATION VERSION rejects a change from no version. template0 must keep none.
  if (changed.includes(String(DEFAULT_COLLATION)) && database !== 'template0') {
    await client.query(`UPDATE pg_database SET datcollversion = pg_database_collation_actual_version(oid)
      WHERE datname = current_database()`);
  }
  const names = indexes.filter(({ isUsers }) => isUsers).map(({ name }) => name);
  return [
    ...(names.length > 0 ? [`rebuilt in database ${database}: ${listed(names)}`] : []),
    ...(await checkCollatedRows(client, database, changed)),
  ];
}
