/** Records the builds that ran the branches of an earlier release, which the options of this start may not name. */
import { fallbackOrigin } from '../../compute/process/builds.ts';
import { findInstallation } from '../../compute/process/installation.ts';
import { replaceBuild } from '../../control/metadata/branch-versions.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import { majorsWithoutBuild } from '../../control/metadata/migrations/builds.ts';
import type { Software } from '../../orchestration/upload/host-state.ts';

/** Leaves the branches to the options of this start if the previous software is unknown, or its directory is gone. */
export async function recordEarlierBuilds(
  metadata: Metadata,
  previousSoftware: () => Promise<Software | undefined>,
  progress: (text: string) => void,
): Promise<void> {
  const majors = majorsWithoutBuild(metadata);
  if (majors.length === 0) return;
  let own;
  try {
    const software = await previousSoftware();
    if (software === undefined) return;
    own = software.pgBinDir === undefined ? undefined : findInstallation({ pgBinDir: software.pgBinDir });
  } catch (error) {
    progress(`existing projects get the Postgres builds of this start, not of the last: ${(error as Error).message}`);
    return;
  }
  for (const major of majors)
    replaceBuild(metadata, major, null, own?.pgVersion === major ? own.build : fallbackOrigin());
}
