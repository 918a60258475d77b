/** Formats the report of `strata shards check` for a terminal. */
import { formatCount, formatTable } from '../../base/format.ts';
import type { CheckedStatement, ShardCheck } from '../../sharding/check.ts';

const ROUTES: Readonly<Record<CheckedStatement['route'] | 'scatter', string>> = {
  shard: 'the shard of its key',
  any: 'any shard',
  home: 'the home shard',
  reference: 'every copy of a reference table',
  copy: 'the shard of each row (COPY)',
  all: 'all shards (schema and maintenance)',
  session: 'the shard of its transaction (not counted)',
  shard_if_equal: 'one shard, only if its key values are equal',
  scatter: 'several shards, only with settings',
  rejected: 'rejected',
};
const LISTED_MAX = 20;
const QUERY_LENGTH_MAX = 200;

/**
 * Formats the result of `strata shards check`. With `listsAll`, the report also lists the statements that the shard
 * router supports.
 */
export function checkText(check: ShardCheck, listsAll: boolean): string {
  const {
    tables,
    problems,
    statements,
    calls,
    routable_calls: routable,
    routable_calls_with_settings: withSettings,
  } = check;
  const classes = [...Map.groupBy(tables, (table) => table.class)].map(([name, { length }]) => `${length} ${name}`);
  const sections = [`Tables: ${classes.join(', ')}`];
  if (problems.length > 0) {
    const lines = problems.map(({ object, message }) => `  ${oneLine(`${object}: ${message}`)}`);
    sections.push([`${formatCount(problems.length, 'problem')} in the schema:`, ...lines].join('\n'));
  }
  if (statements.length === 0) {
    return [...sections, 'No statements are recorded. Run your application, and check again.'].join('\n\n');
  }
  const rows = Object.entries(ROUTES).flatMap(([route, description]) => {
    const some = statements.filter(
      (each) => (each.route === 'rejected' && each.settings ? 'scatter' : each.route) === route,
    );
    const sum = some.reduce((total, statement) => total + statement.calls, 0);
    return some.length === 0 ? [] : [[description, String(some.length), String(sum)]];
  });
  sections.push(formatTable(['ROUTE', 'STATEMENTS', 'CALLS'], rows));
  // Round the percentage down, so that it shows 100% only if the shard router supports every call.
  const share = (count: number): string => `${count} of ${calls} calls (${Math.floor((1000 * count) / calls) / 10}%)`;
  const settings = [...new Set(statements.flatMap((statement) => statement.settings ?? []))].join(' and ');
  const shares = [`Routable with the default settings: ${share(routable)}`];
  if (withSettings > routable) shares.push(`Routable with ${settings} on: ${share(withSettings)}`);
  if (calls > 0) sections.push(shares.join('\n'));
  // List first the statements that no setting can make routable.
  const others = statements
    .filter(({ route }) => listsAll || route === 'rejected' || route === 'shard_if_equal')
    .toSorted((a, b) => (listsAll ? 0 : Number('settings' in a) - Number('settings' in b)));
  sections.push(...others.slice(0, LISTED_MAX).map(statementText));
  if (others.length > LISTED_MAX) sections.push(`${others.length - LISTED_MAX} more: --output json lists all.`);
  return sections.join('\n\n');
}

function statementText({ query, calls, route, rejection }: CheckedStatement): string {
  const text = oneLine(query);
  const shown = text.length > QUERY_LENGTH_MAX ? `${text.slice(0, QUERY_LENGTH_MAX)}…` : text;
  const heading = `${formatCount(calls, 'call')}: ${shown}`;
  if (rejection === undefined) return `${heading}\n  Runs on: ${ROUTES[route]}`;
  return `${heading}\n  ${rejection.code}: ${oneLine(rejection.message)}\n  ${rejection.hint}`;
}

/**
 * Collapses whitespace to single spaces. Control characters are replaced too, because a terminal would interpret them.
 */
function oneLine(text: string): string {
  return text.replaceAll(/[\s\p{Cc}]+/gu, ' ').trim();
}
