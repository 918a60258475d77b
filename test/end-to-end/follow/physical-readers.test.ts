/** Uses the features that read a physically followed branch without a compute of its own. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { slow } from '../../extent.ts';
import { FollowedSource, SOURCE_PASSWORD } from '../../harness/follow/followed-source.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { onOneMachine, PhysicalFollow } from './physical-follow.ts';

const RULES = 'databases: {shop: {tables: {users: {id: keep, secret: null}, audit: empty}}}';
const USERS = `SELECT string_agg(id || ' ' || coalesce(secret, '-'), ',' ORDER BY id) FROM users`;

let platform: TestPlatform;
let source: FollowedSource;
let follow: PhysicalFollow;
let earlier: string;

const cli = async (...args: string[]) => (await platform.cli([...args, '--project', 'prod'])).stdout.trim();
const uriOf = (...args: string[]) => cli('connection-string', ...args, '--database', 'shop');

before(async () => {
  [platform, source] = await Promise.all([TestPlatform.start(), FollowedSource.create()]);
  await source.sql(`CREATE TABLE users (id int PRIMARY KEY, secret text); INSERT INTO users VALUES (1, 'a')`);
  await source.sql('CREATE TABLE audit (n int)', 'postgres');
  follow = await PhysicalFollow.start(onOneMachine(platform), source.url(), 'prod', true);
  await follow.catchUp(source);
  earlier = await source.sql('SELECT pg_current_wal_lsn()');
  await source.sql(`INSERT INTO users VALUES (2, 'b')`);
  await follow.catchUp(source);
});
after(() => Promise.all([platform.destroy(), source[Symbol.asyncDispose]()]));

test('a time travel connection reads an earlier state of a physically followed branch', async () => {
  assert.equal(await platform.psql(USERS, await uriOf('prod', '--at', earlier)), '1 a');
});

test("a child that is restored to the followed branch's past still lacks production's passwords", async () => {
  const child = await follow.child({ name: 'dev' });
  await cli('branches', 'restore', 'dev', 'prod', '--at', earlier);
  assert.equal(await platform.psql(USERS, child.uri), '1 a');
  const asApp = child.uri.replace(/\/\/[^@]+@/, `//app:${encodeURIComponent(SOURCE_PASSWORD)}@`);
  await assert.rejects(platform.connect(asApp), /password authentication failed/);
});

test('a masked branch is copied and refreshed from the followed branch', slow(), async () => {
  const rules = join(platform.dataDir, 'masks.yaml');
  writeFileSync(rules, RULES);
  await cli('branches', 'create', 'safe', '--parent', 'prod', '--masked', rules);
  // Restart the source to change its next OID. The OIDs of the roles that adoption creates must not depend on it, or
  // the refresh would need a full copy.
  await source.postgres.stop();
  await source.start();
  await source.sql(`INSERT INTO users VALUES (3, 'c')`);
  await follow.catchUp(source);
  assert.doesNotMatch(await cli('branches', 'refresh', 'safe'), /full copy/);
  assert.equal(await platform.psql(USERS, await uriOf('safe')), '1 -,2 -,3 -');
});

test("scrub finds the followed branch's pages equal to a replay of its WAL", async () => {
  await assert.doesNotReject(platform.cli(['scrub']));
});
