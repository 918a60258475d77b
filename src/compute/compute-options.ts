/** What a primary or a read replica is started with, and the environment that this gives its page shim. */
import { dirname, join } from 'node:path';
import type { BackpressureLimits } from '../api/settings/backpressure-limits.ts';
import type { ComputeSpec } from '../api/control.ts';
import type { PageserverClient } from '../api/pageserver.ts';
import type { ServiceAddress } from '../api/process-config.ts';
import { addressesOf, type SafekeeperDirectory } from '../api/safekeeper-set.ts';
import type { Certificate } from '../base/trust/certificate.ts';
import type { Logger } from '../base/log.ts';
import type { SharedProcessor } from '../base/process/processors.ts';
import type { ComputeGroup } from './cgroups/control-groups.ts';
import type { Bases, BaseUse } from './pgdata/bases.ts';
import { controlFileOf } from './pgdata/data-directory.ts';
import { shardVariable } from './pgdata/shard-fence.ts';
import { extensionsEnvironment } from './admin/extensions.ts';
import type { PostgresInstallation, UnixUser } from './process/installation.ts';
import type { OwnWal } from './wal/own-wal.ts';
import { questionSocket } from './admin/questions.ts';
import type { StorageRelay } from './relay/storage-relay.ts';
import type { ShimLibrary } from './shim/library.ts';
import type { TimelineAccess } from './timeline-credentials.ts';

export interface ComputeEnvironment {
  readonly installation: PostgresInstallation;
  /** Whom Postgres runs as; undefined: as we do. */
  readonly user: UnixUser | undefined;
  readonly shim: ShimLibrary;
  readonly sharedMemoryDir: string;
  /** The platform's data directory. Postgres rejects writes while its disk is full. */
  readonly storageDir: string;
  readonly safekeepers: SafekeeperDirectory;
  readonly pageserver: PageserverClient;
  /** Where the shim asks for pages. */
  readonly pageAddress: { readonly host: string; readonly port: number };
  /** If present, Postgres reaches the pageserver and the safekeepers through it. */
  readonly relay?: StorageRelay | undefined;
  /** Extensions that owners may create besides those of any platform. */
  readonly allowedExtensions?: readonly string[] | undefined;
  /** Local disk for pages that storage has; undefined: as much as there are. */
  readonly cacheBytes?: number | undefined;
  readonly bases: Bases;
  /** Other ports of the platform's own, to which no session is to connect. */
  readonly servicePorts?: readonly number[];
  /** Undefined when the scheduler decides. */
  readonly processors?: SharedProcessor | undefined;
  /** The tokens of the compute's timeline. */
  readonly access: TimelineAccess;
  readonly adminPassword: string;
  /** When storage lags; those of api/settings/backpressure-limits.ts when absent. */
  readonly backpressure?: BackpressureLimits;
  /** On a test platform, computes are short-lived, and a commit does not survive a crash of the machine. */
  readonly isForTests?: boolean;
  /** Undefined: commits wait for the safekeepers. */
  readonly ownWal?: OwnWal | undefined;
}

export interface ComputeOptions {
  readonly spec: ComputeSpec;
  /** Folder of this endpoint's instances; exists, owned by the user. */
  readonly cacheDir: string;
  /** Short path for the socket; exists, owned by the user. */
  readonly socketDir: string;
  readonly logFile: string;
  readonly cgroup: ComputeGroup;
  /** What its Postgres shows to clients that use TLS. */
  readonly certificate: Promise<Certificate>;
  readonly environment: ComputeEnvironment;
  /** Aborting ends a start; a compute that is up goes on. */
  readonly signal?: AbortSignal;
  /** Whether read-only computes follow this one now. */
  readonly isFollowed?: () => boolean;
  readonly log: Logger;
}

export const SOCKET_NAME = '.s.PGSQL.5432';
export const BASEBACKUP_TIMEOUT_MS = 120_000;

/** Where a standby's WAL receiver connects. */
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
  const {
    pageAddress,
    relay,
    processors,
    safekeepers,
    servicePorts = [],
    allowedExtensions,
    cacheBytes,
  } = options.environment;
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
    STRATA_MEMORY_LIMIT: options.cgroup.memoryLimitFile,
    STRATA_STORAGE_DIR: options.environment.storageDir,
    ...(cacheBytes === undefined ? {} : { STRATA_CACHE_SIZE: String(cacheBytes) }),
    STRATA_ENDPOINT: [options.spec, options.spec.replicaOf].flatMap((names) => names?.endpointId ?? []).join(),
    ...extensionsEnvironment(allowedExtensions),
    STRATA_SOCKETS: dirname(options.socketDir),
    STRATA_QUESTIONS: questionSocket(options.socketDir),
    STRATA_PORTS: [...servicePorts, pageAddress.port, ...safekeeperPorts, ...(relay?.ports ?? [])].join(','),
    ...(options.environment.ownWal === undefined ? {} : { STRATA_OWN_WAL: '1' }),
    ...(processors === undefined ? {} : { STRATA_PROCESSORS: processors.all }),
  };
}
