/**
 * Logging: JSON lines by pino, to standard error or to a file (the platform keeps one file per process in the data directory).
 * Each line has the id of the request that it is about, if there is one (request-id.ts). Values of keys that hold secrets are replaced before they are written.
 */
import { type Logger, pino } from 'pino';
import { openLogFile } from './log-file.ts';
import { LogWriter } from './log-writer.ts';
import { currentRequestId } from './request-id.ts';

export type { Logger };

export interface LogOptions {
  readonly name: string;
  /** Absent: standard error. */
  readonly file?: string;
  readonly copiesToStderr?: boolean;
  readonly level?: string;
}

const STDERR = 2;
const WARN = 40;

export function createLog(options: LogOptions): Logger {
  const level = options.level ?? process.env['STRATA_LOG_LEVEL'] ?? 'info';
  const redact = [
    'password',
    'token',
    'secret',
    '*.password',
    '*.token',
    '*.tokens',
    '*.secret',
    'req.headers.authorization',
  ];
  const describeLoss = (lineCount: number): string => {
    const msg = `${lineCount} log lines could not be written`;
    return `${JSON.stringify({ level: WARN, time: Date.now(), pid: process.pid, name: options.name, msg })}\n`;
  };
  const files = options.file === undefined ? [] : [openLogFile(options.file)];
  if (files.length === 0 || options.copiesToStderr === true) files.push(STDERR);
  const writers = files.map((file) => new LogWriter(file, describeLoss));
  const target = { write: (line: string) => writers.forEach((writer) => writer.write(line)) };
  const mixin = (): object => {
    const requestId = currentRequestId();
    return requestId === undefined ? {} : { requestId };
  };
  return pino({ name: options.name, level, redact, mixin }, target);
}
