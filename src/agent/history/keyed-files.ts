/**
 * Describes how a key would be stored in a table's files, so that the pageserver can search for the deletion of a row
 * that no longer exists. Postgres parses the values, and the stored bytes follow from their binary format.
 */
import type { Client } from 'pg';
import type { KeyedFile, ValuePattern } from '../../api/history/commits.ts';
import { type Column, readCells, type Table } from '../../merge/core/tables.ts';
import { bareTypeOf } from '../../postgres/catalog/relations.ts';

export type KeyColumn = Pick<Column, 'name' | 'number' | 'bareType'>;

interface Attribute {
  readonly relfilenode: number;
  readonly name: string;
  readonly length: number;
  readonly alignment: number;
  /** The transaction that has last defined a unique index on the key. */
  readonly indexXid: string | null;
}

const ATTRIBUTES = `SELECT pg_relation_filenode(c.oid) AS relfilenode, attname AS name, attlen AS length,
    CASE attalign WHEN 'c' THEN 1 WHEN 's' THEN 2 WHEN 'i' THEN 4 ELSE 8 END AS alignment,
    (SELECT i.xmin FROM pg_index i WHERE indrelid = c.oid AND indisvalid AND indisunique
      AND indkey::int2[] @> ARRAY(SELECT attnum FROM pg_attribute WHERE attrelid = c.oid AND attname = ANY ($2))
      ORDER BY indexrelid LIMIT 1) AS "indexXid"
  FROM pg_class c JOIN pg_attribute ON attrelid = c.oid
  WHERE c.relfilenode = ANY ($1::oid[]) AND attnum > 0 ORDER BY attnum`;
const TYPE = `SELECT typname, CASE typtype WHEN 'e' THEN t.oid END, coalesce(collisdeterministic, true)
  FROM pg_attribute a JOIN pg_type t ON t.oid = (${bareTypeOf('a.atttypid')})::regtype
    LEFT JOIN pg_collation k ON k.oid = attcollation
  WHERE attrelid = $1 AND attnum = $2
    AND (typnamespace = 'pg_catalog'::regnamespace OR typtype = 'e' OR typname = 'citext')`;

/** The send functions of the types that are stored as one little-endian number. */
const NUMBERS: Readonly<Record<string, string>> = {
  ...{ bool: 'boolsend', int2: 'int2send', int4: 'int4send', int8: 'int8send', oid: 'oidsend' },
  ...{ date: 'date_send', time: 'time_send', timestamp: 'timestamp_send', timestamptz: 'timestamptz_send' },
};
/** Those of the types that are stored as they are sent. */
const BYTES: Readonly<Record<string, string>> = { uuid: 'uuid_send', bytea: 'byteasend', macaddr: 'macaddr_send' };
const TEXTS: Readonly<Record<string, ValuePattern['kind']>> = {
  ...{ text: 'exact', varchar: 'exact', bpchar: 'padded', citext: 'caseless' },
} as const;
/** The number of digits, the weight, the sign and the scale precede the digits of a sent `numeric`. */
const NUMERIC_DIGITS_AT = 8;

export async function keyedFiles(
  client: Client,
  table: Table,
  childFiles: readonly number[],
  key: readonly KeyColumn[],
  values: readonly string[],
): Promise<KeyedFile[]> {
  const patterns = new Map<string, ValuePattern | undefined>();
  for (const [i, column] of key.entries())
    patterns.set(column.name, await patternOf(client, table, column, values[i]!));
  const files = [...table.parts.map(({ relfilenode }) => relfilenode), ...childFiles];
  const { rows } = await client.query<Attribute>(ATTRIBUTES, [files, [...patterns.keys()]]);
  return Array.from(
    Map.groupBy(rows, (each) => each.relfilenode),
    ([relfilenode, all]) => ({
      relfilenode,
      indexXid: Number(all[0]!.indexXid) || undefined,
      columns: all
        .slice(0, all.findLastIndex(({ name }) => patterns.has(name)) + 1)
        .map(({ name, length, alignment }) => ({ length, alignment, pattern: patterns.get(name) })),
    }),
  );
}

async function patternOf(
  client: Client,
  table: Table,
  { number, bareType }: KeyColumn,
  value: string,
): Promise<ValuePattern | undefined> {
  const [[type, enumOid, isDeterministic] = []] = await readCells(client, TYPE, [table.oid, number]);
  if (typeof type !== 'string' || isDeterministic !== 't') return undefined;
  const bytesOf = async (sql: string): Promise<Buffer> =>
    Buffer.from((await readCells(client, `SELECT encode(${sql}, 'hex')`, [value]))[0]![0]!, 'hex');
  const pattern = (bytes: Buffer, kind: ValuePattern['kind'] = 'exact') => ({ kind, hex: bytes.toString('hex') });
  const typed = `$1::${bareType}`;
  if (enumOid !== null) {
    const label = `SELECT oid FROM pg_enum WHERE enumtypid = ${enumOid} AND enumlabel = $1`;
    return pattern((await bytesOf(`oidsend((${label}))`)).reverse());
  }
  if (type in NUMBERS) return pattern((await bytesOf(`${NUMBERS[type]}(${typed})`)).reverse());
  if (type in BYTES) return pattern(await bytesOf(`${BYTES[type]}(${typed})`));
  if (type === 'numeric') {
    return pattern((await bytesOf(`numeric_send(${typed})`)).subarray(NUMERIC_DIGITS_AT).swap16(), 'digits');
  }
  // Only ASCII letters can be compared without regard to case byte by byte.
  if (!(type in TEXTS) || (type === 'citext' && /\P{ASCII}/u.test(value))) return undefined;
  const text = type === 'bpchar' ? `rtrim($1::text, ' ')` : '$1::text';
  return pattern(await bytesOf(`convert_to(${text}, getdatabaseencoding())`), TEXTS[type]);
}
