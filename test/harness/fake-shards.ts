/**
 * An in-memory fake of the compute agent's shard operations, for fake-world.ts. It checks the version numbers of shard
 * layouts, and records its calls.
 */
import assert from 'node:assert/strict';
import { setImmediate as turn } from 'node:timers/promises';
import type { CatalogChange, ComputeSpec } from '../../src/api/control.ts';
import type { Declaration, ShardSpec, ShardState } from '../../src/api/shards/layout.ts';
import type { ComputeShards, Drain, ReferenceCopies, ShardSteps, ShardUsage } from '../../src/api/shards/service.ts';
import { StrataError } from '../../src/base/errors.ts';

type Decision = Awaited<ReturnType<ComputeShards['decision']>>;
type ChangeCatalog = (endpointId: string, change: CatalogChange) => Promise<unknown>;

export class FakeShards implements ComputeShards {
  /**
   * The calls that the fake compute agent has received, for tests to assert on. An example entry is `adopt ep-…`. A
   * call that blocks a shard's writes is recorded as `drain`, and one that also blocks its reads as `close`.
   */
  readonly calls: string[] = [];
  /** A hook that a test can set. It runs before each call to the fake agent takes effect. */
  before: (name: string, endpointId: string) => void | Promise<void> = () => {};
  /**
   * For each upcoming attempt to drain a shard, in order: the sessions that the fake agent reports as blocking the
   * attempt.
   */
  readonly blockers: string[][] = [];
  /** The names of prepared transactions, by timeline. */
  readonly preparedNames = new Map<string, string[]>();
  /**
   * The outcome that the fake agent reports for each two-phase commit, by prepared transaction name. The default is
   * `rollback`.
   */
  readonly decisions = new Map<string, Decision>();
  /**
   * Simulates a cleanup that takes several batches after a shard split. For each timeline, this is the number of
   * further `clean` calls that report that rows of other shards still remain.
   */
  readonly foreignBatches = new Map<string, number>();
  /** The time that a shard's clock was told to pass, by call: `start ep-…` or `commit NAME`. */
  readonly awaitedUs = new Map<string, number | undefined>();
  readonly #specs: Map<string, ComputeSpec>;
  readonly #changeCatalog: ChangeCatalog;
  /** Pending catalog changes, by the name of their prepared transaction. */
  readonly #changes = new Map<string, CatalogChange>();
  readonly #closed = new WeakSet<ComputeSpec>();

  /** `specs` has the `ComputeSpec` of each running fake compute, by endpoint ID. */
  constructor(specs: Map<string, ComputeSpec>, changeCatalog: ChangeCatalog) {
    this.#changeCatalog = changeCatalog;
    this.#specs = specs;
  }

  isClosed(endpointId: string): boolean {
    return this.#closed.has(this.#specs.get(endpointId)!);
  }

  async install(endpointId: string, _database: string, _declaration: Declaration): Promise<number> {
    await this.#call('install', endpointId);
    return 16_384;
  }

  async firstFreeNumber(): Promise<number> {
    return 2;
  }

  async finishStart(endpointId: string, lastCommitUs?: number): Promise<undefined> {
    this.awaitedUs.set(`start ${endpointId}`, lastCommitUs);
  }

  async referenceCopies(): Promise<ReferenceCopies> {
    return { turn: '0', checksums: {} };
  }

  async uninstall(endpointId: string): Promise<void> {
    await this.#call('uninstall', endpointId);
  }

  async assign(endpointId: string, shard: ShardSpec): Promise<void> {
    if (!this.#specs.has(endpointId)) return;
    const spec = await this.#call('assign', endpointId);
    assert(spec.shard !== undefined, 'a compute learns at its start that it is a shard');
    this.#specs.set(endpointId, { ...spec, shard });
  }

  async drain(endpointId: string, version: number, { allowsReads }: Drain): Promise<readonly string[]> {
    this.#closed.add(await this.#call(allowsReads ? 'drain' : 'close', endpointId, version));
    return this.blockers.shift() ?? [];
  }

  async run<Name extends keyof ShardSteps>(
    endpointId: string,
    version: number,
    step: Name,
    ..._args: Parameters<ShardSteps[Name]>
  ): Promise<ReturnType<ShardSteps[Name]>> {
    const { timelineId } = await this.#call(step, endpointId, version);
    const left = this.foreignBatches.get(timelineId) ?? 0;
    if (step === 'clean' && left > 0) this.foreignBatches.set(timelineId, left - 1);
    const results: Record<string, unknown> = {
      clean: left === 0,
      listDecisions: [],
      expectMove: 'token',
      readMoved: { rows: '[]', isLast: true },
    };
    return results[step] as ReturnType<ShardSteps[Name]>;
  }

  async prepared(endpointId: string): Promise<readonly string[]> {
    return this.preparedNames.get((await this.#call('prepared', endpointId)).timelineId) ?? [];
  }

  async decision(endpointId: string, name: string): Promise<Decision> {
    await this.#call('decision', endpointId);
    return this.decisions.get(name) ?? 'rollback';
  }

  async finish(endpointId: string, name: string, decision: 'commit' | 'rollback', afterUs?: number): Promise<void> {
    this.awaitedUs.set(`${decision} ${name}`, afterUs);
    const { timelineId } = await this.#call(`${decision} ${name}`, endpointId);
    this.preparedNames.set(
      timelineId,
      this.preparedNames.get(timelineId)!.filter((each) => each !== name),
    );
    const change = this.#changes.get(name);
    if (change !== undefined && decision === 'commit') await this.#changeCatalog(endpointId, change);
  }

  async commitChange(
    endpointId: string,
    name: string,
    change: CatalogChange,
    prepareOthers: () => Promise<number>,
  ): Promise<number> {
    await prepareOthers();
    await this.#changeCatalog(endpointId, change);
    this.decisions.set(name, 'commit');
    return 0;
  }

  async prepareChange(endpointId: string, name: string, change: CatalogChange): Promise<number> {
    const { timelineId } = await this.#call('prepareChange', endpointId);
    this.preparedNames.set(timelineId, [...(this.preparedNames.get(timelineId) ?? []), name]);
    this.#changes.set(name, change);
    return 0;
  }

  async holdingCommits(endpointId: string, work: () => Promise<void>): Promise<void> {
    await this.#call('hold', endpointId);
    await work();
    await this.#call('release', endpointId);
  }

  async usage(endpointId: string): Promise<ShardUsage> {
    const { timelineId } = await this.#call('usage', endpointId);
    return { isClean: (this.foreignBatches.get(timelineId) ?? 0) === 0, transactions: 7 };
  }

  async state(endpointId: string): Promise<ShardState> {
    return { spec: (await this.#call('state', endpointId)).shard! };
  }

  async #call(name: string, endpointId: string, version?: number): Promise<ComputeSpec> {
    this.calls.push(`${name} ${endpointId}`);
    await turn();
    await this.before(name, endpointId);
    const spec = this.#specs.get(endpointId);
    if (spec === undefined) throw new StrataError('unavailable', `endpoint ${endpointId} is not running`);
    if (version === undefined || spec.shard?.version === version) return spec;
    throw new StrataError('conflict', `endpoint ${endpointId} has layout ${spec.shard?.version}, not ${version}`);
  }
}
