import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { buildNativeLibrary } from '../../base/native-library.ts';
import { SHIM_SOURCES } from './build.ts';

test('the shim compiles against glibc headers before 2.33, which declare __xstat', async (context) => {
  const root = mkdtempSync(join(tmpdir(), 'strata-build-'));
  context.after(() => rmSync(root, { recursive: true, force: true }));
  const header = join(root, 'older-libc.h');
  writeFileSync(
    header,
    `#define _GNU_SOURCE
     #include <sys/stat.h>
     #define OLDER __attribute__((nothrow, leaf, nonnull(2, 3)))
     extern int __xstat(int, const char *, struct stat *) OLDER;
     extern int __lxstat(int, const char *, struct stat *) OLDER;
     extern int __xstat64(int, const char *, struct stat64 *) OLDER;
     extern int __lxstat64(int, const char *, struct stat64 *) OLDER;
    `,
  );
  const older = {
    ...SHIM_SOURCES,
    flags: [...SHIM_SOURCES.flags!, '-O0', '-Wall', '-Wextra', '-Werror', '-include', header],
  };
  assert.match(await buildNativeLibrary(older, join(root, 'older')), /strata-shim-/);
});
