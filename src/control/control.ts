/**
 * Assembles the control plane. It takes the metadata database, storage and the compute agent, and provides projects,
 * branches, endpoints and the wake service.
 *
 * Lifecycle: `open`, then `recover` once storage is reachable, then `startMonitors`, and finally `close`. No other
 * method may be called before `recover` resolves.
 */
import { join } from 'node:path';
import type { Agent } from '../api/agent.ts';
import { API_KEY_FILE_NAME } from '../api/control.ts';
import { formatLoginName } from '../api/access/login-names.ts';
import type { ShardState } from '../api/shards/layout.ts';
import {
  type Admission,
  type EndpointRequest,
  namesEndpoint,
  type PersonalLogin,
  type PersonalRequest,
  POOLER_SUFFIX,
  type RoleLogin,
  type RunningCompute,
  type WakeService,
} from '../api/wake.ts';
import type { WalKeys, WalLogin } from '../api/wal-keys.ts';
import { forEachLimited } from '../base/concurrency/all-done.ts';
import type { DiskMonitor } from '../base/disk/disk-monitor.ts';
import { StrataError } from '../base/errors.ts';
import { isLoopback } from '../base/net/addresses.ts';
import { Access } from './access/access.ts';
import { PersonalLogins } from './access/personal-logins.ts';
import type { BranchParts } from './branches/branch-parts.ts';
import { Branches, purgeProject } from './branches/branches.ts';
import { SpareBranches } from './branches/spare-branches.ts';
import { SchemaBranches } from './branches/schema-branches.ts';
import { ApiKeys } from './core/api-keys.ts';
import { AuditLog } from './core/audit-log.ts';
import type { StoreOwnership } from './core/store-ownership.ts';
import type { ControlContext } from './core/context.ts';
import { KeyedMutex } from '../base/concurrency/keyed-mutex.ts';
import { continuedClock } from './core/continued-clock.ts';
import { Operations } from './core/operations.ts';
import { PASSWORD_KEY_FILE_NAME, SecretBox } from './core/secrets.ts';
import { answerQuestion } from './diff/sql-diff-requests.ts';
import { ProductionPriority } from './production-priority.ts';
import { every, ScheduledJobs } from './scheduled-jobs.ts';
import { recoverJobs } from './job-recovery.ts';
import { providePassword } from './branches/new-passwords.ts';
import { applicationRoleOf, Catalog } from './endpoints/catalog.ts';
import { branchIdForClient, endpointForClient } from './endpoints/client-endpoint.ts';
import { type ConnectionParts, connectionUri, ownPlace } from './endpoints/connection-uri.ts';
import { replicaOf } from './endpoints/replicas.ts';
import { createEndpoints, type Endpoints } from './endpoints/endpoints.ts';
import { Follows } from './follow/follows.ts';
import { DeletedBranches } from './point-in-time/deleted-branches.ts';
import { deleteExpired } from './point-in-time/expired-branches.ts';
import { pinMergeBases } from './point-in-time/pinned-merge-bases.ts';
import { PastBranches } from './point-in-time/past-branches.ts';
import { PastEndpoints } from './point-in-time/past-endpoints.ts';
import { alignRecoveredShards } from './point-in-time/recovered-shards.ts';
import { Snapshots } from './point-in-time/snapshots.ts';
import { holdInterruptedCopies } from './masks/interrupted-copy.ts';
import { MaskedBranches } from './masks/masked-branches.ts';
import { MergeRequests } from './merge/merge-requests.ts';
import { DeletedProjects } from './projects/deleted-projects.ts';
import { Imports } from './projects/imports.ts';
import { Projects } from './projects/projects.ts';
import { QuotaReport } from './quotas/quota-report.ts';
import { IdleMonitor } from './scaling/idle-monitor.ts';
import { PrimaryFallback } from './scaling/primary-fallback.ts';
import { Shards } from './shards/shards.ts';
import { sweepShards } from './shards/sweep.ts';
import { SpaceReclaimer } from './space-reclaimer.ts';
import { convertAtStart } from './metadata/migrations/at-start.ts';
import { buildRecorder, recordBuilds } from './metadata/migrations/builds.ts';
import { IS_SHARD } from './metadata/conditions.ts';
import { db, lit } from './metadata/query.ts';
import { clusterVersionObstacle, Settings } from './metadata/settings.ts';
import { currentLayout } from './metadata/shard-layouts.ts';
import type { EndpointRow, RoleRow, Metadata } from './metadata/metadata.ts';
import { Upgrades } from './upgrade/upgrades.ts';
import { Withdrawals } from './withdrawals.ts';
import { trackOwnBuilds } from './core/pg-builds.ts';

const OWN_BUILDS_INTERVAL_MS = 30_000;
/** Checking for merge bases to pin once a minute is enough, because retention periods are measured in hours. */
const MERGE_BASES_INTERVAL_MS = 60_000;
const SHARD_SWEEP_INTERVAL_MS = 60_000;

export interface ControlOptions extends Pick<ControlContext, 'storage' | 'ownership' | 'config' | 'log'> {
  /** The metadata database. Closing the control plane does not close it. */
  readonly metadata: Metadata;
  readonly dataDirectory: string;
  readonly agent: Agent;
  readonly disk?: DiskMonitor;
  /** Returns the time in milliseconds since 1970. Defaults to the system clock. */
  readonly now?: () => number;
}

interface ConnectionUriOptions {
  readonly host?: string | undefined;
  /** The client's name for this machine, if it is elsewhere. Without `host`, it replaces a loopback address. */
  readonly remoteHost?: string | undefined;
  readonly isPooled?: boolean;
  /** The caller, who gets a personal login where that applies. Without it, the string has the role's own password. */
  readonly access?: Access | undefined;
  readonly passwordOf?: (role: RoleRow) => string | undefined;
}

const RETENTION_CONCURRENCY = 16;

export class Control implements WakeService, WalKeys {
  readonly projects: Projects;
  readonly deletedProjects: DeletedProjects;
  readonly imports: Imports;
  readonly follows: Follows;
  readonly branches: Branches;
  readonly deletedBranches: DeletedBranches;
  readonly schemaBranches: SchemaBranches;
  readonly snapshots: Snapshots;
  readonly shards: Shards;
  readonly upgrades: Upgrades;
  readonly endpoints: Endpoints;
  readonly catalog: Catalog;
  readonly operations: Operations;
  readonly apiKeys: ApiKeys;
  readonly personalLogins: PersonalLogins;
  readonly quotaReport: QuotaReport;
  readonly context: ControlContext;
  readonly dueWork: ScheduledJobs;
  readonly pastBranches: PastBranches;
  readonly mergeRequests: MergeRequests;
  readonly masks: MaskedBranches;
  readonly withdrawals: Withdrawals;
  readonly idleMonitor: IdleMonitor;
  readonly #branchParts: BranchParts;
  readonly #spares: SpareBranches;
  readonly #reclaimer: SpaceReclaimer;
  readonly #priority: ProductionPriority;
  readonly #pastEndpoints: PastEndpoints;
  readonly #fallback: PrimaryFallback;
  #isClosed = false;

  /** Each feature is given only features that are created before it. */
  private constructor(context: ControlContext, apiKeyFile: string) {
    this.context = context;
    this.operations = context.operations;
    this.apiKeys = new ApiKeys(context.metadata, apiKeyFile, context.now);
    this.personalLogins = new PersonalLogins(context);
    const catalog = (this.catalog = new Catalog(context));

    const endpoints = (this.endpoints = createEndpoints(context, catalog));
    const { storageQuotas, computeQuotas } = endpoints.lifecycle;
    this.quotaReport = new QuotaReport(context.metadata, storageQuotas, computeQuotas);
    this.withdrawals = new Withdrawals({ context, catalog, endpoints });
    this.idleMonitor = new IdleMonitor(context, endpoints);
    this.#fallback = new PrimaryFallback(context, endpoints);

    const branches = (this.branches = new Branches(context, catalog, endpoints));
    const branchParts = (this.#branchParts = { context, catalog, endpoints, branches });
    this.#spares = branches.spares = new SpareBranches(branchParts);
    this.schemaBranches = new SchemaBranches(branchParts);
    this.snapshots = new Snapshots(branchParts);
    this.shards = new Shards(branchParts);
    this.upgrades = new Upgrades(branchParts);
    this.#reclaimer = new SpaceReclaimer(context, branches);
    this.deletedBranches = new DeletedBranches({ context, endpoints, branches });
    storageQuotas.purge = (branch) => this.deletedBranches.purge(branch, 'quota');
    this.#priority = new ProductionPriority(context, endpoints, this.deletedBranches);

    const projects = (this.projects = new Projects(branchParts));
    const deletedProjects = (this.deletedProjects = new DeletedProjects({ context, endpoints, branches }));
    this.imports = new Imports({ context, endpoints, branches, projects, deletedProjects });
    this.#pastEndpoints = new PastEndpoints({ ...branchParts, projects });

    const pastBranches = (this.pastBranches = new PastBranches({ ...branchParts, projects }));
    this.masks = new MaskedBranches({ ...branchParts, pastBranches });
    this.mergeRequests = new MergeRequests({ ...branchParts, pastBranches, projects });
    this.follows = new Follows({ ...branchParts, pastBranches, projects, deletedProjects });
    const questionParts = { ...branchParts, pastBranches, questions: new KeyedMutex() };
    context.computes.onQuestion((id, question, signal) =>
      question.kind === 'nodes' ? endpoints.nodes.answer(id) : answerQuestion(questionParts, id, question, signal),
    );
    this.dueWork = this.#scheduleJobs();
  }

  #scheduleJobs(): ScheduledJobs {
    const { context, branches } = this;
    const recordDueBuilds = buildRecorder(context, OWN_BUILDS_INTERVAL_MS);
    return new ScheduledJobs(context.log, {
      'removal of temporary branches': () => branches.temporary.sweep(),
      'retention of merge bases': every(MERGE_BASES_INTERVAL_MS, context.now, () =>
        pinMergeBases({ context, branches }),
      ),
      'removal of deleted projects': () => this.deletedProjects.removeExpired(),
      'removal of deleted branches': () => this.deletedBranches.removeExpired(),
      'deletion of expired snapshots': () => this.snapshots.deleteExpired(),
      'creation of scheduled snapshots': () => this.snapshots.takeDue(),
      'deletion of expired branches': () => deleteExpired(context, this.deletedBranches),
      'withdrawal of passwords': () => this.withdrawals.look(),
      'saving of audit counts': () => context.audit.save(),
      'deletion of expired audit entries': () => context.audit.deleteExpired(),
      'deletion of expired operations': () => context.operations.deleteExpired(),
      'upkeep of merge requests': () => this.mergeRequests.look(),
      'following of sources': () => this.follows.reconciler.reconcile(),
      'refreshes of masked branches': () => this.masks.look(),
      'alignment of recovered shards': () =>
        context.operations.attempt('alignment of recovered shards', 0, () => alignRecoveredShards(this.#branchParts)),
      'recording of builds': () => {
        if (context.config.hasStandbys) context.operations.inBackground('recording of builds', recordDueBuilds());
      },
      'tracking of own builds': every(OWN_BUILDS_INTERVAL_MS, context.now, () => {
        if (context.config.hasStandbys)
          context.operations.inBackground('tracking of own builds', trackOwnBuilds(context));
      }),
      'removal of unused shards': every(SHARD_SWEEP_INTERVAL_MS, context.now, () => sweepShards(this.#branchParts)),
    });
  }

  /** Opens the control plane, and creates the password key file and the API key file if they are missing. */
  static open(options: ControlOptions): Control {
    const { metadata, dataDirectory, storage, agent, disk, ownership, config, log } = options;
    const now = continuedClock(metadata, options.now ?? Date.now);
    const operations = new Operations(metadata, now, log);
    const audit = new AuditLog({ metadata, disk, now, log });
    const secrets = SecretBox.fromFile(join(dataDirectory, PASSWORD_KEY_FILE_NAME));
    const context = { ...agent, metadata, audit, storage, operations, secrets, disk, ownership, config, now, log };
    const control = new Control(context, join(dataDirectory, API_KEY_FILE_NAME));
    control.apiKeys.ensureFileKey(config.hasStandbys);
    convertAtStart(dataDirectory, context);
    return control;
  }

  own(ownership: StoreOwnership): void {
    this.context.ownership = ownership;
    ownership.whileReplaced(() => this.#stopWork());
  }

  /** Recovers the jobs that a crash interrupted, and resumes deletions in the background. */
  async recover(): Promise<void> {
    const { metadata, operations, ownership, log } = this.context;
    this.endpoints.lifecycle.reconcile();
    await this.context.computeAdmin.allowExtensions(new Settings(metadata).allowedExtensions);
    if (ownership !== undefined) this.own(ownership);
    if (ownership?.replaced !== undefined) return;
    if (!this.context.config.hasStandbys) {
      await recordBuilds(this.context);
      await trackOwnBuilds(this.context);
    }
    const { schemaBranches, imports, masks, follows } = this;
    await recoverJobs({ ...this.#branchParts, schemaBranches, imports, masks, follows });
    await alignRecoveredShards(this.#branchParts);
    // Resend each project's retention period, because a crash may have prevented storage from receiving a change. This
    // runs in the background, because the call for a project without a pageserver blocks until its timeout.
    const projectIds = metadata.all(db.selectFrom('projects').select('id')).map(({ id }) => id);
    const sent = forEachLimited(projectIds, RETENTION_CONCURRENCY, (projectId) =>
      this.sendRetention(projectId).catch((error: unknown) =>
        log.error({ err: error, projectId }, 'could not send the retention period to storage'),
      ),
    );
    operations.inBackground('sending of retention periods', sent);
    this.imports.resume();
    this.#resumeDeletions();
    this.endpoints.lifecycle.temporary.removeUnused();
    this.#removeIncomplete();
    holdInterruptedCopies(this.#branchParts);
    this.branches.temporary.sweep();
    this.masks.look();
    sweepShards(this.#branchParts);
    operations.inBackground('recovery of shards', this.shards.monitor.poll());
    for (const row of metadata.all(db.selectFrom('projects').select('id').where('deleted_at', 'is not', null)))
      purgeProject(metadata, row.id);
  }

  /**
   * Sends the project's retention period to storage, and repeats until the value sent is still current. The repetition
   * fixes a race: a concurrent call with a newer value can reach storage first, and then be overwritten by this call.
   */
  async sendRetention(projectId: string): Promise<void> {
    const { metadata, storage } = this.context;
    for (let sentSeconds: number | undefined; !this.#isClosed;) {
      const row = metadata.byId('projects', projectId);
      if (row === undefined || (row.deleted_at !== null && row.recoverable_until === null)) return;
      if (row.history_retention_seconds === sentSeconds) return;
      sentSeconds = row.history_retention_seconds;
      await storage.setRetention(row.tenant_id, sentSeconds);
    }
  }

  /** Starts the background jobs, such as suspending idle endpoints and removing expired branches. */
  startMonitors(): void {
    if (this.context.ownership?.replaced !== undefined) return;
    this.idleMonitor.start();
    this.dueWork.start();
    this.follows.reconciler.reconcile();
    this.shards.monitor.start();
    this.#reclaimer.start();
    this.#priority.start();
    this.endpoints.lifecycle.storageQuotas.start();
  }

  /** Stops all that writes branches, deletes data or reads a source, because a recovery has replaced the platform. */
  #stopWork(): void {
    if (this.#isClosed) return;
    this.#stopMonitors();
    this.operations.inBackground('end of reclaiming', this.#reclaimer.close());
    this.operations.inBackground('end of following', this.follows.reconciler.close());
    this.endpoints.lifecycle.suspendAll(this.endpoints.records.awake());
  }

  #stopMonitors(): void {
    this.dueWork.close();
    this.#spares.close();
    this.#priority.close();
    this.endpoints.lifecycle.storageQuotas.close();
    this.masks.close();
    this.shards.monitor.close();
  }

  /** Stops the monitors and waits for background work. The caller must stop the computes. */
  async close(): Promise<void> {
    this.#isClosed = true;
    this.#stopMonitors();
    await this.follows.reconciler.close();
    await this.#reclaimer.close();
    await this.idleMonitor.close();
    this.endpoints.lifecycle.close();
    await this.operations.close();
    this.context.audit.save();
  }

  async wake(request: EndpointRequest, signal: AbortSignal): Promise<Admission> {
    if (this.#isClosed) throw new StrataError('unavailable', 'the platform is stopping');
    const endpoint = endpointForClient(this.context.metadata, request);
    const admission = await this.#admit(endpoint, request, signal);
    this.#spares.noteClient(endpoint);
    if (namesEndpoint(request)) return admission;
    return { ...admission, defaultEndpointId: replicaOf(endpoint) ?? endpoint.id };
  }

  async #admit(endpoint: EndpointRow, request: EndpointRequest, signal: AbortSignal): Promise<Admission> {
    const { at, lastEndpointId: lastId } = request;
    if (at !== undefined)
      return this.endpoints.lifecycle.admit(await this.#pastEndpoints.find(endpoint, at, lastId), signal);
    await this.endpoints.lifecycle.awaitTurn(endpoint);
    if (this.#isClosed) throw new StrataError('unavailable', 'the platform is stopping');
    // If a read replica fails to start, fall back to the primary only for a newly connected client. A pooled client
    // that has already used an endpoint (`lastId`) must stay on that endpoint.
    return lastId === undefined
      ? this.#fallback.admit(endpoint, signal)
      : this.endpoints.lifecycle.admit(endpoint.id, signal);
  }

  roleLogin(endpointId: string, user: string, database: string): Promise<RoleLogin> {
    return this.context.computeAdmin.roleLogin(endpointId, user, database);
  }

  async personalLogin(request: PersonalRequest): Promise<PersonalLogin | undefined> {
    const { metadata } = this.context;
    const branch = metadata.byId('branches', branchIdForClient(metadata, request))!;
    const role = this.catalog.roles(branch.id).find(({ name }) => name === request.user);
    const password = role && this.catalog.password(role);
    return password === undefined ? undefined : this.personalLogins.find(request.holder, branch, role!, password);
  }

  shardState(endpointId: string, knownSchemaId: number | null): Promise<ShardState> {
    return this.context.computeShards.state(endpointId, knownSchemaId);
  }

  timelineOfWalKey({ key, address }: WalLogin): string {
    const { metadata } = this.context;
    const row = this.apiKeys.authenticateWalReader(key, address);
    // The key's limits keep it out of the API. The rights of its owner decide here.
    const owner = new Access(metadata, { ...row, scope: 'all', project_id: null });
    if (owner.mayOnProject('wal.read', row.project_id!)) return row.wal_timeline_id!;
    throw new StrataError('forbidden', `the owner of key ${row.id} no longer maintains project ${row.project_id}`);
  }

  sendWal(endpointId: string): Promise<void> {
    return this.context.computes.sendWal(endpointId);
  }

  computeOf(processId: number): Promise<RunningCompute | undefined> {
    return Promise.resolve(this.context.computes.computeOf(processId));
  }

  /**
   * Returns a connection string, which omits the password if Strata does not know it. `host` is the name by which
   * remote clients reach the proxy.
   */
  connectionUri(
    endpoint: EndpointRow,
    roleName: string,
    databaseName: string,
    options: ConnectionUriOptions = {},
  ): string {
    const { isPooled = false } = options;
    const { hasEndpointNames, proxyHost } = this.context.config;
    const host = options.host ?? (hasEndpointNames !== true && isLoopback(proxyHost) ? options.remoteHost : undefined);
    const role = this.catalog.loginRole(endpoint.branch_id, roleName);
    const database = this.catalog.database(endpoint.branch_id, databaseName);
    const { metadata } = this.context;
    // Only the connection pool routes by shard key, so a sharded database needs a pooled connection string.
    const isSharded =
      currentLayout(metadata, metadata.byId('branches', endpoint.branch_id)!)?.database.name === database.name;
    return connectionUri({
      ...this.#placeOf(endpoint, host, isPooled || isSharded),
      ...this.loginOf(endpoint, role, options),
      database: database.name,
    });
  }

  /** Returns the user name and the password of a connection string. */
  loginOf(
    endpoint: EndpointRow,
    role: RoleRow,
    options: ConnectionUriOptions,
  ): Pick<ConnectionParts, 'user' | 'password'> {
    const { access, passwordOf = (role) => this.catalog.password(role) } = options;
    const { metadata } = this.context;
    const branch = metadata.byId('branches', endpoint.branch_id)!;
    const own = passwordOf(role);
    const holder = own === undefined ? undefined : access && this.personalLogins.holderOf(access, branch);
    const isNamed = endpoint.type === 'read_only' && clusterVersionObstacle(metadata) === undefined;
    return {
      user: formatLoginName({ role: role.name, holder, endpointId: isNamed ? endpoint.id : undefined }),
      password: holder === undefined ? own : this.personalLogins.issue(access!, holder, branch, role),
    };
  }

  /** Returns the endpoint with the given ID, or else the endpoint of the given branch or of the default branch. */
  endpointFor(projectId: string, branchId?: string, endpointId?: string): EndpointRow {
    if (endpointId !== undefined) {
      const endpoint = this.endpoints.records.get(projectId, endpointId);
      if (branchId === undefined || branchId === endpoint.branch_id) return endpoint;
      throw new StrataError(
        'bad-request',
        `endpoint ${endpointId} belongs to branch ${endpoint.branch_id}, not ${branchId}`,
      );
    }
    const branch =
      branchId === undefined ? this.branches.defaultBranch(projectId) : this.branches.get(projectId, branchId);
    const endpoint = this.endpoints.records.ofBranch(branch.id)[0];
    if (endpoint !== undefined) return endpoint;
    throw new StrataError('not-found', `branch ${branch.name} (${branch.id}) has no endpoint`);
  }

  #placeOf(
    endpoint: EndpointRow,
    host: string | undefined,
    isPooled: boolean,
  ): Pick<ConnectionParts, 'host' | 'port' | 'endpointName'> {
    const { config } = this.context;
    const own = host === undefined ? ownPlace(endpoint, isPooled, config) : undefined;
    if (own !== undefined) return { ...own, endpointName: undefined };
    const endpointName = isPooled ? `${endpoint.id}${POOLER_SUFFIX}` : endpoint.id;
    // Name the endpoint in `options` even if the host name already identifies it. A client that sends no TLS server
    // name would otherwise reach the default branch.
    const named = config.hasEndpointNames === true ? `${endpointName}.${config.domain}` : undefined;
    return { host: host ?? named ?? config.proxyHost, port: config.proxyPort, endpointName };
  }

  /** Returns the role's password. If it is not stored, throws `conflict` with a hint on how to get one. */
  knownPassword(branchId: string, roleName: string): string {
    const role = this.catalog.loginRole(branchId, roleName);
    const password = this.catalog.password(role);
    if (password !== undefined) return password;
    const name = JSON.stringify(roleName);
    const { project_id: projectId } = this.context.metadata.byId('branches', branchId)!;
    const why = this.catalog.storesPasswords(projectId)
      ? 'was set with SQL, and the platform does not know it'
      : 'is not stored, because the project has store_passwords: false';
    throw new StrataError(
      'conflict',
      `the password of role ${name} on branch ${branchId} ${why}: add it to the connection string yourself, ` +
        `or generate a new one with: strata roles reset-password ${name} --branch ${branchId}`,
    );
  }

  /**
   * Returns the connection string for the first database of the oldest project's default branch, as the database's
   * owner.
   */
  async defaultConnectionUri(): Promise<string> {
    const project = this.projects.oldest();
    if (project === undefined) throw new StrataError('not-found', 'there is no project');
    const branch = this.branches.defaultBranch(project.id);
    await this.endpoints.catalogSync.refreshOrWake(branch);
    const endpoint = this.endpoints.records.ofBranch(branch.id)[0];
    const database = this.catalog.databases(branch.id)[0];
    if (endpoint === undefined || database === undefined) {
      throw new StrataError(
        'not-found',
        `branch ${branch.name} of project ${project.id} has no endpoint or no database`,
      );
    }
    const role = applicationRoleOf(database) ?? database.login_role;
    await providePassword(this.#branchParts, branch, role);
    return this.connectionUri(endpoint, role, database.name);
  }

  /**
   * Removes projects whose import was unfinished. The importing client lost its connection when the platform stopped.
   */
  #removeIncomplete(): void {
    const { metadata, log } = this.context;
    const incomplete = db
      .selectFrom('projects')
      .selectAll()
      .where('deleted_at', 'is', null)
      .where('is_incomplete', '=', lit(1));
    for (const project of metadata.all(incomplete)) {
      const { id, name } = project;
      try {
        if (!this.deletedProjects.removeUnfinished(project)) continue;
        log.info({ projectId: id, name }, 'removing a project whose import did not finish');
      } catch (error) {
        log.error({ err: error, projectId: id }, 'could not remove an incomplete project; the next start will retry');
      }
    }
  }

  #resumeDeletions(): void {
    const { metadata } = this.context;
    this.branches.resumeDeletions();
    const endpoints = metadata.all(
      db
        .selectFrom('endpoints')
        .innerJoin('branches', 'branches.id', 'endpoints.branch_id')
        .selectAll('endpoints')
        .where('endpoints.deleted_at', 'is not', null)
        .where((eb) => eb('branches.deleted_at', 'is', null).or(IS_SHARD)),
    );
    for (const endpoint of endpoints) this.endpoints.lifecycle.remove(endpoint);
  }
}
