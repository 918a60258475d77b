/** Reads masked rows from the source, in COPY's text format. This is the only way by which rows reach the target. */
import type { Client } from 'pg';
import { alternativesOf, type MaskRule } from '../../api/masks/rules.ts';
import { ROW_BYTES_MAX } from '../../api/merge/long-values.ts';
import type { Cells } from '../../api/row-comparison.ts';
import { StrataError } from '../../base/errors.ts';
import { OWN_PATH } from '../../merge/core/owners-path.ts';
import { copyLines } from '../../pg-tools/copy-out.ts';
import { ownRows, quoteName } from '../../postgres/sql-text.ts';
import { USERS_PATH, withoutValues } from '../core/sessions.ts';
import { readsRow } from '../plan/cases.ts';
import { nameOf, type Relation, type Table } from '../plan/catalog.ts';
import type { ColumnPlan } from '../plan/mask-plan.ts';
import { byteMask } from '../values/byte-masks.ts';
import { isComputed, isNested, type ValueMask, valueMask, type ValueShape } from '../values/value-mask.ts';
import { largestRowError } from './largest-row.ts';
import { type FieldMask, maskLines } from './masked-lines.ts';
import { withSeedValues } from './seed-rows.ts';

/** Some rows of a table or partition. */
export interface RowSet {
  readonly relation: Relation;
  /** Disjoint SQL conditions that select the rows. If absent, the set has all rows. */
  readonly conditions?: readonly string[];
  readonly limit?: number;
  /** An SQL condition that takes the place of the table's filter. */
  readonly filter?: string;
  /** If true, a row above the size limit is left out. Otherwise it is an error. */
  readonly isSample?: boolean;
}

type Masks = readonly (FieldMask | undefined)[];

const NULL = '\\N';
const IS_ENCODED = /[\\\x80-\xff]/;
const NEEDS_ENCODING = /[^ -[\]-~]/;
const ESCAPES: Readonly<Record<string, string>> = { b: '\b', f: '\f', n: '\n', r: '\r', t: '\t', v: '\v', '\\': '\\' };
const ESCAPED: Readonly<Record<string, string>> = { '\n': '\\n', '\r': '\\r', '\t': '\\t', '\\': '\\\\' };

/** The masks of each session's last read. Masks cache their results, and the next range of a table reuses them. */
const lastMasks = new WeakMap<Client, { columns: readonly ColumnPlan[]; secret: string; masks: Masks }>();

/** Yields batches of whole lines. `table` is the table of the plan, with its filter. */
export function maskedRows(
  source: Client,
  table: Table,
  columns: readonly ColumnPlan[],
  rows: RowSet,
  secret: string,
): AsyncGenerator<Buffer> {
  return withSeedValues(columns, secret, (all) => rowsByRules(source, table, all, rows, secret));
}

async function* rowsByRules(
  source: Client,
  table: Table,
  columns: readonly ColumnPlan[],
  { relation, conditions, limit, isSample = false, filter = table.filter?.condition }: RowSet,
  secret: string,
): AsyncGenerator<Buffer> {
  const masks = masksOf(source, table, columns, secret);
  const cells = columns.map(({ select }) => select).join(', ');
  const from = `FROM ${ownRows(relation)} AS ${quoteName(table.name)}`;
  // IS TRUE keeps the planner from using an index for the filter instead of the rows' positions.
  const passes = filter === undefined ? '' : ` AND (${filter}\n) IS TRUE`;
  const queryOf = (list: string): string =>
    conditions?.map((condition) => `SELECT ${list} ${from} WHERE (${condition})${passes}`).join(' UNION ALL ') ??
    `SELECT ${list} ${from}${filter === undefined ? '' : ` WHERE (${filter}\n)`}`;
  const query = queryOf(cells);
  let isTooLarge = false;
  const sizeLimit = { rowBytesMax: ROW_BYTES_MAX, onLeftOut: () => void (isTooLarge = !isSample) };
  try {
    // Disable sequential scans for a list of rows. Given tens of thousands of them, the planner would scan the whole
    // table.
    await source.query(`${USERS_PATH}; SET enable_seqscan = ${conditions === undefined}`);
    for await (const batch of copyLines(source, limit === undefined ? query : `${query} LIMIT ${limit}`, sizeLimit)) {
      if (!isTooLarge) yield masks.length === 0 ? batch : maskLines(batch, masks, masks.length === columns.length);
    }
    if (isTooLarge) throw await largestRowError(source, relation, columns, queryOf);
    await source.query(`${OWN_PATH}; RESET enable_seqscan`);
  } catch (error) {
    const names = columns.filter(({ rule }) => readsRow(rule)).map(({ column }) => column.name);
    if (filter !== undefined) names.push("the table's filter");
    const hint = names.length === 0 ? 'check its privileges' : `check the SQL expression of ${names.join(', ')}`;
    throw withoutValues(error, `table ${nameOf(relation)}`, hint);
  }
}

export function cellsOf(batch: Buffer): Cells[] {
  const lines = batch.toString().split('\n').slice(0, -1);
  return lines.map((line) => line.split('\t').map((field) => (field === NULL ? null : unescaped(field))));
}

export function lineCountOf(batch: Buffer): number {
  let count = 0;
  for (let at = batch.indexOf(0x0a); at >= 0; at = batch.indexOf(0x0a, at + 1)) count++;
  return count;
}

/** Returns the masks up to that of the last masked column. */
function masksOf(source: Client, table: Table, columns: readonly ColumnPlan[], secret: string): Masks {
  const last = lastMasks.get(source);
  if (last?.columns === columns && last.secret === secret) return last.masks;
  const masks = columns.map(({ rule, shape, column }) =>
    ruleMask(rule, shape, `${nameOf(table)}.${column.name}`, secret),
  );
  while (masks.length > 0 && masks.at(-1) === undefined) masks.pop();
  lastMasks.set(source, { columns, secret, masks });
  return masks;
}

/** Returns what turns a field from the source into the masked one, or undefined if they are the same. */
function ruleMask(rule: MaskRule, shape: ValueShape, column: string, secret: string): FieldMask | undefined {
  if (rule.kind === 'sql') return rule.mask && ruleMask(rule.mask, shape, column, secret);
  if (isComputed(rule)) {
    const mask = fieldMask(valueMask(rule, shape, secret), column, isNested(rule, shape));
    return { mask, shortcut: byteMask(rule, shape, secret) };
  }
  if (rule.kind !== 'cases') return undefined;
  const masks = alternativesOf(rule).map((each) => ruleMask(each, shape, column, secret)?.mask ?? String);
  const mask: ValueMask = (field) => {
    if (field === NULL) return field;
    const end = field.indexOf(':');
    return masks[Number(field.slice(0, end))]!(field.slice(end + 1));
  };
  return { mask, shortcut: undefined };
}

/**
 * Wraps a mask so that it reads and writes fields in COPY's text format. A field without escapes needs none after
 * masking, unless it is an array or a JSON document (`isNested`).
 */
function fieldMask(mask: ValueMask, column: string, isNested: boolean): ValueMask {
  return (field) => {
    if (field === NULL) return field;
    const isEncoded = IS_ENCODED.test(field);
    let masked: string;
    try {
      masked = mask(isEncoded ? unescaped(Buffer.from(field, 'latin1').toString()) : field);
    } catch {
      // Discard the original error, because it may quote the unmasked value.
      throw new StrataError('conflict', `could not mask a value of column ${column}: choose another rule`);
    }
    if (!(isEncoded || isNested) || !NEEDS_ENCODING.test(masked)) return masked;
    return Buffer.from(masked.replace(/[\n\r\t\\]/g, (character) => ESCAPED[character]!)).toString('latin1');
  };
}

function unescaped(field: string): string {
  return field.includes('\\') ? field.replace(/\\(.)/g, (_, letter: string) => ESCAPES[letter] ?? letter) : field;
}
