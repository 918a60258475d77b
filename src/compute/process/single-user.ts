/**
 * Runs Postgres in single-user mode: one backend without a postmaster, as the bootstrap superuser, and without
 * passwords. It is used for changes that must be made before any client can connect.
 *
 * A failed statement does not end the session, so each caller must verify the outcome with a final query. Rows are
 * printed as `\t 1: name = "value"\t(typeid = …)` (debugtup in src/backend/access/common/printtup.c).
 */
import type { ChildProcessWithoutNullStreams } from 'node:child_process';
import { join } from 'node:path';
import { isBusy } from '../../base/busy-process.ts';
import { StrataError } from '../../base/errors.ts';
import { startTimeLimit } from '../../base/time-limit.ts';
import { type Launch, launchProgram } from '../confinement/launch.ts';
import { installationEnvironment, type PostgresInstallation, type UnixUser } from './installation.ts';
import { allocateSharedMemory } from './shared-memory.ts';

export interface SingleUserOptions {
  readonly installation: PostgresInstallation;
  readonly dataDir: string;
  readonly user: UnixUser | undefined;
  readonly database: string;
  /** Postgres settings for the single-user session. */
  readonly settings?: Readonly<Record<string, string>>;
  /** Variables to add to Postgres' minimal environment. */
  readonly env?: Readonly<Record<string, string>>;
  /**
   * The directory from `makeSharedMemoryDir`, for a Postgres with the shim. If undefined, Postgres uses the system's
   * shared memory.
   */
  readonly sharedMemoryDir?: string | undefined;
  /** How Postgres is confined. Undefined only for a server that has no user's data. */
  readonly launch?: Launch | undefined;
  readonly signal?: AbortSignal;
}

export interface SingleUserOutput {
  /** The column names and values of all result rows, in order. */
  readonly values: readonly (readonly [name: string, value: string])[];
  /** The WARNING, ERROR, FATAL and PANIC lines that Postgres printed. */
  readonly complaints: readonly string[];
}

const PAUSE_COLUMN = 'strata_pause';
const STALL_MS = 10 * 60_000;
const VALUE_LINE = /^\t\s*\d+: (\S+) = "(.*)"\t\(typeid/gm;
const COMPLAINT_LINE = /^.*\b(?:WARNING|ERROR|FATAL|PANIC): .*$/gm;

/**
 * Runs each statement separately, and then shuts the cluster down cleanly. Throws `internal` with Postgres' output if
 * the session does not finish. Statements are passed on standard input, so other processes cannot see secrets in them.
 * `then` can return more statements for the same session, given the results so far. It must not throw.
 */
export async function runSingleUser(
  options: SingleUserOptions,
  statements: readonly string[],
  then?: (values: SingleUserOutput['values']) => readonly string[],
): Promise<SingleUserOutput> {
  const { installation, dataDir, user, database, settings, env, launch, signal } = options;
  const args = ['--single', '-j', '-D', dataDir];
  for (const [name, value] of Object.entries(SETTINGS)) args.push('-c', `${name}=${value}`);
  for (const [name, value] of Object.entries(settings ?? {})) args.push('-c', `${name}=${value}`);
  const memory = allocateSharedMemory(options.sharedMemoryDir, user);
  // Without the shim, Postgres would use /dev/shm, which a confined process cannot write.
  if (env?.['LD_PRELOAD'] === undefined && launch !== undefined) args.push('-c', 'dynamic_shared_memory_type=sysv');
  const child = launchProgram(join(installation.binDir, 'postgres'), [...args, '--', database], {
    ...{ user, launch },
    cwd: dataDir,
    stdio: ['pipe', 'pipe', 'pipe'],
    env: { ...installationEnvironment(installation), LC_ALL: 'C.UTF-8', ...memory.env, ...env },
    killSignal: 'SIGKILL',
    ...(signal === undefined ? {} : { signal }),
  }) as ChildProcessWithoutNullStreams;
  let output = '';
  let complaints = '';
  child.stdout.setEncoding('utf8').on('data', (text: string) => (output += text));
  child.stderr.setEncoding('utf8').on('data', (text: string) => (complaints += text));
  // Ignore write errors: they mean that Postgres exited early, and its exit status gives the reason.
  child.stdin.on('error', () => {});
  if (then === undefined) {
    child.stdin.end(inputOf(statements));
  } else {
    child.stdin.write(inputOf([...statements, `SELECT 'yes' AS ${PAUSE_COLUMN}`]));
    child.stdout.on('data', function proceed() {
      const values = valuesOf(output);
      if (values.at(-1)?.[0] !== PAUSE_COLUMN) return;
      child.stdout.off('data', proceed);
      child.stdin.end(inputOf(then(values)));
    });
  }
  let stall: StrataError | undefined;
  const limit = {
    step: `preparing database ${database} in single-user mode`,
    limitMs: STALL_MS,
    outcome: 'Postgres was stopped; try again',
    isProgressing: () => isBusy(child.pid),
  };
  const endLimit = startTimeLimit(limit, (error) => {
    stall = error;
    child.kill('SIGKILL');
  });
  const code = await new Promise<number | null>((resolve, reject) => {
    child.once('error', reject);
    child.once('close', resolve);
  })
    .finally(endLimit)
    .finally(memory.release);
  if (stall !== undefined) throw stall;
  if (code !== 0) {
    const said = complaints.trim().slice(-2_000) || `exit code ${code ?? 'none'}`;
    throw new StrataError('internal', `Postgres ${installation.fullVersion} could not open ${dataDir}: ${said}`);
  }
  return { values: valuesOf(output), complaints: complaints.match(COMPLAINT_LINE) ?? [] };
}

/** Returns the settings that make the session preload the library at this path. */
export function preloading(library: string): Record<string, string> {
  return { shared_preload_libraries: `"${library.replaceAll('"', '""')}"` };
}

/** Ends each statement with a semicolon and an empty line, which is the terminator under `postgres --single -j`. */
function inputOf(statements: readonly string[]): string {
  return statements.map((statement) => `${statement.trim().replace(/;$/, '')};\n\n`).join('');
}

function valuesOf(output: string): SingleUserOutput['values'] {
  return [...output.matchAll(VALUE_LINE)].map(([, name, value]) => [name!, value!] as const);
}

/**
 * Runs statements that return no rows in each database, including template0. Skips a database that cannot be opened.
 */
export async function runInEachDatabase(
  options: Omit<SingleUserOptions, 'database'>,
  statements: readonly string[],
): Promise<void> {
  // Set a lock timeout, because a statement could otherwise wait forever: prepared transactions hold their locks even
  // in single-user mode.
  const settings = { ...options.settings, search_path: 'pg_catalog', lock_timeout: '1s' };
  const others = `SELECT encode(namesend(datname), 'hex') AS name FROM pg_database WHERE datname <> current_database()`;
  const { values } = await runSingleUser({ ...options, settings, database: 'template1' }, [...statements, others]);
  for (const [, hex] of values) {
    const database = Buffer.from(hex, 'hex').toString();
    await runSingleUser({ ...options, settings, database }, statements).catch(() => options.signal?.throwIfAborted());
  }
}

/**
 * Settings for the single-user session. They override the cluster's configuration, so that the session loads no
 * libraries, waits for no standby, and logs no statements.
 */
const SETTINGS: Readonly<Record<string, string>> = {
  synchronous_standby_names: '',
  shared_preload_libraries: '',
  session_preload_libraries: '',
  local_preload_libraries: '',
  log_min_messages: 'warning',
  log_min_error_statement: 'panic',
  log_statement: 'none',
  logging_collector: 'off',
  // Huge pages can crash Postgres in a pod.
  huge_pages: 'off',
  log_destination: 'stderr',
  archive_mode: 'off',
  exit_on_error: 'off',
  default_transaction_read_only: 'off',
};
