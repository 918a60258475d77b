/**
 * Adds, replaces and removes the safekeepers of a running platform while clients write. No client may see an error, and
 * no commit may be lost.
 */
import assert from 'node:assert/strict';
import { existsSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { kill, TestPlatform, waitUntil } from '../../harness/platform.ts';

interface Listing {
  readonly version: number;
  readonly safekeepers: readonly {
    readonly id: number;
    readonly state: string;
    readonly role: string;
    readonly behind_count: number;
  }[];
  readonly change?: { readonly members: readonly number[] };
}

describe('safekeepers can be added and replaced without losing a commit', () => {
  let platform: TestPlatform;
  let committed = 0;

  before(async () => {
    platform = await TestPlatform.start({ args: ['--safekeepers', '1'] });
    await platform.fillPgbench(1);
    await platform.cli(['branches', 'create', '--name', 'asleep']);
  });
  after(async () => {
    await platform.destroy();
  });

  async function list(): Promise<Listing> {
    return platform.cliJson<Listing>(['safekeepers']);
  }

  async function ids(): Promise<number[]> {
    return (await list()).safekeepers.map(({ id }) => id);
  }

  /** Runs `change` under pgbench load. Asserts that the load sees no error and that all its commits are present. */
  async function underLoad(change: () => Promise<void>): Promise<void> {
    await platform.psql('SELECT 1'); // Wakes the endpoint.
    const done = new AbortController();
    const load = platform.pgbench({ clients: 4, signal: done.signal });
    load.catch(() => {}); // The load is awaited below.
    const [postmaster] = platform.postmasters();
    const committing = async (): Promise<void> => {
      const count = async () => Number(await platform.psql('SELECT count(*) FROM pgbench_history'));
      const goal = (await count()) + 50;
      await waitUntil(async () => (await count()) >= goal, 'the clients commit');
    };
    try {
      await committing();
      await change();
      await committing();
    } finally {
      done.abort();
    }
    const { processed, failed } = await load;
    committed += processed;
    assert.equal(failed, 0);
    assert.deepEqual(platform.postmasters()[0], postmaster, 'it is the same Postgres as before');
    await assertWhole();
  }

  async function assertWhole(): Promise<void> {
    const line = await platform.psql('SELECT count(*), sum(delta) FROM pgbench_history');
    const [count, sum] = line.split('|').map(Number);
    assert.equal(count, committed);
    assert.equal(Number(await platform.psql('SELECT sum(abalance) FROM pgbench_accounts')), sum);
  }

  test('--safekeepers 3 grows the quorum to three while clients write', async () => {
    await platform.stop();
    await platform.start(['--safekeepers', '3']);
    await underLoad(async () => {
      await waitUntil(() => platform.output.includes('the safekeepers are 1, 2, 3 now'), 'it has grown', 30_000);
    });
    assert.match(platform.output, /changing from 1 to 3 safekeepers/);
    assert.deepEqual(await ids(), [1, 2, 3]);
  });

  test('commits continue when the first of three safekeepers loses its disk', async () => {
    await underLoad(async () => {
      rmSync(join(platform.dataDir, 'safekeeper-1'), { recursive: true, force: true, maxRetries: 20 });
      platform.killService('safekeeper 1');
    });
    await waitUntil(
      async () => (await list()).safekeepers.every((each) => each.state === 'up' && each.behind_count === 0),
      'it is up again, and has everything',
      20_000,
    );
  });

  test('a safekeeper whose disk is wiped while it runs is refilled automatically', async () => {
    const pid = (): number | undefined =>
      platform.descendants().find(({ command }) => command.endsWith('safekeeper 2'))?.pid;
    const before = pid();
    await underLoad(async () => {
      rmSync(join(platform.dataDir, 'safekeeper-2'), { recursive: true, force: true, maxRetries: 20 });
      await waitUntil(() => pid() !== undefined && pid() !== before, 'it begins anew', 30_000);
    });
    await waitUntil(
      async () => (await list()).safekeepers.every((each) => each.state === 'up' && each.behind_count === 0),
      'it has everything again',
      30_000,
    );
    const { wal } = await platform.cliJson<{ wal: { state: string }[] }>(['status']);
    assert.deepEqual(new Set(wal.map(({ state }) => state)), new Set(['ok']));
  });

  test('a safekeeper is replaced while clients write', async () => {
    await underLoad(async () => {
      const { stderr } = await platform.cli(['safekeepers', 'replace', '2']);
      assert.match(stderr, /changing to 1, 3, 4/);
    });
    const { safekeepers, change } = await list();
    assert.deepEqual(
      safekeepers.map(({ id, role }) => [id, role]),
      [
        [1, 'member'],
        [3, 'member'],
        [4, 'member'],
      ],
    );
    assert.equal(change, undefined);
    assert(!existsSync(join(platform.dataDir, 'safekeeper-2')), 'what it kept is gone');
    assert(!platform.descendants().some(({ command }) => command.endsWith('safekeeper 2')));
  });

  test('a membership change resumes after all processes were killed', async () => {
    const load = platform.pgbench({ clients: 4, seconds: 30 }).catch(() => undefined);
    const removal = platform.cli(['safekeepers', 'remove', '1', '3']).catch(() => undefined);
    await waitUntil(async () => (await list()).change !== undefined || (await ids()).length === 1, 'it has begun');
    await platform.killEverything();
    await Promise.all([load, removal]);
    await platform.start([]);
    await waitUntil(async () => (await list()).change === undefined, 'it is done', 30_000);
    assert.deepEqual(await ids(), [4]);
    committed = Number(await platform.psql('SELECT count(*) FROM pgbench_history'));
    await assertWhole();
    await platform.psql('INSERT INTO pgbench_history (delta) VALUES (0)');
    committed++;
  });

  test('an invalid membership change is rejected with the reason', async () => {
    const failure = async (...args: string[]): Promise<string> => {
      const error = (await platform.cli(['safekeepers', ...args]).catch((thrown: unknown) => thrown)) as {
        stderr: string;
      };
      return error.stderr;
    };
    assert.match(await failure('remove', '9'), /there is no safekeeper 9 \(safekeepers: 4\)/);
    assert.match(await failure('add', '--count', '1'), /cannot run 2 safekeepers: choose 1, 3, 5 or 7/);
    assert.match(await failure('remove', '4'), /cannot run 0 safekeepers/);
    assert.match(await failure('replace', 'x'), /"x" is not a safekeeper ID/);
    assert.match(await failure('cancel'), /no safekeeper membership change is in progress/);
  });

  test('a suspended branch keeps its data when the only safekeeper is replaced', async () => {
    await platform.cli(['safekeepers', 'replace', '4']);
    assert.deepEqual(await ids(), [5]);
    const { stdout } = await platform.cli(['connection-string', 'asleep']);
    assert.equal(await platform.psql('SELECT count(*) FROM pgbench_accounts', stdout.trim()), '100000');
    await assertWhole();
  });

  test('the only safekeeper is replaced while it reads the WAL of a busy compute', async () => {
    for (const { id } of await platform.cliJson<{ id: string }[]>(['endpoints', 'list']))
      await platform.cli(['endpoints', 'suspend', id]);
    assert.equal(await platform.psql('SHOW fsync'), 'on');
    await underLoad(async () => void (await platform.cli(['safekeepers', 'replace', '5'])));
    // The next compute has only what the new safekeeper has stored.
    kill(platform.postmasters()[0]!.pid);
    await waitUntil(() => platform.psql('SELECT 1').then(Boolean, () => false), 'the endpoint has restarted');
    await assertWhole();
  });
});
