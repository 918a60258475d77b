/**
 * Saves what only the data directory has after a primary's Postgres has exited: statistics, unlogged relations and
 * other state without WAL. Unlogged relations that cannot be stored are held for the next start (wal/held-unlogged.ts).
 */
import { encodeSavedUnlogged } from '../api/files/saved-unlogged.ts';
import { ownTurn } from '../base/concurrency/own-turn.ts';
import { StrataError } from '../base/errors.ts';
import { within } from '../base/time-limit.ts';
import type { Lsn } from '../postgres/lsn.ts';
import type { ComputeOptions } from './compute-options.ts';
import { placeCheckpoint } from './pgdata/data-directory.ts';
import { removeEarlierWal } from './wal/earlier-wal.ts';
import { appendPaced } from '../proposer/paced-append.ts';
import type { Proposer } from '../proposer/proposer.ts';
import { readShutdownState, readUnloggedPages, ShutdownEncoder, shutdownLsnOf } from './wal/shutdown-state.ts';
import type { PageFetch, UnloggedPages } from './wal/unlogged-pages.ts';
import type { Instance } from './instance.ts';

export interface StoppedInstance extends Pick<Instance, 'instanceDir' | 'startedAtMs' | 'isUnloggedStored'> {
  readonly options: ComputeOptions;
}

export interface SavedState {
  readonly endLsn: Lsn;
  readonly hasUnlogged: boolean;
}

/**
 * Saves state that Postgres does not log, such as statistics, by appending it to the branch's WAL. Returns the
 * branch's new end LSN, at which the data directory can be reused. Returns undefined if the data directory no longer
 * matches the branch, or has unlogged relations that storage lacks. A failure loses no acknowledged commit.
 */
export async function saveShutdownState(
  stopped: StoppedInstance,
  proposer: Proposer,
  timeoutMs: number,
): Promise<SavedState | undefined> {
  await ownTurn(); // Several computes may have exited at once, and the steps below are synchronous.
  const { endLsn } = proposer;
  const { spec, log, environment } = stopped.options;
  const { fullVersion } = environment.installation;
  const [{ instanceDir }, { timelineId }] = [stopped, spec];
  try {
    const state = await readShutdownState(instanceDir, timelineId, stopped.startedAtMs, fullVersion);
    const encoder = new ShutdownEncoder(instanceDir, endLsn);
    const unlogged = state.unlogged?.(stopped.isUnloggedStored);
    const isStored = !unlogged || (await saveUnlogged(stopped.options, unlogged, encoder, proposer, timeoutMs));
    const listAt = (lsn: Lsn) => (unlogged && isStored ? [encodeSavedUnlogged(timelineId, lsn, unlogged.saved)] : []);
    const wal = encoder.finish({ ...state, stampsAt: (lsn) => [...listAt(lsn), ...state.stampsAt(lsn)] });
    proposer.append(proposer.endLsn, wal.bytes);
    await proposer.waitCommitted(proposer.endLsn, AbortSignal.timeout(timeoutMs));
    if (!isStored) return undefined;
    placeCheckpoint(instanceDir, wal.checkpoint, environment.user);
    if (spec.hasLogicalReplication) removeEarlierWal(instanceDir);
    return { endLsn: proposer.endLsn, hasUnlogged: unlogged !== undefined };
  } catch (error) {
    log.warn(
      { err: error },
      'could not save the shutdown state: free space maps, sequences and statistics keep the values recorded in WAL',
    );
    return undefined;
  }
}

/** Appends the changed pages of unlogged relations to the branch's WAL. Resolves to false if some are missing. */
async function saveUnlogged(
  { spec, log, environment, hasRoomForWal }: ComputeOptions,
  unlogged: UnloggedPages,
  encoder: ShutdownEncoder,
  proposer: Proposer,
  stallMs: number,
): Promise<boolean> {
  const { endLsn } = proposer;
  const fetch: PageFetch = (fork, block) =>
    within(stallMs, environment.pageserver.getPages(spec.timelineId, fork, block, 1, endLsn), 'fetching a page');
  try {
    if (hasRoomForWal?.(unlogged.bytes) === false) throw new StrataError('disk-full', 'the disk is too full');
    for await (const images of unlogged.images(fetch)) await appendPaced(proposer, encoder.pages(images), stallMs);
    return true;
  } catch (error) {
    log.warn({ err: error }, 'could not store the unlogged tables');
    return false;
  }
}

/** Does nothing unless Postgres has completed its shutdown checkpoint, which writes the unlogged relations. */
export async function holdUnlogged(stopped: StoppedInstance, term: number, commitLsn: Lsn): Promise<void> {
  const { spec, environment, log } = stopped.options;
  const [{ instanceDir }, { timelineId }] = [stopped, spec];
  const endLsn = shutdownLsnOf(instanceDir);
  const pages = endLsn === undefined ? undefined : await readUnloggedPages(instanceDir, stopped.isUnloggedStored);
  if (endLsn === undefined || pages === undefined) return;
  // A compute's own WAL stays in its directory, and is sent from there.
  const sentLsn = environment.ownWal === undefined ? Math.min(commitLsn, endLsn) : endLsn;
  const end = { pgVersion: environment.installation.pgVersion, term, sentLsn, endLsn };
  const { endpointId } = spec;
  await environment.heldUnlogged.hold({ timelineId, endpointId, instanceDir }, { ...end, ...pages.unstored() });
  log.warn('the unlogged tables are held on this host until a later suspend can store them');
}
