/** Tests that no development branch can fill the disk for production. Needs root to mount a small file system. */
import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { chownSync, readFileSync, rmSync, statfsSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { after, afterEach, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { ComputeResources } from '../../../src/api/v2/monitoring.ts';
import type { OperationList } from '../../../src/api/v2/operations.ts';
import { isReachableBy, type UnixUser } from '../../../src/compute/process/installation.ts';
import { slowIf } from '../../extent.ts';
import { executable } from '../../harness/cli.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { noSubscriptions, Publisher } from '../../harness/scarcity/publisher.ts';
import { canMount, mount, unmount } from '../../harness/scarcity/small-disk.ts';

const MB = 1024 ** 2;
const DISK_MB = 1200;
/** With less free space than this, production cannot write. */
const REQUIRED_MB = DISK_MB / 10;
const NOBODY: UnixUser = { name: 'nobody', uid: 65534, gid: 65534 };
const STOPPED = { code: '53100', message: /reserved for production/, hint: /strata branches delete --now/ };

/** About 2 MB of rows that do not compress. */
const ROWS = 'SELECT gen_random_bytes(1000) FROM generate_series(1, 2000)';
/** The pause keeps a fast machine from filling this small disk between two checks. */
const forever = (body: string, pauseSeconds = 0.02): string =>
  `DO $$ BEGIN LOOP ${body}; PERFORM pg_sleep(${pauseSeconds}); END LOOP; END $$`;

interface Branch {
  readonly id: string;
  readonly endpointId: string;
  readonly uri: string;
}

describeRunaways('root', undefined);
describeRunaways('an ordinary user', NOBODY);

function describeRunaways(title: string, user: UnixUser | undefined): void {
  const cannotRead = user !== undefined && !isReachableBy(user, executable) && 'the user cannot read the repository';
  const skip = (!canMount() && 'no file system can be mounted here') || cannotRead;
  let disk: string;
  let platform: TestPlatform;
  let project: string;
  let innocent: Branch;
  let filling: NodeJS.Timeout | undefined;
  /** As root, the default suite leaves out further ways of filling the disk. As a user, the whole suite is slow. */
  const further = slowIf(user === undefined);

  const get = async <T>(path: string): Promise<T> => (await platform.api('GET', path)).body as T;
  const freeMb = (): number => (statfsSync(disk).bavail * statfsSync(disk).bsize) / MB;
  const stopped = async (): Promise<string[]> =>
    (await get<ComputeResources>('/compute_resources')).stopped_branches?.map((each) => each.branch_name) ?? [];
  const untilStopped = (name: string) => waitUntil(async () => (await stopped()).includes(name), `${name} is stopped`);
  const platformLog = (): string => readFileSync(join(platform.dataDir, 'logs', 'platform.log'), 'utf8');
  const createBranch = async (name: string, key?: string): Promise<Branch> => {
    const request = { branch: { name }, endpoints: [{ type: 'read_write' }] };
    const { body } = await platform.api('POST', `${project}/branches`, request, key);
    const created = body as {
      branch: { id: string };
      endpoints: [{ id: string }];
      connection_uris: [{ connection_uri: string }];
    };
    return {
      id: created.branch.id,
      endpointId: created.endpoints[0].id,
      uri: created.connection_uris[0].connection_uri,
    };
  };
  const remove = async ({ id }: Branch): Promise<void> => {
    await platform.api('DELETE', `${project}/branches/${id}?hard_delete=true`);
    const isIdle = async () =>
      (await get<OperationList>(`${project}/operations`)).operations.every(
        ({ status }) => status !== 'running' && status !== 'scheduling',
      );
    await waitUntil(async () => freeMb() > DISK_MB * 0.7 && (await isIdle()), 'the space is free again');
  };
  /** Leaves `leftMb` free. Until `removeBallast`, it also takes any space that the platform frees. */
  const fillUpTo = (leftMb: number): void => {
    const ballast = join(disk, 'ballast');
    const grow = (): void => {
      const excessMb = Math.floor(freeMb() - leftMb);
      const sizeMb = (statSync(ballast, { throwIfNoEntry: false })?.size ?? 0) / MB;
      if (excessMb > 0) execFileSync('fallocate', ['-o', `${sizeMb}M`, '-l', `${excessMb}M`, ballast]);
    };
    clearInterval(filling);
    grow();
    filling = setInterval(grow, 20).unref();
  };
  const removeBallast = (): void => {
    clearInterval(filling);
    rmSync(join(disk, 'ballast'), { force: true });
  };

  /** Runs `work`, while production and another development branch commit. None of their commits may fail. */
  const besideOthers = async (work: () => Promise<void>): Promise<void> => {
    const clients = [await platform.connect(), await platform.connect(innocent.uri)];
    const done = new AbortController();
    const commit = async (): Promise<void> => {
      for (; !done.signal.aborted; await sleep(50)) {
        for (const client of clients) await client.query('INSERT INTO t VALUES (1)');
        assert(freeMb() > REQUIRED_MB, 'production has room');
      }
    };
    try {
      await Promise.all([commit(), work().finally(() => done.abort())]);
    } finally {
      done.abort();
      await Promise.all(clients.map((client) => client.end()));
    }
  };
  const runaway = (name: string, work: (branch: Branch) => Promise<unknown>): Promise<void> =>
    besideOthers(async () => {
      const branch = await createBranch(name);
      await work(branch).finally(() => (removeBallast(), remove(branch)));
    });

  describe(`a platform that runs as ${title} keeps disk space for production`, slowIf(user !== undefined, skip), () => {
    before(async () => {
      disk = mount(DISK_MB);
      if (user !== undefined) chownSync(disk, user.uid, user.gid);
      platform = await TestPlatform.start({ dataDir: join(disk, 'data'), user });
      project = `/projects/${(await get<{ projects: [{ id: string }] }>('/projects')).projects[0].id}`;
      await platform.psql('CREATE EXTENSION pgcrypto; CREATE TABLE t (i int); CREATE TABLE big (b bytea)');
      innocent = await createBranch('innocent');
    });
    afterEach(removeBallast);
    after(async () => {
      await platform?.destroy();
      unmount(disk);
    });

    test('endless commits are stopped, and the branch can be recovered after its deletion', () =>
      runaway('commits', async ({ id, uri }) => {
        await assert.rejects(platform.psql(forever(`INSERT INTO big ${ROWS}; COMMIT`), uri), STOPPED);
        await platform.api('DELETE', `${project}/branches/${id}`);
        await sleep(1500);
        assert.equal((await platform.api('POST', `${project}/branches/${id}/recover`)).status, 200);
      }));

    test('one endless transaction is stopped', further, () =>
      runaway('transaction', ({ uri }) =>
        assert.rejects(platform.psql(forever(`INSERT INTO big ${ROWS}`), uri), STOPPED),
      ),
    );

    test('a huge sort is stopped, and the branch writes again when its temporary files are gone', () =>
      runaway('sort', async ({ uri }) => {
        // As in `forever`, there is a pause after each 2 MB.
        const sort = `SELECT i, repeat('x', 1000) || i FROM (SELECT generate_series(1, 1e9::int) AS i) AS numbers
          WHERE i % 2000 > 0 OR pg_sleep(0.02) IS NOT NULL ORDER BY i DESC`;
        await assert.rejects(platform.psql(sort, uri), STOPPED);
        await waitUntil(async () => (await stopped()).length === 0, 'the block is lifted');
        await platform.psql('INSERT INTO t VALUES (1)', uri);
      }));

    test('an unlogged table is stopped and reported, reads work, and DROP lifts the block', () =>
      runaway('unlogged', async ({ id, uri }) => {
        await platform.psql('CREATE UNLOGGED TABLE u (s text); CREATE VIEW v AS SELECT 1', uri);
        const insert = "INSERT INTO u SELECT repeat('x', 1000) FROM generate_series(1, 2000); COMMIT";
        await assert.rejects(platform.psql(forever(insert), uri), STOPPED);
        await untilStopped('unlogged');
        const asReadWrite = 'SET default_transaction_read_only = off; INSERT INTO t VALUES (1)';
        await assert.rejects(platform.psql(asReadWrite, uri), { ...STOPPED, message: /this branch is filling/ });
        assert.equal(await platform.psql('SELECT EXISTS (SELECT FROM u)', uri), 't');
        await platform.psql('DROP VIEW v', uri);
        assert.match((await platform.cli(['status'])).stdout, /^disk +branch unlogged of .* writes are rejected/m);
        assert.match(JSON.stringify(await get('/doctor')), /branch unlogged of .* keep disk space for production/);
        assert.match(platformLog(), new RegExp(`^(?=.*${id}).*stopped the writes of a branch`, 'm'));
        const headers = { authorization: `Bearer ${platform.apiKey}` };
        const metrics = await fetch(`http://127.0.0.1:${platform.httpPort}/metrics`, { headers });
        assert.match(await metrics.text(), /^strata_disk_stopped_branches(\{.*\})? 1$/m);
        await platform.psql('DROP TABLE u', uri);
        await waitUntil(async () => (await stopped()).length === 0, 'the block is lifted');
        await platform.psql('INSERT INTO t VALUES (1)', uri);
      }));

    test('a flood of log messages is dropped', further, () =>
      runaway('log', async ({ endpointId, uri }) => {
        const client = await platform.connect(uri);
        const { rows } = await client.query<{ pid: number }>('SELECT pg_backend_pid() AS pid');
        // Logs are rotated every ten seconds. Leave little room, so that a slow machine fills it in that time.
        fillUpTo(2 * REQUIRED_MB + 130);
        const flood = client.query(forever("RAISE LOG '%', repeat('x', 100000)", 0.002));
        const cancelled = assert.rejects(flood, { code: '57014' }).finally(() => client.end());
        const logFile = join(platform.dataDir, 'logs', `${endpointId}.log`);
        const isDropping = () => spawnSync('tail', ['-c', '200', logFile]).stdout.includes('are not logged');
        await waitUntil(isDropping, 'the messages are dropped');
        await platform.psql(`SELECT pg_cancel_backend(${rows[0]!.pid})`, uri);
        await cancelled;
      }),
    );

    test('a statement that writes nothing but WAL is terminated', further, () =>
      runaway('messages', async ({ uri }) => {
        const emit = "PERFORM pg_logical_emit_message(false, 'x', repeat('x', 1000000))";
        await assert.rejects(platform.psql(forever(emit), uri), { code: '57P01' });
      }),
    );

    test('a subscription stops with its branch, and later catches up exactly', { skip: noSubscriptions }, async () => {
      const branch = await createBranch('subscriber');
      await platform.cli(['branches', 'allow-outbound', 'subscriber']);
      const count = async () => Number(await platform.psql('SELECT count(*) FROM big', branch.uri));
      await using publisher = await Publisher.start();
      await publisher.insert(1);
      await platform.psql(publisher.subscription, branch.uri);
      await waitUntil(async () => (await count()) === 1000, 'the table is copied');
      fillUpTo(1.7 * REQUIRED_MB);
      await untilStopped('subscriber');
      await publisher.insert(5);
      await sleep(2000);
      assert.equal(await count(), 1000);
      removeBallast();
      await waitUntil(async () => (await count()) >= 6000, 'the subscription has caught up');
      assert.equal(await count(), 6000);
      await remove(branch);
    });

    test('below the floor, a compute is stopped if a process that no check covers keeps writing', async () => {
      const branch = await createBranch('unchecked');
      await platform.psql('SELECT', branch.uri);
      const admin = await platform.connectAdmin(branch.endpointId);
      fillUpTo(1.95 * REQUIRED_MB);
      await untilStopped('unchecked');
      const emit = "PERFORM pg_logical_emit_message(false, 'x', repeat('x', 1000000))";
      await assert.rejects(admin.query(forever(emit, 0.1)));
      assert(freeMb() > 1.5 * REQUIRED_MB, `${freeMb()} MB are free`);
      await assert.rejects(platform.psql('SELECT', branch.uri), { code: '53100' });
      removeBallast();
      await remove(branch);
    });

    test('notifications that a listener never reads are terminated', further, () =>
      runaway('notify', async ({ uri }) => {
        const listener = await platform.connect(uri);
        await listener.query('LISTEN c');
        await listener.query('BEGIN; SELECT 1');
        const notify = "PERFORM pg_notify('c', i || repeat('x', 7000)) FROM generate_series(1, 500) AS i; COMMIT";
        await assert.rejects(platform.psql(forever(notify), uri), { code: '57P01' }).finally(() => listener.end());
      }),
    );

    test(
      "a sandbox's deleted branches are removed if they have filled the disk, and kept otherwise",
      further,
      async () => {
        const { stdout } = await platform.cli(['api-keys', 'create', 'ci', '--sandbox', 'innocent']);
        const key = /strata_\S+/.exec(stdout)![0];
        const kept = await createBranch('kept', key);
        await platform.psql('INSERT INTO t VALUES (1)', kept.uri);
        await platform.api('DELETE', `${project}/branches/${kept.id}`);
        const filled: Branch[] = [];
        await besideOthers(async () => {
          while (!platformLog().includes('permanently removing a deleted branch')) {
            assert(filled.length < 30, 'the disk has run short');
            const branch = await createBranch(`loop-${filled.length}`, key);
            filled.push(branch);
            const fill = forever(`INSERT INTO big ${ROWS}; COMMIT; EXIT WHEN pg_table_size('big') > ${60 * MB}`);
            await platform.psql(fill, branch.uri).catch((error: { code: string }) => assert.equal(error.code, '53100'));
            await platform.api('DELETE', `${project}/branches/${branch.id}`);
          }
        });
        assert.equal((await platform.api('POST', `${project}/branches/${kept.id}/recover`)).status, 200);
        for (const { id } of filled) await platform.api('DELETE', `${project}/branches/${id}?hard_delete=true`);
        await remove(kept);
      },
    );

    test('the last space is for production only, including a branch that is protected while it runs', async () => {
      const insert = 'INSERT INTO t VALUES (1)';
      const canWrite = () =>
        platform.psql(insert, innocent.uri).then(
          () => true,
          () => false,
        );
      const protect = (is: boolean) =>
        platform.api('PATCH', `${project}/branches/${innocent.id}`, { branch: { protected: is } });
      fillUpTo(1.7 * REQUIRED_MB);
      await untilStopped('innocent');
      await assert.rejects(platform.psql(insert, innocent.uri), { ...STOPPED, message: /the disk is nearly full/ });
      await platform.psql(insert);
      await protect(true);
      await waitUntil(canWrite, 'the protected branch can write');
      await protect(false);
      await waitUntil(async () => !(await canWrite()), 'the branch is stopped again');
      fillUpTo(1.3 * REQUIRED_MB);
      const unstarted = await createBranch('unstarted');
      await assert.rejects(platform.psql('SELECT', unstarted.uri), { code: '53100', message: STOPPED.message });
      removeBallast();
      await platform.psql(insert, innocent.uri);
      await platform.psql(insert, unstarted.uri);
      await remove(unstarted);
    });

    test('WAL behind an unread replication slot is stopped, and the slot can be dropped', further, async () => {
      await platform.api('PATCH', project, { project: { settings: { enable_logical_replication: true } } });
      for (const uri of [platform.connectionString, innocent.uri]) {
        const level = () => platform.psql('SHOW wal_level', uri).catch(() => 'restarting');
        await waitUntil(async () => (await level()) === 'logical', 'the compute has restarted');
      }
      await runaway('slot', async ({ uri }) => {
        await platform.psql("SELECT pg_create_logical_replication_slot('unread', 'pgoutput')", uri);
        await assert.rejects(platform.psql(forever(`INSERT INTO big ${ROWS}; TRUNCATE big; COMMIT`), uri), STOPPED);
        await platform.psql("SELECT pg_drop_replication_slot('unread')", uri);
      });
    });
  });
}
