/** Shows how far a followed branch is behind its source, and how much WAL the source keeps for it. */
import { useQuery } from '@tanstack/preact-query';
import { Link } from 'wouter-preact';
import type { Follow } from '../../api/v2/follow/follows.ts';
import { formatBytes } from '../../base/format.ts';
import { api } from '../api.ts';
import { formatDuration } from '../format.ts';
import { Command } from '../parts/command.tsx';
import { Failure } from '../parts/notice.tsx';

/**
 * Poll the replication lag, because it is not stored in the metadata database, and so no server event announces its
 * changes.
 */
const POLL_MS = 1000;

export function useFollow(projectId: string, enabled = true): Follow | undefined {
  return useQuery({
    queryKey: ['follow', projectId],
    queryFn: ({ signal }) => api.request('GET /projects/:project/follow', { project: projectId, signal }),
    refetchInterval: POLL_MS,
    enabled,
  }).data?.follow;
}

export function FollowStatus({ projectId }: { readonly projectId: string }) {
  const follow = useFollow(projectId);
  if (follow === undefined) return null;
  const { source, method, lag_seconds: lag, retained_wal_bytes: retained, safe_wal_bytes: safe } = follow;
  const fields = [
    ['Source', source],
    ['Method', method],
    ['State', describeFollowState(follow)],
    ['Lag', lag === undefined ? undefined : formatDuration(lag * 1000)],
    ['Retained WAL', retained === undefined ? undefined : `${formatBytes(retained)} in the source`],
    ['Slot limit', safe === undefined ? undefined : `${formatBytes(safe)} more can be retained`],
    ...follow.scheduled_tables.map(({ table }) => [
      table,
      'no replica identity; read again after updates and deletions',
    ]),
  ].filter(([, value]) => value !== undefined);
  return (
    <section aria-label="Following">
      <h3>Following</h3>
      <dl>
        {fields.map(([name, value]) => (
          <>
            <dt>{name}</dt>
            <dd>{value}</dd>
          </>
        ))}
      </dl>
      <Link href={`/${projectId}/monitoring/${follow.branch_id}`}>Lag over time</Link>
      {follow.error !== undefined && <Failure error={follow.error} />}
      {follow.notes.map((note) => (
        <p key={note} class="quiet">
          {note}
        </p>
      ))}
      <Command words={['follow', follow.state === 'stopped' ? 'copy' : 'status', follow.project_name]} />
    </section>
  );
}

export function describeFollowState({ state, copy, failing_since: failingSince }: Follow): string {
  if (state === 'stopped') return 'Stopped; it needs a new copy';
  if (failingSince !== undefined) return 'Interrupted; retrying';
  if (state !== 'copying') return state === 'following' ? 'Following' : 'Ended';
  if (copy === undefined) return 'Starting the copy';
  return `Copying: ${formatBytes(copy.done_bytes)} of about ${formatBytes(copy.total_bytes)}`;
}
