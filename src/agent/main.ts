/** The agent role: runs the computes of this host for the control plane (api/agent.ts). */
import { join } from 'node:path';
import type { Agent } from '../api/agent.ts';
import type { ComputeSizes } from '../api/settings/compute-sizes.ts';
import type { Cleanup } from '../base/process/cleanup.ts';
import { Cgroups } from '../compute/cgroups/cgroups.ts';
import type { Installations } from '../compute/process/installations.ts';
import { migrateKeptCaches } from '../compute/migrations/kept-caches.ts';
import { flushCaches, resumeCacheEpoch } from '../compute/pgdata/cache-epoch.ts';
import { HeldUnlogged } from '../compute/wal/held-unlogged.ts';
import { OwnWal } from '../compute/wal/own-wal.ts';
import { LocalComputeAdmin } from './compute-admin.ts';
import { LocalComputeFiles } from './compute-files.ts';
import { LocalComputeMerger } from './compute-merger.ts';
import { LocalComputeSizes } from './compute-sizes.ts';
import { LocalComputes, type LocalComputesOptions } from './computes.ts';
import { LogicalFollower } from './following/logical-follower.ts';
import { LocalComputeMasker } from './masking/compute-masker.ts';
import { mergeWorkers } from './merging/merge-workers.ts';
import { DiskBudget } from './resources/disk-budget.ts';
import { DiskGuard, walCopiesOf } from './resources/disk-guard.ts';
import { LocalComputeShards } from './shards/compute-shards.ts';

export interface AgentConfig extends Omit<LocalComputesOptions, 'ownWal' | 'held' | 'groups' | 'admit'> {
  /** The directory for files that must survive a restart. */
  readonly dataDirectory: string;
  readonly isInPod?: boolean;
  /** Given if the caller needs it before the agent has started. */
  readonly held?: HeldUnlogged;
}

export interface LocalAgent extends Agent {
  readonly computes: LocalComputes;
  readonly computeFiles: LocalComputeFiles;
  readonly sizes: ComputeSizes;
  readonly installations: Pick<Installations, 'runnable' | 'of'>;
}

/**
 * Resolves when the safekeepers have all WAL that existed only on a compute's disk. Branch heads may be queried from
 * then on.
 */
export async function startAgent(config: AgentConfig, cleanup: Cleanup): Promise<LocalAgent> {
  const { dataDirectory, directory, environment, installations, disk, log } = config;
  const { safekeepers, pageserver, tokens } = environment;
  const { computesDir } = directory;
  resumeCacheEpoch(computesDir);
  const ownWal = new OwnWal({
    directory: join(dataDirectory, 'own-wal'),
    isLasting: environment.isForTests === true || directory.computesDir.startsWith(`${dataDirectory}/`),
    safekeepers,
    pageserver,
    tokens,
    log,
  });
  // Stopped computes may have WAL on their disks that no safekeeper has. Send that WAL to the safekeepers now. If the
  // disk is full, the safekeepers cannot accept it, so each branch's WAL is sent only when its head is first needed.
  if (disk.level !== 'exhausted') await ownWal.flushAllFinalWal();
  const held = config.held ?? new HeldUnlogged(computesDir, log);
  await migrateKeptCaches({ computesDir, held, user: environment.user, log });
  const groups = new Cgroups(directory.runDir, log, config.isInPod);
  const computes: LocalComputes = new LocalComputes({
    ...config,
    ownWal,
    held,
    groups,
    admit: (spec) => guard?.admit(spec),
  });
  if (!environment.isForTests && !config.isInPod)
    cleanup.add(() => (computes.areAllGone ? flushCaches(computesDir, log) : undefined));
  cleanup.add(() => groups.close());
  cleanup.add(() => ownWal.close());
  cleanup.add(() => computes.suspendAll());
  const budget = new DiskBudget({ computesDir, limitBytes: config.diskLimitBytes, computes, ownWal, disk, log });
  const isInUse = (endpointId: string): boolean => computes.isInUse(endpointId);
  const guard = environment.isForTests ? undefined : guardDisk(config, computes, budget);
  cleanup.add(() => guard?.close());
  const { bases } = computes;
  const computeFiles = new LocalComputeFiles({ directory, ownWal, held, bases, budget, guard, disk, log, isInUse });
  computes.watchFiles((endpointId) => computeFiles.noteChange(endpointId));
  cleanup.add(() => budget.close());
  const workers = mergeWorkers(environment.processors, log);
  cleanup.add(() => workers.close());
  const masker = new LocalComputeMasker(computes, environment.processors, log);
  cleanup.add(() => masker.close());
  const logicalFollower = new LogicalFollower(computes, environment.processors, log);
  cleanup.add(() => logicalFollower.close());
  return {
    computes,
    computeAdmin: new LocalComputeAdmin(computes, installations, environment, directory.runDir),
    computeFiles,
    computeShards: new LocalComputeShards(computes),
    merger: new LocalComputeMerger(computes, workers, computesDir),
    masker,
    logicalFollower,
    installations: { runnable: () => installations.runnable(), of: (...build) => installations.of(...build) },
    sizes: new LocalComputeSizes(computes.all, groups, directory.logsDir),
  };
}

function guardDisk(config: AgentConfig, computes: LocalComputes, { sizes }: DiskBudget): DiskGuard {
  const { dataDirectory, directory, environment, clusterStorage, log } = config;
  const { safekeepers, pageserver, tokens } = environment;
  const isStorageHere = clusterStorage === undefined;
  return new DiskGuard({
    ...{ dataDirectory, computesDir: directory.computesDir, computes: computes.all, sizes, log },
    walCopies: () => (isStorageHere ? walCopiesOf(safekeepers) : 0),
    hasWal: async (timelineId) =>
      !isStorageHere ||
      (await tokens.during(timelineId, ({ read }) => pageserver.withToken(read).timelineIdentity(timelineId))).hasWal,
  });
}
