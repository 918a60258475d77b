/**
 * Sets the target's sequences. The position of a sequence that fills a masked column is an original value, and says
 * nothing about the masked ones. Such a sequence continues after the last value of its columns instead, or at a place
 * where the codes that it numbers are free.
 */
import type { Client } from 'pg';
import { not, pick, read, type RowOf, sql } from '../../postgres/catalog/query.ts';
import { RELATION, SEQUENCE, sequences } from '../../postgres/catalog/relations.ts';
import {
  isSameState,
  readSequenceStates,
  type SequenceState,
  setSequenceStates,
} from '../../postgres/catalog/sequence-states.ts';
import { literal, ownRows, quoteName } from '../../postgres/sql-text.ts';
import type { Target } from '../core/sessions.ts';
import { IS_USERS } from '../plan/catalog.ts';
import { type DatabasePlan, isMask } from '../plan/mask-plan.ts';
import { TEXT_TYPES } from '../values/scalar-mask.ts';
import { positionAmongCodes } from './sequence-codes.ts';

const SEQUENCES = sequences(
  {
    name: sql<string>('c.oid::regclass::text'),
    ...pick(SEQUENCE, 'start', 'min', 'max', 'increment', 'columns'),
    isFalling: not(SEQUENCE.isAscending),
    isOfExtension: sql<boolean>(`NOT (${IS_USERS})`),
  },
  { where: not(RELATION.isTemporary) },
);
const SEQUENCES_AT_ONCE = 100;
const INTEGER_TYPES = ['int2', 'int4', 'int8', 'numeric'];

export async function setSequences(source: Client, target: Target, plan: DatabasePlan): Promise<void> {
  const tables = new Map(plan.tables.flatMap((each) => each.table.tree.map(({ oid }) => [oid, each] as const)));
  /** Returns a query for the sequence's position after the masked values, or undefined if it fills no masked column. */
  const maskedState = async (sequence: RowOf<typeof SEQUENCES>): Promise<string | undefined> => {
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
  const all = (await read(source, SEQUENCES)).filter(
    ({ isOfExtension, columns }) => !isOfExtension || columns.some(({ table }) => tables.get(table)?.isEmpty === false),
  );
  for (let at = 0; at < all.length; at += SEQUENCES_AT_ONCE) {
    const some = all.slice(at, at + SEQUENCES_AT_ONCE);
    const names = some.map(({ name }) => name);
    const masked: (string | undefined)[] = [];
    for (const each of some) masked.push(await maskedState(each));
    const client = await target.as('schema');
    const [theirs, ours] = await Promise.all([readSequenceStates(source, names), readSequenceStates(client, names)]);
    const changed: [string, SequenceState][] = [];
    for (const [index, { name, isOfExtension }] of some.entries()) {
      const from = masked[index];
      const wanted = from === undefined ? theirs.get(name)! : (await readSequenceStates(client, [from])).get(from)!;
      if (isSameState(ours.get(name), wanted)) continue;
      // RESTART gives the sequence a new file, so that a rollback also undoes setval(). It needs the owner.
      if (!isOfExtension) await client.query(`ALTER SEQUENCE ${name} RESTART`);
      changed.push([name, wanted]);
    }
    await setSequenceStates(client, changed);
    await target.releaseLocks();
  }
}
