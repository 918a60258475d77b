/** Runs the CLI for a test. */
import { execFile } from 'node:child_process';
import { resolve } from 'node:path';
import { promisify } from 'node:util';

export const executable = resolve(import.meta.dirname, '../../bin/strata');

export interface CommandResult {
  readonly stdout: string;
  readonly stderr: string;
}

/**
 * The CLI commands that only call the API and print the result. They run in the test's process, because starting Node
 * costs far more than they do. All other commands need their own process, because they handle signals or streams, or
 * start programs.
 */
const IN_PROCESS = new Set([
  ...['branches', 'connection-string', 'databases', 'doctor', 'endpoints', 'extensions', 'masks', 'operations'],
  ...['projects', 'roles', 'safekeepers', 'shards', 'snapshots', 'status', 'storage'],
  ...['api-keys', 'audit', 'history', 'merge-requests', 'quotas', 'revert', 'users'],
]);

/**
 * True if the test runner started this process. Only in that case can CLI commands run inside this process. Benchmarks
 * use the same harness, but need a new process for each command in order to measure its startup time.
 */
const isInTestRun = process.env['STRATA_TEST_SCRATCH'] !== undefined;

/** Rejects as `execFile` does: with the exit code as `code`, and with `stdout` and `stderr`. */
export async function runCommand(args: readonly string[], environment: NodeJS.ProcessEnv): Promise<CommandResult> {
  if (!isInTestRun || !IN_PROCESS.has(args[0] ?? '')) {
    return promisify(execFile)(executable, args, { maxBuffer: 1 << 28, env: environment });
  }
  const { runCommandLine } = await import('../../src/command-line.ts');
  const result = { stdout: '', stderr: '' };
  const code = await runCommandLine(args, {
    print: (text) => (result.stdout += `${text}\n`),
    printError: (text) => (result.stderr += `${text}\n`),
    environment,
    now: Date.now,
    runProgram: (name) => Promise.reject(new Error(`"${args[0]}" runs ${name}, so it needs its own process`)),
  });
  if (code === 0) return result;
  throw Object.assign(new Error(`Command failed: strata ${args.join(' ')}\n${result.stderr}`), { code, ...result });
}
