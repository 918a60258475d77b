/**
 * A commit's ID is the first six digits of the timeline whose own WAL has the commit record, a hyphen, and the end LSN
 * of that record in hexadecimal. It is the same on every branch that has the commit, and a restore does not change it.
 */
import { StrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';

const TIMELINE_DIGITS = 6;

export function formatCommitId(timelineId: string, lsn: Lsn): string {
  return `${timelineId.slice(0, TIMELINE_DIGITS)}-${lsn.toString(16)}`;
}

export function parseCommitId(text: string): { readonly timelinePrefix: string; readonly lsn: Lsn } {
  const [, timelinePrefix, digits] = /^([0-9a-f]{6})-([0-9a-f]{1,13})$/.exec(text.trim().toLowerCase()) ?? [];
  if (timelinePrefix !== undefined) return { timelinePrefix, lsn: parseInt(digits!, 16) };
  throw new StrataError(
    'bad-request',
    `invalid commit ID ${JSON.stringify(text)}: expected a value such as 3f9a1c-16b3748 from "strata history"`,
  );
}
