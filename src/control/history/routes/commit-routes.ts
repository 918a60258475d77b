/** The API routes that read the history of a branch. */
import type { Control } from '../../control.ts';
import { withHistoryGaps } from '../../follow/history-gaps.ts';
import type { BranchRow } from '../../metadata/metadata.ts';
import { whileConnected } from '../../routes/answers.ts';
import type { ApiScope } from '../../routes/serve.ts';
import { bisect } from '../bisect.ts';
import { countWrites, listCommits, showCommit } from '../list-commits.ts';
import { readRowHistory } from '../row-history.ts';

export function registerCommits({ serve, control }: ApiScope): void {
  const branchOf = (params: { project: string; branch: string }) =>
    control.branches.ready(params.project, params.branch);
  const reading = <Query extends { readonly until?: string }, Result extends { readonly notes?: readonly string[] }>(
    read: (control: Control, branch: BranchRow, query: Query, signal: AbortSignal) => Promise<Result>,
    { params, query }: { readonly params: { project: string; branch: string }; readonly query: Query },
    signal: AbortSignal,
  ) => {
    const branch = branchOf(params);
    return withHistoryGaps(control, branch, query.until, () => read(control, branch, query, signal));
  };
  serve('GET /projects/:project/branches/:branch/commits', (request, reply) =>
    reading(listCommits, request, whileConnected(reply)),
  );
  serve('GET /projects/:project/branches/:branch/commits/:commit', ({ params, query }, reply) =>
    showCommit(control, branchOf(params), params.commit, query, whileConnected(reply)),
  );
  serve('GET /projects/:project/branches/:branch/write_counts', (request, reply) =>
    reading(countWrites, request, whileConnected(reply)),
  );
  serve('GET /projects/:project/branches/:branch/row_history', (request, reply) =>
    reading(readRowHistory, request, whileConnected(reply)),
  );
  serve('GET /projects/:project/branches/:branch/bisect', (request, reply) =>
    reading(bisect, request, whileConnected(reply)),
  );
}
