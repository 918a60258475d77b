/**
 * The extensions of a Postgres build, and which of them project owners may create: those that their control files mark
 * as trusted, and those listed here. The rest are rejected with a reason. The shim enforces this
 * (shim/privileges/extension.c).
 */
import { chmodSync, existsSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { basename, join } from 'node:path';
import type { Extension } from '../../api/settings/extensions.ts';
import { settingsGrantQuery } from '../../api/settings/library-settings.ts';
import { EXTENSION_PACKAGES } from '../packages/catalog.ts';
import { buildId, compiledPath, packagePath } from '../packages/directories.ts';
import { type BuildFiles, buildFiles } from '../process/build-files.ts';
import type { PostgresInstallation } from '../process/installation.ts';
import { OWNER_GROUP } from './admin.ts';

/**
 * Extensions that owners may create although they are not marked as trusted. None reaches the server's files or
 * programs. The shim keeps their scripts from running user code (shim/privileges/extension-script.c).
 * `dblink` and `postgres_fdw` open connections, which shim/privileges/outgoing.c restricts.
 */
const TRUSTED: readonly string[] = [
  'amcheck',
  'autoinc',
  'bloom',
  'dblink',
  'dict_xsyn',
  'earthdistance',
  'hstore_plperl',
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
  "It could access data outside the project. The platform's operator can allow it with " +
  '"strata extensions allow NAME" or --allow-extensions.';
/** pg_cron is trusted, but its default database is `postgres`, in which owners cannot create anything. */
const SCHEDULER_HINT =
  'It needs the CREATE privilege on the database. Create it in one of your own databases, after ' +
  '"strata endpoints update BRANCH cron.database_name=DATABASE".';
/** The first versions that work without a superuser. Allowing an earlier one has no effect. */
const FIRST_USABLE: ReadonlyMap<string, string> = new Map([['pg_repack', '1.5.2']]);

const USE_PREFIX = 'uses-';
/** Libraries that every build has, or without which Postgres works. */
const PARTS_OF_SERVER = /^(plpgsql|llvmjit|libpqwalreceiver|pgoutput|dict_snowball|\w+_and_\w+)\./;

const knownFiles = new Map<string, BuildFiles>();

/** Returns the environment variables that tell the shim which extensions to allow. */
export function extensionsEnvironment(socketDir: string): Readonly<Record<string, string>> {
  return {
    STRATA_EXTENSIONS: `:${TRUSTED.join(':')}:`,
    STRATA_ALLOWED_FILE: allowedFileOf(socketDir),
    STRATA_SETTINGS_QUERY: settingsGrantQuery(OWNER_GROUP),
    STRATA_EXTENSION_REFUSALS: [...Object.entries(REFUSED), ['pg_cron', SCHEDULER_HINT], ['', NOT_TRUSTED]]
      .map(([name, reason]) => `\n${name}=${reason}`)
      .join(''),
  };
}

/** Tells a compute's shim which extensions the operator has added. Its open sessions see the change at once. */
export function writeAllowedExtensions(
  installation: PostgresInstallation,
  socketDir: string,
  allowed: readonly string[] = [],
): void {
  const path = allowedFileOf(socketDir);
  if (allowed.length === 0) return rmSync(path, { force: true });
  const known = allowed.some((name) => FIRST_USABLE.has(name)) ? extensionsOf(installation, allowed) : [];
  const lines = allowed.map((name) => `${name}=${known.find((each) => each.name === name)?.refusal ?? ''}\n`);
  // The directory belongs to the Postgres user, so the write must not follow a link that is already there.
  rmSync(`${path}.new`, { force: true });
  writeFileSync(`${path}.new`, lines.join(''), { flag: 'wx' });
  chmodSync(`${path}.new`, 0o644);
  renameSync(`${path}.new`, path);
}

function allowedFileOf(socketDir: string): string {
  return join(socketDir, 'allowed-extensions');
}

/**
 * Lists the extensions of a Postgres build, sorted by name, including those from installed packages
 * (shim/privileges/installed.c). Project owners may create the main extension of each installed package.
 */
export function extensionsOf(installation: PostgresInstallation, allowed: readonly string[] = []): Extension[] {
  const own = controlFilesIn(filesOf(installation).shareDir);
  const packages = EXTENSION_PACKAGES.filter((name) => !own.has(name));
  const added = packages.flatMap((name) => [
    ...controlFilesIn(join(packagePath(name, installation.pgVersion), 'share')),
  ]);
  const compiled = controlFilesIn(join(compiledPath(buildId(installation)), 'share'));
  return [...new Map([...added, ...own, ...compiled])]
    .map(([name, path]) => {
      const control = readFileSync(path, 'utf8');
      const valueOf = (key: string): string | undefined =>
        new RegExp(`^\\s*${key}\\s*=?\\s*(?:'((?:[^']|'')*)'|(\\S+))`, 'm').exec(control)?.slice(1).find(Boolean);
      const isFree =
        TRUSTED.includes(name) ||
        allowed.includes(name) ||
        (packages.some((each) => each === name) && !compiled.has(name)) ||
        valueOf('trusted') === 'true' ||
        valueOf('superuser') === 'false';
      const version = valueOf('default_version') ?? '';
      const refusal = versionRefusal(name, version) ?? (isFree ? undefined : refusalOf(name, valueOf('requires')));
      const description = valueOf('comment')?.replaceAll("''", "'") ?? '';
      return { name, version, description, ...(refusal !== undefined && { refusal }) };
    })
    .sort((a, b) => (a.name < b.name ? -1 : 1));
}

/** Returns the path that the build's servers open for a library, `NAME.so`, or a control file, `NAME.control`. */
export function findExtensionFile(installation: PostgresInstallation, file: string): string | undefined {
  const isLibrary = file.endsWith('.so');
  const inside = (root: string): string => join(root, isLibrary ? 'lib' : 'share/extension', file);
  const { libDir, shareDir } = filesOf(installation);
  return [
    inside(compiledPath(buildId(installation))),
    isLibrary ? join(libDir, file) : join(shareDir, 'extension', file),
    ...EXTENSION_PACKAGES.map((name) => inside(packagePath(name, installation.pgVersion))),
  ].find(existsSync);
}

/** Caches the answer, because finding it can read the server program, and a start must not wait for that. */
function filesOf(installation: PostgresInstallation): BuildFiles {
  if (!knownFiles.has(installation.binDir)) knownFiles.set(installation.binDir, buildFiles(installation));
  return knownFiles.get(installation.binDir)!;
}

/** Returns the libraries and control files that a compute's shim has noted in its socket directory. */
export function usedExtensionFiles(socketDir: string): string[] {
  const files = existsSync(socketDir) ? readdirSync(socketDir).filter((file) => file.startsWith(USE_PREFIX)) : [];
  const names = files.map((file) => file.slice(USE_PREFIX.length));
  return names.filter((name) => /^[\w.-]+\.(so|control)$/.test(name) && !PARTS_OF_SERVER.test(name));
}

/** Returns the environment variable that makes the shim note the extensions that are used. */
export function usesEnvironment(socketDir: string): Readonly<Record<string, string>> {
  return { STRATA_USE_PREFIX: join(socketDir, USE_PREFIX) };
}

/** Returns the path of each extension's `.control` file in `shareDir`, keyed by extension name. */
function controlFilesIn(shareDir: string): Map<string, string> {
  const directory = join(shareDir, 'extension');
  const files = existsSync(directory) ? readdirSync(directory).filter((file) => /^[^.]+\.control$/.test(file)) : [];
  return new Map(files.map((file) => [basename(file, '.control'), join(directory, file)]));
}

function versionRefusal(name: string, version: string): string | undefined {
  const first = FIRST_USABLE.get(name);
  if (first === undefined || version.localeCompare(first, 'en', { numeric: true }) >= 0) return undefined;
  return (
    `Version ${version} requires a superuser. The platform's operator can install version ${first} or later with ` +
    '"strata extensions install DIRECTORY".'
  );
}

function refusalOf(name: string, requires = ''): string {
  const required = requires.split(',').find((each) => REFUSED[each.trim()] !== undefined);
  return REFUSED[name] ?? (required === undefined ? NOT_TRUSTED : REFUSED[required.trim()]!);
}
