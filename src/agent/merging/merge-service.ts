/**
 * The methods that a merge worker process serves: diffs and merges. The worker opens its own Postgres sessions to run
 * them.
 */
import type { Client } from 'pg';
import type { LazyPages, MergeEnd, RowMerge } from '../../api/row-comparison.ts';
import { type AdminAddress, NO_PASSWORD, OWNER_GROUP } from '../../compute/admin/admin.ts';
import { openAdminSession } from '../../compute/admin/admin-sessions.ts';
import { userPrivileges } from '../../merge/core/user-privileges.ts';
import { type ComparedCluster, compareDatabases } from '../../merge/diff/compare-databases.ts';
import { compareObjects } from '../../merge/diff/compare-objects.ts';
import { mergeDatabases } from '../../merge/merge-databases.ts';
import { type Finding, inBatches, received, type SentComparison, type SentRange } from './sent-comparison.ts';

/** A running compute, as it is described to a merge worker. */
export interface SentCluster {
  readonly address: AdminAddress;
  /** The OIDs of the compute's databases, by name. */
  readonly oids: ReadonlyMap<string, number | undefined>;
}

export interface SentMerge extends Omit<RowMerge, 'comparison'> {
  readonly comparison: SentComparison;
  readonly base: SentCluster;
  readonly theirs: SentCluster;
}

/**
 * A callback that receives the backend process ID of each Postgres session that the merge worker opens, before the
 * session is used.
 */
type OnSession = (pid: number) => Promise<void> | void;

export type MergeService = typeof mergeService;

export const mergeService = {
  compareRows: (
    [before, after]: readonly [SentCluster, SentCluster],
    comparison: SentComparison,
    send: (findings: Finding[]) => Promise<void>,
    signal: AbortSignal | undefined,
    sentRanges: readonly SentRange<SentCluster>[],
  ) => {
    const ranges = sentRanges.map(({ computes: [first, second], ...range }) => ({
      ...received(range),
      computes: [clusterOf(first), clusterOf(second)] as const,
    }));
    return inBatches(send, signal, (reader) =>
      compareDatabases(clusterOf(before), clusterOf(after), received(comparison), reader, ranges),
    );
  },

  compareObjects: (
    [before, after]: readonly [SentCluster, SentCluster],
    origin: SentCluster | 'either' | undefined,
    database: string | undefined,
    pages: LazyPages | undefined,
  ) =>
    compareObjects(
      {
        before: clusterOf(before),
        after: clusterOf(after),
        origin: typeof origin === 'object' ? clusterOf(origin) : origin,
        pages,
      },
      database,
    ),

  mergeRows: (
    ours: SentCluster,
    merges: readonly SentMerge[],
    end: MergeEnd,
    onSession: OnSession,
    spoolDirectory: string,
  ) =>
    mergeDatabases(
      clusterOf(ours, onSession),
      merges.map(({ comparison, base, theirs, ...merge }) => ({
        ...merge,
        comparison: received(comparison),
        base: clusterOf(base),
        theirs: clusterOf(theirs),
      })),
      end,
      spoolDirectory,
    ),
};

function clusterOf({ address, oids }: SentCluster, onSession?: OnSession): ComparedCluster {
  const open = async (database: string): Promise<Client> => {
    const client = await openAdminSession(address, database, { isUnhurried: true });
    await onSession?.((client as Client & { readonly processID: number }).processID);
    return client;
  };
  return { databases: [...oids.keys()], oids, open, rights: userPrivileges(OWNER_GROUP, NO_PASSWORD) };
}
