import assert from 'node:assert/strict';
import {
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  truncateSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { after, test } from 'node:test';
import { noOldestSysroot, OLDEST_SYSROOT } from '../../test/clients/programs.ts';
import { buildNativeLibrary, buildPortableLibrary, type NativeSources } from './native-library.ts';

const root = mkdtempSync(join(tmpdir(), 'strata-build-'));
const sources: NativeSources = { title: 'a number', prefix: 'number-', directory: join(root, 'sources') };
mkdirSync(sources.directory);
writeFileSync(
  join(sources.directory, 'number.c'),
  '#include "number.h"\n__attribute__((visibility("default"))) int number(void) { return NUMBER; }\n',
);
writeFileSync(join(sources.directory, 'number.h'), '#define NUMBER 7\n');
const build = (directory: string): Promise<string> => buildNativeLibrary(sources, directory);
// Disable the shared compile cache, so that these tests do not find a library that an earlier run built.
delete process.env['NODE_COMPILE_CACHE'];
after(() => rmSync(root, { recursive: true, force: true }));

test('building a native library a second time reuses the file from the first build', async () => {
  const path = await build(join(root, 'lib'));
  assert.match(path, /number-[0-9a-f]{16}-[0-9a-f]{16}\.so$/);
  assert.equal(statSync(path).mode & 0o777, 0o755);
  const { mtimeMs } = statSync(path);
  assert.equal(await build(join(root, 'lib')), path);
  assert.equal(statSync(path).mtimeMs, mtimeMs);
  assert.deepEqual(readdirSync(join(root, 'lib')).length, 1);
});

test('a native library whose file is truncated is compiled again', async () => {
  const path = await build(join(root, 'lib'));
  const bytes = readFileSync(path);
  truncateSync(path, 5000);
  assert.deepEqual(readFileSync(await build(join(root, 'lib'))), bytes);
});

test('two concurrent builds of a library do not interfere', async () => {
  const [first, second] = await Promise.all([build(join(root, 'both')), build(join(root, 'both'))]);
  assert.equal(first, second);
});

test('a native library build reuses an intact copy from the shared compile cache', async () => {
  const shared = join(root, 'shared');
  const { PATH } = process.env;
  process.env['NODE_COMPILE_CACHE'] = shared;
  try {
    const path = await build(join(root, 'one'));
    process.env['PATH'] = '/nowhere';
    const copy = await build(join(root, 'another'));
    assert.equal(basename(copy), basename(path));
    assert.equal(statSync(copy).mode & 0o777, 0o755);
    assert.deepEqual(readFileSync(copy), readFileSync(path));
    truncateSync(join(shared, basename(path)), 5000);
    await assert.rejects(build(join(root, 'third')), { message: /no C compiler was found/ });
  } finally {
    process.env['PATH'] = PATH;
    delete process.env['NODE_COMPILE_CACHE'];
  }
});

test('a service started from the systemd units finds precompiled libraries without a compiler', async () => {
  const { PATH } = process.env;
  const compiled = await build(join(root, 'opt/strata/node_modules/.cache/strata'));
  try {
    for (const unit of ['strata.service', 'strata@.service']) {
      const text = readFileSync(join(import.meta.dirname, '../../deploy', unit), 'utf8');
      for (const name of ['NODE_COMPILE_CACHE', 'STRATA_NATIVE_LIBRARY_DIR']) {
        process.env[name] = join(root, new RegExp(`^Environment=.*${name}=(\\S+)`, 'm').exec(text)![1]!);
      }
      process.env['PATH'] = '/nowhere';
      assert.deepEqual(readFileSync(await build(join(root, unit))), readFileSync(compiled));
    }
  } finally {
    process.env['PATH'] = PATH;
    delete process.env['NODE_COMPILE_CACHE'];
    delete process.env['STRATA_NATIVE_LIBRARY_DIR'];
  }
});

test('a library for the oldest glibc needs no compiler, unless it is stale', { skip: noOldestSysroot }, async () => {
  const { PATH } = process.env;
  const portable = await buildPortableLibrary(sources, OLDEST_SYSROOT, join(root, 'portable'));
  try {
    Object.assign(process.env, { PATH: '/nowhere', STRATA_NATIVE_LIBRARY_DIR: join(root, 'portable') });
    assert.deepEqual(readFileSync(await build(join(root, 'installed'))), readFileSync(portable));
    const changed = { ...sources, flags: ['-DCHANGED'] };
    await assert.rejects(buildNativeLibrary(changed, join(root, 'installed')), /no C compiler was found/);
  } finally {
    process.env['PATH'] = PATH;
    delete process.env['STRATA_NATIVE_LIBRARY_DIR'];
  }
});

test('without a C compiler the error says what to install', async () => {
  const path = process.env['PATH'];
  process.env['PATH'] = '/nowhere';
  try {
    await assert.rejects(build(join(root, 'none')), {
      code: 'bad-request',
      message: /no C compiler was found.*install gcc/,
    });
  } finally {
    process.env['PATH'] = path;
  }
});
