/** Runs the commands of the README and of the masking guide verbatim, against an outside Postgres. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { mkdtempSync, rmSync, symlinkSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { promisify } from 'node:util';
import { slow } from '../../extent.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { REPOSITORY, shellBlocks } from '../../harness/shell-blocks.ts';
import { ALL_USERS, JOINED, MARKER, newUser, SHOP } from './masked-shop.ts';

const GUIDE = 'docs/guides/masking.md';

async function start(context: TestContext) {
  const [source, platform] = await Promise.all([FollowedSource.create(), TestPlatform.start()]);
  const cwd = mkdtempSync(join(tmpdir(), 'strata-masks-'));
  context.after(async () => {
    await platform.destroy();
    await source[Symbol.asyncDispose]();
    rmSync(cwd, { recursive: true });
  });
  symlinkSync(join(REPOSITORY, 'bin'), join(cwd, 'bin'));
  await source.sql(SHOP);
  const env = { ...process.env, STRATA_DATA_DIR: platform.dataDir, PRODUCTION_URL: source.url() };
  const run = async (...blocks: string[]) =>
    (await promisify(execFile)('/bin/sh', ['-e', '-c', blocks.join('\n')], { cwd, env })).stdout.trim();
  const urlOf = (branch: string) => run(`bin/strata connection-string ${branch}`);
  return { source, platform, run, urlOf };
}

test("the README's commands give a developer a masked branch of an outside database", slow(), async (context) => {
  const { platform, run, urlOf } = await start(context);
  await run(...shellBlocks('README.md', 'Production data without the personal data'));
  const ada = await urlOf('ada');
  assert.equal(await platform.psql(`INSERT INTO users (email) VALUES ('ada@shop.test'); ${JOINED}`, ada), '20');
  assert(!(await platform.psql(ALL_USERS, ada)).includes(MARKER));

  await run('bin/strata branches create real --parent prod');
  for (const name of ['ada', 'real']) {
    await platform.psql('CREATE TABLE coupons (id int)', await urlOf(name));
    assert.match(await run(`bin/strata merge-requests preview ${name}`), /CREATE TABLE .*coupons/);
  }
});

test("the guide's commands carry new rows and a new column from production to a developer", async (context) => {
  const { source, platform, run, urlOf } = await start(context);
  const first = [
    'Get production into Strata',
    'Write the rules',
    'Create the masked branch',
    'Give each developer a branch',
  ];
  await run(...first.flatMap((heading) => shellBlocks(GUIDE, heading)));
  const [refresh, extend] = shellBlocks(GUIDE, 'Refresh');
  const [prod, ada] = [await urlOf('prod'), await urlOf('ada-dev')];
  const change = async (sql: string, expected: string) => {
    await source.sql(sql);
    await waitUntil(async () => (await platform.psql(JOINED, prod).catch(String)) === expected, 'prod has the change');
  };

  await change(newUser(21), '21');
  await run(refresh!);
  assert.equal(await platform.psql(JOINED, ada), '21');

  await change(`ALTER TABLE users ADD ssn text; UPDATE users SET ssn = '${MARKER}'; ${newUser(22)}`, '22');
  await assert.rejects(run(refresh!), /ssn/);
  await run(extend!, 'bin/strata branches reset ada-dev');
  assert.equal(await platform.psql('SELECT count(*), count(ssn) FROM users', ada), '22|21');
  assert(!(await platform.psql(ALL_USERS, ada)).includes(MARKER));

  await platform.psql(
    `CREATE SCHEMA billing; CREATE TABLE billing.bills (id serial PRIMARY KEY); GRANT SELECT ON billing.bills TO PUBLIC;
    CREATE FUNCTION one() RETURNS int RETURN 1; ALTER TABLE orders ADD CHECK (id > 0); DELETE FROM orders`,
    ada,
  );
  const [request] = shellBlocks(GUIDE, 'Send a schema change to production');
  const { stderr } = await run(request!).then(assert.fail, (error: { stderr: string }) => error);
  assert.match(stderr, /apply the migration to the outside Postgres server/);
  assert.doesNotMatch(stderr, /prod|unfollow|_owner/);
  await platform.psql('ALTER TABLE orders ALTER total TYPE bigint USING total * 100', ada);
  await assert.rejects(run('bin/strata merge-requests create ada-dev --title Cents'), (error: { stderr: string }) => {
    assert.match(error.stderr, /^-- \w+ unproven public.orders.total .*--script/m);
    return !error.stderr.includes('ALTER TABLE');
  });
  await change(`${stderr.slice(stderr.indexOf('\n-- '))}; ${newUser(23)}`, '23');
  await assert.rejects(run(refresh!), /billing\.bills\.id .* has no rule.*\n.*coupons\.code .* has no rule/);
});
