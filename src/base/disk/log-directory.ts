/** Lists and reads the log files in a directory. The log called NAME is the file `NAME.log`. */
import { readdirSync } from 'node:fs';
import { basename, join } from 'node:path';
import { lastLines } from './last-lines.ts';

export interface LogSource {
  /** Returns the names of the logs, sorted. */
  names(): Promise<readonly string[]>;
  /**
   * Yields the last `count` lines of the log `name`. With `until`, also yields lines that are appended later, until
   * that signal is aborted.
   */
  lines(name: string, count: number, until?: AbortSignal): AsyncIterable<string>;
}

export function logDirectory(directory: string): LogSource {
  return {
    names: async () =>
      readdirSync(directory)
        .filter((name) => name.endsWith('.log'))
        .map((name) => basename(name, '.log'))
        .sort(),
    lines: (name, count, until) => lastLines(join(directory, `${name}.log`), count, until),
  };
}
