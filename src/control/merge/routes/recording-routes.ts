/** API routes that record the statements and locks of a branch's sessions. The compute keeps the recording. */
import { REHEARSAL_MARK } from '../../../api/v2/rehearsal/mark.ts';
import { StrataError } from '../../../base/errors.ts';
import { isProduction } from '../../core/production.ts';
import { withProductionSizes } from '../../diff/production-sizes.ts';
import type { ApiScope } from '../../routes/serve.ts';

export function registerRecordings({ serve, control }: ApiScope): void {
  const { branches, endpoints, context } = control;
  const withWriter = <T>(params: { project: string; branch: string }, use: (endpointId: string) => Promise<T>) => {
    const branch = branches.ready(params.project, params.branch);
    if (endpoints.records.writerOf(branch.id) === undefined) {
      throw new StrataError('conflict', `branch ${branch.name} has no read-write endpoint: create one first`);
    }
    return endpoints.lifecycle.withCompute(branch, ({ id }) => use(id));
  };

  serve('POST /projects/:project/branches/:branch/recording', async ({ params }) => {
    // No coordinator ends the prepared transactions that a rehearsal's branch has inherited, so their locks would stay.
    const branch = branches.ready(params.project, params.branch);
    const isRehearsal = REHEARSAL_MARK in JSON.parse(branch.annotation) && !isProduction(context.metadata, branch);
    await withWriter(params, (id) => context.computeAdmin.startRecording(id, isRehearsal));
    return {};
  });

  serve('DELETE /projects/:project/branches/:branch/recording', async ({ params }) => {
    const recording = await withWriter(params, (id) => context.computeAdmin.finishRecording(id));
    return withProductionSizes(control, branches.ready(params.project, params.branch), recording);
  });
}
