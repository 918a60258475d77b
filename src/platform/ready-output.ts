/**
 * The output of `strata start` once it is ready. Standard output is for programs: three lines, or one line of JSON.
 * Standard error is for users, and for the log of a service or container.
 */
import { fstatSync } from 'node:fs';

interface Addresses {
  readonly connectionString: string;
  readonly apiUrl: string;
  /** The console's URL, including a sign-in code. */
  readonly consoleUrl: string;
}

/**
 * The destination of the output of `strata start`. `program` means a pipe or a file. `log` means a log such as
 * systemd's journal, to which secrets must not be printed.
 */
export type Reader = 'terminal' | 'program' | 'log';

export function findReader(environment: NodeJS.ProcessEnv): Reader {
  // JOURNAL_STREAM holds the device and inode of systemd's journal (systemd.exec(5)). Compare them with those of
  // stdout, because a process inherits the variable even if its stdout has been redirected.
  const { dev, ino } = fstatSync(process.stdout.fd, { bigint: true });
  if (environment['STRATA_HIDE_SECRETS'] === '1' || environment['JOURNAL_STREAM'] === `${dev}:${ino}`) return 'log';
  return process.stdout.isTTY && process.stderr.isTTY ? 'terminal' : 'program';
}

export function readyOutput(
  { connectionString, apiUrl, consoleUrl }: Addresses,
  reader: Reader,
  printsJson: boolean,
): { readonly stdout: string; readonly stderr: string } {
  const link =
    reader === 'terminal' ? consoleUrl : `${new URL(consoleUrl).origin}/ (run "strata console" for a sign-in link)`;
  const uri = reader === 'log' ? connectionString.replace(/^(\w+:\/\/[^:@/]*):[^@]*@/, '$1@') : connectionString;
  const ready = { connection_uri: uri, api_url: apiUrl, state: 'ready' };
  return {
    stdout: printsJson ? JSON.stringify(ready) : Object.values(ready).join('\n'),
    stderr: `open the console in a browser: ${link}`,
  };
}
