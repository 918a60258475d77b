/** The MCP tools that find the commit which has changed a table or a row. */
import * as z from 'zod';
import { branchParams } from '../api/v2/client-helpers.ts';
import { findDatabase } from './databases.ts';
import { shorten } from './replies.ts';
import { branchId, count, databaseName, projectId, text, tool, type Tools } from './tool.ts';

const DEFAULT_COMMITS = 20;
const DEFAULT_ROWS = 10;
/** It is below the length that the API is asked for, so that the tool can tell when a value was too long. */
const VALUE_LENGTH_MAX = 999;

const since = text('A checkpoint, or a time with a zone. Default: all retained history.').optional();
const before = text('A commit ID from pagination, to continue the list').optional();
/** The JSON parser has already rounded a larger number, which would find another row. */
const exactNumber = z.number().refine((n) => Math.abs(n) <= Number.MAX_SAFE_INTEGER, 'is too large: pass a string');
const keyValue = z.union([text('Value'), exactNumber, z.boolean()]);

export const historyTools: Tools = {
  list_commits: tool({
    title: 'List commits',
    description: 'List the commits of a branch with their tables, approximate row counts and schema changes.',
    effect: 'reads',
    input: {
      ...{ projectId, branchId, since, before },
      tableName: text('Only commits that changed this table').optional(),
      order: z.enum(['newest', 'largest']).optional(),
      limit: count(100, `Default: ${DEFAULT_COMMITS}.`),
    },
    async run({ tableName: table, since, before, order, limit = DEFAULT_COMMITS, ...input }, caller) {
      const { branch } = await caller.target(input);
      const data = await caller.api.request('GET /projects/:project/branches/:branch/commits', {
        ...branchParams(branch),
        query: { table, since, before, order, limit },
      });
      const gaps = data.notes === undefined ? '' : 'The list may be incomplete: read data.notes. ';
      return { message: `${gaps}The row counts are approximate. describe_commit shows the exact changes.`, data };
    },
  }),

  describe_commit: tool({
    title: 'Describe a commit',
    description: 'Show the exact rows and schema objects that one commit changed.',
    effect: 'reads',
    input: {
      ...{ projectId, branchId, commitId: text('ID from list_commits') },
      maxRows: count(100, `Changed rows to show for each table. Default: ${DEFAULT_ROWS}.`),
    },
    async run({ commitId: commit, maxRows: rows = DEFAULT_ROWS, ...input }, caller) {
      const { branch } = await caller.rowsTarget(input);
      const result = await caller.api.request('GET /projects/:project/branches/:branch/commits/:commit', {
        ...{ ...branchParams(branch), commit },
        query: { rows, value_length: VALUE_LENGTH_MAX + 1 },
      });
      const sources = result.source_commits && { source_commits: result.source_commits.slice(0, rows) };
      const { data, isCut } = shorten({ ...result, ...sources }, VALUE_LENGTH_MAX);
      const message = `At most ${rows} rows of each table${sources ? `, and ${rows} source_commits,` : ''} are shown.`;
      return { message, data: data as object, isCut };
    },
  }),

  get_row_history: tool({
    title: 'Get the history of a row',
    description: 'List the last versions of one row with their commits, also if it was deleted.',
    effect: 'reads',
    input: {
      ...{ projectId, branchId, databaseName, before, tableName: text('Name of the table') },
      key: z.array(keyValue).min(1).describe('The values of the primary key'),
    },
    async run({ tableName: table, key, before, ...input }, caller) {
      const { branch } = await caller.rowsTarget(input);
      const { name } = await findDatabase(caller, branch, input.databaseName);
      const result = await caller.api.request('GET /projects/:project/branches/:branch/row_history', {
        ...branchParams(branch),
        query: { db_name: name, table, key: JSON.stringify(key), before, value_length: VALUE_LENGTH_MAX + 1 },
      });
      const { data, isCut } = shorten(result, VALUE_LENGTH_MAX);
      return {
        message: 'The newest version is first. data.notes says if versions may be missing.',
        data: data as object,
        isCut,
      };
    },
  }),

  bisect_history: tool({
    title: 'Bisect the history',
    description: 'Find the commit at which an SQL condition became true.',
    effect: 'reads',
    input: { projectId, branchId, databaseName, since, sql: text('A boolean expression that is true now') },
    async run({ since, sql, ...input }, caller) {
      const { branch } = await caller.rowsTarget(input);
      const { name } = await findDatabase(caller, branch, input.databaseName);
      const data = await caller.api.request('GET /projects/:project/branches/:branch/bisect', {
        ...branchParams(branch),
        query: { db_name: name, since, sql },
      });
      return {
        message: 'The condition was not true before this commit. Read data.notes. describe_commit shows its changes.',
        data,
      };
    },
  }),
};
