/**
 * Fetches the metric samples of an endpoint, a followed branch or the platform's processes (`…/metrics`). Each
 * `sample` event fetches only the samples that are not cached yet.
 */
import { useQuery } from '@tanstack/preact-query';
import type { Branch } from '../../api/v2/branches.ts';
import type { Endpoint } from '../../api/v2/endpoints.ts';
import type { BranchSample, EndpointSample, MetricsQuery, ProcessSample } from '../../api/v2/monitoring.ts';
import { api, queries } from '../api.ts';
import type { Line, TimeSpan } from './plot.ts';

export const PERIODS = { hour: 'Last hour', day: 'Last day', week: 'Last week' } as const;
export type Period = keyof typeof PERIODS;
export const PERIOD_MS: Readonly<Record<Period, number>> = {
  hour: 3_600_000,
  day: 24 * 3_600_000,
  week: 7 * 24 * 3_600_000,
};

/** A metrics sample of a service process, an endpoint or a followed branch. Each has only its own fields. */
export type Sample = Pick<ProcessSample, 'at'> & Partial<EndpointSample & BranchSample>;
export type SampleField = Exclude<keyof Sample, 'at'>;

export interface Samples {
  readonly period: Period;
  readonly stepMs: number;
  /** End of the charted period, by the platform's clock. */
  readonly toMs: number;
  /**
   * The samples of each service process, by process name. An endpoint or a branch has only one series, whose key is
   * the empty string.
   */
  readonly series: ReadonlyMap<string, readonly Sample[]>;
}

type Source = Endpoint | Branch | 'services';

export function useSamples(source: Source | undefined, period: Period) {
  const queryKey = ['samples', 'metrics', typeof source === 'object' ? source.id : source, period];
  return useQuery({
    queryKey,
    queryFn: async ({ signal }): Promise<Samples> => {
      const known = queries.getQueryData<Samples>(queryKey)?.series ?? new Map<string, readonly Sample[]>();
      const newest =
        [...known.values()]
          .map((samples) => samples.at(-1)?.at ?? '')
          .sort()
          .at(-1) ?? '';
      const query = { period, from: newest || undefined };
      const answer = await fetchSamples(source!, query, signal);
      const toMs = Date.parse(answer.to);
      const oldest = new Date(toMs - PERIOD_MS[period]).toISOString();
      const series = 'services' in answer ? answer.services : [{ name: '', samples: answer.samples }];
      const added = new Map(series.map((each) => [each.name, each.samples]));
      const names = [...new Set([...known.keys(), ...added.keys()])];
      const joined = names.map((name) => {
        const before = (known.get(name) ?? []).filter(({ at }) => at >= oldest && (newest === '' || at < newest));
        return [name, [...before, ...(added.get(name) ?? [])]] as const;
      });
      return {
        period,
        stepMs: answer.step_seconds * 1000,
        toMs,
        series: new Map(joined.filter(([, samples]) => samples.length > 0)),
      };
    },
    enabled: source !== undefined,
  });
}

function fetchSamples(source: Source, query: MetricsQuery, signal: AbortSignal) {
  if (source === 'services') return api.request('GET /services/metrics', { query, signal });
  const input = { project: source.project_id, query, signal };
  return 'branch_id' in source
    ? api.request('GET /projects/:project/endpoints/:endpoint/metrics', { ...input, endpoint: source.id })
    : api.request('GET /projects/:project/branches/:branch/metrics', { ...input, branch: source.id });
}

/** Returns the time span to draw. It is the whole period, however few samples there are. */
export function spanOf({ period, stepMs, toMs }: Samples): TimeSpan {
  return { fromMs: toMs - PERIOD_MS[period], toMs, stepMs };
}

export function lineOf(name: string, samples: readonly Sample[], figure: SampleField): Line {
  return { name, points: samples.map((sample) => [Date.parse(sample.at), sample[figure] ?? null]) };
}
