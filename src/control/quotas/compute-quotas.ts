/**
 * Enforces the quotas on the number and the size of computes. They apply to the computes that clients can use, even
 * if an operation wakes them. The temporary primaries of diffs, merges and upgrades are exempt.
 *
 * Production's wakes count only production's computes, and no other wake suspends one of them.
 */
import { StrataError } from '../../base/errors.ts';
import { formatCount } from '../../base/format.ts';
import { isProductionHome } from '../core/production.ts';
import { type BranchRow, type EndpointRow, type Metadata, TEMPORARY_ENDPOINT } from '../metadata/metadata.ts';
import { homeOf } from '../metadata/shard-layouts.ts';
import { covers, holderLabel, type Ownership, type QuotaRow, quotasCovering } from './quota-records.ts';

export interface CountedEndpoints {
  active(): readonly EndpointRow[];
  /** Whether the endpoint may be suspended before its timeout if it is idle. */
  maySuspend(endpoint: EndpointRow): boolean;
  /** Resolves to false if the endpoint is in use. */
  suspendIfIdle(endpointId: string): Promise<boolean>;
}

export class ComputeQuotas {
  readonly #metadata: Metadata;
  readonly #endpoints: CountedEndpoints;
  /** The admitted starts. One endpoint can have several, if a suspend came between them. */
  readonly #starts = new Set<{ readonly endpoint: EndpointRow }>();

  constructor(metadata: Metadata, endpoints: CountedEndpoints) {
    this.#metadata = metadata;
    this.#endpoints = endpoints;
  }

  /**
   * Calls `start` when the endpoint's quotas have room, and suspends idle computes of the same holder to make room.
   * If there is none, `start` gets the error with which it must fail. The caller must hold no endpoint's mutex.
   */
  async admit<T>(endpoint: EndpointRow, start: (refusal?: StrataError) => Promise<T>): Promise<T> {
    const triedIds = new Set<string>();
    for (let full = this.#fullQuota(endpoint); full !== undefined; full = this.#fullQuota(endpoint)) {
      const [idle] = full.yielding
        .filter((other) => other.state === 'active' && !triedIds.has(other.id) && this.#endpoints.maySuspend(other))
        .sort((a, b) => (a.last_active ?? 0) - (b.last_active ?? 0));
      if (idle === undefined) return start(this.#refusal(endpoint, full.quota));
      triedIds.add(idle.id);
      await this.#endpoints.suspendIfIdle(idle.id).catch(() => false);
    }
    const admitted = { endpoint };
    this.#starts.add(admitted);
    return start().finally(() => this.#starts.delete(admitted));
  }

  /** Returns the endpoints whose computes count towards a quota. */
  counted(quota: QuotaRow, isProductionOnly = false): EndpointRow[] {
    const staying = this.#endpoints.active().filter((row) => row.pending_state !== 'idle');
    const rows = [...Array.from(this.#starts, ({ endpoint }) => endpoint), ...staying];
    return [...new Map(rows.map((row) => [row.id, row])).values()].filter((row) => {
      const home = limitedHomeOf(this.#metadata, row);
      return home !== undefined && covers(quota, home) && (!isProductionOnly || isProductionHome(home));
    });
  }

  #fullQuota(endpoint: EndpointRow): { quota: QuotaRow; yielding: EndpointRow[] } | undefined {
    const home = limitedHomeOf(this.#metadata, endpoint);
    // A client of a running compute gets here while the endpoint's mutex is held, and needs no further room.
    if (home === undefined || (endpoint.state === 'active' && endpoint.pending_state !== 'idle')) return undefined;
    for (const quota of quotasCovering(this.#metadata, home)) {
      if (quota.active_computes === 0) continue;
      const others = this.counted(quota, isProductionHome(home)).filter(({ id }) => id !== endpoint.id);
      if (others.length < quota.active_computes) continue;
      const spared = new Set(isProductionHome(home) ? [] : this.counted(quota, true).map(({ id }) => id));
      return { quota, yielding: others.filter(({ id }) => !spared.has(id)) };
    }
    return undefined;
  }

  #refusal({ id }: EndpointRow, quota: QuotaRow): StrataError {
    const limit = formatCount(quota.active_computes, 'active compute');
    return new StrataError(
      'quota-exceeded',
      `cannot wake endpoint ${id} because ${holderLabel(this.#metadata, quota)} has reached its quota of ${limit}: ` +
        'close the connections to another endpoint, or suspend it (the pool closes an idle one after 10 seconds)',
    );
  }
}

/** Returns the largest size in compute units that the endpoint's quotas allow, or infinity. */
export function sizeLimitCu(metadata: Metadata, endpoint: EndpointRow): number {
  const home = limitedHomeOf(metadata, endpoint);
  return (home && tightestSize(metadata, home)?.compute_size_cu) ?? Infinity;
}

/** Throws `quota-exceeded` if a request asks for a larger compute than the home branch's quotas allow. */
export function assertSizeAllowed(metadata: Metadata, home: Ownership, askedCu: number | undefined): void {
  const quota = askedCu === undefined ? undefined : tightestSize(metadata, home);
  if (quota === undefined || askedCu! <= quota.compute_size_cu) return;
  throw new StrataError(
    'quota-exceeded',
    `a compute size of ${askedCu} CU exceeds the quota of ${holderLabel(metadata, quota)}: ` +
      `specify ${quota.compute_size_cu} CU or less`,
  );
}

function tightestSize(metadata: Metadata, home: Ownership): QuotaRow | undefined {
  const limiting = quotasCovering(metadata, home).filter((quota) => quota.compute_size_cu > 0);
  return limiting.sort((a, b) => a.compute_size_cu - b.compute_size_cu)[0];
}

/** Returns the home branch whose quotas apply to the endpoint, or undefined if the endpoint is exempt. */
function limitedHomeOf(metadata: Metadata, endpoint: EndpointRow): BranchRow | undefined {
  if (endpoint.creation_source === TEMPORARY_ENDPOINT) return undefined;
  const branch = metadata.byId('branches', endpoint.branch_id);
  const home = branch && homeOf(metadata, branch);
  return home?.kind === 'temporary' && endpoint.type === 'read_write' ? undefined : home;
}
