/**
 * The extensions of a Postgres build, and who may create each: those that their control files call trusted, and those that are listed here. The rest is refused with its reason. The shim has
 * Postgres do so (shim/privileges/extension.c).
 */
import { execFileSync } from 'node:child_process';
import { existsSync, readdirSync, readFileSync } from 'node:fs';
import { basename, dirname, join } from 'node:path';
import type { Extension } from '../../api/settings/extensions.ts';
import { EXTENSION_PACKAGES } from '../packages/catalog.ts';
import { packagePath } from '../packages/directories.ts';
import { installationEnvironment, type PostgresInstallation } from '../process/installation.ts';

/**
 * None of them reaches the server's files or programs, and creating one runs nothing of its user's (earthdistance would: its script takes a type by its name alone). `dblink` and `postgres_fdw` open connections: shim/privileges/outgoing.c says where to.
 */
const TRUSTED: readonly string[] = [
  'amcheck',
  'autoinc',
  'bloom',
  'dblink',
  'dict_xsyn',
  'insert_username',
  'intagg',
  'moddatetime',
  'old_snapshot',
  'pg_buffercache',
  'pg_cron',
  'pg_freespacemap',
  'pg_prewarm',
  'pg_stat_statements',
  'pg_visibility',
  'pg_walinspect',
  'pgrowlocks',
  'pgstattuple',
  'postgres_fdw',
  'sslinfo',
  'vector',
  'xml2',
];

const UNTRUSTED_LANGUAGE =
  "Its functions could access the server's files and programs. Write functions in plpgsql, SQL, plperl or pltcl.";
const REFUSED: Readonly<Record<string, string>> = {
  adminpack: 'It writes files on the server.',
  file_fdw: 'It reads files on the server. Load your files with COPY ... FROM STDIN, or with \\copy in psql.',
  pageinspect: 'Its functions require a superuser. Use amcheck or pgstattuple to inspect pages.',
  pg_logicalinspect: 'It reads files on the server.',
  pg_surgery:
    'It modifies rows without the usual checks of Postgres. Restore the branch to a time before the corruption.',
  plperlu: UNTRUSTED_LANGUAGE,
  plpython3u: UNTRUSTED_LANGUAGE,
  pltclu: UNTRUSTED_LANGUAGE,
  refint: 'Use foreign keys.',
};
const NOT_TRUSTED =
  "It could access data outside the project. The platform's operator can allow it: strata start --allow-extensions";

/** What the shim is told, in its environment. `allowed`: by whoever runs the platform. */
export function extensionsEnvironment(allowed: readonly string[] = []): Readonly<Record<string, string>> {
  return {
    STRATA_EXTENSIONS: `:${[...TRUSTED, ...allowed].join(':')}:`,
    STRATA_EXTENSION_REFUSALS: [...Object.entries(REFUSED), ['', NOT_TRUSTED]]
      .map(([name, reason]) => `\n${name}=${reason}`)
      .join(''),
  };
}

/**
 * Sorted by name, including installed packages (shim/privileges/installed.c). Installing a package allows its main
 * extension.
 */
export function extensionsOf(installation: PostgresInstallation, allowed: readonly string[] = []): Extension[] {
  const own = controlFilesIn(shareDirectory(installation));
  const packages = EXTENSION_PACKAGES.filter((name) => !own.has(name));
  const added = packages.flatMap((name) => [
    ...controlFilesIn(join(packagePath(name, installation.pgVersion), 'share')),
  ]);
  return [...new Map([...added, ...own])]
    .map(([name, path]) => {
      const control = readFileSync(path, 'utf8');
      const valueOf = (key: string): string | undefined =>
        new RegExp(`^\\s*${key}\\s*=?\\s*(?:'((?:[^']|'')*)'|(\\S+))`, 'm').exec(control)?.slice(1).find(Boolean);
      const isFree =
        TRUSTED.includes(name) ||
        allowed.includes(name) ||
        packages.some((each) => each === name) ||
        valueOf('trusted') === 'true' ||
        valueOf('superuser') === 'false';
      return {
        name,
        version: valueOf('default_version') ?? '',
        description: valueOf('comment')?.replaceAll("''", "'") ?? '',
        ...(isFree ? {} : { refusal: refusalOf(name, valueOf('requires')) }),
      };
    })
    .sort((a, b) => (a.name < b.name ? -1 : 1));
}

/** Paths by extension name. */
function controlFilesIn(shareDir: string): Map<string, string> {
  const directory = join(shareDir, 'extension');
  const files = existsSync(directory) ? readdirSync(directory).filter((file) => /^[^.]+\.control$/.test(file)) : [];
  return new Map(files.map((file) => [basename(file, '.control'), join(directory, file)]));
}

function refusalOf(name: string, requires = ''): string {
  const required = requires.split(',').find((each) => REFUSED[each.trim()] !== undefined);
  return REFUSED[name] ?? (required === undefined ? NOT_TRUSTED : REFUSED[required.trim()]!);
}

/** What `pg_config --sharedir` says, which not every build brings. */
function shareDirectory(installation: PostgresInstallation): string {
  const root = dirname(installation.binDir);
  const found = [join(root, 'share/postgresql'), join(root, 'share')].find((path) =>
    existsSync(join(path, 'extension')),
  );
  if (found !== undefined) return found;
  const env = installationEnvironment(installation);
  return execFileSync(join(installation.binDir, 'pg_config'), ['--sharedir'], { env, encoding: 'utf8' }).trim();
}
