/** Prepares the environment of test files, and runs them. */
import { execFile } from 'node:child_process';
import { hash } from 'node:crypto';
import { chmodSync, existsSync, globSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { constants, setPriority } from 'node:os';
import { basename, join } from 'node:path';
import { run } from 'node:test';
import type { TestEvent } from 'node:test/reporters';
import { promisify } from 'node:util';
import { allDone } from '../../src/base/concurrency/all-done.ts';
import { buildNativeLibrary } from '../../src/base/native-library.ts';
import { provideInstallation } from '../../src/compute/process/installation.ts';
import { SHIM_SOURCES } from '../../src/compute/shim/build.ts';
import { PG_VERSIONS } from '../../src/postgres/version.ts';
import { NATIVE_LIBRARIES } from '../../tools/native-libraries.ts';
import { PINNED_HOST } from '../pinned-host.ts';
import { writeBatches } from './batch.ts';
import { readDurations } from './durations.ts';
import type { Job } from './plan.ts';
import { Report } from './report.ts';
import { Sanitizers } from './sanitizers/sanitizers.ts';
import { schedule } from './scheduler.ts';
import { scratchParent } from './scratch.ts';
import { tierOf } from './tiers.ts';

const TEST_TIMEOUT_MS = 600_000;
const SLOW_TEST_TIMEOUT_MS = 3_600_000;
/** Each build deletes this file with `dist/`. */
const PACKAGE_STAMP = 'dist/.sources';
/** Test files that need an idle machine. They run last, one at a time. */
const ALONE = new Set([
  // Autoscaling tests need a compute to use up its CPU quota, which is impossible while other tests take the CPUs.
  'test/end-to-end/compute/compute-size.test.ts',
  'test/end-to-end/shards/autoscaling.test.ts',
]);

export interface RunOptions {
  readonly isVerbose: boolean;
  readonly isSanitized: boolean;
}

/** Runs the jobs, and prints their results. */
export async function runJobs(jobs: readonly Job[], options: RunOptions): Promise<Report> {
  const groupOf = ({ file, isSlow }: Job) =>
    tierOf(file) === 'unit' && !isSlow ? 'unit' : ALONE.has(file) ? 'alone' : 'together';
  const { unit = [], together = [], alone = [] } = Object.groupBy(jobs, groupOf);
  const durations = readDurations();
  together.sort((a, b) => (durations.get(b.file) ?? 0) - (durations.get(a.file) ?? 0));
  const scratch = createScratch();
  const unitFiles = unit.map(({ file }) => file);
  const batches = writeBatches(unitFiles, scratch);
  const report = new Report(jobs.length - unit.length + batches.length, options.isVerbose);
  const sanitizers = options.isSanitized ? new Sanitizers(scratch) : undefined;
  const env = { STRATA_TEST_SEED: '1', ...PINNED_HOST, ...process.env, ...(await prepare(jobs, scratch, sanitizers)) };
  // Run all tests at low priority. `strata scrub` lowers its own priority, and would otherwise get almost no CPU.
  setPriority(constants.priority.PRIORITY_LOW);
  const runFile = (job: Job) => report.follow(job, fileEvents(job, env, sanitizers));
  await schedule([...together, ...batches], scratch, runFile);
  for (const job of alone) await runFile(job);
  report.printSummary();
  return report;
}

function createScratch(): string {
  const scratch = mkdtempSync(join(scratchParent(), 'strata-'));
  // Make the directory writable for all users, like /tmp, because Postgres may run as another user.
  chmodSync(scratch, 0o1777);
  process.once('exit', () => rmSync(scratch, { recursive: true, force: true, maxRetries: 20 }));
  return scratch;
}

/** Builds and downloads what the jobs share, and returns the environment variables that point to it. */
async function prepare(jobs: readonly Job[], scratch: string, sanitizers?: Sanitizers): Promise<NodeJS.ProcessEnv> {
  const tiers = new Set(jobs.map(({ file }) => tierOf(file)));
  const env: NodeJS.ProcessEnv = { STRATA_TEST_SCRATCH: scratch };
  // Compile the native libraries now. Otherwise, after a change to the C code, several platforms would compile them at
  // once. Unit tests cannot compile them, because they must not start a process.
  const work: Promise<unknown>[] = NATIVE_LIBRARIES.map((sources) => buildNativeLibrary(sources, scratch));
  if (tiers.has('integration') || tiers.has('end-to-end')) {
    // Download Postgres once. On a new machine, each of the first test files would otherwise download it.
    work.push(...PG_VERSIONS.map((pgVersion) => provideInstallation({ pgVersion }, console.error)));
  }
  if (tiers.has('end-to-end')) {
    // Run the platforms from the built package, which starts faster than the sources.
    work.push(providePackage());
    env['STRATA_MAIN'] = 'dist/main.js';
  }
  if (sanitizers !== undefined) {
    work.push(buildSanitizedShim(sanitizers, scratch));
    env['STRATA_TEST_SHIM_FLAGS'] = sanitizers.flags.join('\n');
    // The sanitizers read /proc/self, and write their reports to a common directory.
    env['STRATA_CONFINEMENT'] = 'none';
  }
  await allDone(work);
  return env;
}

/** Builds `dist/`, unless none of its sources has changed since the runner last built it. */
async function providePackage(): Promise<void> {
  const exclude = ['**/*.test.ts', '**/*.tsbuildinfo', 'src/*/build'];
  const sources = globSync(['{src,tools}/**/*.*', 'package*.json'], { exclude }).sort();
  const stamp = hash('sha256', sources.map((file) => `${file} ${statSync(file).ctimeMs}`).join('\n'));
  if (existsSync(PACKAGE_STAMP) && readFileSync(PACKAGE_STAMP, 'utf8') === stamp) return;
  await promisify(execFile)(process.execPath, ['tools/build-package.ts']);
  writeFileSync(PACKAGE_STAMP, stamp);
}

async function buildSanitizedShim({ flags }: Sanitizers, scratch: string): Promise<void> {
  const path = await buildNativeLibrary({ ...SHIM_SOURCES, flags: [...SHIM_SOURCES.flags!, ...flags] }, scratch);
  // The flags contain the scratch directory, so no later run can use the cached copy.
  const cached = join(process.env['NODE_COMPILE_CACHE'] ?? scratch, basename(path));
  process.once('exit', () => rmSync(cached, { force: true }));
}

/**
 * Runs one job in its own node:test run, because a shared run withholds a file's events until all earlier files have
 * ended.
 */
async function* fileEvents(job: Job, shared: NodeJS.ProcessEnv, sanitizers?: Sanitizers): AsyncIterable<TestEvent> {
  const timeoutMs = job.isSlow ? SLOW_TEST_TIMEOUT_MS : TEST_TIMEOUT_MS;
  const imports = ['blocking-output', 'preload'].map((name) => `--import=./test/runner/${name}.ts`);
  const execArgv = [...imports, `--test-timeout=${timeoutMs}`, '--test-force-exit'];
  const env = {
    ...shared,
    ...(job.major !== undefined && { STRATA_TEST_PG_VERSION: String(job.major) }),
    ...(job.isSlow && { STRATA_TEST_SLOW: '1' }),
  };
  const reports = sanitizers?.watch();
  const selection = { only: job.isSlow, testNamePatterns: job.only || undefined, testSkipPatterns: job.except };
  yield* run({ files: [job.file], execArgv, env, ...selection });
  for (const text of reports?.() ?? []) yield failureEvent('a sanitizer has found an error while this file ran', text);
}

/** Returns the event of a failure that node:test has not seen. */
function failureEvent(name: string, text: string): TestEvent {
  const error = Object.assign(new Error(), { stack: text });
  return { type: 'test:fail', data: { name, nesting: 0, details: { duration_ms: 0, error } } } as TestEvent;
}
