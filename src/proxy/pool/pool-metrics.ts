/** The pool's metrics, by endpoint. */
import type { Metric, Sample } from '../../base/metrics.ts';
import type { EndpointServers } from './endpoint-servers.ts';

/** The maximum number of endpoints in the pool's metrics, which keeps the metrics small. */
const ENDPOINTS_MAX = 200;

export function poolMetrics(endpoints: ReadonlyMap<string, EndpointServers>): readonly Metric[] {
  const clients: Sample[] = [];
  const waiting: Sample[] = [];
  const servers: Sample[] = [];
  for (const [endpoint, { groups }] of [...endpoints].slice(0, ENDPOINTS_MAX)) {
    const count = { clients: 0, waiting: 0, free: 0, active: 0, pinned: 0 };
    for (const group of groups) {
      count.clients += group.clients.size;
      count.waiting += group.waiting.size;
      for (const { served } of group.servers) {
        count[served === undefined ? 'free' : served.pins.length > 0 ? 'pinned' : 'active']++;
      }
    }
    clients.push({ labels: { endpoint }, value: count.clients });
    waiting.push({ labels: { endpoint }, value: count.waiting });
    for (const state of ['free', 'active', 'pinned'] as const) {
      servers.push({ labels: { endpoint, state }, value: count[state] });
    }
  }
  return [
    { name: 'strata_pool_clients', help: 'Clients connected to the pool', type: 'gauge', samples: clients },
    {
      name: 'strata_pool_waiting_clients',
      help: 'Pooled clients waiting for a server connection',
      type: 'gauge',
      samples: waiting,
    },
    {
      name: 'strata_pool_servers',
      help: 'Server connections of the pool, by state: free, active in a transaction, or pinned to one client',
      type: 'gauge',
      samples: servers,
    },
  ];
}
