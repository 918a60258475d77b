/** The Postgres minor versions that `status` and `doctor` show. */
import type { PlatformFile } from '../../api/control.ts';
import type { Project } from '../../api/v2/projects.ts';
import { listBranches, ofAllProjects } from '../client/entities.ts';
import type { SelectedPlatform } from '../client/platform.ts';

export interface PostgresVersion {
  readonly major: number;
  /** The full Postgres version, for example `17.12`. */
  readonly version: string;
  readonly bin_directory: string;
}

/**
 * Returns the Postgres builds that the projects' branches run on. Without projects, returns all builds that the
 * platform offers.
 */
export async function postgresVersions(
  api: SelectedPlatform['api'],
  { installations = [] }: Partial<PlatformFile>,
  projects: readonly Project[],
): Promise<PostgresVersion[]> {
  const branches = await ofAllProjects(projects, (project) => listBranches(api, project).catch(() => []));
  const users = [...projects, ...branches];
  const usersOf = (major: number, build: string | undefined) =>
    users.filter((each) => each.pg_version === major && (each.pg_build ?? build) === build);
  const fallbacks = installations.filter(
    (each) => projects.length === 0 || usersOf(each.pgVersion, each.build).length > 0,
  );
  const served = new Set(fallbacks.flatMap((each) => usersOf(each.pgVersion, each.build)));
  const others = installations.length === 0 ? [] : users.filter((each) => !served.has(each));
  const listed = others.length === 0 ? undefined : await api.request('GET /builds').catch(() => undefined);
  return [
    ...fallbacks.map((each) => ({ major: each.pgVersion, version: each.fullVersion, bin_directory: each.binDir })),
    ...(listed?.builds ?? [])
      .filter((build) => others.some((each) => each.pg_version === build.pg_version && each.pg_build === build.name))
      .flatMap(({ pg_version: major, version, bin_directory }) =>
        bin_directory ? { major, version, bin_directory } : [],
      ),
  ].sort((a, b) => a.major - b.major);
}

export function describeVersions(versions: readonly PostgresVersion[]): string {
  return `Postgres ${versions.map(({ version }) => version).join(', ')}`;
}
