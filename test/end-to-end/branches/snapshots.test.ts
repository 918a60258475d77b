/** Tests snapshots on real clusters: a restored snapshot is reached through the branch's existing connection string. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import type { Branch } from '../../../src/api/v2/branches.ts';
import type { MergeRequest } from '../../../src/api/v2/merges.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

let platform: TestPlatform;
let projectId: string;
/** The path of the project in the API. */
let at: string;
before(async () => {
  platform = await TestPlatform.start();
  projectId = (await call<{ projects: [{ id: string }] }>('GET', '/projects')).projects[0].id;
  at = `/projects/${projectId}`;
});
after(async () => {
  await platform.destroy();
});

async function call<T>(...request: Parameters<TestPlatform['api']>): Promise<T> {
  const { status, body } = await platform.api(...request);
  if (status >= 300) throw new Error(`${status} ${(body as { message: string }).message}`);
  return body as T;
}

async function find(name: string): Promise<Branch> {
  return (await call<{ branches: Branch[] }>('GET', `${at}/branches`)).branches.find((each) => each.name === name)!;
}

async function createBranch(name: string, parent: string, key?: string): Promise<void> {
  const branch = { name, parent_id: (await find(parent)).id };
  await call('POST', `${at}/branches`, { branch, endpoints: [{ type: 'read_write' }] }, key);
}

async function uriOf(name: string, key?: string): Promise<string> {
  const query = `branch_id=${(await find(name)).id}&database_name=stratadb&role_name=stratadb_owner`;
  return (await call<{ uri: string }>('GET', `${at}/connection_uri?${query}`, undefined, key)).uri;
}

const run = async (name: string, sql: string, key?: string) => platform.psql(sql, await uriOf(name, key));

/** Takes a snapshot of `source`, and restores it into a new branch. Returns a function that finalizes the restore. */
async function prepareRestore(target: string, source = target): Promise<() => Promise<unknown>> {
  const { snapshot } = await call<{ snapshot: Branch }>('POST', `${at}/branches/${(await find(source)).id}/snapshot`);
  const body = { name: `${target}-restored`, target_branch_id: (await find(target)).id };
  const { branch } = await call<{ branch: Branch }>('POST', `${at}/snapshots/${snapshot.id}/restore`, body);
  return () => call('POST', `${at}/branches/${branch.id}/finalize_restore`, { name: `${target}-old` });
}

async function sandboxKey(base: string): Promise<string> {
  const body = { key_name: base, project_id: projectId, sandbox: { branch_id: (await find(base)).id } };
  return (await call<{ key: string }>('POST', '/api_keys', body)).key;
}

/** Opens a merge request, and returns its path. */
async function requestMerge(source: string, target: string, sql: string): Promise<string> {
  const ids = { source_branch_id: (await find(source)).id, branch_id: (await find(target)).id };
  const body = { merge_request: { title: source, ...ids, script: { sql } } };
  const created = await call<{ merge_request: MergeRequest }>('POST', `${at}/merge_requests`, body);
  return `${at}/merge_requests/${created.merge_request.number}`;
}

const show = async (path: string) => (await call<{ merge_request: MergeRequest }>('GET', path)).merge_request;
const review = async (path: string) => (await call<{ review_id: string }>('POST', `${path}/review`, {})).review_id;

test('after a crash, a snapshot is restored to a new branch, which then replaces the original', async () => {
  const main = (await platform.cli(['connection-string'])).stdout.trim();
  await platform.psql('CREATE TABLE kept AS SELECT n FROM generate_series(1, 1000) n');
  await platform.cli(['snapshots', 'create', '--name', 'v1']);
  await platform.psql('DELETE FROM kept WHERE n > 10; CREATE TABLE later (n int)');
  await platform.killEverything();
  await platform.start();

  await platform.cli(['snapshots', 'restore', 'v1', '--name', 'look']);
  const look = (await platform.cli(['connection-string', 'look'])).stdout.trim();
  assert.equal(await platform.psql('SELECT count(*) FROM kept', look), '1000');
  await platform.psql('INSERT INTO kept VALUES (0)', look);
  assert.equal(await platform.psql('SELECT count(*) FROM kept', main), '10');

  await platform.cli(['snapshots', 'finalize', 'look', '--name', 'before']);
  assert.equal(await platform.psql("SELECT count(*), to_regclass('later') IS NULL FROM kept", main), '1001|t');
  assert.equal(await platform.psql('SELECT count(*) FROM kept', look), '10', 'what was before');
  await platform.cli(['snapshots', 'restore', 'v1', '--finalize']);
  assert.equal(await platform.psql('SELECT count(*) FROM kept', main), '1000');
  await platform.cli(['snapshots', 'delete', '--yes', 'v1']);
  await platform.cli(['branches', 'delete', '--yes', 'before', '--now']);
  assert.equal(await platform.psql('SELECT count(*) FROM kept', main), '1000');
});

test('after a snapshot restore, a child branch merges into and resets from the new parent', async () => {
  const ids = "SELECT string_agg(id::text, ',' ORDER BY id) FROM items";
  await platform.psql('CREATE TABLE items (id int PRIMARY KEY); INSERT INTO items VALUES (1), (2)');
  await platform.cli(['snapshots', 'create', '--name', 'good']);
  await platform.cli(['branches', 'create', '--name', 'dev']);
  const dev = (await platform.cli(['connection-string', 'dev'])).stdout.trim();
  await platform.psql('INSERT INTO items VALUES (666)');
  await platform.psql('INSERT INTO items VALUES (3); DELETE FROM items WHERE id = 2', dev);
  await platform.cli(['branches', 'merge', 'dev']);

  await platform.cli(['snapshots', 'restore', 'good', '--name', 'restored']);
  await platform.cli(['snapshots', 'finalize', 'restored', '--name', 'discarded']);
  await platform.cli(['snapshots', 'delete', '--yes', 'good']);
  await platform.cli(['branches', 'delete', '--yes', 'discarded', '--now']);
  await platform.psql('INSERT INTO items VALUES (4)');
  await platform.cli(['branches', 'merge', 'dev']);
  assert.equal(await platform.psql(ids), '1,3,4', 'the merge that the restore discarded is applied again');
  await platform.cli(['branches', 'reset', 'dev']);
  assert.equal(await platform.psql(ids, dev), '1,3,4');
});

test('finalizing moves the base of a sandbox key', async () => {
  await createBranch('base', 'main');
  await run('base', `CREATE TABLE seed AS SELECT 'good' AS v`);
  const key = await sandboxKey('base');
  const finalize = await prepareRestore('base');
  await run('base', `UPDATE seed SET v = 'discarded'`);
  await finalize();
  await call('POST', `${at}/branches`, { branch: { name: 'job' }, endpoints: [{ type: 'read_write' }] }, key);
  assert.equal(await run('job', 'TABLE seed', key), 'good');
  await assert.rejects(call('GET', `${at}/branches/${(await find('base-old')).id}`, undefined, key), /404/);
});

test("finalizing keeps a developer's branch hers", async () => {
  const member = { name: 'ada', role: 'developer' };
  const { invitation } = await call<{ invitation: { path: string } }>('POST', `${at}/members`, member);
  const code = /invitation=([\w-]+)/.exec(invitation.path)![1];
  const accepted = await fetch(`http://127.0.0.1:${platform.httpPort}/console/invitation/accept`, {
    method: 'POST',
    headers: { 'content-type': 'application/json' },
    body: JSON.stringify({ code }),
  });
  const { key } = (await accepted.json()) as { key: string };
  await createBranch('hers', 'main', key);
  const uri = await uriOf('hers', key);
  await (
    await prepareRestore('hers')
  )();
  assert.equal(await uriOf('hers', key), uri);
  assert.equal(await platform.psql('SELECT 1', uri), '1');
});

test("finalizing keeps a sandbox key's branch, unless the snapshot is of a branch that is hidden from it", async () => {
  await createBranch('hidden', 'main');
  const key = await sandboxKey('main');
  for (const name of ['kept', 'lost', 'promoted']) await createBranch(name, 'main', key);
  await (
    await prepareRestore('kept')
  )();
  assert.equal(await run('kept', 'SELECT 1', key), '1');

  const uri = await uriOf('lost', key);
  await (
    await prepareRestore('lost', 'hidden')
  )();
  await assert.rejects(uriOf('lost', key), /404/);
  await assert.rejects(platform.psql('SELECT 1', uri), /password authentication failed/);
  assert.equal(await run('lost', 'SELECT 1'), '1');

  const path = `${at}/branches/${(await find('promoted')).id}`;
  await call('PATCH', path, { branch: { expires_at: null } });
  await call('PATCH', path, { branch: { protected: true } });
  await (
    await prepareRestore('promoted')
  )();
  assert.equal((await find('promoted-old')).owner, undefined, "the key does not get production's history");
});

test('finalizing is rejected during an approval, and a script that has partly run does not continue', async () => {
  await createBranch('live', 'main');
  await run('live', 'CREATE TABLE steps (id int PRIMARY KEY)');
  await createBranch('change', 'live');
  const statements = ['CREATE INDEX CONCURRENTLY first ON steps (id)', 'ALTER TABLE steps ADD CHECK (id > 0)'];
  for (const sql of statements) await run('change', sql);
  const path = await requestMerge('change', 'live', statements.join(';\n'));
  const finalize = await prepareRestore('live');
  const reviewId = await review(path);
  // The open transaction delays the first statement, and its row makes the second one fail.
  const client = await platform.connect(await uriOf('live'));
  await client.query('BEGIN; INSERT INTO steps VALUES (0)');
  const approving = call('POST', `${path}/approve`, { review_id: reviewId, lock_timeout_ms: 60_000 }).catch(String);
  try {
    await waitUntil(async () => (await show(path)).status === 'merging', 'the approval begins');
    await assert.rejects(finalize(), /409 .*merge request \d+ is being merged/);
    await client.query('COMMIT');
  } finally {
    await client.end();
  }
  assert.match(String(await approving), /a part of the script has run/);
  await finalize();
  await assert.rejects(review(path), /branch live was restored after a part of the script had run/);
});
