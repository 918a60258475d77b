/** Names the row of a source that exceeds the size limit. The message has no value that the rules mask. */
import type { Client } from 'pg';
import { abbreviated, rowTooLarge } from '../../api/merge/long-values.ts';
import type { StrataError } from '../../base/errors.ts';
import { readCells, readNamed } from '../../merge/core/tables.ts';
import { rowSize } from '../../merge/core/wide-rows.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import { nameOf, type Relation } from '../plan/catalog.ts';
import type { ColumnPlan } from '../plan/mask-plan.ts';

const HINT = 'give its long column the rule null, or leave the row out with a filter';
const KEY_LENGTH_MAX = 100;

/** `queryOf` selects a list of expressions from the rows that were read. */
export async function largestRowError(
  source: Client,
  relation: Relation,
  columns: readonly ColumnPlan[],
  queryOf: (list: string) => string,
): Promise<StrataError> {
  const key = (await readNamed(source, [relation]))[0]?.key ?? [];
  const isKept = (name: string): boolean => {
    const plans = columns.filter(({ column }) => column.name === name);
    return plans.length > 0 && plans.every(({ rule }) => rule.kind === 'keep');
  };
  const names = key.length > 0 && key.every(isKept) ? key : ['ctid'];
  const cells = columns.map(({ column, select }, at) => ({
    ...{ name: `c${at}`, select },
    bareType: select === quoteName(column.name) && !column.isArray ? column.baseType : undefined,
  }));
  const list = [
    ...names.map((name, at) => `${quoteName(name)} AS k${at}`),
    ...cells.map(({ name, select }) => `${select} AS ${name}`),
  ];
  const [values = []] = await readCells(
    source,
    `SELECT ${names.map((_, at) => `k${at}`).join(', ')} FROM (${queryOf(list.join(', '))}) AS rows
     ORDER BY ${rowSize(cells) ?? 1} DESC LIMIT 1`,
  );
  const shown = values.map((value) => abbreviated(value, KEY_LENGTH_MAX));
  return rowTooLarge(nameOf(relation), `(${names.join(', ')}) = (${shown.join(', ')})`, HINT);
}
