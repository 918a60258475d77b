/** Runs the commands of the guides to following and to moving in, verbatim. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { after, before, test } from 'node:test';
import { promisify } from 'node:util';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { REPOSITORY, shellBlocks } from '../../harness/shell-blocks.ts';
import { failure } from './followed-platform.ts';

let platform: TestPlatform;
let source: FollowedSource;

before(async () => {
  [platform, source] = await Promise.all([TestPlatform.start(), FollowedSource.create()]);
  await source.sql(`CREATE TABLE orders (id serial PRIMARY KEY, item text); CREATE TABLE log (line text);
    INSERT INTO orders (item) SELECT 'item ' || n FROM generate_series(1, 41) AS n`);
});
after(async () => {
  await platform?.destroy();
  await source?.[Symbol.asyncDispose]();
});

async function run(blocks: readonly string[]): Promise<string> {
  const env = { ...process.env, STRATA_DATA_DIR: platform.dataDir, SOURCE_URL: source.url() };
  const script = `exec 2>&1\n${blocks.join('')}`;
  const shell = promisify(execFile)('/bin/sh', ['-e', '-c', script], { cwd: REPOSITORY, env });
  return (await shell.catch((error: { stdout: string }) => assert.fail(error.stdout))).stdout;
}

test('the guide to following works as written: it branches a source, and leaves nothing behind in it', async () => {
  const output = await run(shellBlocks('docs/guides/follow.md'));
  assert.match(output, /logical method: possible.*follows app@127.*\b41\b.*is writable/s);
  assert.match(output, /no identity +public.log is read again/);
  assert.deepEqual(await source.replicationObjects(), []);
});

test('the guide to migrating loses no write, and its cutover waits while the source is written', async () => {
  const page = 'docs/guides/move-in.md';
  await run([...shellBlocks(page, 'Copy the database'), ...shellBlocks(page, 'Rehearse')]);
  const writer = await source.connect();
  await writer.query(`BEGIN; INSERT INTO orders (item) VALUES ('last'); INSERT INTO log VALUES ('last')`);
  await failure(platform.cli(['follow', 'cutover', '--yes', 'shop', '--timeout', '2']));
  await writer.query('COMMIT');
  await writer.end();
  const output = await run(shellBlocks(page, 'Cut over'));
  assert.match(output, /checksums of 2 tables match/);
  const sql = `INSERT INTO orders (item) VALUES ('new') RETURNING id > 42; SELECT count(*) FROM orders; TABLE log`;
  assert.equal(await platform.psql(sql, /^postgresql:.*$/m.exec(output)![0]), 't\n43\nlast');
  assert.match(await run(shellBlocks(page, 'After the cutover')), /no write was found.*no longer watches/s);
  assert.deepEqual(await source.replicationObjects(), []);
});

test('a source without a limit on WAL is followed or copied again only with consent, or after the fix', async () => {
  await using open = await FollowedSource.create();
  const asSuperuser = async (...statements: string[]) => {
    for (const sql of statements) await open.sql(sql, 'postgres');
  };
  const limitIs = (value: string) =>
    waitUntil(async () => (await open.sql('SHOW max_slot_wal_keep_size')) === value, `the limit is ${value}`);
  await asSuperuser(
    'DROP ROLE rds_superuser',
    'ALTER SYSTEM SET max_slot_wal_keep_size = -1',
    'SELECT pg_reload_conf()',
  );
  await limitIs('-1');
  const follow = (url: string) => ['follow', '--yes', '--from', url, '--name', 'open', '--method', 'physical'];
  const rejection = /can fill its disk.*repeat the command with --accept-unlimited-wal/s;
  const output = await failure(platform.cli(follow(open.url())));
  assert.match(output, rejection);
  const both = source.url().replace('/shop', `,127.0.0.1:${open.port}/shop`);
  assert.match(await failure(platform.cli(follow(both))), new RegExp(`unlimited on 127.0.0.1:${open.port}: `));
  assert.doesNotMatch((await platform.cli(['projects', 'list'])).stdout, /\bopen\b/);
  assert.deepEqual(await open.replicationObjects(), []);

  await platform.cli([...follow(open.url()), '--accept-unlimited-wal']);
  const slots = await open.replicationObjects();
  await platform.cli(['follow', 'update', 'open', '--from', open.url()]);
  const moved = open.url().replace('/shop', `,127.0.0.1:${source.port}/shop`);
  assert.match(await failure(platform.cli(['follow', 'update', 'open', '--from', moved])), rejection);
  assert.match(await failure(platform.cli(['follow', 'copy', 'open'])), rejection);
  assert.deepEqual(await open.replicationObjects(), slots);
  await asSuperuser(.../"(ALTER SYSTEM .*?)", and "(.*?)"/.exec(output)!.slice(1));
  await limitIs('20GB');
  await platform.cli(['follow', 'copy', 'open', '--no-wait']);
});

test('the check before following detects that the source address is a connection pooler', async () => {
  const pooled = (await platform.cli(['connection-string', '--project', 'first', '--pooled'])).stdout.trim();
  const output = await failure(platform.cli(['follow', '--from', pooled, '--check', '--method', 'logical']));
  assert.match(output, /connection pooler/);
});
