/** Reads which commits of a logically followed source a past state has applied together. */
import { APPLIED_COMMITS, type AppliedCommits, FOLLOW_STATE, hasFollowState } from '../../api/follow/state-table.ts';
import type { AdminAddress } from '../../compute/admin/admin.ts';
import { withAdminSession } from '../../compute/admin/admin-sessions.ts';

export function readAppliedCommits(address: AdminAddress, database: string): Promise<AppliedCommits | undefined> {
  return withAdminSession(address, database, async (client) => {
    if (!(await hasFollowState(client))) return undefined;
    const sql = `SELECT value FROM ${FOLLOW_STATE} WHERE key = $1`;
    const [row] = (await client.query<{ value: string }>(sql, [APPLIED_COMMITS])).rows;
    return row && (JSON.parse(row.value) as AppliedCommits);
  });
}
