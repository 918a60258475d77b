/**
 * Compute sizes, in compute units (CU). One CU is one CPU and 4 GB of memory. An endpoint has a minimum, a maximum and
 * a current size (`size_cu`). If no size was requested, `size_cu` is null and the compute can use the whole machine.
 *
 * The API must report limits for such an endpoint too, and clients send back what they read. Therefore 56 CU, the
 * largest size in Neon, stands for "no size".
 */
import { MIN_CU } from '../../api/settings/compute-sizes.ts';
import type { Endpoint, RequestedSizeLimits } from '../../api/v2/endpoints.ts';
import type { Metric } from '../../base/metrics.ts';
import type { EndpointRow } from '../metadata/metadata.ts';

const MACHINE_CU = 56;

/** An endpoint's minimum and maximum compute size, as in an API request. Null removes a limit. */
export type SizeOptions = Partial<RequestedSizeLimits>;
export type SizeLimits = Pick<Endpoint, keyof SizeOptions>;

/**
 * Applies the requested compute size limits (`asked`) to the current ones (`known`). Returns the new minimum and
 * maximum, or undefined for no limits. A limit that the request omits keeps its value, unless it must be adjusted to
 * keep the minimum at or below the maximum. If the request's minimum exceeds its maximum, the minimum is lowered.
 */
export function sizeLimits(asked: SizeOptions, known: SizeOptions = {}): SizeLimits | undefined {
  const least = toStep(asked.autoscaling_limit_min_cu);
  const greatest = toStep(asked.autoscaling_limit_max_cu);
  if (least === undefined && greatest === undefined && (hasSizeOptions(asked) || !hasSizeOptions(known)))
    return undefined;
  const from = Math.min(least ?? known.autoscaling_limit_min_cu ?? MIN_CU, greatest ?? Infinity);
  const to = greatest ?? Math.max(known.autoscaling_limit_max_cu ?? from, from);
  return from === MACHINE_CU ? undefined : { autoscaling_limit_min_cu: from, autoscaling_limit_max_cu: to };
}

/** Rounds a compute size limit up to a multiple of `MIN_CU`, because the API accepts any number. */
function toStep(limitCu: number | null | undefined): number | undefined {
  return typeof limitCu === 'number' ? Math.ceil(limitCu / MIN_CU) * MIN_CU : undefined;
}

/** Returns the endpoint's size limits as the API reports them. */
export function shownLimits(row: EndpointRow): SizeLimits {
  const { autoscaling_limit_min_cu: least, autoscaling_limit_max_cu: greatest, size_cu: size } = row;
  return {
    autoscaling_limit_min_cu: size === null ? MACHINE_CU : least,
    autoscaling_limit_max_cu: size === null ? MACHINE_CU : greatest,
  };
}

/**
 * Returns the endpoint's size columns for new limits. The `current` size is preserved if it is within the limits, and
 * clamped otherwise.
 */
export function sizeColumns(
  limits: SizeLimits | undefined,
  current: number | null = null,
): SizeLimits & Pick<EndpointRow, 'size_cu' | 'size_reason'> {
  if (limits === undefined) {
    // The endpoint has no size limits, but consumption.ts computes usage from the limit columns. Store the smallest
    // size in both, so that usage is counted at that size.
    const counted = { autoscaling_limit_min_cu: MIN_CU, autoscaling_limit_max_cu: MIN_CU };
    return { ...counted, size_cu: null, size_reason: null };
  }
  const { autoscaling_limit_min_cu: least, autoscaling_limit_max_cu: greatest } = limits;
  return { ...limits, size_cu: Math.max(least, Math.min(current ?? greatest, greatest)), size_reason: null };
}

export function hasSizeOptions(options: SizeOptions): boolean {
  return options.autoscaling_limit_min_cu !== undefined || options.autoscaling_limit_max_cu !== undefined;
}

/** Applies a change to a project's default endpoint settings, including the size limits. */
export function changedDefaults<T extends SizeOptions>(known: T, change: T): Omit<T, keyof SizeOptions> & SizeOptions {
  const { autoscaling_limit_min_cu: _least, autoscaling_limit_max_cu: _greatest, ...others } = { ...known, ...change };
  return { ...others, ...sizeLimits(change, known) };
}

/**
 * Returns a gauge with the size, in compute units, of each endpoint that has one. `active` lists the endpoints with a
 * running compute.
 */
export function sizeMetric(active: readonly EndpointRow[]): Metric {
  const samples = active.flatMap(({ id, size_cu: size }) =>
    size === null ? [] : [{ labels: { endpoint: id }, value: size }],
  );
  return { name: 'strata_compute_size_cu', help: 'Size of a compute in compute units', type: 'gauge', samples };
}
