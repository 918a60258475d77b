/**
 * Dumps the definitions and rows of the schemas `s1`, `s2`, … of a database as text. The merge tests use it as their
 * oracle.
 */
import type { Client } from 'pg';

const OF = `JOIN pg_namespace n ON nspname ~ '^s\\d' AND n.oid =`;
const TABLES = `SELECT nspname, relname, c.oid::regclass::text FROM pg_class c ${OF} relnamespace WHERE relkind = 'r'`;
const grants = (acl: string): string =>
  `(SELECT string_agg(grantee::regrole || privilege_type, ' ' ORDER BY grantee, privilege_type) ` +
  `FROM aclexplode(${acl}))`;
/**
 * SQL for a table's effective replica identity. REPLICA IDENTITY USING INDEX counts as NOTHING if the index was
 * dropped, because the Postgres manual says that it behaves that way.
 */
const REPLICA_IDENTITY = `CASE WHEN relreplident = 'i' AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid
  AND indisreplident)
  THEN 'n' ELSE relreplident END`;
const DEFINITIONS = [
  `concat_ws(' ', relname, relkind, reloptions, ${REPLICA_IDENTITY}, relrowsecurity, pg_get_expr(relpartbound, c.oid),
      obj_description(c.oid, 'pg_class'),
      ${grants(`COALESCE(relacl, acldefault('r', relowner))`)}, (SELECT string_agg(inhparent::regclass::text, ' ')
        FROM pg_inherits WHERE inhrelid = c.oid))
    FROM pg_class c ${OF} relnamespace WHERE relkind IN ('r', 'p', 'v', 'm')`,
  `concat_ws(' ', relname || '.' || attname, format_type(atttypid, atttypmod), attnotnull, pg_get_expr(adbin, adrelid),
      col_description(c.oid, attnum),
      attidentity, attgenerated, attcollation::regcollation, attstattarget, ${grants('attacl')})
    FROM pg_attribute JOIN pg_class c ON c.oid = attrelid ${OF} relnamespace LEFT JOIN pg_attrdef ON adrelid = attrelid
      AND adnum = attnum
    WHERE attnum > 0 AND NOT attisdropped AND relkind IN ('r', 'p', 'v')`,
  `concat_ws(' ', conrelid::regclass, conname, pg_get_constraintdef(k.oid), obj_description(k.oid, ` +
    `'pg_constraint')) FROM pg_constraint k ${OF} connamespace WHERE conparentid = 0 AND conislocal`,
  `concat_ws(' ', pg_get_indexdef(c.oid), indisvalid, indisclustered, indisreplident, obj_description(c.oid, ` +
    `'pg_class')) FROM pg_class c JOIN pg_index ON indexrelid = c.oid ${OF} relnamespace WHERE NOT relispartition`,
  `relname || pg_get_viewdef(c.oid) FROM pg_class c ${OF} relnamespace WHERE relkind IN ('v', 'm')`,
  'pg_get_triggerdef(g.oid) || tgenabled::text FROM pg_trigger g JOIN pg_class c ' +
    `ON c.oid = tgrelid ${OF} relnamespace WHERE NOT tgisinternal`,
  `concat_ws(' ', relname, polname, pg_get_expr(polqual, polrelid)) FROM pg_policy JOIN pg_class c ` +
    `ON c.oid = polrelid ${OF} relnamespace`,
  `concat(pg_get_functiondef(p.oid), obj_description(p.oid, 'pg_proc'), ` +
    `${grants(`COALESCE(proacl, acldefault('f', proowner))`)}) FROM pg_proc p ${OF} pronamespace`,
  `concat_ws(' ', typname, format_type(NULLIF(typbasetype, 0), typtypmod), typnotnull, pg_get_expr(typdefaultbin, 0),
      typowner::regrole,
      obj_description(t.oid, 'pg_type'), ${grants(`COALESCE(typacl, acldefault('T', typowner))`)},
        (SELECT string_agg(enumlabel, ' ' ORDER BY enumsortorder) FROM pg_enum WHERE enumtypid = t.oid))
    FROM pg_type t ${OF} typnamespace WHERE typtype IN ('e', 'd')`,
  `concat_ws(' ', relname, seqmax, seqstart, seqincrement, 'at', pg_sequence_last_value(c.oid),
      (SELECT pg_describe_object(refclassid, refobjid, refobjsubid) FROM pg_depend WHERE classid = 'pg_class'::regclass
        AND objid = c.oid AND refobjsubid > 0))
    FROM pg_sequence JOIN pg_class c ON c.oid = seqrelid ${OF} relnamespace`,
].map((each) => `SELECT nspname::text, ${each}`);

/** Returns every definition and every row of each schema, sorted. */
export async function contentsOf(client: Client): Promise<Map<string, string[]>> {
  const read = async (text: string) => (await client.query<string[]>({ text, rowMode: 'array' })).rows;
  // Convert the rows to json rather than jsonb, because json keeps each value's text form. With jsonb, some different
  // values would compare as equal.
  const rows = (await read(TABLES)).map(
    ([schema, name, sql]) =>
      `SELECT '${schema}', '${name} ' || (SELECT json_object_agg(key, value ORDER BY key) ` +
      `FROM json_each(to_json(all_cells)))::text FROM ONLY ${sql} AS all_cells`,
  );
  const bySchema = Map.groupBy(await read([...DEFINITIONS, ...rows].join(' UNION ALL ')), ([schema]) => schema!);
  return new Map(Array.from(bySchema, ([schema, lines]) => [schema, lines.map(([, line]) => line!).sort()]));
}

/** Describes the lines that differ, or returns undefined if the lists are equal. */
export function differenceOf(actual: readonly string[] = [], expected: readonly string[] = []): string | undefined {
  if (actual.join('\n') === expected.join('\n')) return undefined;
  const only = (lines: readonly string[], others: readonly string[]) =>
    lines.filter((line) => !others.includes(line)).join('\n');
  return `has\n${only(actual, expected)}\nand lacks\n${only(expected, actual)}`;
}

const BTREES = `SELECT c.oid, c.oid::regclass::text AS name FROM pg_class c
  JOIN pg_index ON indexrelid = c.oid JOIN pg_namespace n ON n.oid = relnamespace
  WHERE nspname ~ '^(s\\d|public$)' AND relkind = 'i' AND indisvalid
    AND relam = (SELECT oid FROM pg_am WHERE amname = 'btree')`;

/** Runs amcheck on the indexes of the test schemas and `public`, and returns its findings, including missing rows. */
export async function corruptIndexesOf(client: Client): Promise<string[]> {
  const found: string[] = [];
  await client.query(
    `BEGIN; CREATE EXTENSION IF NOT EXISTS amcheck SCHEMA public;
     SET LOCAL maintenance_work_mem = 1024; SAVEPOINT checked`,
  );
  for (const { oid, name } of (await client.query<{ oid: number; name: string }>(BTREES)).rows) {
    await client.query(`SELECT public.bt_index_check(${oid}::regclass, true)`).catch(async (error: Error) => {
      found.push(`${name}: ${error.message}`);
      await client.query('ROLLBACK TO checked');
    });
  }
  await client.query('ROLLBACK');
  return found;
}
