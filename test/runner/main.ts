/** The test runner behind `npm test`, `npm run test:all` and `npm run test:changed`. */
import { execFileSync } from 'node:child_process';
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { availableParallelism, constants, setPriority } from 'node:os';
import { join } from 'node:path';
import { run } from 'node:test';
import { parseArgs } from 'node:util';
import { forEachLimited } from '../../src/base/concurrency/all-done.ts';
import { buildNativeLibrary } from '../../src/base/native-library.ts';
import { provideInstallation } from '../../src/compute/process/installation.ts';
import { PG_VERSIONS } from '../../src/postgres/version.ts';
import { NATIVE_LIBRARIES } from '../../tools/native-libraries.ts';
import { writeBatches } from './batch.ts';
import { changedPaths, cleanCommit, saveTestedCommit, TESTED_COMMIT_FILE } from './changes.ts';
import { DURATIONS_FILE, estimateMinutes, readDurations, saveDurations } from './durations.ts';
import { type Job, nameOf, pendingAfter, planRun } from './plan.ts';
import { Report } from './report.ts';
import { scratchParent } from './scratch.ts';
import { type Tier, TIERS, tierOf } from './tiers.ts';

const USAGE = `Usage: npm test -- [OPTION]... [AREA]...
Runs the quick suite, or all test files whose path contains an AREA.

  --all              run all tests
  --changed          run the quick suite, and the tests for the changes since ${TESTED_COMMIT_FILE}
  --since COMMIT     run the quick suite, and the tests for the changes since COMMIT
  --tier TIER        run all files of this tier (${TIERS.join(', ')}); can be repeated
  --list             print the selected files instead of running them
  --max-minutes N    fail at once if the selected files would take more than N minutes
  --verbose          print each test, the output of files that pass, and the slowest files
  --save-commit      write the current commit, and the files that CI must still run, to ${TESTED_COMMIT_FILE}
  --save-durations   update durations.json, which makes the longest files start first
  --save-names FILE  write the names of the tests to FILE`;
const OPTIONS = {
  help: { type: 'boolean', short: 'h' },
  all: { type: 'boolean' },
  changed: { type: 'boolean' },
  since: { type: 'string' },
  tier: { type: 'string', multiple: true },
  list: { type: 'boolean' },
  'max-minutes': { type: 'string' },
  verbose: { type: 'boolean' },
  // `--no-retries` has no effect, because the runner never retries a test. The option is accepted so that existing
  // scripts keep working.
  'no-retries': { type: 'boolean' },
  'save-commit': { type: 'boolean' },
  'save-durations': { type: 'boolean' },
  'save-names': { type: 'string' },
} as const;
/**
 * Number of files that run at once. It exceeds the number of CPUs, because most files spend part of their time waiting.
 */
const CONCURRENCY = Math.min(availableParallelism() + 2, 8);
const TEST_TIMEOUT_MS = 600_000;
/** Test files that need an idle machine. They run last, one at a time. */
const ALONE = new Set([
  // This autoscaling test needs a compute to use up its CPU quota, which is impossible while other tests take the CPUs.
  'test/end-to-end/compute/compute-size.test.ts',
]);

const { options, plan, commit } = parseOrExit();
console.error(`Selected ${plan.jobs.length} test ${plan.jobs.length === 1 ? 'file' : 'files'}: ${plan.description}`);
const minutes = estimateMinutes(plan.jobs, CONCURRENCY);
if (minutes > 1) console.error(`By their recorded times, they take about ${minutes} minutes`);
if (minutes > Number(options['max-minutes'] ?? Infinity)) {
  console.error(
    `That exceeds the limit of ${options['max-minutes']} minutes. ` +
      `Run "npm run test:changed -- --save-commit", and commit ${TESTED_COMMIT_FILE}.`,
  );
  process.exit(1);
}
if (options.list) console.log(plan.jobs.map(nameOf).join('\n'));
const exitCode = options.list || (await runTests(plan.jobs)) ? 0 : 1;
// Exit explicitly, because a process that a failed test has left behind may hold a pipe of the runner open.
process.stdout.write('', () => process.exit(exitCode));

function parseOrExit() {
  try {
    const { values, positionals } = parseArgs({ allowPositionals: true, options: OPTIONS });
    if (values.help) {
      console.log(USAGE);
      return process.exit(0);
    }
    if (!/^\d+$/.test(values['max-minutes'] ?? '0')) {
      throw new Error(`--max-minutes takes a whole number, not "${values['max-minutes']}"`);
    }
    const plan = planRun({ ...values, areas: positionals });
    return { options: values, plan, commit: values['save-commit'] ? cleanCommit() : undefined };
  } catch (error) {
    console.error(`${(error as Error).message}\n\n${USAGE}`);
    return process.exit(2);
  }
}

/** Runs the jobs, and returns true if all of them pass. */
async function runTests(jobs: readonly Job[]): Promise<boolean> {
  const scratch = await prepare(new Set(jobs.map(({ file }) => tierOf(file))));
  const {
    unit = [],
    together = [],
    alone = [],
  } = Object.groupBy(jobs, ({ file }) => (tierOf(file) === 'unit' ? 'unit' : ALONE.has(file) ? 'alone' : 'together'));
  const durations = readDurations();
  together.sort((a, b) => (durations.get(b.file) ?? 0) - (durations.get(a.file) ?? 0));
  const unitFiles = unit.map(({ file }) => file);
  const batches = writeBatches(unitFiles, scratch).map((file) => ({ file }));

  const report = new Report(batches.length + together.length + alone.length, options.verbose === true);
  // Save at exit, so that an interrupted run also records the files that have passed.
  if (commit !== undefined) process.once('exit', () => saveProgress(commit, report));
  await forEachLimited([...batches, ...together], CONCURRENCY, (job) => runJob(job, report));
  for (const job of alone) await runJob(job, report);
  report.printSummary();

  if (options['save-durations']) saveDurations(report.seconds);
  if (options['save-names'] !== undefined) writeFileSync(options['save-names'], `${report.names.sort().join('\n')}\n`);
  return report.failures.length === 0;
}

function saveProgress(commit: string, report: Report): void {
  if (changedPaths(commit)?.some((path) => path !== DURATIONS_FILE) !== false) {
    return console.log(`The working tree has changed during the run, so ${TESTED_COMMIT_FILE} stays as it is`);
  }
  const pendingFiles = pendingAfter(report.passedJobs);
  saveTestedCommit({ commit, pendingFiles });
  console.log(`Wrote ${commit} and ${pendingFiles.length} pending test files to ${TESTED_COMMIT_FILE}`);
}

/** Sets up the environment that the test processes inherit, and returns their temporary directory. */
async function prepare(tiers: ReadonlySet<Tier>): Promise<string> {
  // Run all tests at low priority. `strata scrub` lowers its own priority, and would otherwise get almost no CPU.
  setPriority(constants.priority.PRIORITY_LOW);
  const scratch = mkdtempSync(join(scratchParent(), 'strata-'));
  // Make the directory writable for all users, like /tmp, because Postgres may run as another user.
  chmodSync(scratch, 0o1777);
  process.once('exit', () => rmSync(scratch, { recursive: true, force: true, maxRetries: 20 }));
  // Exit explicitly on SIGINT, because the default action would skip the exit handler that removes the scratch
  // directory.
  process.once('SIGINT', () => process.exit(130));
  process.env['STRATA_TEST_SCRATCH'] = scratch;
  process.env['STRATA_TEST_SEED'] ??= '1';
  // Compile the native libraries now. Otherwise, after a change to the C code, several platforms would compile them at
  // once. Unit tests cannot compile them, because they must not start a process.
  await Promise.all(NATIVE_LIBRARIES.map((sources) => buildNativeLibrary(sources, scratch)));
  if (tiers.has('integration') || tiers.has('end-to-end')) {
    // Download Postgres once. On a new machine, each of the first test files would otherwise download it.
    await Promise.all(PG_VERSIONS.map((pgVersion) => provideInstallation({ pgVersion }, console.error)));
  }
  if (tiers.has('end-to-end')) {
    // Run the platforms from the built package, which starts faster than the sources.
    execFileSync(process.execPath, ['tools/build-package.ts'], { stdio: 'inherit' });
    process.env['STRATA_MAIN'] = 'dist/main.js';
  }
  return scratch;
}

/**
 * Runs one job in its own node:test run, because a shared run withholds a file's events until all earlier files have
 * ended.
 */
async function runJob(job: Job, report: Report): Promise<void> {
  const execArgv = ['--import', './test/runner/preload.ts', `--test-timeout=${TEST_TIMEOUT_MS}`, '--test-force-exit'];
  const env = { ...process.env, ...(job.major !== undefined && { STRATA_TEST_PG_VERSION: String(job.major) }) };
  await report.follow(job, run({ files: [job.file], execArgv, env, testNamePatterns: job.only }));
}
