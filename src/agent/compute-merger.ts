/** Diff, merge and schema copy between the computes of this host. */
import { interruptible } from '../api/jobs/job.ts';
import type { ComputeMerger, EndpointMerge, SchemaComparison } from '../api/agent.ts';
import type { ClusterCatalog, ComputeSpec } from '../api/control.ts';
import type {
  ComparedRange,
  ComparisonReader,
  MergeEnd,
  MergeOutcome,
  RowComparison,
  ShardChange,
  ShardResult,
} from '../api/row-comparison.ts';
import type { DatabaseObjects } from '../api/v2/diffs.ts';
import { StrataError } from '../base/errors.ts';
import { WorkerLost } from '../base/process/worker-pool.ts';
import { NO_PASSWORD, OWNER_GROUP } from '../compute/admin/admin.ts';
import { withAdminSession } from '../compute/admin/admin-sessions.ts';
import { userPrivileges } from '../merge/core/user-privileges.ts';
import { isCommitted } from '../postgres/joint-commit.ts';
import type { LocalComputes } from './computes.ts';
import { endLostMerge, interruptMerge, type MergeProgress } from './merging/lost-merge.ts';
import type { SentCluster } from './merging/merge-service.ts';
import type { MergeWorkers } from './merging/merge-workers.ts';
import { readFindings, sent } from './merging/sent-comparison.ts';
import { copySchema } from './schema-copy.ts';
import { copyUnlogged } from './unlogged-copy.ts';

type MergedComputes = Pick<LocalComputes, 'start' | 'suspend' | 'require' | 'requireWriter'>;

export class LocalComputeMerger implements ComputeMerger {
  readonly #computes: MergedComputes;
  readonly #workers: MergeWorkers;
  /** Where a large merge keeps its temporary file. The system's temporary directory can be in memory. */
  readonly #spoolDirectory: string;

  constructor(computes: MergedComputes, workers: MergeWorkers, spoolDirectory: string) {
    this.#computes = computes;
    this.#workers = workers;
    this.#spoolDirectory = spoolDirectory;
  }

  async compareRows(
    baseEndpointId: string,
    endpointId: string,
    comparison: RowComparison,
    reader: ComparisonReader,
    ranges: readonly ComparedRange<string>[] = [],
  ): Promise<void> {
    const both = ([first, second]: readonly [string, string]) =>
      Promise.all([this.#compared(first), this.#compared(second)]);
    const [sides, sentRanges] = await Promise.all([
      both([baseEndpointId, endpointId]),
      Promise.all(ranges.map(async (range) => ({ ...sent(range), computes: await both(range.computes) }))),
    ]);
    await this.#workers.use((worker) =>
      worker.compareRows(sides, sent(comparison), readFindings(reader), reader.signal, sentRanges),
    );
  }

  async compareObjects(
    baseEndpointId: string,
    endpointId: string,
    { database, origin, pages }: SchemaComparison,
  ): Promise<readonly DatabaseObjects[]> {
    const [before, after, common] = await Promise.all([
      this.#compared(baseEndpointId),
      this.#compared(endpointId),
      typeof origin === 'object' ? this.#compared(origin.endpointId) : origin,
    ]);
    return this.#workers.use((worker) => worker.compareObjects([before, after], common, database, pages));
  }

  async mergeRows(
    endpointId: string,
    merges: readonly EndpointMerge[],
    { signal, ...end }: MergeEnd,
  ): Promise<readonly MergeOutcome[]> {
    const databases = merges.map(async ({ baseEndpointId, theirEndpointId, ...merge }) => {
      const [base, theirs] = await Promise.all([baseEndpointId, theirEndpointId].map((id) => this.#compared(id)));
      return { ...merge, comparison: sent(merge.comparison), base: base!, theirs: theirs! };
    });
    const [ours, all] = await Promise.all([this.#compared(endpointId), Promise.all(databases)]);
    const progress: MergeProgress = { pids: [] };
    let isCommitting = false;
    const willCommit: MergeEnd['willCommit'] = async (...commit) => {
      signal?.throwIfAborted();
      isCommitting = true;
      await end.willCommit(...commit);
      progress.commit = commit;
    };
    const onSession = (pid: number): void => void progress.pids.push(pid);
    try {
      const merged = this.#workers.use((worker) =>
        worker.mergeRows(ours, all, { ...end, willCommit }, onSession, this.#spoolDirectory),
      );
      const stop = () =>
        isCommitting || withAdminSession(ours.address, 'template1', (admin) => interruptMerge(admin, progress));
      return await interruptible(signal, merged, stop);
    } catch (error) {
      // An interrupted merge has lost the sessions with which it would roll back its prepared transactions.
      if (!(error instanceof WorkerLost) && (isCommitting || !signal?.aborted)) throw error;
      const target = this.#computes.requireWriter(endpointId);
      const outcomes = await endLostMerge((database) => target.openSession(database), progress);
      if (outcomes !== undefined) return outcomes;
      if (!(error instanceof WorkerLost)) throw error;
      const hint = 'try again, and if memory ran out, cherry-pick fewer tables at a time';
      throw new StrataError('unavailable', `${error.message}, so nothing was merged: ${hint}`, { cause: error });
    }
  }

  /** Runs in this process, because the merge that waits for it may occupy the last worker. It reads no rows. */
  async repeatMerge(endpointId: string, change: ShardChange, name: string | undefined): Promise<ShardResult> {
    const { adminAddress, fence } = this.#computes.requireWriter(endpointId);
    const { database, buckets } = fence!.spec;
    const { repeatOnShard } = await import('../merge/shards/other-shard.ts');
    const rights = userPrivileges(OWNER_GROUP, NO_PASSWORD);
    return withAdminSession(adminAddress, database.name, (client) =>
      repeatOnShard({ client, rights, buckets }, change, name),
    );
  }

  async isCommitted(endpointId: string, xid: string): Promise<boolean> {
    const client = await this.#computes.requireWriter(endpointId).openSession('template1');
    try {
      return await isCommitted(client, xid);
    } finally {
      await client.end();
    }
  }

  async copySchema(from: ComputeSpec, to: ComputeSpec, withData = false, withHistory = false): Promise<ClusterCatalog> {
    await Promise.all([this.#computes.start(from), this.#computes.start(to)]);
    await copySchema(
      this.#computes.requireWriter(from.endpointId),
      this.#computes.requireWriter(to.endpointId),
      userPrivileges(OWNER_GROUP, NO_PASSWORD),
      withData,
      withHistory,
    );
    const catalog = await this.#computes.require(to.endpointId).catalog();
    await this.#computes.suspend(to.endpointId);
    return catalog;
  }

  async copyUnlogged(from: ComputeSpec, to: ComputeSpec, databases: readonly string[]): Promise<void> {
    await Promise.all([this.#computes.start(from), this.#computes.start(to)]);
    const [source, target] = [from, to].map(({ endpointId }) => this.#computes.requireWriter(endpointId));
    await copyUnlogged(source!, target!, databases, userPrivileges(OWNER_GROUP, NO_PASSWORD));
    await this.#computes.suspend(to.endpointId);
  }

  async #compared(endpointId: string): Promise<SentCluster> {
    const compute = this.#computes.requireWriter(endpointId);
    const { databases } = await compute.catalog();
    return { address: compute.adminAddress, oids: new Map(databases.map(({ name, oid }) => [name, oid])) };
  }
}
