/** Comparisons and merges run in child processes, so that they cannot delay wakes or exhaust the agent's memory. */
import { join } from 'node:path';
import type { Logger } from '../../base/log.ts';
import type { SharedCpu } from '../../base/process/cpu-affinity.ts';
import { WorkerPool } from '../../base/process/worker-pool.ts';
import { withoutPgVariables } from '../../postgres/pg-variables.ts';
import type { MergeService } from './merge-service.ts';

export type MergeWorkers = WorkerPool<MergeService>;

/**
 * How long an idle merge worker keeps running, because a merge often follows soon after its preview. The computes
 * started for a branch comparison stay active for the same time.
 */
const IDLE_MS = 60_000;
const WORKERS_MAX = 4;

export function mergeWorkers(cpus: SharedCpu | undefined, log: Logger): MergeWorkers {
  return new WorkerPool({
    name: 'merge worker',
    script: join(import.meta.dirname, 'merge-worker.ts'),
    nodeFlags: ['--disable-warning=ExperimentalWarning'],
    env: withoutPgVariables(process.env),
    workersMax: WORKERS_MAX,
    idleMs: IDLE_MS,
    onStarted: (child) => cpus?.place(child, false),
    log,
  });
}
