/** API routes that list the safekeepers, change their membership and rebuild lost WAL. Neon's API has no equivalent. */
import type { SafekeeperAdmin, SafekeeperRebuild } from '../../api/control.ts';
import type { RebuildReport } from '../../api/v2/safekeepers.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';
import type { ApiScope } from '../routes/serve.ts';

export function registerSafekeepers({ serve }: ApiScope, safekeepers: SafekeeperAdmin): void {
  serve('GET /safekeepers', () => safekeepers.list());
  serve('POST /safekeepers/change', async ({ body }) => ({
    members: await safekeepers.change(body.change),
  }));
  serve('DELETE /safekeepers/change', async () => {
    await safekeepers.cancel();
    return safekeepers.list();
  });
  serve('POST /safekeepers/rebuild', async ({ body }) =>
    shownRebuild(await safekeepers.rebuild(body.ids, body.accept_loss ?? false)),
  );
}

function shownRebuild({ isDone, logs, failed }: SafekeeperRebuild): RebuildReport {
  const shownLsn = (lsn: Lsn | undefined): string | null => (lsn === undefined ? null : formatLsn(lsn));
  return {
    done: isDone,
    logs: logs.map(
      ({ timelineId, keptLsn: retainedLsn, lastCommitMs, heardLsn, source, safekeepers, damage = [] }) => ({
        timeline_id: timelineId,
        kept_lsn: formatLsn(retainedLsn),
        last_commit_at: lastCommitMs === undefined ? null : new Date(lastCommitMs).toISOString(),
        lost_lsn: heardLsn !== undefined && heardLsn > retainedLsn ? shownLsn(heardLsn) : null,
        source,
        safekeepers,
        damage: damage.map((each) => ({ ...each, lsn: formatLsn(each.lsn) })),
      }),
    ),
    failed: failed.map(({ timelineId, reason }) => ({ timeline_id: timelineId, reason })),
  };
}
