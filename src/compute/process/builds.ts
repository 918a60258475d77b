/**
 * Finds the Postgres builds of this host, describes them, and chooses the one for new projects.
 *
 * `--pg-bin-dir` decides for its major, and STRATA_PG_ROOT for all majors. Otherwise the distribution's build, or else
 * conda-forge's, is chosen if it is installed, has every feature of npm's, and is not an earlier minor release. npm's
 * remains, because it needs nothing but npm. docs/guides/postgres-builds.md compares the builds.
 *
 * STRATA_PG_BUILDS lists the origins that Strata may choose without being asked. The default is all of them.
 */
import { existsSync, readFileSync, realpathSync, statSync } from 'node:fs';
import { isAbsolute, join } from 'node:path';
import {
  BUILD_FEATURES,
  BUILD_ORIGINS,
  type BuildFeature,
  FIRST_COMPLETE_CONDA_MAJOR,
  minorOf,
  type PgBuild,
  type PgBuildName,
} from '../../api/settings/pg-builds.ts';
import { StrataError } from '../../base/errors.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { findBuild } from '../packages/catalog.ts';
import { packagePath } from '../packages/directories.ts';
import { buildFiles } from './build-files.ts';
import { cachedPackage, findPackage } from './installation-packages.ts';
import {
  availablePgVersions,
  buildsRoot,
  distributionBinDir,
  findInstallation,
  installationOfPackage,
  missingProgram,
  type PostgresInstallation,
  provideInstallation,
  supportedVersion,
} from './installation.ts';

type Contents = Pick<PgBuild, 'libraries' | 'features'>;
type Found = Omit<PgBuild, 'isFallback' | 'isChoosable' | 'isDefault' | 'reason'>;

/** Every major from npm has these. */
const NPM_CONTENTS: Contents = {
  libraries: { icu: '60', openssl: '1.1' },
  features: ['contrib', 'icu', 'xml', 'tls'],
};
const LIBRARY_FEATURES: Readonly<Partial<Record<BuildFeature, string>>> = {
  icu: 'libicui18n',
  lz4: 'liblz4',
  zstd: 'libzstd',
  xml: 'libxml2',
  tls: 'libssl',
};

/** By bin directory. Inspecting a build runs and reads its server program. */
const inspected = new Map<string, { stamp: string; installation?: PostgresInstallation; contents?: Contents }>();

/** The origin of the builds that run a branch without a recorded build, unless `--pg-bin-dir` has its major. */
export function fallbackOrigin(): 'npm' | 'image' {
  return buildsRoot() === undefined ? 'npm' : 'image';
}

/** Returns undefined if this host lacks the build. For npm's, the directory may not be downloaded yet. */
export function locateBuild(pgVersion: PgVersion, name: string): PostgresInstallation | undefined {
  if (name === 'npm') {
    const root = findPackage(pgVersion) ?? (buildsRoot() === undefined ? cachedPackage(pgVersion) : undefined);
    return root === undefined ? undefined : installationOfPackage(root, pgVersion);
  }
  const binDir = binDirOf(pgVersion, name);
  if (binDir === undefined || missingProgram(binDir) !== undefined) return undefined;
  const { mtimeMs, ino } = statSync(join(binDir, 'postgres'));
  const stamp = `${ino} ${mtimeMs}`;
  if (inspected.get(binDir)?.stamp !== stamp) inspected.set(binDir, { stamp, ...tryInstallation(binDir) });
  const { installation } = inspected.get(binDir)!;
  return installation?.pgVersion === pgVersion ? { ...installation, build: name } : undefined;
}

/** For work on a cluster's files outside a compute, which another build of the major can do too. */
export async function provideBuildOrFallback(
  pgVersion: number,
  name: PgBuildName,
  progress: (text: string) => void,
  signal?: AbortSignal,
): Promise<PostgresInstallation> {
  if (name && name !== fallbackOrigin()) {
    const found = locateBuild(supportedVersion(pgVersion), name);
    if (found !== undefined) return found;
    progress(`this host lacks the build ${name} of Postgres ${pgVersion}, and uses the build ${fallbackOrigin()}`);
  }
  return provideInstallation({ pgVersion }, progress, signal);
}

/** Lists the builds of a major. `requested` is the build of `--pg-bin-dir`, and `ownDirs` are earlier such builds. */
export function listBuilds(pgVersion: PgVersion, requested: string | undefined, ownDirs: readonly string[]): PgBuild[] {
  const names = new Set([...(requested === undefined ? [] : [requested]), ...BUILD_ORIGINS, ...ownDirs]);
  const found = [...names].flatMap((name): Found[] => {
    const installation = locateBuild(pgVersion, name);
    if (installation === undefined) return name === 'conda-forge' ? pinnedCondaBuild(pgVersion) : [];
    const { binDir, fullVersion } = installation;
    const state = existsSync(binDir) ? 'installed' : 'on-demand';
    return [{ name, pgVersion, fullVersion, state, binDir, ...contentsOf(installation) }];
  });
  return rankBuilds(found, { requested, fallback: requested ?? fallbackOrigin(), origins: choosableOrigins() });
}

/** Lists the builds that this host can run, without inspecting them. */
export function runnableBuilds(pgVersion: PgVersion): string[] {
  return BUILD_ORIGINS.filter((name) => name === fallbackOrigin() || binDirOf(pgVersion, name) !== undefined);
}

export interface Preferences {
  readonly requested: string | undefined;
  readonly fallback: string;
  readonly origins: readonly string[];
}

/** Chooses the default among the builds of one major, which are in the order of preference. */
export function rankBuilds(builds: readonly Found[], { requested, fallback, origins }: Preferences): PgBuild[] {
  const npm = builds.find(({ name }) => name === 'npm');
  const isChoosable = ({ name, state }: Found): boolean =>
    name === fallback || (state !== 'installable' && origins.includes(name));
  const objectionTo = (build: Found): string | undefined => {
    if (build.name === fallback) return undefined;
    if (requested !== undefined) return '--pg-bin-dir names another build';
    if (fallback === 'image') return 'STRATA_PG_ROOT names another build';
    if (isAbsolute(build.name)) return 'only --pg-bin-dir makes it the default';
    const lacking = NPM_CONTENTS.features.filter((feature) => !build.features.includes(feature));
    const faults = [
      ...(lacking.length > 0 ? [`it lacks ${lacking.join(' and ')}`] : []),
      ...(npm && minorOf(build) < minorOf(npm) ? [`it lacks the fixes of ${npm.fullVersion}`] : []),
    ];
    if (faults.length > 0) return `${faults.join(', and ')}, unlike npm's`;
    if (build.state === 'installable') return 'it is not installed';
    return isChoosable(build) ? undefined : 'STRATA_PG_BUILDS omits it';
  };
  const chosen = builds.find((build) => objectionTo(build) === undefined);
  const reasonFor = ({ name }: Found): string => {
    if (name === requested) return '--pg-bin-dir names it';
    if (name === 'image') return 'STRATA_PG_ROOT names it';
    return name === 'npm' ? 'no other build here has all its features and fixes' : "it has npm's features and fixes";
  };
  return builds.map((build) => ({
    ...build,
    isFallback: build.name === fallback,
    isChoosable: isChoosable(build),
    isDefault: build === chosen,
    reason: build === chosen ? reasonFor(build) : (objectionTo(build) ?? `the build ${chosen!.name} is preferred`),
  }));
}

/** Throws `bad-request` for an unknown origin in STRATA_PG_BUILDS. */
export function choosableOrigins(): readonly string[] {
  const text = process.env['STRATA_PG_BUILDS'];
  const origins = text ? text.split(',').map((each) => each.trim()) : BUILD_ORIGINS;
  const unknown = origins.find((each) => !BUILD_ORIGINS.some((origin) => origin === each));
  if (unknown === undefined) return origins;
  throw new StrataError(
    'bad-request',
    `STRATA_PG_BUILDS contains "${unknown}": list some of ${BUILD_ORIGINS.join(', ')}, separated by commas`,
  );
}

function binDirOf(pgVersion: PgVersion, name: string): string | undefined {
  const root = buildsRoot();
  if (isAbsolute(name)) return name;
  if (name === 'distribution') return distributionBinDir(pgVersion);
  if (name === 'image') {
    return root && availablePgVersions().includes(pgVersion) ? join(root, String(pgVersion), 'bin') : undefined;
  }
  // Resolve the link, so that running servers keep their files when a later build is installed.
  const link = packagePath('postgres', pgVersion);
  return name === 'conda-forge' && existsSync(link) ? join(realpathSync(link), 'bin') : undefined;
}

/** A build that does not run, as during an upgrade of its package, counts as missing until it changes. */
function tryInstallation(pgBinDir: string): { installation?: PostgresInstallation } {
  try {
    return { installation: findInstallation({ pgBinDir }) };
  } catch {
    return {};
  }
}

function contentsOf(installation: PostgresInstallation): Contents {
  if (installation.build === 'npm') return NPM_CONTENTS;
  return (inspected.get(installation.binDir)!.contents ??= readContents(installation));
}

function readContents(installation: PostgresInstallation): Contents {
  const { binDir } = installation;
  const program = readFileSync(join(binDir, 'postgres'));
  const versionOf = (library: string | undefined): string | undefined => {
    const at = library === undefined ? -1 : program.indexOf(`${library}.so.`);
    return at < 0 ? undefined : /\.so\.([\d.]+)/.exec(program.toString('latin1', at, at + 32))?.[1];
  };
  const { libDir, shareDir } = buildFiles(installation);
  // A distribution packages the headers together with PGXS or, on Debian, separately.
  const includeDirs = [`/usr/include/postgresql/${installation.pgVersion}`, join(binDir, '../include')];
  const has: Partial<Record<BuildFeature, boolean>> = {
    contrib: existsSync(join(shareDir, 'extension/pg_trgm.control')),
    clients: ['psql', 'pg_dump'].every((name) => existsSync(join(binDir, name))),
    headers:
      existsSync(join(libDir, 'pgxs')) &&
      includeDirs.some((path) => ['server', 'postgresql/server'].some((name) => existsSync(join(path, name)))),
  };
  const [icu, openssl] = [versionOf(LIBRARY_FEATURES.icu), versionOf(LIBRARY_FEATURES.tls)];
  return {
    libraries: { ...(icu && { icu }), ...(openssl && { openssl }) },
    features: BUILD_FEATURES.filter((feature) => has[feature] ?? versionOf(LIBRARY_FEATURES[feature]) !== undefined),
  };
}

/** Describes conda-forge's build from the lock file, before it is installed. */
function pinnedCondaBuild(pgVersion: PgVersion): Found[] {
  const build = findBuild('postgres', pgVersion);
  if (build === undefined) return [];
  const isComplete = pgVersion >= FIRST_COMPLETE_CONDA_MAJOR;
  const libraries = (isComplete ? ['icu', 'openssl'] : ['openssl']).flatMap((name) =>
    build.archives.flatMap(({ path }) => {
      const version = new RegExp(`/${name}-(\\d+)`).exec(path)?.[1];
      return version === undefined ? [] : [[name, version] as const];
    }),
  );
  const features = BUILD_FEATURES.filter((feature) => isComplete || !['icu', 'lz4', 'zstd'].includes(feature));
  const contents = { libraries: Object.fromEntries(libraries), features };
  return [{ name: 'conda-forge', pgVersion, fullVersion: build.version, state: 'installable', ...contents }];
}
