/**
 * Creates real Postgres clusters for the shim's tests. A "full" cluster is an ordinary data directory. A "cold" cluster
 * is a copy of it without the pages of its relations.
 */
import {
  appendFileSync,
  chmodSync,
  chownSync,
  copyFileSync,
  mkdirSync,
  openSync,
  readdirSync,
  readFileSync,
  readSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { join } from 'node:path';
import { Client } from 'pg';
import type { PageRange } from '../../src/api/pages.ts';
import { CONTROL_FILE_PATH } from '../../src/postgres/control-file.ts';
import { type Lsn, readLsn } from '../../src/postgres/lsn.ts';
import { BLOCK_SIZE } from '../../src/postgres/page-size.ts';
import {
  BLOCKS_PER_SEGMENT,
  FORK_INIT,
  FORK_MAIN,
  parseRelationPath,
  relationSegmentPath,
} from '../../src/postgres/relation.ts';
import {
  findInstallation,
  type PostgresInstallation,
  reachableInstallation,
  type UnixUser,
  unprivilegedUser,
} from '../../src/compute/process/installation.ts';
import {
  createPageMap,
  createRelationDirectories,
  createSparseRelationFiles,
  type RelationFork,
} from '../../src/compute/pgdata/page-map.ts';
import { PostgresProcess } from '../../src/compute/process/postgres-process.ts';
import { initdb } from './initdb.ts';

export const TEST_TIMELINE = '0123456789abcdef0123456789abcdef';
export const TEST_TOKEN = 'a token for tests';

/** Offset of checkPoint in pg_control (ControlFileData, the same in 15 to 19). */
const CHECKPOINT_OFFSET = 32;

export interface Cluster {
  readonly installation: PostgresInstallation;
  readonly user: UnixUser | undefined;
  readonly dataDir: string;
}

/** Returns the Postgres of the npm package, or the one in the directory that STRATA_TEST_PG_BIN_DIR names. */
export function installationForTests(root: string): { installation: PostgresInstallation; user: UnixUser | undefined } {
  const user = unprivilegedUser();
  const pgBinDir = process.env['STRATA_TEST_PG_BIN_DIR'];
  return {
    installation: reachableInstallation(
      findInstallation(pgBinDir === undefined ? {} : { pgBinDir }),
      user,
      join(root, 'postgres'),
    ),
    user,
  };
}

/** Creates a cluster with initdb, with fsync and unrequested background work turned off. */
export function initCluster(root: string, { installation, user } = installationForTests(root)): Cluster {
  const dataDir = join(root, 'full');
  makeDirectory(dataDir, user);
  initdb(installation, dataDir, ['--no-locale', '-E', 'UTF8']);
  appendFileSync(
    join(dataDir, 'postgresql.conf'),
    `listen_addresses = ''\nunix_socket_directories = '.'\nunix_socket_permissions = 0777\nfsync = ` +
      `off\nfull_page_writes = off\n` +
      `autovacuum = off\nshared_buffers = '4MB'\nmax_wal_size = '4GB'\nlog_min_messages = ` +
      `log\nrestart_after_crash = off\n`,
  );
  return { installation, user, dataDir };
}

export async function startCluster(
  cluster: Cluster,
  env: Readonly<Record<string, string>> = {},
): Promise<PostgresProcess> {
  const { installation, user, dataDir } = cluster;
  return PostgresProcess.start({ installation, user, dataDir, logFile: logFileOf(cluster), env });
}

export function logFileOf(cluster: Cluster): string {
  return `${cluster.dataDir}.log`;
}

export async function connectTo(cluster: Cluster, database = 'postgres'): Promise<Client> {
  const client = new Client({ host: cluster.dataDir, user: 'postgres', database });
  client.on('error', () => {});
  await client.connect();
  return client;
}

export interface ColdCluster extends Cluster {
  readonly pageMap: string;
  readonly startLsn: Lsn;
  readonly relations: readonly RelationFork[];
  readonly makeFilesMs: number;
}

/**
 * Returns the path of `pg_control` for a data directory made by `makeColdCluster`. The file is stored next to that
 * directory instead of inside it.
 */
export function controlFileOf(dataDir: string): string {
  return `${dataDir}.control`;
}

/**
 * Copies a cleanly stopped data directory without the contents of its relations. Relation files are sparse, or are
 * created on first use.
 */
export function makeColdCluster(full: Cluster, dataDir: string, filesOnFirstUse = true): ColdCluster {
  makeDirectory(dataDir, full.user);
  const forks = new Map<string, { -readonly [K in keyof RelationFork]: RelationFork[K] }>();
  for (const entry of readdirSync(full.dataDir, { recursive: true, withFileTypes: true })) {
    const path = join(entry.parentPath, entry.name);
    const relative = path.slice(full.dataDir.length + 1);
    const target = relative === CONTROL_FILE_PATH ? controlFileOf(dataDir) : join(dataDir, relative);
    if (entry.isDirectory()) {
      makeDirectory(target, full.user);
      continue;
    }
    const file = parseRelationPath(relative);
    if (file === undefined) {
      if (!entry.isFile()) continue;
      copyFileSync(path, target);
      own(target, full.user);
      continue;
    }
    const { segment, ...fork } = file;
    const key = Object.values(fork).join('/');
    const known = forks.get(key) ?? { ...fork, blocks: 0 };
    known.blocks = Math.max(known.blocks, segment * BLOCKS_PER_SEGMENT + statSync(path).size / BLOCK_SIZE);
    forks.set(key, known);
  }
  const relations = [...forks.values()].filter((fork) => {
    const init = forks.get(`${fork.spc}/${fork.db}/${fork.rel}/${FORK_INIT}`);
    if (init === undefined || fork.fork === FORK_INIT) return true;
    if (fork.fork !== FORK_MAIN) return false;
    fork.blocks = init.blocks;
    fork.source = { rel: fork.rel, fork: FORK_INIT };
    return true;
  });
  const startLsn = readLsn(readFileSync(join(full.dataDir, CONTROL_FILE_PATH)), CHECKPOINT_OFFSET);
  const pageMap = `${dataDir}.map`;
  const before = performance.now();
  createPageMap(pageMap, { startLsn, timelineId: TEST_TIMELINE, relations, filesOnFirstUse, owner: full.user });
  const createFiles = filesOnFirstUse ? createRelationDirectories : createSparseRelationFiles;
  createFiles(dataDir, full.installation.pgVersion, relations, full.user);
  return { ...full, dataDir, pageMap, startLsn, relations, makeFilesMs: performance.now() - before };
}

/** Returns the environment variables that make a Postgres run with the shim. */
export function shimEnvironment(options: {
  readonly shim: string;
  readonly dataDir: string;
  readonly pageMap: string;
  readonly port: number;
  readonly user?: UnixUser | undefined;
  readonly extra?: Readonly<Record<string, string>>;
}): Record<string, string> {
  const tokenFile = `${options.pageMap}.token`;
  writeFileSync(tokenFile, TEST_TOKEN, { mode: 0o600 });
  own(tokenFile, options.user);
  return {
    LD_PRELOAD: options.shim,
    STRATA_PAGE_MAP: options.pageMap,
    STRATA_DATA_DIR: options.dataDir,
    STRATA_CONTROL_FILE: controlFileOf(options.dataDir),
    STRATA_PAGESERVER: `127.0.0.1:${options.port}`,
    STRATA_TOKEN_FILE: tokenFile,
    STRATA_TIMELINE: TEST_TIMELINE,
    ...options.extra,
  };
}

/** Returns a function that reads pages from the files of a stopped cluster. Pages past the end of a file are zeros. */
export function pagesOfCluster(cluster: Cluster): (range: PageRange) => Buffer {
  const files = new Map<string, number>();
  return (range) => {
    const pages = Buffer.alloc(range.count * BLOCK_SIZE);
    for (let done = 0; done < range.count;) {
      const blk = range.blk + done;
      const segment = Math.floor(blk / BLOCKS_PER_SEGMENT);
      const count = Math.min(range.count - done, (segment + 1) * BLOCKS_PER_SEGMENT - blk);
      const path = join(cluster.dataDir, relationSegmentPath({ ...range, segment }, cluster.installation.pgVersion));
      let file = files.get(path);
      if (file === undefined) files.set(path, (file = openSync(path, 'r')));
      readSync(file, pages, done * BLOCK_SIZE, count * BLOCK_SIZE, (blk % BLOCKS_PER_SEGMENT) * BLOCK_SIZE);
      done += count;
    }
    return pages;
  };
}

function makeDirectory(directory: string, user: UnixUser | undefined): void {
  mkdirSync(directory, { recursive: true, mode: 0o700 });
  chmodSync(directory, 0o700);
  own(directory, user);
}

function own(path: string, user: UnixUser | undefined): void {
  if (user !== undefined) chownSync(path, user.uid, user.gid);
}
