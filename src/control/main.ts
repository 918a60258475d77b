/**
 * The control role: the control plane, its HTTP API and its background jobs. It starts in four steps: the constructor,
 * `createApi`, `recover` and `start`. Between the steps, the caller starts what the next step needs.
 */
import { join } from 'node:path';
import type { FastifyInstance } from 'fastify';
import type { JobRunner } from '../api/jobs/job.ts';
import type { HoldShards } from '../api/backups.ts';
import type { ComputeSizes } from '../api/settings/compute-sizes.ts';
import type { WakeService } from '../api/wake.ts';
import type { WalKeys } from '../api/wal-keys.ts';
import type { DiskMonitor } from '../base/disk/disk-monitor.ts';
import type { Cleanup } from '../base/process/cleanup.ts';
import { uploadMetrics } from './usage/upload-report.ts';
import { readResources, resourceMetrics } from './admission/resource-report.ts';
import { BranchRecycler, type RecyclerParts } from './branches/branch-recycler.ts';
import { Control, type ControlOptions } from './control.ts';
import { otherBuildNotes } from './core/pg-builds.ts';
import type { StoreOwnership } from './core/store-ownership.ts';
import { followMetrics } from './follow/follow-status.ts';
import { Gateways, type GatewaysOptions } from './gateways/gateways.ts';
import { sizeMetric } from './endpoints/compute-size.ts';
import { createApiServer, type PlatformAdmin } from './http/server.ts';
import { Autoscaler } from './scaling/autoscaler.ts';
import { Consumption } from './usage/consumption.ts';
import { MetricHistory } from './usage/metric-history.ts';
import { Accounts, type AccountsConfig } from './users/accounts.ts';

export interface ControlRoleConfig extends Omit<ControlOptions, 'now'> {
  readonly sizes: ComputeSizes;
  readonly disk: DiskMonitor;
  readonly ownership: StoreOwnership | undefined;
  readonly accounts: AccountsConfig;
}

export const FIRST_PROJECT_NAME = 'first';

export class ControlRole {
  readonly #dataDirectory: string;
  readonly #cleanup: Cleanup;
  readonly #control: Control;
  readonly #autoscaler: Autoscaler;
  readonly #consumption: Consumption;
  readonly #accounts: Accounts;
  #history: MetricHistory | undefined;
  #gateways: Gateways | undefined;
  #isReady = false;

  constructor({ sizes, accounts, ...options }: ControlRoleConfig, cleanup: Cleanup) {
    const { dataDirectory } = options;
    this.#dataDirectory = dataDirectory;
    this.#cleanup = cleanup;
    const control = Control.open(options);
    this.#control = control;
    cleanup.add(() => control.close());
    control.endpoints.lifecycle.sizes = sizes;
    this.#autoscaler = new Autoscaler(control.context, control.endpoints);
    cleanup.add(() => this.#autoscaler.close());
    this.#consumption = new Consumption(control.context);
    cleanup.add(() => this.#consumption.close());
    this.#accounts = new Accounts(control, accounts);
  }

  /** Creates the API server. It is not listening yet, and does not report readiness before `start`. */
  createApi({ readMetrics, ...admin }: PlatformAdmin): FastifyInstance {
    const control = this.#control;
    const metrics = async () => [
      ...(await readMetrics()),
      ...followMetrics(control),
      ...(admin.scheduledBackups?.metrics() ?? []),
      ...(admin.copies?.drills.metrics() ?? []),
      sizeMetric(control.endpoints.records.active()),
      ...(await readResources(control.context, control.endpoints.lifecycle.wakes).then(resourceMetrics, () => [])),
    ];
    const history = new MetricHistory({
      path: join(this.#dataDirectory, 'metrics.db'),
      read: metrics,
      now: Date.now,
      log: control.context.log,
    });
    this.#history = history;
    this.#cleanup.add(() => history.close());
    const api = createApiServer({
      ...admin,
      control,
      accounts: this.#accounts,
      consumption: this.#consumption,
      metrics: async () =>
        (await Promise.all([metrics(), uploadMetrics(control.context.storage), control.quotaReport.metrics()])).flat(),
      history,
      isReady: () => this.#isReady,
      published: () => this.#gateways?.settled(),
    });
    this.#cleanup.add(async () => {
      await api.close();
    });
    return api;
  }

  /** Returns true if a compute that an agent reports may keep running. May be called before `recover`. */
  adopt(endpointId: string, timelineId: string): boolean {
    return this.#control.endpoints.lifecycle.adopt(endpointId, timelineId);
  }

  /** Resumes interrupted operations, and creates a project if there is none. Endpoints can be woken after that. */
  async recover(progress: (text: string) => void): Promise<WakeService & WalKeys> {
    const control = this.#control;
    await control.recover();
    for (const note of otherBuildNotes(control.context)) progress(note);
    if (control.projects.oldest() === undefined) {
      progress('creating the first project');
      await control.projects.create({ name: FIRST_PROJECT_NAME });
    }
    return control;
  }

  /**
   * In a multi-host cluster, starts sending routes to the proxies and admission rules to the agents' gateways. Call it
   * after `recover`.
   */
  startGateways(options: GatewaysOptions): Gateways {
    const control = this.#control;
    const gateways = new Gateways(control.context, control, options);
    this.#gateways = control.endpoints.lifecycle.gateways = gateways;
    this.#cleanup.add(() => gateways.close());
    return gateways;
  }

  /** Starts the background jobs and reports readiness. */
  start(): void {
    this.#control.startMonitors();
    this.#autoscaler.start();
    this.#consumption.start();
    this.#history?.start();
    this.#isReady = true;
  }

  /** Call it when the platform has begun to upload continuously. */
  own(ownership: StoreOwnership): void {
    this.#control.own(ownership);
  }

  get jobs(): JobRunner {
    return this.#control.operations;
  }

  readonly holdShards: HoldShards = (homeTimelineId, work) => this.#control.shards.holding(homeTimelineId, work);

  /** Remembers the state of a test's new branch, so that the branch can be recycled after the test. */
  recyclerOf(branchId: string, isUnwritten: RecyclerParts['isUnwritten']): BranchRecycler {
    const { context, catalog, endpoints } = this.#control;
    return new BranchRecycler({ context, catalog, endpoints, isUnwritten }, branchId);
  }

  async wake(endpointId: string): Promise<void> {
    await this.#control.endpoints.lifecycle.wake(endpointId);
  }

  defaultConnectionUri(): Promise<string> {
    return this.#control.defaultConnectionUri();
  }

  /** Returns the path of a one-time sign-in link for the console. */
  createConsoleLink(): string {
    return this.#accounts.sessions.createLink(null);
  }
}
