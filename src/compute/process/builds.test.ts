import assert from 'node:assert/strict';
import { test } from 'node:test';
import { BUILD_FEATURES, BUILD_ORIGINS, type BuildFeature, type PgBuild } from '../../api/settings/pg-builds.ts';
import { type Preferences, rankBuilds } from './builds.ts';

function build(name: string, fullVersion: string, lacking: BuildFeature[] = [], state: PgBuild['state'] = 'installed') {
  const features = BUILD_FEATURES.filter((feature) => !lacking.includes(feature));
  return { name, pgVersion: 17, fullVersion, state, libraries: {}, features };
}

const NPM = build('npm', '17.12', ['lz4']);

function defaultOf(others: ReturnType<typeof build>[], preferences: Partial<Preferences> = {}): string[] {
  const all = { requested: undefined, fallback: 'npm', origins: BUILD_ORIGINS, ...preferences };
  return rankBuilds([...others, NPM], all).flatMap(({ name, isDefault }) => (isDefault ? name : []));
}

test("the distribution's build, and then conda-forge's, is the default if it lacks nothing of npm's", () => {
  assert.deepEqual(defaultOf([build('distribution', '17.12'), build('conda-forge', '17.13')]), ['distribution']);
  assert.deepEqual(defaultOf([build('distribution', '17.9'), build('conda-forge', '17.12')]), ['conda-forge']);
});

test("npm's build is the default if the others lack a feature or a fix, or are not installed", () => {
  assert.deepEqual(defaultOf([build('distribution', '17.13', ['contrib']), build('conda-forge', '17.10')]), ['npm']);
  assert.deepEqual(defaultOf([build('conda-forge', '17.13', [], 'installable')]), ['npm']);
  assert.deepEqual(defaultOf([build('/opt/earlier/bin', '17.13')]), ['npm']);
});

test('--pg-bin-dir and STRATA_PG_BUILDS override the preference', () => {
  const builds = [build('distribution', '17.13'), build('/opt/own/bin', '17.1')];
  assert.deepEqual(defaultOf(builds, { requested: '/opt/own/bin', fallback: '/opt/own/bin' }), ['/opt/own/bin']);
  assert.deepEqual(defaultOf(builds, { origins: ['npm'] }), ['npm']);
});
