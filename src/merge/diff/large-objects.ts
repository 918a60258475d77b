/**
 * Finds the large objects that differ between two databases. Each is compared as a row, keyed by its OID. Candidates
 * are found from the changed pages of the large object catalogs. Postgres hashes each object, so no content passes
 * through this process.
 */
import type { Client } from 'pg';
import { type Cells, type ComparedTable, fileKey, LARGE_OBJECTS, type RowChange } from '../../api/row-comparison.ts';
import { LARGE_OBJECT_CLASS } from '../../postgres/catalog/large-objects.ts';
import { byteaDigestSql, digestSql, quoteName } from '../../postgres/sql-text.ts';
import { compareRows } from './compare-rows.ts';
import { type PairOptions, pairTables, type Side } from './table-pairs.ts';
import { readCells, readNamed } from '../core/tables.ts';

/** The columns of a large object's row. `content` has its size and a hash. */
export const COLUMNS = ['loid', 'content', 'owner', 'grants', 'comment'] as const;

/** The catalogs that describe large objects, each with the column that has the object's OID. */
const OID_IN: Readonly<Record<string, string>> = {
  ...{ pg_largeobject: 'loid', pg_largeobject_metadata: 'oid', pg_description: 'objoid' },
};
const CATALOGS = Object.keys(OID_IN).map((name) => ({ schema: 'pg_catalog', name }));
const FILES = `SELECT ${CATALOGS.map(({ name }) => `pg_relation_filenode('pg_catalog.${name}')`).join(', ')}`;
const OBJECTS_AT_A_TIME = 1000;

const combined = (order: string): string => digestSql(`string_agg(hash, '' ORDER BY ${order})`);

/**
 * Selects each large object's size, content hash, owner, grants and comment. The content is hashed per chunk
 * (LOBLKSIZE, 2048 bytes), so that only hashes are sorted. Those are then combined in groups, so that no string grows
 * with the object. Grants are JSON, with null for PUBLIC. They omit the owner, which has all privileges.
 */
const STATES = `SELECT m.oid,
    (SELECT concat_ws(', ', COALESCE(max(ending), 0) || ' bytes', ${combined('part')}) FROM (
      SELECT pageno / 1000 AS part, max(ending) AS ending, ${combined('pageno')} AS hash FROM (
        SELECT pageno, pageno::int8 * 2048 + length(data) AS ending, pageno || ${byteaDigestSql('data')} AS hash
        FROM pg_largeobject p WHERE p.loid = m.oid OFFSET 0
      ) AS pages GROUP BY 1) AS parts),
    pg_get_userbyid(lomowner),
    (SELECT jsonb_agg(DISTINCT jsonb_build_array(pg_get_userbyid(nullif(grantee, 0)), privilege_type, is_grantable))
      FROM aclexplode(lomacl) WHERE grantee <> lomowner),
    (SELECT description FROM pg_description WHERE objoid = m.oid AND classoid = ${LARGE_OBJECT_CLASS})
  FROM pg_largeobject_metadata m WHERE m.oid = ANY ($1::oid[])`;

export type LargeObjectComparison = Pick<PairOptions, 'changed' | 'isBase' | 'databaseOids'>;

/**
 * Returns the OIDs of the large objects that may differ between two databases. Both sessions must be superuser
 * sessions, in a transaction with a fixed snapshot.
 */
export async function findLargeObjects(
  before: Client,
  after: Client,
  comparison: LargeObjectComparison,
): Promise<{ readonly table: ComparedTable; readonly oids: Oids }> {
  const [was = [], is = []] = (await isUntouched(before, after, comparison))
    ? []
    : await Promise.all([before, after].map((client) => readNamed(client, CATALOGS)));
  const oids = new Oids();
  let readWhole: string | undefined;
  for (const found of pairTables(was, is, comparison).pairs) {
    const { name } = found.table;
    const pair = { ...found, before: withHashes(found.before), after: withHashes(found.after) };
    if (pair.before.parts.length + pair.after.parts.length === 0) continue;
    if (name === 'pg_largeobject') readWhole = pair.table.readWhole;
    const { columns } = pair.table;
    const [oidAt, classAt] = [columns.indexOf(OID_IN[name]!), columns.indexOf('classoid')];
    for await (const changes of compareRows(before, after, pair)) {
      for (const change of changes) {
        const row = change.kind === 'insert' ? change.after : change.before;
        if (classAt < 0 || Number(row[classAt]) === LARGE_OBJECT_CLASS) oids.add(Number(row[oidAt]));
      }
    }
  }
  const table = {
    ...{ ...LARGE_OBJECTS, columns: COLUMNS, key: ['loid'], notes: [], alwaysGenerated: [] },
    ...{ isPartitioned: false, isReferenced: false, ...(readWhole === undefined ? {} : { readWhole }) },
  };
  return { table, oids };
}

/**
 * Returns true if the large objects cannot differ between the two compared databases: their catalogs are stored in the
 * same files in both, and none of those files was written.
 */
async function isUntouched(
  before: Client,
  after: Client,
  { changed, databaseOids }: LargeObjectComparison,
): Promise<boolean> {
  if (typeof changed === 'string' || databaseOids[0] !== databaseOids[1]) return false;
  const [was, is] = await Promise.all([before, after].map(async (client) => (await readCells(client, FILES))[0]!));
  return was!.every((file, at) => file === is![at] && !changed.files.has(fileKey(databaseOids[0], file!)));
}

/** Compares the large objects with the given OIDs. */
export async function compareLargeObjects(
  before: Client,
  after: Client,
  oids: readonly string[],
): Promise<RowChange[]> {
  const [was, is] = await Promise.all([readLargeObjects(before, oids), readLargeObjects(after, oids)]);
  return oids.flatMap((oid) => changeBetween(was.get(oid), is.get(oid)));
}

function changeBetween(before: Cells | undefined, after: Cells | undefined): RowChange[] {
  if (before === undefined) return after === undefined ? [] : [{ kind: 'insert', after }];
  if (after === undefined) return [{ kind: 'delete', before }];
  return after.every((cell, at) => cell === before[at]) ? [] : [{ kind: 'update', before, after }];
}

/** Returns the rows of the given large objects, by OID. */
export async function readLargeObjects(client: Client, oids: readonly string[]): Promise<ReadonlyMap<string, Cells>> {
  return new Map((await readCells(client, STATES, [oids])).map((row) => [row[0]!, row]));
}

/**
 * A compact set of OIDs, stored as bitmaps. OIDs are mostly consecutive, and 32 neighbours take as much memory as one.
 */
export class Oids {
  /**
   * The OIDs of this set, in groups of 32 consecutive values. The key is an OID's upper 27 bits. The value is a bitmap
   * in which the OID's lower 5 bits select the bit.
   */
  readonly #bits = new Map<number, number>();

  add(oid: number): void {
    const upper = oid >>> 5;
    this.#bits.set(upper, (this.#bits.get(upper) ?? 0) | (1 << (oid & 31)));
  }

  /** Yields the OIDs in batches, in ascending order. */
  *[Symbol.iterator](): Generator<readonly string[]> {
    let some: string[] = [];
    for (const upper of [...this.#bits.keys()].toSorted((a, b) => a - b)) {
      const bits = this.#bits.get(upper)!;
      for (let lower = 0; lower < 32; lower++) if ((bits & (1 << lower)) !== 0) some.push(`${upper * 32 + lower}`);
      if (some.length < OBJECTS_AT_A_TIME) continue;
      yield some;
      some = [];
    }
    if (some.length > 0) yield some;
  }
}

/**
 * Makes the comparison of large objects read a hash of each chunk (the `data` column) instead of the chunk itself.
 */
function withHashes(side: Side): Side {
  const data = quoteName('data');
  return { ...side, read: new Map([...(side.read ?? []), [data, byteaDigestSql(data)]]) };
}
