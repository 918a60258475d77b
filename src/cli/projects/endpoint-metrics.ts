/** `strata endpoints metrics`. */
import { type Command, Option } from 'commander';
import type { EndpointSample, MetricsQuery } from '../../api/v2/monitoring.ts';
import { formatBytes, formatTable } from '../../base/format.ts';
import { type CliContext, openProject, projectCommand, type ProjectOptions, show } from '../client/context.ts';
import { findEndpoint } from '../client/find-endpoint.ts';

const COLUMNS: readonly [title: string, field: Exclude<keyof EndpointSample, 'at'>, (value: number) => string][] = [
  ['CONNECTIONS', 'connections', (value) => value.toFixed(0)],
  ['TRANSACTIONS/S', 'transactions_per_second', (value) => value.toFixed(1)],
  ['CPU', 'processors', (value) => value.toFixed(2)],
  ['MEMORY', 'memory_bytes', (value) => formatBytes(Math.round(value))],
  ['WAL/S', 'wal_bytes_per_second', (value) => formatBytes(Math.round(value))],
];

export function metricsCommand(context: CliContext): Command {
  return projectCommand('metrics', 'list the recorded metrics of an endpoint', {
    notes: '\nThe JSON output has more fields. The command does not wake the endpoint.',
    examples: ['strata endpoints metrics main --period day'],
  })
    .argument('[endpoint]', 'ID of the endpoint, or name or ID of its branch (default: the default branch)')
    .addOption(new Option('--period <period>', 'time range').choices(['hour', 'day', 'week']).default('hour'))
    .action(async (wanted: string | undefined, options: ProjectOptions & Pick<MetricsQuery, 'period'>) => {
      const scope = await openProject(context, options);
      const { id } = await findEndpoint(scope, wanted);
      const { period, samples } = await scope.api.request('GET /projects/:project/endpoints/:endpoint/metrics', {
        project: scope.project.id,
        endpoint: id,
        query: { period: options.period },
      });
      const row = (sample: EndpointSample) => [
        sample.at,
        ...COLUMNS.map(([, field, format]) => {
          const value = sample[field];
          return value === null ? '-' : format(value);
        }),
      ];
      show(context, options, samples, () =>
        samples.length === 0
          ? `endpoint ${id} has no samples from the last ${period}: it is sampled only while it is active`
          : formatTable(['TIME', ...COLUMNS.map(([title]) => title)], samples.map(row)),
      );
    });
}
