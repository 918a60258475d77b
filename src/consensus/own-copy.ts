/**
 * Rules for a leader whose local WAL counts as a durable copy of the log. A commit is acknowledged to the client once
 * it is flushed locally, and reaches the log shortly afterwards. In between, only the local copy has the commit.
 *
 * A durable *mark* records the location of the copy, and the term in which it belongs to the log. The rules:
 *
 * 1. The mark is written before any commit is acknowledged on the strength of the copy alone.
 *
 * 2. While the mark exists, only two parties write to the log: the mark's leader, and a leader that recovers ("brings
 *    over") the copy's extra WAL, up to its last complete record. The copy is not written to during this recovery.
 *
 * 3. The recovering leader has a later term, and first writes that term into the mark. If it crashes midway, all WAL of
 *    its term is then known to come from the copy. A leader whose term is below the mark's has been superseded, and
 *    leaves the copy untouched.
 *
 * 4. If a term later than the mark's has written to the log, the log has continued without the copy, and the copy is
 *    obsolete.
 *
 * 5. The mark is removed once all WAL of the copy is committed.
 */
import type { Lsn } from '../postgres/lsn.ts';
import type { TermHistory } from './messages.ts';

/** A proposer that has won an election. `startLsn` is where the timeline's WAL ended at the election. */
export interface Leader {
  readonly term: number;
  readonly startLsn: Lsn;
  readonly history: TermHistory;
}

/**
 * Returns what a leader must do when it finds a mark: the durable record that a compute's own WAL, of term `markTerm`,
 * may have commits that the safekeepers lack.
 * - `leave`: nothing.
 * - `forget`: remove the mark.
 * - `claim`: write its own term into the mark.
 * - `bring`: send the extra WAL to the safekeepers, then remove the mark.
 */
export function nextStep(
  markTerm: number,
  { term, startLsn, history }: Leader,
): 'leave' | 'forget' | 'claim' | 'bring' {
  if (term < markTerm) return 'leave';
  if (history.some((entry) => entry.term > markTerm && entry.startLsn < startLsn)) return 'forget';
  return markTerm === term ? 'bring' : 'claim';
}
