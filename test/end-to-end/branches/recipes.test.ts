/** Runs the recipes of the guides verbatim: restoring one table, and CI on a shared platform. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { rootCertificates } from 'node:tls';
import { promisify } from 'node:util';
import { provideClient } from '../client/laptop.ts';
import { executable } from '../../harness/cli.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { REPOSITORY, shellBlocks } from '../../harness/shell-blocks.ts';
import { lastCommitOf } from '../merge/mistakes.ts';

const directory = mkdtempSync(join(tmpdir(), 'strata-recipes-'));
let platform: TestPlatform;

before(async () => {
  mkdirSync(join(directory, 'node_modules/.bin'), { recursive: true });
  symlinkSync(executable, join(directory, 'node_modules/.bin/strata'));
  symlinkSync(join(REPOSITORY, 'bin'), join(directory, 'bin'));
  await provideClient();
  platform = await TestPlatform.start();
});
after(async () => {
  await platform?.destroy();
  rmSync(directory, { recursive: true });
});

async function run(script: string, variables: Readonly<Record<string, string>>): Promise<string> {
  const env = { ...process.env, npm_config_offline: 'true', ...variables };
  return (await promisify(execFile)('/bin/sh', ['-e', '-c', script], { cwd: directory, env })).stdout;
}

test('following the guide restores one dropped table, and keeps other later changes', async () => {
  await platform.psql(`
    CREATE TABLE customers (id int PRIMARY KEY);
    CREATE TABLE orders (
      id serial PRIMARY KEY, customer int REFERENCES customers, follows int REFERENCES orders,
      total int CHECK (total > 0)
    );
    CREATE INDEX ON orders (total);
    CREATE TABLE items (order_id int REFERENCES orders ON DELETE CASCADE);
    GRANT SELECT ON orders TO PUBLIC;
    INSERT INTO customers VALUES (1);
    INSERT INTO orders (customer, total) VALUES (1, 10), (1, 20);
    INSERT INTO items VALUES (2)`);
  const describe = `
    SELECT pg_get_constraintdef(oid) FROM pg_constraint WHERE connamespace = 'public'::regnamespace
    UNION ALL SELECT indexdef FROM pg_indexes WHERE schemaname = 'public'
    UNION ALL SELECT relacl::text FROM pg_class WHERE relname = 'orders'
    UNION ALL SELECT orders::text FROM orders ORDER BY 1`;
  const original = await platform.psql(describe);
  await platform.psql('DROP TABLE orders CASCADE');
  await platform.psql('INSERT INTO customers VALUES (2)');
  const id = await lastCommitOf(platform, 'orders');

  const recipe = shellBlocks('docs/guides/point-in-time-restore.md', 'Restore one dropped table').join('\n');
  await run(recipe.replaceAll('3f9a1c-16b3748', id), { STRATA_DATA_DIR: platform.dataDir });
  assert.equal(await platform.psql(describe), original);
  assert.equal(await platform.psql('INSERT INTO orders (customer) VALUES (2) RETURNING id > 2'), 't');
});

test('a CI job with a project key migrates and tests a temporary branch', async () => {
  const client = `const { Client } = require(${JSON.stringify(join(REPOSITORY, 'node_modules/pg'))});
    const client = new Client(process.env.DATABASE_URL);
    client.connect().then(() => client.query(process.argv[2])).then(({ rows }) => console.log(rows))
      .finally(() => client.end());`;
  writeFileSync(join(directory, 'query.cjs'), client);
  const query = (sql: string): string => `node query.cjs '${sql}'`;
  const scripts = { migrate: query('CREATE TABLE notes AS SELECT 1 AS id'), test: query('TABLE notes') };
  writeFileSync(join(directory, 'package.json'), JSON.stringify({ scripts }));
  const [createKey, job] = shellBlocks('docs/guides/ci.md', 'Use a shared platform');
  const created = await run(`${createKey!.trim().replace('shop', 'first')} --output json`, {
    STRATA_DATA_DIR: platform.dataDir,
  });
  const prefix = join(directory, 'global');
  writeFileSync(join(directory, 'other.pem'), rootCertificates[0]!);
  const output = await run(job!, {
    PATH: `${prefix}/bin:${process.env['PATH']}`,
    HOME: directory,
    npm_config_prefix: prefix,
    npm_config_cafile: join(directory, 'other.pem'),
    npm_config_loglevel: 'warn',
    npm_config_offline: 'false',
    npm_config_update_notifier: 'false',
    STRATA_API_URL: `https://localhost:${platform.httpPort}`,
    STRATA_API_KEY: (JSON.parse(created) as { key: string }).key,
    NODE_EXTRA_CA_CERTS: join(platform.dataDir, 'tls/cert.pem'),
  });
  assert.match(output, /^\[ \{ id: 1 \} \]$/m);
  assert.equal(await platform.psql("SELECT to_regclass('notes') IS NULL"), 't');
  assert.equal((await platform.cliJson<unknown[]>(['branches', 'list'])).length, 1);
});
