/**
 * Implements `strata extensions install DIRECTORY`: compiles a PGXS extension for one Postgres build, and adds its
 * files to those that the shim lays over that build (shim/privileges/installed.c). It changes neither the directory nor
 * the build.
 */
import { execFile } from 'node:child_process';
import { existsSync, readdirSync, realpathSync } from 'node:fs';
import { cp, mkdir, mkdtemp, rm, writeFile } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { basename, dirname, join } from 'node:path';
import { promisify } from 'node:util';
import type { CompiledExtension, CompileRequest } from '../../api/settings/extensions.ts';
import { describeUnavailableBuild, minorOf } from '../../api/settings/pg-builds.ts';
import { StrataError } from '../../base/errors.ts';
import { findBuild } from '../packages/catalog.ts';
import { buildId, compiledPath, packagePath } from '../packages/directories.ts';
import { installBuild, installCompiled } from '../packages/install.ts';
import { openSource } from '../packages/source.ts';
import { buildFiles } from './build-files.ts';
import { fallbackOrigin, locateBuild } from './builds.ts';
import {
  type PostgresInstallation,
  provideInstallation,
  reachableInstallation,
  supportedVersion,
  unprivilegedUser,
} from './installation.ts';
import { withScratchCluster } from './scratch-cluster.ts';
import { preloading, runSingleUser } from './single-user.ts';

const OUTPUT_LINES = 30;
const MAKEFILES = ['GNUmakefile', 'makefile', 'Makefile'];
/** conda-forge's PGXS names gawk, and paths that exist only on the machine that built it. */
const HOST_TOOLS = ['AR=ar', 'AWK=awk', 'BISON=bison', 'FLEX=flex', 'PERL=perl'];

/** Throws `bad-request` with the compiler's output if the extension does not compile or load. Nothing changes then. */
export async function compileExtension(request: CompileRequest, packagesDir: string): Promise<CompiledExtension> {
  const { directory, progress, signal } = request;
  if (!MAKEFILES.some((name) => existsSync(join(directory, name))))
    throw new StrataError('bad-request', `${directory} has no Makefile: name the directory of a PGXS extension`);
  const installation = await findTarget(request);
  const pgConfig = await providePgConfig(installation, request, packagesDir);
  const work = await mkdtemp(join(tmpdir(), 'strata-pgxs-'));
  try {
    const [source, staged] = [join(work, 'source'), join(work, 'staged')];
    await cp(realpathSync(directory), source, {
      recursive: true,
      preserveTimestamps: true,
      dereference: true,
      filter: (path) => existsSync(path),
    });
    progress(`compiling ${directory} for the build ${installation.build} of Postgres ${installation.fullVersion}`);
    const variables = [...(await hostCompilers(work, pgConfig)), `DESTDIR=${staged}`];
    const make = (...args: string[]) => runMake(source, pgConfig, [...variables, ...args], request);
    // The directory may hold objects for another major. Not every Makefile has this target.
    await make('clean').catch(() => signal.throwIfAborted());
    await make();
    await make('install');
    const paths = await ask(pgConfig, '--pkglibdir', '--sharedir', '--bindir');
    const [lib, share, bin] = paths.map((path) => join(staged, path)) as [string, string, string];
    const found = {
      extensions: namesIn(join(share, 'extension'), '.control').filter((name) => !name.includes('--')),
      libraries: namesIn(lib, '.so'),
    };
    if (found.extensions.length + found.libraries.length === 0) {
      const step = 'check that the Makefile includes $(PGXS)';
      throw new StrataError('bad-request', `"make install" in ${directory} installed no extension: ${step}`);
    }
    const id = buildId(installation);
    const verify = (root: string) => checkLibraries(installation, join(root, 'lib'), found.libraries);
    await installCompiled(id, { lib, share, bin }, verify, request, packagesDir);
    const location = compiledPath(id, packagesDir);
    const programs = namesIn(bin, '').map((name) => join(location, 'bin', name));
    return { ...found, programs, location, pgVersion: installation.pgVersion, pgBuild: installation.build };
  } finally {
    await rm(work, { recursive: true, force: true });
  }
}

async function findTarget({ pgVersion, pgBuild, progress, signal }: CompileRequest): Promise<PostgresInstallation> {
  if (!pgBuild || pgBuild === fallbackOrigin()) return provideInstallation({ pgVersion }, progress, signal);
  const found = locateBuild(supportedVersion(pgVersion), pgBuild);
  if (found === undefined) throw new StrataError('bad-request', describeUnavailableBuild(pgVersion, pgBuild));
  return found;
}

/** A build without pg_config, such as npm's, has no headers either. conda-forge's of the same major stand in. */
async function providePgConfig(
  installation: PostgresInstallation,
  request: CompileRequest,
  packagesDir: string,
): Promise<string> {
  const { pgVersion, build } = installation;
  const { pgConfig } = buildFiles(installation);
  const lack = (step: string) =>
    new StrataError('bad-request', `the build ${build} of Postgres ${pgVersion} has no headers: ${step}`);
  if (pgConfig !== undefined) {
    const [headers, pgxs] = await ask(pgConfig, '--includedir-server', '--pgxs');
    if (existsSync(join(headers!, 'postgres.h')) && existsSync(pgxs!)) return pgConfig;
    throw lack(`install them (Debian: "apt-get install postgresql-server-dev-${pgVersion}")`);
  }
  const donor = findBuild('postgres', pgVersion);
  if (donor === undefined || minorOf({ fullVersion: donor.version }) > minorOf(installation))
    throw lack('move the project to a build that has them with "strata builds change"');
  await installBuild(donor, { ...request, source: openSource(request.from) }, packagesDir);
  return join(realpathSync(packagePath('postgres', pgVersion, packagesDir)), 'bin', 'pg_config');
}

async function ask(pgConfig: string, ...options: string[]): Promise<string[]> {
  return (await promisify(execFile)(pgConfig, options)).stdout.trim().split('\n');
}

/**
 * Returns the variables that make PGXS use this host's compilers. Postgres records the toolchain that built it, which
 * can have warning options that these compilers reject, and xlocale.h, which glibc 2.26 has removed. A script drops the
 * options, because CFLAGS on the command line would override the Makefile's additions. Bitcode would need clang.
 */
async function hostCompilers(work: string, pgConfig: string): Promise<string[]> {
  const { CC = 'cc', CXX = 'c++' } = process.env;
  const [flags = ''] = await ask(pgConfig, '--cflags');
  const warnings = flags.split(' ').filter((flag) => /^-W(?!no-)[\w=-]+$/.test(flag));
  const [script, include] = [join(work, 'compile'), join(work, 'include')];
  await mkdir(include);
  await writeFile(join(include, 'xlocale.h'), '#include <locale.h>\n');
  const keep = `case $word in ${['-W', ...warnings].join('|')}) ;; *) set -- "$@" "$word" ;; esac`;
  await writeFile(script, `for word; do shift; ${keep}; done\nexec "$@" -idirafter "\${0%/*}/include"\n`);
  return [`CC=sh ${script} ${CC}`, `CXX=sh ${script} ${CXX}`, ...HOST_TOOLS, 'with_llvm=no'];
}

async function runMake(
  cwd: string,
  pgConfig: string,
  args: readonly string[],
  { directory, signal }: CompileRequest,
): Promise<void> {
  const { PATH = '' } = process.env;
  const variables = [`PG_CONFIG=${pgConfig}`, 'USE_PGXS=1'];
  // Some Makefiles run pg_config by its name.
  const env = { ...process.env, PATH: `${dirname(pgConfig)}:${PATH}` };
  try {
    await promisify(execFile)('make', [...variables, ...args], { cwd, env, signal, maxBuffer: Infinity });
  } catch (error) {
    signal.throwIfAborted();
    const { code, stderr = '' } = error as { code?: unknown; stderr?: string };
    if (code === 'ENOENT')
      throw new StrataError('bad-request', 'make was not found: install it (Debian: "apt-get install make gcc")');
    const output = stderr.trim().split('\n').slice(-OUTPUT_LINES).join('\n');
    throw new StrataError('bad-request', `could not compile ${directory}:\n${output}`, { cause: error });
  }
}

function namesIn(directory: string, suffix: string): string[] {
  const files = existsSync(directory) ? readdirSync(directory) : [];
  return files.filter((file) => file.endsWith(suffix)).map((file) => basename(file, suffix));
}

/** Has the build load each library, because a missing symbol would otherwise first show in a project. */
async function checkLibraries(found: PostgresInstallation, libDir: string, names: readonly string[]): Promise<void> {
  if (names.length === 0) return;
  const user = unprivilegedUser();
  const runDir = join(dirname(dirname(libDir)), 'check');
  try {
    const installation = reachableInstallation(found, user, runDir);
    await withScratchCluster({ installation, user, runDir, launcher: undefined }, async (session) => {
      for (const name of names) {
        const loading = runSingleUser({ ...session, settings: preloading(join(libDir, `${name}.so`)) }, []);
        const failure = await loading.then(
          () => '',
          (error: Error) => error.message.replaceAll(`${libDir}/`, ''),
        );
        // Other errors come from a library that has been loaded, and cannot be preloaded alone.
        const reason = /(?:could not load|incompatible) library "[^"]*": (.*)/.exec(failure)?.[1];
        if (reason === undefined) continue;
        const problem = `Postgres ${found.fullVersion} cannot load ${name}.so (${reason})`;
        const step = 'check that the extension supports this version, and that its libraries are installed';
        throw new StrataError('bad-request', `${problem}: ${step}`);
      }
    });
  } finally {
    await rm(runDir, { recursive: true, force: true });
  }
}
