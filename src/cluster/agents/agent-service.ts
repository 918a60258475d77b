/**
 * The RPC services that a compute agent offers to a cluster's control plane, and the report that the agent sends with
 * each heartbeat.
 */
import { dirname } from 'node:path';
import { maskerService } from '../../agent/masking/sent-refresh.ts';
import type { AnyCompute } from '../../agent/computes.ts';
import type { LocalAgent } from '../../agent/main.ts';
import type { FileOwner } from '../../api/agent.ts';
import type { ComputeSpec, StartedCompute } from '../../api/control.ts';
import type { ConfinementStatus } from '../../api/settings/confinement.ts';
import type { InstalledPackage } from '../../api/settings/extensions.ts';
import type { HostMemory, StoppedBranch } from '../../api/settings/host-resources.ts';
import type { PgBuildName } from '../../api/settings/pg-builds.ts';
import type { RunningCompute } from '../../api/wake.ts';
import { KeyedMutex } from '../../base/concurrency/keyed-mutex.ts';
import { findExtensionFile, usedExtensionFiles } from '../../compute/admin/extensions.ts';
import { installedPackages } from '../../compute/packages/server-environment.ts';
import type { ReportedBuild } from './agent-builds.ts';
import { mergerService } from './remote-merger.ts';

export interface ReportedCompute extends Pick<
  ComputeSpec,
  'projectId' | 'tenantId' | 'timelineId' | 'readOnly' | 'isPointInTime'
> {
  readonly running: RunningCompute;
}

/** The libraries and control files that a compute has used. */
export interface UsedExtensions extends Pick<ComputeSpec, 'projectId' | 'pgVersion'> {
  readonly files: readonly string[];
}

export interface AgentReport {
  /** Sequence number of a heartbeat report, which increases with each report from this agent process. */
  readonly sequence: number;
  /** The computes that accept connections. */
  readonly computes: readonly ReportedCompute[];
  /** Exit reasons of the computes that have stopped since the last report, by endpoint ID. */
  readonly exits: Readonly<Record<string, string>>;
  readonly memory: HostMemory;
  readonly isDiskFull: boolean;
  /** Absent if there are none. */
  readonly stoppedBranches?: readonly StoppedBranch[];
  readonly sizeRefusal?: string | undefined;
  readonly packages: readonly InstalledPackage[];
  readonly builds: readonly ReportedBuild[];
  readonly confinement: ConfinementStatus;
  readonly usedExtensions: readonly UsedExtensions[];
}

/**
 * The result of starting or stopping a compute. Heartbeat reports with a sequence number up to `sequence` were built
 * before the start or stop finished.
 */
export interface Changed<Result> {
  readonly result: Result;
  readonly sequence: number;
  /** The host's memory usage after the compute was started or stopped. */
  readonly memory: HostMemory;
  /** Those of a compute that was stopped, which no report may have had. */
  readonly usedExtensions: readonly UsedExtensions[];
}

export interface AgentServiceOptions {
  readonly agent: LocalAgent;
  readonly isDiskFull: () => boolean;
  /** Sends a report to the control plane immediately. */
  readonly notify: () => void;
  /** Awaited before the reply to each start or stop of a compute, whether or not it succeeded. */
  readonly beforeReply?: () => Promise<void>;
  /** Called after each compute start, whether or not it succeeded. */
  readonly onStart?: ((endpointId: string) => void) | undefined;
}

/** How often the reports check which extension packages are installed. */
const PACKAGES_INTERVAL_MS = 30_000;

export class AgentService {
  readonly #options: AgentServiceOptions;
  /**
   * Serializes calls per endpoint. The control plane cannot do this itself, because after its restart or a lost
   * response it does not know which of its calls are still running.
   */
  readonly #locks = new KeyedMutex();
  #sequence = 0;
  #installed = { packages: installedPackages(), atMs: performance.now() };
  #exits: Record<string, string> = {};

  constructor(options: AgentServiceOptions) {
    this.#options = options;
    options.agent.computes.onExit((endpointId, reason) => {
      this.#exits[endpointId] = reason;
      options.notify();
    });
  }

  /** The RPC services, keyed by the names that remote-agent.ts invokes. */
  get services(): Record<string, object> {
    const { agent } = this.#options;
    return { ...agent, merger: mergerService(agent.merger), masker: maskerService(agent.masker), host: this };
  }

  async report(): Promise<AgentReport> {
    const { agent, isDiskFull } = this.#options;
    const memory = await agent.computes.memory();
    const exits = this.#exits;
    this.#exits = {};
    // A dying compute is already missing from this report, and the control plane reads the reason only then.
    for (const [endpointId, { deathReason }] of agent.computes.all) if (deathReason) exits[endpointId] = deathReason;
    const reported = ({ spec }: AnyCompute): ReportedCompute[] => {
      const running = agent.computes.running(spec.endpointId);
      return running === undefined ? [] : [reportedCompute(spec, running)];
    };
    const computes = [...agent.computes.all.values()].flatMap(reported);
    const sizeRefusal = agent.sizes.refusal;
    if (performance.now() - this.#installed.atMs > PACKAGES_INTERVAL_MS) {
      this.#installed = { packages: installedPackages(), atMs: performance.now() };
    }
    const { packages } = this.#installed;
    const stoppedBranches = agent.computeFiles.stoppedBranches();
    return {
      ...{ sequence: ++this.#sequence, computes, exits, memory, isDiskFull: isDiskFull(), sizeRefusal, packages },
      confinement: agent.computes.confinement(),
      usedExtensions: [...agent.computes.all.values()].flatMap(extensionsUsedBy),
      builds: agent.installations.runnable(),
      ...(stoppedBranches.length > 0 && { stoppedBranches }),
    };
  }

  /**
   * Starts an endpoint's compute, replacing any that is already running. The control plane did not know of the running
   * compute, so that compute's specification is outdated.
   */
  start(spec: ComputeSpec): Promise<Changed<StartedCompute>> {
    const { computes } = this.#options.agent;
    return this.#change(spec.endpointId, async () => {
      await computes.kill(spec.endpointId, false);
      return computes.start(spec).finally(() => this.#options.onStart?.(spec.endpointId));
    });
  }

  suspend(endpointId: string): Promise<Changed<void>> {
    return this.#change(endpointId, () => this.#options.agent.computes.suspend(endpointId));
  }

  kill(endpointId: string, forget: boolean, keepsUnlogged?: boolean): Promise<Changed<void>> {
    return this.#change(endpointId, () => this.#options.agent.computes.kill(endpointId, forget, keepsUnlogged));
  }

  /** Returns those of the libraries and control files that this host's build lacks. */
  async missingExtensions(pgVersion: number, pgBuild: PgBuildName, files: readonly string[]): Promise<string[]> {
    const installation = await this.#options.agent.installations.of(pgVersion, pgBuild);
    return files.filter((file) => findExtensionFile(installation, file) === undefined);
  }

  async removeUnused(
    ownersOf: (endpointIds: string[]) => Promise<ReadonlyMap<string, FileOwner>>,
    changedIds?: readonly string[],
  ): Promise<boolean> {
    const { computeFiles } = this.#options.agent;
    const endpointIds = computeFiles.endpointsToCheck(changedIds);
    const owners = await ownersOf(endpointIds);
    return computeFiles.cleanUp(endpointIds, (id) => owners.get(id)!);
  }

  #change<Result>(endpointId: string, work: () => Promise<Result>): Promise<Changed<Result>> {
    return this.#locks.run(endpointId, async () => {
      const { computes } = this.#options.agent;
      const usedExtensions = extensionsUsedBy(computes.all.get(endpointId));
      const result = await work().finally(this.#options.beforeReply);
      return { result, usedExtensions, memory: await computes.memory(), sequence: this.#sequence };
    });
  }
}

function extensionsUsedBy(compute: AnyCompute | undefined): UsedExtensions[] {
  if (compute === undefined) return [];
  const { projectId, pgVersion } = compute.spec;
  const files = usedExtensionFiles(dirname(compute.socketPath));
  return files.length === 0 ? [] : [{ projectId, pgVersion, files }];
}

export function reportedCompute(
  { projectId, tenantId, timelineId, readOnly, isPointInTime }: ComputeSpec,
  { endpointId, socketPath, tlsClients }: RunningCompute,
): ReportedCompute {
  return {
    ...{ projectId, tenantId, timelineId, running: { endpointId, socketPath, tlsClients } },
    ...(readOnly === undefined ? {} : { readOnly }),
    ...(isPointInTime === undefined ? {} : { isPointInTime }),
  };
}
