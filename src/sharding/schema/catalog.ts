/** Reads what the planner must know about a database from its system catalogs. */
import type { Client } from 'pg';
import { not, pick, type Query, sql } from '../../postgres/catalog/query.ts';
import {
  COLUMN,
  columns,
  CONSTRAINT,
  foreignKeys,
  INDEX,
  INDEX_COLUMN,
  indexColumns,
  indexes,
  RELATION,
  relations,
} from '../../postgres/catalog/relations.ts';

export interface Catalog {
  /** The session's search path, including pg_catalog. Absent from a stored catalog, which serves all sessions. */
  readonly searchPath?: readonly string[];
  readonly relations: readonly Relation[];
  readonly routines: readonly Routine[];
  /**
   * OIDs of the functions that a statement can call without naming them: those behind operators, casts, aggregates and
   * domains.
   */
  readonly implicitRoutines: readonly number[];
  /** What applies to the session's role. Absent from the catalog that is stored in the database. */
  readonly role?: RoleCatalog;
}

export interface Relation {
  readonly oid: number;
  readonly schema: string;
  readonly name: string;
  /** The kind of relation, as in `pg_class.relkind`. */
  readonly kind: string;
  /** True for a system catalog, or a member of an extension. */
  readonly isSystem: boolean;
  readonly isUnlogged: boolean;
  /** True for a sequence that is large enough to give each shard its own range of values. */
  readonly isLargeSequence: boolean;
  /** The relation's columns. Empty for a system catalog. */
  readonly columns: readonly Column[];
  readonly primaryKey: readonly string[];
  readonly hasDeleteTriggers: boolean;
  /** OIDs of the tables that this relation inherits from, or is a partition of. */
  readonly parents: readonly number[];
  /** The SQL definition, if the relation is a view. */
  readonly query: string | null;
  /** The expressions of the table's row security policies. */
  readonly policies: readonly string[];
  readonly hasRules: boolean;
  /** OIDs of the routines in the table's triggers, defaults and check constraints. */
  readonly writeRoutines: readonly number[];
  readonly uniqueIndexes: readonly UniqueIndex[];
  readonly foreignKeys: readonly ForeignKey[];
}

export interface Column {
  readonly name: string;
  /** The column's type in SQL syntax. */
  readonly type: string;
  /**
   * The name of the column's type in pg_catalog. Null if the type is not built in, or if the column has a
   * nondeterministic collation.
   */
  readonly builtInType: string | null;
  /** True if the column can hold NULL, including under a NOT NULL constraint that is NOT VALID. */
  readonly isNullable: boolean;
  readonly isGenerated: boolean;
  readonly hasSequence: boolean;
  /** True if the column's sequence is too small to give each shard its own range of values. */
  readonly hasSmallSequence: boolean;
  /**
   * The SQL name of the sequence that fills the column, if no two shards can draw the same value from it. A stored
   * catalog can lack it.
   */
  readonly idSequence?: string | null;
}

/** A unique index, or the index of an exclusion constraint. */
export interface UniqueIndex {
  readonly name: string;
  /** The columns that the index compares for equality. Indexed expressions are left out. */
  readonly columns: readonly string[];
  /** True for NULLS NOT DISTINCT. A stored catalog can lack it. */
  readonly hasEqualNulls?: boolean;
}

export interface ForeignKey {
  readonly name: string;
  readonly columns: readonly string[];
  readonly target: number;
  readonly targetColumns: readonly string[];
  /** True if a write to the referenced table can change the referencing table. */
  readonly cascades: boolean;
}

/** A function or procedure. The catalog omits Postgres' built-in immutable functions. */
export interface Routine {
  readonly oid: number;
  readonly schema: string;
  readonly name: string;
  /** The routine's volatility, as in `pg_proc.provolatile`. */
  readonly volatility: 'i' | 's' | 'v';
  /** True if the routine is part of Postgres, or is written in C. */
  readonly isSystem: boolean;
  /** True for a member of an extension. A stored catalog can lack it. */
  readonly isOfExtension?: boolean;
  /** The argument that the user has declared to be the shard key (key-arguments.ts). */
  readonly keyArgument?: { readonly declared: string; readonly name: string | null; readonly position: number };
}

/** What the planner knows about one role's view of the database (role-catalog.ts). */
export interface RoleCatalog {
  /** The names of all aggregate functions. */
  readonly aggregates: readonly string[];
  /** The names of all functions and operators that return sets. */
  readonly setReturning: readonly string[];
  readonly implicitCalls: readonly ImplicitCall[];
  /** What applies to the role for each relation, by the relation's qualified name. */
  readonly relations: Readonly<Record<string, RoleRelation>>;
}

/** A user function that is not IMMUTABLE, and that an aggregate, an operator, a cast or a domain calls. */
export interface ImplicitCall {
  readonly schema: string;
  readonly name: string;
  /**
   * A statement can cause the call only if it has a name from each of these lists. A name is that of a function, an
   * operator or a type, `table.column`, `table.*` for a whole row, or `::` for any explicit cast.
   */
  readonly needs: readonly (readonly string[])[];
}

export interface RoleRelation {
  readonly hasRowSecurity?: boolean;
  /** The policies that filter rows for the role. Absent if row security does not apply to it. */
  readonly policies?: readonly Policy[];
  /** The conditions that those and other policies of the role put on new rows. */
  readonly checks?: readonly string[];
  /** The SQL expression that Postgres evaluates if an INSERT omits the shard key. */
  readonly keyDefault?: string;
  /** True if a trigger fires once for a whole INSERT, UPDATE or DELETE, or sees all its rows. */
  readonly hasStatementTriggers?: boolean;
  readonly isReadable?: boolean;
  /** True for a view whose query runs with the privileges of the role. */
  readonly runsAsRole?: boolean;
}

export interface Policy {
  /** As in `pg_policy.polcmd`: SELECT, UPDATE, DELETE or all. */
  readonly command: 'r' | 'w' | 'd' | '*';
  readonly isPermissive: boolean;
  readonly condition: string;
}

export async function readCatalog(client: Client): Promise<Catalog> {
  const results = (await client.query(CATALOG)) as unknown as { readonly rows: { value: unknown }[] }[];
  const [searchPath, , catalog] = results.map(({ rows }) => rows[0]?.value);
  return { ...(catalog as Catalog), searchPath: searchPath as string[] };
}

/** Marks Strata's own queries in pg_stat_statements. */
export const OWN_QUERY = '/* strata shards */';

const FIRST_USER_OID = 16384;
/**
 * Selects a table's user-defined triggers. Strata's shard key triggers are normally marked `tgisinternal`, but not
 * while DDL enables or disables all triggers (database/guards.sql). They are therefore excluded by name as well.
 */
const USER_TRIGGERS = `pg_trigger WHERE tgrelid = c.oid AND NOT tgisinternal AND tgname !~ '^~?strata_guard_'`;
const IS_SMALL_SEQUENCE = `(seqmax < ${Number.MAX_SAFE_INTEGER} OR seqincrement < 0 OR seqcycle)`;

/** With a larger increment, a shard could use up its own range of a sequence's values. */
export const ID_INCREMENT_MAX = 100;

/** Selects the sequence of the column `a`, if the column's default is just the sequence's next value. */
const ID_SEQUENCE = `
  SELECT seqrelid::regclass::text FROM pg_sequence JOIN pg_class s ON s.oid = seqrelid AND s.relpersistence = 'p'
  WHERE NOT ${IS_SMALL_SEQUENCE} AND seqincrement <= ${ID_INCREMENT_MAX} AND seqrelid IN (
    SELECT objid FROM pg_depend
    WHERE refclassid = 'pg_class'::regclass AND refobjid = attrelid AND refobjsubid = attnum
      AND classid = 'pg_class'::regclass AND deptype = 'i'
    UNION ALL
    SELECT refobjid FROM pg_attrdef d JOIN pg_depend ON classid = 'pg_attrdef'::regclass AND objid = d.oid
    WHERE adrelid = attrelid AND adnum = attnum
      AND pg_get_expr(adbin, adrelid) = format('nextval(%L::regclass)', refobjid::regclass))`;

const routinesOf = (catalog: string, oids: string): string => `
  SELECT refobjid::int8 FROM pg_depend
  WHERE classid = '${catalog}'::regclass AND objid IN (${oids}) AND refclassid = 'pg_proc'::regclass`;

const IS_FILLED = `(${COLUMN.hasExpression} OR ${COLUMN.isIdentity})`;
const COLUMNS = columns(
  {
    ...pick(COLUMN, 'name', 'type'),
    builtInType: sql<string | null>(
      `CASE WHEN t.typnamespace = 'pg_catalog'::regnamespace AND ${COLUMN.isDeterministic} THEN t.typname END`,
    ),
    isNullable: COLUMN.canHoldNull,
    isGenerated: COLUMN.isGenerated,
    hasSequence: sql<boolean>(`${COLUMN.isIdentity} OR coalesce(${COLUMN.expression} LIKE 'nextval(%', false)`),
    idSequence: sql<string | null>(`CASE WHEN a.atttypid = 'int8'::regtype AND ${IS_FILLED} THEN (${ID_SEQUENCE}) END`),
    hasSmallSequence: sql<boolean>(`${IS_FILLED} AND EXISTS (
      SELECT FROM pg_sequence WHERE ${IS_SMALL_SEQUENCE} AND seqrelid = ANY (${COLUMN.sequences}::oid[]))`),
  },
  { where: not(RELATION.isBuiltIn) },
);

const UNIQUE_INDEXES = indexes(
  {
    name: INDEX.name,
    hasEqualNulls: sql<boolean>('i.indnullsnotdistinct'),
    columns: indexColumns(COLUMN.name, { where: `${INDEX_COLUMN.isDeterministic} AND ${INDEX_COLUMN.excludesEqual}` })
      .all,
  },
  { where: `NOT ${RELATION.isBuiltIn} AND ${INDEX.isConstraining}`, orderBy: INDEX.name },
);

const RELATIONS: Query<Relation> = relations(
  {
    ...pick(RELATION, 'oid', 'schema', 'name', 'kind'),
    isSystem: sql<boolean>(`${RELATION.isBuiltIn} OR c.relkind <> 'v' AND ${RELATION.isOfExtension}`),
    columns: COLUMNS.all,
    isUnlogged: RELATION.isUnlogged,
    isLargeSequence: sql<boolean>(
      `EXISTS (SELECT FROM pg_sequence WHERE seqrelid = c.oid AND NOT ${IS_SMALL_SEQUENCE})`,
    ),
    primaryKey: sql<string[]>(`CASE WHEN ${RELATION.isBuiltIn} THEN '{}' ELSE ${RELATION.primaryKey} END`),
    hasDeleteTriggers: sql<boolean>(`EXISTS (SELECT FROM ${USER_TRIGGERS} AND tgtype & 8 <> 0)`),
    parents: RELATION.parents,
    query: sql<string | null>(`CASE WHEN c.relkind = 'v' AND NOT ${RELATION.isBuiltIn} THEN pg_get_viewdef(c.oid) END`),
    policies: sql<string[]>(`ARRAY(
      SELECT e FROM pg_policy, unnest(ARRAY[pg_get_expr(polqual, c.oid), pg_get_expr(polwithcheck, c.oid)]) AS e
      WHERE polrelid = c.oid AND c.relrowsecurity AND e IS NOT NULL)`),
    hasRules: sql<boolean>(`EXISTS (SELECT FROM pg_rewrite WHERE ev_class = c.oid AND ev_type <> '1')`),
    writeRoutines: sql<number[]>(`ARRAY(
      SELECT tgfoid::int8 FROM ${USER_TRIGGERS}
      UNION ${routinesOf('pg_trigger', `SELECT oid FROM ${USER_TRIGGERS}`)}
      UNION ${routinesOf('pg_attrdef', 'SELECT oid FROM pg_attrdef WHERE adrelid = c.oid')}
      UNION ${routinesOf('pg_constraint', 'SELECT oid FROM pg_constraint WHERE conrelid = c.oid')})`),
    uniqueIndexes: UNIQUE_INDEXES.all,
    foreignKeys: foreignKeys(pick(CONSTRAINT, 'name', 'target', 'columns', 'targetColumns', 'cascades')).all,
  },
  {
    where: `c.relkind IN ('r', 'p', 'v', 'm', 'f', 'S') AND NOT ${RELATION.isTemporary}
      AND n.nspname <> 'strata_shards'`,
  },
);

const ROUTINES = `
  SELECT p.oid::int8, nspname AS schema, proname AS name, provolatile AS volatility,
    p.oid < ${FIRST_USER_OID} OR lanname IN ('c', 'internal') AS "isSystem",
    EXISTS (
      SELECT FROM pg_depend WHERE classid = 'pg_proc'::regclass AND objid = p.oid AND deptype = 'e') AS "isOfExtension"
  FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace JOIN pg_language l ON l.oid = prolang
  WHERE (provolatile <> 'i' OR p.oid >= ${FIRST_USER_OID} OR nspname <> 'pg_catalog') AND nspname <> 'strata_shards'`;

const IMPLICIT_ROUTINES = [
  routinesOf('pg_operator', 'SELECT oid FROM pg_operator'),
  routinesOf('pg_cast', 'SELECT oid FROM pg_cast'),
  routinesOf('pg_proc', 'SELECT aggfnoid::oid FROM pg_aggregate'),
  routinesOf('pg_constraint', 'SELECT oid FROM pg_constraint WHERE contypid <> 0'),
  routinesOf('pg_type', "SELECT oid FROM pg_type WHERE typtype = 'd'"),
].join(' UNION ');

/**
 * SQL expression that builds the catalog as JSON. The search path must be empty, so that Postgres qualifies all names
 * in views and policies.
 */
export const CATALOG_OBJECT = `json_build_object(
  'relations', ${RELATIONS.all}, 'routines', (SELECT json_agg(r) FROM (${ROUTINES}) r),
  'implicitRoutines', ARRAY(${IMPLICIT_ROUTINES}))`;

/**
 * The SQL statements that read the session's search path and the catalog for the shard planner. They run as one
 * implicit transaction.
 */
const CATALOG = `
  SELECT ${OWN_QUERY} pg_catalog.to_json(pg_catalog.current_schemas(true)) AS value;
  SELECT ${OWN_QUERY} pg_catalog.set_config('search_path', '', true), pg_catalog.set_config('jit', 'off', true);
  SELECT ${OWN_QUERY} ${CATALOG_OBJECT} AS value`;
