import assert from 'node:assert/strict';
import { execFileSync, spawnSync } from 'node:child_process';
import { existsSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { sanitizerRuntime, Sanitizers } from './sanitizers.ts';

const SOURCE = `#include <stdlib.h>
  #include <string.h>
  char *volatile copy;
  volatile int number = 2147483647;
  __attribute__((constructor)) static void run(void) {
    copy = malloc(4);
    strcpy(copy, getenv("TEXT"));
    number += atoi(copy);
  }`;

test('the sanitizers report errors of a library that is preloaded into an ordinary program', (t) => {
  if (!existsSync(sanitizerRuntime())) return t.skip('there is no libasan');
  const directory = mkdtempSync(join(tmpdir(), 'strata-sanitizers-'));
  t.after(() => rmSync(directory, { recursive: true }));
  const sanitizers = new Sanitizers(directory);
  const LD_PRELOAD = join(directory, 'faulty.so');
  execFileSync('cc', ['-shared', '-fPIC', ...sanitizers.flags, '-o', LD_PRELOAD, '-xc', '-'], { input: SOURCE });
  const reportsOn = (TEXT: string): string => {
    const reports = sanitizers.watch();
    spawnSync('/bin/true', { env: { LD_PRELOAD, TEXT } });
    return reports().join();
  };
  assert.match(reportsOn('too long'), /heap-buffer-overflow/);
  assert.match(reportsOn('1'), /integer overflow/);
  assert.equal(reportsOn('0'), '');
});
