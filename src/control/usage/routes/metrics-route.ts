/**
 * `GET /metrics` serves metrics in the Prometheus format. It requires an API key even on loopback, because it reveals
 * project names. A caller that is limited to some projects sees only the samples with their label.
 *
 * An endpoint's samples have the labels `project`, `branch` and `endpoint`, which are IDs. `strata_endpoint_info` maps
 * them to names.
 */
import type { FastifyInstance, FastifyReply, FastifyRequest } from 'fastify';
import { gauge, type Metric, type Sample } from '../../../base/metrics.ts';
import { formatMetrics, METRICS_CONTENT_TYPE } from '../../../base/metrics-text.ts';
import { maskMetrics } from '../../masks/mask-status.ts';
import { IS_NOT_SHARD } from '../../metadata/conditions.ts';
import { db, lit, type Parameter, prepared } from '../../metadata/query.ts';
import { admit } from '../../routes/access.ts';
import type { Control } from '../../control.ts';
import type { Metadata } from '../../metadata/metadata.ts';
import { branchesWithLayouts, currentLayout } from '../../metadata/shard-layouts.ts';

/** Collects the metrics of all processes. The `endpoint` label holds an endpoint ID. */
export type ReadMetrics = () => Promise<readonly Metric[]>;

export function registerMetrics(server: FastifyInstance, control: Control, read: ReadMetrics): void {
  const { metadata } = control.context;
  const onRequest = async (request: FastifyRequest, reply: FastifyReply) => admit(request, reply, control);
  server.get('/metrics', { onRequest, config: { action: 'metrics.read' } }, async (request, reply) => {
    const projectIds = request.access.projects('metrics.read');
    const metrics = [...counts(metadata), ...maskMetrics(control.context), ...withOwners(await read(), metadata)];
    return reply
      .type(METRICS_CONTENT_TYPE)
      .send(
        formatMetrics(projectIds === undefined ? metrics : metrics.flatMap((metric) => partOf(metric, projectIds))),
      );
  });
}

function partOf(metric: Metric, projectIds: readonly string[]): Metric[] {
  const samples = metric.samples.filter(({ labels }) => projectIds.includes(labels['project'] ?? ''));
  return samples.length === 0 ? [] : [{ ...metric, samples }];
}

function counts(metadata: Metadata): Metric[] {
  const count = (table: 'projects' | 'branches'): readonly Sample[] => {
    const query = db
      .selectFrom(table)
      .select((eb) => eb.fn.countAll<number>().as('count'))
      .where('deleted_at', 'is', null)
      .$if(table === 'branches', (all) => all.where(IS_NOT_SHARD));
    return [{ labels: {}, value: metadata.get(query)!.count }];
  };
  const endpoints = metadata.get(
    db
      .selectFrom('endpoints')
      .select(({ fn }) => {
        const settled = fn.countAll<number>().filterWhere('pending_state', 'is', null);
        return [
          settled.filterWhere('state', '=', lit('active')).as('active'),
          settled.filterWhere('state', '<>', lit('active')).as('idle'),
          fn.countAll<number>().filterWhere('pending_state', '=', lit('active')).as('starting'),
          fn.countAll<number>().filterWhere('pending_state', '=', lit('idle')).as('stopping'),
        ];
      })
      .where('deleted_at', 'is', null),
  )!;
  return [
    gauge('strata_projects', 'Number of projects', count('projects')),
    gauge('strata_branches', 'Number of branches', count('branches')),
    gauge('strata_shards', 'Number of shards of each sharded branch', shardCounts(metadata)),
    gauge(
      'strata_endpoints',
      'Number of endpoints by compute state',
      Object.entries(endpoints).map(([name, value]) => ({ labels: { state: name }, value })),
    ),
  ];
}

function shardCounts(metadata: Metadata): Sample[] {
  return branchesWithLayouts(metadata).flatMap((home) => {
    const layout = home.deleted_at === null ? currentLayout(metadata, home) : undefined;
    return layout ? { labels: { project: home.project_id, branch: home.id }, value: layout.shards.length } : [];
  });
}

/** Adds the project and branch labels to endpoint samples, and drops the samples of endpoints that no longer exist. */
function withOwners(metrics: readonly Metric[], metadata: Metadata): Metric[] {
  const ids = new Set(metrics.flatMap(({ samples }) => samples.flatMap(({ labels }) => labels['endpoint'] ?? [])));
  const owners = new Map(Array.from(ids, (id) => [id, metadata.get(ownerOfEndpoint(id))]));
  const owned = metrics.map((metric) => ({
    ...metric,
    samples: metric.samples.flatMap((sample) => {
      const { endpoint, ...labels } = sample.labels;
      if (endpoint === undefined) return sample;
      const owner = owners.get(endpoint);
      if (owner === undefined) return [];
      return { ...sample, labels: { project: owner.project, branch: owner.branch, endpoint, ...labels } };
    }),
  }));
  const names = [...owners.values()].flatMap((owner) =>
    owner === undefined ? [] : { labels: { ...owner }, value: 1 },
  );
  const help = 'Project and branch names of the endpoints that appear in other metrics';
  return [...owned, { name: 'strata_endpoint_info', help, type: 'gauge', samples: names }];
}

const ownerOfEndpoint = prepared((id: Parameter<string>) =>
  db
    .selectFrom('endpoints')
    .innerJoin('branches', 'branches.id', 'branch_id')
    .innerJoin('projects', 'projects.id', 'endpoints.project_id')
    .select(['projects.id as project', 'branches.id as branch', 'endpoints.id as endpoint'])
    .select(['projects.name as project_name', 'branches.name as branch_name'])
    .where('endpoints.id', '=', id),
);
