/** The MCP tools that list, create, reset and delete branches, and that create and restore checkpoints. */
import * as z from 'zod';
import { branchParams } from '../api/v2/client-helpers.ts';
import { allBranches } from '../api/client/lookup.ts';
import type { Branch, RestoreOptions } from '../api/v2/branches.ts';
import { assertCopyable, type Caller } from './caller.ts';
import { connectionUri, findDatabase, withOwnQueries } from './databases.ts';
import { Refusal, type Reply } from './replies.ts';
import { sqlReply } from './sql-replies.ts';
import { branchId, count, inDatabase, projectId, text, tool, type Tools } from './tool.ts';

/**
 * An MCP checkpoint marks a state of a branch to roll back to. It is a timestamp, from the clock that stamps the
 * branch's commits. Unlike an LSN, a time still means the same state after the branch has been rolled back or reset
 * (control/branches/branch-points.ts).
 */
const NOW = `SELECT pg_catalog.to_char(pg_catalog.clock_timestamp() AT TIME ZONE 'UTC',
  'YYYY-MM-DD"T"HH24:MI:SS.US"Z"')`;

export const checkpoint = z.iso
  .datetime({ error: 'must be a value that create_checkpoint returned' })
  .describe('A value from create_checkpoint');

export const branchTools: Tools = {
  list_projects: tool({
    title: 'List projects',
    description: 'List the projects that you can use.',
    effect: 'reads',
    input: {
      search: text('Part of a name or ID').optional(),
      limit: count(400, 'Default: 50.'),
      cursor: text('The cursor of the previous page').optional(),
    },
    async run({ limit = 50, ...query }, { api }) {
      const page = await api.request('GET /projects', { query: { limit, ...query } });
      const projects = page.projects.map(({ id, name, pg_version }) => ({ id, name, pg_version }));
      const cursor = projects.length === limit ? page.pagination?.cursor : undefined;
      const message = cursor === undefined ? 'These are the projects.' : 'Pass data.cursor to list more projects.';
      return { message, data: { projects, cursor } };
    },
  }),

  describe_project: tool({
    title: 'List branches',
    description: 'List the branches of a project, newest first, the databases of its default branch, and your quotas.',
    effect: 'reads',
    input: { projectId },
    async run(input, caller) {
      const { project, branch } = await caller.target(input);
      const branches = await allBranches(caller.api, project.id, { sort_order: 'desc' });
      const route = 'GET /projects/:project/branches/:branch/databases';
      const { databases } = await caller.api.request(route, branchParams(branch));
      const { quotas } = await caller.api.request('GET /quotas', { query: { project_id: project.id } });
      const { masked_branches: masked } = branches.some((each) => each.init_source === 'masked')
        ? await caller.api.request('GET /projects/:project/masked_branches', { project: project.id })
        : { masked_branches: [] };
      const ages = masked.map(({ branch_id, data_as_of, stale_reasons }) => ({ branch_id, data_as_of, stale_reasons }));
      return {
        message:
          'You can change only the branches that are writable.' +
          (ages.length > 0 ? ' A child of a masked branch gets newer data only by reset_from_parent.' : ''),
        data: {
          project: { id: project.id, name: project.name, pg_version: project.pg_version },
          default_branch: caller.describe(branch),
          databases: databases.map(({ name }) => name),
          ...(quotas.length > 0 && { quotas }),
          ...(ages.length > 0 && { masked_branches: ages }),
          branches: branches.map((each) => caller.describe(each)),
        },
      };
    },
  }),

  create_branch: tool({
    title: 'Create a branch',
    description:
      'Create your own writable copy of a branch, instantly at any size. Do this before you change anything.',
    effect: 'adds',
    input: {
      projectId,
      branchName: text('Name of the new branch').optional(),
      parentId: text('ID or name of the branch to copy. Default: the default branch.').optional(),
      expiresAt: text('ISO 8601 time at which the branch is deleted').optional(),
      schemaOnly: z.boolean().describe('Copy no rows. Needed if the parent is restricted.').optional(),
    },
    async run({ branchName, parentId, expiresAt, schemaOnly, ...input }, caller) {
      const target = await caller.target({ ...input, branchId: parentId });
      if (schemaOnly !== true) assertCopyable(target);
      const { project, branch: parent } = target;
      // A branch cannot outlive its parent. For a sandbox key, the API chooses the longest lifetime that is allowed.
      const latest = caller.principal.sandbox_branch_id === undefined ? parent.expires_at : undefined;
      const fields = { name: branchName, parent_id: parent.id, expires_at: expiresAt ?? latest };
      const { branch } = await caller.api.request('POST /projects/:project/branches', {
        project: project.id,
        body: {
          branch: { ...fields, ...(schemaOnly === true && { init_source: 'schema-only' }) },
          endpoints: [{ type: 'read_write' }],
        },
      });
      const message = 'The branch is ready. Pass its ID or name as branchId to the other tools.';
      return { message, data: { branch: caller.describe(branch) } };
    },
  }),

  delete_branch: tool({
    title: 'Delete a branch',
    description: 'Delete a branch of your own. This closes its open merge request.',
    effect: 'destroys',
    input: { projectId, branchId },
    async run(input, caller) {
      const { branch } = await caller.ownTarget(input, 'delete_branch');
      await caller.api.request('DELETE /projects/:project/branches/:branch', branchParams(branch));
      return { message: 'The branch was deleted.', data: { branch: { id: branch.id, name: branch.name } } };
    },
  }),

  reset_from_parent: tool({
    title: 'Reset a branch',
    description:
      'Replace the schema and rows of a branch of your own with the current ones of its parent. ' +
      'A schema-only branch gets the current schema of its source.',
    effect: 'destroys',
    input: {
      projectId,
      branchIdOrName: branchId,
      preserveUnderName: text('Name of the backup branch that keeps the replaced state').optional(),
    },
    async run({ branchIdOrName, preserveUnderName, ...input }, caller) {
      const target = await caller.ownTarget({ ...input, branchId: branchIdOrName }, 'reset_from_parent');
      const { project, branch } = target;
      if (branch.schema_source_id !== undefined) {
        const request = { ...branchParams(branch), body: { preserve_under_name: preserveUnderName } };
        return restoredReply(
          await caller.api.request('POST /projects/:project/branches/:branch/reset_schema', request),
        );
      }
      if (branch.parent_id === undefined) throw new Refusal('The branch has no parent: use rollback_to_checkpoint.');
      const parent = await caller.branch(project, branch.parent_id);
      assertCopyable({ ...target, branch: parent });
      return restore(caller, branch, { source_branch_id: parent.id, preserve_under_name: preserveUnderName });
    },
  }),

  create_checkpoint: tool({
    title: 'Set a checkpoint',
    description: 'Mark the current state of a branch of your own, to roll back to it later. It stores nothing.',
    effect: 'reads',
    input: { projectId, branchId },
    async run(input, caller) {
      return withOwnQueries(caller, await caller.ownTarget(input, 'create_checkpoint'), {}, async (session) => {
        if (!(await session.run(NOW))) return sqlReply(session);
        const message = 'Keep data.checkpoint for rollback_to_checkpoint and the compare tools.';
        return { message, data: { checkpoint: session.output.results[0]!.rows![0]![0] } };
      });
    },
  }),

  rollback_to_checkpoint: tool({
    title: 'Roll back to a checkpoint',
    description: 'Undo everything that was committed on a branch of your own since a checkpoint, in all its databases.',
    effect: 'destroys',
    input: { projectId, branchId, checkpoint },
    async run(input, caller) {
      const { branch } = await caller.ownTarget(input, 'rollback_to_checkpoint');
      // Reject a checkpoint from before the branch was created. It belongs to another branch, and the API would restore
      // the parent's state at that time instead.
      if (Date.parse(input.checkpoint) < Date.parse(branch.created_at)) {
        throw new Refusal('The checkpoint is older than the branch: use one of this branch, or reset_from_parent.');
      }
      return restore(caller, branch, { source_branch_id: branch.id, source_timestamp: input.checkpoint });
    },
  }),

  get_connection_string: tool({
    title: 'Get a connection string',
    description: 'Get the connection string of a branch of your own, for an application, tests or a migration tool.',
    effect: 'reads',
    input: {
      ...inDatabase,
      computeId: text('ID of an endpoint of the branch').optional(),
      roleName: text("Default: the application's role if row-level security applies, or else the owner.").optional(),
    },
    async run({ computeId: endpointId, ...input }, caller) {
      const { branch } = await caller.ownTarget(input, 'get_connection_string');
      const roleName =
        input.roleName ?? (await findDatabase(caller, branch, input.databaseName)).application_roles?.[0];
      const host = caller.platform.remoteHost;
      const uri = await connectionUri(caller, branch, { ...input, roleName, endpointId, host });
      return { message: 'The string contains a password: do not commit it.', data: { uri } };
    },
  }),
};

async function restore(caller: Caller, branch: Branch, body: RestoreOptions): Promise<Reply> {
  const route = 'POST /projects/:project/branches/:branch/restore';
  return restoredReply(await caller.api.request(route, { ...branchParams(branch), body }));
}

function restoredReply({ branch, backup }: Record<'branch' | 'backup', Branch>): Reply {
  return {
    message: 'The branch was restored, and its connections were closed. data.backup keeps the replaced state.',
    data: { branch: { id: branch.id, name: branch.name }, backup: { id: backup.id, name: backup.name } },
  };
}
