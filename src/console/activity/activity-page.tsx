/**
 * The Activity page: a branch's sessions, its running queries (which can be cancelled) and its statistics since
 * startup. It refreshes only on request, because each query keeps the compute awake.
 */
import { useQuery } from '@tanstack/preact-query';
import { useState } from 'preact/hooks';
import type { Project } from '../../api/v2/projects.ts';
import { formatBytes } from '../../base/format.ts';
import { usePlace } from '../navigation.ts';
import { DatabaseChoice, useBranchDatabase } from '../parts/branch-database.tsx';
import { formatDuration } from '../format.ts';
import { Command } from '../parts/command.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';
import { runSql } from '../sql/run-sql.ts';
import { SlowQueries } from './slow-queries.tsx';

const SESSIONS = `
  SELECT pid, usename, datname, application_name, state, wait_event_type, query,
      extract(epoch FROM clock_timestamp() -\
 coalesce(CASE state WHEN 'active' THEN query_start END, state_change)) * 1000
    FROM pg_stat_activity
    WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() AND usename <> 'strata_admin'
    ORDER BY state = 'active' DESC, 8 DESC LIMIT 200`;
const TOTALS = `
  SELECT xact_commit, xact_rollback,\
 CASE WHEN blks_hit + blks_read > 0 THEN 100.0 * blks_hit / (blks_hit + blks_read) END, deadlocks,
      temp_bytes, pg_database_size(datname)
    FROM pg_stat_database WHERE datname = current_database()`;

interface Session {
  readonly pid: string;
  readonly role: string;
  readonly database: string;
  readonly program: string;
  readonly state: string;
  readonly isWaiting: boolean;
  readonly query: string;
  readonly sinceMs: number;
}

export function ActivityPage({
  project,
  branchId,
}: {
  readonly project: Project;
  readonly branchId: string | undefined;
}) {
  const target = useBranchDatabase(project, branchId, { databaseName: usePlace().database });
  const { uri } = target;
  const [failure, setFailure] = useState<unknown>();
  const { data, error, refetch, isFetching } = useQuery({
    queryKey: ['activity', uri],
    queryFn: ({ signal }) => readActivity(uri!, signal),
    enabled: uri !== undefined,
    staleTime: 0,
  });
  const end = async (session: Session, how: 'pg_cancel_backend' | 'pg_terminate_backend') => {
    setFailure(undefined);
    try {
      await runSql(uri!, [{ query: `SELECT ${how}($1)`, params: [session.pid] }]);
      await refetch();
    } catch (thrown) {
      setFailure(thrown);
    }
  };
  const problem = target.error ?? error ?? failure;
  return (
    <div class="page wide">
      <h1>Activity</h1>
      <div class="toolbar">
        <DatabaseChoice target={target} />
        <button type="button" disabled={isFetching} onClick={() => void refetch()}>
          Refresh
        </button>
      </div>
      {target.shardedDatabase !== undefined && (
        <p class="quiet">
          This branch is sharded. The figures, sessions and queries here are those of the home shard only.
        </p>
      )}
      {problem !== undefined && problem !== null && <Failure error={problem} />}
      {data === undefined && target.error === null && error === null && <Loading />}
      {data !== undefined && (
        <>
          <dl class="totals">
            {data.totals.map(([name, value]) => (
              <div key={name}>
                <dt>{name}</dt>
                <dd>{value}</dd>
              </div>
            ))}
          </dl>
          {data.sessions.length === 0 && <Empty>No open connections.</Empty>}
          {data.sessions.length > 0 && (
            <div class="scroll" tabIndex={0}>
              <table>
                <thead>
                  <tr>
                    <th>Role</th>
                    <th>State</th>
                    <th class="number">Duration</th>
                    <th>Query</th>
                    <th>
                      <span class="unseen">Actions</span>
                    </th>
                  </tr>
                </thead>
                <tbody>
                  {data.sessions.map((session) => (
                    <tr key={session.pid}>
                      <td>
                        {session.role} <span class="quiet">{session.program || session.database}</span>
                      </td>
                      <td>{session.isWaiting ? `${session.state}, waiting for a lock` : session.state}</td>
                      <td class="number">{formatDuration(session.sinceMs)}</td>
                      <td>
                        <code>{session.query}</code>
                      </td>
                      <td>
                        {session.state === 'active' ? (
                          <button type="button" class="small" onClick={() => void end(session, 'pg_cancel_backend')}>
                            Cancel query
                          </button>
                        ) : (
                          <button type="button" class="small" onClick={() => void end(session, 'pg_terminate_backend')}>
                            Disconnect
                          </button>
                        )}
                      </td>
                    </tr>
                  ))}
                </tbody>
              </table>
            </div>
          )}
          <Command words={['psql', target.branch!.name, '--', '-c', 'TABLE pg_stat_activity']} />
          <SlowQueries project={project} branch={target.branch!} uri={uri!} />
        </>
      )}
    </div>
  );
}

async function readActivity(connectionString: string, signal: AbortSignal) {
  const [sessions, totals] = await runSql(connectionString, [{ query: SESSIONS }, { query: TOTALS }], {
    signal,
    isReadOnly: true,
  });
  const [commits, rollbacks, hits, deadlocks, temporary, size] = totals!.rows[0]!;
  return {
    sessions: sessions!.rows.map(([pid, role, database, program, state, wait, query, sinceMs]): Session => ({
      pid: pid!,
      role: role ?? '',
      database: database ?? '',
      program: program ?? '',
      state: state ?? '',
      isWaiting: wait === 'Lock',
      query: query ?? '',
      sinceMs: Number(sinceMs),
    })),
    totals: [
      ['Database size', formatBytes(Number(size))],
      ['Commits', Number(commits).toLocaleString()],
      ['Rollbacks', Number(rollbacks).toLocaleString()],
      ['Cache hit ratio', hits === null || hits === undefined ? '–' : `${Number(hits).toFixed(1)}%`],
      ['Deadlocks', Number(deadlocks).toLocaleString()],
      ['Temporary files', formatBytes(Number(temporary))],
    ] as const,
  };
}
