/**
 * Elects a primary's proposer, after which the branch's WAL is complete and committed up to the election's LSN.
 *
 * On a test platform, the election for a timeline without WAL is deferred (wal/wal-stream.ts). The compute then starts
 * at the timeline's start, and its own WAL is the only copy of its commits (wal/own-wal.ts).
 */
import type { TimelineIdentity } from '../api/safekeeper.ts';
import { StrataError } from '../base/errors.ts';
import type { Lsn } from '../postgres/lsn.ts';
import type { ComputeOptions } from './compute-options.ts';
import type { HeldRelations } from './wal/held-unlogged.ts';
import type { LeaseFile } from './wal/lease-files.ts';
import { electionLimit, electProposer, type Proposer } from '../proposer/proposer.ts';

const ELECTION_TIMEOUT_MS = 60_000;

/**
 * The result of a proposer election: the LSN at which the branch's WAL ends, and the elected proposer. If the election
 * was deferred, the term is 0 and there is no proposer.
 */
export interface Election {
  readonly startLsn: Lsn;
  readonly term: number;
  readonly proposer?: Proposer;
  /** The unlogged relations that the last suspend could not store. */
  readonly held?: HeldRelations | undefined;
}

type StoredTimeline = TimelineIdentity & { readonly hasWal: boolean };

export async function electOrDefer(
  options: ComputeOptions,
  timeline: Promise<StoredTimeline>,
  lease: LeaseFile | undefined,
  signal: AbortSignal,
): Promise<Election> {
  const { ownWal, mayDeferElection, heldUnlogged } = options.environment;
  const identity = await timeline;
  const isCandidate = ownWal !== undefined && !identity.hasWal && !options.spec.hasLogicalReplication;
  if (isCandidate && (await mayDeferElection?.(identity))) return { startLsn: identity.startLsn, term: 0 };
  const proposer = await elect(options, identity, lease, signal);
  try {
    const held = await heldUnlogged.claim(identity.timelineId, proposer, withElectionLimit(signal));
    return { startLsn: proposer.endLsn, term: proposer.term, proposer, held };
  } catch (error) {
    await proposer.close();
    throw error;
  }
}

/**
 * Runs a proposer election that was deferred at the compute's start. Records the new term with the compute's own WAL
 * (wal/own-wal.ts) before any of that WAL is sent.
 */
export async function electLate(
  options: ComputeOptions,
  timeline: StoredTimeline,
  instanceDir: string,
  signal: AbortSignal,
): Promise<Proposer> {
  const { ownWal, installation } = options.environment;
  const proposer = await elect(options, timeline, undefined, signal);
  try {
    if (proposer.startLsn !== timeline.startLsn)
      throw new StrataError('conflict', 'another compute has written to this branch');
    await ownWal?.begin(timeline.timelineId, { instanceDir, pgVersion: installation.pgVersion, term: proposer.term });
    return proposer;
  } catch (error) {
    await proposer.close();
    throw error;
  }
}

function elect(
  { environment, log }: ComputeOptions,
  identity: StoredTimeline,
  lease: LeaseFile | undefined,
  signal: AbortSignal,
): Promise<Proposer> {
  const { safekeepers, access, backpressure } = environment;
  return electProposer({
    ...{ safekeepers, token: access.write, timeline: identity, mayCreate: !identity.hasWal, lease },
    ...(backpressure === undefined ? {} : { backpressure }),
    signal: withElectionLimit(signal),
    log,
  });
}

function withElectionLimit(signal: AbortSignal): AbortSignal {
  return AbortSignal.any([signal, electionLimit(ELECTION_TIMEOUT_MS)]);
}
