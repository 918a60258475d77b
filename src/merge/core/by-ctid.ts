import type { Client } from 'pg';
import { arrayLiteral } from '../../postgres/sql-text.ts';

/**
 * Runs `work` with sequential scans disabled, for statements that select rows by `ctid`. The planner assumes one page
 * per `ctid`, and would scan a large table for some ten thousand of them. A cursor is planned when it is declared, so
 * only its DECLARE must run here.
 */
export async function withoutSeqScan<T>(client: Client, work: () => Promise<T>): Promise<T> {
  await client.query('SET LOCAL enable_seqscan = off');
  const result = await work();
  await client.query('SET LOCAL enable_seqscan TO DEFAULT');
  return result;
}

/** Returns a SQL condition that a row is at one of `places`, which are `ctid` values in text form. */
export function hasCtidIn(places: readonly string[]): string {
  return `ctid = ANY (${arrayLiteral(places)})`;
}
