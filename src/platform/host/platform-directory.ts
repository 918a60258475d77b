/**
 * The platform's data directory:
 *
 *   .gitignore      keeps all of this out of the user's repository
 *   lock            held while the platform runs
 *   secrets.json    platform secret (derives the key that signs tokens), admin password, encryption key of stored passwords; 0600
 *                   It also holds the platform's kind, so that no copy of the directory can work without it.
 *   sessions/       the socket, lock and client ports of a test platform (private/main.ts); 0700
 *   api-key         an API key, for the command line; 0600
 *   platform.json   where the running platform listens (api/control.ts)
 *   state.db        the control plane's state; or state.json, which says what Postgres has it (state-location.ts); 0600
 *   state-commits   how far that Postgres was (commit-count.ts)
 *   tls/            the platform's certificate authority (client-authority.ts)
 *   logs/           one file per process
 *   reserve/        disk space that is released when the disk is full (base/disk/disk-reserve.ts)
 *   imports/        dumps that came by the API, until they are imported
 *   pageserver/     safekeeper-N/    what those services keep
 *   object-store/   every branch's history, unless it is elsewhere (platform/storage/object-store.ts)
 *   own-wal/        which computes' folders may have commits that no safekeeper has yet (compute/wal/own-wal.ts)
 *   computes/       one folder per endpoint: a cache (may lie elsewhere, see `computesDir`)
 *   strata-shim-*   the page shim (may lie elsewhere, see `libraryDirs`)
 *   strata-proxy-*  the proxy's native part
 *   strata-trim-*   by which the pageserver gives memory back
 *
 * Postgres runs unprivileged and its sockets' paths must be short, so sockets, and whatever Postgres must reach that it cannot reach here, lie in a *run
 * directory* in the system's temporary folder. Nothing there is needed after a restart.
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
import { STATE_FILE_NAME } from '../../control/state/state.ts';
import { STATE_LOCATION_FILE_NAME } from './state-location.ts';
import { assertWritable, isReachableBy, type UnixUser } from '../../compute/process/installation.ts';

export interface Secrets {
  readonly kind: PlatformKind;
  /** Signs the tokens between the platform's parts; 32 bytes. */
  readonly platformSecret: Buffer;
  /** Password of the platform's superuser in every cluster. */
  readonly adminPassword: string;
}

export interface PlatformDirectory {
  readonly path: string;
  readonly logsDir: string;
  /** Folder for computes' data directories: inside `path` when Postgres can reach it. */
  readonly computesDir: string;
  /** Short path for sockets and staged binaries; Postgres can enter it. */
  readonly runDir: string;
  /** Where libraries for Postgres may lie, the best first; Postgres can enter them. */
  readonly libraryDirs: readonly string[];
}

const SECRET_BYTES = 32;
export const SECRETS_FILE_NAME = 'secrets.json';
/** Everything that a platform writes. Git needs this list only in a directory that also holds the user's files. */
const OWN_ENTRIES = [
  ...['secrets.json*', 'api-key*', 'password-key*', 'tls', 'platform.json*', 'ports.json*', 'rebuilt-logs.json*'],
  ...['state.db*', 'state.json*', 'state-commits', 'audit.db*', 'consumption.db*', 'metrics.db*', 'lock', 'logs'],
  ...['node.json*', 'safekeeper', 'sessions/socket', 'sessions/lock', 'sessions/ports.json*'],
  ...['pageserver', 'safekeeper-[0-9]*', 'object-store', 'own-wal', 'computes', 'imports', 'reserve', 'strata-*.so'],
];

/** Creates what is missing. Throws `bad-request` when the directory cannot be used. */
export function openPlatformDirectory(
  dataDir: string,
  postgresUser: UnixUser | undefined,
  warn?: (text: string) => void,
): PlatformDirectory {
  // Others may pass through (to the computes' folder, which Postgres must reach) but list nothing; every secret inside is 0600 or in a 0700 folder.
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

export function assertNoClusterRole(dataDir: string): void {
  if (!existsSync(join(dataDir, NODE_FILE_NAME))) return;
  throw new StrataError(
    'conflict',
    `${dataDir} belongs to a role of a cluster: start it with "strata run", or choose another directory with --data-dir`,
  );
}

/** The likeliest wrong directory is one of the Postgres whose data is to be brought in. */
function assertNoCluster(path: string): void {
  if (!existsSync(join(path, 'PG_VERSION'))) return;
  throw new StrataError(
    'bad-request',
    `${path} is a Postgres data directory: choose another directory with --data-dir, then import this one with "strata import --pgdata"`,
  );
}

/** The secrets, made at first start. Throws `conflict` when they are lost or damaged: with others no branch would wake. */
export function loadOrMakeSecrets(
  directory: PlatformDirectory,
  adminPassword?: string,
  kind: PlatformKind = 'standard',
): Secrets {
  const file = join(directory.path, SECRETS_FILE_NAME);
  if (!existsSync(file)) {
    const hasState = [STATE_FILE_NAME, STATE_LOCATION_FILE_NAME].some((name) => existsSync(join(directory.path, name)));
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

/** Throws `conflict` if the directory belongs to the other kind of platform. */
export function assertKind(dataDir: string, kind: PlatformKind = 'standard'): void {
  if (!existsSync(join(dataDir, SECRETS_FILE_NAME)) || readSecrets(dataDir).kind === kind) return;
  throw new StrataError(
    'conflict',
    kind === 'test'
      ? `${dataDir} belongs to a standard platform, which cannot become a test platform: choose another data directory, or use connectStrata`
      : `${dataDir} belongs to a test platform, which has superusers and does not flush commits: run it with "strata test-platform", or choose another directory with --data-dir`,
  );
}

/** The secrets of a platform that has been started before. Only its own user can read them. */
export function readSecrets(dataDirectory: string): Secrets {
  const file = join(dataDirectory, SECRETS_FILE_NAME);
  const text = readFileSync(file, 'utf8');
  let found: { kind?: unknown; platformSecret?: unknown; adminPassword?: unknown };
  try {
    found = JSON.parse(text) as typeof found;
  } catch (error) {
    throw secretsError(file, 'is corrupt', error);
  }
  const { platformSecret, adminPassword } = found;
  if (typeof platformSecret !== 'string' || typeof adminPassword !== 'string') throw secretsError(file, 'is corrupt');
  const kind = found.kind === 'test' ? 'test' : 'standard';
  return { kind, platformSecret: Buffer.from(platformSecret, 'hex'), adminPassword };
}

function secretsError(file: string, what: string, cause?: unknown): StrataError {
  const why = 'it holds the admin password of every branch, and no compute can start without it';
  return new StrataError('conflict', `${file} ${what}: restore it from a backup (${why})`, { cause });
}

/** The run directory of a platform whose data directory this is. */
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
      `Postgres runs as user ${postgresUser.name}, which cannot access ${path}: set TMPDIR to a directory that all users can access`,
    );
  }
  return path;
}

/** What the system says of a disk without space names no place. */
export function withPlace(error: unknown, dataDirectory: string): unknown {
  if (!(error instanceof Error) || !isDiskFull(error)) return error;
  const where = `${resolve(dataDirectory)} or ${tmpdir()}`;
  const next = 'free some space, or choose other directories with --data-dir and TMPDIR';
  return new StrataError('unavailable', `there is no space left in ${where}: ${next} (${error.message})`, {
    cause: error,
  });
}
