/** Tests projects on several pageservers and safekeeper groups. The tests depend on their order. */
import assert from 'node:assert/strict';
import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import { after, afterEach, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { BranchCreated } from '../../../src/api/v2/branches.ts';
import type { EndpointResponse } from '../../../src/api/v2/endpoints.ts';
import type { ProjectCreated } from '../../../src/api/v2/projects.ts';
import type { SafekeeperList } from '../../../src/api/v2/safekeepers.ts';
import { noMinio } from '../../clients/programs.ts';
import { isSlowRun, slowIf } from '../../extent.ts';
import { generator, History, prepare, startWriters } from '../../harness/checked-writers.ts';
import { REAL_HEARTBEATS, TestCluster } from '../../harness/cluster.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';
import { NO_BORROWING, waitUntil } from '../../harness/platform.ts';

const noNamespaces = !hasNamespaces && 'only in "npm run test:hosts"';
const ROWS = 20_000;
const PAUSE_MS = isSlowRun || hasNamespaces ? 0 : 100;

void describe('projects move between pageservers without losing data', { skip: noMinio }, () => {
  let cluster: TestCluster;
  let main: string;
  let projectId: string;
  let round = 0;
  const history = new History();
  const until = (what: string, condition: () => boolean | Promise<boolean>) =>
    waitUntil(async () => (await condition()) || sleep(100, false), what, hasNamespaces ? 90_000 : 240_000);
  const ownerOf = async (id = projectId) =>
    (await cluster.nodes()).find((node) => node.project_ids?.includes(id))!.name;
  const other = (name: string): string => (name === 'pageserver-1' ? 'pageserver-2' : 'pageserver-1');
  const move = async () => cluster.api('POST', `/projects/${projectId}/move`, { pageserver: other(await ownerOf()) });
  const allUp = () =>
    until('all nodes are up', async () => (await cluster.nodes()).every(({ state }) => state === 'up'));
  const createProject = (name: string) => cluster.api<ProjectCreated>('POST', '/projects', { project: { name } });
  const branchesOn = (name: string): string[] =>
    readdirSync(join(cluster.hosts.get(name).realDataDir, 'pageserver/timelines')).filter((id) => !/^0{16}/.test(id));

  async function newBranch(id = projectId): Promise<string> {
    const body = { branch: {}, endpoints: [{ type: 'read_write' }] };
    return (await cluster.api<BranchCreated>('POST', `/projects/${id}/branches`, body)).connection_uris![0]!
      .connection_uri;
  }

  /**
   * Runs `fault` while clients write, and while one session reads uncached pages. Asserts that the reading session gets
   * no error, and that a new branch has every acknowledged commit. `fault` can await its argument `readsOn` to wait
   * until the session has read more pages.
   */
  async function underLoad(fault: (readsOn: () => Promise<void>) => Promise<unknown>): Promise<void> {
    const table = `cold_${++round}`;
    await cluster.sql(
      main,
      `CREATE TABLE ${table} WITH (fillfactor = 10, autovacuum_enabled = off) AS SELECT generate_series(1, ${ROWS})
        AS n;
       CREATE TABLE ${table}_rest AS TABLE ${table}`,
    );
    const reader = await cluster.connect(await newBranch());
    const writers = startWriters(() => cluster.connect(main), history, generator(round), PAUSE_MS);
    const state = { isReading: true };
    const reading = (async () => {
      for (let page = 0; state.isReading; page = (page + 331) % 900, await sleep(50)) {
        const { rows } = await reader.query(`SELECT n FROM ${table} WHERE ctid = '(${page},1)'`);
        assert.deepEqual(rows, [{ n: page * 22 + 1 }]);
      }
    })();
    reading.catch(() => {}); // Avoid an unhandled rejection until `reading` is awaited.
    const readsOn = async (): Promise<void> => {
      state.isReading = false;
      await reading;
      assert.deepEqual((await reader.query(`SELECT count(*)::int FROM ${table}_rest`)).rows, [{ count: ROWS }]);
    };
    try {
      const { acknowledged } = history;
      await until('commits are acknowledged', () => history.acknowledged > acknowledged);
      await fault(readsOn);
      await readsOn();
    } finally {
      await Promise.all([writers.stop(), reader.end()]);
    }
    const client = await cluster.connect(await newBranch());
    await history.check(client, history.snapshot(), 'on a new branch').finally(() => client.end());
  }

  before(async () => {
    cluster = await TestCluster.start({ pageservers: 2, env: NO_BORROWING });
    main = await cluster.connectionString();
    projectId = (await cluster.api<{ projects: { id: string }[] }>('GET', '/projects')).projects[0]!.id;
    await prepare(() => cluster.connect(main));
  });
  afterEach((context) => {
    if ('passed' in context && context.passed === false) console.error(cluster.logs());
  });
  after(() => cluster.destroy());

  test("a project moves under load, and frees its previous pageserver's disk", async () => {
    const from = await ownerOf();
    await underLoad(async () => {
      const { stdout } = await cluster.cli(['projects', 'move', 'first', '--to', other(from)]);
      assert.equal(stdout.trim(), `project first is on ${other(from)}`);
      await until('the files are gone', () => branchesOn(from).length === 0);
    });
    const wrong = cluster.api('POST', `/projects/${projectId}/move`, { pageserver: 'agent-1' });
    await assert.rejects(wrong, /404.*pageservers: pageserver-1, pageserver-2/);
  });

  test('branch creations and deletions during project moves are not lost', slowIf(!hasNamespaces), async () => {
    const path = `/projects/${projectId}/branches`;
    const state = { isMoving: true };
    const moves = move()
      .then(move)
      .then(move)
      .finally(() => (state.isMoving = false));
    for (let count = 0; state.isMoving; count++, await sleep(30)) {
      const { branch } = await cluster.api<BranchCreated>('POST', path, { branch: {} });
      if (count % 4 > 0) await cluster.api('DELETE', `${path}/${branch.id}?hard_delete=true`);
    }
    await moves;
    await until(
      'doctor finds nothing',
      async () => (await cluster.api<{ findings: [] }>('GET', '/doctor')).findings.length === 0,
    );
  });

  test("a stopping pageserver's projects move to other pageservers", slowIf(!hasNamespaces), () =>
    underLoad(async (readsOn) => {
      const name = await ownerOf();
      assert.equal(await cluster.stop(name), 0);
      await readsOn();
      assert.equal(await ownerOf(), other(name));
      await cluster.start(name);
    }),
  );

  test('projects stay on their pageservers when the control plane restarts', slowIf(!hasNamespaces), async () => {
    const generation = () => cluster.sql(cluster.metadataUrl, 'SELECT generation FROM attachments');
    const before = await generation();
    await underLoad(async (readsOn) => {
      await cluster.kill('control');
      await readsOn();
      await cluster.start('control', REAL_HEARTBEATS);
    });
    assert.equal(await generation(), before);
  });

  const losses: [string, object, (name: string) => unknown, (name: string) => unknown][] = [
    ['is killed', slowIf(!hasNamespaces), (name) => cluster.kill(name), (name) => cluster.start(name)],
    [
      'hangs',
      slowIf(!hasNamespaces),
      (name) => cluster.signal(name, 'SIGSTOP'),
      (name) => cluster.signal(name, 'SIGCONT'),
    ],
    [
      'is cut off',
      { skip: noNamespaces },
      (name) => cluster.hosts.get(name).setCut(true),
      (name) => cluster.hosts.get(name).setCut(false),
    ],
  ];
  for (const [what, options, lose, restore] of losses) {
    test(`if a pageserver ${what}, its project moves, and its stale files are later deleted`, options, (context) =>
      underLoad(async (readsOn) => {
        await allUp();
        const name = await ownerOf();
        const startMs = performance.now();
        await lose(name);
        await readsOn();
        context.diagnostic(`${Math.round(performance.now() - startMs)} ms to the next page`);
        assert.equal(await ownerOf(), other(name));
        await restore(name);
        await until('the files are gone', () => branchesOn(name).length === 0);
      }),
    );
  }

  test(
    'writes continue after the metadata database loses its pageserver generation numbers',
    slowIf(!hasNamespaces),
    () =>
      underLoad(async () => {
        await cluster.kill('control');
        await cluster.sql(
          cluster.metadataUrl,
          `DELETE FROM attachments; DELETE FROM settings WHERE name = 'pageserver-generation'`,
        );
        await cluster.start('control', REAL_HEARTBEATS);
      }),
  );

  test('projects are balanced across pageservers as these are added and removed', slowIf(!hasNamespaces), async () => {
    const counts = async () => (await cluster.nodes()).flatMap((node) => node.project_ids?.length ?? []).join();
    for (const name of ['b', 'c', 'd']) await createProject(name);
    assert.equal(await counts(), '2,2');
    await cluster.start('pageserver-3');
    await until('the projects are balanced', async () => /^(2,1|1,2),1$/.test(await counts()));
    await assert.rejects(cluster.cli(['cluster', 'remove', 'pageserver-3']), /is up, not down/);
    await cluster.stop('pageserver-3');
    assert.match(JSON.stringify(await cluster.api('GET', '/doctor')), /strata cluster remove pageserver-3/);
    await cluster.cli(['cluster', 'remove', 'pageserver-3']);
    assert.equal(await counts(), '2,2');
  });

  test('a project on a new safekeeper group works while the old group is down', slowIf(!hasNamespaces), async () => {
    await assert.rejects(cluster.cli(['safekeepers', 'add', '--count', '3']), /needs three spares on different hosts/);
    for (const id of [4, 5, 6, 7]) await cluster.start(`safekeeper-${id}`);
    await allUp();
    assert.match((await cluster.cli(['safekeepers', 'add', '--count', '3'])).stdout, /^6 +2 /m);
    const {
      project,
      branch,
      connection_uris: [connection],
      endpoints: [primary],
    } = await createProject('second');
    const uri = connection!.connection_uri;
    await cluster.sql(uri, 'CREATE TABLE items AS SELECT 1 AS id');
    await cluster.cli(['safekeepers', 'replace', '4']);
    const { safekeepers } = await cluster.api<SafekeeperList>('GET', '/safekeepers');
    assert.deepEqual(
      safekeepers.slice(3).map((each) => [each.id, each.group, each.timeline_count]),
      [
        [5, 2, 1],
        [6, 2, 1],
        [7, 2, 1],
      ],
    );
    assert.deepEqual((await cluster.api<{ findings: [] }>('GET', '/doctor')).findings, []);
    const body = { endpoint: { branch_id: branch.id, type: 'read_only' } };
    const { endpoint } = await cluster.api<EndpointResponse>('POST', `/projects/${project.id}/endpoints`, body);
    const replica = uri.replaceAll(primary!.id, endpoint.id);
    assert.equal(await cluster.sql(replica, 'SELECT pg_is_in_recovery()'), 'true');
    // Stop the agent before the safekeepers. The agent suspends its computes when it stops, which needs their
    // safekeepers to be up.
    await cluster.stop('agent-1');
    for (const id of [1, 2, 4, 5]) await cluster.kill(`safekeeper-${id}`);
    await cluster.start('agent-1');
    await cluster.sql(uri, 'INSERT INTO items VALUES (2)');
    await until('the replica follows', async () => (await cluster.sql(replica, 'SELECT max(id) FROM items')) === '2');
    assert.equal(await cluster.sql(await newBranch(project.id), 'SELECT max(id) FROM items'), '2');
  });
});
