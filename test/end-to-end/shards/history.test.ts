/** Time travel connections and row diffs give the same results on a sharded branch as on an unsharded twin. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import type { HistoryPoint } from '../../../src/api/v2/branches.ts';
import type { RowDifference } from '../../../src/api/v2/diffs.ts';
import { slow } from '../../extent.ts';
import { mark, type Project, TwinProjects } from './twin-projects.ts';

const CONTENTS = `SELECT (SELECT sum(total) FROM orders), (SELECT count(*) FROM events), (SELECT sum(price) FROM plans),
  (SELECT count(*) FROM jobs)`;

let twins: TwinProjects;
const times = { unsharded: '', oneShard: '', twoShards: '', threeShards: '' };

/** Changes rows of every class of table, and of tenants on all shards. */
function write(round: number, branch = 'main'): Promise<string> {
  return twins.run(
    branch,
    `UPDATE orders SET total = total + 1 WHERE id = ${round};
     DELETE FROM orders WHERE id = 5 AND tenant_id % 5 = ${round};
     INSERT INTO orders VALUES (1, ${round + 10}, 7), (6, ${round + 10}, 7);
     INSERT INTO events VALUES (1, 'seen'), (2, 'new'), (6, 'new');
     UPDATE plans SET price = price + 1 WHERE id = 1;
     INSERT INTO jobs VALUES (${round + 10}, 'new')`,
  );
}

describe('the history of a sharded branch', slow(), () => {
  before(async () => {
    twins = await TwinProjects.start();
    await twins.createTables();
    times.unsharded = await mark();
    await twins.init();
    await write(1);
    times.oneShard = await mark();
    await twins.change('s1/split');
    await write(2);
    times.twoShards = await mark();
    await twins.branch('dev');
    await twins.change('s2/split');
    await write(3);
    times.threeShards = await mark();
  });
  after(() => twins.platform.destroy());

  function uriAt(project: Project, time: string): Promise<string> {
    return twins.cli(project, 'connection-string', '--at', time);
  }

  /** Compares a branch with a base in both projects, and returns the names of the tables that differ. */
  async function sameDiff(branch: string, queryOf: (project: Project) => string = () => ''): Promise<string[]> {
    const tables = await twins.same(async (project) => {
      const path = `${twins.path(project, branch)}/compare_rows?rows=1000&${queryOf(project)}`;
      const { databases } = await twins.api<RowDifference>('GET', path);
      return databases.flatMap((database) => [...database.notes.map((name) => ({ name })), ...database.tables]);
    });
    return tables.map(({ name }) => name);
  }

  test('a time travel connection sees the rows of its time, before sharding and between splits', async () => {
    const results = new Set<string>();
    for (const time of [times.unsharded, times.oneShard, times.twoShards]) {
      results.add(await twins.same(async (project) => twins.platform.psql(CONTENTS, await uriAt(project, time))));
    }
    assert.equal(results.size, 3);
  });

  test('a time travel connection is read-only, allows consistent reads, and adds no listed endpoint', async () => {
    const uri = await uriAt('first', times.twoShards);
    const write = twins.platform.psql('UPDATE orders SET total = 0 WHERE tenant_id = 1', uri);
    await assert.rejects(write, /read-only/);
    await twins.same(async (project) => twins.platform.psql(CONTENTS, await uriAt(project, times.twoShards)));
    const { endpoints } = await twins.api<{ endpoints: { type: string }[] }>('GET', `${twins.path('first')}/endpoints`);
    assert.deepEqual([...new Set(endpoints.map(({ type }) => type))], ['read_write']);
    await assert.rejects(twins.platform.psql('SELECT', await uriAt('first', '0/1A00000')), /an LSN describes only one/);
  });

  test('the time of the commit on the home shard includes the whole two-phase commit', async () => {
    const before = await mark();
    await twins.run('main', 'UPDATE orders SET total = total + 100 WHERE id = 4');
    // At this time, the other shards had only prepared the transaction.
    const point = await twins.api<HistoryPoint>('GET', `${twins.path('first', 'main')}/point`);
    const expected = await twins.sql('twin', 'main', CONTENTS);
    assert.equal(await twins.platform.psql(CONTENTS, await uriAt('first', point.last_commit_at!)), expected);
    const until = (project: Project) => (project === 'first' ? `&timestamp=${point.last_commit_at}` : '');
    assert.deepEqual(await sameDiff('main', (project) => `base_timestamp=${before}${until(project)}`), ['orders']);
  });

  test('a diff across splits ignores leftover rows, and counts reference and unsharded tables once', async () => {
    const all = ['events', 'jobs', 'orders', 'plans'];
    assert.deepEqual(await sameDiff('main', () => `base_timestamp=${times.unsharded}`), all);
    assert.deepEqual(
      await sameDiff('main', () => `base_timestamp=${times.threeShards}&timestamp=${times.twoShards}`),
      all,
    );
  });

  test('a diff follows renames and rewrites between branches that were split differently', async () => {
    await twins.change('s1/split', 'dev');
    await twins.change('s2/undo', 'dev');
    await write(4, 'dev');
    await twins.run(
      'dev',
      `ALTER TABLE orders RENAME note TO remark; ALTER TABLE orders RENAME TO sales; TRUNCATE events;
     CREATE TABLE notes (tenant_id bigint PRIMARY KEY); INSERT INTO notes VALUES (1), (6)`,
    );
    assert.deepEqual(await sameDiff('dev'), ['events', 'jobs', 'notes', 'plans', 'orders']);
    const patch = await twins.same(async (project) => {
      const text = await twins.cli(project, 'branches', 'diff', 'dev', 'main', '--sql', '--database', 'stratadb');
      return text.replace(/^-- a sharded database rejects .*\n/m, '');
    });
    assert.match(patch, /INSERT INTO "public"."notes"/);
  });
});
