/** The `spec` report of node:test, followed by the skipped tests, the slowest files and the failed files. */
import { relative } from 'node:path';
import { Readable } from 'node:stream';
import { pipeline } from 'node:stream/promises';
import { inspect } from 'node:util';
import { spec, type TestEvent } from 'node:test/reporters';

const SLOWEST_COUNT = 10;

export class Report {
  /** By file. */
  readonly seconds = new Map<string, number>();
  readonly failedFiles = new Set<string>();
  /** Of all tests and suites, skipped ones included. */
  readonly names: string[] = [];
  readonly #skipped: string[] = [];

  async print(events: AsyncIterable<TestEvent>): Promise<void> {
    await pipeline(Readable.from(this.#noted(events)), new spec(), process.stdout, { end: false });
  }

  printSummary(): void {
    const slowest = [...this.seconds].sort(([, a], [, b]) => b - a).slice(0, SLOWEST_COUNT);
    printList('Skipped tests', this.#skipped);
    printList(
      'Slowest files',
      slowest.map(([file, seconds]) => `${seconds.toFixed(1).padStart(6)} s  ${file}`),
    );
    printList('Failed files', [...this.failedFiles]);
  }

  async *#noted(events: AsyncIterable<TestEvent>): AsyncGenerator<TestEvent> {
    for await (const event of events) {
      const { type, data } = event;
      if (type === 'test:pass' || type === 'test:fail') this.names.push(data.name);
      if (type === 'test:pass' && data.skip !== undefined) this.#skipped.push(`${data.name}: ${data.skip}`);
      if (type === 'test:fail') this.failedFiles.add(fileOf(data));
      if (type === 'test:complete' && data.nesting === 0 && data.name.endsWith('.test.ts')) {
        this.seconds.set(data.name, data.details.duration_ms / 1000);
      }
      yield event;
      if (type === 'test:fail' && !isSuiteFailure(data.details.error)) {
        // The spec reporter shows errors only at the end of the run.
        const message = inspect(data.details.error.cause ?? data.details.error);
        yield { type: 'test:diagnostic', data: { nesting: data.nesting, message, level: 'error' } };
      }
    }
  }
}

/** A test may be defined in a shared file, and run by a test file or by a batch (batch.ts). */
function fileOf({ name, entryFile, file }: { name: string; entryFile?: string; file?: string }): string {
  return relative('', [entryFile, name].find((path) => path?.endsWith('.test.ts')) ?? file ?? '');
}

function isSuiteFailure(error: Error): boolean {
  return 'failureType' in error && error.failureType === 'subtestsFailed';
}

function printList(title: string, lines: readonly string[]): void {
  if (lines.length > 0) console.log(`\n${title}:\n${lines.map((line) => `  ${line}`).join('\n')}`);
}
