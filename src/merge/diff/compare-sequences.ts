/**
 * Finds the sequences whose values differ between two databases. Each sequence has its own page, so only those that
 * were written are read.
 */
import type { Client } from 'pg';
import { fileKey, type SequenceChange } from '../../api/row-comparison.ts';
import { not, pick, read } from '../../postgres/catalog/query.ts';
import { RELATION, SEQUENCE, sequences } from '../../postgres/catalog/relations.ts';
import { isSameState, readSequenceStates, type SequenceState } from '../../postgres/catalog/sequence-states.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import type { PairOptions } from './table-pairs.ts';
import { type Part, readSequences } from '../core/tables.ts';

const FALLING = sequences(pick(RELATION, 'schema', 'name'), { where: not(SEQUENCE.isAscending) });

export type Written = Pick<PairOptions, 'changed' | 'databaseOids'>;

/**
 * Compares the sequences of two databases, and returns those that are new in `second` or have a different value there.
 * In the result, `before` is undefined for a new sequence.
 */
export async function changedSequences(
  first: Client,
  second: Client,
  { changed, databaseOids: [firstOid, secondOid] }: Written,
): Promise<(Omit<SequenceChange, 'before'> & { readonly before: SequenceState | undefined })[]> {
  const [old, all] = await Promise.all([readSequences(first), readSequences(second)]);
  const oldFiles = new Map(old.map((each) => [nameOf(each), each.relfilenode]));
  const isKnown = typeof changed !== 'string' && firstOid === secondOid;
  const written = all.filter(
    (each) =>
      !isKnown ||
      oldFiles.get(nameOf(each)) !== each.relfilenode ||
      changed.files.has(fileKey(secondOid, each.relfilenode)),
  );
  const [was, is] = await Promise.all([
    readStates(
      first,
      written.filter((each) => oldFiles.has(nameOf(each))),
    ),
    readStates(second, written),
  ]);
  return written.flatMap(({ schema, name }) => {
    const [before, after] = [was.get(quoteName(schema, name)), is.get(quoteName(schema, name))!];
    return isSameState(before, after) ? [] : [{ schema, name, before, after }];
  });
}

/** Returns the sequences that count downwards, as `quoteName()` writes them. */
export async function fallingSequences(client: Client): Promise<Set<string>> {
  return new Set((await read(client, FALLING)).map(nameOf));
}

function nameOf({ schema, name }: Pick<Part, 'schema' | 'name'>): string {
  return quoteName(schema, name);
}

/** Returns the sequences' states, keyed by `quoteName()`. */
export function readStates(
  client: Client,
  named: readonly Pick<Part, 'schema' | 'name'>[],
): Promise<Map<string, SequenceState>> {
  return readSequenceStates(client, named.map(nameOf));
}
