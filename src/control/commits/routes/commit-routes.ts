/** The API routes that read the history of a branch. */
import { whileConnected } from '../../routes/answers.ts';
import type { ApiScope } from '../../routes/serve.ts';
import { bisect } from '../bisect.ts';
import { countWrites, listCommits, showCommit } from '../list-commits.ts';
import { readRowHistory } from '../row-history.ts';

export function registerCommits({ serve, control }: ApiScope): void {
  const branchOf = (params: { project: string; branch: string }) =>
    control.branches.ready(params.project, params.branch);
  serve('GET /projects/:project/branches/:branch/commits', ({ params, query }, reply) =>
    listCommits(control, branchOf(params), query, whileConnected(reply)),
  );
  serve('GET /projects/:project/branches/:branch/commits/:commit', ({ params, query }, reply) =>
    showCommit(control, branchOf(params), params.commit, query, whileConnected(reply)),
  );
  serve('GET /projects/:project/branches/:branch/write_counts', ({ params, query }, reply) =>
    countWrites(control, branchOf(params), query, whileConnected(reply)),
  );
  serve('GET /projects/:project/branches/:branch/row_history', ({ params, query }, reply) =>
    readRowHistory(control, branchOf(params), query, whileConnected(reply)),
  );
  serve('GET /projects/:project/branches/:branch/bisect', ({ params, query }, reply) =>
    bisect(control, branchOf(params), query, whileConnected(reply)),
  );
}
