/**
 * Fills and refreshes masked branches between the computes of this host. The work runs in child processes, so that it
 * cannot delay wakes. If a worker dies, Postgres rolls back its open transactions.
 */
import { join } from 'node:path';
import type { ComputeSpec } from '../../api/control.ts';
import type {
  ComputeMasker,
  CopyNeeded,
  InspectedSource,
  MaskInspection,
  MaskJob,
  MaskOutcome,
  MaskRefresh,
  MaskWatcher,
} from '../../api/masker/masker.ts';
import type { SeedRequest, SeedsByDatabase } from '../../api/masks/seeds.ts';
import type { Logger } from '../../base/log.ts';
import type { SharedCpu } from '../../base/process/cpu-affinity.ts';
import { WorkerPool } from '../../base/process/worker-pool.ts';
import { withoutPgVariables } from '../../postgres/pg-variables.ts';
import type { LocalComputes } from '../computes.ts';
import { sent } from '../merging/sent-comparison.ts';
import type { Server } from '../schema-copy.ts';
import type { MaskService } from './mask-service.ts';

type MaskedComputes = Pick<LocalComputes, 'start' | 'suspend' | 'requireWriter'>;

const IDLE_MS = 60_000;
const WORKERS_MAX = 4;

export class LocalComputeMasker implements ComputeMasker {
  readonly #computes: MaskedComputes;
  readonly #workers: WorkerPool<MaskService>;

  constructor(computes: MaskedComputes, cpus: SharedCpu | undefined, log: Logger) {
    this.#computes = computes;
    this.#workers = new WorkerPool({
      name: 'mask worker',
      script: join(import.meta.dirname, 'mask-worker.ts'),
      nodeFlags: ['--disable-warning=ExperimentalWarning'],
      env: withoutPgVariables(process.env),
      workersMax: WORKERS_MAX,
      idleMs: IDLE_MS,
      onStarted: (child) => cpus?.place(child, false),
      log,
    });
  }

  inspect(endpointId: string, request: MaskInspection): Promise<InspectedSource> {
    return this.#workers.use((worker) => worker.inspect(this.#server(endpointId), request));
  }

  takeSeeds(endpointId: string, request: SeedRequest): Promise<SeedsByDatabase> {
    return this.#workers.use((worker) => worker.takeSeeds(this.#server(endpointId), request));
  }

  async fill(from: ComputeSpec, to: ComputeSpec, job: MaskJob, watcher: MaskWatcher): Promise<MaskOutcome> {
    await Promise.all([this.#computes.start(from), this.#computes.start(to)]);
    const outcome = await this.#workers.use((worker) =>
      worker.fill(this.#server(from.endpointId), this.#server(to.endpointId), job, watcher),
    );
    await this.#computes.suspend(to.endpointId);
    return outcome;
  }

  refresh(endpointId: string, job: MaskRefresh, watcher: MaskWatcher): Promise<MaskOutcome | CopyNeeded> {
    return this.#workers.use((worker) =>
      worker.refresh(
        [this.#server(job.baseEndpointId), this.#server(job.theirEndpointId), this.#server(endpointId)],
        { ...job, comparison: sent(job.comparison) },
        watcher,
      ),
    );
  }

  close(): void {
    this.#workers.close();
  }

  #server(endpointId: string): Server {
    return { adminAddress: this.#computes.requireWriter(endpointId).adminAddress };
  }
}
