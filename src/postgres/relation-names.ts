/**
 * Maps relation files to tables by querying a cluster's catalogs. An index is attributed to its table. A TOAST table
 * and its index are attributed to the table that owns them.
 *
 * The catalogs describe only the current state. A file that no longer exists can be identified only if its number is
 * the OID of an existing relation, which means that it was that relation's original file.
 */
export interface RelationFile {
  readonly databaseOid: number;
  readonly relfilenode: number;
}

export type RelationRole = 'heap' | 'index' | 'toast';

export interface NamedRelation {
  readonly database: string;
  readonly schema: string;
  /** The table to which this index or TOAST relation belongs, or the relation itself if it is a table. */
  readonly table: string;
  readonly isCatalog: boolean;
  readonly role: RelationRole;
  readonly relation: string;
  /** True if this file is no longer in use, because its relation has since moved to another file. */
  readonly wasReplaced: boolean;
  /** True if the relation has been rewritten, so its current file is not its original file. */
  readonly isRewritten: boolean;
}

export interface CatalogNames<File extends RelationFile = RelationFile> {
  find(file: File): NamedRelation | undefined;
  /** Returns the database's name, or undefined if the database is unknown. */
  databaseName(oid: number): string | undefined;
  /**
   * True if the names of all databases in the Postgres cluster were loaded. If `databaseName` then returns undefined,
   * that database does not exist.
   */
  readonly isComplete: boolean;
}

/** A result row with every value in Postgres' text format. */
export type TextRow = readonly (string | null)[];

/**
 * Runs read-only statements in the named database, or in any accessible database if none is named. Returns the rows of
 * each statement.
 */
export type RunStatements = (
  database: string | undefined,
  statements: readonly { readonly query: string; readonly params: readonly string[] }[],
) => Promise<readonly (readonly TextRow[])[]>;

const SHARED = 0;

/** Selects each database's OID and name, and whether the current database user can connect to it. */
const DATABASES = `SELECT oid, datname, datallowconn AND pg_catalog.has_database_privilege(oid, 'CONNECT')
  FROM pg_catalog.pg_database`;

/**
 * Selects these columns for each relation: its OID, file number and name; its kind (`heap`, `index` or `toast`); the
 * schema and name of the table to which it belongs; whether it is a system catalog; and whether its file number is
 * stored in pg_filenode.map instead of pg_class.
 */
const RELATIONS = `
  SELECT c.oid, pg_catalog.pg_relation_filenode(c.oid), c.relname,
    CASE WHEN owner.oid IS NOT NULL THEN 'toast' WHEN i.indexrelid IS NOT NULL THEN 'index' ELSE 'heap' END,
    n.nspname, t.relname, n.nspname IN ('pg_catalog', 'information_schema'), c.relfilenode = 0
  FROM pg_catalog.pg_class c
  LEFT JOIN pg_catalog.pg_index i ON i.indexrelid = c.oid
  LEFT JOIN pg_catalog.pg_class owner ON owner.reltoastrelid = COALESCE(i.indrelid, c.oid)
  JOIN pg_catalog.pg_class t ON t.oid = COALESCE(owner.oid, i.indrelid, c.oid)
  JOIN pg_catalog.pg_namespace n ON n.oid = t.relnamespace
  WHERE c.relisshared = $2
    AND (pg_catalog.pg_relation_filenode(c.oid)::int8 = ANY ($1::int8[]) OR c.oid::int8 = ANY ($1::int8[]))`;

export async function readCatalogNames<File extends RelationFile>(
  run: RunStatements,
  files: readonly File[],
): Promise<CatalogNames<File>> {
  const filenodes = new Map<number, number[]>([[SHARED, []]]);
  for (const { databaseOid, relfilenode } of files) {
    const known = filenodes.get(databaseOid);
    if (known === undefined) filenodes.set(databaseOid, [relfilenode]);
    else known.push(relfilenode);
  }
  const relationsOf = (databaseOid: number) => ({
    query: RELATIONS,
    params: [`{${filenodes.get(databaseOid)!.join()}}`, String(databaseOid === SHARED)],
  });
  const relations = new Map<string, NamedRelation>();
  const [databaseRows, sharedRows] = await run(undefined, [{ query: DATABASES, params: [] }, relationsOf(SHARED)]);
  addRelations(relations, SHARED, '', sharedRows!);
  const databases = new Map<number, string>();
  for (const [oid, name, isOpen] of databaseRows!) {
    const databaseOid = Number(oid);
    databases.set(databaseOid, name!);
    if (isOpen !== 't' || !filenodes.has(databaseOid)) continue;
    const [rows] = await run(name!, [relationsOf(databaseOid)]);
    addRelations(relations, databaseOid, name!, rows!);
  }
  return {
    find: ({ databaseOid, relfilenode }) => relations.get(`${databaseOid}/${relfilenode}`),
    databaseName: (oid) => (oid === SHARED ? '' : databases.get(oid)),
    isComplete: true,
  };
}

function addRelations(
  relations: Map<string, NamedRelation>,
  databaseOid: number,
  database: string,
  rows: readonly TextRow[],
): void {
  const add = ([oid, filenode, relation, role, schema, table, isCatalog, isMapped]: TextRow, isFirst: boolean) =>
    relations.set(`${databaseOid}/${isFirst ? oid : filenode}`, {
      database,
      schema: schema!,
      table: table!,
      isCatalog: isCatalog === 't',
      role: role as RelationRole,
      relation: relation!,
      wasReplaced: isFirst,
      isRewritten: isMapped !== 't' && filenode !== oid,
    });
  // Map each relation's original file number, which is its OID, and then its current file number. The second pass
  // overwrites the first, so a number that occurs in both maps to the relation that uses it now.
  for (const row of rows) add(row, true);
  for (const row of rows) if (row[1] !== null) add(row, false);
}
