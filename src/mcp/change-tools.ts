/** The MCP tools that show what a branch has changed, and propose those changes for another branch. */
import { z } from 'zod';
import { APPLY_OUTSIDE } from '../api/access/branch-rules.ts';
import type { Branch } from '../api/v2/branches.ts';
import { branchParams } from '../api/v2/client-helpers.ts';
import type { RequestPreview } from '../api/v2/rehearsal/request-previews.ts';
import { toStrataError } from '../base/errors.ts';
import { checkpoint as anyCheckpoint } from './branch-tools.ts';
import type { Caller, Target } from './caller.ts';
import { findDatabase } from './databases.ts';
import { Refusal, shorten } from './replies.ts';
import { branchId, count, databaseName, projectId, text, tool, type Tools } from './tool.ts';

const DEFAULT_ROWS = 10;
/**
 * The length at which values of changed rows are truncated. It is below the API's own limit, so that the tool can tell
 * when a value was too long.
 */
const VALUE_LENGTH_MAX = 999;

const OUTSIDE =
  'Production is outside Strata, so nothing can be merged into it. Put the migration in the repository, and tell ' +
  'the user to apply it to the outside server. For a review on real rows, pass it to request_merge as script.';

const checkpoint = anyCheckpoint.describe('Compare with this checkpoint of the branch instead').optional();
const rowsPerTable = count(100, `Changed rows to show for each table. Default: ${DEFAULT_ROWS}.`);
const targetBranchId = text('ID or name of the branch to merge into. Default: the parent.').optional();

const attachments = {
  script: text(
    'The SQL migration that you ran on the branch. The approval runs it instead of a merge. Needed for backfills ' +
      'and conversions. It must not contain values from masked rows.',
  ).optional(),
  databaseName: text('The database of the script, if there are several').optional(),
  maskingRules: z
    .record(z.string(), z.unknown())
    .describe('Rules for new columns: {"databases": {DB: {"tables": {TABLE: {COLUMN: "keep", "null" or "hash"}}}}}')
    .optional(),
};

export const changeTools: Tools = {
  compare_database_schema: tool({
    title: 'Compare schemas',
    description: 'Show a unified diff from the current schema of the parent to the schema of a branch.',
    effect: 'reads',
    input: { projectId, branchId, databaseName, checkpoint },
    async run(input, caller) {
      const { branch } = await caller.target(input);
      const { name } = await findDatabase(caller, branch, input.databaseName);
      const base = input.checkpoint && { base_branch_id: branch.id, base_timestamp: input.checkpoint };
      const { diff } = await caller.api.request('GET /projects/:project/branches/:branch/compare_schema', {
        ...branchParams(withBase(branch, input.checkpoint)),
        query: { db_name: name, ...base },
      });
      return { message: diff === '' ? 'The schemas are equal.' : 'The schemas differ.', data: { diff } };
    },
  }),

  compare_database_rows: tool({
    title: 'Compare rows',
    description: 'Count and show the rows that a branch has inserted, updated and deleted since it left its parent.',
    effect: 'reads',
    input: {
      projectId,
      branchId,
      databaseName: text('Default: all databases.').optional(),
      tableName: text('Compare only this table').optional(),
      checkpoint,
      maxRows: rowsPerTable,
    },
    async run({ maxRows: rows = DEFAULT_ROWS, ...input }, caller) {
      const { branch } = await caller.rowsTarget(input);
      const { databases } = await caller.api.request('GET /projects/:project/branches/:branch/compare_rows', {
        ...branchParams(withBase(branch, input.checkpoint)),
        query: {
          base_timestamp: input.checkpoint,
          ...{ db_name: input.databaseName, table: input.tableName, rows, value_length: VALUE_LENGTH_MAX + 1 },
        },
      });
      const message = `The counts cover all changes. At most ${rows} rows of each table are shown.`;
      const { data, isCut } = shorten(databases, VALUE_LENGTH_MAX);
      return { message, data: { databases: data }, isCut };
    },
  }),

  preview_merge: tool({
    title: 'Preview a merge',
    description: 'Try the merge that request_merge would propose, and show its SQL, rows, conflicts and warnings.',
    effect: 'reads',
    input: { projectId, branchId, targetBranchId, maxRows: rowsPerTable },
    async run({ maxRows: rows = DEFAULT_ROWS, ...input }, caller) {
      const source = await caller.rowsTarget(input);
      const target = await mergeTarget(caller, source, input.targetBranchId);
      const isHidden = !caller.seesRows({ ...source, branch: target });
      const merge = await caller.api.request('POST /projects/:project/merge_request_previews', {
        project: source.project.id,
        body: { source_branch_id: source.branch.id, branch_id: target.id, rows, avoid_restricted_rows: isHidden },
      });
      const { conflict_count, conflicts, warnings, schema_statements, notes, tried_on } = merge;
      const { data: tables, isCut } = shorten(merge.tables, VALUE_LENGTH_MAX);
      const hasScript = (await openRequestOf(caller, source, target))?.script !== undefined;
      const next = hasScript ? 'Your request has a script, which only its review runs.' : stepAfterPreview(merge);
      return {
        message: `The merge has ${conflict_count === 0 ? 'no ' : ''}conflicts. Nothing was changed. ${next}`,
        data: { conflict_count, conflicts, warnings, schema_statements, tables, notes, tried_on },
        isCut,
      };
    },
  }),

  request_merge: tool({
    title: 'Request a merge',
    description:
      'Ask a maintainer to merge the schema and row changes of your branch. Remove any test rows first. ' +
      'Call it again to replace the script or the masking rules.',
    effect: 'adds',
    input: { projectId, branchId, title: text('What the change does, in one line'), targetBranchId, ...attachments },
    async run({ title, ...input }, caller) {
      const source = await caller.ownTarget(input, 'request_merge');
      const target = await mergeTarget(caller, source, input.targetBranchId);
      const ids = { source_branch_id: source.branch.id, branch_id: target.id };
      const project = source.project.id;
      const { script: sql, databaseName: db_name, maskingRules: masking_rules } = input;
      const attached = { script: sql === undefined ? undefined : { sql, db_name }, masking_rules };
      const open = (sql ?? masking_rules) === undefined ? undefined : await openRequestOf(caller, source, target);
      const data = await (
        open === undefined
          ? caller.api.request('POST /projects/:project/merge_requests', {
              project,
              body: { merge_request: { title, ...ids, ...attached } },
            })
          : caller.api.request('PATCH /projects/:project/merge_requests/:request', {
              ...{ project, request: String(open.number) },
              body: { merge_request: attached },
            })
      ).catch((error: unknown) => {
        if (!toStrataError(error).message.includes(APPLY_OUTSIDE)) throw error;
        throw new Refusal(`${OUTSIDE} preview_merge returns its SQL as schema_statements.`);
      });
      const message =
        'Nothing is merged until a maintainer approves. Keep the branch unchanged, and tell the user to run ' +
        `"strata merge-requests review ${data.merge_request.number}". list_merge_requests shows the outcome.`;
      return { message, data };
    },
  }),

  list_merge_requests: tool({
    title: 'List merge requests',
    description: 'List the latest merge requests, with their status and the reason for a rejection.',
    effect: 'reads',
    input: { projectId },
    async run(input, caller) {
      const { id } = await caller.project(input.projectId);
      const data = await caller.api.request('GET /projects/:project/merge_requests', { project: id });
      return { message: 'These are the latest merge requests, newest first.', data };
    },
  }),
};

function stepAfterPreview({ is_followed, conflict_count: conflictCount, conflicts, tried_on }: RequestPreview): string {
  const unproven = conflicts.filter(({ kind }) => kind === 'unproven');
  // A script is no remedy for a masked value, and a sharded target accepts none.
  if (unproven.some(({ message }) => message?.includes('--script')) || (is_followed && conflictCount > 0)) {
    return 'Do not apply schema_statements. Read the conflicts, and call request_merge with the migration as a script.';
  }
  if (unproven.length > 0) return 'Do not apply schema_statements. Read the conflicts, which name the next step.';
  if (is_followed) return `${OUTSIDE} Its SQL is in schema_statements.`;
  if (conflictCount > 0) {
    return 'Repeat your changes after reset_from_parent, or call request_merge and let the reviewer resolve them.';
  }
  const next = 'Read the warnings, and call request_merge.';
  if (tried_on === 'target') return next;
  return `${next} It proposes only schema changes. The real rows were not checked, and can still cause conflicts.`;
}

/** Returns the branch. Throws if it has no parent, copied schema or checkpoint (`since`) to compare with. */
function withBase(branch: Branch, since: string | undefined): Branch {
  if (branch.parent_id !== undefined || branch.init_source === 'schema-only' || since !== undefined) return branch;
  throw new Refusal('The branch has no parent to compare with: pass a checkpoint, or a branch from create_branch.');
}

/** Finds the branch's open request into a target. A request into a masked branch names the source of that branch. */
async function openRequestOf({ api }: Caller, { project, branch }: Target, target: Branch) {
  const { merge_requests: open } = await api.request('GET /projects/:project/merge_requests', {
    project: project.id,
    query: { status: 'open', branch_id: branch.id },
  });
  const own = open.filter((each) => each.source_branch_id === branch.id);
  const isMasked = target.init_source === 'masked';
  return isMasked && own.length === 1 ? own[0] : own.find((each) => each.branch_id === target.id);
}

async function mergeTarget(caller: Caller, { project, branch }: Target, wanted: string | undefined): Promise<Branch> {
  const target = await caller.branch(project, wanted ?? branch.parent_id);
  if (target.id !== branch.id) return target;
  throw new Refusal('A branch cannot be merged into itself: pass the branch that has your changes as branchId.');
}
