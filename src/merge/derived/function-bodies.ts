/**
 * Finds the functions whose bodies may use a name. Postgres records no dependencies for a body that is a string, and
 * resolves its names only when it runs. So the text is searched, including its string constants and comments.
 *
 * A false match costs a rebuild, and a missed one leaves wrong data. So a name without a schema matches in every
 * schema. And a body whose text cannot show what it uses is opaque: it counts as a user of everything.
 */
import type { Client } from 'pg';

export interface Name {
  readonly kind: 'function' | 'operator' | 'relation' | 'type' | 'collation';
  readonly schema: string;
  readonly name: string;
}

export interface StringBody {
  readonly oid: number;
  readonly schema: string;
  readonly name: string;
  readonly body: string;
}

/**
 * Builds a query for the function bodies that match `condition`. An extension's functions are skipped, because they use
 * only its own objects.
 */
const bodiesWhere = (condition: string): string => `SELECT p.oid, proname AS name, prosrc AS body,
    (SELECT nspname FROM pg_namespace WHERE oid = pronamespace) AS schema
  FROM pg_proc p WHERE p.oid >= 16384 AND CASE WHEN EXISTS (SELECT FROM pg_depend
    WHERE classid = 'pg_proc'::regclass AND objid = p.oid AND deptype = 'e' OFFSET 0) THEN false ELSE ${condition} END
  ORDER BY p.oid`;

/** Selects the function bodies that match one of the lower-case patterns in `$1`. */
const BODIES = bodiesWhere('prosqlbody IS NULL AND lower(prosrc) LIKE ANY ($1)');

/**
 * Returns a SQL condition that a function's body calls one of the functions that `condition` selects. It searches the
 * body itself, because pg_depend does not record calls of built-in functions.
 */
const calls = (condition: string): string => String.raw`CASE WHEN prosqlbody IS NULL
  THEN prosrc ~* (SELECT '\m(' || string_agg(DISTINCT proname, '|') || ')"?\s*\(' FROM pg_proc
    WHERE proname ~ '^\w+$' AND ${condition})
  ELSE prosqlbody::text ~ (SELECT ':funcid (' || string_agg(oid::text, '|') || ') ' FROM pg_proc WHERE ${condition})
  END`;

/**
 * SQL condition that matches the built-in and extension functions which might execute a query passed as an argument.
 * Such a function cannot be immutable or parallel safe, so the condition matches all that are neither.
 */
const MAY_RUN_QUERY = `proparallel <> 's' AND provolatile <> 'i' AND (oid < 16384 OR oid = ANY (ARRAY(
  SELECT objid FROM pg_depend WHERE classid = 'pg_proc'::regclass AND refclassid = 'pg_extension'::regclass
    AND refobjid = ANY (ARRAY(SELECT oid FROM pg_extension)))))`;
/**
 * Matches constructs that hide which objects a function body uses: dynamic SQL, catalog reads, names passed as values,
 * and names with escapes.
 */
const FINDS_NAMES =
  String.raw`\m(execute|information_schema|pg_(?!catalog\M)\w+|(to_)?reg(class|type|proc|procedure))\M` + '|u&"';

/**
 * Selects the function bodies whose text does not show which objects they use. Trigger functions are skipped, because
 * no expression calls one.
 */
const OPAQUE_BODIES = bodiesWhere(`prorettype NOT IN ('trigger'::regtype, 'event_trigger'::regtype)
  AND NOT ($1 AND provolatile = 'v') AND (
  prolang NOT IN (SELECT oid FROM pg_language WHERE lanname IN ('sql', 'plpgsql', 'c', 'internal'))
    OR prosrc ~* '${FINDS_NAMES}' OR ${calls(MAY_RUN_QUERY)})`);

const LABEL_READERS = bodiesWhere(calls(`proname IN ('enum_first', 'enum_last', 'enum_range')`));

const COMMENT = String.raw`--.*\n|/\*(?:[^*]|\*(?!/))*\*/`;
/**
 * Matches the text that precedes a table name in a query. This avoids matching variables, which often have the name of
 * a table.
 */
const BEFORE_TABLE = String.raw`(?:\b(?:from|join|only|table)|\bfrom\b[^;]*,)(?:[\s(]|${COMMENT})*`;
const NAME_START = String.raw`(?:(?=")|(?<![\w"]))`;
const CALL = String.raw`(?:\s|${COMMENT})*\(`;

/** Returns the function bodies that contain one of the words, ignoring case. */
export async function readBodies(client: Client, words: readonly string[]): Promise<StringBody[]> {
  if (words.length === 0) return [];
  const patterns = words.map((word) => {
    const lowerCase = word.replaceAll(/[A-Z]/g, (letter) => letter.toLowerCase());
    return `%${lowerCase.replaceAll(/["\\]/g, '%')}%`;
  });
  return (await client.query<StringBody>(BODIES, [[...new Set(patterns)]])).rows;
}

/** The function bodies that can use an object without spelling its name, for example through dynamic SQL. */
export async function readOpaqueBodies(client: Client, skipsVolatile: boolean): Promise<StringBody[]> {
  return (await client.query<StringBody>(OPAQUE_BODIES, [skipsVolatile])).rows;
}

/** Returns the function bodies whose result can change when an enum gets a new label. */
export async function readLabelReaders(client: Client): Promise<StringBody[]> {
  return (await client.query<StringBody>(LABEL_READERS)).rows;
}

export function bodiesUsing(bodies: readonly StringBody[], { kind, schema, name }: Name): StringBody[] {
  if (kind === 'operator') return bodies.filter(({ body }) => body.includes(name));
  const qualified = String.raw`${NAME_START}(?:${identifier(schema)}\s*\.\s*|(?<!\.))${identifier(name)}(?!\w)`;
  const inContext = `${kind === 'relation' ? BEFORE_TABLE : ''}${qualified}${kind === 'function' ? CALL : ''}`;
  // Postgres accepts `row.f` as a call of `f(row)`, so that form also counts as a use of the function.
  const asAttribute = String.raw`|\.\s*${identifier(name)}(?![\w"]|${CALL})`;
  const pattern = new RegExp(inContext + (kind === 'function' ? asAttribute : ''), 'i');
  return bodies.filter(({ body }) => pattern.test(body));
}

function identifier(name: string): string {
  return `"?${name.replaceAll('"', '""').replaceAll(/[\\^$.*+?()[\]{}|]/g, '\\$&')}"?`;
}
