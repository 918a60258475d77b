/** Reads and sets the positions of sequences. A sequence is given by its SQL name. relations.ts lists them. */
import type { Client } from 'pg';

/** A sequence's state, as setval() takes it. */
export interface SequenceState {
  readonly lastValue: string;
  readonly isCalled: boolean;
}

const SEQUENCES_PER_QUERY = 200;

export function isSameState(was: SequenceState | undefined, is: SequenceState): boolean {
  return was?.lastValue === is.lastValue && was.isCalled === is.isCalled;
}

/** Selects a `SequenceState` for each sequence, in order. The transaction keeps a lock on each of them. */
export function statesQuery(names: readonly string[]): string {
  const each = names.map((name, place) => `SELECT ${place} AS place, last_value, is_called FROM ${name}`);
  return `SELECT last_value::text AS "lastValue", is_called AS "isCalled"
    FROM (${each.join(' UNION ALL ')}) AS states ORDER BY place`;
}

export async function readSequenceStates(
  client: Client,
  names: readonly string[],
): Promise<Map<string, SequenceState>> {
  const states = new Map<string, SequenceState>();
  for (let at = 0; at < names.length; at += SEQUENCES_PER_QUERY) {
    const some = names.slice(at, at + SEQUENCES_PER_QUERY);
    const { rows } = await client.query<SequenceState>(statesQuery(some));
    for (const [place, state] of rows.entries()) states.set(some[place]!, state);
  }
  return states;
}

/** A rollback does not undo this, unless the transaction has created or restarted the sequence. */
export async function setSequenceStates(
  client: Client,
  states: readonly (readonly [name: string, state: SequenceState])[],
): Promise<void> {
  if (states.length === 0) return;
  await client.query(
    `SELECT pg_catalog.count(setval(name, last, is_called))
     FROM unnest($1::regclass[], $2::int8[], $3::bool[]) AS new (name, last, is_called)`,
    [states.map(([name]) => name), states.map(([, each]) => each.lastValue), states.map(([, each]) => each.isCalled)],
  );
}
