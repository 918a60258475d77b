/**
 * Runs Postgres' own pg_upgrade in a work directory:
 *
 *   old/, new/          the data directories
 *   old-bin/, new-bin/  links to the client programs, and a pg_ctl that starts the Postgres build that computes use
 *   output              what pg_upgrade printed
 *
 * The Postgres builds that computes use may lack pg_upgrade, so it and its client programs can come from another build.
 * The servers are always the computes' builds, because the new catalogs must have the extensions and collations that
 * computes have.
 */
import { once } from 'node:events';
import {
  chmodSync,
  closeSync,
  existsSync,
  openSync,
  readdirSync,
  readFileSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { availableParallelism } from 'node:os';
import { join } from 'node:path';
import { isBusy } from '../../base/busy-process.ts';
import { StrataError } from '../../base/errors.ts';
import { withTimeLimit } from '../../base/time-limit.ts';
import { type Launch, launchProgram } from '../../compute/confinement/launch.ts';
import {
  installationEnvironment,
  makeDirectoryFor,
  type PostgresInstallation,
  type UnixUser,
} from '../../compute/process/installation.ts';
import { postmasterOf } from '../../compute/process/postgres-process.ts';
import { ADMIN_ROLE } from '../../compute/process/settings.ts';

export interface UpgradePrograms {
  readonly server: PostgresInstallation;
  /** A bin directory of the same Postgres major version that has all programs that pg_upgrade needs (PROGRAMS). */
  readonly toolsDir: string;
}

export interface PgUpgradeOptions {
  readonly workDir: string;
  readonly old: UpgradePrograms;
  readonly new: UpgradePrograms;
  readonly user: UnixUser | undefined;
  readonly adminPassword: string;
  /** Extra environment variables for the old and new servers. They must load the shim. */
  readonly serverEnv: Readonly<Record<string, string>>;
  /** pg_upgrade, its client programs and both servers share one confinement. */
  readonly launch: Launch;
  readonly signal: AbortSignal;
}

/** The programs that pg_upgrade needs besides pg_ctl. It runs `postgres` and `initdb` only to check their versions. */
const PROGRAMS =
  'pg_upgrade postgres initdb pg_controldata pg_resetwal pg_dump pg_dumpall pg_restore psql vacuumdb'.split(' ');

/** Session settings that override any that a project owner has set on a database. */
const SESSION_SETTINGS = [
  'role=none',
  'search_path=pg_catalog,pg_temp',
  'default_transaction_read_only=off',
  'statement_timeout=0',
  'lock_timeout=0',
  'idle_session_timeout=0',
  'idle_in_transaction_session_timeout=0',
  'temp_file_limit=-1',
  'log_statement=none',
];
const STALL_MS = 60 * 60_000;
const JOBS_MAX = 4;
const FINDING_LENGTH_MAX = 2_000;

export function hasUpgradePrograms(binDir: string): boolean {
  return ['pg_ctl', ...PROGRAMS].every((program) => existsSync(join(binDir, program)));
}

const COLUMN_VERSIONS_ADVICE =
  '\nThe new build is an earlier minor release than one that has written this data, and lacks its column versions. ' +
  'Name a later build with --pg-build, or use the upgrade method dump.';

/**
 * Runs pg_upgrade. Throws `bad-request` with its findings if it fails. After any error, the caller must kill the
 * remaining processes.
 */
export async function runPgUpgrade(options: PgUpgradeOptions): Promise<void> {
  const { workDir, user, adminPassword, signal } = options;
  const { LD_PRELOAD: shim, ...serverEnv } = options.serverEnv;
  const args = [
    ...(['old', 'new'] as const).flatMap((side) => [
      `--${side}-datadir=${join(workDir, side)}`,
      `--${side}-bindir=${writeBinDirectory(options, side)}`,
    ]),
    ...['--link', '--no-sync', `--username=${ADMIN_ROLE}`, `--socketdir=${workDir}`],
    `--jobs=${Math.min(availableParallelism(), JOBS_MAX)}`,
  ];
  // Give pg_upgrade an output file instead of a pipe, and its own process group. It then outlives a crash of the
  // platform, and can still stop the Postgres servers that it started.
  const output = openSync(join(workDir, 'output'), 'w', 0o600);
  const child = launchProgram(join(options.new.toolsDir, 'pg_upgrade'), args, {
    cwd: workDir,
    detached: true,
    stdio: ['ignore', output, output],
    env: {
      ...serverEnv,
      PATH: '/usr/bin:/bin',
      LC_ALL: 'C',
      PGCTLTIMEOUT: String(STALL_MS / 1000),
      PGPASSWORD: adminPassword,
      PGOPTIONS: SESSION_SETTINGS.map((setting) => `-c ${setting}`).join(' '),
    },
    user,
    launch: { ...options.launch, readable: [shim!] },
  });
  closeSync(output);
  const limit = {
    step: 'pg_upgrade',
    limitMs: STALL_MS,
    outcome: 'the upgrade was cancelled, and the branch is unchanged',
    isProgressing: () =>
      [child.pid, postmasterOf(join(workDir, 'old')), postmasterOf(join(workDir, 'new'))].some(isBusy),
  };
  await withTimeLimit(limit, (expiry) => once(child, 'exit', { signal: AbortSignal.any([signal, expiry]) }));
  if (child.exitCode === 0) return;
  const failed = `could not upgrade from Postgres ${options.old.server.pgVersion} to ${options.new.server.pgVersion}`;
  if (child.signalCode === null) {
    const findings = findingsOf(workDir);
    const advice = findings.includes('unrecognized parameter "pg_attver"') ? COLUMN_VERSIONS_ADVICE : '';
    throw new StrataError('bad-request', `${failed}: ${findings}${advice}`);
  }
  throw new StrataError('unavailable', `${failed}: pg_upgrade was ended by ${child.signalCode}; try again`);
}

function writeBinDirectory(options: PgUpgradeOptions, side: 'old' | 'new'): string {
  const { server, toolsDir } = options[side];
  const binDir = join(options.workDir, `${side}-bin`);
  makeDirectoryFor(options.user, binDir);
  for (const program of PROGRAMS) symlinkSync(join(toolsDir, program), join(binDir, program));
  const script = (name: string, text: string): void => {
    writeFileSync(join(binDir, name), `#!/bin/sh\n${text}\n`);
    chmodSync(join(binDir, name), 0o755);
  };
  const env = { ...installationEnvironment(server), LC_ALL: 'C.UTF-8', ...options.serverEnv, STRATA_UPGRADE: '1' };
  const variables = Object.entries(env).map(([name, value]) => quoted(`${name}=${value}`));
  script('server', `exec env -i ${variables.join(' ')} ${quoted(join(server.binDir, 'postgres'))} "$@"`);
  script('pg_ctl', `exec ${quoted(join(toolsDir, 'pg_ctl'))} "$@" -p ${quoted(join(binDir, 'server'))}`);
  return binDir;
}

function quoted(word: string): string {
  return `'${word.replaceAll("'", "'\\''")}'`;
}

/**
 * Extracts the output of pg_upgrade's failed step. It includes the details from the files that pg_upgrade refers to,
 * because those are about to be deleted.
 */
function findingsOf(workDir: string): string {
  const lines = readFileSync(join(workDir, 'output'), 'utf8').split('\n');
  const summary = lines
    .slice(lines.findLastIndex((line) => /\sok$/.test(line)) + 1)
    .filter(
      (line) =>
        !line.includes(workDir) &&
        !/^(Failure, exiting|\*failure\*|the probable cause|child process exited|-+$)/.test(line),
    )
    .join(' ')
    .replace(/\s+fatal\b/, ':')
    .replace(/A list of[^.]*? file:/, '');
  const outputDir = join(workDir, 'new', 'pg_upgrade_output.d');
  const names = existsSync(outputDir) ? readdirSync(outputDir, { recursive: true, encoding: 'utf8' }) : [];
  const details = names.flatMap((name) => {
    const read = (): string => readFileSync(join(outputDir, name), 'utf8');
    if (name.endsWith('.txt')) return [read()];
    // Take only the error lines, because a log can also contain statements with password verifiers.
    const errors = name.endsWith('.log')
      ? read().match(/(?<=from TOC entry \d+; \d+ \d+ ).*|\b(?:ERROR|FATAL|PANIC): .*/g)
      : null;
    // Skip the logs of the parallel jobs that pg_upgrade terminated after the first failure.
    return errors === null || errors.some((line) => /administrator command|shutting down/.test(line)) ? [] : errors;
  });
  return [summary, ...new Set(details)].join(' ').replace(/\s+/g, ' ').trim().slice(0, FINDING_LENGTH_MAX);
}
