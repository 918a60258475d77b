/**
 * Builds of Postgres. Several builds of one major can be installed, and each branch records the one that runs it,
 * because its data can depend on the build's compression methods, collations and extensions.
 */

/** Where a build comes from. `image` is a build in STRATA_PG_ROOT. */
export const BUILD_ORIGINS = ['distribution', 'conda-forge', 'npm', 'image'] as const;

/**
 * Names a build among those of one major: its origin or, for an operator's own build, its absolute bin directory.
 * Null or undefined stands for the build that the host used before Strata recorded builds.
 */
export type PgBuildName = string | null | undefined;

export const BUILD_FEATURES = ['contrib', 'icu', 'lz4', 'zstd', 'xml', 'tls', 'headers', 'clients'] as const;
export type BuildFeature = (typeof BUILD_FEATURES)[number];

export interface PgBuild {
  readonly name: string;
  readonly pgVersion: number;
  /** For example `17.12`. */
  readonly fullVersion: string;
  /** `on-demand` is downloaded on first use, and `installable` needs "strata builds install". */
  readonly state: 'installed' | 'on-demand' | 'installable';
  readonly binDir?: string;
  /** The versions of libraries, such as `{ icu: '72', openssl: '3' }`. */
  readonly libraries: Readonly<Record<string, string>>;
  readonly features: readonly BuildFeature[];
  /** True if the host runs this build for a branch that names none. */
  readonly isFallback: boolean;
  /** True if Strata may choose this build without being asked for it. */
  readonly isChoosable: boolean;
  /** True if new projects of its major get this build. */
  readonly isDefault: boolean;
  /** Why the build is or is not the default. */
  readonly reason: string;
}

/** The first major for which conda-forge's build has ICU, LZ4 and Zstandard. */
export const FIRST_COMPLETE_CONDA_MAJOR = 17;
const LAST_CONDA_MAJOR = 18;

export function installCommandOfBuild(pgVersion: number): string {
  return `strata builds install --pg-version ${pgVersion}`;
}

/** Returns the step that provides a build with LZ4 and a current ICU. */
export function completeBuildAdvice(pgVersion: number): string {
  return pgVersion >= FIRST_COMPLETE_CONDA_MAJOR && pgVersion <= LAST_CONDA_MAJOR
    ? `run "${installCommandOfBuild(pgVersion)}"`
    : `install the distribution's Postgres ("apt-get install postgresql-${pgVersion}")`;
}

export function describeUnavailableBuild(pgVersion: number, name: string): string {
  const steps: Readonly<Record<string, string>> = {
    distribution: `install the distribution's package ("apt-get install postgresql-${pgVersion}")`,
    'conda-forge': `run "${installCommandOfBuild(pgVersion)}"`,
    npm: 'start Strata without STRATA_PG_ROOT',
    image: 'use the container image, or set STRATA_PG_ROOT',
  };
  const step = Object.hasOwn(steps, name) ? steps[name] : 'restore that directory';
  return (
    `the build ${name} of Postgres ${pgVersion} is not installed: ${step}, ` +
    'or move the branch to another build with "strata builds change"'
  );
}

/** For each major, the latest minor release with security fixes that this release of Strata knows. */
const SECURITY_MINORS: Readonly<Record<number, number>> = { 15: 20, 16: 16, 17: 12, 18: 7 };

/** Returns the minor release whose security fixes the build lacks, if any. */
export function missingSecurityRelease(build: Pick<PgBuild, 'pgVersion' | 'fullVersion'>): string | undefined {
  const minor = SECURITY_MINORS[build.pgVersion] ?? 0;
  return minorOf(build) < minor ? `${build.pgVersion}.${minor}` : undefined;
}

export function minorOf({ fullVersion }: Pick<PgBuild, 'fullVersion'>): number {
  return Number(fullVersion.split('.')[1] ?? 0);
}

const BPCHAR_MINORS: Readonly<Record<number, number>> = { 15: 20, 16: 16, 17: 12, 18: 7 };

/** Later minor releases do not deduplicate B-tree indexes on bpchar, and their amcheck rejects indexes that do. */
export function deduplicatesBpchar(build: Pick<PgBuild, 'pgVersion' | 'fullVersion'>): boolean {
  return minorOf(build) < (BPCHAR_MINORS[build.pgVersion] ?? 0);
}

/** Returns the builds of a major that Strata may choose by itself, beginning with the default. */
export function choosableBuilds<Build extends Pick<PgBuild, 'pgVersion' | 'isChoosable' | 'isDefault'>>(
  builds: readonly Build[],
  pgVersion: number,
): Build[] {
  return builds
    .filter((build) => build.pgVersion === pgVersion && build.isChoosable)
    .sort((a, b) => Number(b.isDefault) - Number(a.isDefault));
}
