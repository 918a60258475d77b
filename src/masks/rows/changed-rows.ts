/**
 * Narrows the pageserver's list of changed rows. That list has whole blocks where many rows have changed, and to bound
 * its size. Comparing the rows' versions is much cheaper than writing the unchanged ones again.
 */
import type { Client } from 'pg';
import type { ChangedRows } from '../../api/pageserver.ts';
import { splitRanges } from '../../base/ranges.ts';
import { hasCtidIn, withoutSeqScan } from '../../merge/core/by-ctid.ts';
import { prefetch } from '../../merge/diff/prefetch.ts';
import { isInBlocks, placesToScan } from '../../merge/diff/scans.ts';
import { ownRows } from '../../postgres/sql-text.ts';
import type { Relation } from '../plan/catalog.ts';
import type { RowSet } from './masked-rows.ts';

export interface ChangedPart {
  readonly relation: Relation;
  /** The relation's file, in `fileKey()` format. */
  readonly file: string;
  readonly rows: ChangedRows;
}

const BLOCKS_AT_ONCE = 500;

/**
 * Given sessions on two states of the source, yields the rows that may exist in `here` but not in `there`. If it yields
 * an unchanged row, a call with the two sessions swapped yields that row too.
 */
export async function* changedRows(here: Client, there: Client, part: ChangedPart): AsyncGenerator<RowSet> {
  const { relation, file } = part;
  const { whole, listed, listedBlocks } = placesToScan(part.rows);
  // Prefetch in both sessions, because a refresh reads the same blocks in the old and the new state of the source.
  await Promise.all([here, there].map((client) => prefetch(client, [{ file, ranges: listedBlocks }])));
  if (listed !== undefined) yield { relation, conditions: [listed] };
  for (const ranges of splitRanges(whole, BLOCKS_AT_ONCE)) {
    const conditions = ranges.map(isInBlocks);
    const scans = conditions.map((condition) => `SELECT ctid, xmin FROM ${ownRows(relation)} WHERE ${condition}`);
    const text = `SELECT string_agg(concat(ctid, xmin), ' ') AS versions FROM (${scans.join(' UNION ALL ')}) AS found`;
    const versionsIn = async (client: Client): Promise<string[]> => {
      const { rows } = await withoutSeqScan(client, () => client.query<{ versions: string | null }>(text));
      return rows[0]!.versions?.split(' ') ?? [];
    };
    const [ours, theirs] = await Promise.all([versionsIn(here), versionsIn(there)]);
    const shared = new Set(theirs);
    const own = ours.filter((version) => !shared.has(version));
    if (own.length === 0) continue;
    const places = (): string[] => own.map((version) => version.slice(0, version.indexOf(')') + 1));
    yield { relation, conditions: own.length === ours.length ? conditions : [hasCtidIn(places())] };
  }
}
