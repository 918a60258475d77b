/**
 * Tests that a merge request ends properly, and that each statement of its script runs once, if the platform is killed
 * during its approval.
 */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { after, before, test } from 'node:test';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { deploymentOf } from '../platform/deployment.ts';
import { Requests } from './requests.ts';
import { ScriptRequest } from './scripts.ts';

const FOR_EVER = 'SELECT count(*) FROM (WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT i FROM n)';

const SCHEMA = `CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0);
  CREATE SCHEMA s; CREATE TABLE s.t (id int PRIMARY KEY, n int); INSERT INTO s.t VALUES (1, 0)`;

let platform: TestPlatform;
let requests: Requests;
before(async () => {
  platform = await TestPlatform.start();
  requests = await Requests.start(SCHEMA, deploymentOf(platform));
});
after(() => platform?.destroy());

test('after a crash, a request is open again if its merge did not commit, and merged if it did', async () => {
  const path = await requests.request('dev', 'UPDATE t SET n = n + 1');
  const review = await requests.review(path, { rules: { 't.n': 'sum' } });
  const crashWhen = async (isReached: () => Promise<boolean>, afterKill = () => {}): Promise<string> => {
    const approving = requests.approve(path, review).catch(() => {});
    await waitUntil(isReached, 'the merge reaches the step', 120_000);
    await platform.killEverything();
    afterKill();
    await approving;
    await platform.start();
    await waitUntil(async () => (await requests.statusOf(path)) !== 'merging', 'the request is settled', 120_000);
    return `${await requests.statusOf(path)} ${await platform.psql('SELECT n FROM t')}`;
  };

  const holder = await platform.connect();
  holder.on('error', () => {});
  await holder.query('BEGIN; SELECT FROM t FOR UPDATE');
  const isWaiting = async () => (await platform.psql('SELECT 1 FROM pg_locks WHERE NOT granted')) !== '';
  assert.equal(await crashWhen(isWaiting), 'open 0');

  // Make the control plane hang after the commit, just before it records the merge.
  using state = new DatabaseSync(join(platform.dataDir, 'state.db'), { timeout: 10_000 });
  state.exec(`CREATE TRIGGER stall BEFORE DELETE ON started_merges BEGIN ${FOR_EVER}; END`);
  const reader = await platform.connect();
  reader.on('error', () => {});
  const isCommitted = async () => (await reader.query('SELECT FROM t WHERE n = 1')).rowCount === 1;
  assert.equal(await crashWhen(isCommitted, () => state.exec('DROP TRIGGER stall')), 'merged 1');
  assert.match(await requests.approve(path, review), /is already merged/);
});

const SCRIPT = `SET search_path = s; UPDATE t SET n = n + 1;
  CREATE INDEX CONCURRENTLY IF NOT EXISTS by_n ON t (n); UPDATE t SET n = n + 10`;

test('after a crash, a request says which statements have run, and continues after them', async () => {
  const request = await ScriptRequest.create(requests, 'scripted', 'CREATE INDEX by_n ON s.t (n)', SCRIPT);
  const connect = async () => (await platform.connect()).on('error', () => {});
  const crashWhen = async (review: string, query: string, afterKill = () => {}): Promise<string> => {
    const reader = await connect();
    const approving = request.approve(review).catch(() => {});
    await waitUntil(async () => (await reader.query(query)).rowCount !== 0, 'the script reaches the step', 120_000);
    await platform.killEverything();
    afterKill();
    await approving;
    await platform.start();
    await waitUntil(async () => !(await request.progress()).startsWith('merging'), 'the request is settled', 120_000);
    return `${await request.progress()} ${await platform.psql('SELECT n FROM s.t')}`;
  };

  const first = await request.review();
  await (await connect()).query('BEGIN; LOCK s.t IN ROW EXCLUSIVE MODE');
  const isWaiting = 'SELECT FROM pg_locks WHERE NOT granted';
  assert.equal(await crashWhen(first, isWaiting), 'open: applied applied interrupted pending 1');
  assert.match(await request.approve(first), /is void/);
  await assert.rejects(request.attach('SELECT'), /has already run up to statement 3/);
  await assert.rejects(request.review(), /statement 3 was interrupted/);
  const invalid = await requests.review(request.path, { interrupted: 'repeat' });
  assert.equal(invalid.review_id, undefined);
  await platform.psql(/DROP INDEX [^"]+/.exec(invalid.notes.join())![0]);

  // Make the control plane hang after the last commit, just before it records that.
  const second = await request.review({ interrupted: 'repeat' });
  using state = new DatabaseSync(join(platform.dataDir, 'state.db'), { timeout: 10_000 });
  state.exec(`CREATE TRIGGER stall BEFORE UPDATE ON merge_requests
    WHEN NEW.script_run LIKE '%"appliedCount":4%' BEGIN ${FOR_EVER}; END`);
  const result = await crashWhen(second, 'SELECT FROM s.t WHERE n > 1', () => state.exec('DROP TRIGGER stall'));
  assert.equal(result, 'merged: applied applied applied applied 11');
  assert.equal(await platform.psql(`SELECT count(*) FROM pg_roles WHERE rolname LIKE 'strata_merge%'`), '0');
});
