import assert from 'node:assert/strict';
import { chmodSync, chownSync, copyFileSync, mkdirSync, mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, dirname, join } from 'node:path';
import { after, before, test } from 'node:test';
import { slow } from '../../../test/extent.ts';
import { buildShim } from './build.ts';
import { ShimLibrary } from './library.ts';
import { installationForTests } from '../../../test/harness/shim-cluster.ts';

const root = mkdtempSync(join(tmpdir(), 'strata-library-'));
chmodSync(root, 0o755);
after(() => rmSync(root, { recursive: true, force: true }));
const postgres = installationForTests(root);
// Two candidate directories for the shim library. The first is unusable, because a path in LD_PRELOAD cannot contain
// spaces.
const [unusable, usable] = [join(root, 'of two words'), join(root, 'usable')];

before(async () => {
  const built = await buildShim(unusable);
  mkdirSync(usable);
  copyFileSync(built, join(usable, basename(built)));
});

test('the shim is built in the first directory it can be loaded from, and rebuilt if deleted', slow(), async () => {
  const library = await ShimLibrary.open([unusable, usable], postgres);
  const path = await library.file();
  assert.equal(dirname(path), usable);
  const bytes = readFileSync(path);
  rmSync(path);
  const [first, second] = await Promise.all([library.file(), library.file()]);
  assert.deepEqual(readFileSync(first), bytes);
  assert.equal(second, first);
  assert.equal(await library.refusal(postgres), undefined);
});

test('if Postgres cannot load the shim from any directory, the error says why and what to do', async () => {
  await assert.rejects(ShimLibrary.open([unusable], postgres), {
    code: 'bad-request',
    message:
      /does not load the page shim .*of two words\/strata-shim-.*\.so \(cannot open shared object file\), .*: set TMPDIR/,
  });
});

test('a set-group-ID Postgres is rejected, because the linker ignores LD_PRELOAD for it', async (t) => {
  if (postgres.user === undefined) return t.skip('only root can give it a group');
  const binDir = join(root, 'entitled');
  mkdirSync(binDir);
  const program = join(binDir, 'postgres');
  copyFileSync(join(postgres.installation.binDir, 'postgres'), program);
  chownSync(program, 0, 0);
  chmodSync(program, 0o2755);
  const installation = { ...postgres.installation, binDir };
  await assert.rejects(ShimLibrary.open([usable], { ...postgres, installation }), {
    code: 'bad-request',
    message: /entitled\/postgres does not load .* elevated privileges.*: remove its set-user-ID/,
  });
});
