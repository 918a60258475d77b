/** API routes that compare the rows of branches, and track the rows that a client copies between them. */
import { StrataError } from '../../../base/errors.ts';
import { pointsOf, withComparedRows } from '../branch-rows.ts';
import { readRowDifference, SHOWN_ROWS_MAX } from '../row-difference.ts';
import { writePatch } from '../row-patch.ts';
import { streamedText } from '../../routes/answers.ts';
import type { ApiScope } from '../../routes/serve.ts';

export function registerRowComparison({ serve, show, control }: ApiScope): void {
  serve('GET /projects/:project/branches/:branch/compare_rows', async ({ params, query, access }, reply) => {
    const { project, branch } = params;
    if (query.base_branch_id !== undefined) access.requireOnBranch('rows.read', project, query.base_branch_id);
    const { db_name: database, table } = query;
    const points = pointsOf(branch, query);
    if (query.format === 'sql') {
      if (database === undefined) throw new StrataError('bad-request', 'db_name is required with format=sql');
      const { text, write } = streamedText();
      const begun = Promise.withResolvers<void>();
      const ended = withComparedRows(control, project, points, (compared) =>
        writePatch(compared, { database, table }, (chunk) => {
          access.requireAgain();
          begun.resolve();
          return write(chunk);
        }),
      );
      ended.then(() => text.end()).catch((error: Error) => text.destroy(error));
      await Promise.race([begun.promise, ended]);
      return reply.type('application/sql; charset=utf-8').send(text);
    }
    const shownRows = Math.min(Number(query.rows ?? 0), SHOWN_ROWS_MAX);
    const valueLength = Number(query.value_length ?? Infinity);
    return readRowDifference(control, project, points, { database, table, shownRows, valueLength });
  });

  serve('POST /projects/:project/branches/:branch/row_transfers', async ({ params, body, access }) => {
    const { branches, context } = control;
    access.requireOnBranch('rows.read', params.project, body.source_branch_id);
    const source = branches.ready(params.project, body.source_branch_id);
    const branch = branches.ready(params.project, params.branch);
    if (body.open === true) branches.restrictedRows.keepOpen(access, branch);
    // A past state of the branch itself can be on another timeline, if the branch was restored since.
    const point = await branches.points.find(source, { timestamp: body.source_timestamp });
    const from = { timelineId: point.branch.timeline_id, lsn: point.lsn };
    const into = { timelineId: branch.timeline_id, lsn: await context.storage.headLsn(branch.timeline_id) };
    await branches.restrictedRows.admitTransfer({ source, branch }, from, into, from.timelineId !== into.timelineId);
    return { branch: show.branch(branches.get(params.project, params.branch)) };
  });
}
