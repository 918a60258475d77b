/**
 * In-memory fakes of storage and computes, for tests of the control plane alone. They check their contracts (ancestors
 * exist, timelines with children are not deleted, calls for one endpoint do not overlap), and fail on demand. The
 * end-to-end tests use the real components.
 */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setImmediate as turn } from 'node:timers/promises';
import type {
  ComputeAdmin,
  ComputeFiles,
  ComputeLifecycle,
  ComputeMerger,
  EndpointMerge,
} from '../../src/api/agent.ts';
import type {
  ActivitySample,
  BranchPoint,
  CatalogChange,
  CatalogSpec,
  ClusterCatalog,
  ComputeExitListener,
  ComputeSpec,
  NewImport,
  NewTimeline,
  StartedCompute,
  Storage,
  StoredTimelines,
  TimelineStatus,
} from '../../src/api/control.ts';
import type {
  ChangesPage,
  ChangedRows,
  ChangedRowsRequest,
  ChangesRequest,
  ImportableCluster,
  ObjectStoreStatus,
  TimelineSizes,
} from '../../src/api/pageserver.ts';
import { DISCARDED_VERIFIER } from '../../src/postgres/auth/passwords.ts';
import type { PgSettings } from '../../src/api/settings/endpoint-settings.ts';
import type { Extension } from '../../src/api/settings/extensions.ts';
import type { PlatformConfinement } from '../../src/api/settings/confinement.ts';
import type { HostMemory } from '../../src/api/settings/host-resources.ts';
import { PRELOAD_LIBRARIES, type PreloadLibrary } from '../../src/api/settings/preload-libraries.ts';
import type { ComparisonReader, MergeOutcome, RowComparison } from '../../src/api/row-comparison.ts';
import type { DatabaseObjects, DescribedTable, ObjectDifference } from '../../src/api/v2/diffs.ts';
import type { RoleLogin, RunningCompute } from '../../src/api/wake.ts';
import { StrataError } from '../../src/base/errors.ts';
import { createLog } from '../../src/base/log.ts';
import type { ByteProgress } from '../../src/base/format.ts';
import type { Lsn } from '../../src/postgres/lsn.ts';
import type { ControlConfig } from '../../src/control/core/context.ts';
import { Control } from '../../src/control/control.ts';
import { STATE_FILE_NAME } from '../../src/control/metadata/metadata.ts';
import { openMetadata } from '../open-metadata.ts';
import { FakeShards } from './fake-shards.ts';
import { FakeMasker } from '../clients/fake-masker.ts';

export const TEMPLATE_LSN = 0x1500000;

const noSource = () => Promise.reject(new Error('the fake world follows no source'));

const NO_FILES: ComputeFiles = {
  cacheBytes: async () => 0,
  cacheUse: async () => ({ limitBytes: 10 * 1024 ** 3, sharedBytes: 3 * 1024 ** 3, privateBytes: 1024 ** 3 }),
  stoppedBranches: () => [],
  discardWal: async () => {},
  removeUnused: async () => true,
  discardBases: async () => {},
  retainBases: async () => {},
};

interface FakeTimeline {
  readonly tenantId: string;
  readonly ancestor: BranchPoint | undefined;
  head: Lsn;
  readonly commits: { readonly atUs: number; readonly lsn: Lsn }[];
}

export class FakeStorage implements Storage {
  readonly commits: Storage['commits'] = {
    listCommits: async () => ({ commits: [], incomplete: [], isUnknown: false }),
    countWrites: async () => [],
    findCommit: async () => undefined,
    findRemoval: async () => undefined,
  };
  readonly physicalFollower: Storage['physicalFollower'] = {
    run: () => Promise.reject(new Error('the fake storage follows no source')),
    cutover: () => Promise.reject(new Error('the fake storage follows no source')),
  };
  readonly retentions = new Map<string, number>();
  readonly cancelled: string[] = [];
  readonly collected: string[] = [];
  readonly timelines = new Map<string, FakeTimeline>();
  /** Timelines that no compute has written to yet. */
  readonly unwritten = new Set<string>();
  /** Errors that the next calls of `createTimeline` and `deleteTimeline` throw, in order. */
  readonly failures: Error[] = [];

  async ensureTemplate(pgVersion: number): Promise<BranchPoint> {
    const timelineId = String(pgVersion).padStart(32, '0');
    if (!this.timelines.has(timelineId)) {
      this.timelines.set(timelineId, {
        tenantId: '0'.repeat(32),
        ancestor: undefined,
        head: TEMPLATE_LSN,
        commits: [],
      });
    }
    return { timelineId, lsn: TEMPLATE_LSN };
  }

  async createTimeline(timeline: NewTimeline): Promise<void> {
    await this.#turn();
    const existing = this.timelines.get(timeline.timelineId);
    if (existing !== undefined) {
      assert.deepEqual(existing.ancestor, timeline.ancestor, 'a timeline is created again with the same ancestor');
      return;
    }
    const ancestor = this.#get(timeline.ancestor.timelineId);
    assert(timeline.ancestor.lsn <= ancestor.head, 'a timeline begins in its ancestor’s history');
    const { tenantId } = timeline;
    this.timelines.set(timeline.timelineId, {
      tenantId,
      ancestor: timeline.ancestor,
      head: timeline.ancestor.lsn,
      commits: [],
    });
  }

  async listTimelines(): Promise<StoredTimelines> {
    const timelines = [...this.timelines].map(([timelineId, { tenantId }]) => ({
      timelineId,
      isTemplate: tenantId === '0'.repeat(32),
      places: ['pageserver', 'safekeeper 1'],
      logFaults: [],
    }));
    return { timelines, silent: new Map(), safekeeperCount: 1 };
  }

  async inspectImport(dataDirectory: string): Promise<ImportableCluster> {
    return { pgVersion: 17, systemId: '7', relationBytes: 1000, notes: [`from ${dataDirectory}`] };
  }

  async importTimeline({ tenantId, timelineId }: NewImport): Promise<Lsn> {
    await this.#turn();
    this.timelines.set(timelineId, { tenantId, ancestor: undefined, head: TEMPLATE_LSN, commits: [] });
    return TEMPLATE_LSN;
  }

  async cancelImport(timelineId: string): Promise<void> {
    this.cancelled.push(timelineId);
  }

  async importProgress(): Promise<ByteProgress | undefined> {
    return { doneBytes: 500, totalBytes: 1000 };
  }

  async deleteTimeline(_tenantId: string, timelineId: string): Promise<void> {
    await this.#turn();
    for (const other of this.timelines.values()) {
      if (other.ancestor?.timelineId === timelineId) throw new StrataError('conflict', `${timelineId} has children`);
    }
    this.timelines.delete(timelineId);
  }

  async canBeFollowed(timelineId: string): Promise<boolean> {
    return !this.unwritten.has(timelineId);
  }

  async headLsn(timelineId: string): Promise<Lsn> {
    return this.#get(timelineId).head;
  }

  async endWrites(timelineId: string): Promise<void> {
    await this.headLsn(timelineId);
  }

  async resolveLsn(_timelineId: string, lsn: Lsn): Promise<Lsn> {
    return lsn - (lsn % 8);
  }

  async lsnForTimestamp(timelineId: string, timestampUs: number): Promise<Lsn> {
    const { ancestor, commits } = this.#get(timelineId);
    const own = commits.findLast((commit) => commit.atUs <= timestampUs);
    if (own !== undefined) return own.lsn;
    if (ancestor === undefined) return 0;
    return Math.min(ancestor.lsn, await this.lsnForTimestamp(ancestor.timelineId, timestampUs));
  }

  async timestampOfLsn(timelineId: string, lsn: Lsn): Promise<number | undefined> {
    const { ancestor, commits } = this.#get(timelineId);
    const own = commits.findLast((commit) => commit.lsn <= lsn)?.atUs;
    if (own !== undefined || ancestor === undefined) return own;
    return this.timestampOfLsn(ancestor.timelineId, Math.min(lsn, ancestor.lsn));
  }

  async status(timelineId: string): Promise<TimelineStatus> {
    const timeline = this.#get(timelineId);
    return { oldestLsn: 0, newestLsn: timeline.head, storedBytes: 1010, logicalSizeBytes: 7_654_321 };
  }

  async objectStore(): Promise<ObjectStoreStatus> {
    return {
      store: '/fake/object-store',
      generation: 1,
      since: 1,
      isStale: false,
      pendingTimelines: 2,
      pendingBytes: 3 * 1024 * 1024,
      pendingDeletions: 0,
    };
  }

  async sizes(timelineIds: readonly string[]): Promise<readonly TimelineSizes[]> {
    return timelineIds.map((timelineId) => {
      const oldestLsn = this.#get(timelineId).ancestor?.lsn ?? 0;
      const childCount = [...this.timelines.values()].filter((each) => each.ancestor?.timelineId === timelineId).length;
      const bytes = { logicalBytes: 7_654_321, historyBytes: 1000, memoryBytes: 10, sharedBytes: 7_000_000 };
      const freedByDeletionBytes = childCount === 0 ? 1000 : 0;
      return { timelineId, ...bytes, freedByDeletionBytes, childCount, oldestLsn, retainedLsns: childCount };
    });
  }

  /**
   * Reports the changed pages in an LSN range. This fake pretends that every commit changes the first block of relation
   * 16384.
   */
  async changes({ timelineId, fromLsn, toLsn, withRanges }: ChangesRequest): Promise<ChangesPage> {
    const changed = this.#get(timelineId).commits.some(({ lsn }) => lsn > fromLsn && lsn <= toLsn);
    const fork = { spc: 1663, db: 16_383, rel: 16_384, fork: 0 };
    const one = {
      fork,
      blockCount: 1,
      size: { before: 0, after: 1 },
      ...(withRanges ? { ranges: [[0, 1] as const] } : {}),
    };
    return { forks: changed ? [one] : [], keyBlocksRead: 0, slruPageCount: changed ? 1 : 0 };
  }

  async changedRows(_request: ChangedRowsRequest): Promise<ChangedRows> {
    return { whole: [], places: [] };
  }

  async lastCommitLsn(_timelineId: string, lsn: Lsn): Promise<Lsn> {
    return lsn;
  }

  async commonLsn(a: BranchPoint, b: BranchPoint): Promise<Lsn> {
    for (let at: BranchPoint | undefined = a; at !== undefined; at = this.#get(at.timelineId).ancestor) {
      for (let of: BranchPoint | undefined = b; of !== undefined; of = this.#get(of.timelineId).ancestor) {
        if (at.timelineId === of.timelineId) return Math.min(at.lsn, of.lsn);
      }
    }
    throw new StrataError('bad-request', 'no ancestor in common');
  }

  async openSince({ lsn }: BranchPoint): Promise<Lsn> {
    return lsn;
  }

  async findCommits(): Promise<ReadonlyMap<string, never>> {
    return new Map<string, never>();
  }

  async collectGarbage(tenantId: string): Promise<void> {
    this.collected.push(tenantId);
  }

  async setRetention(tenantId: string, retentionSeconds: number): Promise<void> {
    this.retentions.set(tenantId, retentionSeconds);
  }

  /** Simulates a commit on the timeline, and returns its LSN. */
  commit(timelineId: string, atUs: number): Lsn {
    const timeline = this.#get(timelineId);
    timeline.head += 64;
    timeline.commits.push({ atUs, lsn: timeline.head });
    return timeline.head;
  }

  #get(timelineId: string): FakeTimeline {
    const timeline = this.timelines.get(timelineId);
    if (timeline === undefined) throw new StrataError('not-found', `timeline ${timelineId} does not exist`);
    return timeline;
  }

  async #turn(): Promise<void> {
    await turn();
    const failure = this.failures.shift();
    if (failure !== undefined) throw failure;
  }
}

export class FakeComputes implements ComputeLifecycle, ComputeAdmin, ComputeMerger {
  readonly specs = new Map<string, ComputeSpec>();
  /** Every start, suspend, kill and catalog call, in order. */
  readonly calls: string[] = [];
  /** By endpoint ID: the `CatalogSpec` (roles and databases) that was last applied to its fake compute. */
  readonly catalogs = new Map<string, CatalogSpec>();
  /** The roles and databases that exist in the fake Postgres, by timeline ID. */
  readonly clusters = new Map<string, ClusterCatalog>();
  /** The schema dump that a fake compute returns, by timeline ID. */
  readonly schemas = new Map<string, string>();
  readonly samples = new Map<string, ActivitySample>();
  /**
   * The names of the logical replication subscriptions that exist on a fake compute. The compute reports them when it
   * is told to disable subscriptions.
   */
  readonly copiedSubscriptions: string[] = [];
  /** Errors that the next compute starts throw, in order. */
  readonly startFailures: Error[] = [];
  /** Writes a record to a timeline in the fake storage, and returns its end. */
  writeTo: (timelineId: string) => Lsn = () => 0;
  /** How many computes fit into memory. */
  capacity = 1_000_000;
  readonly #busy = new Set<string>();
  #exitListener: ComputeExitListener = () => {};

  start(spec: ComputeSpec): Promise<StartedCompute> {
    return this.#alone(spec.endpointId, `start ${spec.endpointId}`, () => {
      const failure = this.startFailures.shift();
      if (failure !== undefined) throw failure;
      this.specs.set(spec.endpointId, spec);
      const catalog = spec.catalog && this.#apply(spec.endpointId, spec.catalog);
      const running: StartedCompute = {
        endpointId: spec.endpointId,
        socketPath: `/run/${spec.endpointId}`,
        tlsClients: 'local',
        ...(catalog === undefined ? {} : { catalog }),
        ...(spec.disableSubscriptions ? { disabledSubscriptions: [...this.copiedSubscriptions] } : {}),
        ...(spec.ownSlots && { hasOwnSlots: true }),
      };
      if (spec.adoption === undefined) return running;
      return { ...running, adoption: { notes: ['adopted'] } };
    });
  }

  running(endpointId: string): RunningCompute | undefined {
    if (!this.specs.has(endpointId) || this.#busy.has(endpointId)) return undefined;
    return { endpointId, socketPath: `/run/${endpointId}`, tlsClients: 'local' };
  }

  async hotPages(): Promise<undefined> {}

  async prefetch(): Promise<void> {}

  async rehearseScript() {
    return { digests: [], invalidIndexes: [], recording: await this.finishRecording() };
  }

  async runScript(): Promise<never> {
    throw new Error('scripts need a real Postgres');
  }

  async endScript(): Promise<void> {}

  async startRecording(): Promise<void> {}

  async productionTables() {
    return {};
  }

  async finishRecording() {
    return { statement_count: 0, duration_ms: 0, storage_wait_ms: 0, longest_lock_ms: 0, statements: [], notes: [] };
  }

  computeOf(): undefined {
    return undefined;
  }

  async suspend(endpointId: string): Promise<void> {
    await this.#alone(endpointId, `suspend ${endpointId}`, () => this.specs.delete(endpointId));
  }

  async kill(endpointId: string, forget: boolean): Promise<void> {
    await this.#alone(endpointId, `kill ${endpointId}${forget ? ' and forget' : ''}`, () =>
      this.specs.delete(endpointId),
    );
  }

  applyCatalog(endpointId: string, catalog: CatalogSpec): Promise<ClusterCatalog> {
    return this.#alone(endpointId, `catalog ${endpointId}`, () => this.#apply(endpointId, catalog));
  }

  async changeCatalog(endpointId: string, change: CatalogChange): Promise<ClusterCatalog> {
    this.calls.push(`${change.kind} ${endpointId}`);
    const { timelineId } = this.specs.get(endpointId)!;
    const cluster = changed(this.clusters.get(timelineId)!, change);
    if (new Set(cluster.databases.map(({ name }) => name)).size < cluster.databases.length) {
      throw new StrataError('conflict', 'the database already exists');
    }
    this.clusters.set(timelineId, cluster);
    return cluster;
  }

  async catalog(endpointId: string): Promise<ClusterCatalog> {
    const cluster = this.clusters.get(this.specs.get(endpointId)!.timelineId);
    if (cluster === undefined) throw new StrataError('unavailable', 'nobody has said what this cluster has');
    return cluster;
  }

  async compareRows(
    _baseEndpointId: string,
    _endpointId: string,
    _comparison: RowComparison,
    reader: ComparisonReader,
  ): Promise<void> {
    await reader.database('shop', ['"public"."old": the table was dropped']);
    await reader.table({
      schema: 'public',
      name: 'orders',
      isPartitioned: false,
      columns: ['id', 'total'],
      key: ['id'],
      notes: [],
      alwaysGenerated: [],
      isReferenced: false,
    });
    await reader.change({ kind: 'insert', after: ['2', null] });
    await reader.change({ kind: 'update', before: ['1', '10'], after: ['1', '12'] });
    const [before, after] = [5, 7].map((value) => ({ lastValue: String(value), isCalled: true }));
    await reader.sequence({ schema: 'public', name: 'orders_id_seq', before: before!, after: after! });
  }

  async compareObjects(): Promise<DatabaseObjects[]> {
    const column = { kind: 'column', schema_name: 'public', on: { kind: 'table', name: 'orders' }, name: 'total' };
    const objects: ObjectDifference[] = [
      { change: 'added', kind: 'table', schema_name: 'public', name: 'notes', after: { persistence: 'permanent' } },
      { change: 'renamed', ...column, former_name: 'sum', before: {}, after: {} },
    ];
    return [{ name: 'shop', notes: [], objects }];
  }

  repeatMerge(): never {
    throw new Error('the fake computes cannot repeat a merge on a shard');
  }

  async mergeRows(_endpointId: string, merges: readonly EndpointMerge[]): Promise<MergeOutcome[]> {
    const table = { schema: 'public', name: 'orders', inserted: 1, updated: 0, deleted: 0 };
    const listed = { key: ['id'], rows: [{ change: 'insert', after: { id: '1', note: null } } as const] };
    const conflict = { id: '1', kind: 'update_missing', schema: 'public', table: 'orders', key: { id: '1' } } as const;
    return merges.map(({ listedRows, prefer }) => ({
      ...{ statements: [], conflicts: [], notes: [] },
      tables: [listedRows === undefined ? table : { ...table, listed }],
      resolved: prefer === undefined ? [] : [{ ...conflict, resolution: { take: prefer }, isPreferred: true }],
    }));
  }

  async inventory(): Promise<never> {
    throw new StrataError('not-implemented', 'only real computes have an inventory');
  }

  async upgradeInventory() {
    const replication = { logicalSlots: [], enabledSubscriptions: [] };
    const roles = { settings: [], membersOfOwners: [], otherRoleManagers: [] };
    return {
      ...replication,
      ...roles,
      preparedTransactions: [],
      closedDatabases: [],
      extensions: [],
      unloggedTables: [],
    };
  }

  async finishUpgrade(): Promise<void> {}

  async analyzeMissing(): Promise<string[]> {
    return [];
  }

  async moveSequences(): Promise<void> {}

  async findRow() {
    return { kind: 'no-table' } as const;
  }

  async appliedCommits(): Promise<undefined> {}

  async testCondition() {
    return { isTrue: false };
  }

  async applyGrants(): Promise<boolean[]> {
    return [];
  }

  async isCommitted(): Promise<boolean> {
    return true;
  }

  async schema(endpointId: string, database: string): Promise<string> {
    const { timelineId } = this.specs.get(endpointId)!;
    return `-- ${database}\n${this.schemas.get(timelineId) ?? ''}`;
  }

  async builds(): Promise<never[]> {
    return [];
  }

  async buildObstacles(): Promise<string[]> {
    return [];
  }

  async rebuildIndexes(): Promise<string[]> {
    return [];
  }

  async icuCollations(): Promise<Record<string, string>> {
    return {};
  }

  async summarizeTables(): Promise<never[]> {
    return [];
  }

  async readRowsAt(): Promise<undefined> {}

  async tables(): Promise<DescribedTable[]> {
    return [];
  }

  async copyUnlogged(): Promise<void> {}

  async copySchema(from: ComputeSpec, to: ComputeSpec): Promise<ClusterCatalog> {
    await this.start(from);
    await this.start(to);
    const cluster = this.clusters.get(from.timelineId) ?? { roles: [], databases: [] };
    this.clusters.set(to.timelineId, cluster);
    this.schemas.set(to.timelineId, this.schemas.get(from.timelineId) ?? '');
    await this.suspend(to.endpointId);
    return cluster;
  }

  async sendWal(): Promise<void> {}

  async roleLogin(endpointId: string, user: string): Promise<RoleLogin> {
    const { roles } = await this.catalog(endpointId);
    const verifier = roles.find(({ name }) => name === user)?.scramVerifier;
    return { verifier, isAdmitted: verifier !== undefined, settingsId: '', maxConnections: 100 };
  }

  /**
   * Applies a `CatalogSpec` to the fake Postgres as a real compute would. The project's first role and database are
   * created only once. Passwords are set only for roles that exist.
   */
  #apply(endpointId: string, catalog: CatalogSpec): ClusterCatalog {
    this.catalogs.set(endpointId, catalog);
    const { timelineId, adoption } = this.specs.get(endpointId)!;
    const { first, passwords } = catalog;
    const begun: ClusterCatalog =
      adoption === undefined
        ? {
            roles: first === undefined ? [] : [first.role],
            databases: first === undefined ? [] : [{ name: first.databaseName, ownerName: first.role.name }],
          }
        : { roles: [adoption.owner], databases: [{ name: 'shop', ownerName: 'their_owner' }, { name: 'postgres' }] };
    const { roles, databases } = this.clusters.get(timelineId) ?? begun;
    const cluster = { roles: roles.map((role) => passwords.find(({ name }) => name === role.name) ?? role), databases };
    if (catalog.inheritedSecrets === undefined) {
      this.clusters.set(timelineId, cluster);
      return cluster;
    }
    cluster.roles = cluster.roles.map((role) => {
      const isOwn = role.scramVerifier === '' || passwords.some(({ name }) => name === role.name);
      return isOwn ? role : { ...role, scramVerifier: DISCARDED_VERIFIER };
    });
    this.clusters.set(timelineId, cluster);
    return { ...cluster, isolation: { lsn: this.writeTo(timelineId), passwords: [] } };
  }

  showNodes(): void {}

  async activity(endpointId: string): Promise<ActivitySample> {
    return this.samples.get(endpointId) ?? quietSample;
  }

  async maintain(): Promise<boolean> {
    return false;
  }

  async replicaLagBytes(endpointId: string): Promise<number | undefined> {
    return this.specs.get(endpointId)?.readOnly && 0;
  }

  async configure(endpointId: string, settings: PgSettings): Promise<boolean> {
    this.specs.set(endpointId, { ...this.specs.get(endpointId)!, pgSettings: settings });
    return settings['max_connections'] !== undefined;
  }

  async tunedSettings(): Promise<undefined> {}

  async checkSettings(): Promise<void> {}

  async allowExtensions(): Promise<void> {}

  async extensions(): Promise<readonly Extension[]> {
    const file = { name: 'file_fdw', version: '1.0', description: 'files', refusal: 'It reads files.' };
    return [file, { name: 'hstore', version: '1.8', description: 'pairs' }];
  }

  async preloadLibraries(): Promise<readonly PreloadLibrary[]> {
    return PRELOAD_LIBRARIES.map((library) => ({ ...library, version: '17.10' }));
  }

  confinement(): PlatformConfinement | undefined {
    return undefined;
  }

  async memory(): Promise<HostMemory> {
    const wakeBytes = 100 * 1024 ** 2;
    const usage = { usedBytes: wakeBytes / 4, reservedBytes: wakeBytes };
    const computes = Array.from(this.specs.keys(), (endpointId) => ({ endpointId, ...usage }));
    return { limitBytes: this.capacity * wakeBytes, availableBytes: 2 ** 50, wakeBytes, computes };
  }

  async setProduction(): Promise<void> {}

  /** What each endpoint's compute was last told about its writes. */
  readonly refusals = new Map<string, string | undefined>();

  async refuseWrites(endpointId: string, refusal: { message: string } | null): Promise<void> {
    this.refusals.set(endpointId, refusal?.message);
  }

  async localBytes(): Promise<number> {
    return 0;
  }

  async prepareEviction(): Promise<void> {}

  onExit(listener: ComputeExitListener): void {
    this.#exitListener = listener;
  }

  onQuestion(): void {}

  crash(endpointId: string): void {
    this.specs.delete(endpointId);
    this.#exitListener(endpointId, 'killed by signal 9');
  }

  async #alone<T>(endpointId: string, call: string, work: () => T): Promise<T> {
    assert(!this.#busy.has(endpointId), `calls for one endpoint come one at a time: ${call}`);
    this.#busy.add(endpointId);
    this.calls.push(call);
    await turn();
    this.#busy.delete(endpointId);
    return work();
  }
}

function changed({ roles, databases }: ClusterCatalog, change: CatalogChange): ClusterCatalog {
  switch (change.kind) {
    case 'create-role':
      return { roles: [...roles, change.role], databases };
    case 'drop-role':
      return { roles: roles.filter(({ name }) => name !== change.name), databases };
    case 'create-database':
      return { roles, databases: [...databases, { name: change.name, ownerName: change.ownerName }] };
    case 'change-database': {
      const { newName, ownerName } = change;
      const renewed = (database: ClusterCatalog['databases'][number]) => ({
        ...database,
        ...(newName === undefined ? {} : { name: newName }),
        ...(ownerName === undefined ? {} : { ownerName }),
      });
      return { roles, databases: databases.map((each) => (each.name === change.name ? renewed(each) : each)) };
    }
    case 'drop-database':
      return { roles, databases: databases.filter(({ name }) => name !== change.name) };
  }
}

export const quietSample: ActivitySample = {
  clientCount: 0,
  subscriptionNames: [],
  autovacuumWorkerCount: 0,
};

export class World {
  readonly storage = new FakeStorage();
  readonly computes = new FakeComputes();
  readonly shards = new FakeShards(this.computes.specs, (id, change) => this.computes.changeCatalog(id, change));
  readonly masker = new FakeMasker(this.computes, (timelineId) => this.storage.commit(timelineId, this.nowMs * 1000));
  readonly dataDirectory = mkdtempSync(join(process.env['STRATA_TEST_SCRATCH'] ?? tmpdir(), 'strata-control-'));
  nowMs = Date.UTC(2026, 0, 31, 12);
  metadata = openMetadata(join(this.dataDirectory, STATE_FILE_NAME));
  readonly #log = createLog({ name: 'test', level: 'silent' });
  control: Control;

  constructor(config: Partial<ControlConfig> = {}) {
    this.computes.writeTo = (timelineId) => (this.storage.timelines.get(timelineId)!.head += 8);
    this.control = this.#open(config);
  }

  /**
   * Simulates a crash: the control plane can no longer change the metadata, whatever it was doing. Call `restart` next.
   */
  die(): void {
    this.metadata.close();
    this.metadata = openMetadata(join(this.dataDirectory, STATE_FILE_NAME));
  }

  /**
   * Restarts the control plane as after a crash. In-memory state and computes are lost; the metadata and storage are
   * unchanged.
   */
  async restart(): Promise<void> {
    this.computes.specs.clear();
    this.control = this.#open({});
    await this.control.recover();
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.control.close();
    this.metadata.close();
    rmSync(this.dataDirectory, { recursive: true });
  }

  #open(config: Partial<ControlConfig>): Control {
    return Control.open({
      metadata: this.metadata,
      dataDirectory: this.dataDirectory,
      storage: this.storage,
      agent: {
        computes: this.computes,
        computeAdmin: this.computes,
        merger: this.computes,
        masker: this.masker,
        logicalFollower: { run: noSource, cutover: noSource },
        computeFiles: NO_FILES,
        computeShards: this.shards,
      },
      log: this.#log,
      now: () => this.nowMs,
      config: {
        proxyHost: '127.0.0.1',
        hasEndpointAddresses: true,
        proxyPort: 55432,
        pooledPort: 55433,
        domain: 'localhost',
        defaultPgVersion: 17,
        availablePgVersions: [17, 18],
        extensionBuilds: [],
        suspendTimeoutSeconds: 300,
        ...config,
      },
    });
  }
}

/**
 * Returns a matcher for `assert.rejects` and `assert.throws`: a StrataError with this code whose message contains all
 * the words.
 */
export function fails(code: string, ...words: string[]) {
  return (error: unknown) => {
    assert(error instanceof StrataError, String(error));
    assert.equal(error.code, code, error.message);
    for (const word of words) assert(error.message.includes(word), `"${error.message}" says ${word}`);
    return true;
  };
}
