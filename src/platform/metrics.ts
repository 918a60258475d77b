/** Collects the metrics of all processes of one machine, for `GET /metrics`. */
import type { AnyCompute } from '../agent/computes.ts';
import type { Metric, Sample } from '../base/metrics.ts';
import { computeMetrics, COMPUTES_MAX, processMetrics } from '../orchestration/metrics.ts';
import type { ChildService } from './host/child-service.ts';

export interface PlatformMetricsOptions {
  readonly version: string;
  readonly services: readonly ChildService[];
  /** The running computes, by endpoint ID. */
  readonly computes: ReadonlyMap<string, AnyCompute>;
}

/** Reads all platform metrics. Per-endpoint metrics have the label `endpoint`. */
export async function readPlatformMetrics(options: PlatformMetricsOptions): Promise<Metric[]> {
  const services = options.services.filter(({ isStopping }) => !isStopping);
  const [ofServices, ofComputes] = await Promise.all([
    Promise.all(services.map((service) => service.metrics())),
    computeMetrics([...options.computes].slice(0, COMPUTES_MAX)),
  ]);
  const perService = (value: (service: ChildService, index: number) => number): Sample[] =>
    services.map((service, index) => ({ labels: { process: service.name }, value: value(service, index) }));
  return [
    ...processMetrics(
      options.version,
      services.map(({ name }, index) => [name, ofServices[index]]),
    ),
    {
      name: 'strata_process_restarts_total',
      help: 'Number of restarts of the process',
      type: 'counter',
      samples: perService((service) => service.restartCount),
    },
    ...ofComputes,
  ];
}
