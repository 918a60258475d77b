/**
 * Builds a compute's data directory from a basebackup: everything that Postgres reads at startup, and a forged shutdown
 * checkpoint, so that it starts without recovery. The checkpoint record is written at the branch's commit LSN, links to
 * the real previous record, and becomes the first record of the compute's WAL. The shim creates relation files on first
 * use, and fetches their pages on first read. Creating all of them here would take many times longer than starting
 * Postgres.
 *
 *   <instance>/data/                 the data directory, without its control file
 *   <instance>/pg_control            the control file, visible only through the shim (shim/pages/control.c)
 *   <instance>/pages.map             which pages are present (page-map.ts)
 *   <instance>/pages.map.checksums/  their checksums (page-checksums.ts)
 *   <instance>/pages.map.stamps      when each page was last written, for branches that borrow it (stamps.ts)
 *   <instance>/pages.map.lender      the compute from which this one borrows pages (stamps.ts)
 *   <instance>/manifest.json         the files at the last suspend (cache-manifest.ts)
 *   <instance>/relation-sizes        the sizes of the logged relation files at that suspend (relation-sizes.ts)
 *   <instance>/compute-nodes.json    the project's computes, for clients (compute-nodes.ts)
 *   <instance>/token                 the compute's token for the pageserver, 0600
 *   <instance>/wal-password          a hot standby's password for the safekeepers, 0600
 *   <sockets>/tls.pem                Postgres' TLS certificate and its key, 0600; borrowers can read <instance>
 */
import {
  chownSync,
  closeSync,
  fchownSync,
  existsSync,
  ftruncateSync,
  linkSync,
  mkdirSync,
  openSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
  writeSync,
} from 'node:fs';
import { dirname, join } from 'node:path';
import type { StartBasebackup, BasebackupFile } from '../../api/basebackup.ts';
import type { PgSettings } from '../../api/settings/endpoint-settings.ts';
import { isSlot, WARM_PAGES_PATH } from '../../api/files/decoding-files.ts';
import { DEFLATED_STATISTICS_PATH, inflateStatistics, STATISTICS_PATH } from '../../api/files/saved-statistics.ts';
import type { Certificate } from '../../base/trust/certificate.ts';
import { DB_SHUTDOWNED, decodeControlFile, encodeControlFile } from '../../postgres/control-file.ts';
import { type ForgedCheckpoint, forgeShutdownCheckpoint } from '../../postgres/forge-checkpoint.ts';
import { type Lsn, segmentOffset, WAL_SEGMENT_SIZE, walFileName } from '../../postgres/lsn.ts';
import { decodeOriginsFile, ORIGINS_FILE_PATH } from '../../postgres/replication-origin.ts';
import type { Forks } from '../../postgres/relation.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { WAL_TIMELINE_ID } from '../../postgres/wal/page-header.ts';
import { encodePhysicalSlot } from '../../postgres/wal/replication-slot.ts';
import type { SparseSegment } from '../../postgres/wal/writer.ts';
import type { ShardSpec } from '../../api/shards/layout.ts';
import type { SharedStart } from './bases.ts';
import { NODES_FILE } from './compute-nodes.ts';
import { withRelationCaches } from './relation-caches.ts';
import type { UnixUser } from '../process/installation.ts';
import {
  createPageMap,
  createRelationDirectories,
  type PageMapHeader,
  type RelationFork,
  reusePageMap,
} from './page-map.ts';
import {
  computeSettings,
  encodeSettings,
  hbaFile,
  preparedLimit,
  PROPOSER_SLOT,
  replicationLimits,
  type Settings,
  shardHbaFile,
  standbySettings,
} from '../process/settings.ts';

export interface InstanceTarget {
  readonly instanceDir: string;
  readonly timelineId: string;
  readonly user: UnixUser | undefined;
  readonly token: string;
  readonly certificate: Certificate;
  readonly hasCacheLimit: boolean;
  readonly settings: {
    readonly pgVersion: PgVersion;
    readonly socketDir: string;
    readonly hasTls: boolean;
    readonly commitsByOwnWal: boolean;
    readonly isForTests?: boolean;
    readonly isInPod?: boolean | undefined;
    readonly hasLogicalReplication: boolean;
    readonly shard?: ShardSpec | undefined;
    readonly extra?: Settings;
  };
  /** The Postgres settings of the endpoint. */
  readonly pgSettings?: PgSettings | undefined;
}

/** The directories that initdb creates (`subdirs` in src/bin/initdb/initdb.c) and the server expects. */
export const DATA_SUBDIRECTORIES = [
  ...['base', 'global', 'pg_commit_ts', 'pg_dynshmem', 'pg_logical', 'pg_logical/mappings', 'pg_logical/snapshots'],
  ...['pg_multixact', 'pg_multixact/members', 'pg_multixact/offsets', 'pg_notify', 'pg_replslot', 'pg_serial'],
  ...['pg_snapshots', 'pg_stat', 'pg_stat_tmp', 'pg_subtrans', 'pg_tblspc', 'pg_twophase', 'pg_wal'],
  ...['pg_wal/archive_status', 'pg_wal/summaries', 'pg_xact'],
];

const VERSION_FILE = 'PG_VERSION';

export function controlFileOf(instanceDir: string): string {
  return join(instanceDir, 'pg_control');
}

/** Creates the directories that every cluster has, in a new compute's empty directory. */
export function createDataDirectory(instanceDir: string, user: UnixUser | undefined): void {
  const owned = new OwnedFiles(user);
  owned.adopt(instanceDir);
  for (const directory of ['', ...DATA_SUBDIRECTORIES]) owned.folder(join(instanceDir, 'data', directory));
}

/**
 * Writes the files that a primary's postmaster reads before it initializes its shared memory. `writeDataDirectory` must
 * follow.
 */
export function writeStartupFiles(target: InstanceTarget, basebackup: StartBasebackup): void {
  writeVersionAndConfiguration(target, [...basebackup.files, ...basebackup.decodingFiles]);
  const forged = forgeShutdownCheckpoint({
    controlFile: decodeControlFile(basebackup.controlFile),
    state: basebackup.checkPoint,
    lsn: basebackup.lsn,
    prevLsn: basebackup.prevRecordLsn,
    time: Math.floor(Date.now() / 1000),
    parameters: basebackup.parameters,
  });
  placeCheckpoint(target.instanceDir, forged, target.user);
  if (target.settings.commitsByOwnWal) placeNextSegment(target, forged.endLsn);
}

/** Writes the remaining files of a primary. `writePageMap` must follow. */
export function writeDataDirectory(target: InstanceTarget, basebackup: StartBasebackup, fullVersion: string): void {
  writeState(target, basebackup, withRelationCaches(basebackup, fullVersion));
  placeProposerSlot(target, basebackup.lsn);
}

/** Creates the proposer's replication slot, which retains Postgres' WAL from `lsn` until the proposer connects. */
function placeProposerSlot({ instanceDir, user, settings }: InstanceTarget, lsn: Lsn): void {
  const owned = new OwnedFiles(user);
  const directory = join(instanceDir, 'data/pg_replslot', PROPOSER_SLOT);
  owned.folder(directory);
  owned.file(join(directory, 'state'), encodePhysicalSlot(PROPOSER_SLOT, lsn, settings.pgVersion));
}

/**
 * Speeds up a wake by creating the next WAL segment in advance, if `endLsn` is in the last quarter of its segment.
 * Postgres would otherwise create it at startup (PreallocXlogFiles). Filling and flushing the file there would double
 * the duration of the wake.
 */
function placeNextSegment({ instanceDir, user }: InstanceTarget, endLsn: Lsn): void {
  if (segmentOffset(endLsn - 1) < 0.75 * WAL_SEGMENT_SIZE) return;
  const name = walFileName(WAL_TIMELINE_ID, endLsn - 1 + WAL_SEGMENT_SIZE);
  new OwnedFiles(user).segment(join(instanceDir, 'data/pg_wal', name), { writes: [] });
}

/**
 * The checkpoint at which a hot standby starts, and the safekeepers from which it reads WAL, including that checkpoint
 * record.
 */
export interface WalOrigin {
  readonly checkpointLsn: Lsn;
  readonly redoLsn: Lsn;
  readonly safekeepers: readonly { readonly host: string; readonly port: number }[];
}

/**
 * Writes the data directory of a hot standby, which replays the branch's WAL from a checkpoint. `basebackup` is the
 * state at which replay starts.
 */
export function writeStandbyDirectory(target: InstanceTarget, basebackup: StartBasebackup, origin: WalOrigin): void {
  const { instanceDir } = target;
  const owned = new OwnedFiles(target.user);
  const warmPages = basebackup.decodingFiles.filter(({ path }) => path === WARM_PAGES_PATH);
  // The basebackup also carries files that Strata saved in the branch's WAL. Write only the list of pages to prewarm.
  // The other files include the primary's replication slots, which a standby must not get.
  createDataDirectory(instanceDir, target.user);
  writeVersionAndConfiguration(target, basebackup.files);
  writeState(target, basebackup, warmPages);
  const controlFile = encodeControlFile({
    ...decodeControlFile(basebackup.controlFile),
    ...basebackup.parameters,
    // Mark the Postgres cluster as cleanly shut down. The standby then treats its data as consistent, and does not wait
    // for an end-of-backup record.
    state: DB_SHUTDOWNED,
    time: Math.floor(Date.now() / 1000),
    checkPoint: origin.checkpointLsn,
    checkPointCopy: {
      ...basebackup.checkPoint,
      redo: origin.redoLsn,
      timelineId: WAL_TIMELINE_ID,
      prevTimelineId: WAL_TIMELINE_ID,
    },
    minRecoveryPoint: 0,
    minRecoveryPointTli: 0,
    backupStartPoint: 0,
    backupEndPoint: 0,
    backupEndRequired: false,
  });
  owned.file(controlFileOf(instanceDir), controlFile);
  owned.file(join(instanceDir, 'data', 'standby.signal'), '');
  // Pass the standby's token for the safekeepers in a file. If it were part of a Postgres setting, users could read it.
  owned.file(walPasswordFileOf(instanceDir), walPasswordOf(target.token));
  writeStandbySettings(target, target.settings.pgVersion, origin.safekeepers, basebackup.parameters);
}

/**
 * Writes a standby's settings. When the safekeepers change, call this before Postgres reloads its configuration.
 * `parameters` must be the same as when the standby started.
 */
export function writeStandbySettings(
  target: Pick<InstanceTarget, 'instanceDir' | 'timelineId' | 'user' | 'pgSettings'>,
  pgVersion: PgVersion,
  safekeepers: WalOrigin['safekeepers'],
  parameters: StartBasebackup['parameters'],
): void {
  const settings = standbySettings({
    pgVersion,
    timelineId: target.timelineId,
    safekeepers,
    passwordFile: walPasswordFileOf(target.instanceDir),
    parameters,
  });
  const own = target.pgSettings ?? {};
  const room = Object.keys(own).filter((name) => Number(own[name]) > Number(settings[name]));
  const larger = Object.fromEntries(room.map((name) => [name, own[name]!]));
  writePgSettings({ ...target, pgSettings: { ...own, ...settings, ...larger } });
}

/**
 * Writes the endpoint's settings to postgresql.auto.conf, as ALTER SYSTEM does, so that they override postgresql.conf.
 */
export function writePgSettings(target: Pick<InstanceTarget, 'instanceDir' | 'user' | 'pgSettings'>): void {
  const path = join(target.instanceDir, 'data', 'postgresql.auto.conf');
  // Replace the file atomically, because a process may still be reloading it.
  new OwnedFiles(target.user).file(`${path}.new`, encodeSettings(target.pgSettings ?? {}));
  renameSync(`${path}.new`, path);
}

function walPasswordFileOf(instanceDir: string): string {
  return join(instanceDir, 'wal-password');
}

function walPasswordOf(token: string): string {
  return `*:*:*:*:${token}\n`;
}

/** Replaces the token files atomically, because Postgres reads them for each new connection to storage. */
export function renewToken(instanceDir: string, token: string, user: UnixUser | undefined): void {
  const replace = (path: string, content: string): void => {
    if (!existsSync(path) || holds(path, content)) return;
    rmSync(`${path}.new`, { force: true });
    new OwnedFiles(user).file(`${path}.new`, content);
    renameSync(`${path}.new`, path);
  };
  replace(join(instanceDir, 'token'), token);
  replace(walPasswordFileOf(instanceDir), walPasswordOf(token));
}

function writeVersionAndConfiguration(target: InstanceTarget, files: readonly BasebackupFile[]): void {
  const bytesOf = (wanted: string) => files.findLast(({ path }) => path === wanted)?.bytes;
  const origins = bytesOf(ORIGINS_FILE_PATH);
  new OwnedFiles(target.user).file(join(target.instanceDir, 'data', VERSION_FILE), bytesOf(VERSION_FILE)!);
  writeConfiguration(target, {
    origins: (origins && decodeOriginsFile(origins)?.size) ?? 0,
    slots: files.filter(({ path }) => isSlot(path)).length,
    prepared: files.filter(({ path }) => path.startsWith('pg_twophase/')).length,
  });
}

/** Writes the basebackup's files and directories, except for PG_VERSION and the control file. */
function writeState(
  target: InstanceTarget,
  basebackup: StartBasebackup,
  decodingFiles: StartBasebackup['decodingFiles'],
): void {
  const { instanceDir, user, settings } = target;
  const dataDir = join(instanceDir, 'data');
  const owned = new OwnedFiles(user);
  for (const { db } of basebackup.databases) if (db !== 0) owned.folder(join(dataDir, 'base', String(db)));
  for (const { path, bytes } of basebackup.files) {
    if (path === DEFLATED_STATISTICS_PATH) owned.file(join(dataDir, STATISTICS_PATH), inflateStatistics(bytes));
    else if (path !== VERSION_FILE) owned.file(join(dataDir, path), bytes);
  }
  for (const { path, length } of basebackup.absentFiles) owned.absentFile(join(dataDir, path), length);
  for (const { path, bytes } of decodingFiles) {
    if (isSlot(path)) owned.folder(join(dataDir, dirname(path)));
    owned.file(join(dataDir, path), bytes);
  }

  createRelationDirectories(dataDir, settings.pgVersion, basebackup.relations, user);
}

export function writePageMap(target: InstanceTarget, startLsn: Lsn, { base, relations }: SharedStart): void {
  createPageMap(join(target.instanceDir, 'pages.map'), {
    startLsn,
    timelineId: target.timelineId,
    relations,
    baseId: base?.id,
    filesOnFirstUse: true,
    // Let the page map grow even if no cache limit is configured. The host's disk budget can impose a limit later, and
    // newly written pages can be evicted only once they are in the page map.
    grows: true,
    isCompact: !target.hasCacheLimit,
    owner: target.user,
  });
}

/** Writes the forged checkpoint's WAL and control file, so that the next Postgres starts at that checkpoint. */
export function placeCheckpoint(instanceDir: string, checkpoint: ForgedCheckpoint, user: UnixUser | undefined): void {
  const owned = new OwnedFiles(user);
  for (const segment of checkpoint.segments) owned.segment(join(instanceDir, 'data/pg_wal', segment.name), segment);
  owned.file(controlFileOf(instanceDir), checkpoint.controlFile);
}

/**
 * Prepares a kept cache for another start: rewrites its configuration and token, and resets pages whose fetch or
 * eviction was interrupted. Returns its page map, or undefined if the cache is unusable.
 */
export function refreshDataDirectory(target: InstanceTarget, lsn: Lsn): PageMapHeader | undefined {
  const reuse = reusePageMap(join(target.instanceDir, 'pages.map'), {
    timelineId: target.timelineId,
    grows: target.hasCacheLimit,
    lsn,
  });
  if (reuse.kind === 'unusable') return undefined;
  const dataDir = join(target.instanceDir, 'data');
  writeConfiguration(target, {
    origins: countOrigins(dataDir),
    slots: readdirSync(join(dataDir, 'pg_replslot')).length,
    prepared: readdirSync(join(dataDir, 'pg_twophase')).length,
  });
  return reuse.map;
}

/**
 * Writes the Postgres configuration. `count` says how many replication origins, replication slots and prepared
 * transactions the cluster has.
 */
function writeConfiguration(target: InstanceTarget, count: { origins: number; slots: number; prepared: number }): void {
  const owned = new OwnedFiles(target.user);
  const dataDir = join(target.instanceDir, 'data');
  const { shard } = target.settings;
  const settings = {
    // Compiled expressions call built-in functions directly, and would bypass the shim's locks across shards.
    ...(shard === undefined ? {} : { 'strata.sharded': 'on', jit_provider: 'none' }),
    ...computeSettings({
      ...target.settings,
      certificateFile: target.settings.hasTls ? certificateFileOf(target.settings.socketDir) : undefined,
    }),
    ...replicationLimits(target.settings.pgVersion, count),
    ...preparedLimit(count.prepared),
  };
  const files = {
    'postgresql.conf': encodeSettings(settings),
    'postgresql.auto.conf': encodeSettings(target.pgSettings ?? {}),
    'pg_hba.conf': shard !== undefined && shard.shards === undefined ? shardHbaFile : hbaFile,
    'pg_ident.conf': '',
  };
  for (const [name, content] of Object.entries(files)) {
    const path = join(dataDir, name);
    if (!holds(path, content)) owned.file(path, content);
  }
  owned.file(join(target.instanceDir, 'token'), target.token);
  writeCertificate(target.settings.socketDir, target.certificate, target.user);
}

/**
 * Writes the compute's TLS certificate and key, and returns true if they have changed. A running Postgres reads them at
 * its next configuration reload.
 */
export function writeCertificate(socketDir: string, { cert, key }: Certificate, user: UnixUser | undefined): boolean {
  const path = certificateFileOf(socketDir);
  const content = `${cert.trimEnd()}\n${key}`;
  if (holds(path, content)) return false;
  new OwnedFiles(user).file(path, content);
  return true;
}

/**
 * Atomically replaces the JSON file that the `compute_nodes` view reads, and returns its path. If `copyPath` names a
 * file with the same list, that file is hard-linked instead of writing the list again. A project can have a hundred
 * running computes, each with a list of thousands of entries.
 */
export function writeNodes(instanceDir: string, list: string, user: UnixUser | undefined, copyPath?: string): string {
  const path = join(instanceDir, NODES_FILE);
  rmSync(`${path}.new`, { force: true });
  if (copyPath === undefined || !tryLink(copyPath, `${path}.new`)) new OwnedFiles(user).file(`${path}.new`, list);
  renameSync(`${path}.new`, path);
  return path;
}

/** Returns the path of the file in which the shim records statements and locks (shim/sessions/recording.c). */
export function recordingFileOf(instanceDir: string): string {
  return join(instanceDir, 'recording');
}

export function writeRecording(instanceDir: string, firstLine: string, user: UnixUser | undefined): void {
  const path = recordingFileOf(instanceDir);
  new OwnedFiles(user).file(`${path}.new`, `${firstLine}\n`);
  renameSync(`${path}.new`, path);
}

function tryLink(existingPath: string, path: string): boolean {
  try {
    linkSync(existingPath, path);
    return true;
  } catch {
    return false; // Some file systems do not support hard links.
  }
}

function certificateFileOf(directory: string): string {
  return join(directory, 'tls.pem');
}

export function relationForksOf({ relations }: StartBasebackup): Forks<RelationFork> {
  return {
    forEach: (visit) =>
      relations.forEach((relation) => {
        const { spc, db, rel, fork, sourceFork, blocks, isUnlogged = fork !== sourceFork } = relation;
        visit(isUnlogged ? { spc, db, rel, fork, blocks, source: { rel, fork: sourceFork } } : relation);
      }),
  };
}

/** Returns the number of replication origins in the data directory. */
export function countOrigins(dataDir: string): number {
  const path = join(dataDir, ORIGINS_FILE_PATH);
  return existsSync(path) ? (decodeOriginsFile(readFileSync(path))?.size ?? 0) : 0;
}

/**
 * Returns true if the file exists with this content. A kept cache's configuration rarely changes, and reading is
 * cheaper than writing.
 */
function holds(path: string, content: string): boolean {
  try {
    return readFileSync(path, 'utf8') === content;
  } catch {
    return false;
  }
}

/**
 * Creates files (0600) and directories (0700) that belong to the Postgres user. Nothing is synced, because a compute's
 * disk is a cache.
 */
class OwnedFiles {
  readonly #user: UnixUser | undefined;

  constructor(user: UnixUser | undefined) {
    this.#user = user;
  }

  adopt(path: string): void {
    if (this.#user !== undefined) chownSync(path, this.#user.uid, this.#user.gid);
  }

  folder(path: string): void {
    mkdirSync(path, { mode: 0o700 });
    this.adopt(path);
  }

  file(path: string, content: string | Buffer): void {
    writeFileSync(path, content, { mode: 0o600 });
    this.adopt(path);
  }

  /**
   * Creates a sparse SLRU placeholder with the sticky bit set. The shim fills it when Postgres opens it
   * (shim/pages/slru.c).
   */
  absentFile(path: string, length: number): void {
    const file = openSync(path, 'w', 0o1600);
    try {
      ftruncateSync(file, length);
      if (this.#user !== undefined) fchownSync(file, this.#user.uid, this.#user.gid);
    } finally {
      closeSync(file);
    }
  }

  segment(path: string, segment: Pick<SparseSegment, 'writes'>): void {
    const file = openSync(path, 'w', 0o600);
    try {
      ftruncateSync(file, WAL_SEGMENT_SIZE);
      for (const { offset, bytes } of segment.writes) writeSync(file, bytes, 0, bytes.length, offset);
    } finally {
      closeSync(file);
    }
    this.adopt(path);
  }
}
