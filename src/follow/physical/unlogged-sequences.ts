/** Reads the values of unlogged sequences, which have no WAL. Adoption sets them (compute/source-state.ts). */
import type { SequenceValue } from '../../api/follow/source-state.ts';
import { StrataError } from '../../base/errors.ts';
import { type SequenceState, statesQuery } from '../../postgres/catalog/sequence-states.ts';
import { glance } from '../source/connect.ts';
import { MUST_CONTINUE } from '../source/sequence-use.ts';
import type { CatalogSessions } from '../source/visit.ts';

export const UNLOGGED_SEQUENCES = `SELECT oid, oid::regclass::text AS name, NOT pg_is_in_recovery()
    AND has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, 'SELECT') AS "isReadable"
  FROM pg_class s WHERE relkind = 'S' AND relpersistence = 'u' AND ${MUST_CONTINUE} ORDER BY 2`;
const ATTEMPTS = 5;

export async function readUnloggedSequences(visit: CatalogSessions, database: string): Promise<SequenceValue[]> {
  const { rows } = await visit.read((client) =>
    client.query<{ oid: number; name: string; isReadable: boolean }>(UNLOGGED_SEQUENCES),
  );
  const values: SequenceValue[] = [];
  for (const { oid, name, isReadable } of rows) {
    values.push({ database, oid, ...(isReadable && (await readValue(visit, name))) });
  }
  return values;
}

async function readValue(visit: CatalogSessions, name: string) {
  for (let attempt = 0; attempt < ATTEMPTS; attempt++) {
    const [state] = await visit.read((client) => glance<SequenceState>(client, statesQuery([name])));
    if (state !== undefined) return { last: state.lastValue, isCalled: state.isCalled };
  }
  throw new StrataError('unavailable', `could not read the source's sequence ${name}, which may be locked: try again`);
}
