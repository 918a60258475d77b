/**
 * Sets the target's sequences. The position of a sequence that fills a masked column is an original value, and says
 * nothing about the masked ones. Such a sequence continues after the last value of its columns instead, or at a place
 * where the codes that it numbers are free.
 */
import type { Client } from 'pg';
import { literal, ownRows, quoteName } from '../../postgres/sql-text.ts';
import type { Target } from '../core/sessions.ts';
import { IS_USERS } from '../plan/catalog.ts';
import { type DatabasePlan, isMask } from '../plan/mask-plan.ts';
import { TEXT_TYPES } from '../values/scalar-mask.ts';
import { positionAmongCodes, type SequenceRange } from './sequence-codes.ts';

interface Sequence extends SequenceRange {
  readonly name: string;
  readonly min: string;
  readonly isFalling: boolean;
  readonly isOfExtension: boolean;
  /** The columns that own the sequence, or have it in their default. */
  readonly columns: readonly { readonly table: number; readonly name: string }[];
}

const SEQUENCES = `SELECT c.oid::regclass::text AS name, seqstart::text AS start, seqmin::text AS min,
    seqmax::text AS max, seqincrement::text AS increment, seqincrement < 0 AS "isFalling",
    NOT (${IS_USERS}) AS "isOfExtension",
    (SELECT coalesce(json_agg(json_build_object('table', attrelid::int8, 'name', attname)), '[]') FROM (
        SELECT refobjid, refobjsubid FROM pg_depend
          WHERE classid = c.tableoid AND objid = c.oid AND refclassid = c.tableoid
        UNION SELECT adrelid, adnum FROM pg_depend JOIN pg_attrdef AS d ON classid = d.tableoid AND objid = d.oid
          WHERE refclassid = c.tableoid AND refobjid = c.oid) AS fed
      JOIN pg_attribute ON attrelid = refobjid AND attnum = refobjsubid) AS columns
  FROM pg_class AS c JOIN pg_sequence ON seqrelid = c.oid WHERE relpersistence <> 't'`;
const SEQUENCES_AT_ONCE = 100;
const INTEGER_TYPES = ['int2', 'int4', 'int8', 'numeric'];

export async function setSequences(source: Client, target: Target, plan: DatabasePlan): Promise<void> {
  const tables = new Map(plan.tables.flatMap((each) => each.table.tree.map(({ oid }) => [oid, each] as const)));
  /** Returns a query for the sequence's position after the masked values, or undefined if it fills no masked column. */
  const maskedState = async (sequence: Sequence): Promise<string | undefined> => {
    const { columns, isFalling, start, min, max } = sequence;
    const filled = columns.flatMap(({ table, name }) => {
      const found = tables.get(table);
      const each = found?.columns.find(({ column }) => column.name === name);
      return each === undefined ? [] : [{ table: found!.table, column: each.column, rule: each.rule }];
    });
    if (!filled.some(({ rule }) => isMask(rule))) return undefined;
    // The partitions of a table have its default too. A kept column can share the sequence.
    const scalars = [...new Map(filled.map((each) => [each.column, each])).values()].filter((c) => !c.column.isArray);
    const lasts = scalars
      .filter(({ column }) => INTEGER_TYPES.includes(column.baseType))
      .map(({ table, column }) => {
        const name = quoteName(column.name);
        const last = `${isFalling ? 'min' : 'max'}(${name})`;
        return `(SELECT ${last}::int8 FROM ${ownRows(table)} WHERE ${name} BETWEEN ${min} AND ${max})`;
      });
    for (const { table, column } of scalars) {
      if (isFalling || !column.isUnique || !TEXT_TYPES.includes(column.baseType)) continue;
      lasts.push(`${literal(await positionAmongCodes(await target.as('rows'), table, column, sequence))}::int8`);
    }
    const last = `${isFalling ? 'least' : 'greatest'}(${['NULL::int8', ...lasts].join(', ')})`;
    return `(SELECT coalesce(last, ${start}) AS last_value, last IS NOT NULL AS is_called
      FROM ${last} AS last) AS state`;
  };
  // The sequence of an extension is copied together with a table that it fills.
  const all = (await source.query<Sequence>(SEQUENCES)).rows.filter(
    ({ isOfExtension, columns }) => !isOfExtension || columns.some(({ table }) => tables.get(table)?.isEmpty === false),
  );
  for (let at = 0; at < all.length; at += SEQUENCES_AT_ONCE) {
    const some = all.slice(at, at + SEQUENCES_AT_ONCE);
    const names = some.map(({ name }) => name);
    const masked: (string | undefined)[] = [];
    for (const each of some) masked.push(await maskedState(each));
    const client = await target.as('schema');
    const [theirs, ours] = await Promise.all([statesOf(source, names), statesOf(client, names)]);
    for (const [index, name] of names.entries()) {
      const from = masked[index];
      const wanted = from === undefined ? theirs[index]! : (await statesOf(client, [from]))[0]!;
      if (wanted === ours[index]) continue;
      // RESTART gives the sequence a new file, so that a rollback also undoes setval(). It needs the owner.
      const restart = some[index]!.isOfExtension ? '' : `ALTER SEQUENCE ${name} RESTART; `;
      await client.query(`${restart}SELECT setval(${literal(name)}, ${wanted})`);
    }
    await target.releaseLocks();
  }
}

/** Returns the state of each sequence, as the last two arguments of setval(). */
async function statesOf(client: Client, sequences: readonly string[]): Promise<string[]> {
  const states = sequences.map((from) => `(SELECT format('%L, %L', last_value, is_called) FROM ${from})`);
  return (await client.query<string[]>({ text: `SELECT ${states.join(', ')}`, rowMode: 'array' })).rows[0]!;
}
