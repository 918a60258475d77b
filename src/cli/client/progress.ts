/** Progress and interruption of long commands. Progress is one line on standard error every few seconds. */
import { setTimeout as sleep } from 'node:timers/promises';
import type { CliContext } from './context.ts';
import { CliError } from '../../base/cli-error.ts';
import { type ByteProgress, formatBytes, formatProgress } from '../../base/format.ts';

const PROGRESS_INTERVAL_MS = 2_000;
const POLL_MS = 200;

/** Returns a callback that prints `describe(progress)` at most once per `PROGRESS_INTERVAL_MS`. */
export function throttledPrinter<T>(
  context: CliContext,
  describe: (progress: T, elapsedMs: number) => string,
): (progress: T) => void {
  const startedMs = context.now();
  let printedMs = startedMs;
  return (progress) => {
    const nowMs = context.now();
    if (nowMs - printedMs < PROGRESS_INTERVAL_MS) return;
    printedMs = nowMs;
    context.printError(describe(progress, nowMs - startedMs));
  };
}

/** Returns a callback that prints progress such as `45 %, 1.20 GB of 2.70 GB, 310 MB/s`. */
export function byteProgressPrinter(context: CliContext): (progress: ByteProgress) => void {
  return throttledPrinter<ByteProgress>(context, ({ doneBytes, totalBytes }, elapsedMs) => {
    const percent = Math.floor((100 * doneBytes) / Math.max(totalBytes, 1));
    const speed = formatBytes((doneBytes / Math.max(elapsedMs, 1)) * 1000);
    return `${percent} %, ${formatProgress({ doneBytes, totalBytes })}, ${speed}/s`;
  });
}

/** Turns the first of each signal into an abort until it is disposed, so that a long command can clean up. */
export function catchSignals(
  names: readonly NodeJS.Signals[],
  reasonOf: (name: NodeJS.Signals) => unknown = () => new CliError('interrupted'),
): Disposable & { readonly signal: AbortSignal } {
  const controller = new AbortController();
  const abort = (name: NodeJS.Signals) => controller.abort(reasonOf(name));
  for (const name of names) process.once(name, abort);
  return { signal: controller.signal, [Symbol.dispose]: () => names.forEach((name) => process.off(name, abort)) };
}

/** Prints the progress of a job until `poll` says that it has ended. Resolves to true if a signal cancelled it. */
export async function watchJob(
  context: CliContext,
  what: string,
  cancel: () => Promise<unknown>,
  poll: (print: (progress: ByteProgress) => void) => Promise<boolean>,
): Promise<boolean> {
  using interrupted = catchSignals(['SIGINT', 'SIGTERM']);
  interrupted.signal.addEventListener('abort', () => {
    context.printError(`cancelling the ${what}`);
    cancel().catch((error: Error) => context.printError(`could not cancel the ${what}: ${error.message}`));
  });
  const print = byteProgressPrinter(context);
  do await sleep(POLL_MS);
  while (!(await poll(print)));
  return interrupted.signal.aborted;
}
