/**
 * Logging: pino writes JSON lines to standard error or to a file. The platform keeps one file per process in the data
 * directory. Each line has the ID of the current request, if any (request-id.ts). The values of keys that hold secrets
 * are redacted.
 */
import { type Logger, pino } from 'pino';
import { openLogFile } from './log-file.ts';
import { LogWriter } from './log-writer.ts';
import { currentRequestId } from './request-id.ts';

export type { Logger };

export interface LogOptions {
  readonly name: string;
  /** The log file. Defaults to standard error. */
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
