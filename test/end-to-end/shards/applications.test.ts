/**
 * Tests three applications (Drizzle, Django and Rails) that share a database. Each migrates and writes before and after
 * the database is split into four shards.
 */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { promisify } from 'node:util';
import { DEBIAN_PYTHON, DEBIAN_RUBY, noActiveRecord, noDjango, noPsql } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestPlatform, withoutVerification } from '../../harness/platform.ts';

type DrizzleShop = Record<'seed' | 'use', (url: string, directory: string) => Promise<void>>;

const run = promisify(execFile);
const DRIZZLE_TABLES = '--sharded tenants=id --reference plans --unsharded drizzle.__drizzle_migrations';
const DJANGO_TABLES = `--sharded shop_tenant=id --reference shop_plan --unsharded django_migrations,django_content_type
  --unsharded auth_user,auth_group,auth_permission,auth_user_groups,auth_user_user_permissions,auth_group_permissions`;
const RAILS_TABLES = '--sharded blogs=id --reference themes --unsharded schema_migrations,ar_internal_metadata';

describe('applications on four shards', slow(), () => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-test-applications-'));
  let platform: TestPlatform;
  let url: string;
  let railsSchema: string;
  let drizzle: DrizzleShop;

  function django(...commands: string[]): Promise<unknown> {
    const args = ['-B', join(import.meta.dirname, 'django-shop/manage.py'), ...commands];
    return run(DEBIAN_PYTHON, args, { env: { ...process.env, DATABASE_URL: url } });
  }

  /** Runs a command of the Rails application, and returns its schema dump. */
  async function rails(command: 'seed' | 'use'): Promise<string> {
    const { stdout } = await run(DEBIAN_RUBY, [join(import.meta.dirname, 'rails-blog/blog.rb'), command], {
      env: { ...process.env, DATABASE_URL: url },
    });
    return stdout;
  }

  before(async () => {
    drizzle = (await import(join(import.meta.dirname, 'drizzle-shop.js'))) as DrizzleShop;
    platform = await TestPlatform.start();
    url = platform.connectionString;
    await drizzle.seed(withoutVerification(url), directory);
    if (!noDjango) await django('migrate auth', 'migrate shop 0001', 'seed');
    if (!noActiveRecord) railsSchema = await rails('seed');
    const tables = `${DRIZZLE_TABLES} ${noDjango ? '' : DJANGO_TABLES} ${noActiveRecord ? '' : RAILS_TABLES}`;
    await platform.cli(`shards init --key tenant_id ${tables}`.trim().split(/\s+/));
    for (let split = 0; split < 3; split++) await platform.cli(['shards', 'split']);
    url = (await platform.cli(['connection-string'])).stdout.trim();
  });
  after(async () => {
    await platform.destroy();
    rmSync(directory, { recursive: true, force: true });
  });

  test('Drizzle migrates, and runs transactions, joins and relational queries', async () => {
    await drizzle.use(withoutVerification(url), directory);
  });

  test('Django migrates, and runs transactions, joins and cursors', { skip: noDjango }, async () => {
    await django('migrate', 'migrate --check', 'use');
  });

  test(
    'Rails migrates, rolls back, dumps its schema, and reads and writes records',
    { skip: noActiveRecord },
    async () => {
      assert.equal(await rails('use'), railsSchema);
    },
  );

  test('psql describes the tables of a sharded database', { skip: noPsql }, async () => {
    const { stdout } = await run('psql', ['-X', url, '-v', 'ON_ERROR_STOP=1', '-c', '\\dt+', '-c', '\\d+ plans']);
    assert.match(stdout, /Referenced by:\s+TABLE "tenants"/);
    assert.doesNotMatch(stdout, /strata_/);
  });
});
