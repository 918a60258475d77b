/**
 * Presents all agents of a cluster as one `Agent` (api/agent.ts). Each call goes to the agent that has the endpoint.
 */
import type { Agent, ComputeAdmin, ComputeFiles, ComputeLifecycle, ComputeMerger } from '../../api/agent.ts';
import type { ComputeSpec, NodesQuestion, SqlAnswerer, SqlQuestion } from '../../api/control.ts';
import type { Follower, FollowSpec } from '../../api/follow/follower.ts';
import type { ComputeSizes } from '../../api/settings/compute-sizes.ts';
import { lowestConfinement } from '../../api/settings/confinement.ts';
import type { HostCaches } from '../../api/settings/host-resources.ts';
import { isLibrarySetting, NO_LIBRARY } from '../../api/settings/library-settings.ts';
import type { PgBuildName } from '../../api/settings/pg-builds.ts';
import type { ComputeShards } from '../../api/shards/service.ts';
import type { Logger } from '../../base/log.ts';
import { allow } from '../../base/net/rpc.ts';
import { within } from '../../base/time-limit.ts';
import type { ClusterNode } from '../link/cluster-node.ts';
import type { LinkServer } from '../link/link-server.ts';
import { agentsWithBuild, combineBuilds } from './agent-builds.ts';
import { type ComputeTable, computesOf, hostOf, notRunning, reportOf, takesComputes } from './compute-table.ts';
import { combinedMemory } from './placement.ts';
import { remoteMasker } from './remote-masker.ts';
import { type MergerService, remoteMerger } from './remote-merger.ts';

const ALLOW_WAIT_MS = 2_000;
const BUILDS_WAIT_MS = 5_000;

export interface RemoteAgentOptions {
  readonly link: LinkServer;
  readonly table: ComputeTable;
  readonly log: Logger;
}

export function remoteAgent(options: RemoteAgentOptions): Agent & { readonly sizes: ComputeSizes } {
  return {
    computes: remoteComputes(options),
    computeAdmin: remoteAdmin(options),
    computeFiles: remoteFiles(options),
    computeShards: remoteShards(options),
    merger: remoteMergerOf(options),
    masker: remoteMasker(options.table),
    logicalFollower: remoteFollower(options),
    sizes: remoteSizes(options),
  };
}

function remoteComputes({ link, table, log }: RemoteAgentOptions): ComputeLifecycle {
  const required = (endpointId: string) => computesOf(requireAgent(table, endpointId));
  const optional = (endpointId: string) => {
    const node = table.agentOf(endpointId);
    return node && computesOf(node);
  };
  return {
    start: (spec) => table.start(spec),
    running: (endpointId) => table.running(endpointId),
    suspend: (endpointId) => table.suspend(endpointId),
    kill: (endpointId, forget, keepsUnlogged) => table.kill(endpointId, forget, keepsUnlogged),
    onExit: (listener) => table.onExit(listener),
    memory: async () => ({
      ...combinedMemory(
        link
          .nodes('agent')
          .filter(takesComputes)
          .flatMap((node) => table.memoryOf(node) ?? []),
      ),
      isElastic: table.pool !== undefined,
    }),
    confinement: () =>
      lowestConfinement(
        link.nodes('agent').flatMap((node) => {
          const report = node.state === 'up' ? reportOf(node) : undefined;
          return report === undefined ? [] : { name: node.name, status: report.confinement };
        }),
      ),
    // Looking up a compute by process ID is not supported in a Strata cluster, because process IDs are not unique
    // across hosts.
    computeOf: () => undefined,
    configure: async (id, settings) => (await optional(id)?.configure(id, settings)) ?? false,
    tunedSettings: async (id) =>
      optional(id)
        ?.tunedSettings(id)
        .catch(() => undefined),
    maintain: async (id, idleSinceMs) => (await optional(id)?.maintain(id, idleSinceMs)) ?? false,
    setProduction: async (id, isProduction) => optional(id)?.setProduction(id, isProduction),
    refuseWrites: async (id, refusal) => optional(id)?.refuseWrites(id, refusal),
    localBytes: async (id) => required(id).localBytes(id),
    // If the call fails, the compute is suspended all the same.
    prepareEviction: async (id) =>
      optional(id)
        ?.prepareEviction(id)
        .catch(() => {}),
    replicaLagBytes: async (id) => optional(id)?.replicaLagBytes(id),
    sendWal: async (id) => required(id).sendWal(id),
    activity: async (id, ...rest) => required(id).activity(id, ...rest),
    showNodes: (endpointIds, nodes) => {
      for (const [node, ids] of Map.groupBy(endpointIds, (id) => table.agentOf(id))) {
        if (node?.state !== 'up') continue;
        computesOf(node)
          .showNodes(ids, nodes)
          .catch((error: unknown) => log.debug({ node: node.name, err: error }, 'could not update compute_nodes'));
      }
    },
    onQuestion: (answerer: SqlAnswerer) => {
      type Asked = { endpointId: string; question: SqlQuestion | NodesQuestion };
      const answer = allow(['agent'], async ({ endpointId, question }: Asked, context) => {
        if (table.agentOf(endpointId) !== link.nodeOf(context)) throw notRunning(endpointId);
        return { result: await answerer(endpointId, question, context.signal) };
      });
      link.serve({ question: answer, computeNodes: answer });
    },
  };
}

function remoteAdmin({ link, table }: RemoteAgentOptions): ComputeAdmin {
  const adminOf = (node: ClusterNode) => node.invocations.service<ComputeAdmin>('computeAdmin');
  const at = (endpointId: string) => adminOf(requireAgent(table, endpointId));
  const withBuild = async (pgVersion: number, build: PgBuildName): Promise<readonly ClusterNode[]> =>
    table.pool === undefined
      ? agentsWithBuild(await table.agents(), (node) => reportOf(node)?.builds, pgVersion, build)
      : [await table.pool.spare()];
  /** Hosts can have different extensions. Only the first agent must answer. */
  const askEach = async <T>(pgVersion: number, build: PgBuildName, ask: (admin: Admin) => Promise<T>) =>
    (await withBuild(pgVersion, build)).map((node, index) => {
      const answer = table.sendAllowedExtensions(node).then(() => ask(adminOf(node)));
      return index === 0 ? answer : within(ALLOW_WAIT_MS, answer);
    });
  type Admin = ReturnType<typeof adminOf>;
  return {
    applyCatalog: async (id, catalog) => at(id).applyCatalog(id, catalog),
    changeCatalog: async (id, change) => at(id).changeCatalog(id, change),
    catalog: async (id) => at(id).catalog(id),
    inventory: async (id) => at(id).inventory(id),
    upgradeInventory: async (id) => at(id).upgradeInventory(id),
    finishUpgrade: async (id, fromPgVersion, extensions) => at(id).finishUpgrade(id, fromPgVersion, extensions),
    analyzeMissing: async (id) => at(id).analyzeMissing(id),
    schema: async (id, database, signal) => at(id).schema(id, database, signal),
    tables: async (id, database) => at(id).tables(id, database),
    findRow: async (id, ...request) => at(id).findRow(id, ...request),
    testCondition: async (id, ...request) => at(id).testCondition(id, ...request),
    appliedCommits: async (id, database) => at(id).appliedCommits(id, database),
    applyGrants: async (id, ...request) => at(id).applyGrants(id, ...request),
    summarizeTables: async (id, ...request) => at(id).summarizeTables(id, ...request),
    readRowsAt: async (id, ...request) => at(id).readRowsAt(id, ...request),
    moveSequences: async (id, steps) => at(id).moveSequences(id, steps),
    roleLogin: async (id, user, database) => at(id).roleLogin(id, user, database),
    hotPages: async (id) => at(id).hotPages(id),
    prefetch: async (id, hotPages) => at(id).prefetch(id, hotPages),
    startRecording: async (id, rollsBackPrepared) => at(id).startRecording(id, rollsBackPrepared),
    finishRecording: async (id) => at(id).finishRecording(id),
    productionTables: async (id, database, rehearsed) => at(id).productionTables(id, database, rehearsed),
    rehearseScript: async (id, job, signal) => at(id).rehearseScript(id, job, signal),
    runScript: async (id, job, journal) => at(id).runScript(id, job, journal),
    endScript: async (id, jobId) => at(id).endScript(id, jobId),
    checkSettings: async (pgVersion, settings, build) => {
      const nodes = await withBuild(pgVersion, build);
      let failure: unknown;
      for (const node of Object.keys(settings).some(isLibrarySetting) ? nodes : nodes.slice(0, 1)) {
        try {
          await table.sendAllowedExtensions(node);
          return await adminOf(node).checkSettings(pgVersion, settings, build);
        } catch (error) {
          // Prefer the reason of an agent that has the library.
          if (failure === undefined || !String(error).includes(NO_LIBRARY)) failure = error;
        }
      }
      throw failure;
    },
    // An agent that is down or slow gets the list later.
    allowExtensions: async () => {
      const agents = link.nodes('agent').filter(takesComputes);
      await Promise.allSettled(agents.map((node) => within(ALLOW_WAIT_MS, table.sendAllowedExtensions(node))));
    },
    extensions: async (pgVersion, build) =>
      (await unite(await askEach(pgVersion, build, (admin) => admin.extensions(pgVersion, build)))).sort((a, b) =>
        a.name < b.name ? -1 : 1,
      ),
    icuCollations: async (pgVersion, build) =>
      adminOf((await withBuild(pgVersion, build))[0]!).icuCollations(pgVersion, build),
    preloadLibraries: async (pgVersion, build) =>
      unite(await askEach(pgVersion, build, (admin) => admin.preloadLibraries(pgVersion, build))),
    // Do not wait for an agent, because a project can be created without one. All compute pods have the same image.
    builds: async (pgVersion, ownDirs, needsAllHosts = false) => {
      const asked = link
        .nodes('agent')
        .filter(takesComputes)
        .slice(0, table.pool === undefined ? undefined : 1);
      const lists = await Promise.all(
        asked.map((node) => within(BUILDS_WAIT_MS, adminOf(node).builds(pgVersion, ownDirs)).catch(() => undefined)),
      );
      const answers = lists.filter((list) => Array.isArray(list));
      const isPartial = table.pool === undefined && answers.length < link.nodes('agent').length;
      return needsAllHosts && isPartial ? [] : combineBuilds(answers);
    },
    buildObstacles: async (id, differences) => at(id).buildObstacles(id, differences),
    rebuildIndexes: async (id, differences) => at(id).rebuildIndexes(id, differences),
  };
}

/** Returns the first item of each name. Rejects only if the first list does. */
async function unite<T extends { readonly name: string }>(lists: readonly Promise<readonly T[]>[]): Promise<T[]> {
  const items = await Promise.all(lists.map((list, index) => (index === 0 ? list : list.catch(() => []))));
  return [...Map.groupBy(items.flat(), ({ name }) => name).values()].map(([first]) => first!);
}

function remoteShards({ table }: RemoteAgentOptions): ComputeShards {
  const at = (id: string) =>
    requireAgent(table, id).invocations.service<ComputeShards>('computeShards') as ComputeShards;
  return {
    install: async (id, database, declaration) => at(id).install(id, database, declaration),
    uninstall: async (id, database) => at(id).uninstall(id, database),
    firstFreeNumber: async (id, database) => at(id).firstFreeNumber(id, database),
    finishStart: async (id, lastCommitUs) => at(id).finishStart(id, lastCommitUs),
    referenceCopies: async (id) => at(id).referenceCopies(id),
    assign: async (id, spec) => (table.agentOf(id) === undefined ? undefined : at(id).assign(id, spec)),
    drain: async (id, version, drain) => at(id).drain(id, version, drain),
    run: async (id, version, step, ...args) => at(id).run(id, version, step, ...args),
    prepared: async (id, olderThanMs) => at(id).prepared(id, olderThanMs),
    decision: async (id, name) => at(id).decision(id, name),
    finish: async (id, ...args) => at(id).finish(id, ...args),
    commitChange: async (id, ...args) => at(id).commitChange(id, ...args),
    prepareChange: async (id, ...args) => at(id).prepareChange(id, ...args),
    holdingCommits: async (id, work) => at(id).holdingCommits(id, work),
    usage: async (id) => at(id).usage(id),
    state: async (id, knownSchemaId) => at(id).state(id, knownSchemaId),
  };
}

function remoteFiles({ link, table }: RemoteAgentOptions): ComputeFiles {
  const filesOf = (node: ClusterNode) => node.invocations.service<ComputeFiles>('computeFiles');
  const up = (): ClusterNode[] => link.nodes('agent').filter(takesComputes);
  /**
   * Returns the agents that are up and are not Kubernetes pods. A pod's files are deleted with the pod, and a pod must
   * not learn the IDs of other projects.
   */
  const shared = (): ClusterNode[] => up().filter(({ row }) => row.pod_uid === null);
  return {
    cacheBytes: async (endpointId) => {
      const node = table.lastAgentOf(endpointId);
      return node !== undefined && takesComputes(node) ? filesOf(node).cacheBytes(endpointId) : 0;
    },
    cacheUse: async () => {
      const answers = await Promise.allSettled(up().map((node) => filesOf(node).cacheUse()));
      const sum = (field: keyof HostCaches): number =>
        answers.reduce((total, answer) => total + (answer.status === 'fulfilled' ? answer.value[field] : 0), 0);
      return { limitBytes: sum('limitBytes'), sharedBytes: sum('sharedBytes'), privateBytes: sum('privateBytes') };
    },
    // An agent stores no history, so its report is never a reason to remove a deleted branch.
    stoppedBranches: () =>
      up().flatMap((node) => reportOf(node)?.stoppedBranches?.map((each) => ({ ...each, storedBytes: 0 })) ?? []),
    // Ignore failures on unreachable agents. In a cluster, the WAL and bases on an agent are only caches.
    discardWal: async (id) => void (await Promise.allSettled(shared().map((node) => filesOf(node).discardWal(id)))),
    discardBases: async (id) => void (await Promise.allSettled(shared().map((node) => filesOf(node).discardBases(id)))),
    retainBases: async (ids) => void (await Promise.allSettled(shared().map((node) => filesOf(node).retainBases(ids)))),
    removeUnused: async (ownerOf, changedIds) => {
      const ownersOf = async (ids: string[]) => new Map(ids.map((id) => [id, ownerOf(id)]));
      return (await Promise.all(shared().map((node) => hostOf(node).removeUnused(ownersOf, changedIds)))).every(
        Boolean,
      );
    },
  };
}

function remoteMergerOf({ table }: RemoteAgentOptions): ComputeMerger {
  const mergerOf = (node: ClusterNode) => node.invocations.service<MergerService>('merger');
  const startBoth = async (from: ComputeSpec, to: ComputeSpec): Promise<ClusterNode> => {
    await table.start(from);
    const node = requireAgent(table, from.endpointId);
    await table.start(to, node);
    return node;
  };
  return remoteMerger({
    together: async ([first, ...others]) => {
      const node = requireAgent(table, first!);
      await Promise.all([...new Set(others)].map((endpointId) => table.move(endpointId, node)));
      return { merger: mergerOf(node) };
    },
    copySchema: async (from, to, withData, withHistory) => {
      const node = await startBoth(from, to);
      return table.stopBy(to.endpointId, () => mergerOf(node).copySchema(from, to, withData, withHistory));
    },
    copyUnlogged: async (from, to, databases) => {
      const node = await startBoth(from, to);
      return table.stopBy(to.endpointId, () => mergerOf(node).copyUnlogged(from, to, databases));
    },
  });
}

function remoteFollower({ table }: RemoteAgentOptions): Follower {
  const at = ({ target }: FollowSpec) =>
    requireAgent(table, target!.endpointId).invocations.service<Follower>('logicalFollower');
  return {
    run: async (spec, ...rest) => at(spec).run(spec, ...rest),
    cutover: async (spec, ...rest) => at(spec).cutover(spec, ...rest),
  };
}

function remoteSizes({ link, table, log }: RemoteAgentOptions): ComputeSizes {
  const at = (endpointId: string) => table.agentOf(endpointId)?.invocations.service<ComputeSizes>('sizes');
  const failed =
    (endpointId: string) =>
    (error: unknown): undefined => {
      log.warn({ endpointId, err: error }, 'could not reach the agent for the size of a compute');
    };
  return {
    resize: async (id, ...size) =>
      at(id)
        ?.resize(id, ...size)
        .catch(failed(id)),
    load: async (id) => at(id)?.load(id).catch(failed(id)),
    inForce: (id) => {
      const node = table.agentOf(id);
      return node && table.pool?.sizeInForce(node);
    },
    get refusal() {
      const node = link.nodes('agent').find((each) => reportOf(each)?.sizeRefusal !== undefined);
      return node && `${node.name}: ${reportOf(node)!.sizeRefusal}`;
    },
  };
}

function requireAgent(table: ComputeTable, endpointId: string): ClusterNode {
  const node = table.agentOf(endpointId);
  if (node === undefined) throw notRunning(endpointId);
  return node;
}
