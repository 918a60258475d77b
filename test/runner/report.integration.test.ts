/**
 * Tests that the test runner's report records every kind of failure, because the runner takes its exit status from that
 * report.
 */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test, type TestContext } from 'node:test';
import { promisify } from 'node:util';

async function reportOn(t: TestContext, code: string): Promise<string> {
  const cwd = mkdtempSync(join(tmpdir(), 'strata-report-'));
  t.after(() => rmSync(cwd, { recursive: true }));
  writeFileSync(join(cwd, 'sample.mjs'), `import { after, describe, test } from 'node:test';\n${code}`);
  const runner = `import { run } from 'node:test';
    import { Report } from '${new URL('report.ts', import.meta.url).href}';
    const report = new Report(1, false);
    await report.follow({ file: 'sample.mjs' }, run({ files: ['sample.mjs'] }));
    report.printSummary();`;
  writeFileSync(join(cwd, 'runner.mjs'), runner);
  return (await promisify(execFile)(process.execPath, ['runner.mjs'], { cwd, env: {} })).stdout;
}

test('the report prints one line for a passing file, and counts skipped tests by reason', async (t) => {
  const code = `describe('s', () => { test('a', () => console.log('noise')); test('b', { skip: 'no psql' }) })`;
  const expected =
    /^\[1\/1\] +0:\d\d ✔ sample.mjs \(\d+ s, 1 skipped\)\s+Skipped:\s+1 {2}no psql\s+Tests: 1 passed, 0 failed, 1 skipped/;
  assert.match(await reportOn(t, code), expected);
});

test('the report shows a file in which no test has run as skipped, and counts suites apart', async (t) => {
  const output = await reportOn(t, `describe('s', { skip: 'slow' }, () => { test('a'); test('b') })`);
  assert.match(
    output,
    /- skipped sample.mjs \(slow\)[^]*whole suites skipped: 1\nFiles: 0 passed, 0 failed, 1 skipped/,
  );
  assert.match(await reportOn(t, ''), /- skipped sample.mjs \(it has no tests\)[^]*Tests: 0 passed/);
});

for (const [kind, code, expected] of [
  ['a failed test', `describe('s', () => test('a', () => { console.log('clue'); throw Error('why') }))`, /why[^]*clue/],
  ['a failed hook', `describe('s', () => { test('a'); after(() => { throw Error('why') }) })`, /why/],
  ['a file that does not load', `throw Error('why')`, /why/],
  ['a killed process', `test('a'); setTimeout(() => process.kill(process.pid, 'SIGKILL'), 50)`, /SIGKILL/],
] as const) {
  test(`the test report counts ${kind} as a failure, and shows its cause`, async (t) => {
    const output = await reportOn(t, code);
    assert.match(output, expected);
    assert.match(output, /✖ sample.mjs \([^]*Failed:\n {2}sample.mjs: .*\n {4}\S[^]*\d+ passed, 1 failed/);
  });
}
