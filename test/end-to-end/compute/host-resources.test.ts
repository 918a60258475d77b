/** A host with memory for two computes. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, before, suite, test } from 'node:test';
import { Client } from 'pg';
import { TestPlatform, waitUntil, withoutVerification } from '../../harness/platform.ts';

const isLongRun = process.env['STRATA_TEST_ALL'] === '1';

interface Branch {
  readonly id: string;
  readonly endpointId: string;
  readonly uri: string;
}

suite('a host with little memory', () => {
  let platform: TestPlatform;
  let project: string;
  let a: Branch, b: Branch, c: Branch;

  async function get<T>(path: string): Promise<T> {
    return (await platform.api('GET', path)).body as T;
  }

  async function createBranch(name: string): Promise<Branch> {
    const request = { branch: { name }, endpoints: [{ type: 'read_write' }] };
    const created = (await platform.api('POST', `${project}/branches`, request)).body as {
      branch: { id: string };
      endpoints: [{ id: string }];
      connection_uris: [{ connection_uri: string }];
    };
    return {
      id: created.branch.id,
      endpointId: created.endpoints[0].id,
      uri: created.connection_uris[0].connection_uri,
    };
  }

  const isRunning = ({ endpointId }: Branch): boolean =>
    platform.postmasters().some(({ dataDir }) => dataDir.includes(endpointId));

  const isWaiting = async ({ endpointId }: Branch): Promise<boolean> =>
    (await get<{ endpoint: { pending_state?: string } }>(`${project}/endpoints/${endpointId}`)).endpoint
      .pending_state === 'active';

  before(async () => {
    platform = await TestPlatform.start({ args: ['--compute-memory', '400MB'] });
    project = `/projects/${(await get<{ projects: [{ id: string }] }>('/projects')).projects[0].id}`;
    await platform.psql('CREATE TABLE t (n int PRIMARY KEY)');
    [a, b, c] = [await createBranch('a'), await createBranch('b'), await createBranch('c')];
  });
  after(() => platform.destroy());

  test('suspends idle endpoints for a wake, but not one with a session', async () => {
    const session = await platform.connect(a.uri);
    await session.query('BEGIN; INSERT INTO t VALUES (1)');
    await platform.psql('INSERT INTO t VALUES (2)', b.uri);
    await platform.psql('INSERT INTO t VALUES (3)', c.uri);
    assert.deepEqual([a, b, c].map(isRunning), [true, false, true]);
    assert.equal(platform.postmasters().length, 2);
    await session.query('COMMIT');
    const { rows } = await session.query<{ pid: number }>('SELECT pg_backend_pid() AS pid');
    const scoreOf = (pid: number): number => Number(readFileSync(`/proc/${pid}/oom_score_adj`, 'utf8'));
    assert.equal(scoreOf(rows[0]!.pid), Math.min(1000, scoreOf(platform.pid) + 500));
    await session.end();
  });

  test('queues a wake until a session ends, and forgets one whose client has left', async () => {
    const sessions = [await platform.connect(a.uri), await platform.connect(c.uri)];
    const impatient = new Client({ connectionString: withoutVerification(b.uri) });
    const refused = assert.rejects(impatient.connect());
    await waitUntil(() => isWaiting(b), 'the wake waits');
    impatient.connection.stream.destroy();
    await refused;
    await waitUntil(async () => !(await isWaiting(b)), 'the wake has left the queue');
    assert.match(JSON.stringify(await get(`${project}/operations`)), /cancelled while it waited for memory/);
    if (isLongRun) {
      await assert.rejects(platform.connect(b.uri), { code: '53200', message: /of the limit of 400 MB is reserved/ });
    }

    const answer = platform.psql('TABLE t', b.uri);
    await waitUntil(() => isWaiting(b), 'the wake waits');
    await sessions[1]!.end();
    assert.equal(await answer, '2');
    await sessions[0]!.end();
  });

  test('merges, which needs three computes at once', async () => {
    await platform.cli(['branches', 'merge', 'a', '--into', 'b']);
    assert.equal(await platform.psql('TABLE t ORDER BY n', b.uri), '1\n2');
    await waitUntil(() => platform.postmasters().length <= 2, 'the computes are within the limit again');
  });
});
