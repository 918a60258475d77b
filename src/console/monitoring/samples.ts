/**
 * Fetches the metric samples of an endpoint or of the platform's processes (`…/metrics`). Each `sample` event fetches
 * only the samples that are not cached yet.
 */
import { useQuery } from '@tanstack/preact-query';
import type { Endpoint } from '../../api/v2/endpoints.ts';
import type { EndpointSample, ProcessSample } from '../../api/v2/monitoring.ts';
import { api, queries } from '../api.ts';
import type { Line, TimeSpan } from './plot.ts';

export const PERIODS = { hour: 'Last hour', day: 'Last day', week: 'Last week' } as const;
export type Period = keyof typeof PERIODS;
export const PERIOD_MS: Readonly<Record<Period, number>> = {
  hour: 3_600_000,
  day: 24 * 3_600_000,
  week: 7 * 24 * 3_600_000,
};

/** A chart spans at least this many sample intervals. In the one-hour view, that is six minutes. */
const STEPS_MIN = 36;

/** A metrics sample of an endpoint or of a service process. Only an endpoint's samples have the optional fields. */
export type Sample = ProcessSample & Partial<EndpointSample>;
export type SampleField = Exclude<keyof Sample, 'at'>;

export interface Samples {
  readonly period: Period;
  readonly stepMs: number;
  /** End of the charted period, by the platform's clock. */
  readonly toMs: number;
  /**
   * The samples of each service process, by process name. An endpoint has only one series, whose key is the empty
   * string.
   */
  readonly series: ReadonlyMap<string, readonly Sample[]>;
}

export function useSamples(source: Endpoint | 'services' | undefined, period: Period) {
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
      const answer =
        typeof source === 'object'
          ? await api.request('GET /projects/:project/endpoints/:endpoint/metrics', {
              project: source.project_id,
              endpoint: source.id,
              query,
              signal,
            })
          : await api.request('GET /services/metrics', { query, signal });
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

/**
 * Returns the time span to draw. Normally that is the whole selected period. If the first sample is more recent, the
 * span starts there, so that a new platform's lines are not squeezed into a dot at the edge.
 */
export function spanOf({ period, stepMs, toMs }: Samples, [first]: readonly Sample[]): TimeSpan {
  const firstMs = first === undefined ? toMs : Date.parse(first.at);
  return { fromMs: Math.max(toMs - PERIOD_MS[period], Math.min(firstMs, toMs - STEPS_MIN * stepMs)), toMs, stepMs };
}

export function lineOf(name: string, samples: readonly Sample[], figure: SampleField): Line {
  return { name, points: samples.map((sample) => [Date.parse(sample.at), sample[figure] ?? null]) };
}
