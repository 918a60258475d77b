/**
 * Finds the late changes that are not rows in a slot. A *mark* is a text that changes with a database's schema, its
 * large objects, a sequence or an unlogged table. Some marks are statistics, which trail a commit by up to a minute.
 */
import { type Client, DatabaseError } from 'pg';
import type { FollowExclusions, FollowSpec } from '../../api/follow/follower.ts';
import { SEQUENCES_AT_ONCE } from '../logical/sequences.ts';
import { fingerprintQuery } from '../logical/source/fingerprint.ts';
import { LARGE_OBJECTS, writeCount } from '../logical/source/probe.ts';
import { withScope } from '../logical/source/scope.ts';
import { NOT_ADMITTED } from '../source/connect.ts';
import { inSource } from './reader.ts';

/** By the words that name the object in a report. */
export type Marks = Readonly<Record<string, string>>;
type Entry = [subject: string, mark: string];

const DATABASES = 'SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1';
const NO_DATABASE = '3D000';

export async function readMarks(
  { method, source, exclusions }: Pick<FollowSpec, 'method' | 'source' | 'exclusions'>,
  signal: AbortSignal,
): Promise<Marks> {
  const read = (dbname: string) =>
    inSource({ ...source, dbname }, signal, (client) => marksOf(client, dbname, exclusions));
  if (method === 'logical') return Object.fromEntries(await read(source['dbname']!));
  const { rows } = await inSource(source, signal, (client) => client.query<{ datname: string }>(DATABASES));
  const found: Entry[][] = [[['the list of databases', JSON.stringify(rows.map(({ datname }) => datname))]]];
  for (const { datname } of rows) {
    try {
      found.push(await read(datname));
    } catch (error) {
      const code = error instanceof DatabaseError ? (error.code ?? '') : '';
      if (!NOT_ADMITTED.test(code) && code !== NO_DATABASE) throw error;
    }
  }
  return Object.fromEntries(found.flat());
}

async function marksOf(client: Client, database: string, exclusions: FollowExclusions): Promise<Entry[]> {
  const query = async (text: string, ...values: unknown[]) =>
    (await client.query<Entry>({ text, values, rowMode: 'array' })).rows;
  const found = await query(
    `${withScope(exclusions)}
     SELECT 'the schema of ' || $1::text, (${fingerprintQuery(exclusions)})
     UNION ALL SELECT 'the large objects of ' || $1::text,
       concat_ws(' ', count(*), sum(xmin::text::int8),
         CASE WHEN count(*) > 0 THEN ${writeCount(String(LARGE_OBJECTS))} END)
       FROM pg_largeobject_metadata
     UNION ALL SELECT format('unlogged table %s.%s', $1, name), (${writeCount('oid')})::text FROM followed
       WHERE relkind = 'r' AND relpersistence = 'u'`,
    database,
  );
  const sequences = await query(
    `${withScope(exclusions)} SELECT format('sequence %s.%s', $1::text, name), oid::text FROM followed
     WHERE relkind = 'S' AND (relpersistence = 'p' OR NOT pg_is_in_recovery())`,
    database,
  );
  for (let start = 0; start < sequences.length; start += SEQUENCES_AT_ONCE) {
    const group = sequences.slice(start, start + SEQUENCES_AT_ONCE);
    const values = await query(
      `SELECT subject, concat(pg_sequence_last_value(id)) FROM unnest($1::text[], $2::oid[]) AS s (subject, id)
       WHERE has_sequence_privilege(id, 'SELECT, USAGE')`,
      group.map(([subject]) => subject),
      group.map(([, oid]) => oid),
    );
    found.push(...values);
  }
  return found;
}
