/**
 * Tests `strata backup` while clients write: its contents, starting a second platform from it, and that any
 * interruption leaves a complete backup.
 */
import assert from 'node:assert/strict';
import { cpSync, existsSync, mkdtempSync, readdirSync, rmSync, statSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { isSlowRun, scaled, slow } from '../../extent.ts';
import { MergedBranches } from '../merge/merged-branches.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { stagedByGit } from '../../clients/git.ts';
import { noGit } from '../../clients/programs.ts';

interface Backup {
  readonly id: string;
  readonly state: 'running' | 'finished' | 'failed';
  readonly error?: string;
  readonly done_bytes: number;
  readonly size_bytes: number;
  readonly branch_count: number;
}

const CLIENTS = 4;
const ACCOUNTS = 100;
const ROWS = 50_000;
const TRANSFER = `
  WITH paid AS (UPDATE accounts SET balance = balance - 1 WHERE id = $1), got AS (UPDATE accounts
    SET balance = balance + 1 WHERE id = $2)
  INSERT INTO ledger VALUES ($3, $4, repeat('x', 500))`;

/** Clients that transfer money between accounts, each counting its acknowledged commits. */
class Writers {
  readonly acknowledged: number[] = new Array<number>(CLIENTS).fill(0);
  readonly #running: Promise<void>[];
  #isOver = false;

  constructor(platform: TestPlatform) {
    this.#running = this.acknowledged.map((_, client) => this.#write(platform, client));
  }

  async #write(platform: TestPlatform, client: number): Promise<void> {
    const session = await platform.connect();
    try {
      const { rows } = await session.query<{ n: number }>(
        'SELECT coalesce(max(n), 0) AS n FROM ledger WHERE client = $1',
        [client],
      );
      for (let n = rows[0]!.n + 1; !this.#isOver; n++) {
        const [from, to] = [n % ACCOUNTS, (n * 7 + client + 1) % ACCOUNTS];
        // Always lock accounts in ascending order, to avoid deadlocks.
        if (from < to) await session.query(TRANSFER, [from, to, client, n]);
        this.acknowledged[client] = n;
      }
    } finally {
      await session.end();
    }
  }

  async stop(): Promise<void> {
    this.#isOver = true;
    await Promise.all(this.#running);
  }
}

let platform: TestPlatform;
let folder: string;
const others: TestPlatform[] = [];

before(async () => {
  folder = mkdtempSync(join(tmpdir(), 'strata-test-backup-'));
  platform = await TestPlatform.start();
  await platform.psql(`
    CREATE TABLE accounts AS SELECT i AS id, 1000 AS balance FROM generate_series(0, ${ACCOUNTS - 1}) AS i;
    CREATE TABLE ledger (client int, n int, note text, PRIMARY KEY (client, n));
    CREATE TABLE filling AS SELECT i AS id, md5(i::text) AS note FROM generate_series(1, ${ROWS}) AS i`);
});

after(async () => {
  for (const each of [...others, platform]) await each.destroy();
  rmSync(folder, { recursive: true, force: true });
});

/** Starts a platform on a copy of the backup, so that the backup stays unchanged. */
async function startCopy(backup: string): Promise<TestPlatform> {
  const dataDir = mkdtempSync(join(tmpdir(), 'strata-test-'));
  cpSync(backup, dataDir, { recursive: true });
  const copy = await TestPlatform.start({ dataDir });
  others.push(copy);
  return copy;
}

async function begin(of: TestPlatform, directory: string): Promise<Backup> {
  const { status, body } = await of.api('POST', '/backups', { backup: { directory, encrypt: false } });
  if (status !== 202) throw new Error((body as { message: string }).message);
  return (body as { backup: Backup }).backup;
}

async function makeBackup(of: TestPlatform, directory: string): Promise<Backup> {
  let backup = await begin(of, directory);
  const hasEnded = async (): Promise<boolean> => {
    ({ backup } = (await of.api('GET', `/backups/${backup.id}`)).body as { backup: Backup });
    return backup.state !== 'running';
  };
  await waitUntil(hasEnded, 'the backup is made', 120_000);
  assert.equal(backup.state, 'finished', backup.error);
  return backup;
}

function uri(of: TestPlatform, branch: string): Promise<string> {
  return of.cli(['connection-string', branch]).then(({ stdout }) => stdout.trim());
}

/** Asserts that every transfer is atomic, and that all previously acknowledged ones are present. */
async function assertWhole(of: TestPlatform, acknowledged: readonly number[]): Promise<void> {
  assert.equal(await of.psql('SELECT sum(balance) FROM accounts'), String(1000 * ACCOUNTS));
  for (const [client, n] of acknowledged.entries()) {
    const have = await of.psql(`SELECT count(*) FROM ledger WHERE client = ${client} AND n <= ${n}`);
    const all = Array.from({ length: n }, (_, at) => at + 1).filter(
      (k) => k % ACCOUNTS < (k * 7 + client + 1) % ACCOUNTS,
    );
    assert.equal(Number(have), all.length, `client ${client} has what was acknowledged up to ${n}`);
  }
}

test('a backup under writes is complete and incremental, and starts a second platform', async () => {
  const directory = join(folder, 'backup');
  await platform.cli(['branches', 'create', '--name', 'dev']);
  await platform.psql("CREATE TABLE notes AS SELECT 'of dev' AS note", await uri(platform, 'dev'));
  const [{ id: project }] = await platform.cliJson<[{ id: string }]>(['projects', 'list']);
  await platform.cli(['projects', 'update', project, '--enable-logical-replication']);
  await waitUntil(async () => (await platform.psql('SHOW wal_level')) === 'logical', 'the endpoint has restarted');
  await platform.psql("SELECT pg_create_logical_replication_slot('news', 'pgoutput')");
  const { key } = (await platform.api('POST', '/api_keys', { key_name: 'deploy' })).body as { key: string };
  const moment = await platform.psql('SELECT now()');
  await platform.psql("ALTER TABLE filling ADD COLUMN later text; COMMENT ON TABLE filling IS 'later'");
  const writers = new Writers(platform);
  await waitUntil(() => writers.acknowledged.every((n) => n > 20), 'all clients write');

  const first = await platform.cliJson<Backup>(['backup', '--no-encrypt', directory]);
  assert.equal(first.branch_count, 2);
  assert(first.done_bytes >= first.size_bytes && first.size_bytes > 1_000_000);
  const acknowledged = [...writers.acknowledged];
  const second = await makeBackup(platform, directory);
  assert(second.done_bytes < second.size_bytes, `${second.done_bytes} of ${second.size_bytes} bytes were new`);
  for (const name of ['state.db', 'secrets.json', 'password-key', 'api-key', 'tls/key.pem', 'backup.json']) {
    assert.equal(statSync(join(directory, name)).mode & 0o077, 0, name);
  }
  if (!noGit) assert.deepEqual(stagedByGit(directory), []);

  const copy = await startCopy(directory);
  assert(!/lost/.test(copy.output), copy.output);
  await assertWhole(copy, acknowledged);
  assert.equal(await copy.psql('SELECT note FROM notes', await uri(copy, 'dev')), 'of dev');
  const authorization = `Bearer ${key}`;
  const response = await fetch(`http://127.0.0.1:${copy.httpPort}/api/v2/projects`, { headers: { authorization } });
  assert.equal(response.status, 200);
  await copy.cli(['branches', 'create', '--name', 'then', '--at', moment]);
  assert.equal(await copy.psql('SELECT count(*) FROM filling', await uri(copy, 'then')), String(ROWS));
  assert.equal(await copy.psql("SELECT obj_description('filling'::regclass)", await uri(copy, 'then')), '');

  // A backup has no WAL, so the platform started from it must report the replication slot as lost.
  const slotStatus = "SELECT wal_status FROM pg_replication_slots WHERE slot_name = 'news'";
  assert.equal(await copy.psql(slotStatus), 'lost');
  const changes =
    "SELECT pg_logical_slot_get_binary_changes('news', NULL, NULL, 'proto_version', '1', 'publication_names', 'p')";
  await assert.rejects(copy.psql(changes), { code: '55000', message: /replication slot "news"/ });

  // The original platform and the one started from its backup continue independently, also across a crash.
  await copy.psql("INSERT INTO ledger VALUES (99, 1, 'of the copy')");
  await copy.killEverything();
  await copy.start();
  assert.equal(await copy.psql('SELECT note FROM ledger WHERE client = 99'), 'of the copy');
  assert.deepEqual([await copy.psql(slotStatus), await platform.psql(slotStatus)], ['lost', 'reserved']);
  await writers.stop();
  assert.equal(await platform.psql('SELECT count(*) FROM ledger WHERE client = 99'), '0');
  await assertWhole(platform, writers.acknowledged);
  await copy.cli(['scrub']); // Scrub fails if anything is corrupt or missing.

  const refused = (of: TestPlatform, to: string, message: RegExp): Promise<void> =>
    assert.rejects(begin(of, to), message, to);
  await refused(copy, directory, /backup of another platform/);
  await refused(platform, copy.dataDir, /data directory of a platform/);
  await refused(platform, platform.dataDir, /choose a separate directory/);
  await refused(platform, join(platform.dataDir, 'backup'), /choose a separate directory/);
  await refused(platform, tmpdir(), /choose a separate directory/);
  assert(existsSync(join(directory, 'backup.json')));
});

test('backups stay complete while branches come and go, or if the platform is killed', scaled(), async () => {
  const directory = join(folder, 'busy');
  let isOver = false;
  const churn = (async () => {
    for (let n = 0; !isOver; n++) {
      await platform.cli(['branches', 'create', '--name', `come-${n}`]);
      if (n % 2 === 0) await platform.psql('DELETE FROM filling WHERE id % 2 = 0', await uri(platform, `come-${n}`));
      if (n > 1) await platform.cli(['branches', 'delete', '--yes', `come-${n - 2}`]);
      await platform.psql(`UPDATE filling SET note = '${n}' WHERE id % 5 = 0`);
    }
  })();
  for (let count = 0; count < (isSlowRun ? 4 : 2); count++) await makeBackup(platform, directory);
  isOver = true;
  await churn;

  await platform.psql('CREATE TABLE more AS SELECT * FROM filling');
  await begin(platform, directory);
  await waitUntil(() => readdirSync(directory).includes('next.partial'), 'it has begun');
  await platform.killEverything();

  const older = await startCopy(directory);
  const branches = await older.cliJson<{ name: string }[]>(['branches', 'list']);
  assert(branches.length >= 2);
  for (const { name } of branches) {
    const count = Number(await older.psql('SELECT count(*) FROM filling', await uri(older, name)));
    assert([ROWS, ROWS / 2].includes(count), `${name} has ${count} rows`);
  }
  // The table `more` may or may not be in the backup, because the interrupted backup may have completed before the
  // kill.
  const hasMore = (await older.psql("SELECT to_regclass('more') IS NOT NULL")) === 't';
  if (hasMore) assert.equal(await older.psql('SELECT count(*) FROM more'), String(ROWS));
  await older.stop();
  await platform.start();
  await makeBackup(platform, directory);
  const newer = await startCopy(directory);
  assert.equal(await newer.psql('SELECT count(*) FROM more'), String(ROWS));
});

test("if a backup's metadata records a merge, the backup also has the merged rows", slow(), async () => {
  const directory = join(folder, 'merging');
  await platform.cli(['branches', 'create', 'merged']);
  await platform.psql('INSERT INTO accounts VALUES (-1, 0)', await uri(platform, 'merged'));
  // Make the merge finish during the backup. A lock holds the merge back, and a large table makes the backup slow.
  await platform.psql('CREATE TABLE much AS SELECT md5(i::text) FROM generate_series(1, 3000000) AS i');
  await makeBackup(platform, join(folder, 'flushed'));
  const holder = await platform.connect();
  await holder.query('BEGIN; LOCK accounts IN SHARE MODE');
  const merged = (await MergedBranches.of(platform)).merge('merged');
  await waitUntil(
    async () => (await holder.query('SELECT FROM pg_locks WHERE NOT granted')).rowCount === 1,
    'it waits',
  );
  const made = makeBackup(platform, directory);
  const names = () => (existsSync(directory) ? readdirSync(directory, { recursive: true, encoding: 'utf8' }) : []);
  await waitUntil(() => names().some((name) => /__[0-9A-F]{16}/.test(name)), 'it copies layers');
  await Promise.all([holder.end(), merged, made]);
  const copy = await startCopy(directory);
  await copy.cli(['branches', 'merge', 'merged']);
  assert.equal(await copy.psql('SELECT count(*) FROM accounts WHERE id = -1'), '1');
});
