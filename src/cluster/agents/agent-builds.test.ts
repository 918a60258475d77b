import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { PgBuild } from '../../api/settings/pg-builds.ts';
import { agentsWithBuild, combineBuilds } from './agent-builds.ts';

function build(name: string, isDefault: boolean): PgBuild {
  const contents = { pgVersion: 15, fullVersion: '15.20', state: 'installed', libraries: {}, features: [] } as const;
  return { ...contents, name, isDefault, isFallback: name === 'npm', isChoosable: true, reason: '' };
}

const WITH_DEBIAN = [build('distribution', true), build('npm', false)];
const WITHOUT = [build('npm', true)];

test('a compute is placed only on the agents that have its build', () => {
  const place = (pgVersion: number, name: string | undefined) =>
    agentsWithBuild([WITHOUT, WITH_DEBIAN], (builds) => builds, pgVersion, name);
  assert.deepEqual(place(15, 'distribution'), [WITH_DEBIAN]);
  assert.deepEqual(place(15, 'npm'), [WITHOUT, WITH_DEBIAN]);
  assert.deepEqual(place(15, undefined), [WITHOUT, WITH_DEBIAN]);
  assert.throws(() => place(17, 'conda-forge'), { code: 'unavailable', message: /builds install --pg-version 17/ });
});

test("a cluster's default build is one that every agent has", () => {
  const defaultsOf = (...lists: PgBuild[][]) => combineBuilds(lists).flatMap((b) => (b.isDefault ? b.name : []));
  assert.deepEqual(defaultsOf(WITH_DEBIAN, WITH_DEBIAN), ['distribution']);
  assert.deepEqual(defaultsOf(WITH_DEBIAN, WITHOUT), ['npm']);
});

test('a build whose ICU or features differ between the agents is not chosen', () => {
  for (const changes of [{ libraries: { icu: '76' } }, { features: ['lz4'] as const }]) {
    const other = [{ ...build('distribution', true), ...changes }, build('npm', false)];
    const flags = combineBuilds([WITH_DEBIAN, other]).map((b) => `${b.name} ${b.isDefault} ${b.isChoosable}`);
    assert.deepEqual(flags, ['distribution false false', 'npm true true']);
  }
});
