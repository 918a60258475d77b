/** The test runner behind `npm test`. */
import { execFileSync } from 'node:child_process';
import { chmodSync, existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { availableParallelism, constants, setPriority } from 'node:os';
import { join } from 'node:path';
import { run } from 'node:test';
import { parseArgs } from 'node:util';
import { buildShim } from '../../src/compute/shim/build.ts';
import { writeBatches } from './batch.ts';
import { Report } from './report.ts';
import { scratchParent } from './scratch.ts';
import { selectFiles, TIERS, tierOf } from './tiers.ts';

const USAGE = `Usage: npm test -- [OPTION]... [AREA]...
An area is any part of a test file's path.

  --tier TIER        run only this tier (${TIERS.join(', ')}); can be repeated
  --save-durations   update durations.json, which makes the longest files start first
  --save-names FILE  write the names of the tests to FILE`;
const OPTIONS = {
  help: { type: 'boolean', short: 'h' },
  tier: { type: 'string', multiple: true },
  'no-retries': { type: 'boolean' }, // Accepted for existing scripts. The runner never retries.
  'save-durations': { type: 'boolean' },
  'save-names': { type: 'string' },
} as const;
/** Most files wait for part of their time, so more of them run than there are CPUs. */
const CONCURRENCY = Math.min(availableParallelism() + 2, 8);
const TEST_TIMEOUT_MS = 600_000;
/** Files that need an idle machine. They run last, one at a time. */
const ALONE = new Set([
  // A compute grows when it exceeds its CPU quota, which it cannot reach while other tests take the CPUs.
  'test/end-to-end/compute/compute-size.test.ts',
]);
const DURATIONS_FILE = join(import.meta.dirname, 'durations.json');
/** The order of shorter files makes no difference. */
const SAVED_SECONDS_MIN = 5;

const { options, files } = parseOrExit();
const durations = JSON.parse(readFileSync(DURATIONS_FILE, 'utf8')) as Record<string, number>;

// `strata scrub` lowers its own priority, and would get almost no CPU beside other tests with a higher one.
setPriority(constants.priority.PRIORITY_LOW);

const scratch = mkdtempSync(join(scratchParent(), 'strata-'));
chmodSync(scratch, 0o1777); // Like /tmp: Postgres may run as another user.
process.once('exit', () => rmSync(scratch, { recursive: true, force: true }));
process.env['STRATA_TEST_SCRATCH'] = scratch;
process.env['STRATA_TEST_SEED'] ??= '1';
if (files.some((file) => tierOf(file) === 'end-to-end')) {
  // After a change to the shim, several platforms would compile it at once, and miss their deadline for starting.
  await buildShim(scratch);
  // The package starts faster than the sources.
  execFileSync(process.execPath, ['tools/build-package.ts'], { stdio: 'inherit' });
  process.env['STRATA_MAIN'] = 'dist/main.js';
}

const report = new Report();
const {
  unit = [],
  together = [],
  alone = [],
} = Object.groupBy(files, (file) => (tierOf(file) === 'unit' ? 'unit' : ALONE.has(file) ? 'alone' : 'together'));
together.sort((a, b) => (durations[b] ?? 0) - (durations[a] ?? 0));
await runFiles([...writeBatches(unit, scratch), ...together], CONCURRENCY);
await runFiles(alone, 1);
report.printSummary();
if (options['save-durations']) saveDurations();
if (options['save-names'] !== undefined) writeFileSync(options['save-names'], `${report.names.sort().join('\n')}\n`);
const exitCode = report.failedFiles.size === 0 ? 0 : 1;
// A process that a failed test has left behind may hold a pipe of the runner open.
process.stdout.write('', () => process.exit(exitCode));

function parseOrExit() {
  try {
    const { values, positionals } = parseArgs({ allowPositionals: true, options: OPTIONS });
    if (!values.help) return { options: values, files: selectFiles(values.tier ?? [], positionals) };
    console.log(USAGE);
    return process.exit(0);
  } catch (error) {
    console.error(`${(error as Error).message}\n\n${USAGE}`);
    return process.exit(2);
  }
}

async function runFiles(selected: readonly string[], concurrency: number): Promise<void> {
  if (selected.length === 0) return;
  const execArgv = ['--import', './test/runner/preload.ts', `--test-timeout=${TEST_TIMEOUT_MS}`, '--test-force-exit'];
  await report.print(run({ files: selected, concurrency, execArgv }));
}

function saveDurations(): void {
  const rows = [...new Map([...Object.entries(durations), ...report.seconds])]
    .filter(([file, seconds]) => seconds >= SAVED_SECONDS_MIN && existsSync(file))
    .map(([file, seconds]) => [file, Math.round(seconds)] as const)
    .sort(([a], [b]) => a.localeCompare(b));
  writeFileSync(DURATIONS_FILE, `${JSON.stringify(Object.fromEntries(rows), undefined, 2)}\n`);
}
