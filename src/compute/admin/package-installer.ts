/**
 * Implements `strata extensions install` and `download`: selects the builds that match a request, and transfers them.
 */
import { describeMissingBuild, type PackageInstaller, type PackageRequest } from '../../api/settings/extensions.ts';
import { StrataError } from '../../base/errors.ts';
import { writeBundle } from '../packages/bundle.ts';
import { type Build, buildsOf, extensionBuilds, NEEDS_RUNTIME, PACKAGE_NAMES } from '../packages/catalog.ts';
import { isInPod, packagesDirectory } from '../packages/directories.ts';
import { installBuild } from '../packages/install.ts';
import { openSource, type Source } from '../packages/source.ts';
import { defaultPgVersion, isReachableBy, unprivilegedUser } from '../process/installation.ts';
import { compileExtension } from '../process/pgxs.ts';

export const packageInstaller: PackageInstaller = {
  extensionBuilds,

  async install(request, directory = packagesDirectory()) {
    const source = openSource(request.from);
    const builds = request.names.flatMap((name) => selectBuilds(name, request, source));
    assertReachable(directory);
    const results = [];
    for (const build of builds) {
      const isNew = await installBuild(build, { ...request, source }, directory);
      results.push({ ...build, isNew, needsRestart: isNew && NEEDS_RUNTIME.includes(build.name) });
    }
    const majors = new Set(request.pgVersions === undefined ? request.usedPgVersions : []);
    const notes = [...new Set(builds.map(({ name }) => name))].flatMap((name) =>
      [...majors].flatMap((major) => describeMissingBuild(name, major, buildsOf(name)) ?? []),
    );
    if (isInPod()) notes.push('only this pod has the packages: for the Helm chart, run the command in the Dockerfile');
    return { directory, builds: results, notes };
  },

  async compile(request, directory = packagesDirectory()) {
    assertReachable(directory);
    return compileExtension(request, directory);
  },

  async download(request, file) {
    const source = openSource(request.from);
    const builds = request.names.flatMap((name) => selectBuilds(name, request, source));
    await writeBundle(builds, file, { ...request, source });
    return builds;
  },
};

function assertReachable(directory: string): void {
  const user = unprivilegedUser();
  if (user !== undefined && !isReachableBy(user, directory)) {
    throw new StrataError(
      'bad-request',
      `Postgres runs as the user ${user.name}, who cannot read ${directory}: change its permissions, ` +
        'or start Strata with another STRATA_EXTENSIONS_DIR',
    );
  }
}

function selectBuilds(wanted: string, { pgVersions, usedPgVersions = [] }: PackageRequest, source: Source): Build[] {
  const name = PACKAGE_NAMES.find((each) => each === wanted.toLowerCase().replace(/^pg[-_]?vector$/, 'vector'));
  if (name === undefined) {
    throw new StrataError(
      'bad-request',
      `there is no package "${wanted}" (available: ${PACKAGE_NAMES.join(', ')}): "strata extensions" lists the ` +
        'extensions that need no installation, and the path of a directory, such as ./NAME, compiles one',
    );
  }
  const builds = buildsOf(name);
  const majors = builds.map(({ pgVersion }) => pgVersion);
  const select = (chosen: readonly number[]): Build[] => {
    const missing = chosen.find((major) => !majors.includes(major));
    if (missing === undefined) return builds.filter(({ pgVersion }) => chosen.includes(pgVersion));
    throw new StrataError(
      'bad-request',
      `${describeMissingBuild(name, missing, builds)}: use another version, or your own Postgres build (--pg-bin-dir)`,
    );
  };
  if (pgVersions !== undefined) return select(pgVersions);
  const inFile = builds.filter(({ archives }) => archives.every((archive) => source.has?.(archive)));
  if (inFile.length > 0) return inFile;
  if (builds.length > 0 && !NEEDS_RUNTIME.includes(name) && name !== 'postgres') return builds;
  // Install large extension packages only for the Postgres majors that are in use.
  const used = usedPgVersions.filter((major) => majors.includes(major));
  return select(used.length > 0 ? used : [usedPgVersions[0] ?? defaultPgVersion()]);
}
