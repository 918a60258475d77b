/**
 * The platform's data directory:
 *
 *   .gitignore      keeps all of this out of the user's repository
 *   lock            held while the platform runs
 *   secrets.json    platform secret (derives the key that signs tokens), admin password, encryption key of stored
 *                   passwords, and the platform's kind, so that no copy of the directory works without it; 0600
 *   sessions/       the socket, lock and client ports of a test platform (private/main.ts); 0700
 *   api-key         an API key for the CLI; 0600
 *   recovery-key    the key that a recovery needs (orchestration/storage/platform-keys.ts); 0600
 *   platform.json   the addresses of the running platform (api/control.ts)
 *   state.db        the metadata database; 0600
 *   state.json      replaces state.db, and names the Postgres that has the metadata (metadata-location.ts); 0600
 *   state-commits   the last known commit count of the metadata in that Postgres (commit-count.ts)
 *   tls/            the platform's certificate authority (client-authority.ts)
 *   logs/           one file per process
 *   reserve/        disk space that is released when the disk is full (base/disk/disk-reserve.ts)
 *   imports/        dumps uploaded through the API, until they are imported
 *   pageserver/     the pageserver's data
 *   safekeeper-N/   each safekeeper's data
 *   object-store/   every branch's history, unless it is stored elsewhere (orchestration/storage/object-store.ts)
 *   object-store.moving/  objects on their way to a new store (platform/store/store-move.ts)
 *   drill/          the temporary platform of a scheduled drill (orchestration/admin/drills.ts)
 *   own-wal/        marks the computes that may have commits that no safekeeper has yet (compute/wal/own-wal.ts)
 *   computes/       one cache directory per endpoint (may be elsewhere, see `computesDir`)
 *   strata-shim-*   the page shim (may be elsewhere, see `libraryDirs`)
 *   strata-launcher-*  the program that confines Postgres (in the same places as the shim)
 *   strata-proxy-*  the proxy's native addon
 *   strata-reads-*  the addon with which the pageserver reads from the disk in the background
 *   strata-trim-*   the addon with which the pageserver returns memory to the operating system
 *
 * Postgres runs unprivileged, and socket paths must be short. Sockets, and any files that Postgres cannot access here,
 * are therefore in a *run directory* under the system's temporary directory. Nothing in it is needed after a restart.
 */
import { createHash, randomBytes } from 'node:crypto';
import { existsSync, lstatSync, mkdirSync, readFileSync, realpathSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { NODE_FILE_NAME } from '../../api/control.ts';
import type { PlatformKind } from '../../api/start-options.ts';
import { isDiskFull } from '../../base/disk/disk-space.ts';
import { writeFileDurably } from '../../base/disk/durable-file.ts';
import { ignoreOwnEntries } from '../../base/disk/git-ignore.ts';
import { StrataError } from '../../base/errors.ts';
import { STATE_FILE_NAME } from '../../control/metadata/metadata.ts';
import { METADATA_LOCATION_FILE_NAME } from './metadata-location.ts';
import { assertWritable, isReachableBy, type UnixUser } from '../../compute/process/installation.ts';

export interface Secrets {
  readonly kind: PlatformKind;
  /** The 32-byte secret for signing the tokens that the platform's processes exchange. */
  readonly platformSecret: Buffer;
  /** Set by a recovery. It then identifies the platform to its metadata database, instead of `platformSecret`. */
  readonly metadataSecret?: Buffer;
  /** The secret from which each endpoint's superuser password is derived (compute/admin-password.ts). */
  readonly adminPassword: string;
}

export interface PlatformDirectory {
  readonly path: string;
  readonly logsDir: string;
  /**
   * The directory that contains the computes' data directories. It is inside the platform's data directory (`path`) if
   * Postgres can access that directory.
   */
  readonly computesDir: string;
  /** A short path that Postgres can access, for sockets and staged binaries. */
  readonly runDir: string;
  /** Directories that Postgres can load libraries from, in order of preference. */
  readonly libraryDirs: readonly string[];
}

const SECRET_BYTES = 32;
export const SECRETS_FILE_NAME = 'secrets.json';
/**
 * The .gitignore patterns for every file that a platform writes. They are needed only if the data directory also holds
 * the user's own files, so that it cannot be ignored as a whole.
 */
const OWN_ENTRIES = [
  ...['secrets.json*', 'api-key*', 'password-key*', 'tls', 'platform.json*', 'ports.json*', 'rebuilt-logs.json*'],
  ...['state.db*', 'state.json*', 'state-commits', 'audit.db*', 'consumption.db*', 'metrics.db*', 'lock', 'logs'],
  ...[
    'node.json*',
    '.probe',
    'safekeeper',
    'sessions/socket',
    'sessions/lock',
    'sessions/ports.json*',
    'recovery-key*',
  ],
  ...['pageserver', 'safekeeper-[0-9]*', 'object-store', 'own-wal', 'computes', 'imports', 'reserve', 'strata-*.so'],
  ...['strata-launcher-*', 'object-store.moving', 'drill'],
];

/** Opens the data directory, creating any missing parts. Throws `bad-request` if it cannot be used. */
export function openPlatformDirectory(
  dataDir: string,
  postgresUser: UnixUser | undefined,
  warn?: (text: string) => void,
): PlatformDirectory {
  // Mode 0711 lets the Postgres user reach `computes/` without listing anything. Every secret inside has mode 0600 or
  // is in a 0700 directory.
  assertWritable(dataDir, postgresUser === undefined ? 0o700 : 0o711);
  const path = realpathSync(resolve(dataDir));
  assertNoCluster(path);
  const error = ignoreOwnEntries(path, { marker: SECRETS_FILE_NAME, patterns: OWN_ENTRIES });
  if (error !== undefined) warn?.(`could not make git ignore ${path}, which holds secrets (${error.message})`);
  const runDir = openRunDirectory(path, postgresUser);
  const reachable = postgresUser === undefined || isReachableBy(postgresUser, path);
  const computesDir = join(reachable ? path : runDir, 'computes');
  const logsDir = join(path, 'logs');
  mkdirSync(logsDir, { recursive: true, mode: 0o700 });
  mkdirSync(computesDir, { recursive: true, mode: 0o711 });
  return { path, logsDir, computesDir, runDir, libraryDirs: reachable ? [path, runDir] : [runDir] };
}

/** Returns true if the directory has neither the keys nor the metadata of a platform. */
export function isNewPlatform(dataDir: string): boolean {
  const names = [SECRETS_FILE_NAME, STATE_FILE_NAME, METADATA_LOCATION_FILE_NAME];
  return !names.some((name) => existsSync(join(dataDir, name)));
}

export function assertNoClusterRole(dataDir: string): void {
  if (!existsSync(join(dataDir, NODE_FILE_NAME))) return;
  throw new StrataError(
    'conflict',
    `${dataDir} belongs to a role of a cluster: start it with "strata run", or choose another directory ` +
      'with --data-dir',
  );
}

/** Rejects a Postgres data directory, which users who want to import it may pass by mistake. */
function assertNoCluster(path: string): void {
  if (!existsSync(join(path, 'PG_VERSION'))) return;
  throw new StrataError(
    'bad-request',
    `${path} is a Postgres data directory: choose another directory with --data-dir, then import this one ` +
      'with "strata import --pgdata"',
  );
}

/**
 * Loads the secrets, creating them at the first start. Throws `conflict` if they are missing or corrupt later, because
 * no branch could wake with new ones.
 */
export function loadOrCreateSecrets(
  directory: PlatformDirectory,
  adminPassword?: string,
  kind: PlatformKind = 'standard',
): Secrets {
  const file = join(directory.path, SECRETS_FILE_NAME);
  if (!existsSync(file)) {
    const hasState = [STATE_FILE_NAME, METADATA_LOCATION_FILE_NAME].some((name) =>
      existsSync(join(directory.path, name)),
    );
    if (hasState) throw secretsError(file, 'is missing');
    const made = {
      version: 1,
      ...(kind === 'test' && { kind }),
      platformSecret: randomBytes(SECRET_BYTES).toString('hex'),
      adminPassword: adminPassword ?? randomBytes(SECRET_BYTES).toString('hex'),
    };
    writeFileDurably(file, `${JSON.stringify(made, undefined, 2)}\n`, 0o600);
  }
  assertKind(directory.path, kind);
  return readSecrets(directory.path);
}

/** Throws `conflict` if a test platform is started on a standard platform's data directory, or the reverse. */
export function assertKind(dataDir: string, kind: PlatformKind = 'standard'): void {
  if (!existsSync(join(dataDir, SECRETS_FILE_NAME)) || readSecrets(dataDir).kind === kind) return;
  throw new StrataError(
    'conflict',
    kind === 'test'
      ? `${dataDir} belongs to a standard platform, which cannot become a test platform: ` +
          'choose another data directory, or use connectStrata'
      : `${dataDir} belongs to a test platform, which has superusers and does not flush commits: ` +
          'run it with "strata test-platform", or choose another directory with --data-dir',
  );
}

/** Reads the secrets of an existing platform. Only the platform's user has permission to read them. */
export function readSecrets(dataDirectory: string): Secrets {
  const file = join(dataDirectory, SECRETS_FILE_NAME);
  const text = readFileSync(file, 'utf8');
  let found: { kind?: unknown; platformSecret?: unknown; metadataSecret?: unknown; adminPassword?: unknown };
  try {
    found = JSON.parse(text) as typeof found;
  } catch (error) {
    throw secretsError(file, 'is corrupt', error);
  }
  const { platformSecret, metadataSecret, adminPassword } = found;
  if (typeof platformSecret !== 'string' || typeof adminPassword !== 'string') throw secretsError(file, 'is corrupt');
  const kind = found.kind === 'test' ? 'test' : 'standard';
  const ofRecovery = typeof metadataSecret === 'string' && { metadataSecret: Buffer.from(metadataSecret, 'hex') };
  return { kind, platformSecret: Buffer.from(platformSecret, 'hex'), adminPassword, ...ofRecovery };
}

/** Keeps a replaced platform out of its successor's metadata database, where it would find the new owner epoch. */
export function renewMetadataSecret(dataDirectory: string): void {
  const file = join(dataDirectory, SECRETS_FILE_NAME);
  const found = JSON.parse(readFileSync(file, 'utf8')) as object;
  const renewed = { ...found, metadataSecret: randomBytes(SECRET_BYTES).toString('hex') };
  writeFileDurably(file, `${JSON.stringify(renewed, undefined, 2)}\n`, 0o600);
}

function secretsError(file: string, what: string, cause?: unknown): StrataError {
  const why = 'it holds the admin password of every branch, and no compute can start without it';
  return new StrataError('conflict', `${file} ${what}: restore it from a backup (${why})`, { cause });
}

/**
 * Returns the run directory of a data directory: a short temporary path for sockets and other files that Postgres must
 * access.
 */
export function runDirectoryOf(dataDirectory: string): string {
  const name = createHash('sha256').update(realpathSync(dataDirectory)).digest('hex').slice(0, 12);
  return join(tmpdir(), `strata-${process.geteuid?.() ?? 0}-${name}`);
}

function openRunDirectory(dataDir: string, postgresUser: UnixUser | undefined): string {
  const path = runDirectoryOf(dataDir);
  mkdirSync(path, { recursive: true, mode: 0o711 });
  const status = lstatSync(path);
  if (!status.isDirectory() || status.uid !== process.geteuid?.()) {
    throw new StrataError(
      'bad-request',
      `${path} is not a directory owned by the current user: remove it, or set TMPDIR to a directory that you own`,
    );
  }
  if (postgresUser !== undefined && !isReachableBy(postgresUser, path)) {
    throw new StrataError(
      'bad-request',
      `Postgres runs as user ${postgresUser.name}, which cannot access ${path}: ` +
        'set TMPDIR to a directory that all users can access',
    );
  }
  return path;
}

/** Adds the likely directories and a hint to a "disk full" error, because the system's message names no path. */
export function explainDiskFull(error: unknown, dataDirectory: string): unknown {
  if (!(error instanceof Error) || !isDiskFull(error)) return error;
  const where = `${resolve(dataDirectory)} or ${tmpdir()}`;
  const next = 'free some space, or choose other directories with --data-dir and TMPDIR';
  return new StrataError('unavailable', `there is no space left in ${where}: ${next} (${error.message})`, {
    cause: error,
  });
}
