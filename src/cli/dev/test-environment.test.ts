import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Variables } from '../../library/environment/variable-groups.ts';
import { environmentOfMode, modeOf } from './test-environment.ts';

const BRANCH = 'postgresql://me:new@strata.example.org:5432/shop';
const environmentFor = (url: string) => ({ DATABASE_URL: url, DIRECT_URL: url, DB_NAME: url.split('/').at(-1) });

function ofTests(tests: readonly Variables[], obstacles: readonly string[] = []): Variables {
  const development = environmentFor(BRANCH);
  const names = Object.keys(development);
  const request = { development, names, variables: ['DATABASE_URL'], url: BRANCH, environmentFor };
  return environmentOfMode('test', { ...request, plan: { tests, obstacles } });
}

test('a command shows whether it runs tests', () => {
  for (const [command, mode] of [
    ['npm test', 'test'],
    ['npm run dev:e2e', 'test'],
    ['node --env-file=.env.test server.js', 'test'],
    ['node --inspect test/server.js', 'development'],
    ['npx prisma@latest migrate deploy', 'development'],
    ['/home/me/dev/check', undefined],
    ['make ci', undefined],
  ] as const) {
    assert.equal(modeOf(command.split(' '), {}), mode, command);
  }
  assert.equal(modeOf(['npm', 'start'], { NODE_ENV: 'test' }), 'test');
});

test('no variable of tests that have their own database names the development database', () => {
  const [local, apart] = ['postgresql://localhost/shop_ci', `${BRANCH}_test`];
  assert.deepEqual(ofTests([{ DATABASE_URL: local }]), environmentFor(local));
  assert.deepEqual(ofTests([{ DB_NAME: 'mine' }]), { ...environmentFor(apart), DB_NAME: 'mine' });
  assert.deepEqual(ofTests([{ DATABASE_URL: 'file:a.db' }]), { ...environmentFor(apart), DATABASE_URL: 'file:a.db' });
  assert.equal(ofTests([{ DATABASE_URL: `${BRANCH}?schema=test` }])['DATABASE_URL'], `${BRANCH}?schema=test`);
  assert.deepEqual(ofTests([{ DATABASE_URL: `${BRANCH}?sslmode=require` }]), environmentFor(BRANCH));
  const several = [{ DATABASE_URL: local }, { DATABASE_URL: `${local}2` }];
  assert.deepEqual(ofTests(several), { DIRECT_URL: apart, DB_NAME: 'shop_test' });
  assert.throws(() => ofTests(several, ['git tracks it']), /differ in DATABASE_URL/);
});
