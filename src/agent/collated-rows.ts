/**
 * Checks that rows still satisfy their partition bounds and CHECK constraints after collations have changed. These
 * expressions can call a user's code, so they are parsed and run as the table's owner, and then rolled back.
 */
import { type Client, DatabaseError, escapeIdentifier, escapeLiteral } from 'pg';
import { StrataError } from '../base/errors.ts';
import { FIRST_NORMAL_OID } from '../postgres/relation.ts';

/** SQL condition: the stored expression `tree` has one of the collations in $1. */
export const hasCollation = (tree: string): string =>
  `EXISTS (SELECT FROM regexp_matches(${tree}, 'coll(?:id|Oid) (\\d+)', 'g') AS found WHERE found[1]::oid = ANY ($1))`;

/**
 * partcollation omits the collations of expressions, of the functions that they call, and of values inside rows, ranges
 * and jsonb. The key's columns are named k1, k2 and so on.
 */
const PARTITIONED = `
  SELECT partrelid::regclass::text AS name, relowner::regrole::text AS owner,
    CASE partstrat WHEN 'h' THEN 'HASH' WHEN 'l' THEN 'LIST' ELSE 'RANGE' END AS strategy,
    concat_ws(', ', key.columns, pg_get_expr(partexprs, partrelid)) AS sources, aliases, collated, classes,
    (SELECT coalesce(json_agg(json_build_object('bound', pg_get_expr(relpartbound, child.oid), 'leaves', ARRAY(
        SELECT json_build_object('name', relid::text, 'schema', leaf.relnamespace::regnamespace::text)
        FROM pg_partition_tree(child.oid) JOIN pg_class AS leaf ON leaf.oid = relid WHERE leaf.relkind = 'r'))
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
    OR EXISTS (SELECT FROM pg_depend WHERE classid = c.tableoid AND objid = c.oid AND refclassid = 'pg_proc'::regclass))
  ORDER BY 1`;

const CHECKS = `
  SELECT conrelid::regclass::text AS name, relnamespace::regnamespace::text AS schema, relowner::regrole::text AS owner,
    quote_ident(conname) AS constraint, pg_get_expr(conbin, conrelid) AS expression
  FROM pg_constraint JOIN pg_class AS c ON c.oid = conrelid
  WHERE contype = 'c' AND convalidated AND relkind = 'r' AND relpersistence = 'p' AND conrelid >= ${FIRST_NORMAL_OID}
    AND ${hasCollation('conbin::text')} ORDER BY 1, 4`;

interface Table {
  readonly name: string;
  readonly schema: string;
}

interface Partitioned {
  readonly name: string;
  readonly owner: string;
  readonly strategy: string;
  /** The key's columns, and then its expressions. `aliases` has their names in the same order. */
  readonly sources: string;
  readonly aliases: string;
  readonly collated: string;
  readonly classes: string;
  readonly partitions: readonly { readonly bound: string; readonly leaves: readonly Table[] }[];
}

interface Check extends Table {
  readonly owner: string;
  readonly constraint: string;
  readonly expression: string;
}

/** Throws if a row is invalid under the `changed` collations. Returns notes on constraints that could not be run. */
export async function checkCollatedRows(client: Client, database: string, changed: string[]): Promise<string[]> {
  if (changed.length === 0) return [];
  for (const table of (await client.query<Partitioned>(PARTITIONED, [changed])).rows) {
    const leaves = table.partitions.flatMap((partition) => partition.leaves);
    const found = await runAsOwner(client, database, table.owner, leaves, findMisplaced(table));
    if (found === null) continue;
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
  const notes: string[] = [];
  for (const check of (await client.query<Check>(CHECKS, [changed])).rows) {
    const violating = escapeLiteral(`SELECT true FROM ONLY ${check.name} WHERE NOT (${check.expression}) LIMIT 1`);
    const found = await runAsOwner(client, database, check.owner, [check], [returnIfFound(violating, check.name)]);
    const subject = `constraint ${check.constraint} of table ${check.name} in database ${database}`;
    if (found instanceof DatabaseError) notes.push(`could not validate ${subject} (${found.message}): check its rows`);
    else if (found !== null) {
      throw new StrataError(
        'conflict',
        `${subject} is violated with the collations of the new build: correct the rows or drop it, and try again`,
      );
    }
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
  const first = partitions.flatMap(({ leaves }) => leaves)[0]?.name ?? name;
  const setup = [
    `CREATE TEMP TABLE strata_keys AS ${keysOf(first)} WITH NO DATA`,
    `CREATE TEMP TABLE strata_bounds (LIKE pg_temp.strata_keys) PARTITION BY ${strategy} (${classes})`,
    ...partitions.map(({ bound }, n) => `CREATE TEMP TABLE strata_${n} PARTITION OF pg_temp.strata_bounds ${bound}`),
  ];
  return [
    ...setup.map((statement) => `EXECUTE ${escapeLiteral(statement)};`),
    ...partitions.flatMap(({ leaves }, n) =>
      leaves.map((leaf) => {
        const select = escapeLiteral(`SELECT true FROM (${keysOf(leaf.name)}) AS keys WHERE NOT (`);
        const constraint = `coalesce(pg_get_partition_constraintdef('pg_temp.strata_${n}'::regclass), 'true')`;
        return returnIfFound(`${select} || ${constraint} || ') LIMIT 1'`, leaf.name);
      }),
    ),
  ];
}

function returnIfFound(query: string, table: string): string {
  return `EXECUTE ${query} INTO has_row; IF has_row THEN RETURN ${escapeLiteral(table)}; END IF;`;
}

/**
 * Runs PL/pgSQL statements as `owner`, who sees all rows of `tables`. Unlike SET ROLE, a SECURITY DEFINER function
 * cannot return to the superuser. The owner can alter that function, so only the rollback may follow its call.
 */
async function runAsOwner(
  client: Client,
  database: string,
  owner: string,
  tables: readonly Table[],
  statements: readonly string[],
): Promise<string | DatabaseError | null> {
  const body = `DECLARE has_row boolean; BEGIN ${statements.join('\n')} RETURN NULL; END`;
  const readable = tables.map(
    ({ name, schema }) => `GRANT USAGE ON SCHEMA ${schema} TO ${owner}; GRANT SELECT ON ${name} TO ${owner};
      ALTER TABLE ONLY ${name} DISABLE ROW LEVEL SECURITY;`,
  );
  try {
    await client.query(`BEGIN; SET LOCAL constraint_exclusion = off; UPDATE pg_event_trigger SET evtenabled = 'D';
      GRANT TEMPORARY ON DATABASE ${escapeIdentifier(database)} TO ${owner}; ${readable.join('\n')}
      CREATE FUNCTION pg_temp.strata_check() RETURNS text LANGUAGE plpgsql SECURITY DEFINER AS ${escapeLiteral(body)};
      ALTER FUNCTION pg_temp.strata_check() OWNER TO ${owner}`);
    return (await client.query<{ found: string | null }>('SELECT pg_temp.strata_check() AS found')).rows[0]!.found;
  } catch (error) {
    if (error instanceof DatabaseError) return error;
    throw error;
  } finally {
    await client.query('ROLLBACK');
  }
}
