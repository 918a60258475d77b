/** Prints a line for each test file that ends, each failure when it occurs, and a summary. */
import { basename, isAbsolute, relative } from 'node:path';
import type { TestEvent } from 'node:test/reporters';
import { inspect } from 'node:util';
import { type Job, nameOf } from './plan.ts';

const SLOWEST_COUNT = 10;
/** The summary repeats the start of each error, because a CI service may keep only the end of a long log. */
const SUMMARY_ERROR_LINES = 20;

export class Report {
  /** Duration in seconds, by test file. */
  readonly seconds = new Map<string, number>();
  /** The names of all tests and suites, including skipped ones. */
  readonly names: string[] = [];
  /** One message per failed test, with the test's name and the first lines of its error. */
  readonly failures: string[] = [];
  /** The names of the jobs that have ended without a failure. */
  readonly passedJobs = new Set<string>();
  readonly #skipReasons: string[] = [];
  readonly #jobCount: number;
  readonly #isVerbose: boolean;
  #endedCount = 0;
  #passedCount = 0;

  constructor(jobCount: number, isVerbose: boolean) {
    this.#jobCount = jobCount;
    this.#isVerbose = isVerbose;
  }

  /** Reads the events of one job. Its output is printed only if it fails, or if the report is verbose. */
  async follow(job: Job, events: AsyncIterable<TestEvent>): Promise<void> {
    const startMs = performance.now();
    // Recognize a batch of unit tests by its absolute path. Only the files that batch.ts generates have one.
    const isBatch = isAbsolute(job.file);
    const jobName = isBatch ? basename(job.file, '.mjs') : nameOf(job);
    const output: string[] = [];
    let hasFailed = false;
    for await (const { type, data } of events) {
      if (type === 'test:stdout' || type === 'test:stderr') output.push(data.message.trimEnd());
      if (type === 'test:diagnostic' && data.file !== undefined) output.push(`ℹ ${data.message}`);
      if (type !== 'test:pass' && type !== 'test:fail') continue;
      const { name, details, skip } = data;
      const seconds = details.duration_ms / 1000;
      if (job.major === undefined) this.names.push(name);
      if (isBatch && data.nesting === 0 && name.endsWith('.test.ts')) this.seconds.set(name, seconds);
      if (type === 'test:fail') {
        const { error } = data.details;
        // Skip a suite's failure that only repeats the reported failure of one of its tests.
        if (hasFailed && 'failureType' in error && error.failureType === 'subtestsFailed') continue;
        hasFailed = true;
        this.#fail(`${isBatch ? relative('', data.file ?? job.file) : jobName}: ${name}`, error);
      } else if (skip !== undefined) {
        this.#skipReasons.push(typeof skip === 'string' ? skip : 'no reason given');
        if (this.#isVerbose) output.push(`- ${name}: skipped`);
      } else if (details.type !== 'suite') {
        this.#passedCount++;
        if (this.#isVerbose) output.push(`✔ ${name} (${seconds.toFixed(1)} s)`);
      }
    }
    const seconds = (performance.now() - startMs) / 1000;
    if (job.major === undefined && job.only === undefined && !isBatch) this.seconds.set(job.file, seconds);
    if (!hasFailed) this.passedJobs.add(jobName);
    const position = `${++this.#endedCount}`.padStart(`${this.#jobCount}`.length);
    const mark = hasFailed ? '✖' : '✔';
    console.log(`[${position}/${this.#jobCount}] ${formatClock()} ${mark} ${jobName} (${seconds.toFixed(0)} s)`);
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
    printList('Failed', this.failures);
    const counts = `${this.#passedCount} passed, ${this.failures.length} failed, ${this.#skipReasons.length} skipped`;
    console.log(`\n${counts} in ${formatClock().trim()}`);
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
