/** Loads a branch's shards, for the pages that treat sharded branches differently. */
import type { Endpoint } from '../../api/v2/endpoints.ts';
import { useApi } from '../api.ts';

export function useShards(projectId: string, branchId: string | undefined) {
  const params = branchId === undefined ? undefined : { project: projectId, branch: branchId };
  return useApi('GET /projects/:project/branches/:branch/shards', params);
}

/** The branch's own endpoints, and then those of its other shards. */
export function endpointsOf(endpoints: readonly Endpoint[], branchId: string | undefined): Endpoint[] {
  const numberOf = ({ shard }: Endpoint) => Number(shard?.name.slice(1) ?? 1);
  return endpoints
    .filter((endpoint) => (endpoint.shard ?? endpoint).branch_id === branchId)
    .toSorted((a, b) => numberOf(a) - numberOf(b));
}

/**
 * Returns the name of the shard that an endpoint serves. An endpoint without a `shard` field serves the home shard,
 * `s1`.
 */
export function shardNameOf({ shard }: Endpoint): string {
  return shard?.name ?? 's1';
}
