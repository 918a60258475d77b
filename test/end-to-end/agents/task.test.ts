/** An agent with a sandbox key does a whole task through MCP, on each transport. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { RowDifference } from '../../../src/api/v2/diffs.ts';
import type { MergeAnswer, MergeRequest } from '../../../src/api/v2/merges.ts';
import { slow } from '../../extent.ts';
import { cli } from '../platform/deployment.ts';
import { Agent, startTeam, type Team } from './agent.ts';

let team: Team;
before(async () => {
  team = await startTeam(`
    CREATE TABLE stdio (id int PRIMARY KEY, email text);
    INSERT INTO stdio VALUES (1, 'Ada@example.com'), (2, 'ada@example.com'), (3, 'eve@example.com');
    CREATE TABLE http (LIKE stdio INCLUDING ALL);
    INSERT INTO http TABLE stdio`);
});
after(() => team.deployment.destroy());

// Both transports have the same tools, and sql.test.ts calls them over HTTP.
for (const [table, era, extent] of [
  ['stdio', 'legacy', {}],
  ['http', 'modern', slow()],
] as const) {
  test(
    `over ${table}, an agent branches, migrates, fails, rolls back, migrates and requests the merge`,
    extent,
    async () => {
      await using agent = await Agent.over(table, team, era);
      const { deployment, stagingUri } = team;
      const branchId = `unique-${table}`;
      const emails = `SELECT email FROM ${table} ORDER BY id`;
      const original = await deployment.psql(emails, stagingUri);
      await agent.call('create_branch', { branchName: branchId });
      await agent.rows(branchId, `UPDATE ${table} SET email = 'eve@example.org' WHERE id = 3`);
      const { checkpoint } = await agent.call<{ checkpoint: string }>('create_checkpoint', { branchId });

      await agent.rows(branchId, `UPDATE ${table} SET email = lower(email)`);
      const unique = `CREATE UNIQUE INDEX ${table}_email ON ${table} (email)`;
      const failed = await agent.try('run_sql', { branchId, sql: unique });
      assert.deepEqual([failed.isError, failed.data.error?.code], [true, '23505']);
      await agent.call('rollback_to_checkpoint', { branchId, checkpoint });
      assert.deepEqual((await agent.rows(branchId, emails))!.flat(), [
        'Ada@example.com',
        'ada@example.com',
        'eve@example.org',
      ]);

      const sqlStatements = [`DELETE FROM ${table} WHERE id = 2`, `UPDATE ${table} SET email = lower(email)`, unique];
      await agent.call('run_sql_transaction', { branchId, sqlStatements });
      const { diff } = await agent.call<{ diff: string }>('compare_database_schema', { branchId });
      assert.match(diff, new RegExp(`^\\+CREATE UNIQUE INDEX ${table}_email`, 'm'));
      const { databases } = await agent.call<RowDifference>('compare_database_rows', { branchId });
      const counts = databases[0]!.tables.map((each) => [each.name, each.updated_rows, each.deleted_rows]);
      assert.deepEqual(counts, [[table, 2, 1]], 'the diff includes the change from before the checkpoint');
      const preview = await agent.call<MergeAnswer>('preview_merge', { branchId });
      assert.deepEqual([preview.conflict_count, preview.tables[0]!.deleted_rows], [0, 1]);
      assert.match(preview.schema_statements.join(), /CREATE UNIQUE INDEX/);

      const title = 'Make e-mail addresses unique';
      const requested = await agent.call<{ merge_request: MergeRequest }>('request_merge', { branchId, title });
      assert.equal(await deployment.psql(emails, stagingUri), original);
      const number = String(requested.merge_request.number);
      const review = JSON.parse(await cli(deployment, 'merge-requests', 'review', number, '--output', 'json'));
      await cli(deployment, 'merge-requests', 'approve', number, '--review', review.review_id);
      assert.equal(await deployment.psql(emails, stagingUri), 'ada@example.com\neve@example.org');
      const listed = await agent.call<{ merge_requests: MergeRequest[] }>('list_merge_requests');
      assert.equal(listed.merge_requests[0]!.status, 'merged');

      await agent.call('delete_branch', { branchId });
      const left = (await agent.branchNames()).filter((name) => !name.includes('_old_'));
      assert.deepEqual(left, ['staging'], 'no temporary branch is left');
    },
  );
}
