/** What the state of a followed branch (../branch-state.ts) needs if an earlier release has written it. */
import { isDeepStrictEqual } from 'node:util';
import type { SchemaObject } from '../../../pg-tools/schema/objects.ts';
import { HistoryDiverged, type Mark } from '../source/history.ts';
import type { Cursor } from '../stream/backlog.ts';

/** Privileges were stored as schema objects of these kinds. The next synchronization removes them. */
export const PRIVILEGE_KINDS = ['ACL', 'DEFAULT ACL'];

export interface EarlierSummary {
  /** Only from version 2: a point in the source's history after every snapshot of the first copy. */
  readonly copied?: Mark;
}

/**
 * Returns the objects whose rows must be copied again, marked as outdated. Version 2 refreshed materialized views, and
 * computed generated columns with functions that may have changed.
 */
export function outdateComputed(
  objects: readonly SchemaObject[],
  get: (key: string) => SchemaObject | undefined,
): SchemaObject[] {
  return objects.flatMap((object) => {
    const { copy, table, needs } = object;
    const hasFunction = needs.some((key) => get(key)?.kind === 'FUNCTION');
    const wasComputed = !table || (hasFunction && table.columns.some(({ isGenerated }) => isGenerated));
    return copy && wasComputed ? [{ ...object, copy: { ...copy, outdatedAtMs: Date.now() } }] : [];
  });
}

/** Throws if the source has lost commits that an unfinished first copy of version 2 has, which had no spool. */
export async function verifyEarlierCopy({ copied }: EarlierSummary, applied: Mark, cursor: Cursor): Promise<void> {
  if (copied === undefined || copied.lsn <= applied.lsn) return;
  let { lsn, lastCommit } = applied;
  for (; lsn < copied.lsn; cursor.take()) {
    const message = await cursor.next();
    if (message.kind === 'position' && (lsn = message.lsn) <= copied.lsn) ({ lastCommit } = message);
  }
  if (!isDeepStrictEqual(lastCommit, copied.lastCommit))
    throw new HistoryDiverged('its commits differ from those that the first copy has', copied.lsn);
}
