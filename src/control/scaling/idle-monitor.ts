/**
 * Polls the active endpoints, and suspends the idle ones as suspend.ts decides. It also restarts endpoints that stopped
 * with enabled subscriptions, after a crash or a platform restart: no client would wake them, and the publisher retains
 * WAL for them. job-wakes.ts does the same for scheduled jobs.
 *
 * Endpoints are checked independently. An unresponsive compute is checked again only after its previous check has
 * ended.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { sharedTurn } from '../../base/concurrency/own-turn.ts';
import type { ControlContext } from '../core/context.ts';
import type { Endpoints } from '../endpoints/endpoints.ts';
import type { EndpointRow } from '../metadata/metadata.ts';
import { decideSuspend, effectiveSuspendTimeout, type SuspendDecision } from '../endpoints/suspend.ts';
import { JobWakes } from './job-wakes.ts';

const POLL_INTERVAL_MS = 2000;
/** The time between the checks of two endpoints. It shrinks only if a round would exceed `ROUND_MS_MAX`. */
const CHECK_GAP_MS = 40;
const ROUND_MS_MAX = 10_000;
/** `last_active` is updated at most once per this interval. It is only informational, and each write costs an fsync. */
const LAST_ACTIVE_STEP_MS = 60_000;
/**
 * The initial delay between automatic restarts of a compute with enabled subscriptions. It doubles with each restart
 * until the compute is stable.
 */
const RESTART_DELAY_MS = 2000;
const RESTART_DELAY_MS_MAX = 300_000;
/** A compute that has run for this long counts as stable, which resets its restart backoff. */
const STABLE_AFTER_MS = 60_000;
/** How often the control plane rereads a compute's roles and databases while the compute writes no WAL. */
const CATALOG_REFRESH_MS = 20_000;

export class IdleMonitor {
  readonly #context: ControlContext;
  readonly #endpoints: Endpoints;
  readonly #jobs: JobWakes;
  readonly #lastActiveMs = new Map<string, number>();
  readonly #catalogLooks = new Map<string, { readonly lsn: string | undefined; readonly atMs: number }>();
  #timer: NodeJS.Timeout | undefined;
  readonly #closing = new AbortController();
  #nextCheckAtMs = 0;
  /** The running idle checks, by endpoint ID. */
  readonly #looks = new Map<string, Promise<void>>();
  /** The backoff state of automatic restarts, by endpoint ID. */
  readonly #restarts = new Map<string, { readonly delayMs: number; readonly nextMs: number }>();

  constructor(context: ControlContext, endpoints: Endpoints) {
    this.#context = context;
    this.#endpoints = endpoints;
    this.#jobs = new JobWakes(context, endpoints);
  }

  start(): void {
    this.#timer = setInterval(() => {
      this.poll(CHECK_GAP_MS).catch((error: unknown) =>
        this.#context.log.error({ err: error }, 'could not check for idle endpoints'),
      );
    }, POLL_INTERVAL_MS);
    this.#timer.unref();
  }

  async close(): Promise<void> {
    clearInterval(this.#timer);
    this.#closing.abort();
    await Promise.allSettled(this.#looks.values());
  }

  /**
   * Checks every active endpoint whose previous check has ended, and restarts stopped endpoints that have enabled
   * subscriptions.
   */
  async poll(gapMs = 0): Promise<void> {
    for (const endpoint of this.#endpoints.records.missed()) this.#restart(endpoint);
    this.#jobs.wakeDue();
    this.#endpoints.lifecycle.wakes.check();
    const active = this.#endpoints.records.active();
    this.#endpoints.nodes.push(active);
    const ids = new Set(active.map((endpoint) => endpoint.id));
    for (const known of [this.#lastActiveMs, this.#catalogLooks]) {
      for (const id of known.keys()) if (!ids.has(id)) known.delete(id);
    }
    const free = active.filter((endpoint) => !this.#looks.has(endpoint.id));
    await Promise.all(
      free.map((endpoint) => {
        const check =
          gapMs === 0
            ? this.#check(endpoint)
            : this.#checkLater(endpoint.id, Math.min(gapMs, ROUND_MS_MAX / active.length));
        const look = check.finally(() => this.#looks.delete(endpoint.id));
        this.#looks.set(endpoint.id, look);
        return look;
      }),
    );
  }

  #restart({ id, project_id: projectId, subscriptions }: EndpointRow): void {
    if (this.#context.disk?.level === 'exhausted') return;
    const nowMs = this.#context.now();
    const last = this.#restarts.get(id);
    if (last !== undefined && nowMs < last.nextMs) return;
    const delayMs = last === undefined ? RESTART_DELAY_MS : Math.min(last.delayMs * 2, RESTART_DELAY_MS_MAX);
    this.#restarts.set(id, { delayMs, nextMs: nowMs + delayMs });
    this.#context.log.info({ endpointId: id, subscriptions }, 'starting an endpoint that has enabled subscriptions');
    this.#endpoints.lifecycle.start(projectId, id);
  }

  async #checkLater(endpointId: string, gapMs: number): Promise<void> {
    const delayMs = Math.max(0, this.#nextCheckAtMs - performance.now());
    this.#nextCheckAtMs = performance.now() + delayMs + gapMs;
    const { signal } = this.#closing;
    await sleep(delayMs, undefined, { signal }).catch(() => {});
    await sharedTurn('polls');
    const endpoint = signal.aborted ? undefined : this.#endpoints.records.row(endpointId);
    if (endpoint?.state === 'active' && endpoint.deleted_at === null) await this.#check(endpoint);
  }

  async #check(endpoint: EndpointRow): Promise<void> {
    if (this.#context.computes.running(endpoint.id) === undefined) {
      this.#endpoints.lifecycle.noteStopped(endpoint.id);
      return;
    }
    if (!this.#endpoints.records.hasClients(endpoint)) return;
    if (this.#context.now() - (endpoint.started_at ?? 0) >= STABLE_AFTER_MS) this.#restarts.delete(endpoint.id);
    const decision = await this.#decide(endpoint);
    await this.#refreshCatalog(endpoint, decision.lsn);
    if (decision.kind === 'stay' || this.#jobs.isKnownToBeNeeded(endpoint.id)) return;
    // Run the compute's maintenance outside the endpoint's mutex, so that clients do not wait for it.
    if (await this.#context.computes.maintain(endpoint.id, decision.lastActiveMs)) return;
    const suspended = await this.#endpoints.lifecycle.suspendIf(
      endpoint.id,
      async () => (await this.#decide(endpoint)).kind === 'suspend' && !(await this.#jobs.isNeeded(endpoint)),
    );
    if (suspended) this.#context.log.info({ endpointId: endpoint.id }, 'idle endpoint suspended');
  }

  /**
   * Refreshes the control plane's copy of the branch's roles and databases if the compute's LSN has advanced. They
   * cannot change unless WAL is written. It also refreshes them periodically at an unchanged LSN, because an earlier
   * refresh may have failed silently.
   */
  async #refreshCatalog({ id, branch_id: branchId }: EndpointRow, lsn: string | undefined): Promise<void> {
    const nowMs = this.#context.now();
    const last = this.#catalogLooks.get(id);
    if (lsn !== undefined && lsn === last?.lsn && nowMs - last.atMs < CATALOG_REFRESH_MS) return;
    this.#catalogLooks.set(id, { lsn, atMs: nowMs });
    await this.#endpoints.catalogSync.look(branchId);
  }

  async #decide(endpoint: EndpointRow): Promise<SuspendDecision & { readonly lsn: string | undefined }> {
    const { computes, config, now, log, metadata } = this.#context;
    const timeoutSeconds = effectiveSuspendTimeout(endpoint.suspend_timeout_seconds, config.suspendTimeoutSeconds);
    // Count the compute's start as activity. If the endpoint was suspended and woken between two polls, the cached
    // activity time belongs to the previous compute.
    const { started_at: startedAtMs } = endpoint;
    const lastActiveMs = Math.max(this.#lastActiveMs.get(endpoint.id) ?? startedAtMs ?? now(), startedAtMs ?? 0);
    const sample = await computes.activity(endpoint.id).catch((error: unknown) => {
      log.debug({ endpointId: endpoint.id, err: error }, 'could not read the activity of a compute');
      return undefined;
    });
    this.#endpoints.nodes.saw(endpoint.id, sample?.lsn);
    if (sample !== undefined) {
      const subscriptions = JSON.stringify(sample.subscriptionNames);
      if (subscriptions !== endpoint.subscriptions) metadata.update('endpoints', endpoint.id, { subscriptions });
    }
    const decision: SuspendDecision = this.#endpoints.lifecycle.isKeptAwake(endpoint.id)
      ? { kind: 'stay', lastActiveMs: now() }
      : decideSuspend({ nowMs: now(), lastActiveMs, timeoutSeconds, sample });
    this.#lastActiveMs.set(endpoint.id, decision.lastActiveMs);
    this.#endpoints.lifecycle.wakes.noteUse(endpoint.id, decision.lastActiveMs);
    if (decision.lastActiveMs - (endpoint.last_active ?? 0) >= LAST_ACTIVE_STEP_MS) {
      metadata.update('endpoints', endpoint.id, { last_active: decision.lastActiveMs });
    }
    return { ...decision, lsn: sample?.lsn };
  }
}
