/**
 * Which pg_dump reads a server. One reads servers of its own version and older ones, and what it writes fits its own version best: so the machine's own is taken where it
 * is of the server's version, and else the one that Strata brings.
 */
import { execFile } from 'node:child_process';
import { existsSync, readdirSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { CliError } from '../../base/cli-error.ts';

export interface PgDumpProgram {
  readonly major: number;
  /** Without one it is Strata's own (wasm-program.ts). */
  readonly path?: string;
}

/** Strata's own. */
export const OWN: PgDumpProgram = { major: 19 };
/** Where distributions and installers put each version by itself. */
const VERSION_FOLDERS = [
  { parent: '/usr/lib/postgresql', name: /^\d+$/ }, // Debian
  { parent: '/usr', name: /^pgsql-\d+$/ }, // Red Hat
  { parent: '/usr/libexec', name: /^postgresql\d+$/ }, // Alpine
  { parent: '/opt/homebrew/opt', name: /^(?:postgresql@\d+|libpq)$/ },
  { parent: '/home/linuxbrew/.linuxbrew/opt', name: /^(?:postgresql@\d+|libpq)$/ },
];
const run = promisify(execFile);

/** `named`: a pg_dump, or its folder; then no other is taken. */
export async function findPgDump(
  named: string | undefined,
  path: string | undefined,
  serverMajor: number,
): Promise<PgDumpProgram> {
  return choosePgDump(await installedPgDumps(named, path), serverMajor, named === undefined ? OWN : undefined);
}

/** `own`: Strata's, where that will do. */
export function choosePgDump(
  installed: readonly PgDumpProgram[],
  serverMajor: number,
  own: PgDumpProgram | undefined,
): PgDumpProgram {
  const fitting = installed.find(({ major }) => major === serverMajor);
  if (fitting !== undefined) return fitting;
  if (own !== undefined && serverMajor <= own.major) return own;
  const newer = installed.filter(({ major }) => major > serverMajor).sort((a, b) => a.major - b.major)[0];
  if (newer !== undefined) return newer;
  const have = [...(own === undefined ? [] : [`bundled ${own.major}`]), ...installed.map(nameOf)].join(', ');
  throw new CliError(
    `the server is Postgres ${serverMajor}, and a pg_dump of that version is needed (found: ${have}): install it (Debian: "apt install postgresql-common && /usr/share/postgresql-common/pgdg/apt.postgresql.org.sh && apt install postgresql-client-${serverMajor}"), or specify its path with --pg-dump`,
  );
}

/** Those of `path` first. */
export async function installedPgDumps(
  named: string | undefined,
  path: string | undefined,
): Promise<readonly PgDumpProgram[]> {
  if (named !== undefined) {
    const isFolder = statSync(named, { throwIfNoEntry: false })?.isDirectory() === true;
    const program = await inspect(isFolder ? join(named, 'pg_dump') : named);
    if (program !== undefined) return [program];
    throw new CliError(`invalid --pg-dump ${named}: expected the path of pg_dump or of its directory`, 2);
  }
  const folders = VERSION_FOLDERS.flatMap(({ parent, name }) =>
    existsSync(parent)
      ? readdirSync(parent)
          .filter((each) => name.test(each))
          .flatMap((each) => [join(parent, each, 'bin'), join(parent, each)])
      : [],
  );
  const candidates = [...(path ?? '').split(':').filter((folder) => folder !== ''), ...folders]
    .map((folder) => join(folder, 'pg_dump'))
    .filter((file) => existsSync(file));
  return (await Promise.all([...new Set(candidates)].map(inspect))).filter((each) => each !== undefined);
}

function nameOf({ major, path }: PgDumpProgram): string {
  return `${major} in ${path}`;
}

/** Undefined for what is none. */
async function inspect(path: string): Promise<PgDumpProgram | undefined> {
  const { stdout } = await run(path, ['--version']).catch(() => ({ stdout: '' }));
  const major = Number(/^pg_dump \(PostgreSQL\) (\d+)/.exec(stdout)?.[1]);
  return Number.isInteger(major) ? { path, major } : undefined;
}
