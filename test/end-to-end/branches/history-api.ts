/** Calls the routes of a branch's history, and validates each response against its schema. */
import assert from 'node:assert/strict';
import { Ajv } from 'ajv';
import type { Query } from '../../../src/api/client/api-client.ts';
import type { BranchParams } from '../../../src/api/v2/client-helpers.ts';
import type { ListedCommit } from '../../../src/api/v2/history/commits.ts';
import { findRoute, type RouteName } from '../../../src/api/v2/routes.ts';
import type { TestPlatform } from '../../harness/platform.ts';
import { request } from '../follow/followed-platform.ts';

const LIST = 'GET /projects/:project/branches/:branch/commits';
const SHOW = 'GET /projects/:project/branches/:branch/commits/:commit';
const WRITES = 'GET /projects/:project/branches/:branch/write_counts';
const ROW = 'GET /projects/:project/branches/:branch/row_history';
const BISECT = 'GET /projects/:project/branches/:branch/bisect';

const ajv = new Ajv({ strict: false, validateFormats: false });

export function historyOf(platform: TestPlatform, params: BranchParams) {
  const valid = <Body>(name: RouteName, body: Body): Body => {
    assert(ajv.validate(findRoute(name)!.response, body), ajv.errorsText());
    return body;
  };
  return {
    page: async (query: Query<typeof LIST> = {}) => valid(LIST, await request(platform, LIST, { ...params, query })),
    async list(query: Query<typeof LIST> = {}) {
      return (await this.page(query)).commits;
    },
    writes: async (query: Query<typeof WRITES>) =>
      valid(WRITES, await request(platform, WRITES, { ...params, query })).intervals,
    show: async (commit: string) =>
      valid(SHOW, await request(platform, SHOW, { ...params, commit, query: { rows: 1000 } })),
    row: async (table: string, key: string, query: Partial<Query<typeof ROW>> = {}) =>
      valid(ROW, await request(platform, ROW, { ...params, query: { ...query, table, key } })),
    bisect: async (sql: string, query: Partial<Query<typeof BISECT>> = {}) =>
      valid(BISECT, await request(platform, BISECT, { ...params, query: { ...query, sql } })),
  };
}

export type History = ReturnType<typeof historyOf>;

/** Returns a commit's changes as one line, such as `truncate table public.t, t +0 ~0 -2`. */
export function summaryOf({ schema_changes: objects, tables }: ListedCommit): string {
  return [
    ...objects.map(({ action, kind, name }) => `${action} ${kind} ${name}`),
    ...tables.map((each) => `${each.name} +${each.inserted_rows} ~${each.updated_rows} -${each.deleted_rows}`),
  ].join(', ');
}
