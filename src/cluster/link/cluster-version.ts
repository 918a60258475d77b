/**
 * The cluster version says which messages and stored formats the roles may use. Each release supports a range of
 * versions (LINK_VERSIONS), so two releases can run side by side. Only `strata cluster finalize` raises the version.
 */
import { StrataError } from '../../base/errors.ts';
import type { VersionRange } from '../../base/net/versions.ts';
import { Settings } from '../../control/metadata/settings.ts';
import type { Metadata, NodeRow } from '../../control/metadata/metadata.ts';
import { LINK_VERSIONS } from '../../api/cluster/versions.ts';

interface VersionedNode {
  readonly name: string;
  readonly state: string;
  readonly row: Pick<NodeRow, 'version' | 'role' | 'pod_uid'>;
  readonly session: { readonly versions: VersionRange } | undefined;
}

/**
 * Returns the cluster version, and stores it. A new cluster starts at the newest version. An older one than this
 * release supports gets the oldest, which excludes its old nodes.
 */
export function clusterVersion(metadata: Metadata): number {
  const settings = new Settings(metadata);
  const version = versionOf(settings);
  if (settings.get('cluster-version') !== String(version)) settings.set('cluster-version', String(version));
  return version;
}

/** Throws if the cluster is newer than this release. The control plane calls it before migrating the metadata. */
export function assertSupported(metadata: Metadata): void {
  checkVersion('this control plane', LINK_VERSIONS, versionOf(new Settings(metadata)));
}

function versionOf(settings: Settings): number {
  return Math.max(LINK_VERSIONS.oldest, Number(settings.get('cluster-version') ?? LINK_VERSIONS.newest));
}

export function checkVersion(who: string, { oldest, newest }: VersionRange, version: number): void {
  if (newest < version) {
    throw new StrataError(
      'bad-request',
      `${who} supports cluster versions up to ${newest}, but the cluster has version ${version}: upgrade it`,
    );
  }
  if (oldest > version) {
    const next = 'upgrade the cluster one release at a time, and run "strata cluster finalize" after each';
    throw new StrataError(
      'bad-request',
      `${who} needs cluster version ${oldest}, but the cluster has version ${version}: ${next}`,
    );
  }
}

/**
 * Raises the cluster's protocol version to the newest that this release supports. Throws `conflict` unless every node
 * is connected and has the same newest version as the control plane.
 */
export function finalize(metadata: Metadata, nodes: readonly VersionedNode[]): void {
  const { newest } = LINK_VERSIONS;
  const ahead = nodes.find(({ session }) => (session?.versions.newest ?? 0) > newest);
  if (ahead !== undefined) {
    throw new StrataError(
      'conflict',
      `${ahead.name} runs a newer release than the leading control plane: upgrade the control planes first`,
    );
  }
  if (clusterVersion(metadata) === newest) return;
  const behind = nodes.flatMap(({ name, row, session, state }) => {
    if (session !== undefined && session.versions.newest !== newest) return `${name} runs ${row.version}`;
    // An agent reports the unlogged rows of its earlier caches only once it is up (agents/unlogged-upgrade.ts).
    const isDue = row.role === 'agent' && row.pod_uid === null && state !== 'up';
    return session === undefined || isDue ? `${name} is ${state}` : [];
  });
  if (behind.length > 0) {
    throw new StrataError(
      'conflict',
      `cannot finalize while ${behind.join(', ')}: upgrade and start each node, or remove it`,
    );
  }
  new Settings(metadata).set('cluster-version', String(newest));
}
