/** Runs queries on past states of a branch, each on an internal branch, as a diff does. */
import { StrataError } from '../../base/errors.ts';
import type { DiffParts } from '../diff/branch-rows.ts';
import type { PointOfBranch } from '../history/past-branches.ts';
import type { BranchRow } from '../metadata/metadata.ts';

export function withPastCompute<T>(
  { pastBranches, endpoints }: DiffParts,
  { project_id: projectId }: BranchRow,
  point: PointOfBranch,
  use: (endpointId: string) => Promise<T>,
): Promise<T> {
  return pastBranches.use(projectId, point, (past) => endpoints.lifecycle.withCompute(past, ({ id }) => use(id)));
}

/** Returns the requested database, or else the branch's only one. */
export function databaseOf({ catalog }: DiffParts, branch: BranchRow, requested: string | undefined): string {
  const names = catalog.databases(branch.id).map(({ name }) => name);
  if (requested !== undefined || names.length === 1) return requested ?? names[0]!;
  throw new StrataError(
    'bad-request',
    `branch ${branch.name} has ${names.length} databases (${names.join(', ')}): specify one with --database (db_name)`,
  );
}
