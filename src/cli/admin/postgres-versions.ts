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
  const used = new Set([...projects, ...branches].map((each) => each.pg_version));
  return installations
    .filter(({ pgVersion }) => projects.length === 0 || used.has(pgVersion))
    .map(({ pgVersion, fullVersion, binDir }) => ({ major: pgVersion, version: fullVersion, bin_directory: binDir }));
}

export function describeVersions(versions: readonly PostgresVersion[]): string {
  return `Postgres ${versions.map(({ version }) => version).join(', ')}`;
}
