/**
 * Builds the project's native libraries with the machine's C compiler. In a clone, npm builds them
 * (tools/prepare-clone.ts). `npm pack` includes them for one architecture (tools/packaged-libraries.ts). Otherwise,
 * they are built at the first start.
 *
 * A library's name contains two hashes: one of its sources, compiler flags, architecture and libc, and one of its own
 * bytes. A changed source therefore yields a different file. An intact file is never recompiled, or overwritten while a
 * process has it loaded. A corrupt file is never used.
 */
import { execFile } from 'node:child_process';
import { createHash, type Hash, randomUUID } from 'node:crypto';
import { chmodSync, copyFileSync, existsSync, mkdirSync, readdirSync, readFileSync, rmSync, statSync } from 'node:fs';
import { arch } from 'node:os';
import { basename, dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { isBusy } from './busy-process.ts';
import { renameDurablySync } from './disk/durable-file.ts';
import { StrataError } from './errors.ts';
import { withTimeLimit } from './time-limit.ts';

const COMPILERS = ['cc', 'gcc', 'clang'];
/**
 * The compiler flags for all native libraries. They omit a general -Werror, because warnings differ between compilers
 * and must not stop an installation. The tests do treat warnings as errors.
 */
const FLAGS = ['-std=gnu11', '-O2', '-fPIC', '-shared', '-fvisibility=hidden', '-Werror=implicit-function-declaration'];
const COMPILE_STALL_MS = 120_000;
/** A library that was built for this glibc also loads with each later one. */
const OLDEST_GLIBC = '2.28';
/** The libraries of the npm package, in `dist/`. */
const PACKAGED = join(import.meta.dirname, '../native');
/** The headers for addons, which every Node installation includes. */
export const NODE_HEADERS = join(dirname(dirname(process.execPath)), 'include/node');

export interface NativeSources {
  /** The library's name in messages, for example `the page shim`. */
  readonly title: string;
  /** The prefix of the compiled native library's file name. */
  readonly prefix: string;
  /** The source directory. All its .c and .h files belong to the library. */
  readonly directory: string;
  /** Subdirectories of `directory` whose .c and .h files also belong to the library. */
  readonly subdirectories?: readonly string[];
  /** Compiler flags for this library, in addition to those that all native libraries use. */
  readonly flags?: readonly string[];
  /** An additional directory in which the C compiler looks for header files. */
  readonly headers?: string;
  /** If true, the sources are linked as a program instead of a shared library. */
  readonly isProgram?: boolean;
}

/** A library's file name, without the hash of its bytes. */
interface Naming {
  readonly prefix: string;
  readonly suffix: string;
}

/** A build in a directory that no other process uses. It is rebuilt if its file is deleted or modified. */
export class NativeBuild {
  readonly #build: () => Promise<string>;
  #path: string;
  #state: string;
  #building: Promise<void> | undefined;

  private constructor(build: () => Promise<string>, path: string) {
    this.#build = build;
    this.#path = path;
    this.#state = fingerprintOf(path);
  }

  static async open(sources: NativeSources, directory: string): Promise<NativeBuild> {
    const build = (): Promise<string> => buildNativeLibrary(sources, directory);
    const path = await build();
    removeOtherBuilds(sources, path);
    return new NativeBuild(build, path);
  }

  /** The path of the last build, whose file may have changed since. */
  get lastPath(): string {
    return this.#path;
  }

  async file(): Promise<string> {
    if (fingerprintOf(this.#path) !== this.#state) await (this.#building ??= this.#rebuild());
    return this.#path;
  }

  async #rebuild(): Promise<void> {
    try {
      this.#path = await this.#build();
      this.#state = fingerprintOf(this.#path);
    } finally {
      this.#building = undefined;
    }
  }
}

/** Returns a fingerprint that changes whenever the file changes. */
function fingerprintOf(path: string): string {
  const status = statSync(path, { throwIfNoEntry: false });
  return status === undefined ? 'missing' : `${status.ino} ${status.size} ${status.ctimeMs}`;
}

/**
 * Returns the path of the library in `directory`, and compiles it first unless an intact copy exists. Tries the
 * compiler named by CC before `cc`, `gcc` and `clang`. Throws `bad-request` if the machine has no C compiler, and
 * `internal` with the compiler's output if compilation fails.
 */
export async function buildNativeLibrary(sources: NativeSources, directory: string): Promise<string> {
  const naming = namingOf(sources, libcVersion());
  const present = findIntact(directory, naming);
  if (present !== undefined) return present;
  // bin/node sets NODE_COMPILE_CACHE to a directory that all data directories share. Compiled native libraries are
  // cached there too.
  const shared = process.env['NODE_COMPILE_CACHE'];
  const namings = [naming, namingOf(sources, OLDEST_GLIBC)];
  const [known] = [PACKAGED, shared, process.env['STRATA_NATIVE_LIBRARY_DIR']].flatMap((place) =>
    place === undefined ? [] : namings.flatMap((each) => findIntact(place, each) ?? []),
  );
  if (known !== undefined) return add(directory, naming, (output) => copyFileSync(known, output));

  const path = await add(directory, naming, (output) => compile(sources, output, []));
  // Errors are ignored, because the shared cache of compiled libraries may belong to another user.
  if (shared !== undefined) await add(shared, naming, (output) => copyFileSync(path, output)).catch(() => {});
  return path;
}

/** Compiles a library for every supported glibc. `sysroot` has the headers and the libraries of the oldest. */
export function buildPortableLibrary(sources: NativeSources, sysroot: string, directory: string): Promise<string> {
  // Without -B and -L, gcc prefers the host's startup files and libraries, which it finds relative to itself.
  const flags = [`--sysroot=${sysroot}`, `-B${sysroot}/usr/lib64`, `-L${sysroot}/lib64`, `-L${sysroot}/usr/lib64`];
  return add(directory, namingOf(sources, OLDEST_GLIBC), (output) => compile(sources, output, flags));
}

function flagsOf(sources: NativeSources): string[] {
  return [...FLAGS.filter((flag) => !sources.isProgram || flag !== '-shared'), ...(sources.flags ?? [])];
}

function namingOf(sources: NativeSources, libc: string): Naming {
  const hash = createHash('sha256').update([arch(), libc, ...flagsOf(sources)].join(' '));
  for (const name of sourceFilesOf(sources))
    hash.update(`\0${name}\0`).update(readFileSync(join(sources.directory, name)));
  return { prefix: `${sources.prefix}${shortened(hash)}`, suffix: sources.isProgram ? '' : '.so' };
}

/** Lists the library's source files, relative to its directory. */
export function sourceFilesOf({ directory, subdirectories = [] }: NativeSources): string[] {
  return ['.', ...subdirectories]
    .flatMap((subdirectory) => readdirSync(join(directory, subdirectory)).map((name) => join(subdirectory, name)))
    .filter((name) => /\.[ch]$/.test(name))
    .sort();
}

/**
 * Builds and loads a Node-API addon, and returns its exports. Tries each directory in turn, because a file system may
 * be mounted noexec. Throws if none works.
 */
export async function loadAddon<Exports>(sources: NativeSources, directories: readonly string[]): Promise<Exports> {
  let refusal: unknown;
  for (const directory of directories) {
    const path = await buildNativeLibrary(sources, directory);
    removeOtherBuilds(sources, path);
    const module: { exports: unknown } = { exports: {} };
    try {
      process.dlopen(module, path);
      return module.exports as Exports;
    } catch (error) {
      refusal = error;
    }
  }
  throw refusal ?? new TypeError('no directory was given');
}

/**
 * Finds an uncorrupted build of a native library in `directory`, and returns its path. A build is uncorrupted if its
 * contents match the hash in its file name.
 */
function findIntact(directory: string, naming: Naming): string | undefined {
  if (!existsSync(directory)) return undefined;
  const names = readdirSync(directory).filter((name) => name.startsWith(naming.prefix));
  return names.map((name) => join(directory, name)).find((path) => basename(path) === nameOf(naming, path));
}

/**
 * Adds a native library to `directory` atomically, and returns its path. `make` writes the library to a temporary path,
 * from which it is renamed.
 */
async function add(directory: string, naming: Naming, make: (output: string) => Promise<void> | void): Promise<string> {
  mkdirSync(directory, { recursive: true });
  const output = join(directory, `${naming.prefix}.${randomUUID()}.partial`);
  try {
    await make(output);
    chmodSync(output, 0o755); // Postgres may run as another user, who must be able to load the library.
    const path = join(directory, nameOf(naming, output));
    renameDurablySync(output, path);
    return path;
  } finally {
    rmSync(output, { force: true });
  }
}

function nameOf({ prefix, suffix }: Naming, path: string): string {
  return `${prefix}-${shortened(createHash('sha256').update(readFileSync(path)))}${suffix}`;
}

/**
 * Deletes all builds of a native library from its directory, except the build at `path`. That removes other versions
 * and the leftovers of interrupted builds. Call it only while no other process uses the directory.
 */
export function removeOtherBuilds(sources: NativeSources, path: string): void {
  const directory = dirname(path);
  for (const name of readdirSync(directory)) {
    if (name.startsWith(sources.prefix) && name !== basename(path)) rmSync(join(directory, name), { force: true });
  }
}

function shortened(hash: Hash): string {
  return hash.digest('hex').slice(0, 16);
}

/**
 * Returns the libc version, which is included in the hash that names a native library build. A data directory can move
 * to a machine with an older libc, where a build from the previous machine might not load.
 */
function libcVersion(): string {
  // Node's diagnostic report has the glibc version. Set `excludeNetwork` so that generating the report makes no DNS
  // lookups.
  Object.assign(process.report, { excludeNetwork: true });
  const { header } = process.report.getReport() as { header: { glibcVersionRuntime?: string } };
  return header.glibcVersionRuntime ?? 'another libc';
}

async function compile(sources: NativeSources, output: string, moreFlags: readonly string[]): Promise<void> {
  const { title, directory } = sources;
  const inputs = sourceFilesOf(sources).flatMap((name) => (name.endsWith('.c') ? join(directory, name) : []));
  const headers = sources.headers === undefined ? [] : ['-isystem', sources.headers];
  const args = [...flagsOf(sources), ...moreFlags, ...headers, '-o', output, ...inputs, '-ldl'];
  const preferred = process.env['CC'];
  const compilers = preferred ? [preferred, ...COMPILERS] : COMPILERS;
  for (const compiler of compilers) {
    try {
      await runCompiler(compiler, args, title);
      return;
    } catch (error) {
      if (error instanceof StrataError) throw error;
      if ((error as NodeJS.ErrnoException).code === 'ENOENT') continue;
      const words = (error as { stderr?: string }).stderr?.trim() || String(error);
      throw new StrataError('internal', `${compiler} could not compile ${title}: ${words}`, { cause: error });
    }
  }
  throw new StrataError(
    'bad-request',
    `no C compiler was found (tried ${compilers.join(', ')}), and ${title} needs one: ` +
      'install gcc or clang (for example apt-get install gcc libc6-dev), set CC, ' +
      `or install a package that "npm pack" has built on ${arch()}`,
  );
}

async function runCompiler(compiler: string, args: readonly string[], title: string): Promise<void> {
  let pid: number | undefined;
  const limit = {
    step: `compiling ${title} with ${compiler}`,
    limitMs: COMPILE_STALL_MS,
    outcome: 'the compiler was stopped; try again, or set CC to another compiler',
    isProgressing: () => isBusy(pid),
  };
  await withTimeLimit(limit, (signal) => {
    const running = promisify(execFile)(compiler, [...args], { signal });
    pid = running.child.pid;
    return running;
  });
}
