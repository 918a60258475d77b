/**
 * Compares logs by their term histories, without reading their WAL.
 *
 * Two logs that share an entry (term, startLsn) are identical up to that LSN. This holds because each term has one
 * leader, and every log of that term is a prefix of that leader's log.
 *
 * A history is *pruned* at an LSN below which all WAL is committed. Of the entries that begin below that LSN, only the
 * first and the last are retained. The first entry, term 0, then stands for all omitted terms. No WAL is ever written
 * in term 0, so bytes that appear to be of term 0 belong to omitted terms and are committed.
 *
 * The last retained entry starts at a committed byte, so a quorum has that byte and all WAL before it. A log that
 * shares only term 0 with the leader's pruned history lacks that byte and all WAL committed after it, so it is not part
 * of that quorum. It may therefore be truncated to the position that it knows to be committed: its commit LSN, or the
 * end of its own pruned part if that is later.
 */
import assert from 'node:assert/strict';
import { formatLsn, type Lsn } from '../postgres/lsn.ts';
import type { TermHistory } from './messages.ts';

/** Returns the entries of a term history that apply to a log that ends at `endLsn`. */
export function historyUpTo(history: TermHistory, endLsn: Lsn): TermHistory {
  let count = history.length;
  while (count > 0 && history[count - 1]!.startLsn > endLsn) count--;
  return count === history.length ? history : history.slice(0, count);
}

/** Returns the term of the last history entry that starts at or before `endLsn`. */
export function lastLogTerm(history: TermHistory, endLsn: Lsn): number {
  const known = historyUpTo(history, endLsn);
  assert(known.length > 0, 'a history begins at or before the end of its log');
  return known[known.length - 1]!.term;
}

export interface LogPosition {
  readonly lastLogTerm: number;
  readonly flushLsn: Lsn;
}

/** Returns a positive number if `a` is the more advanced log. Compares the last log term first, then the length. */
export function compareLogs(a: LogPosition, b: LogPosition): number {
  return a.lastLogTerm - b.lastLogTerm || a.flushLsn - b.flushLsn;
}

/**
 * Returns true if a log with this term history that ends at `flushLsn` is at least as advanced as `position`. If the
 * log ends where its history has been pruned, its last term is unknown. Comparing LSNs is then enough, because all of
 * its WAL is committed.
 */
export function hasReached(history: TermHistory, flushLsn: Lsn, position: LogPosition): boolean {
  const log = { lastLogTerm: lastLogTerm(history, flushLsn), flushLsn };
  const isPruned = (history[1]?.startLsn ?? flushLsn) > history[0]!.startLsn;
  if (log.lastLogTerm === 0 && isPruned) return flushLsn >= position.flushLsn;
  return compareLogs(log, position) >= 0;
}

/**
 * Returns an LSN that no acknowledged WAL exceeds, as of the time when the acceptors in `voters` reported their
 * positions. Acknowledged WAL is durable on a quorum, and any two quorums overlap, so at least one of these acceptors
 * has it. `voters` must include only acceptors that are eligible to vote. Returns undefined if they are not a quorum.
 */
export function acknowledgedBound(
  voters: readonly { readonly flushLsn: Lsn }[],
  acceptorCount: number,
): Lsn | undefined {
  const quorum = Math.floor(acceptorCount / 2) + 1;
  if (voters.length < quorum) return undefined;
  const silent = acceptorCount - voters.length;
  return voters.map((position) => position.flushLsn).sort((a, b) => b - a)[quorum - silent - 1];
}

/**
 * Shortens a term history by dropping old entries. The log must be committed up to `committedLsn`. The first entry
 * stays, and so does everything from the last entry that begins strictly *before* that LSN. That entry covers a
 * committed byte, so every log that has the byte also has the entry.
 */
export function prunedHistory(history: TermHistory, committedLsn: Lsn): TermHistory {
  let retained = history.length - 1;
  while (retained > 0 && history[retained]!.startLsn >= committedLsn) retained--;
  return retained <= 1 ? history : [history[0]!, ...history.slice(retained)];
}

/**
 * Returns the reason why two histories cannot belong to the same timeline, or undefined if they can. Each history must
 * be valid on its own.
 */
export function contradiction(a: TermHistory, b: TermHistory): string | undefined {
  for (let [atA, atB] = [0, 0]; atA < a.length && atB < b.length;) {
    const [one, other] = [a[atA]!, b[atB]!];
    if (one.term <= other.term) atA++;
    if (other.term <= one.term) atB++;
    if (one.term === other.term && one.startLsn !== other.startLsn)
      return `term ${one.term} starts at ${formatLsn(one.startLsn)} and at ${formatLsn(other.startLsn)}`;
  }
  return a[0]?.term === b[0]?.term ? undefined : 'the histories do not begin with the same entry';
}

/** An acceptor's log, as described by its vote reply. */
export interface KnownLog {
  readonly history: TermHistory;
  readonly flushLsn: Lsn;
  readonly commitLsn: Lsn;
}

/**
 * Returns the highest LSN up to which the leader's log and an acceptor's log are known to match. The leader's last term
 * is treated as unbounded.
 */
export function highestCommonPoint(leader: TermHistory, { history, flushLsn, commitLsn }: KnownLog): Lsn {
  const known = historyUpTo(history, flushLsn);
  let [inLeader, inKnown] = [leader.length - 1, known.length - 1];
  while (leader[inLeader]!.term !== known[inKnown]!.term) {
    if (leader[inLeader]!.term > known[inKnown]!.term) inLeader--;
    else inKnown--;
    assert(inLeader >= 0 && inKnown >= 0, 'all logs of a timeline begin with the same entry');
  }
  assert(leader[inLeader]!.startLsn === known[inKnown]!.startLsn, 'a term starts at one LSN');
  const endInLeader = leader[inLeader + 1]?.startLsn ?? Infinity;
  const endInKnown = known[inKnown + 1]?.startLsn ?? flushLsn;
  const isPruned = inLeader === 0 && (endInLeader > leader[0]!.startLsn || endInKnown > leader[0]!.startLsn);
  if (!isPruned) return Math.min(endInLeader, endInKnown);
  // The two term histories share only the first entry, which stands for pruned terms, so they cannot show where the
  // logs diverge. The acceptor's committed WAL must still match, because the leader has all committed WAL.
  return Math.min(Math.max(endInKnown, commitLsn), leader.at(-1)!.startLsn);
}
