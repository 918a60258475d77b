import assert from 'node:assert/strict';
import { mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { Spool, SpoolStore } from './spool.ts';

test('spools that exceed the memory limit return their items in order, and leave no file', (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-spool-'));
  context.after(() => rmSync(directory, { recursive: true }));
  using store = new SpoolStore(directory, 500_000);
  const [first, second] = [new Spool<unknown>(store), new Spool<number>(store)];
  const rows = Array.from({ length: 60_000 }, (_, at) => [String(at), at % 2 === 0 ? null : 'é\n"😀']);
  for (const [at, row] of rows.entries()) {
    first.push(row);
    second.push(at);
  }
  assert.deepEqual([...first], rows);
  assert.deepEqual([...second], [...rows.keys()]);
  assert.deepEqual(
    Array.from(second.chunks(true), ([number]) => number),
    [50_000, 25_000, 0],
  );
  assert.deepEqual(readdirSync(directory), []);
});
