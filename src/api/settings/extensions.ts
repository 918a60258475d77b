/** What the operator can allow: an extension, a library, or a library's setting. */
export const ALLOWED_NAME = /^[\w-]{1,63}(\.\w{1,63}){0,3}$/;

/** An extension that is available in a Postgres build. */
export interface Extension {
  readonly name: string;
  readonly version: string;
  readonly description: string;
  /** The reason why a project owner may not create the extension, and what to use instead. Absent if it is allowed. */
  readonly refusal?: string;
}

export interface PackageRequest {
  readonly names: readonly string[];
  readonly pgVersions?: readonly number[];
  /**
   * The Postgres majors that the platform's branches use. By default, large packages are installed only for these
   * majors.
   */
  readonly usedPgVersions?: readonly number[];
  /** The source of the packages: a conda channel's URL, a directory or a file. */
  readonly from?: string;
  readonly progress: (text: string) => void;
  readonly signal: AbortSignal;
}

export interface PackageBuild {
  readonly name: string;
  readonly version: string;
  readonly pgVersion: number;
}

export type InstalledPackage = Omit<PackageBuild, 'version'>;

export function describeBuild({ name, version, pgVersion }: PackageBuild): string {
  return `${name} ${version} for Postgres ${pgVersion}`;
}

export function installCommandOf(name: string, pgVersion: number): string {
  return `strata extensions install ${name} --pg-version ${pgVersion}`;
}

/** Returns a message that the package has no build for `pgVersion`, or undefined if `builds` contains one. */
export function describeMissingBuild(
  name: string,
  pgVersion: number,
  builds: readonly PackageBuild[],
): string | undefined {
  const majors = builds.filter((build) => build.name === name).map((build) => build.pgVersion);
  if (majors.includes(pgVersion)) return undefined;
  const others = majors.length === 0 ? `on ${process.arch}` : `(only for ${majors.join(', ')})`;
  return `there is no build of ${name} for Postgres ${pgVersion} ${others}`;
}

export interface InstalledBuild extends PackageBuild {
  /** False if this build of the extension was already installed. */
  readonly isNew: boolean;
  /** True if Postgres servers that are already running cannot load the newly installed extension build. */
  readonly needsRestart: boolean;
}

export interface CompileRequest extends Pick<PackageRequest, 'from' | 'progress' | 'signal'> {
  /** The absolute path of a PGXS extension's source. */
  readonly directory: string;
  readonly pgVersion: number;
  readonly pgBuild: string | undefined;
}

export interface CompiledExtension {
  readonly pgVersion: number;
  readonly pgBuild: string;
  readonly extensions: readonly string[];
  readonly libraries: readonly string[];
  /** The paths of the client programs that the extension has installed. */
  readonly programs: readonly string[];
  readonly location: string;
}

/** Installs extension packages on this host, with or without a running platform. */
export interface PackageInstaller {
  /** Lists the installable extension builds for this host's CPU architecture. Their versions are pinned. */
  extensionBuilds(): readonly PackageBuild[];
  /**
   * Installs the requested extension packages. The result's `notes` are warnings, for example that an extension has no
   * build for a Postgres major version in use.
   */
  install(
    request: PackageRequest,
    directory?: string,
  ): Promise<{ directory: string; builds: InstalledBuild[]; notes: string[] }>;
  compile(request: CompileRequest, directory?: string): Promise<CompiledExtension>;
  download(request: PackageRequest, file: string): Promise<readonly PackageBuild[]>;
}
