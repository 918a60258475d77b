/**
 * Tracks the compute starts of sharded branches, and runs the steps that such a compute needs after it has started and
 * before its first client.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import type { ComputeSpec, StartedCompute } from '../../api/control.ts';
import { StrataError } from '../../base/errors.ts';
import { within } from '../../base/time-limit.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { ControlContext } from '../core/context.ts';
import { currentLayout, homeOf, isShard } from '../metadata/shard-layouts.ts';
import type { BranchRow, EndpointRow } from '../metadata/metadata.ts';
import type { ShardEndpoints } from './shard-endpoints.ts';

const DECISION_TIMEOUT_MS = 30_000;
const DECISION_POLL_MS = 50;
const LAST_COMMIT_TIMEOUT_MS = 20_000;

type WithCompute = <T>(branch: BranchRow, use: (endpoint: EndpointRow) => Promise<T>) => Promise<T>;

export class ShardStarts {
  readonly #context: ControlContext;
  readonly #shards: ShardEndpoints;
  readonly #withCompute: WithCompute;
  /** How many compute starts were attempted for each endpoint of a sharded branch, by endpoint ID. */
  readonly #counts = new Map<string, number>();

  constructor(context: ControlContext, shards: ShardEndpoints, withCompute: WithCompute) {
    this.#context = context;
    this.#shards = shards;
    this.#withCompute = withCompute;
  }

  /**
   * Returns how many starts of the endpoint's compute were attempted, including failed ones. Each attempt reads the
   * shard layout anew.
   */
  count(endpointId: string): number {
    return this.#counts.get(endpointId) ?? 0;
  }

  /** Whether the branch is a shard that its layout does not list yet. */
  isBeingAdded(branch: BranchRow): boolean {
    const { metadata } = this.#context;
    const home = isShard(branch) ? homeOf(metadata, branch) : undefined;
    return home !== undefined && !currentLayout(metadata, home)?.shards.some(({ branchId }) => branchId === branch.id);
  }

  forget(endpointId: string): void {
    this.#counts.delete(endpointId);
  }

  /**
   * Starts a compute of a sharded branch, prepares it for clients, and kills it if that fails. The caller must hold the
   * endpoint's mutex, and must not have awaited anything since building `spec`.
   */
  async start(spec: ComputeSpec): Promise<StartedCompute> {
    const { endpointId } = spec;
    this.#counts.set(endpointId, this.count(endpointId) + 1);
    const started = await this.#context.computes.start(spec);
    try {
      await this.#prepare(spec);
    } catch (error) {
      await this.#context.computes.kill(endpointId, false, true);
      throw error;
    }
    return started;
  }

  /**
   * Commits or rolls back a shard's prepared transactions as the home shard has decided. Resolves to the undecided
   * ones.
   */
  async finishPrepared(home: BranchRow, endpointId: string, olderThanMs: number): Promise<string[]> {
    const { computeShards, storage, log } = this.#context;
    const names = await computeShards.prepared(endpointId, olderThanMs);
    if (names.length === 0) return [];
    const finishAll = async ({ id: homeId }: EndpointRow): Promise<string[]> => {
      const undecided: string[] = [];
      for (const name of names) {
        const decision = await computeShards.decision(homeId, name);
        this.#rejectRestored(home, homeId);
        // A copy at a time must not have the commit without the home shard's decision.
        const afterUs = decision === 'commit' ? await this.#lastCommitUs(home, (id) => storage.headLsn(id)) : undefined;
        if (decision === 'undecided') undecided.push(name);
        else await computeShards.finish(endpointId, name, decision, afterUs);
        log.debug({ endpointId, name, decision }, 'asked the home shard about a prepared transaction');
      }
      return undecided;
    };
    // This call needs a timeout to avoid a deadlock. It waits for the mutex of the home shard's endpoint, whose holder
    // may be waiting for the mutex of this shard's endpoint.
    return within(
      DECISION_TIMEOUT_MS,
      this.#withCompute(home, finishAll),
      'asking the home shard about prepared transactions',
    );
  }

  async #prepare({ endpointId, branchId, readOnly, shard }: ComputeSpec): Promise<void> {
    const { metadata, computeShards, storage, log } = this.#context;
    const branch = metadata.byId('branches', branchId)!;
    // Changes of the shard layout are not sent to computes that are still starting. So if this compute's shard
    // configuration has changed since its start began, send the current one now.
    const current = this.#shards.specOf(branch);
    if (current !== undefined && !isDeepStrictEqual(current, shard)) await computeShards.assign(endpointId, current);
    // The steps below resolve prepared transactions and upgrade the shard's schema. Skip them for an unsharded branch
    // or a read replica. Also skip them for a shard that a split is still creating, which starts without prepared
    // transactions.
    if (current === undefined || readOnly === true || current.buckets.end === 0) return;
    if (isShard(branch)) await this.#finishAllPrepared(homeOf(metadata, branch)!, endpointId);
    // A start on another host has waited for the pageserver to ingest all earlier commits.
    const lastCommitUs = await this.#lastCommitUs(branch, async (id) => (await storage.status(id)).newestLsn);
    // Only log a problem: the shard works without the step that failed, and its next start repeats it.
    const problem = await computeShards.finishStart(endpointId, lastCommitUs);
    if (problem) log.warn({ endpointId, problem }, 'could not upgrade the schema or the sequences of a shard');
  }

  /** Returns the time that a shard's clock must pass. On a single machine, all shards have the same clock. */
  async #lastCommitUs({ timeline_id: id }: BranchRow, lsnOf: (id: string) => Promise<Lsn>) {
    const { storage, config } = this.#context;
    if (config.hasStandbys !== true) return undefined;
    const time = lsnOf(id).then((lsn) => storage.timestampOfLsn(id, lsn));
    return within(LAST_COMMIT_TIMEOUT_MS, time, "reading the time of a shard's last commit from the pageserver");
  }

  async #finishAllPrepared(home: BranchRow, endpointId: string): Promise<void> {
    const deadlineMs = performance.now() + DECISION_TIMEOUT_MS;
    for (;;) {
      const [undecided] = await this.finishPrepared(home, endpointId, 0);
      if (undecided === undefined) return;
      if (performance.now() > deadlineMs) {
        const message =
          `could not start endpoint ${endpointId} ` +
          `because the home shard has not decided transaction ${undecided}: connect again`;
        throw new StrataError('unavailable', message);
      }
      await sleep(DECISION_POLL_MS);
    }
  }

  /**
   * Throws if a restore has replaced the home shard's data since the row `home` was read. The home shard records
   * whether each prepared transaction of the other shards must commit. After a restore, those records no longer apply.
   */
  #rejectRestored(home: BranchRow, homeEndpointId: string): void {
    const { metadata } = this.#context;
    const branch = metadata.byId('branches', metadata.byId('endpoints', homeEndpointId)?.branch_id ?? null);
    if (branch?.timeline_id === home.timeline_id) return;
    throw new StrataError('unavailable', `branch ${home.name} was restored meanwhile: try again`);
  }
}
