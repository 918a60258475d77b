/** API routes that read and compare schemas. Neon's clients fetch the SQL and compute the diff themselves. */
import { compareObjects } from '../branch-objects.ts';
import { beginningOf, pointsOf } from '../branch-rows.ts';
import { compareSchemas, readSchema, readTables } from '../branch-schemas.ts';
import type { ApiScope } from '../../routes/serve.ts';

export function registerSchemas({ serve, control }: ApiScope): void {
  serve('GET /projects/:project/branches/:branch/schema', async ({ params, query }) => {
    const { db_name: database, format, ...at } = query;
    const wanted = { branchId: params.branch, database, ...at };
    if (format === 'json') return { json: { tables: await readTables(control, params.project, wanted) } };
    return { sql: await readSchema(control, params.project, wanted) };
  });

  serve('GET /projects/:project/branches/:branch/compare_schema', async ({ params, branch, query, access }) => {
    const { db_name: database, lsn, timestamp } = query;
    const baseId = query.base_branch_id ?? branch.parent_id;
    if (baseId !== null) access.requireOnBranch('schema.read', params.project, baseId);
    const at = { lsn: query.base_lsn, timestamp: query.base_timestamp };
    const hasBase = baseId !== null || (at.lsn ?? at.timestamp) !== undefined;
    const base = hasBase ? { branchId: baseId ?? branch.id, ...at } : beginningOf(branch);
    const changed = { branchId: branch.id, lsn, timestamp };
    return { diff: await compareSchemas(control, params.project, { base, changed }, database) };
  });

  serve('GET /projects/:project/branches/:branch/compare_objects', ({ params, query, access }) => {
    if (query.base_branch_id !== undefined) access.requireOnBranch('schema.read', params.project, query.base_branch_id);
    return compareObjects(control, params.project, pointsOf(params.branch, query), query.db_name);
  });
}
