/**
 * Loaded into each Node process of a coverage run (main.ts). Reports the code that has run every second, and not only
 * at the exit as NODE_V8_COVERAGE does, because some tests kill their platform.
 */
import { randomUUID } from 'node:crypto';
import { renameSync, writeFileSync } from 'node:fs';
import { Session } from 'node:inspector';
import { join } from 'node:path';

/** For each script's URL, nested ranges of offsets, outermost first, each with the number of times that it ran. */
export type Sample = [url: string, ranges: [start: number, end: number, count: number][]][];

const INTERVAL_MS = 1_000;
/** The query of this module's URL names the directory, because some services get only a part of the environment. */
const directory = new URL(import.meta.url).searchParams.get('to')!;
const session = new Session();

function report(): void {
  session.post('Profiler.takePreciseCoverage', (_, { result }) => {
    const sample: Sample = result
      .filter(({ url }) => url.startsWith('file:') && !/\/node_modules\/|\.test\.ts$/.test(url))
      .map(({ url, functions }) => [
        url,
        functions.flatMap(({ ranges }) => ranges).map((range) => [range.startOffset, range.endOffset, range.count]),
      ]);
    const path = join(directory, randomUUID());
    try {
      writeFileSync(path, JSON.stringify(sample), { mode: 0o644 });
      renameSync(path, `${path}.json`);
    } catch {
      // A process that a test has confined, or that outlives the run, cannot report.
    }
  });
}

session.connect();
session.post('Profiler.enable');
session.post('Profiler.startPreciseCoverage', { callCount: true, detailed: true });
setInterval(report, INTERVAL_MS).unref();
process.on('exit', report);
