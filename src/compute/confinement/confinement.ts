/**
 * Finds the strongest confinement that this host allows, and prepares the launcher that applies it to each Postgres.
 * Namespaces and Landlock are independent, and a host may lack either. docs/operations/security.md has the levels.
 */
import { closeSync, constants, openSync, rmSync } from 'node:fs';
import { join, resolve } from 'node:path';
import {
  CONFINEMENT_LEVELS,
  type ConfinementOptions,
  type ConfinementStatus,
  withConfinementVariables,
} from '../../api/settings/confinement.ts';
import { StrataError } from '../../base/errors.ts';
import { NativeBuild } from '../../base/native-library.ts';
import { createPublicDirectory, isInPod, packagesDirectory } from '../packages/directories.ts';
import { LAUNCHER_SOURCES } from './build.ts';
import { type Launcher, type ProcessOwner, runProgram } from './launch.ts';
import { inspectOwnBuild, isOwnBuild, type OwnBuild, ownBuildPaths } from './own-build.ts';
import { buildPaths, isOutsideUser, systemPaths, withoutHidden } from './readable-paths.ts';

export interface HostOptions extends ConfinementOptions {
  /** Directories for the launcher, in order of preference. */
  readonly libraryDirs: readonly string[];
  readonly user: ProcessOwner | undefined;
  /** The platform's files, which Postgres may not read even if they are inside a directory of software. */
  readonly hidden: readonly string[];
  /** The platform's data directory. Computes watch the free space of its file system. */
  readonly dataDirectory?: string;
  /** The bin directory of an own Postgres build that is inspected at once, so that its first start need not wait. */
  readonly ownBinDir?: string | undefined;
  /** Whether the programs in a bin directory may use files outside their build's directories. */
  readonly isOwnBuild?: (binDir: string) => boolean;
}

type Features = Pick<Launcher, 'hasNamespaces' | 'landlockAbi'>;

/** The first Landlock ABI that lets Postgres move files between directories. */
const USABLE_ABI = 2;
/** The first Landlock ABI that restricts signals. */
const SIGNALS_ABI = 6;

export class Confinement {
  readonly status: ConfinementStatus;
  readonly choices: ConfinementOptions;
  readonly #build: NativeBuild;
  readonly #features: Features;
  readonly #common: readonly string[];
  readonly #hidden: string[];
  readonly #isOwnBuild: (binDir: string) => boolean;
  readonly #user: ProcessOwner | undefined;
  readonly #readable = new Map<string, Promise<readonly string[]>>();
  readonly #inspected = new Map<string, Promise<OwnBuild>>();
  #diskProbeFd: number | undefined;

  private constructor(build: NativeBuild, probe: Probe, common: readonly string[], options: HostOptions) {
    this.status = probe.status;
    this.choices = { level: options.level, paths: options.paths };
    this.#build = build;
    this.#features = probe.features;
    this.#common = common;
    this.#isOwnBuild = (binDir) => binDir === options.ownBinDir || options.isOwnBuild?.(binDir) === true;
    this.#hidden = [...options.hidden];
    this.#user = options.user;
    if (options.dataDirectory === undefined) return;
    const path = join(options.dataDirectory, 'disk-probe');
    rmSync(path, { force: true });
    this.#diskProbeFd = openSync(path, constants.O_RDONLY | constants.O_CREAT, 0);
    rmSync(path);
  }

  /** Throws `bad-request` if the host does not allow the required level. */
  static async open(options: HostOptions): Promise<Confinement> {
    const { level = 'auto', paths = [], user, ownBinDir } = options;
    const { build, landlockAbi } = await openLauncher(options);
    if (level === 'none') {
      const status = { level, reason: 'the operator has turned it off' };
      return new Confinement(build, { features: { hasNamespaces: false, landlockAbi: 0 }, status }, [], options);
    }
    const system = [...systemPaths(user), ...paths];
    const [probe] = await Promise.all([
      probeHost(await build.file(), landlockAbi, system, user),
      // A running Postgres sees a new package only if this directory existed at its start. It may be read-only.
      createPublicDirectory(packagesDirectory()).catch(() => {}),
    ]);
    const { status } = probe;
    if (level !== 'auto' && CONFINEMENT_LEVELS.indexOf(status.level) < CONFINEMENT_LEVELS.indexOf(level)) {
      throw new StrataError(
        'bad-request',
        `confinement level ${level} is required, but this host allows only ${status.level} (${status.reason}): ` +
          'change the host, or require a lower level with --confinement',
      );
    }
    const confinement = new Confinement(build, probe, [...system, packagesDirectory()], options);
    if (ownBinDir !== undefined) await confinement.launcherFor(ownBinDir);
    return confinement;
  }

  /** Hides a further path from each Postgres that starts afterwards. */
  hide(path: string): void {
    this.#hidden.push(path);
    this.#readable.clear();
  }

  /** Returns the launcher for the programs in these bin directories. Rebuilds it if its file was deleted. */
  async launcherFor(...binDirs: string[]): Promise<Launcher> {
    const key = binDirs.join('\0');
    if (!this.#readable.has(key)) this.#readable.set(key, this.#findReadable(binDirs));
    const readable = await this.#readable.get(key)!;
    return { path: await this.#build.file(), ...this.#features, readable, diskProbeFd: this.#diskProbeFd };
  }

  async #findReadable(binDirs: readonly string[]): Promise<string[]> {
    if (this.status.level === 'none') return [];
    // The builds of the container image are in /usr, and a pod's first wake should not wait for their inspection.
    const root = isInPod() ? undefined : process.env['STRATA_PG_ROOT'];
    const own = [...new Set(binDirs)].filter(
      (path) => this.#isOwnBuild(path) || (root && path.startsWith(resolve(root))),
    );
    for (const path of own)
      if (!this.#inspected.has(path)) this.#inspected.set(path, inspectOwnBuild(path, this.#user));
    const builds = await Promise.all(own.map((path) => this.#inspected.get(path)!));
    const ofOwn = builds.flatMap((build) => ownBuildPaths(build, this.#hidden));
    return withoutHidden([...this.#common, ...binDirs.flatMap(buildPaths), ...ofOwn], this.#hidden);
  }

  close(): void {
    if (this.#diskProbeFd !== undefined) closeSync(this.#diskProbeFd);
    this.#diskProbeFd = undefined;
  }
}

/**
 * Returns a launcher for a process that runs no computes. If the launcher cannot be built, as on a machine without a
 * C compiler, calls `warn` and returns undefined. Throws instead if a level is required.
 */
export async function optionalLauncher(
  { binDir, build }: { readonly binDir: string; readonly build: string },
  { runDir, ...options }: { runDir: string } & Pick<HostOptions, 'user' | 'level' | 'paths'>,
  warn: (text: string) => void,
): Promise<Launcher | undefined> {
  const chosen = withConfinementVariables(options);
  // Use a separate directory, because a running platform may keep the launcher of another release in its own.
  const ownBinDir = isOwnBuild(build) ? binDir : undefined;
  const host = { ...options, ...chosen, ownBinDir, libraryDirs: [join(runDir, 'tools')], hidden: [runDir] };
  try {
    await createPublicDirectory(join(runDir, 'tools'));
    return await (await Confinement.open(host)).launcherFor(binDir);
  } catch (error) {
    if (chosen.level !== 'auto' && chosen.level !== 'none') throw error;
    if (chosen.level === 'auto') warn(`Postgres runs without confinement: ${messageOf(error)}`);
    return undefined;
  }
}

/** Builds the launcher in the first directory from which the Postgres user can execute it. */
async function openLauncher({ libraryDirs, user }: HostOptions): Promise<{ build: NativeBuild; landlockAbi: number }> {
  let failure: unknown;
  for (const directory of libraryDirs) {
    const build = await NativeBuild.open(LAUNCHER_SOURCES, directory);
    try {
      const abi = Number(await runProgram(await build.file(), ['-a'], { user, launch: undefined, env: {} }));
      return { build, landlockAbi: abi >= USABLE_ABI ? abi : 0 };
    } catch (error) {
      failure = error;
    }
  }
  throw new StrataError(
    'bad-request',
    `could not execute the launcher of Postgres (${messageOf(failure)}): set TMPDIR to a directory that all users ` +
      'can access, on a file system that is not mounted noexec, and start again',
  );
}

interface Probe {
  readonly features: Features;
  readonly status: ConfinementStatus;
}

/** Runs the launcher inside each confinement, because a host can forbid any step of it. */
async function probeHost(path: string, abi: number, system: string[], user: ProcessOwner | undefined): Promise<Probe> {
  const hasName = () =>
    runProgram(path, ['-ua'], { user, launch: undefined, env: {} }).then(
      () => true,
      () => false,
    );
  const check = isOutsideUser(user) && (await hasName()) ? '-ua' : '-a';
  const failureOf = (features: Features): Promise<string | undefined> => {
    const launcher = { path, ...features, readable: [...withoutHidden(system, []), path], diskProbeFd: undefined };
    const running = runProgram(path, [check], { user, launch: { launcher, writable: [] }, env: {}, cwd: '/' });
    return running.then(() => undefined, messageOf);
  };
  const reasons = abi === 0 ? ['Landlock needs Linux 5.19, and must be enabled'] : [];
  const both = { hasNamespaces: true, landlockAbi: abi };
  const failure = await failureOf(both);
  if (failure === undefined) {
    if (abi >= SIGNALS_ABI) return { features: both, status: { level: 'full' } };
    const reason = reasons[0] ?? 'Landlock restricts signals only from Linux 6.12';
    return { features: both, status: { level: 'namespaces', reason } };
  }
  const reason = [failure, ...reasons].join('; ');
  const landlock = { hasNamespaces: false, landlockAbi: abi };
  if (abi > 0 && (await failureOf(landlock)) === undefined)
    return { features: landlock, status: { level: 'landlock', reason } };
  return { features: { hasNamespaces: false, landlockAbi: 0 }, status: { level: 'none', reason } };
}

function messageOf(error: unknown): string {
  return (error instanceof Error ? error.message : String(error)).replace(/^strata-launcher-\S+: /, '');
}
