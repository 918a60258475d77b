/** Point-in-time reads for commands: creates a temporary branch at the point, and deletes it afterwards. */
import { withChild } from '../../api/client/temporary-branch.ts';
import { POINT_IN_TIME_SETTINGS } from '../../api/settings/read-only-settings.ts';
import type { Branch } from '../../api/v2/branches.ts';
import type { CliContext, ProjectScope } from './context.ts';
import { findBranch } from './entities.ts';
import { parsePoint, type RequestedPoint } from './point.ts';

/** Expiration of a temporary branch, in case this process exits before deleting it. */
const LIFETIME_MS = 24 * 60 * 60 * 1000;

/**
 * Calls `use` with a temporary branch at `at`, or with the branch itself if `at` is undefined. For a temporary branch,
 * `use` also gets the ID of a read-only endpoint, because any writes would be lost with the branch.
 */
export async function withBranchAt<T>(
  context: CliContext,
  scope: ProjectScope,
  wanted: string | undefined,
  at: string | undefined,
  use: (branchId: string, readOnlyId?: string) => Promise<T>,
): Promise<T> {
  const point = at === undefined ? undefined : parsePoint(at, context);
  const branch = await findBranch(scope.api, scope.project, wanted);
  if (point === undefined) return use(branch.id);
  if (point.shownTime !== undefined) context.printError(`${branch.name} as of ${point.shownTime}`);
  return withTemporaryBranch(context, scope, branch, point, use);
}

/**
 * Creates a temporary child of `branch` at the given LSN or time, or at its head if `point` is undefined. Calls `use`
 * with the IDs of that branch and its read-only endpoint.
 */
export async function withTemporaryBranch<T>(
  context: CliContext,
  { api }: ProjectScope,
  branch: Branch,
  point: RequestedPoint | undefined,
  use: (branchId: string, readOnlyId: string) => Promise<T>,
): Promise<T> {
  const request = {
    branch: { ...(point && { [`parent_${point.kind}`]: point.value }) },
    endpoints: [{ type: 'read_write' }, { type: 'read_only', settings: POINT_IN_TIME_SETTINGS }],
  } as const;
  return withChild(api, branch, context.now() + LIFETIME_MS, request, (created) =>
    use(created.branch.id, created.endpoints.find(({ type }) => type === 'read_only')!.id),
  );
}
