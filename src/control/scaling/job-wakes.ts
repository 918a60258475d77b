/**
 * Makes pg_cron's jobs and scale to zero work together. pg_cron skips a run unless it was already running when the
 * minute began, so an endpoint is started ahead of its next job, and stays active until then. That applies to default
 * and protected branches, unless `WAKE_FOR_JOBS` decides otherwise.
 *
 * The time of that job is read when the endpoint is suspended, and stored in `next_job_at`. Whenever it may be wrong,
 * as after a crash or a restore, the column says that a job is due. One start and suspend then correct it.
 */
import { JOBS_DATABASE, WAKE_FOR_JOBS } from '../../api/settings/preload-libraries.ts';
import type { ControlContext } from '../core/context.ts';
import { preloadsScheduler } from '../endpoints/compute-specs.ts';
import { ownSettingsOf } from '../endpoints/pg-settings.ts';
import type { Endpoints } from '../endpoints/endpoints.ts';
import type { EndpointRow } from '../metadata/metadata.ts';

/** How long before a job its endpoint is started. */
const LEAD_MS = 20_000;
/** An endpoint is not suspended this shortly before its wake, or before a job that its shutdown could interrupt. */
const MARGIN_MS = 5_000;
const [RETRY_MS, RETRY_MS_MAX] = [2_000, 300_000];

export class JobWakes {
  readonly #context: ControlContext;
  readonly #endpoints: Endpoints;
  /** The last start of each endpoint, with the `next_job_at` that caused it. */
  readonly #starts = new Map<string, { readonly dueMs: number; readonly atMs: number; readonly delayMs: number }>();
  /** Until when each endpoint is known to be needed by its jobs. */
  readonly #neededUntilMs = new Map<string, number>();

  constructor(context: ControlContext, endpoints: Endpoints) {
    this.#context = context;
    this.#endpoints = endpoints;
  }

  /** Starts the idle endpoints whose next job is near. An endpoint that fails or crashes is retried ever later. */
  wakeDue(): void {
    const { now, log, disk } = this.#context;
    const nowMs = now();
    for (const [id, untilMs] of this.#neededUntilMs) if (untilMs <= nowMs) this.#neededUntilMs.delete(id);
    for (const [id, { atMs }] of this.#starts) if (nowMs - atMs > 2 * RETRY_MS_MAX) this.#starts.delete(id);
    if (disk?.level === 'exhausted') return;
    for (const endpoint of this.#endpoints.records.dueBy(nowMs + LEAD_MS)) {
      const { id, project_id: projectId, next_job_at: dueMs } = endpoint;
      if (!this.#wakesForJobs(endpoint) || !this.#hasScheduler(projectId)) continue;
      const last = this.#starts.get(id);
      const isRetry = last?.dueMs === dueMs;
      if (isRetry && nowMs < last.atMs + last.delayMs) continue;
      const delayMs = isRetry ? Math.min(2 * last.delayMs, RETRY_MS_MAX) : RETRY_MS;
      this.#starts.set(id, { dueMs: dueMs!, atMs: nowMs, delayMs });
      log.info({ endpointId: id }, 'starting an endpoint for its scheduled jobs');
      this.#endpoints.lifecycle.start(projectId, id);
    }
  }

  /** Returns true if the last answer of `isNeeded` still holds. */
  isKnownToBeNeeded(endpointId: string): boolean {
    return this.#neededUntilMs.has(endpointId);
  }

  /** Returns true if an endpoint without clients must stay active for a job that has no process yet. */
  async isNeeded(endpoint: EndpointRow): Promise<boolean> {
    const { computes, now, log } = this.#context;
    const { id, type } = endpoint;
    const database = ownSettingsOf(endpoint)[JOBS_DATABASE];
    if (database === undefined || type !== 'read_write' || !this.#hasScheduler(endpoint.project_id)) return false;
    const wakes = this.#wakesForJobs(endpoint);
    const sample = await computes.activity(id, database).catch((error: unknown) => {
      log.debug({ endpointId: id, err: error }, 'could not read the scheduled jobs of a compute');
      return undefined;
    });
    if (sample === undefined) return wakes;
    const { isStarting = false, hasInterval = false, nextInMs = Infinity } = sample.jobs ?? {};
    const isNear = nextInMs <= MARGIN_MS + (wakes ? LEAD_MS : 0);
    if (isNear || (wakes && hasInterval)) this.#neededUntilMs.set(id, now() + (isNear ? nextInMs : LEAD_MS));
    return isStarting || this.isKnownToBeNeeded(id) || sample.clientCount > 0;
  }

  #wakesForJobs(endpoint: EndpointRow): boolean {
    const setting = ownSettingsOf(endpoint)[WAKE_FOR_JOBS];
    if (setting !== undefined) return setting === 'on';
    const branch = this.#context.metadata.byId('branches', endpoint.branch_id)!;
    return branch.is_default === 1 || branch.protected === 1;
  }

  /** Without the library, the jobs stay in their table but do not run. Their time is kept for when it returns. */
  #hasScheduler(projectId: string): boolean {
    return preloadsScheduler(this.#context.metadata.byId('projects', projectId)!);
  }
}
