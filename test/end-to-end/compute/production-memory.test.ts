/** Tests that production has priority when memory runs short. The tests of a full host need a cgroup of their own. */
import assert from 'node:assert/strict';
import { chmodSync, chownSync, mkdtempSync, readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, suite, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { isReachableBy, type UnixUser } from '../../../src/compute/process/installation.ts';
import { slowIf } from '../../extent.ts';
import { executable } from '../../harness/cli.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { ALLOCATE_FOREVER, keep, parentMemoryGroup, SmallMemory } from '../../harness/scarcity/small-memory.ts';

const NOBODY: UnixUser = { name: 'nobody', uid: 65534, gid: 65534 };
const ENDED = { code: '57P01', message: 'terminating connection because the host is short of memory' };

const scoreOf = (pid: number): number => Number(readFileSync(`/proc/${pid}/oom_score_adj`, 'utf8'));

async function createBranch(platform: TestPlatform, name: string) {
  const [{ id: projectId }] = await platform.cliJson<[{ id: string }]>(['projects', 'list']);
  const branches = `/projects/${projectId}/branches`;
  const { body } = await platform.api('POST', branches, { branch: { name }, endpoints: [{ type: 'read_write' }] });
  const created = body as { branch: { id: string }; connection_uris: [{ connection_uri: string }] };
  const protect = (isProtected: boolean) =>
    platform.api('PATCH', `${branches}/${created.branch.id}`, { branch: { protected: isProtected } });
  return { uri: created.connection_uris[0].connection_uri, protect };
}

async function pidOf(session: Client): Promise<number> {
  return (await session.query<{ pid: number }>('SELECT pg_backend_pid() AS pid')).rows[0]!.pid;
}

async function metric(platform: TestPlatform, name: string): Promise<number> {
  const headers = { authorization: `Bearer ${platform.apiKey}` };
  const text = await (await fetch(`http://127.0.0.1:${platform.httpPort}/metrics`, { headers })).text();
  return Number(new RegExp(`^${name}\\S* (\\d+)`, 'm').exec(text)?.[1]);
}

suite('a host with memory for two computes', () => {
  let platform: TestPlatform;
  before(async () => {
    platform = await TestPlatform.start({ args: ['--compute-memory', '400MB'] });
    await platform.psql('CREATE TABLE t (n int)');
  });
  after(() => platform?.destroy());

  test('production wakes by suspending a branch with idle connections, and then a busy one', async () => {
    const create = (name: string) => createBranch(platform, name);
    const [idle, busy, staging] = [await create('idle'), await create('busy'), await create('staging')];
    await staging.protect(true);
    const [worker, idler] = [await platform.connect(busy.uri), await platform.connect(idle.uri)];
    for (const session of [worker, idler]) await session.query('INSERT INTO t VALUES (1)');
    const idlerEnded = new Promise<Error>((resolve) => idler.once('error', resolve));
    let isWorking = true;
    const work = assert.rejects(
      worker.query('SELECT pg_sleep(600)').finally(() => (isWorking = false)),
      ENDED,
    );

    const main = await platform.connect();
    assert.equal((await idlerEnded).message, ENDED.message);
    assert(isWorking);
    assert.equal(await platform.psql('SELECT 1', staging.uri), '1');
    await work;
    await main.query('SELECT 1');
    await main.end();

    for (const { uri } of [idle, busy]) assert.equal(await platform.psql('TABLE t', uri), '1');
    assert.equal(await metric(platform, 'strata_memory_evictions_total'), 2);
    assert.match((await platform.cli(['status'])).stdout, /^memory .*; 2 suspends for production/m);
    assert.match((await platform.cli(['doctor'])).stdout, /suspended so that production could wake \(2 times/);
  });

  test("the kernel's OOM killer prefers a branch until it is protected", async () => {
    const branch = await createBranch(platform, 'promoted');
    const [sandbox, production] = [1000, 500].map((increment) => Math.min(1000, scoreOf(platform.pid) + increment));
    const first = await platform.connect(branch.uri);
    const firstPid = await pidOf(first);
    assert.equal(scoreOf(firstPid), sandbox);
    await branch.protect(true);
    await waitUntil(() => scoreOf(firstPid) === production, 'the session has the score of production');
    const second = await platform.connect(branch.uri);
    const secondPid = await pidOf(second);
    await waitUntil(() => scoreOf(secondPid) === production, 'a new session has the score of production');
    await Promise.all([first.end(), second.end()]);
  });
});

const parentGroup = await parentMemoryGroup();

for (const user of [undefined, NOBODY]) {
  const cannotRead = user !== undefined && !isReachableBy(user, executable) && 'the user cannot read the repository';
  const skip = (parentGroup === undefined && 'needs root and cgroup v1') || cannotRead;
  suite(
    `a host that runs out of memory, with Strata as ${user?.name ?? 'root'}`,
    slowIf(user !== undefined, skip),
    () => shortageTests(user),
  );
}

function shortageTests(user: UnixUser | undefined): void {
  let memory: SmallMemory;
  let platform: TestPlatform;
  let sandbox: Awaited<ReturnType<typeof createBranch>>;

  /** Lowers the cgroup's limit until `megabytes` are available, and runs `work` while production commits. */
  async function withAvailable(megabytes: number, work: () => Promise<void>): Promise<void> {
    const main = await platform.connect();
    const done = new AbortController();
    const commit = async (): Promise<void> => {
      while (!done.signal.aborted) await Promise.all([main.query('INSERT INTO t VALUES (0)'), sleep(20)]);
    };
    try {
      await memory.withAvailable(megabytes, () => Promise.all([commit(), work().finally(() => done.abort())]));
    } finally {
      await main.end();
    }
    assert.equal(memory.oomKillCount, 0);
  }

  before(async () => {
    memory = new SmallMemory(parentGroup!, 2048);
    const dataDir = mkdtempSync(join(tmpdir(), 'strata-test-'));
    chmodSync(dataDir, 0o711);
    if (user !== undefined) chownSync(dataDir, user.uid, user.gid);
    platform = await memory.enter(() => TestPlatform.start({ dataDir, user }));
    await platform.psql('CREATE TABLE t (n int)');
    sandbox = await createBranch(platform, 'sandbox');
  });
  after(async () => {
    await platform?.destroy();
    await memory?.remove();
  });

  test('a query that allocates without end loses its session, and other sessions continue', async () => {
    const [runaway, bystander] = [await platform.connect(sandbox.uri), await platform.connect(sandbox.uri)];
    await withAvailable(600, () => assert.rejects(runaway.query(ALLOCATE_FOREVER), ENDED));
    await bystander.query('SELECT 1');
    await bystander.end();
    assert.equal(await metric(platform, 'strata_memory_stops_total'), 1);
    assert.match((await platform.cli(['status'])).stdout, /^memory .*; 1 stop in a shortage/m);
    assert.match((await platform.cli(['doctor'])).stdout, /stopped because memory ran short \(1 time,/);
    assert.match(platform.logs(), /memory ran short: ended sessions of a non-production compute/);
  });

  test('a client that connects without end loses sessions', async () => {
    const sessions: Client[] = [];
    const messages: string[] = [];
    const note = ({ message }: Error): void => void messages.push(message);
    await withAvailable(400, async () => {
      while (messages.length === 0) {
        const session = await platform.connect(sandbox.uri);
        sessions.push(session.on('error', note));
        await session.query(keep(8)).catch(note);
      }
    });
    assert.equal(messages[0], ENDED.message);
    await Promise.all(sessions.map((session) => session.end()));
  });

  test('a compute whose session does not end is killed, and keeps its commits', async () => {
    const session = await platform.connect(sandbox.uri);
    await session.query(`INSERT INTO t VALUES (7); ${keep(300)}`);
    const ended = new Promise((resolve) => session.once('error', resolve));
    process.kill(await pidOf(session), 'SIGSTOP');
    await withAvailable(150, async () => void (await ended));
    await waitUntil(() => /memory ran short: killed/.test(platform.logs()), 'the kill is logged');
    await waitUntil(() => platform.postmasters().length === 1, 'the compute has exited');
    assert.equal(await platform.psql('SELECT n FROM t WHERE n > 0', sandbox.uri), '7');
  });

  test('a branch that was protected while it ran is not stopped', async () => {
    const session = await platform.connect(sandbox.uri);
    const pid = await pidOf(session);
    await sandbox.protect(true);
    await waitUntil(() => scoreOf(pid) === Math.min(1000, scoreOf(platform.pid) + 500), 'the agent knows');
    await session.query(keep(300));
    await withAvailable(150, () => sleep(2000));
    await session.query('SELECT 1');
    await session.end();
  });
}
