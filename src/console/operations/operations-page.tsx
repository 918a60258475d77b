/** The Operations page: a live list of a project's recent operations. */
import { useMutation } from '@tanstack/preact-query';
import { describeBranch, describeStatus } from '../../api/v2/client-helpers.ts';
import type { Project } from '../../api/v2/projects.ts';
import { api, useApi } from '../api.ts';
import { formatAgo, formatDuration, formatMoment } from '../format.ts';
import { Command } from '../parts/command.tsx';
import { isLongJob } from '../parts/jobs.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';

const SHOWN = 100;

export function OperationsPage({ project }: { readonly project: Project }) {
  const input = { project: project.id, query: { limit: SHOWN } };
  const { data, error } = useApi('GET /projects/:project/operations', input, ({ operations }) =>
    operations.some(isLongJob),
  );
  const branches =
    useApi('GET /projects/:project/branches', { project: project.id, query: { limit: 10000 } }).data?.branches ?? [];
  const cancel = useMutation({
    mutationFn: (operation: string) => api.request('POST /operations/:operation/cancel', { operation }),
  });
  if (error !== null) return <Failure error={error} />;
  if (data === undefined) return <Loading />;
  const names = new Map(branches.map(({ id, name }) => [id, name]));
  return (
    <div class="page">
      <h1>Operations</h1>
      <Command words={['operations']} />
      {cancel.error !== null && <Failure error={cancel.error} />}
      {data.operations.length === 0 && <Empty>No operations yet.</Empty>}
      <div class="scroll">
        <table class="operations">
          <thead>
            <tr>
              <th>Action</th>
              <th>Branch</th>
              <th>Status</th>
              <th>Created</th>
              <th class="number">Duration</th>
            </tr>
          </thead>
          <tbody>
            {data.operations.map((operation) => (
              <tr key={operation.id}>
                <td class="unbroken">{(operation.kind ?? operation.action).replaceAll('_', ' ')}</td>
                <td>{describeBranch(operation, names) ?? '–'}</td>
                <td class={operation.status === 'failed' ? 'bad' : ''}>
                  {describeStatus(operation)}
                  {operation.error !== undefined && `: ${operation.error}`}{' '}
                  {operation.cancellable === true && operation.status !== 'cancelling' && (
                    <button type="button" class="small" onClick={() => cancel.mutate(operation.id)}>
                      Cancel
                    </button>
                  )}
                </td>
                <td title={formatMoment(Date.parse(operation.created_at))}>
                  {formatAgo(Date.parse(operation.created_at))}
                </td>
                <td class="number">{formatDuration(operation.total_duration_ms)}</td>
              </tr>
            ))}
          </tbody>
        </table>
      </div>
    </div>
  );
}
