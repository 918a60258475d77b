/**
 * Reads the schema of a branch's database as SQL, and computes the diff of two schemas. A past schema is read from a
 * temporary internal branch.
 */
import { createTwoFilesPatch, FILE_HEADERS_ONLY } from 'diff';
import type { DescribedTable } from '../../api/v2/diffs.ts';
import { StrataError } from '../../base/errors.ts';
import type { PointOfBranch } from '../point-in-time/past-branches.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import type { DiffParts } from './branch-rows.ts';

/** Limits the time for the text diff, which is slow for schemas that have little in common. */
const COMPARE_TIMEOUT_MS = 30_000;

export interface SchemaOf extends PointOfBranch {
  readonly database: string;
}

export function readSchema(
  parts: DiffParts,
  projectId: string,
  wanted: SchemaOf,
  signal?: AbortSignal,
): Promise<string> {
  return withDatabase(parts, projectId, wanted, (endpointId) => {
    signal?.throwIfAborted();
    return parts.context.computeAdmin.schema(endpointId, wanted.database, signal);
  });
}

export function readTables(parts: DiffParts, projectId: string, wanted: SchemaOf): Promise<readonly DescribedTable[]> {
  const { computeAdmin } = parts.context;
  return withDatabase(parts, projectId, wanted, (endpointId) => computeAdmin.tables(endpointId, wanted.database));
}

/** Returns a unified diff of the two schemas, or an empty string if they are equal. */
export async function compareSchemas(
  parts: DiffParts,
  projectId: string,
  { base, changed }: { readonly base: PointOfBranch; readonly changed: PointOfBranch },
  database: string,
  signal?: AbortSignal,
): Promise<string> {
  const read = (point: PointOfBranch): Promise<string> => readSchema(parts, projectId, { ...point, database }, signal);
  const [before, after] = await Promise.all([base, changed].map(read));
  if (before === after) return '';
  const diff = await new Promise<string | undefined>((callback) => {
    // With a callback, the diff library works in small steps and does not block the event loop.
    const options = { headerOptions: FILE_HEADERS_ONLY, timeout: COMPARE_TIMEOUT_MS, callback };
    createTwoFilesPatch(`a/${database}`, `b/${database}`, before!, after!, undefined, undefined, options);
  });
  if (diff !== undefined) return diff;
  throw new StrataError(
    'timeout',
    `could not compute the schema diff of ${database} within ${COMPARE_TIMEOUT_MS / 1000} s because there are ` +
      `too many differences: download each schema as SQL (GET …/branches/${changed.branchId}/schema) and compare ` +
      'them with another tool',
  );
}

/**
 * Starts a compute that shows the requested database, at the branch's head or at the requested LSN or time, and calls
 * `read` with its endpoint ID.
 */
async function withDatabase<T>(
  { branches, pastBranches, endpoints, catalog }: DiffParts,
  projectId: string,
  wanted: SchemaOf,
  read: (endpointId: string) => Promise<T>,
): Promise<T> {
  const { branchId, database, lsn, timestamp } = wanted;
  const readNow = (branch: BranchRow): Promise<T> =>
    endpoints.lifecycle.withCompute(branch, async (endpoint) => {
      await endpoints.catalogSync.look(branch.id);
      catalog.database(branch.id, database);
      return read(endpoint.id);
    });
  const branch = branches.ready(projectId, branchId);
  if (lsn === undefined && timestamp === undefined && branch.follow_method !== 'physical') return readNow(branch);
  return pastBranches.use(projectId, { ...wanted, crossesRestriction: true }, readNow);
}
