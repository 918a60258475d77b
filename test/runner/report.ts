/** Prints a line for each test file that ends, each failure when it occurs, and a summary. */
import { basename, relative } from 'node:path';
import type { TestEvent } from 'node:test/reporters';
import { inspect } from 'node:util';
import { SLOW_REASON } from '../extent.ts';
import { CPU_PREFIX } from './cpu-time.ts';
import { type Job, nameOf } from './plan.ts';

const SLOWEST_COUNT = 10;
/** The summary repeats the start of each error, because a CI service may keep only the end of a long log. */
const SUMMARY_ERROR_LINES = 20;
const MARKS = { passed: '✔', failed: '✖', skipped: '- skipped' };

/** A file is `skipped` if none of its tests has run. */
export type Outcome = 'passed' | 'failed' | 'skipped';

export interface Result {
  readonly outcome: Outcome;
  /** The reason of each skipped test or suite. */
  readonly skipReasons: readonly string[];
}

interface Tally {
  passedCount: number;
  readonly skipReasons: string[];
}

export class Report {
  /** Duration in seconds, by test file. */
  readonly seconds = new Map<string, number>();
  /** The names of all tests and suites, including skipped ones. */
  readonly names: string[] = [];
  /** One message per failed test, with the test's name and the first lines of its error. */
  readonly failures: string[] = [];
  /** The results of the jobs that have ended, by name. Each member of a batch has its own. */
  readonly results = new Map<string, Result>();
  readonly #skipReasons: string[] = [];
  readonly #jobCount: number;
  readonly #isVerbose: boolean;
  #endedCount = 0;
  #passedCount = 0;
  #cpuSeconds = 0;
  /** node:test does not run the function of a skipped suite, so the number of its tests is unknown. */
  #skippedSuiteCount = 0;

  constructor(jobCount: number, isVerbose: boolean) {
    this.#jobCount = jobCount;
    this.#isVerbose = isVerbose;
  }

  /** Reads the events of one job. Its output is printed only if it fails, or if the report is verbose. */
  async follow(job: Job, events: AsyncIterable<TestEvent>): Promise<void> {
    const startMs = performance.now();
    const isBatch = job.members !== undefined;
    const jobName = isBatch ? basename(job.file, '.mjs') : nameOf(job);
    const output: string[] = [];
    let hasFailed = false;
    let hasEnded = false;
    let cpuSeconds = 0;
    let testLine: number | undefined;
    const tallies = new Map<string, Tally>();
    let tally: Tally = { passedCount: 0, skipReasons: [] };
    if (!isBatch) tallies.set(jobName, tally);
    for await (const { type, data } of events) {
      if (type === 'test:stdout' || type === 'test:stderr') {
        if (data.message.startsWith(CPU_PREFIX.file)) cpuSeconds = Number(data.message.slice(CPU_PREFIX.file.length));
        else output.push(data.message.trimEnd());
      }
      if (type === 'test:diagnostic' && data.file !== undefined) {
        if (!data.message.startsWith(CPU_PREFIX.test)) output.push(`ℹ ${data.message}`);
        else if (testLine !== undefined)
          output[testLine] += ` (${data.message.slice(CPU_PREFIX.test.length)} s of CPU)`;
      }
      if (type === 'test:summary' && data.file !== undefined) hasEnded = true;
      if (type !== 'test:pass' && type !== 'test:fail') continue;
      const { name, details, skip } = data;
      const seconds = details.duration_ms / 1000;
      testLine = undefined;
      if (job.major === undefined) this.names.push(name);
      if (isBatch && data.nesting === 0 && name.endsWith('.test.ts')) {
        // The suite of a batch's member is reported after its tests.
        this.seconds.set(name, seconds);
        tallies.set(name, tally);
        tally = { passedCount: 0, skipReasons: [] };
      }
      // node:test reports a file without tests as one passed test.
      const isTest = details.type !== 'suite' && !name.endsWith(job.file);
      if (type === 'test:fail') {
        const { error } = data.details;
        // Skip a suite's failure that only repeats the reported failure of one of its tests.
        if (hasFailed && 'failureType' in error && error.failureType === 'subtestsFailed') continue;
        hasFailed = true;
        this.#fail(`${isBatch ? relative('', data.file ?? job.file) : jobName}: ${name}`, error);
      } else if (skip !== undefined) {
        tally.skipReasons.push(typeof skip === 'string' ? skip : 'no reason given');
        if (details.type === 'suite') this.#skippedSuiteCount++;
        if (this.#isVerbose) output.push(`- ${name}: skipped`);
      } else if (isTest) {
        tally.passedCount++;
        this.#passedCount++;
        if (this.#isVerbose) testLine = output.push(`✔ ${name} (${seconds.toFixed(1)} s)`) - 1;
      }
    }
    const unreported = job.members?.filter((name) => !tallies.has(name)) ?? [];
    if (unreported.length > 0 && !hasFailed) {
      hasFailed = true;
      this.#fail(jobName, new Error(`the process has ended without a result for ${unreported.join(', ')}`));
    }
    if (job.only !== undefined && tally.passedCount === 0 && !hasFailed) {
      hasFailed = true;
      this.#fail(jobName, new Error(`no test with "${job.only}" in its name has run`));
    }
    // In the slow run, a skipped suite that has only some slow tests reports nothing.
    const empty = [...tallies].find(([, each]) => each.passedCount + each.skipReasons.length === 0 && !job.isSlow);
    if (empty !== undefined && !hasFailed) {
      hasFailed = true;
      this.#fail(empty[0], new Error('the file has reported no test'));
    }
    // node:test counts a file as passed if its process exits with status 0 before the last test.
    if (!hasEnded && !hasFailed) {
      hasFailed = true;
      this.#fail(jobName, new Error('the process has exited before the end of its tests'));
    }
    const seconds = (performance.now() - startMs) / 1000;
    this.#cpuSeconds += cpuSeconds;
    if (job.major === undefined && !job.only && !isBatch) this.seconds.set(job.file, seconds);
    for (const name of job.members ?? [jobName]) {
      const { passedCount = 0, skipReasons = [] } = tallies.get(name) ?? {};
      this.results.set(name, { outcome: hasFailed ? 'failed' : passedCount > 0 ? 'passed' : 'skipped', skipReasons });
    }
    const skipReasons = [...tallies.values()].flatMap((each) => each.skipReasons);
    this.#skipReasons.push(...skipReasons);
    const outcome = this.results.get(jobName)?.outcome ?? (hasFailed ? 'failed' : 'passed');
    const skippedCount = skipReasons.filter((reason) => reason !== SLOW_REASON).length;
    const times = `${seconds.toFixed(0)} s, ${cpuSeconds.toFixed(0)} s of CPU`;
    const note =
      outcome === 'skipped'
        ? (skipReasons[0] ?? 'it has no slow tests')
        : `${times}${skippedCount > 0 ? `, ${skippedCount} skipped` : ''}`;
    const position = `${++this.#endedCount}`.padStart(`${this.#jobCount}`.length);
    console.log(`[${position}/${this.#jobCount}] ${formatClock()} ${MARKS[outcome]} ${jobName} (${note})`);
    if (output.length > 0 && (hasFailed || this.#isVerbose)) console.log(indent(output.join('\n')));
  }

  printSummary(): void {
    if (this.#isVerbose) {
      const slowest = [...this.seconds].sort(([, a], [, b]) => b - a).slice(0, SLOWEST_COUNT);
      printList(
        'Slowest files',
        slowest.map(([file, seconds]) => `${seconds.toFixed(1).padStart(6)} s  ${file}`),
      );
    }
    const shorten = (reason: string): string =>
      !this.#isVerbose && /^there (is|are) no /.test(reason) ? 'a program is missing: --verbose names it' : reason;
    const skipped = [...Map.groupBy(this.#skipReasons, shorten)];
    printList('Skipped', skipped.map(([reason, { length }]) => `${`${length}`.padStart(3)}  ${reason}`).sort());
    const filesWith = (wanted: Outcome) =>
      [...this.results.keys()].filter((name) => this.results.get(name)!.outcome === wanted);
    printList('Skipped files', filesWith('skipped'));
    printList('Failed', this.failures);
    const skippedCount = this.#skipReasons.length - this.#skippedSuiteCount;
    const suites = this.#skippedSuiteCount > 0 ? `; whole suites skipped: ${this.#skippedSuiteCount}` : '';
    console.log(
      `\nTests: ${this.#passedCount} passed, ${this.failures.length} failed, ${skippedCount} skipped${suites}`,
    );
    const files = (['passed', 'failed', 'skipped'] as const).map((each) => `${filesWith(each).length} ${each}`);
    console.log(`Files: ${files.join(', ')} in ${formatClock().trim()}, with ${Math.round(this.#cpuSeconds)} s of CPU`);
  }

  #fail(test: string, error: Error): void {
    const details = indent(inspect(typeof error.cause === 'object' ? error.cause : error));
    this.failures.push([test, ...details.split('\n', SUMMARY_ERROR_LINES)].join('\n'));
    console.log(`✖ ${test}\n${details}`);
  }
}

/** Formats the time since the runner started as minutes and seconds. */
function formatClock(): string {
  const seconds = Math.round(process.uptime());
  return `${Math.floor(seconds / 60)}:${`${seconds % 60}`.padStart(2, '0')}`.padStart(5);
}

function indent(text: string): string {
  return text.replaceAll(/^/gm, '    ');
}

function printList(title: string, lines: readonly string[]): void {
  if (lines.length > 0) console.log(`\n${title}:\n${lines.map((line) => `  ${line}`).join('\n')}`);
}
