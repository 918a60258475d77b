/**
 * Tests merging two branches whose schemas were each changed by a real migration tool. The merges must succeed without
 * any merge options, and the tool must still be able to run migrations afterwards.
 */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { cpSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { promisify } from 'node:util';
import knex, { type Knex } from 'knex';
import { DEBIAN_PYTHON, noDjango } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { MergedBranches, type MergedInto } from './merged-branches.ts';

let checkouts: string;
let platform: TestPlatform;
let branches: MergedBranches;

async function merge(source: string, options: MergedInto = {}): Promise<void> {
  assert.deepEqual((await branches.merge(source, options)).conflicts, []);
}

/** Writes `models` into the app in a branch's checkout, and runs commands of django_project.py in it. */
async function django(branch: string, models: readonly string[], ...commands: readonly string[]): Promise<string> {
  const cwd = join(checkouts, branch);
  mkdirSync(join(cwd, 'shop/migrations'), { recursive: true });
  for (const directory of ['shop', 'shop/migrations']) writeFileSync(join(cwd, directory, '__init__.py'), '');
  const classes = models.map(
    (name) => `class ${name}(models.Model):\n    code = models.CharField(max_length=9, unique=True)`,
  );
  writeFileSync(join(cwd, 'shop/models.py'), ['from django.db import models', ...classes].join('\n'));
  const env = { ...process.env, DATABASE_URL: await branches.uri(branch) };
  const args = ['-B', join(import.meta.dirname, 'django_project.py'), ...commands];
  return (await promisify(execFile)(DEBIAN_PYTHON, args, { cwd, env })).stdout;
}

function pull(from: string, into: string): void {
  cpSync(join(checkouts, from), join(checkouts, into), { recursive: true });
}

/** Calls `use` with a Knex migrator. Each migration in `names` creates a table of the same name. */
async function withKnex<T>(branch: string, names: string[], use: (migrator: Knex.Migrator) => Promise<T>): Promise<T> {
  const migrationSource: Knex.MigrationSource<string> = {
    getMigrations: async () => names,
    getMigrationName: (name) => name,
    getMigration: async (name) => ({
      up: (db) => db.schema.createTable(name, (table) => table.increments()),
      down: (db) => db.schema.dropTable(name),
    }),
  };
  const db = knex({ client: 'pg', connection: await branches.uri(branch), migrations: { migrationSource } });
  try {
    return await use(db.migrate);
  } finally {
    await db.destroy();
  }
}

describe('real migration tools', slow(), () => {
  before(async () => {
    checkouts = mkdtempSync(join(tmpdir(), 'strata-migration-tools-'));
    platform = await TestPlatform.start();
    branches = await MergedBranches.of(platform);
  });
  after(async () => {
    await platform.destroy();
    rmSync(checkouts, { recursive: true, force: true });
  });

  test('Django models added on two branches merge, and later migrations run', { skip: noDjango }, async () => {
    const migrate = ['makemigrations shop', 'migrate'];
    await django('main', ['Item'], ...migrate, 'grant add_item');
    for (const name of ['ann', 'bob']) {
      await branches.create(name);
      pull('main', name);
    }
    await django('ann', ['Item', 'Coupon'], ...migrate);
    await django('bob', ['Item', 'Review'], ...migrate, 'grant add_review');
    for (const name of ['ann', 'bob']) {
      await merge(name);
      pull(name, 'main');
    }
    const models = ['Item', 'Coupon', 'Review', 'Tag'];
    const next = await django('main', models, 'makemigrations --merge --noinput', ...migrate, 'show');
    assert.equal(next, 'item.add_item review.add_review');

    // Check that further merges do not change the IDs of Django's content types on `main`, because running application
    // servers cache those IDs. At this point, the branch `bob` still has different IDs for the same content types and
    // permissions.
    const contentTypes = () => branches.run('main', 'TABLE django_content_type ORDER BY id');
    const before = await contentTypes();
    pull('main', 'bob');
    await django('bob', models, 'migrate', 'grant add_coupon', 'grant add_tag');
    await merge('main', { into: 'bob' });
    await django('bob', models, 'migrate --check', 'grant view_review');
    await merge('bob');
    assert.equal(await contentTypes(), before, 'the IDs that running servers have cached stay');
    const granted = await django('main', [...models, 'Last'], 'migrate --check', ...migrate, 'show');
    assert.equal(granted, 'coupon.add_coupon item.add_item review.add_review review.view_review tag.add_tag');
    const twice = 'SELECT name FROM django_migrations GROUP BY app, name HAVING count(*) > 1';
    assert.equal(await branches.run('main', twice), '');
  });

  test('Knex migrations from two branches merge, and later ones run after a merge is undone', async () => {
    const latest = (branch: string, ...names: string[]) => withKnex(branch, names, (migrator) => migrator.latest());
    await latest('main', 'first');
    for (const name of ['cy', 'di']) {
      await branches.create(name);
      await latest(name, 'first', 'shared', name);
    }
    for (const name of ['cy', 'di']) await merge(name);
    const all = ['first', 'shared', 'cy', 'di'];
    assert.deepEqual(await latest('main', ...all), [3, []]);
    await merge('di', { undo: true });
    assert.deepEqual(await latest('main', 'first', 'shared', 'cy'), [2, []]);
    await merge('di');
    assert.deepEqual(await latest('main', ...all, 'next'), [4, ['next']]);
    const rollback = () => withKnex('main', [...all, 'next'], (migrator) => migrator.rollback());
    assert.deepEqual(
      [await rollback(), await rollback()],
      [
        [4, ['next']],
        [3, ['di']],
      ],
    );
  });
});
