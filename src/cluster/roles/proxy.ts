/**
 * `strata run proxy`. It caches its routes, so it keeps serving active endpoints while the control plane is
 * unreachable.
 */
import type { NodeRunOptions } from '../../api/cluster-options.ts';
import { allow } from '../../base/net/rpc.ts';
import { unlessAborted } from '../../base/time-limit.ts';
import { ADMIN_ROLE } from '../../compute/process/settings.ts';
import { startClusterProxy } from '../../proxy/remote/start.ts';
import { secondAddress } from '../link/protocol.ts';
import { drainTraffic } from './drain.ts';
import { openNode } from './node.ts';
import type { RoleContext, RunningRole } from './role.ts';

export async function startProxyRole(options: NodeRunOptions, context: RoleContext): Promise<RunningRole> {
  const { listenHost: host, port, drainSeconds = 0 } = options;
  const node = await openNode(options, context);
  const { link, directory, log } = node;
  await node.joined();
  const proxy = await startClusterProxy({
    ...{ host, port, rpcHost: host, rpcPort: secondAddress('proxy', options).port },
    identity: link.identity,
    libraryDirs: [directory.path, directory.runDir],
    refusedRoles: [ADMIN_ROLE],
    log,
  });
  context.cleanup.add(() => proxy.close());
  // Treat the control plane as connected only once it has sent a route update. A restarted control plane cannot wake
  // endpoints until it has sent the routes.
  const updateRoutes = allow(['control'], (update, call) => {
    proxy.linked(call.connection);
    return proxy.methods['updateRoutes']!.handle(update, call);
  });
  node.offer({ methods: { ...proxy.methods, updateRoutes }, metrics: () => proxy.metrics() });
  await unlessAborted(proxy.ready, context.signal);
  // A rollout can replace every compute pod that a proxy knows while no leader announces the new ones. All proxies
  // would then seem cut off, and their Service would refuse connections. So for pods, only the leader decides.
  const isCutOff = (): boolean => options.podIdentityDir === undefined && proxy.isCutOff();
  const traffic = { isBusy: () => proxy.hasClients(), lastArrivalAtMs: () => proxy.lastAdmissionAtMs() };
  return { isReady: () => !isCutOff() && !link.isEvacuated, drain: () => drainTraffic(traffic, drainSeconds * 1000) };
}
