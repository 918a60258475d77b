import assert from 'node:assert/strict';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { PG_VERSIONS } from '../../postgres/version.ts';
import { availablePgVersions, defaultPgVersion, provideInstallation } from './installation.ts';

/** Points STRATA_PG_ROOT, for one test, at fake builds of `majors` whose `postgres` and `initdb` are empty files. */
function useRoot(t: TestContext, majors: readonly number[]): string {
  const root = mkdtempSync(join(tmpdir(), 'strata-pg-root-'));
  for (const major of majors) {
    mkdirSync(join(root, `${major}/bin`), { recursive: true });
    for (const program of ['postgres', 'initdb']) writeFileSync(join(root, `${major}/bin`, program), '');
  }
  const previous = process.env['STRATA_PG_ROOT'];
  process.env['STRATA_PG_ROOT'] = root;
  t.after(() => {
    if (previous === undefined) delete process.env['STRATA_PG_ROOT'];
    else process.env['STRATA_PG_ROOT'] = previous;
    rmSync(root, { recursive: true });
  });
  return root;
}

test('all supported majors are available when STRATA_PG_ROOT is empty', (t) => {
  useRoot(t, []);
  process.env['STRATA_PG_ROOT'] = '';
  assert.deepEqual(availablePgVersions(), PG_VERSIONS);
});

test('only the complete and supported builds in STRATA_PG_ROOT are available', (t) => {
  const root = useRoot(t, [14, 16, 17, 18]);
  rmSync(join(root, '16/bin/initdb'));
  assert.deepEqual(availablePgVersions(), [17, 18]);
  assert.equal(defaultPgVersion(), 17);
});

test('the default Postgres major is the newest one if STRATA_PG_ROOT lacks 17', (t) => {
  useRoot(t, [15, 16]);
  assert.equal(defaultPgVersion(), 16);
});

test('a major missing from STRATA_PG_ROOT is not downloaded, and the error lists the rest', async (t) => {
  useRoot(t, [16, 18]);
  await assert.rejects(
    provideInstallation({ pgVersion: 17 }, (text) => assert.fail(text)),
    { code: 'bad-request', message: /Postgres 17 is not installed .*\(available: 16, 18\).*POSTGRES_MAJORS/ },
  );
});

test('a STRATA_PG_ROOT without a build is rejected', (t) => {
  useRoot(t, []);
  assert.throws(availablePgVersions, { code: 'bad-request', message: /contains no supported Postgres build/ });
});
