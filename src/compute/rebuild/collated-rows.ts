/**
 * Checks what stored rows owe to collations that have changed: their partitions, constraints, generated columns and
 * materialized views. The expressions can call a user's code, so they are parsed and run as their owner, and then
 * rolled back.
 */
import { type Client, DatabaseError, escapeLiteral } from 'pg';
import { listed } from '../../api/settings/upgrade-notes.ts';
import { StrataError } from '../../base/errors.ts';
import { FIRST_NORMAL_OID } from '../../postgres/relation.ts';
import { returnIfFound, runAsOwner } from './owner-checks.ts';

const INTEGRITY_VIOLATION_CLASS = '23';
/** invalid_object_definition, which Postgres reports for empty and overlapping bounds. */
const INVALID_BOUNDS = '42P17';

/** SQL condition: the stored expression `tree` has one of the collations in $1. */
export const hasCollation = (tree: string): string =>
  `EXISTS (SELECT FROM regexp_matches(${tree}, 'coll(?:id|Oid) (\\d+)', 'g') AS found WHERE found[1]::oid = ANY ($1))`;

/** SQL condition: the catalog row `row` depends on a function that is not built in, and may use any collation. */
const callsFunction = (row: string): string => `EXISTS (SELECT FROM pg_depend
  WHERE classid = ${row}.tableoid AND objid = ${row}.oid AND refclassid = 'pg_proc'::regclass)`;

/**
 * partcollation omits the collations of expressions, of the functions that they call, and of values inside rows, ranges
 * and jsonb. The key's columns are named k1, k2 and so on.
 */
const PARTITIONED = `
  SELECT partrelid::regclass::text AS name, relowner::regrole::text AS owner,
    CASE partstrat WHEN 'h' THEN 'HASH' WHEN 'l' THEN 'LIST' ELSE 'RANGE' END AS strategy,
    concat_ws(', ', key.columns, pg_get_expr(partexprs, partrelid)) AS sources, aliases, collated, classes,
    (SELECT coalesce(json_agg(json_build_object('bound', pg_get_expr(relpartbound, child.oid), 'leaves', ARRAY(
        SELECT relid::text FROM pg_partition_tree(child.oid) JOIN pg_class AS leaf ON leaf.oid = relid
        WHERE leaf.relkind = 'r'))
      ORDER BY child.oid), '[]')
      FROM pg_inherits JOIN pg_class AS child ON child.oid = inhrelid WHERE inhparent = partrelid) AS partitions
  FROM pg_partitioned_table JOIN pg_class AS c ON c.oid = partrelid, LATERAL (
    SELECT string_agg(quote_ident(attname), ', ' ORDER BY n) AS columns,
      string_agg('k' || n, ', ' ORDER BY number = 0, n) AS aliases,
      string_agg(concat('k', n, ' COLLATE ' || nullif(coll, 0)::regcollation::text, ' AS k', n), ', ' ORDER BY n)
        AS collated,
      string_agg(format('k%s %s.%I', n, opcnamespace::regnamespace, opcname), ', ' ORDER BY n) AS classes,
      bool_or(opcintype = ANY ('{record,anyarray,anyrange,anymultirange,jsonb}'::regtype[])) AS nests
    FROM unnest(partattrs::int2[], partcollation::oid[], partclass::oid[]) WITH ORDINALITY AS k(number, coll, class, n)
      JOIN pg_opclass AS o ON o.oid = class LEFT JOIN pg_attribute ON attrelid = partrelid AND attnum = number) AS key
  WHERE relpersistence <> 't' AND (partcollation::oid[] && $1::oid[] OR nests OR ${hasCollation('partexprs::text')}
    OR ${callsFunction('c')})
  ORDER BY 1`;

/**
 * A foreign key is affected only if equality depends on the collation: a nondeterministic one, or a type like citext.
 * Postgres validates a key to a partitioned table as a whole, and not through its copies for the referenced partitions.
 */
const CONSTRAINTS = `
  SELECT * FROM (
    SELECT k.oid, quote_ident(conname) AS name, CASE contypid WHEN 0 THEN 'table' ELSE 'domain' END AS kind,
      coalesce(c.oid::regclass::text, contypid::regtype::text) AS parent, connamespace::regnamespace::text AS schema,
      coalesce(relowner, typowner)::regrole::text AS owner, ${callsFunction('k')} AS "callsFunction",
      ${hasCollation('conbin::text')} OR EXISTS (
        SELECT FROM pg_attribute JOIN pg_collation AS used ON used.oid = attcollation
        WHERE contype = 'f' AND attrelid = confrelid AND attnum = ANY (confkey) AND attcollation = ANY ($1)
          AND (NOT collisdeterministic OR atttypid >= ${FIRST_NORMAL_OID})) AS "isCollated",
      ARRAY(SELECT oid::regclass::text FROM pg_class WHERE oid IN (conrelid, confrelid)) AS tables
    FROM pg_constraint AS k LEFT JOIN pg_class AS c ON c.oid = conrelid LEFT JOIN pg_type AS t ON t.oid = contypid
    WHERE contype IN ('c', 'f') AND convalidated AND coalesce(c.oid, contypid) >= ${FIRST_NORMAL_OID}
      AND (contypid <> 0 OR relkind = 'r' AND relpersistence <> 't')
      AND NOT EXISTS (SELECT FROM pg_constraint WHERE oid = k.conparentid AND conrelid = k.conrelid)) AS found
  WHERE "isCollated" OR "callsFunction" ORDER BY parent, name`;

const GENERATED = `
  SELECT c.oid::regclass::text AS name, relowner::regrole::text AS owner, quote_ident(attname) AS column,
    format('(%s)::%s', pg_get_expr(adbin, adrelid), format_type(atttypid, atttypmod)) AS expression
  FROM pg_attrdef AS d JOIN pg_class AS c ON c.oid = adrelid JOIN pg_attribute ON attrelid = adrelid AND attnum = adnum
  WHERE attgenerated = 's' AND relkind = 'r' AND relpersistence <> 't'
    AND (${hasCollation('adbin::text')} OR ${callsFunction('d')}) ORDER BY 1, 4`;

const MATERIALIZED_VIEWS = `
  SELECT c.oid::regclass::text AS name FROM pg_rewrite AS r JOIN pg_class AS c ON c.oid = ev_class
  WHERE relkind = 'm' AND relispopulated AND (${hasCollation('ev_action::text')} OR ${callsFunction('r')}) ORDER BY 1`;

interface Partitioned {
  readonly name: string;
  readonly owner: string;
  readonly strategy: string;
  /** The key's columns, and then its expressions. `aliases` has their names in the same order. */
  readonly sources: string;
  readonly aliases: string;
  readonly collated: string;
  readonly classes: string;
  readonly partitions: readonly { readonly bound: string; readonly leaves: readonly string[] }[];
}

interface Constraint {
  readonly oid: number;
  readonly name: string;
  readonly kind: 'table' | 'domain';
  /** The table or domain, and then its schema and owner. */
  readonly parent: string;
  readonly schema: string;
  readonly owner: string;
  /** False if only a function can have a changed collation. A violation may then have another cause. */
  readonly isCollated: boolean;
  readonly tables: readonly string[];
}

interface GeneratedColumn {
  readonly name: string;
  readonly owner: string;
  readonly column: string;
  readonly expression: string;
}

/**
 * Throws if a row is invalid under the `changed` collations. Returns notes on constraints that could not be judged, and
 * on derived values, which can be computed again only on the new build.
 */
export async function checkCollatedRows(client: Client, database: string, changed: string[]): Promise<string[]> {
  if (changed.length === 0) return [];
  await checkPartitions(client, database, changed);
  const notes = await checkConstraints(client, database, changed);
  notes.push(...(await findStaleColumns(client, database, changed)));
  const views = (await client.query<{ name: string }>(MATERIALIZED_VIEWS, [changed])).rows.map(({ name }) => name);
  if (views.length > 0) {
    notes.push(`materialized views in database ${database} may use a changed collation: refresh ${listed(views)}`);
  }
  return notes;
}

async function checkPartitions(client: Client, database: string, changed: string[]): Promise<void> {
  for (const table of (await client.query<Partitioned>(PARTITIONED, [changed])).rows) {
    const leaves = table.partitions.flatMap((partition) => partition.leaves);
    const found = await runAsOwner(client, table.owner, leaves, findMisplaced(table));
    if (found === null) continue;
    if (found instanceof DatabaseError && found.code !== INVALID_BOUNDS) {
      throw new StrataError(
        'conflict',
        `could not check the partitions of table ${table.name} in database ${database} (${found.message}): ` +
          'make sure that its owner can compute its partition key, and try again',
      );
    }
    const problem =
      found instanceof DatabaseError
        ? `has partitions that fail their check with the collations of the new build (${found.message})`
        : `has rows in ${found} that belong in another partition with the collations of the new build`;
    throw new StrataError(
      'conflict',
      `table ${table.name} in database ${database} ${problem}: copy its rows to a table without partitions, drop it, ` +
        'try again, and then partition the rows again',
    );
  }
}

/** Marks each constraint as not validated, and has Postgres validate it. */
async function checkConstraints(client: Client, database: string, changed: string[]): Promise<string[]> {
  const notes: string[] = [];
  for (const constraint of (await client.query<Constraint>(CONSTRAINTS, [changed])).rows) {
    const { oid, name, kind, parent, schema, owner, tables } = constraint;
    const setup = `UPDATE pg_constraint SET convalidated = false WHERE oid = ${oid};
      GRANT USAGE ON SCHEMA ${schema} TO ${owner};`;
    const validate = `EXECUTE ${escapeLiteral(`ALTER ${kind} ${parent} VALIDATE CONSTRAINT ${name}`)};`;
    const error = await runAsOwner(client, owner, tables, [validate], setup);
    if (!(error instanceof DatabaseError)) continue;
    const subject = `constraint ${name} of ${kind} ${parent} in database ${database}`;
    if (constraint.isCollated && error.code?.startsWith(INTEGRITY_VIOLATION_CLASS)) {
      throw new StrataError(
        'conflict',
        `${subject} is violated with the collations of the new build: correct the rows or drop it, and try again`,
      );
    }
    notes.push(`could not validate ${subject} (${error.message}): check its rows`);
  }
  return notes;
}

async function findStaleColumns(client: Client, database: string, changed: string[]): Promise<string[]> {
  const notes: string[] = [];
  for (const generated of (await client.query<GeneratedColumn>(GENERATED, [changed])).rows) {
    const { name, owner, column, expression } = generated;
    // Compare the bytes, because a type may lack equality or ignore the difference.
    const stale = `SELECT true FROM ONLY ${name} WHERE record_image_ne(ROW(${column}), ROW(${expression})) LIMIT 1`;
    const found = await runAsOwner(client, owner, [name], [returnIfFound(escapeLiteral(stale), name)]);
    if (found === null) continue;
    const problem = found instanceof DatabaseError ? `could not be checked (${found.message})` : 'has outdated values';
    notes.push(
      `generated column ${column} of table ${name} in database ${database} ${problem}: ` +
        `run UPDATE ${name} SET ${column} = DEFAULT`,
    );
  }
  return notes;
}

/**
 * Repeats the bounds on an empty table of the key's values, so that Postgres rejects those that are now empty or
 * overlap. The rows are tested against that table's constraints, because the text of a real partition's constraint
 * omits a COLLATE clause of the key.
 */
function findMisplaced({ name, strategy, sources, aliases, collated, classes, partitions }: Partitioned): string[] {
  const keysOf = (table: string) => `SELECT ${collated} FROM (SELECT ${sources} FROM ONLY ${table}) AS s(${aliases})`;
  const first = partitions.flatMap(({ leaves }) => leaves)[0] ?? name;
  const setup = [
    `CREATE TEMP TABLE strata_keys AS ${keysOf(first)} WITH NO DATA`,
    `CREATE TEMP TABLE strata_bounds (LIKE pg_temp.strata_keys) PARTITION BY ${strategy} (${classes})`,
    ...partitions.map(({ bound }, n) => `CREATE TEMP TABLE strata_${n} PARTITION OF pg_temp.strata_bounds ${bound}`),
  ];
  return [
    ...setup.map((statement) => `EXECUTE ${escapeLiteral(statement)};`),
    ...partitions.flatMap(({ leaves }, n) =>
      leaves.map((leaf) => {
        const select = escapeLiteral(`SELECT true FROM (${keysOf(leaf)}) AS keys WHERE NOT (`);
        const constraint = `coalesce(pg_get_partition_constraintdef('pg_temp.strata_${n}'::regclass), 'true')`;
        return returnIfFound(`${select} || ${constraint} || ') LIMIT 1'`, leaf);
      }),
    ),
  ];
}
