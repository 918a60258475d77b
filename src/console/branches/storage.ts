/** What a branch takes, and how far back it can be read. */
import { useQuery } from '@tanstack/preact-query';
import type { BranchStorage } from '../../api/v2/storage.ts';
import { api } from '../api.ts';

/** It takes a look at every branch, so it is not asked at each change. */
const STALE_MS = 30_000;

export function useBranchStorage(projectId: string, branchId: string): BranchStorage | undefined {
  const { data } = useQuery({
    queryKey: ['storage', projectId],
    queryFn: () => api.request('GET /projects/:project/storage', { project: projectId }),
    staleTime: STALE_MS,
  });
  return data?.branches.find(({ branch_id }) => branch_id === branchId);
}
