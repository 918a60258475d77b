/** Records the jobs that a command runs itself as operations, so that others can see and cancel them. */
import { randomUUID } from 'node:crypto';
import { publicCode, toStrataError } from '../../base/errors.ts';
import { Job, type JobRunner } from '../jobs/job.ts';
import type { ApiClient, RequestTimeout } from './api-client.ts';

const HEARTBEAT_MS = 1000;
const TEXT_LENGTH_MAX = 1000;

/** The work continues if the platform cannot record it, but not if another job excludes it. */
export function clientJobs(api: ApiClient<RequestTimeout>): JobRunner<'dump_import' | 'backup'> {
  return {
    async perform(kind, { branchId }, work) {
      const begun = await api
        .request('POST /operations', { body: { kind, branch_id: branchId } })
        .catch((error: unknown) => {
          if ((error as { code?: string }).code === publicCode('locked')) throw error;
        });
      const job = new Job(begun?.operation.id ?? randomUUID());
      if (begun === undefined) return work(job);
      let isCancelling = false;
      const beat = async (): Promise<void> => {
        const query = { progress: job.progress?.()?.slice(0, TEXT_LENGTH_MAX) };
        const { operation } = await api.request('GET /operations/:operation/heartbeat', { operation: job.id, query });
        isCancelling ||= operation.status === 'cancelling';
        if (isCancelling) job.cancel();
      };
      const timer = setInterval(() => void beat().catch(() => {}), HEARTBEAT_MS).unref();
      let error: string | undefined;
      try {
        return await work(job);
      } catch (thrown) {
        error = toStrataError(thrown).message.slice(0, TEXT_LENGTH_MAX);
        // The platform does not know yet of a cancellation that began in this process, as with Ctrl-C.
        if (job.signal.aborted && !isCancelling) {
          await api.request('POST /operations/:operation/cancel', { operation: job.id }).catch(() => {});
        }
        throw thrown;
      } finally {
        clearInterval(timer);
        await api.request('POST /operations/:operation/end', { operation: job.id, body: { error } }).catch(() => {});
      }
    },
  };
}
