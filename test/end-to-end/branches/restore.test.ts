/**
 * Tests restoring branches in place. The same connection string reaches the restored rows, no commit is lost, and every
 * backup branch can be deleted.
 */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { isSlowRun, scaled } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

interface Branch {
  readonly id: string;
  readonly name: string;
  readonly current_state: string;
}

interface Restored {
  readonly branch: Branch;
  readonly backup: Branch;
}

describe('an in-place restore rewinds a branch, and keeps the old state in a backup branch', scaled(), () => {
  let platform: TestPlatform;

  before(async () => {
    platform = await TestPlatform.start();
  });
  after(async () => {
    await platform.destroy();
  });

  /** Returns a time that lies clearly between the previous commit and the next. */
  async function moment(uri?: string): Promise<string> {
    await sleep(20);
    const time = await platform.psql('SELECT extract(epoch FROM clock_timestamp())', uri);
    await sleep(20);
    return time;
  }

  const orders = (uri?: string) => platform.psql('SELECT count(*), sum(id) FROM orders', uri);
  const branches = () => platform.cliJson<Branch[]>(['branches', 'list']);

  test('a restore keeps the connection string, and can be undone from the backup branch', async () => {
    const uri = platform.connectionString;
    const pooled = (await platform.cli(['connection-string', '--pooled'])).stdout.trim();
    await platform.psql('CREATE TABLE orders AS SELECT id FROM generate_series(1, 1000) AS id');
    const time = await moment();
    const lsn = await platform.psql('SELECT pg_current_wal_lsn()');
    await platform.psql('DELETE FROM orders WHERE id > 10');
    await platform.psql('CREATE TABLE later (n int)');
    const late = await moment();

    const open = await platform.connect();
    const ended = new Promise<{ code?: string }>((resolve) => open.once('error', resolve));
    assert.equal(await orders(pooled), '10|55');
    const { backup } = await platform.cliJson<Restored>(['branches', 'restore', 'main', '--at', time]);
    assert.equal((await ended).code, '57P01');
    assert.match(backup.name, /^main_old_/);
    for (const each of [uri, pooled]) assert.equal(await orders(each), '1000|500500');
    assert.equal(await platform.psql("SELECT to_regclass('later') IS NULL"), 't');
    await platform.psql('INSERT INTO orders VALUES (0)');

    // A point-in-time read must still return the rows that the branch had just before the restore.
    const dump = await platform.cli(['dump', 'main', '--at', late, '--', '--data-only', '--table', 'orders']);
    assert.equal(dump.stdout.split('\n').filter((line) => /^\d+$/.test(line)).length, 10);

    await platform.cli(['branches', 'restore', 'main', backup.name, '--preserve-under-name', 'tried']);
    for (const each of [uri, pooled]) assert.equal(await orders(each), '10|55');
    await platform.cli(['branches', 'restore', 'main', `tried@${lsn}`]);
    assert.equal(await orders(), '1000|500500');
  });

  test('a branch restore brings back a dropped role, but does not undo a password reset', async () => {
    await platform.psql("CREATE ROLE reader LOGIN PASSWORD 'of then'");
    const time = await moment();
    await platform.psql('DROP ROLE reader');
    const { stdout } = await platform.cli(['roles', 'reset-password']);
    const uri = /postgresql:\/\/\S+/.exec(stdout)![0];
    await platform.cli(['branches', 'restore', 'main', '--at', time]);
    assert.equal(await platform.psql("SELECT count(*) FROM pg_roles WHERE rolname = 'reader'", uri), '1');
    await assert.rejects(platform.psql('SELECT 1', platform.connectionString), /password/);
    const again = (await platform.cli(['connection-string'])).stdout.trim();
    assert.equal(await platform.psql('SELECT 1', again), '1');
  });

  test('a branch can be reset repeatedly, and all of its backup branches can be deleted', async () => {
    const main = (await platform.cli(['connection-string'])).stdout.trim();
    await platform.psql('CREATE TABLE rounds (n int)', main);
    await platform.cli(['branches', 'create', '--name', 'dev']);
    const dev = (await platform.cli(['connection-string', 'dev'])).stdout.trim();
    for (let round = 1; round <= 3; round++) {
      await platform.psql(`INSERT INTO rounds VALUES (${round})`, main);
      await platform.psql('DROP TABLE rounds', dev);
      await platform.cli(['branches', 'reset', 'dev', '--parent']);
      assert.equal(await platform.psql('SELECT max(n) FROM rounds', dev), String(round));
    }
    for (const { name } of await branches()) {
      if (name !== 'main') await platform.cli(['branches', 'delete', '--yes', name, '--now']);
    }
    assert.deepEqual(
      (await branches()).map(({ name }) => name),
      ['main'],
    );
    await platform.stop();
    await platform.start();
    assert.equal(await platform.psql('SELECT max(n) FROM rounds', main), '3');
  });

  test('each write acknowledged during a restore is in the restored branch or its backup branch', async () => {
    const main = (await platform.cli(['connection-string'])).stdout.trim();
    await platform.psql('CREATE TABLE written (n int)', main);
    let [count, isOver] = [0, false];
    const acknowledged: number[] = [];
    const writer = (async () => {
      while (!isOver) {
        const client = await platform.connect(main);
        try {
          for (; !isOver; acknowledged.push(count)) await client.query('INSERT INTO written VALUES ($1)', [++count]);
        } catch {
          // The restore has closed the connection, so reconnect.
        } finally {
          await client.end().catch(() => {});
        }
      }
    })();
    await waitUntil(() => count > 50, 'it writes');
    const { backup } = await platform.cliJson<Restored>(['branches', 'restore', 'main', '--at', await moment(main)]);
    const restoredAt = count;
    await waitUntil(() => count > restoredAt + 50, 'it writes again');
    isOver = true;
    await writer;
    const dump = await platform.cli(['dump', backup.name, '--at', 'now', '--', '--data-only', '--table', 'written']);
    const retained = new Set([...dump.stdout.split('\n'), ...(await platform.psql('TABLE written', main)).split('\n')]);
    assert.deepEqual(
      acknowledged.filter((n) => !retained.has(String(n))),
      [],
    );
  });

  test('a restore is atomic and loses no commit if the platform is killed at any point', async () => {
    const main = (await platform.cli(['connection-string'])).stdout.trim();
    const project = (await platform.cliJson<{ id: string }[]>(['projects', 'list']))[0]!.id;
    const { id } = (await branches())[0]!;
    await platform.psql('CREATE TABLE kept (n int)', main);
    let counted = 0;
    // control/point-in-time/restores.test.ts interrupts each step.
    for (const delayMs of isSlowRun ? [0, 10, 40, 80, 130, 200] : [80]) {
      const time = await moment(main);
      await platform.psql(`INSERT INTO kept VALUES (${delayMs})`, main);
      const body = { source_branch_id: id, source_timestamp: time, preserve_under_name: `before-${delayMs}` };
      const request = platform.api('POST', `/projects/${project}/branches/${id}/restore`, body).catch(() => {});
      await sleep(delayMs);
      await platform.killEverything();
      await request;
      await platform.start();
      await waitUntil(async () => (await branches()).every((each) => each.current_state === 'ready'), 'all is done');
      const isRestored = (await branches()).some(({ name }) => name === `before-${delayMs}`);
      assert.equal(await platform.psql('SELECT count(*) FROM kept', main), String(isRestored ? counted : ++counted));
      if (!isRestored) continue;
      await platform.cli(['branches', 'restore', 'main', `before-${delayMs}`]);
      assert.equal(await platform.psql('SELECT count(*) FROM kept', main), String(++counted), `after ${delayMs} ms`);
    }
  });
});
