/** Validates the identity and initial state that a client supplies for a timeline. */
import type { TimelineIdentity } from '../api/safekeeper.ts';
import { StrataError } from '../base/errors.ts';
import type { AcceptorState } from '../consensus/acceptor.ts';
import { toPgVersion } from '../postgres/version.ts';

export function isId(text: string): boolean {
  return /^[0-9a-f]{32}$/.test(text);
}

export function checkIdentity(identity: TimelineIdentity): void {
  const { tenantId, timelineId, startLsn, pgVersion, systemId } = identity;
  const isSound =
    isId(tenantId) && isId(timelineId) && Number.isSafeInteger(startLsn) && startLsn > 0 && /^\d{1,20}$/.test(systemId);
  if (!isSound) {
    throw new StrataError('bad-request', `invalid timeline identity: ${JSON.stringify(identity)}`);
  }
  try {
    toPgVersion(pgVersion);
  } catch (error) {
    throw new StrataError('bad-request', (error as Error).message, { cause: error });
  }
}

/**
 * Validates the initial acceptor state that a proposer sends when it creates a timeline on this safekeeper. The state
 * must describe an empty copy of the WAL. That copy can begin after the timeline's start, if the oldest WAL has already
 * been deleted.
 */
export function checkState(identity: TimelineIdentity, state: AcceptorState): void {
  const { term, history, commitLsn, generation, votesFrom } = state;
  const { startLsn } = identity;
  const numbers = [term, generation, votesFrom?.lastLogTerm ?? 0, votesFrom?.flushLsn ?? 0];
  const isSound =
    numbers.every((number) => Number.isSafeInteger(number) && number >= 0) &&
    Number.isSafeInteger(commitLsn) &&
    commitLsn >= startLsn &&
    history.length >= 1 &&
    history[0]!.term === 0 &&
    history[0]!.startLsn === startLsn &&
    history.every((entry) => entry.startLsn <= commitLsn && entry.term <= term);
  if (!isSound) throw new StrataError('bad-request', `invalid state for an empty log: ${JSON.stringify(state)}`);
}

export function assertSameIdentity(known: TimelineIdentity, told: TimelineIdentity): void {
  for (const field of ['startLsn', 'pgVersion', 'systemId'] as const) {
    if (known[field] !== told[field]) {
      throw new StrataError(
        'conflict',
        `timeline ${known.timelineId} has ${field} ${known[field]}, not ${told[field]}`,
      );
    }
  }
}
