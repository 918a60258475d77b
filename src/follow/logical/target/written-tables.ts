/** Prepares the target's tables for being written, and restores them before the transaction commits. */
import { ROW_INDEXES } from '../../../compute/admin/follow-state.ts';
import { list, not, pick, sql } from '../../../postgres/catalog/query.ts';
import { COLUMN, columns, INDEX, indexColumns, indexes } from '../../../postgres/catalog/relations.ts';
import { literal, quoteName } from '../../../postgres/sql-text.ts';
import { HASHABLE, type HashedColumn, rowIndexOf, validation } from './row-index.ts';
import type { TargetSession } from './session.ts';
import { type CatalogChange, SUSPENDED, type Suspended, suspensionsOf } from './suspensions.ts';

export interface TargetColumn extends HashedColumn {
  /** The equality operator of the base type. */
  readonly equals: string;
  readonly isAlwaysIdentity: boolean;
}

export interface TargetTable extends Suspended {
  readonly name: string;
  /** The stored columns. While the table is open, the generated ones can be written too. */
  readonly columns: readonly TargetColumn[];
  /** The columns of each unique index or exclusion constraint. Null if it is more than a list of plain columns. */
  readonly uniqueKeys: readonly (readonly string[] | null)[];
  readonly isReferenced: boolean;
  /** True if opening the table locks catalog rows, so that a second session would wait for the first one's commit. */
  readonly isExclusive: boolean;
  /** The qualified name of the table's row index (row-index.ts). */
  readonly rowIndex: string | null;
  /** The triggers and rules that fire even in a replica. */
  readonly active: readonly { readonly object: string; readonly mode: string }[];
}

/** Up to these limits, scanning a table for each row is cheap enough. */
const SCANNED_BYTES_MAX = 64 * 1024;
const SCANS_MAX = 100;

const STORED = columns(
  { ...pick(COLUMN, 'name', 'number', 'isAlwaysIdentity'), oid: sql(`${COLUMN.bareTypeOid}::oid`) },
  { where: not(COLUMN.isVirtual) },
);
/** A query for the `TargetColumn` rows of the table `c`. */
export const COLUMNS = `SELECT name, format_type(base.oid, -1) AS "baseType", "isAlwaysIdentity",
    coalesce((SELECT format('OPERATOR(%s.%s)', oprnamespace::regnamespace, oprname) FROM pg_opclass
        JOIN pg_amop ON amopfamily = opcfamily AND amoplefttype = opcintype AND amoprighttype = opcintype
        JOIN pg_operator o ON o.oid = amopopr
      WHERE opcmethod = 403 AND opcdefault AND opcintype = base.oid AND amopstrategy = 3), 'OPERATOR(pg_catalog.=)')
      AS equals,
    ${HASHABLE} AS hashable
  FROM (${STORED.text}) AS base ORDER BY number`;
const UNIQUE_KEYS = indexes(
  sql(`CASE WHEN NOT (${INDEX.hasExpression} OR ${INDEX.isPartial} OR ${INDEX.isDeferrable} OR ${INDEX.isExclusion})
    THEN to_json(${indexColumns(COLUMN.name).all}) END`),
  { where: INDEX.isConstraining, orderBy: 'i.indexrelid' },
).all;
const ACTIVE = `SELECT object, CASE enabled WHEN 'A' THEN 'ALWAYS' ELSE 'REPLICA' END AS mode FROM (
    SELECT format('TRIGGER %I', tgname), tgenabled FROM pg_trigger WHERE tgrelid = c.oid
    UNION ALL SELECT format('RULE %I', rulename), ev_enabled FROM pg_rewrite WHERE ev_class = c.oid
  ) AS found (object, enabled) WHERE enabled IN ('A', 'R')`;

export class WrittenTables {
  /** For each table's OID in the source, the number of streamed changes that its statistics have yet to consider. */
  readonly changeCounts = new Map<number, number>();
  readonly #session: TargetSession;
  readonly #described = new Map<string, TargetTable>();
  readonly #opened = new Set<string>();
  readonly #suspended = new Set<string>();
  #restorations: string[] = [];
  #catalogChanges: CatalogChange[] = [];

  constructor(session: TargetSession) {
    this.#session = session;
  }

  /** Clears the cached table descriptions and pending restorations, after a schema change or a rollback. */
  reset(): void {
    this.#described.clear();
    this.#opened.clear();
    this.#suspended.clear();
    this.#restorations = [];
    this.#catalogChanges = [];
  }

  /**
   * Disables the table's active triggers and rules, whose effects in the source arrive as changes of their own. Also
   * suspends its generation expressions, and the checks that the source's rows may violate. An insertion must then
   * give a value for every generated column.
   */
  async open(name: string): Promise<TargetTable> {
    const table = await this.#openForDeletion(name);
    if (!this.#suspended.has(name)) await this.#changeCatalogs(suspensionsOf(table));
    this.#suspended.add(name);
    return table;
  }

  async #openForDeletion(name: string): Promise<TargetTable> {
    const table = await this.describe(name);
    if (this.#opened.has(name)) return table;
    this.#opened.add(name);
    await this.#session.run(table.active.map(({ object }) => `ALTER TABLE ONLY ${name} DISABLE ${object}`));
    this.#restorations.push(
      ...table.active.map(({ object, mode }) => `ALTER TABLE ONLY ${name} ENABLE ${mode} ${object}`),
    );
    if (table.rowIndex !== null) await this.#changeCatalogs([validation(table.rowIndex)]);
    return table;
  }

  /** Prepares an open table for `count` searches by all values. */
  async indexRows(name: string, schema: string, count: number): Promise<void> {
    const table = await this.describe(name);
    const index = rowIndexOf(table.oid, table.columns);
    if (table.rowIndex?.includes(index.name)) return;
    const isLarge = `SELECT WHERE pg_relation_size(${table.oid}) > ${SCANNED_BYTES_MAX}`;
    if (count <= SCANS_MAX && (await this.#session.client.query(isLarge)).rowCount === 0) return;
    if (table.rowIndex !== null) await this.#session.run([`DROP INDEX ${table.rowIndex}`]);
    await this.#session.run([`CREATE INDEX ${index.name} ON ${name} (${index.expression})`]);
    const rowIndex = quoteName(schema, index.name);
    this.#described.set(name, { ...table, rowIndex });
    await this.#changeCatalogs([validation(rowIndex)]);
  }

  /** Drops the row indexes that a schema change has made needless, or has rebuilt as valid. No table may be open. */
  async dropSpareIndexes(): Promise<void> {
    const spare = await this.#session.readQualified<{ name: string }>(
      `${ROW_INDEXES} AND (indisvalid OR (SELECT relreplident <> 'f' FROM pg_class WHERE oid = indrelid)
         OR EXISTS (SELECT FROM pg_constraint WHERE conrelid = indrelid AND contype = 'p' AND NOT condeferrable))`,
    );
    await this.#session.run(spare.map(({ name }) => `DROP INDEX ${name}`));
    this.#described.clear();
  }

  /**
   * Creates an index on the columns by which streamed changes find their rows, until `restore` drops it. The table's
   * own index may be missing in the middle of a schema change.
   */
  async indexTemporarily(table: string, schema: string, columns: readonly string[]): Promise<void> {
    const name = `strata_follow_${this.#restorations.length}`;
    this.#restorations.push(`DROP INDEX ${quoteName(schema, name)}`);
    await this.#session.run([`CREATE INDEX ${name} ON ${table} (${columns.map((each) => quoteName(each)).join()})`]);
  }

  /**
   * Deletes all rows of a table. Uses DELETE if a foreign key references the table, because TRUNCATE is then not
   * possible.
   */
  async empty(name: string): Promise<void> {
    const { isReferenced } = await this.#openForDeletion(name);
    await this.#session.run([`${isReferenced ? 'DELETE FROM' : 'TRUNCATE'} ONLY ${name}`]);
  }

  async restore(): Promise<void> {
    this.#opened.clear();
    this.#suspended.clear();
    await this.#runAsPlatform(this.#catalogChanges.splice(0).map(({ undo }) => undo));
    await this.#session.run(this.#restorations.splice(0));
  }

  async describe(name: string): Promise<TargetTable> {
    const known = this.#described.get(name);
    if (known !== undefined) return known;
    const [found] = await this.#session.readQualified<Omit<TargetTable, 'name' | 'isExclusive'>>(
      `SELECT ${list(COLUMNS)} AS columns, to_json(${UNIQUE_KEYS}) AS "uniqueKeys", ${list(ACTIVE)} AS active,
         EXISTS (SELECT FROM pg_constraint WHERE confrelid = c.oid) AS "isReferenced",
         (${ROW_INDEXES} AND indrelid = c.oid) AS "rowIndex", ${SUSPENDED}
       FROM pg_class c WHERE oid = ${literal(name)}::regclass`,
    );
    const table = { name, ...found!, isExclusive: suspensionsOf(found!).length > 0 || found!.rowIndex !== null };
    this.#described.set(name, table);
    return table;
  }

  #changeCatalogs(changes: readonly CatalogChange[]): Promise<void> {
    this.#catalogChanges.push(...changes);
    return this.#runAsPlatform(changes.map(({ apply }) => apply));
  }

  async #runAsPlatform(statements: readonly string[]): Promise<void> {
    if (statements.length > 0) await this.#session.asPlatform(() => this.#session.run(statements));
  }
}
