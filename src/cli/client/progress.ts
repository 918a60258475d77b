/** Progress reports for long operations: one line on standard error every few seconds. */
import type { CliContext } from './context.ts';
import { formatBytes } from '../../base/format.ts';

const PROGRESS_INTERVAL_MS = 2_000;

export interface ByteProgress {
  readonly doneBytes: number;
  readonly totalBytes: number;
}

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
    return `${percent} %, ${formatBytes(doneBytes)} of ${formatBytes(totalBytes)}, ${speed}/s`;
  });
}
