/**
 * Decides whether a server can continue the branch's WAL. The address of the source can lead to another server after
 * each reconnection, and no state is kept about the previous one. The branch's last WAL is therefore compared with the
 * server's, byte for byte.
 */
import { createHash } from 'node:crypto';
import type { FollowSpec } from '../../api/follow/follower.ts';
import { StrataError, toStrataError } from '../../base/errors.ts';
import { formatLsn, type Lsn, pageStart, segmentStart } from '../../postgres/lsn.ts';
import { NAME_THE_STANDBYS, synchronousStandbyProblem } from '../source/synchronous-standbys.ts';
import { Halt } from './halt.ts';
import { type ReplicationSession, SourceError } from './replication-session.ts';
import { identify, readWalRange, type SourceState, timelineAt } from './source-wal.ts';

/** The WAL that the branch has. */
export interface BranchWal {
  readonly startLsn: Lsn;
  readonly endLsn: Lsn;
  readonly lastRecordLsn: Lsn;
  readonly read: (fromLsn: Lsn, toLsn: Lsn) => AsyncIterable<{ readonly bytes: Buffer }>;
}

/** How much WAL before the last record is compared too. */
const COMPARED_BYTES = 64 * 1024;
/** The SQLSTATEs for a removed WAL segment and for an invalidated slot. */
const WAL_GONE = ['58P01', '55000'];

/**
 * Resolves if streaming can resume with the slot. Throws a Halt if it never can, and another error to try later.
 * Calls `onNewSlot` if it has to create the slot, because the server is not the previous one.
 */
export async function prepareResumption(
  spec: FollowSpec,
  session: ReplicationSession,
  branch: BranchWal,
  onNewSlot: () => Promise<void>,
): Promise<void> {
  const isStandby = (await session.query('SHOW in_hot_standby'))[0]![0] === 'on';
  // Read the source's WAL position last. An earlier reading could be outdated by a promotion, or by WAL that a previous
  // proposer appended to the branch meanwhile.
  const source = await identify(session);
  if (source.endLsn < branch.endLsn && isStandby) {
    const positions = `it has WAL up to ${formatLsn(source.endLsn)}, and the branch up to ${formatLsn(branch.endLsn)}`;
    throw new StrataError('unavailable', `the source is a standby that is behind the branch: ${positions}`);
  }
  if (source.endLsn < branch.endLsn || (await differsAtEnd(session, branch))) throw diverged(source, branch.endLsn);
  const [type, restartLsn] = (await session.query(`READ_REPLICATION_SLOT ${spec.name}`))[0]!;
  if (restartLsn !== undefined) return;
  // Physical slots are not replicated, so create the slot on a promoted standby. That is safe only after the first copy
  // is consistent: before then, its pages can have changes that the standby never received.
  if (spec.isCopied && source.history.at(-1)!.startLsn >= branch.endLsn) {
    if (type !== undefined) return;
    await onNewSlot();
    return createSlot(spec, session);
  }
  if (isStandby && spec.source['host']?.includes(',')) {
    throw new StrataError('unavailable', `the first host that responds is a standby without the slot ${spec.name}`);
  }
  const fate = type === undefined ? 'no longer exists' : 'was invalidated';
  throw new Halt('slot-lost', `the slot ${spec.name} ${fate} in the source; ${branchEnd(branch.endLsn)}`);
}

/** Throws if streaming would make the source's commits wait for Strata. A promoted standby has its own settings. */
export async function assertAsynchronous(session: ReplicationSession): Promise<void> {
  const show = async (name: string): Promise<string> => (await session.query(`SHOW ${name}`))[0]![0]!;
  const problem = synchronousStandbyProblem(await show('synchronous_standby_names'), await show('application_name'));
  if (problem !== undefined) throw new StrataError('unavailable', `${problem}: ${NAME_THE_STANDBYS}`);
}

export async function createSlot({ name }: FollowSpec, session: ReplicationSession): Promise<void> {
  await session.query(`CREATE_REPLICATION_SLOT ${name} PHYSICAL (RESERVE_WAL)`);
}

export function isWalGone(error: unknown): error is SourceError {
  return error instanceof SourceError && WAL_GONE.includes(error.sqlState);
}

export function branchEnd(endLsn: Lsn): string {
  return `the branch ends at ${formatLsn(endLsn)}`;
}

/**
 * Returns the error that stops following if the source's WAL does not continue the branch's, which ends at `endLsn`.
 */
export function diverged(source: SourceState, endLsn: Lsn): Halt {
  const { tli, startLsn } = timelineAt(source, endLsn - 1);
  const where =
    startLsn === 0
      ? `before ${formatLsn(Math.min(endLsn, source.endLsn))}`
      : `at ${formatLsn(startLsn)}, where the source's timeline ${tli} began, or later`;
  return new Halt(
    'diverged',
    `the histories of the source and the branch part ${where}; ${branchEnd(endLsn)}, ` +
      'and has WAL that the source has lost in a failover or a restore',
  );
}

/**
 * Returns true if the end of the branch's WAL differs from the source's, as far as both still have it. The next
 * record's pointer to its predecessor is checked later, during streaming.
 */
async function differsAtEnd(session: ReplicationSession, { startLsn, endLsn, lastRecordLsn, read }: BranchWal) {
  const widest = Math.max(startLsn, pageStart(lastRecordLsn - COMPARED_BYTES));
  for (const fromLsn of new Set([widest, Math.max(widest, segmentStart(endLsn))])) {
    if (fromLsn === endLsn) break;
    const [ours, theirs] = [createHash('sha256'), createHash('sha256')];
    try {
      for await (const { bytes } of read(fromLsn, endLsn)) ours.update(bytes);
      for await (const bytes of readWalRange(session, fromLsn, endLsn)) theirs.update(bytes);
      return !ours.digest().equals(theirs.digest());
    } catch (error) {
      // Skip a range that one side no longer has. The safekeepers, for example, lack WAL from before a restore of the
      // platform.
      if (!isWalGone(error) && !['history-gone', 'bad-request'].includes(toStrataError(error).code)) throw error;
    }
  }
  return false;
}
