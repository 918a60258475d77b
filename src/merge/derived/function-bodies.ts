/**
 * Finds the functions whose bodies may use a name. Postgres records no dependencies for a body that is a string, and
 * resolves its names only when it runs. So the text is searched, including its string constants and comments.
 *
 * A false match costs a rebuild, and a missed one leaves wrong data. So a name without a schema matches in every
 * schema.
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

/** An extension's functions use only its own objects. `$1`: patterns in lower case. */
const BODIES = `SELECT p.oid, proname AS name, prosrc AS body,
    (SELECT nspname FROM pg_namespace WHERE oid = pronamespace) AS schema
  FROM pg_proc p WHERE p.oid >= 16384 AND prosqlbody IS NULL AND lower(prosrc) LIKE ANY ($1)
    AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_proc'::regclass AND objid = p.oid
      AND deptype = 'e' OFFSET 0)
  ORDER BY p.oid`;

const COMMENT = String.raw`--.*\n|/\*(?:[^*]|\*(?!/))*\*/`;
/** What precedes a table in a query. A variable often has the name of a table. */
const BEFORE_TABLE = String.raw`(?:\b(?:from|join|only|table)|\bfrom\b[^;]*,)(?:[\s(]|${COMMENT})*`;
const NAME_START = String.raw`(?:(?=")|(?<![\w"]))`;
const CALL = String.raw`(?:\s|${COMMENT})*\(`;

/** The bodies that contain one of the words, in any case. */
export async function readBodies(client: Client, words: readonly string[]): Promise<StringBody[]> {
  if (words.length === 0) return [];
  const patterns = words.map((word) => {
    const lowerCase = word.replaceAll(/[A-Z]/g, (letter) => letter.toLowerCase());
    return `%${lowerCase.replaceAll(/["\\]/g, '%')}%`;
  });
  return (await client.query<StringBody>(BODIES, [[...new Set(patterns)]])).rows;
}

/** The bodies that run dynamic SQL, which can call a function without spelling its name. */
export async function readDynamicBodies(client: Client): Promise<StringBody[]> {
  return (await readBodies(client, ['execute'])).filter(({ body }) => /\bexecute\b/i.test(body));
}

export function bodiesUsing(bodies: readonly StringBody[], { kind, schema, name }: Name): StringBody[] {
  if (kind === 'operator') return bodies.filter(({ body }) => body.includes(name));
  const qualified = String.raw`${NAME_START}(?:${identifier(schema)}\s*\.\s*|(?<!\.))${identifier(name)}(?!\w)`;
  const inContext = `${kind === 'relation' ? BEFORE_TABLE : ''}${qualified}${kind === 'function' ? CALL : ''}`;
  const pattern = new RegExp(inContext, 'i');
  return bodies.filter(({ body }) => pattern.test(body));
}

function identifier(name: string): string {
  return `"?${name.replaceAll('"', '""').replaceAll(/[\\^$.*+?()[\]{}|]/g, '\\$&')}"?`;
}
