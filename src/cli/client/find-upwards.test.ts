import assert from 'node:assert/strict';
import { chmodSync, mkdtempSync, rmdirSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { findUpwards } from './find-upwards.ts';

const NOBODY = 65534;

test('findUpwards finds nothing in a directory that the user has no permission to enter', (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-cli-'));
  context.after(() => rmdirSync(directory));
  chmodSync(directory, 0);
  const isRoot = process.geteuid?.() === 0;
  if (isRoot) process.seteuid?.(NOBODY);
  try {
    assert.equal(findUpwards(directory, '.strata-none'), undefined);
  } finally {
    if (isRoot) process.seteuid?.(0);
  }
});
