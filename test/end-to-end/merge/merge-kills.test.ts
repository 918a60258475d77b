/** Tests a merge that spans several databases, by killing the platform at each of its steps. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { test } from 'node:test';
import type { Client } from 'pg';
import { isSlowRun, scaled } from '../../extent.ts';
import { count, DATABASES, startTwoDatabases, until } from './two-databases.ts';
import { amcheck } from '../../harness/vanilla.ts';

const { platform, branches } = await startTwoDatabases();

/** One point at which to kill the platform. `reached` resolves when the merge is at that point. */
interface Kill {
  readonly when: string;
  readonly reached: (target: Target) => Promise<void>;
  /**
   * True if the merge must be committed after the kill, and false if it must be rolled back. If absent, either outcome
   * is allowed.
   */
  readonly isMerged?: boolean;
  /** Makes the platform hang when it inserts, or deletes, the merge's row in the metadata table `started_merges`. */
  readonly stallsAt?: 'INSERT' | 'DELETE';
}

interface Target {
  readonly admin: Client;
  readonly billing: Client;
  /** A second connection to the platform's metadata database. */
  readonly state: DatabaseSync;
}

const isStarted = ({ state }: Target) => until(() => state.prepare('SELECT 1 FROM started_merges').all().length > 0);
/** Resolves when the first database is merged, and the second waits for a row lock. */
const isWaiting = async ({ admin, billing }: Target): Promise<void> => {
  await billing.query('BEGIN; UPDATE items SET id = id');
  await until(async () => (await count(admin, "SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock'")) > 0);
};
const isInFirst = ({ admin }: Target, step: string) =>
  until(async () => (await count(admin, `SELECT FROM log WHERE line = '${step}'`)) > 0);

const FOR_EVER = 'SELECT count(*) FROM (WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT i FROM n)';

const KILLS: readonly Kill[] = [
  {
    when: 'its sides start',
    isMerged: false,
    reached: async ({ state }) => {
      const sides = state.prepare("SELECT max(created_at) AS newest FROM branches WHERE kind = 'temporary'");
      const { newest } = sides.get()!;
      await until(() => sides.get()!['newest'] !== newest);
    },
  },
  {
    when: 'rows are merged',
    isMerged: false,
    reached: isWaiting,
  },
  {
    when: 'one database is prepared',
    isMerged: false,
    stallsAt: 'INSERT',
    reached: ({ admin }) => until(async () => (await count(admin, 'SELECT FROM pg_prepared_xacts')) > 0),
  },
  { when: 'it is decided', reached: isStarted },
  {
    when: 'one database is committed',
    isMerged: true,
    reached: async (target) => {
      await isStarted(target);
      await isInFirst(target, 'one database is committed');
    },
  },
  {
    when: 'all are committed',
    isMerged: true,
    stallsAt: 'DELETE',
    reached: ({ billing }) =>
      until(async () => (await count(billing, "SELECT FROM log WHERE line = 'all are committed'")) > 0),
  },
];

test('a merge killed at any step is atomic, leaves nothing behind, and can be undone or redone', scaled(), async () => {
  const [endpoint] = await platform.cliJson<{ id: string; project_id: string; branch_id: string }[]>([
    ...['endpoints', 'list'],
  ]);
  const roles = `/projects/${endpoint!.project_id}/branches/${endpoint!.branch_id}/roles`;
  const leftRoles = "SELECT FROM pg_roles WHERE rolname LIKE 'strata_merge%'";
  const onBoth = async <T>(work: (client: Client) => Promise<T>): Promise<T[]> => {
    const done: T[] = [];
    await platform.psql('SELECT 1'); // Wakes the compute.
    for (const database of DATABASES) {
      const client = await platform.connectAdmin(endpoint!.id, database);
      done.push(await work(client));
      await client.end();
    }
    return done;
  };
  await onBoth((client) => client.query('CREATE TABLE log (line text); CREATE EXTENSION amcheck'));
  // Delay commits in `billing` before their flush, so that the platform can be killed in that window.
  await onBoth((client) =>
    client.query('ALTER DATABASE billing SET commit_delay = 100000; ALTER DATABASE billing SET commit_siblings = 0'),
  );
  await branches.create('killed');
  // In the default suite, save time by killing the platform only at the steps around the merge's decision to commit.
  for (const { when, reached, isMerged, stallsAt } of isSlowRun ? KILLS : KILLS.slice(2, 5)) {
    for (const database of DATABASES) {
      await branches.run(
        'killed',
        `INSERT INTO log VALUES ('${when}'); UPDATE items SET name = '${when}' WHERE id = 1`,
        database,
      );
    }
    await platform.psql('SELECT 1');
    const [admin, billing] = await Promise.all(DATABASES.map((name) => platform.connectAdmin(endpoint!.id, name)));
    const state = new DatabaseSync(join(platform.dataDir, 'state.db'), { timeout: 10_000 });
    if (stallsAt !== undefined)
      state.exec(`CREATE TRIGGER stall BEFORE ${stallsAt} ON started_merges BEGIN ${FOR_EVER}; END`);
    const merging = branches.merge('killed');
    // Also stop waiting when the merge ends, because polling may miss a very short step.
    await Promise.race([reached({ admin: admin!, billing: billing!, state }), merging]);
    await platform.killEverything();
    state.exec('DROP TRIGGER IF EXISTS stall');
    state.close();
    await merging.catch(() => {});
    await platform.start();
    const seen = `SELECT FROM log JOIN items ON name = line WHERE line = '${when}'`;
    const found = await onBoth((client) => count(client, seen));
    assert.deepEqual(
      found,
      isMerged === undefined ? [found[0], found[0]] : DATABASES.map(() => (isMerged ? 1 : 0)),
      when,
    );
    assert.deepEqual(await onBoth((client) => count(client, 'SELECT FROM pg_prepared_xacts')), [0, 0], when);
    if (isSlowRun) assert.deepEqual(await onBoth(amcheck), [[], []], when);
    // The temporary Postgres roles of the killed merge may remain until the next merge drops them. They must be unable
    // to log in, and the API must not list them.
    assert.deepEqual(await onBoth((client) => count(client, `${leftRoles} AND rolcanlogin`)), [0, 0], when);
    const shown = (await platform.api('GET', roles)).body as { roles: { name: string }[] };
    assert.deepEqual(
      shown.roles.map(({ name }) => name),
      ['stratadb_owner'],
      when,
    );
    if (found[0] === 1) {
      await branches.merge('killed', { undo: true });
      assert.deepEqual(await onBoth((client) => count(client, `SELECT FROM log WHERE line = '${when}'`)), [0, 0], when);
    }
    await branches.merge('killed');
    assert.deepEqual(await onBoth((client) => count(client, leftRoles)), [0, 0], when);
    assert.deepEqual(await onBoth((client) => count(client, seen)), [1, 1], when);
  }
  assert.deepEqual(await onBoth(amcheck), [[], []]);
  const { stdout } = await platform.cli(['doctor']);
  assert.match(stdout, /no problems found/);
});
