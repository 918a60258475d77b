/**
 * The options for starting a primary or a read replica, and the shim's environment variables that are derived from
 * them.
 */
import { dirname, join } from 'node:path';
import type { BackpressureLimits } from '../api/settings/backpressure-limits.ts';
import type { ComputeSpec } from '../api/control.ts';
import type { PageserverClient } from '../api/pageserver.ts';
import type { ServiceAddress } from '../api/process-config.ts';
import type { TimelineIdentity } from '../api/safekeeper.ts';
import { addressesOf, type SafekeeperDirectory } from '../api/safekeeper-set.ts';
import type { Certificate } from '../base/trust/certificate.ts';
import type { Logger } from '../base/log.ts';
import type { SharedCpu } from '../base/process/cpu-affinity.ts';
import { BLOCK_SIZE } from '../postgres/page-size.ts';
import { adminLoginEnvironment, endpointAdminPassword } from './admin-password.ts';
import type { ComputeGroup } from './cgroups/cgroups.ts';
import type { Bases, BaseUse } from './pgdata/bases.ts';
import type { Confinement } from './confinement/confinement.ts';
import { DISK_PROBE_PATH } from './confinement/launch.ts';
import { controlFileOf } from './pgdata/data-directory.ts';
import { shardVariable } from './pgdata/shard-fence.ts';
import { extensionsEnvironment, usesEnvironment } from './admin/extensions.ts';
import type { PostgresInstallation, UnixUser } from './process/installation.ts';
import { fileCopyFileOf, writeLimitFileOf } from './process/write-limit.ts';
import type { HeldUnlogged } from './wal/held-unlogged.ts';
import type { LeaseFiles } from './wal/lease-files.ts';
import type { OwnWal } from './wal/own-wal.ts';
import { questionSocket } from './admin/platform-requests.ts';
import type { StorageRelay } from './relay/storage-relay.ts';
import type { ShimLibrary } from './shim/library.ts';
import type { TimelineAccess } from './timeline-credentials.ts';
import type { Tuning } from './tuning/tuning.ts';

export interface ComputeEnvironment {
  readonly installation: PostgresInstallation;
  /** The Unix user that runs Postgres. Undefined means the current user. */
  readonly user: UnixUser | undefined;
  readonly shim: ShimLibrary;
  readonly confinement: Confinement;
  readonly sharedMemoryDir: string;
  /** In a pod, Postgres must not depend on the size of /dev/shm (process/shared-memory.ts), or use huge pages. */
  readonly isInPod?: boolean | undefined;
  readonly safekeepers: SafekeeperDirectory;
  readonly pageserver: PageserverClient;
  /** The address from which the shim fetches pages. */
  readonly pageAddress: { readonly host: string; readonly port: number };
  /** If present, Postgres reaches the pageserver and the safekeepers through this relay. */
  readonly relay?: StorageRelay | undefined;
  /** Extensions that owners may create in addition to the defaults. */
  readonly allowedExtensions?: readonly string[] | undefined;
  /** The cache limit: local disk space for pages that storage also has. Undefined means unlimited. */
  readonly cacheBytes?: number | undefined;
  readonly bases: Bases;
  readonly heldUnlogged: HeldUnlogged;
  /**
   * Additional ports on which the platform's services listen. The shim blocks outgoing connections from Postgres
   * sessions to these ports.
   */
  readonly servicePorts?: readonly number[];
  /** The CPU on which both Postgres' walsender and the proposer run. If undefined, the kernel chooses their CPUs. */
  readonly processors?: SharedCpu | undefined;
  /** The tokens that give the compute access to its timeline in storage. */
  readonly access: TimelineAccess;
  /** The secret from which `adminPasswordOf` derives passwords. It must never reach a compute. */
  readonly adminPassword: string;
  /**
   * Limits on how far storage may lag behind the compute's WAL before writes are throttled. Defaults to those of
   * api/settings/backpressure-limits.ts.
   */
  readonly backpressure?: BackpressureLimits;
  /** Has a value while the platform uploads continuously. It limits how far `ownWal` gets ahead of the safekeeper. */
  readonly uploadIntervalMs?: (() => number | undefined) | undefined;
  /** True on a platform for tests, where computes are short-lived and commits need not survive a machine crash. */
  readonly isForTests?: boolean;
  /**
   * Set on a platform for tests. Resolves to true if no safekeeper has the timeline, so that its first primary can
   * defer its election (wal/wal-stream.ts).
   */
  readonly mayDeferElection?: ((timeline: TimelineIdentity) => Promise<boolean>) | undefined;
  /** Set if commits wait only for Postgres to flush its WAL locally. If undefined, commits wait for the safekeepers. */
  readonly ownWal?: OwnWal | undefined;
  /** Set if a primary answers only while it holds a lease, because another host could start its successor. */
  readonly leases?: LeaseFiles | undefined;
}

export interface ComputeOptions {
  readonly spec: ComputeSpec;
  /**
   * The parent of the directories that this endpoint's computes run in. It must exist and belong to the Postgres user.
   */
  readonly cacheDir: string;
  /** The socket directory, whose path must be short. It must exist and belong to the Postgres user. */
  readonly socketDir: string;
  /** Returns true while the compute's WAL and prewarming yield to production. */
  readonly isYielding?: () => boolean;
  /**
   * The `cacheDir` of each endpoint from which this compute may borrow pages. The compute only reads them. They existed
   * when the start began, but can be deleted at any time.
   */
  readonly lenderDirs?: readonly string[];
  readonly logFile: string;
  readonly cgroup: ComputeGroup;
  readonly tuning: Tuning;
  /** The certificate that Postgres presents to TLS clients. */
  readonly certificate: Promise<Certificate>;
  readonly environment: ComputeEnvironment;
  /** Cancels the compute's start. It has no effect once the compute is running. */
  readonly signal?: AbortSignal;
  /** Returns false if storage shares this host's disk, and that has no room for so much WAL. */
  readonly hasRoomForWal?: (bytes: number) => boolean;
  /** Returns whether read replicas currently follow this compute. */
  readonly isFollowed?: () => boolean;
  /** If true, Linux schedules all processes of this compute as one group (shim/autogroup.c). */
  readonly hasOneAutogroup?: boolean;
  readonly log: Logger;
}

export const SOCKET_NAME = '.s.PGSQL.5432';
export const BASEBACKUP_TIMEOUT_MS = 120_000;

/** Returns the password of the platform's superuser on this compute. */
export function adminPasswordOf({ environment, spec }: ComputeOptions): string {
  return endpointAdminPassword(environment.adminPassword, spec.endpointId);
}

/** Returns the addresses to which a standby's WAL receiver connects. */
export function walAddresses({ relay, safekeepers }: ComputeEnvironment): readonly ServiceAddress[] {
  const addresses = addressesOf(safekeepers.current);
  return relay?.safekeeperAddresses.slice(0, addresses.length) ?? addresses;
}

export function shimEnvironment(
  options: ComputeOptions,
  instanceDir: string,
  shimFile: string,
  base: BaseUse | undefined,
): Record<string, string> {
  const { pageAddress, relay, processors: cpus, safekeepers, servicePorts = [], cacheBytes } = options.environment;
  const { buffersBytesMax } = options.tuning;
  const safekeeperPorts = addressesOf(safekeepers.current).map(({ port }) => port);
  return {
    LD_PRELOAD: shimFile,
    STRATA_PAGESERVER: `${pageAddress.host}:${pageAddress.port}`,
    STRATA_TIMELINE: options.spec.timelineId,
    STRATA_TOKEN_FILE: join(instanceDir, 'token'),
    STRATA_PAGE_MAP: join(instanceDir, 'pages.map'),
    STRATA_DATA_DIR: join(instanceDir, 'data'),
    STRATA_CONTROL_FILE: controlFileOf(instanceDir),
    ...(base === undefined ? {} : { STRATA_BASE: base.directory }),
    ...(options.spec.shard === undefined ? {} : { STRATA_SHARD: shardVariable(options.spec.shard, instanceDir) }),
    STRATA_PARENT_DEATH: '1',
    ...(options.hasOneAutogroup === true ? { STRATA_ONE_AUTOGROUP: '1' } : {}),
    STRATA_MEMORY_LIMIT: options.cgroup.memoryLimitFile,
    ...(buffersBytesMax === undefined ? {} : { STRATA_BUFFERS_MAX: String(buffersBytesMax / BLOCK_SIZE) }),
    STRATA_WRITE_LIMIT: writeLimitFileOf(options.socketDir),
    STRATA_FILE_COPY: fileCopyFileOf(options.socketDir),
    STRATA_STORAGE_DIR: DISK_PROBE_PATH,
    ...(cacheBytes === undefined ? {} : { STRATA_CACHE_SIZE: String(cacheBytes) }),
    STRATA_ENDPOINT: [options.spec, options.spec.replicaOf].flatMap((names) => names?.endpointId ?? []).join(),
    ...adminLoginEnvironment(adminPasswordOf(options)),
    ...extensionsEnvironment(options.socketDir),
    ...(options.spec.route !== undefined && !options.environment.isInPod && usesEnvironment(options.socketDir)),
    STRATA_SOCKETS: dirname(options.socketDir),
    STRATA_QUESTIONS: questionSocket(options.socketDir),
    STRATA_PORTS: [...servicePorts, pageAddress.port, ...safekeeperPorts, ...(relay?.ports ?? [])].join(','),
    ...(options.spec.isIsolated && { STRATA_ISOLATED: '1' }),
    ...(options.environment.ownWal === undefined ? {} : { STRATA_OWN_WAL: '1' }),
    ...(cpus === undefined ? {} : { STRATA_PROCESSORS: cpus.all }),
  };
}
