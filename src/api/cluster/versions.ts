import type { VersionRange } from '../../base/net/versions.ts';

/** The cluster versions of the previous release and of this one (cluster/link/cluster-version.ts). */
export const LINK_VERSIONS: VersionRange = { oldest: 18, newest: 19 };
