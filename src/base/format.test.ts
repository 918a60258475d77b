import assert from 'node:assert/strict';
import { test } from 'node:test';
import { formatBytes } from './format.ts';

const [KB, MB, GB] = [1024, 1024 ** 2, 1024 ** 3] as const;

test('a size is shown in powers of 1024, as size options and Postgres read it', () => {
  const sizes = [8 * KB, 64 * MB, 500 * MB, 1000 * MB, 20 * GB, 1024 * GB];
  assert.deepEqual(sizes.map(formatBytes), ['8 kB', '64 MB', '500 MB', '1000 MB', '20 GB', '1 TB']);
});

test('formatBytes rounds to about three digits, and prints 1 kB rather than 1024 B', () => {
  const sizes = [0, 0.4, 1023, 1023.6, 1.5 * MB, 9.999 * MB, 12.34 * MB, 99.96 * MB, MB - 1, 2 ** 62];
  const shown = ['0 B', '0 B', '1023 B', '1 kB', '1.50 MB', '10 MB', '12.3 MB', '100 MB', '1 MB', '4096 PB'];
  assert.deepEqual(sizes.map(formatBytes), shown);
});
