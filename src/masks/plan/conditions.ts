/**
 * Checks the SQL conditions of rules and filters, and finds what their result depends on. Postgres has no function for
 * that, and the source is read-only. It does send a statement's parse tree to the client, which names each function.
 */
import type { Client, QueryConfig } from 'pg';
import { namesIn } from '../../api/masks/sql-names.ts';
import { lacksMd5 } from '../../postgres/auth/fips.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import { rejectionOf } from '../core/sessions.ts';
import type { Relation } from './catalog.ts';

/**
 * - `row`: the condition always has the same result for the same row.
 * - `text dates`: so does this one, unless a text that it converts to a date is a word such as "today".
 * - `state`: the result can depend on the time, or on anything else that a stable function reads.
 */
export type Dependence = 'row' | 'text dates' | 'state';

/** The built-in stable functions that read only settings, which all sessions of a copy set alike. */
const READS_SETTINGS = `^(timestamptz|timestamp|date|interval|time|extract|timezone|make_timestamptz|concat|concat_ws|\
format|textanycat|anytextcat|array_to_string|convert_to|to_(char|date|timestamp|number|jsonb?)|\
jsonb?_build_(array|object)|\
(timestamptz|timestamp|date|interval)_(eq|ne|lt|le|gt|ge|pl|mi|part|trunc|add|subtract)(_\\w+)?)$`;
const FUNCTIONS = `SELECT bool_or(provolatile = 'v') AS "isVolatile",
    bool_or(provolatile = 's' AND NOT (pronamespace = 'pg_catalog'::regnamespace AND proname ~ $2)) AS "readsState"
  FROM pg_catalog.pg_proc WHERE oid = ANY ($1)`;
/** The OIDs of the date and time types, and of their arrays, ranges and multiranges. */
const TIME_TYPES = '(?:108[23]|111[45]|118[2-5]|1266|1270|390[89]|391[0-3]|453[3-5])';
const HAS_TIME_CONSTANT = new RegExp(`:consttype ${TIME_TYPES} `);
/** Only a cast through text has these three fields in a row. */
const PARSES_TIMES = new RegExp(`:resulttype ${TIME_TYPES} :resultcollid \\d+ :coerceformat`);
/** The parser replaces these words with the current time. */
const TIME_WORD = /\b(?:now|today|tomorrow|yesterday)\b(?!\s*\()/i;

/** Returns a problem that continues "has a condition that". The session must have the search path for user code. */
export async function analyzeCondition(
  source: Client,
  table: Relation,
  condition: string,
): Promise<{ readonly problem: string } | { readonly dependence: Dependence }> {
  const row = `(SELECT (NULL::${quoteName(table.schema, table.name)}).* OFFSET 0) AS ${quoteName(table.name)}`;
  const parse = (sql: string) =>
    source.query({ text: `SELECT FROM ${row} WHERE ${sql} LIMIT 0`, queryMode: 'extended' } as QueryConfig);
  let tree = '';
  const onNotice = ({ detail = '' }: { readonly detail: string | undefined }) => (tree += detail.replace(/\s+/g, ' '));
  source.on('notice', onNotice);
  const error = await rejectionOf(source, async () => {
    await source.query('SET LOCAL client_min_messages = log; SET LOCAL debug_print_parse = on');
    await parse(`(${condition}\n)`);
    await source.query('SET LOCAL debug_print_parse = off; SET LOCAL client_min_messages = error');
    // A text such as "a) OR (b" is valid only in parentheses, and would escape from them.
    await parse(`CASE WHEN ${condition}\n THEN true END`);
  }).finally(() => source.off('notice', onNotice));
  if (error !== undefined) {
    // Other errors than the parser's may come from a function that the planner has called, and could quote data.
    const isOfParser = error.where === undefined && /^(?:42|0A|22)/.test(error.code ?? '');
    return { problem: `is invalid: ${isOfParser ? error.message : `SQLSTATE ${error.code}`}` };
  }
  if (tree.includes('{SUBLINK ')) return { problem: "has a subquery: use only the row's own columns" };
  const oids = Array.from(tree.matchAll(/:(?:op)?funcid (\d+)/g), ([, oid]) => oid);
  const { rows } = await source.query<{ isVolatile: boolean; readsState: boolean }>(FUNCTIONS, [oids, READS_SETTINGS]);
  const { isVolatile, readsState } = rows[0]!;
  if (isVolatile) return { problem: 'calls a volatile function: remove the call' };
  const problem = await md5Problem(source, condition);
  if (problem !== undefined) return { problem };
  const parsesTimes = PARSES_TIMES.test(tree);
  const hasTimeWord = TIME_WORD.test(condition) && (parsesTimes || HAS_TIME_CONSTANT.test(tree));
  if (readsState || hasTimeWord || tree.includes('{SQLVALUEFUNCTION ') || !tree.includes('{QUERY ')) {
    return { dependence: 'state' };
  }
  return { dependence: parsesTimes ? 'text dates' : 'row' };
}

/** Returns a problem if the SQL calls `md5()` and the server rejects it. A copy would report only an SQLSTATE. */
export async function md5Problem(source: Client, sql: string): Promise<string | undefined> {
  if (!namesIn(sql)?.some(({ name, next }) => name === 'md5' && next === '(')) return undefined;
  await source.query('SAVEPOINT probed');
  const isRejected = await lacksMd5(source);
  await source.query('ROLLBACK TO probed; RELEASE probed');
  return isRejected ? 'calls md5(), which fails in FIPS mode: use sha256()' : undefined;
}
