import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdtempSync, realpathSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { programEnvironment } from '../../library/environment/program-environment.ts';
import { updateEnvFile } from './env-file.ts';
import { findEnvFiles, planEnvFiles } from './env-plan.ts';
import { findWorktree } from './git.ts';
import { readSettings } from './settings.ts';

const PRODUCTION = 'postgresql://app:a-long-password@db.example.com/shop';
const COPY = 'postgresql://me:new@strata.example.org:5432/stratadb';

async function repository(t: TestContext) {
  const directory = realpathSync.native(mkdtempSync(join(tmpdir(), 'strata-env-plan-')));
  t.after(() => rmSync(directory, { recursive: true }));
  const environment = { PATH: process.env['PATH'] };
  execFileSync('git', ['init', '--quiet'], { cwd: directory, env: environment });
  const worktree = await findWorktree({ environment, directory });
  const settings = readSettings(worktree, assert.fail);
  return {
    worktree,
    write: (name: string, text: string) => writeFileSync(join(directory, name), text),
    replace: (name: string, url: string) =>
      updateEnvFile(worktree, join(directory, name), { DATABASE_URL: url }, () => {}),
    plan: async (name: string) => {
      const found = await findEnvFiles(worktree, settings, join(directory, name), {});
      return planEnvFiles(worktree, settings, found, { uri: COPY, url: COPY });
    },
  };
}

test('the original is recognized after its value was replaced, also in a linked worktree', async (t) => {
  const { worktree, write, replace, plan } = await repository(t);
  for (const url of [PRODUCTION, 'postgresql://localhost/later']) {
    write('.env', `DATABASE_URL=${url}\n`);
    replace('.env', COPY);
  }
  const ofTests = COPY.replace('stratadb', 'shop_test');
  write('.env.testing', `DATABASE_URL=${PRODUCTION}_test\n`);
  replace('.env.testing', ofTests);
  write('.env.test', `TEST_DATABASE_URL=${PRODUCTION}\n`);
  write('.env.e2e', `DATABASE_URL=${PRODUCTION.replace('db.example.com', 'localhost:6543')}\n`);
  const { others } = await plan('.env');
  assert.deepEqual(others.get('.env.test'), { TEST_DATABASE_URL: COPY });
  assert.deepEqual(others.get('.env.e2e'), { DATABASE_URL: COPY });
  assert.deepEqual(others.get('.env.testing'), { DATABASE_URL: ofTests });

  await worktree.git('-c', 'user.name=a', '-c', 'user.email=a@example.com', 'commit', '--allow-empty', '-m', 'a');
  await worktree.git('worktree', 'add', 'linked');
  for (const directory of [worktree.root, join(worktree.root, 'linked')])
    assert.equal(programEnvironment(COPY, { MIGRATOR: PRODUCTION }, { directory })['MIGRATOR'], COPY);
});

test('tests get the copy in place of what they would read from a tracked .env', async (t) => {
  const { worktree, write, plan } = await repository(t);
  write('.env', `DATABASE_URL=${PRODUCTION}\nDIRECT_URL=${PRODUCTION}\n`);
  await worktree.git('add', '.env');
  const forTests = async () => (await plan('.env.local')).others.get('.env.test.local');
  assert.deepEqual(await forTests(), { DATABASE_URL: COPY, DIRECT_URL: COPY });
  write('.env.test', 'DATABASE_URL=postgresql://localhost/shop_test\n');
  assert.deepEqual(await forTests(), { DIRECT_URL: COPY });
  write('.env.test.local', 'A=1\n');
  await worktree.git('add', '.env.test.local');
  assert.match((await plan('.env.local')).obstacles.join(), /tests read DIRECT_URL from a tracked file/);
  write('.env', 'DATABASE_URL=postgresql://localhost/shop_test\n');
  write('.env.test', '');
  assert.partialDeepStrictEqual([await forTests(), (await plan('.env.local')).obstacles.length], [undefined, 0]);
});
