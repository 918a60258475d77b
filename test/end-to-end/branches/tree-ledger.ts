/**
 * A table on which several sessions keep a parent busy while a branch is created and begins to borrow its pages. Its
 * contents at the branch point are unknown, but its rows always add up to 0.
 */
import assert from 'node:assert/strict';
import type { Client } from 'pg';
import { checkPages, valueOf } from './tree-checks.ts';
import type { Endpoint, TreePlatform } from './tree-platform.ts';

const ROWS = 6000;
export const LEDGER = { name: 'ledger' };
export const CREATE_LEDGER = `CREATE TABLE ledger (id int PRIMARY KEY, amount int, moves int, pad char(200));
  INSERT INTO ledger SELECT id, 0, 0, '' FROM generate_series(1, ${ROWS}) id; CREATE INDEX ON ledger (moves)`;

/** Each writer has its own rows, so none waits for another. An indexed column changes, so index entries die. */
const transfer = (writer: number, end: string): string => {
  const change = (amount: number): string => `UPDATE ledger SET amount = amount + ${amount}, moves = moves + 1
    WHERE id = (SELECT 1 + ${writer} + 2 * floor(random() * ${ROWS / 2})::int)`;
  return `BEGIN; ${change(1)}; SAVEPOINT s; ${change(9)}; ROLLBACK TO s; ${change(-1)}; SELECT pg_sleep(0.01); ${end}`;
};
const BY_INDEX = 'SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off;';
const TOTALS = "SELECT count(*) || ' ' || sum(amount) FROM ledger";
const READS = [TOTALS, `${BY_INDEX} ${TOTALS} WHERE moves >= 0`, `${BY_INDEX} ${TOTALS} WHERE id > 0`];
const SESSIONS = [
  [transfer(0, 'COMMIT')],
  [transfer(1, 'COMMIT'), transfer(1, 'ROLLBACK')],
  [...READS, 'VACUUM ledger'].flatMap((sql) => [sql, 'SELECT pg_sleep(0.03)']),
];

/** Commits, aborts, reads and vacuums until the returned function is called. */
export function keepBusy(world: TreePlatform, endpoint: Endpoint): () => Promise<unknown> {
  const stopping = new AbortController();
  const running = Promise.all(
    SESSIONS.map((statements) =>
      world.session(endpoint, async (client) => {
        for (let at = 0; !stopping.signal.aborted; at++) await client.query(statements[at % statements.length]!);
      }),
    ),
  );
  running.catch(() => {}); // The returned function reports the failure.
  return () => {
    stopping.abort();
    return running;
  };
}

export async function checkLedger(client: Client): Promise<void> {
  for (const sql of READS) assert.equal(await valueOf(client, sql), `${ROWS} 0`, sql);
  await checkPages(client, LEDGER);
}
