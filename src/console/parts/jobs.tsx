/** Shows the progress of running jobs whose duration depends on the data, and cancels them. */
import { useMutation } from '@tanstack/preact-query';
import { firstFailure } from '../../api/client/operation-polling.ts';
import { JOB_KINDS, type JobKind, type JobTraits } from '../../api/jobs/job-kinds.ts';
import { describeStatus, isRunning } from '../../api/v2/client-helpers.ts';
import type { Operation } from '../../api/v2/operations.ts';
import { api, useApi } from '../api.ts';
import { Command } from './command.tsx';
import { Failure } from './notice.tsx';

const POLL_INTERVAL_MS = 100;

/** Lists the running operations of all projects, and the latest ones of the platform. */
export function useOperations() {
  return useApi('GET /operations', {}, ({ operations }) => operations.some(isLongJob));
}

export function isLongJob(operation: Operation): boolean {
  const traits: JobTraits | undefined = JOB_KINDS[operation.kind as JobKind];
  return isRunning(operation) && traits !== undefined && traits.isShort !== true;
}

/** Polls until the operations have finished, and rejects if one fails. */
export async function waitForOperations(operations: readonly Operation[]): Promise<void> {
  const failed = await firstFailure(api, operations, () => new Promise((wake) => setTimeout(wake, POLL_INTERVAL_MS)));
  if (failed !== undefined) throw new Error(failed.error ?? `operation ${failed.id} failed`);
}

export function RunningJobs({ matches }: { readonly matches: (job: Operation) => boolean }) {
  const jobs = useOperations().data?.operations.filter((each) => isLongJob(each) && matches(each)) ?? [];
  return (
    <>
      {jobs.map((job) => (
        <RunningJob key={job.id} job={job} />
      ))}
    </>
  );
}

function RunningJob({ job }: { readonly job: Operation }) {
  const cancel = useMutation({
    mutationFn: () => api.request('POST /operations/:operation/cancel', { operation: job.id }),
  });
  const name = `${job.kind!.replaceAll('_', ' ')}${job.branch_label === undefined ? '' : ` of ${job.branch_label}`}`;
  const mayCancel = job.cancellable === true && job.status !== 'cancelling';
  return (
    <div class="job" role="group" aria-label={`Job: ${name}`}>
      <div class="buttons">
        <progress aria-label="Progress" />
        <span>
          <b>{name}</b>: {describeStatus(job)}
        </span>
        {mayCancel && (
          <button type="button" class="small" disabled={cancel.isPending} onClick={() => cancel.mutate()}>
            Cancel job
          </button>
        )}
      </div>
      {mayCancel && <Command words={['operations', 'cancel', job.id]} />}
      {cancel.error !== null && <Failure error={cancel.error} />}
    </div>
  );
}
