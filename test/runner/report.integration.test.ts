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

interface Run {
  readonly members?: string[];
  readonly only?: string;
  readonly options?: string[];
  readonly stallMs?: number;
}

async function reportOn(
  t: TestContext,
  code: string,
  { options = [], stallMs = 0, ...job }: Run = {},
): Promise<string> {
  const cwd = mkdtempSync(join(tmpdir(), 'strata-report-'));
  t.after(() => rmSync(cwd, { recursive: true }));
  writeFileSync(join(cwd, 'sample.mjs'), `import { after, describe, test } from 'node:test';\n${code}`);
  const runner = `import { run } from 'node:test';
    import { Report } from '${new URL('report.ts', import.meta.url).href}';
    const report = new Report(1, false);
    const execArgv = ['--import=${new URL('blocking-output.ts', import.meta.url).href}', ...${JSON.stringify(options)}];
    const events = run({ files: ['sample.mjs'], execArgv });
    events.once('test:pass', () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ${stallMs}));
    await report.follow({ file: 'sample.mjs', ...${JSON.stringify(job)} }, events);
    report.printSummary();`;
  writeFileSync(join(cwd, 'runner.mjs'), runner);
  return (await promisify(execFile)(process.execPath, ['runner.mjs'], { cwd, env: {} })).stdout;
}

test('the report prints one line for a passing file, and counts skipped tests by reason', async (t) => {
  const code = `describe('s', () => { test('a', () => console.log('noise')); test('b', { skip: 'no psql' }) })`;
  const expected =
    /^\[1\/1\] +0:\d\d ✔ sample.mjs \(\d+ s, \d+ s of CPU, 1 skipped\)\s+Skipped:\s+1 {2}no psql\s+Tests: 1 passed, 0 failed, 1 skipped/;
  assert.match(await reportOn(t, code), expected);
});

test('the report shows a file in which no test has run as skipped, and counts suites apart', async (t) => {
  const output = await reportOn(t, `describe('s', { skip: 'slow' }, () => { test('a'); test('b') })`);
  assert.match(
    output,
    /- skipped sample.mjs \(slow\)[^]*whole suites skipped: 1\nFiles: 0 passed, 0 failed, 1 skipped/,
  );
});

test('the report has every result of a process that exits while the runner is busy', async (t) => {
  const code = `for (let n = 0; n < 1000; n++) test('name '.repeat(50) + n, () => {})`;
  assert.match(await reportOn(t, code, { options: ['--test-force-exit'], stallMs: 2000 }), /Tests: 1000 passed/);
});

test('a file fails if the test that the quick suite names has not run', async (t) => {
  const output = await reportOn(t, `test('a', { skip: 'no psql' })`, { only: 'a' });
  assert.match(output, /no test with "a" in its name has run[^]*0 passed, 1 failed/);
});

test('a batch fails if one of its files has no result', async (t) => {
  const output = await reportOn(t, `describe('a.test.ts', () => test('a'))`, { members: ['a.test.ts', 'b.test.ts'] });
  assert.match(output, /without a result for b.test.ts[^]*1 passed, 1 failed/);
});

for (const [kind, code, expected] of [
  ['a failed test', `describe('s', () => test('a', () => { console.log('clue'); throw Error('why') }))`, /why[^]*clue/],
  ['a failed hook', `describe('s', () => { test('a'); after(() => { throw Error('why') }) })`, /why/],
  ['a file that does not load', `throw Error('why')`, /why/],
  ['a file without tests', '', /has reported no test/],
  [
    'an early exit with status 0',
    `test('a'); test('b', () => new Promise(() => setTimeout(() => process.exit(0), 50)))`,
    /before the end of its tests|has reported no test/,
  ],
  ['a killed process', `test('a'); setTimeout(() => process.kill(process.pid, 'SIGKILL'), 50)`, /SIGKILL/],
] as const) {
  test(`the test report counts ${kind} as a failure, and shows its cause`, async (t) => {
    const output = await reportOn(t, code);
    assert.match(output, expected);
    assert.match(output, /✖ sample.mjs \([^]*Failed:\n {2}sample.mjs(: .*)?\n {4}\S[^]*\d+ passed, 1 failed/);
  });
}
