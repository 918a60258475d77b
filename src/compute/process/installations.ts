/** The Postgres builds that a platform or an agent offers, ready for the Postgres user to run. */
import { describeUnavailableBuild, type PgBuild, type PgBuildName } from '../../api/settings/pg-builds.ts';
import { StrataError } from '../../base/errors.ts';
import { PG_VERSIONS, type PgVersion } from '../../postgres/version.ts';
import { isOwnBuild } from '../confinement/own-build.ts';
import { choosableOrigins, fallbackOrigin, listBuilds, locateBuild, runnableBuilds } from './builds.ts';
import {
  availablePgVersions,
  buildsRoot,
  findInstallation,
  type PostgresInstallation,
  provideInstallation,
  reachableInstallation,
  supportedVersion,
  type UnixUser,
} from './installation.ts';

export class Installations {
  readonly #chosen: PostgresInstallation;
  readonly #user: UnixUser | undefined;
  readonly #stagingDir: string;
  readonly #progress: (text: string) => void;
  readonly #reachable = new Map<string, Promise<PostgresInstallation>>();
  readonly #ownBinDirs = new Set<string>();
  readonly #closing = new AbortController();

  /** `chosen` is the build that the options of the start select. */
  constructor(
    chosen: PostgresInstallation,
    user: UnixUser | undefined,
    stagingDir: string,
    progress: (text: string) => void,
  ) {
    choosableOrigins(); // Reject a wrong value at the start.
    this.#chosen = chosen;
    this.#user = user;
    this.#stagingDir = stagingDir;
    this.#progress = progress;
  }

  /** Returns the available majors, in ascending order. */
  pgVersions(): readonly PgVersion[] {
    const available = availablePgVersions();
    return PG_VERSIONS.filter((pgVersion) => pgVersion === this.#chosen.pgVersion || available.includes(pgVersion));
  }

  /**
   * Returns the fallback build of each available major, including those that are not downloaded yet. The paths may be
   * inaccessible to the Postgres user.
   */
  all(): readonly PostgresInstallation[] {
    return this.pgVersions().map((pgVersion) => {
      if (pgVersion === this.#chosen.pgVersion) return this.#chosen;
      return buildsRoot() === undefined ? locateBuild(pgVersion, 'npm')! : findInstallation({ pgVersion });
    });
  }

  /** Lists the builds of one major or of all. `ownDirs` are the bin directories that branches have recorded. */
  builds(pgVersion?: number | null, ownDirs: readonly string[] = []): PgBuild[] {
    return this.pgVersions()
      .filter((major) => major === (pgVersion ?? major))
      .flatMap((major) => listBuilds(major, this.requested(major), ownDirs));
  }

  /** Lists the builds that can run, cheaply enough for each heartbeat. */
  runnable(): Pick<PgBuild, 'name' | 'pgVersion'>[] {
    return this.pgVersions().flatMap((pgVersion) =>
      [...new Set([this.requested(pgVersion) ?? [], runnableBuilds(pgVersion)].flat())].map((name) => ({
        name,
        pgVersion,
      })),
    );
  }

  /** Whether `of` has returned this directory for a build that may use files anywhere on the host. */
  isOwn(binDir: string): boolean {
    return this.#ownBinDirs.has(binDir);
  }

  /** Cancels downloads in progress. */
  close(): void {
    this.#closing.abort(new StrataError('unavailable', 'the platform is stopping'));
  }

  /**
   * Returns a build. Throws `bad-request` if this host lacks it, and `unavailable` if its download fails. The next call
   * retries.
   */
  of(pgVersion: number, build?: PgBuildName): Promise<PostgresInstallation> {
    const name = build ?? this.requested(pgVersion) ?? fallbackOrigin();
    const key = `${pgVersion} ${name}`;
    const known = this.#reachable.get(key);
    if (known !== undefined) return known;
    const provided = this.#provide(pgVersion, name);
    this.#reachable.set(key, provided);
    provided.catch(() => this.#reachable.delete(key));
    return provided;
  }

  /** The name of the build of `--pg-bin-dir`, if it has this major. */
  requested(pgVersion: number): string | undefined {
    const { build, pgVersion: major } = this.#chosen;
    return major === pgVersion && build !== fallbackOrigin() ? build : undefined;
  }

  async #provide(pgVersion: number, name: string): Promise<PostgresInstallation> {
    const found = await this.#find(supportedVersion(pgVersion), name);
    const reachable = reachableInstallation(found, this.#user, this.#stagingDir);
    if (isOwnBuild(found.build)) this.#ownBinDirs.add(reachable.binDir);
    return reachable;
  }

  async #find(pgVersion: PgVersion, name: string): Promise<PostgresInstallation> {
    if (pgVersion === this.#chosen.pgVersion && name === this.#chosen.build) return this.#chosen;
    if (name === fallbackOrigin()) return provideInstallation({ pgVersion }, this.#progress, this.#closing.signal);
    const found = locateBuild(pgVersion, name);
    if (found !== undefined) return found;
    throw new StrataError('bad-request', describeUnavailableBuild(pgVersion, name));
  }
}
