/**
 * Runs a script such as `test/hosts`, which calls `node --test` in its own surroundings, and returns the events of the
 * tests. The exit status alone would not show skipped tests. The script uses this module as its reporter
 * (STRATA_TEST_REPORTER), which prints each event as a line of JSON.
 */
import { spawn } from 'node:child_process';
import { createInterface } from 'node:readline';
import type { TestEvent } from 'node:test/reporters';
import { inspect } from 'node:util';

const PREFIX = 'test event: ';
/** How long to read after the script has exited. A server that it has left running may hold its output open. */
const DRAIN_MS = 5000;

export async function* scriptEvents(command: readonly string[], shared: NodeJS.ProcessEnv): AsyncIterable<TestEvent> {
  const env = { ...shared, STRATA_TEST_REPORTER: import.meta.filename };
  const child = spawn('sh', ['-c', 'exec "$@" 2>&1', '-', ...command], {
    env,
    stdio: ['ignore', 'pipe', 'inherit'],
    detached: true,
  });
  const stop = (): void => void process.kill(-child.pid!, 'SIGTERM');
  process.prependOnceListener('exit', stop);
  const lines = createInterface(child.stdout);
  const exited = new Promise<number | string | null>((resolve) => {
    child.once('exit', (code, signal) => {
      process.off('exit', stop);
      setTimeout(() => lines.close(), DRAIN_MS).unref();
      resolve(code ?? signal);
    });
  });
  let hasFailed = false;
  for await (const line of lines) {
    const start = line.indexOf(PREFIX);
    const event: TestEvent =
      start === -1
        ? { type: 'test:stdout', data: { file: '', message: line } }
        : JSON.parse(line.slice(start + PREFIX.length));
    if (event.type === 'test:fail') {
      hasFailed = true;
      const { error } = event.data.details;
      event.data.details.error = Object.assign(new Error(), error);
    }
    yield event;
  }
  const status = await exited;
  if (status !== 0 && !hasFailed) yield failureEvent(command.join(' '), `it has exited with ${status}`);
}

/** Returns the event of a failure that node:test has not seen. */
export function failureEvent(name: string, text: string): TestEvent {
  const error = Object.assign(new Error(), { stack: text });
  return { type: 'test:fail', data: { name, nesting: 0, details: { duration_ms: 0, error } } } as TestEvent;
}

// node:test requires a reporter to be the default export.
// oxlint-disable-next-line import/no-default-export
export default async function* printEvents(events: AsyncIterable<TestEvent>): AsyncIterable<string> {
  const keepError = (_: string, value: unknown): unknown =>
    value instanceof Error
      ? { stack: inspect(value.cause ?? value), failureType: Reflect.get(value, 'failureType') }
      : value;
  for await (const event of events) {
    if (/^test:(pass|fail|std|diagnostic)/.test(event.type)) yield `${PREFIX}${JSON.stringify(event, keepError)}\n`;
  }
}
