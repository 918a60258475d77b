/** A merge into a sharded branch changes the schema of all shards or of none, as it does that of an unsharded twin. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { ON_SHARDS } from '../../../src/api/access/branch-rules.ts';
import type { MergeAnswer } from '../../../src/api/v2/merges.ts';
import type { ShardList } from '../../../src/api/v2/shards.ts';
import { COLUMNS, conflictsOf, valueOnAll } from './merge-checks.ts';
import { type Project, TwinProjects } from './twin-projects.ts';

let twins: TwinProjects;

describe('a merge into a sharded branch', () => {
  before(async () => {
    twins = await TwinProjects.start();
    await twins.createTables();
    await twins.init();
    await twins.change('s1/split');
    await twins.branch('schema', { init_source: 'schema-only' });
  });
  after(() => twins.platform.destroy());

  async function merge(
    project: Project,
    source: string,
    options: object = {},
  ): Promise<MergeAnswer & { message?: string }> {
    const body = { merge: { source_branch_id: twins.id(project, source), ...options }, confirm_unverified: true };
    return (await twins.platform.api('POST', `${twins.path(project, 'main')}/merge`, body)).body as MergeAnswer;
  }

  async function onAllShards(text: string): Promise<unknown> {
    const { shards } = await twins.api<ShardList>('GET', `${twins.path('first', 'main')}/shards`);
    return valueOnAll(twins.platform, shards, text);
  }

  test('a merge applies a migration on all shards, although a leftover row violates its new constraint', async () => {
    // The home shard still has the old version of this row.
    await twins.run('main', 'UPDATE orders SET total = 0 WHERE tenant_id = 1 AND id = 1');
    await twins.run('schema', `ALTER TYPE mood ADD VALUE 'glad'; CREATE ROLE auditor`);
    await twins.run(
      'schema',
      `ALTER TABLE orders ADD mood mood NOT NULL DEFAULT 'glad', ADD CHECK (total <> 1), ALTER id TYPE bigint;
     ALTER TABLE orders RENAME note TO remark; ALTER TABLE plans ADD seats int DEFAULT 3;
     CREATE TABLE notes (tenant_id bigint, id bigserial, PRIMARY KEY (tenant_id, id)); GRANT SELECT ON notes TO auditor;
     CREATE TABLE schema_migrations (version varchar PRIMARY KEY); INSERT INTO schema_migrations VALUES ('1');
     INSERT INTO orders VALUES (3, 99, 5)`,
    );
    const [actual, expected] = await twins.inBoth(async (project) => {
      const { conflicts } = await merge(project, 'schema', { preview: true });
      assert.deepEqual(
        conflicts.map(({ kind }) => kind),
        ['unproven', 'unproven'],
      );
      return merge(project, 'schema', {
        resolve: Object.fromEntries(conflicts.map(({ id }) => [id, { take: 'theirs' }])),
      });
    });
    assert.equal(conflictsOf(actual), '');
    const declaration = `CALL strata_shards.declare('unsharded', 'public.schema_migrations')`;
    assert.deepEqual(actual.schema_statements, [...expected.schema_statements, declaration]);
    assert.deepEqual(actual.tables, expected.tables);
    // A warning estimates the rows only if autovacuum has analyzed the table by then.
    const [warnings, expectedWarnings] = [actual, expected].map((each) =>
      JSON.stringify(each.warnings).replaceAll(/ \(about [^)]+\)/g, ''),
    );
    assert.equal(warnings, expectedWarnings);
    assert.doesNotMatch(JSON.stringify([actual.notes, actual.warnings]), /strata_|trigger/);
    await twins.run('main', `INSERT INTO notes VALUES (1), (6); SELECT count(DISTINCT id) FROM notes`);
    await twins.run('main', `SELECT o.*, seats FROM orders o, plans p WHERE p.id = 1 ORDER BY 1, 2`);
    await twins.run('main', 'TABLE schema_migrations');
    assert.equal(await onAllShards(`SELECT has_table_privilege('auditor', 'public.notes', 'SELECT')`), true);
    assert.equal(await onAllShards(`SELECT count(*)::int FROM pg_roles WHERE rolname ~ '^strata_merge'`), 0);
  });

  test('a change that the shard rules refuse, or that rows of another shard violate, changes no shard', async () => {
    const columns = await onAllShards(COLUMNS);
    await twins.run('schema', 'ALTER TABLE orders ADD extra int, ADD CONSTRAINT positive CHECK (total > 0)');
    const [actual, expected] = await twins.inBoth((project) => merge(project, 'schema', { preview: true }));
    assert.equal(conflictsOf(actual), `on shard s2: ${conflictsOf(expected).replace(/attach the .*/, ON_SHARDS)}`);
    await twins.run(
      'schema',
      'ALTER TABLE orders DROP CONSTRAINT positive; CREATE UNIQUE INDEX one ON notes ((id % 1000003))',
    );
    assert.match(conflictsOf(await merge('first', 'schema')), /^ST-S015: public.notes: index one/);
    assert.equal(await onAllShards(COLUMNS), columns);
  });
});
