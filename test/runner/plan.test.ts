import assert from 'node:assert/strict';
import { test } from 'node:test';
import { hasOnlySlowTests, planRun } from './plan.ts';

test('a file is left out only if it certainly has no default test', () => {
  const file = `import a from 'a';\n\nbefore(start);\n\ntest(\n  'one',\n  slow(noPsql),\n  () => {},\n);\n`;
  assert(hasOnlySlowTests(file));
  for (const other of [
    `test('two', () => {\n  run('it', slow());\n});`,
    `void describe('two', slowIf(isLong), () => {});`,
    `for (const name of names) test(name, () => {});`,
    `testLifecycle('logical');`,
  ]) {
    assert(!hasOnlySlowTests(file + other), other);
  }
  assert(!hasOnlySlowTests(`import './cases.ts';`));
});

test('the quick suite and the rest together have every test of the default suite', () => {
  const [quick, rest] = [planRun({ areas: [] }), planRun({ areas: [], rest: true })];
  for (const { file } of planRun({ areas: [], all: true })) {
    const [first, second] = [quick, rest].map((jobs) => jobs.find((job) => job.file === file));
    if (second === undefined) assert(first !== undefined && !first.only, file);
    else if (second.except !== undefined) assert.equal(first?.only, second.except, file);
  }
});
