/** The router's metrics. */
import { counters, histograms } from '../../base/metrics.ts';

const routed = counters('strata_routed_statements_total', 'Statements on sharded databases, by route', ['route']);
const rejected = counters('strata_rejected_statements_total', 'Statements that the router rejected, by code', ['code']);

export const moveWaits = histograms(
  'strata_shard_wait_duration_seconds',
  'Time that statements waited because their buckets were moving to another shard',
).of();

export function countRoute(route: string): void {
  routed.of(route).value++;
}

export function countRejection(code: string): void {
  rejected.of(code).value++;
}
