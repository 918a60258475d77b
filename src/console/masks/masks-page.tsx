/** The columns of a masked branch, each with its rule and some of its masked values. */
import { useQuery } from '@tanstack/preact-query';
import { useState } from 'preact/hooks';
import { Link } from 'wouter-preact';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import type { MaskedTable, Masking } from '../../api/v2/masks/masks.ts';
import type { Project } from '../../api/v2/projects.ts';
import { useAccess } from '../access.ts';
import { api, useApi } from '../api.ts';
import { Command } from '../parts/command.tsx';
import { Dialog } from '../parts/dialog.tsx';
import { RunningJobs } from '../parts/jobs.tsx';
import { MaskedAge, useMasking } from '../parts/masking.tsx';
import { Empty, Failure, Loading } from '../parts/notice.tsx';
import { IntervalChoice, intervalWord } from './refresh-schedule.tsx';

const TABLES_SHOWN = 50;

interface MasksPageProps {
  readonly project: Project;
  readonly branchId: string | undefined;
}

export function MasksPage({ project, branchId }: MasksPageProps) {
  const { data, error } = useApi('GET /projects/:project/branches', { project: project.id, query: { limit: 10000 } });
  const branch = data?.branches.find(({ id }) => id === branchId);
  const masking = useMasking(branch);
  if (branch !== undefined && masking !== undefined) return <BranchMasks branch={branch} masking={masking} />;
  if (data === undefined || branch?.init_source === 'masked')
    return error === null ? <Loading /> : <Failure error={error} />;
  return (
    <Empty>
      This is not a masked branch. <Link href={`/${project.id}/masking`}>Masked branches</Link>
    </Empty>
  );
}

function BranchMasks({ branch, masking }: { readonly branch: Branch; readonly masking: Masking }) {
  const params = branchParams(branch);
  const { canOnBranch } = useAccess();
  const [search, setSearch] = useState('');
  const [failure, setFailure] = useState<unknown>();
  const [isScheduling, setIsScheduling] = useState(false);
  const isBusy = masking.state === 'copying' || masking.state === 'refreshing';
  const hasSample = branch.current_state === 'ready' && canOnBranch('rows.read', branch);
  // Reload the sample only after a refresh of the masked branch. Reading it starts a compute, so reloading it on every
  // change event would loop.
  const { data, error } = useQuery({
    queryKey: ['masks', branch.id, branch.timeline_id, masking.source_lsn],
    queryFn: ({ signal }) => api.request('GET /projects/:project/branches/:branch/masks', { ...params, signal }),
    enabled: hasSample,
  });
  const refresh = () => {
    setFailure(undefined);
    api.request('POST /projects/:project/branches/:branch/refresh', params).catch(setFailure);
  };
  const matches = (name: string) => name.toLowerCase().includes(search.trim().toLowerCase());
  const tables = data?.tables.filter((each) => matches(nameOf(each)) || each.columns.some(({ name }) => matches(name)));
  const problem = masking.error ?? failure;
  return (
    <div class="page">
      <div class="toolbar">
        <h1>Masks of {branch.name}</h1>
        {canOnBranch('masks.manage', branch) && (
          <>
            {masking.source_branch_id !== undefined && (
              <Link href={`/${branch.project_id}/rules/${branch.id}`} class="button">
                Change the rules…
              </Link>
            )}
            <button type="button" onClick={() => setIsScheduling(true)}>
              Schedule…
            </button>
            <button type="button" disabled={isBusy} onClick={refresh}>
              Refresh
            </button>
          </>
        )}
      </div>
      <p>
        <MaskedAge masking={masking} />
      </p>
      <RunningJobs matches={(job) => job.branch_id === branch.id} />
      {isScheduling && <ScheduleDialog {...{ branch, masking }} onClose={() => setIsScheduling(false)} />}
      {problem !== undefined && <Failure error={problem} />}
      <Command words={['branches', 'refresh', branch.name]} />
      {error !== null && <Failure error={error} />}
      {hasSample && data === undefined && error === null && <Loading />}
      {tables !== undefined && (
        <>
          <p>
            <label>
              Table or column{' '}
              <input type="search" value={search} onInput={(event) => setSearch(event.currentTarget.value)} />
            </label>
          </p>
          {tables.slice(0, TABLES_SHOWN).map((table) => (
            <Columns key={nameOf(table)} table={table} />
          ))}
          {tables.length === 0 && <Empty>No tables found.</Empty>}
          {tables.length > TABLES_SHOWN && (
            <p class="quiet">Search to see the other {tables.length - TABLES_SHOWN} tables.</p>
          )}
        </>
      )}
    </div>
  );
}

interface ScheduleDialogProps {
  readonly branch: Branch;
  readonly masking: Masking;
  readonly onClose: () => void;
}

function ScheduleDialog({ branch, masking, onClose }: ScheduleDialogProps) {
  const [seconds, setSeconds] = useState(masking.refresh_interval_seconds);
  const input = { ...branchParams(branch), body: { refresh_interval_seconds: seconds } };
  return (
    <Dialog
      title={`Refreshes of ${branch.name}`}
      verb="Save"
      command={[
        'masks',
        'schedule',
        branch.name,
        ...(seconds === null ? ['--never'] : ['--every', intervalWord(seconds)]),
      ]}
      onConfirm={() => api.request('PATCH /projects/:project/branches/:branch/masks', input)}
      onClose={onClose}
    >
      <IntervalChoice seconds={seconds} onChange={setSeconds} />
    </Dialog>
  );
}

function Columns({ table }: { readonly table: MaskedTable }) {
  return (
    <section aria-label={nameOf(table)}>
      <h2>
        {nameOf(table)} {table.is_empty && <span class="tag">empty</span>}
      </h2>
      {!table.is_empty && (
        <table class="masks">
          <thead>
            <tr>
              <th scope="col">Column</th>
              <th scope="col">Type</th>
              <th scope="col">Rule</th>
              <th scope="col">Sample</th>
            </tr>
          </thead>
          <tbody>
            {table.columns.map(({ name, type, rule, sample }) => (
              <tr key={name}>
                <th scope="row">{name}</th>
                <td>{type}</td>
                <td>{rule === 'keep' ? <span class="quiet">keep</span> : <span class="tag">{rule}</span>}</td>
                <td>
                  {sample.map((value, index) => (
                    <div key={index}>{value ?? <span class="quiet">NULL</span>}</div>
                  ))}
                </td>
              </tr>
            ))}
          </tbody>
        </table>
      )}
    </section>
  );
}

function nameOf({ database, schema, name }: MaskedTable): string {
  return `${database}: ${schema}.${name}`;
}
