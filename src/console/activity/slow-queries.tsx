/** Shows a database's slowest statements from pg_stat_statements, which the project must enable. */
import { useQuery } from '@tanstack/preact-query';
import { useState } from 'preact/hooks';
import type { Branch } from '../../api/v2/branches.ts';
import type { Project } from '../../api/v2/projects.ts';
import { useAccess } from '../access.ts';
import { api } from '../api.ts';
import { formatDuration } from '../format.ts';
import { Command } from '../parts/command.tsx';
import { Dialog } from '../parts/dialog.tsx';
import { waitForOperations } from '../parts/jobs.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';
import { runSql, SqlFailure } from '../sql/run-sql.ts';

const LIBRARY = 'pg_stat_statements';
/** Excludes role OID 10, which is Strata's own superuser. */
const STATEMENTS = `
  SELECT query, calls, total_exec_time, mean_exec_time, rows,\
 100 * total_exec_time / nullif(sum(total_exec_time) OVER (), 0)
    FROM pg_stat_statements
    WHERE userid <> 10 AND dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
    ORDER BY total_exec_time DESC LIMIT 50`;
/** SQLSTATEs meaning that pg_stat_statements is not installed (42P01) or its library is not loaded (55000). */
const NOT_COUNTED = new Set(['42P01', '55000']);

interface SlowQueriesProps {
  readonly project: Project;
  readonly branch: Branch;
  readonly uri: string;
}

export function SlowQueries({ project, branch, uri }: SlowQueriesProps) {
  const mayEnable = useAccess().canOnProject('project.manage', project.id);
  const [isAsking, setIsAsking] = useState(false);
  const { data, error, refetch } = useQuery({
    queryKey: ['slow-queries', uri],
    queryFn: async ({ signal }) => {
      try {
        return (await runSql(uri, [{ query: STATEMENTS }], { signal, isReadOnly: true }))[0]!.rows;
      } catch (thrown) {
        if (thrown instanceof SqlFailure && NOT_COUNTED.has(thrown.code ?? '')) return 'not counted';
        throw thrown;
      }
    },
    staleTime: 0,
  });
  const count = async () => {
    const others = (project.settings.preload_libraries?.enabled_libraries ?? []).filter((name) => name !== LIBRARY);
    const settings = { preload_libraries: { enabled_libraries: [...others, LIBRARY] } };
    await api.request('PATCH /projects/:project', { project: project.id, body: { project: { settings } } });
    const { endpoints } = await api.request('GET /projects/:project/endpoints', { project: project.id });
    const endpoint = endpoints.find(({ branch_id, type }) => branch_id === branch.id && type === 'read_write')!;
    if (endpoint.current_state !== 'idle') {
      const { operations } = await api.request('POST /projects/:project/endpoints/:endpoint/restart', {
        project: project.id,
        endpoint: endpoint.id,
      });
      // The old Postgres might still answer queries until the restart has finished.
      await waitForOperations(operations);
    }
    await refetch();
  };
  return (
    <section class="part">
      <h2>Slow queries</h2>
      {error !== null && <Failure error={error} />}
      {data === undefined && error === null && <Loading />}
      {data === 'not counted' && (
        <Empty>
          <p>Query statistics (pg_stat_statements) are not enabled for this project.</p>
          {mayEnable && (
            <button type="button" onClick={() => setIsAsking(true)}>
              Enable query statistics…
            </button>
          )}
        </Empty>
      )}
      {Array.isArray(data) && (
        <>
          <Command words={['psql', branch.name, '--', '-c', `TABLE ${LIBRARY}`]} />
          <div class="scroll" tabIndex={0}>
            <table>
              <thead>
                <tr>
                  <th>Query</th>
                  <th class="number">% of total time</th>
                  <th class="number">Total time</th>
                  <th class="number">Calls</th>
                  <th class="number">Average time</th>
                  <th class="number">Rows</th>
                </tr>
              </thead>
              <tbody>
                {data.map(([query, calls, total, mean, rows, part], index) => (
                  <tr key={index}>
                    <td>
                      <code class="statement">{query}</code>
                    </td>
                    <td class="number">{Number(part).toFixed(1)}%</td>
                    <td class="number">{formatDuration(Number(total))}</td>
                    <td class="number">{Number(calls).toLocaleString()}</td>
                    <td class="number">
                      {Number(mean) < 1 ? `${Number(mean).toFixed(2)} ms` : formatDuration(Number(mean))}
                    </td>
                    <td class="number">{Number(rows).toLocaleString()}</td>
                  </tr>
                ))}
              </tbody>
            </table>
          </div>
        </>
      )}
      {isAsking && (
        <Dialog
          title="Enable query statistics"
          verb="Enable and restart"
          onConfirm={count}
          onClose={() => setIsAsking(false)}
        >
          <p>
            The endpoint of {branch.name} restarts, which closes its connections. Other branches of {project.name}{' '}
            collect statistics after their next start.
          </p>
        </Dialog>
      )}
    </section>
  );
}
