/**
 * A temporary vanilla Postgres cluster. A test creates it with initdb, runs a workload, stops it, and compares its
 * files with what the pageserver built from its WAL. Uses the Postgres from npm, or the one in STRATA_TEST_PG_BIN_DIR.
 */

import { execFileSync } from 'node:child_process';
import { chmodSync, chownSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import pg from 'pg';

import { findInstallation, reachableInstallation, unprivilegedUser } from '../../src/compute/process/installation.ts';
import type { PostgresInstallation, UnixUser } from '../../src/compute/process/installation.ts';
import { PostgresProcess } from '../../src/compute/process/postgres-process.ts';
import { WAL_SEGMENT_SIZE, segmentStart, walFileName } from '../../src/postgres/lsn.ts';
import type { Lsn } from '../../src/postgres/lsn.ts';
import type { PgVersion } from '../../src/postgres/version.ts';
import { WalReader } from '../../src/postgres/wal/reader.ts';
import type { WalRecord } from '../../src/postgres/wal/record.ts';
import { initdb } from '../harness/initdb.ts';
import { chosenVersion } from '../redo/recorded-wal.ts';

const PORT = 5432;

const SETTINGS = `
listen_addresses = ''
fsync = off
full_page_writes = off
wal_level = replica
wal_keep_size = 8GB
max_wal_size = 8GB
checkpoint_timeout = 1h
autovacuum = off
shared_buffers = 64MB
max_prepared_transactions = 10
port = ${PORT}
`;

export class Cluster implements AsyncDisposable {
  readonly #directory: string;
  readonly #installation: PostgresInstallation;
  readonly #user: UnixUser | undefined;
  #server: PostgresProcess | undefined;
  #clients: pg.Client[] = [];

  constructor(pgBinDir = process.env['STRATA_TEST_PG_BIN_DIR']) {
    this.#directory = mkdtempSync(join(tmpdir(), 'strata-ingest-'));
    this.#user = unprivilegedUser();
    if (this.#user !== undefined) chownSync(this.#directory, this.#user.uid, this.#user.gid);
    const installation = findInstallation(pgBinDir === undefined ? chosenVersion() : { pgBinDir });
    this.#installation = reachableInstallation(installation, this.#user, join(this.#directory, 'bin'));
  }

  get version(): PgVersion {
    return this.#installation.pgVersion;
  }

  get dataDir(): string {
    return join(this.#directory, 'data');
  }

  /** The conninfo string with which another server connects to this one. */
  get connectionInfo(): string {
    return `host=${this.#directory} port=${PORT} user=postgres`;
  }

  initdb(): void {
    const checksums = this.version >= 18 ? ['--no-data-checksums'] : [];
    initdb(this.#installation, this.dataDir, ['--no-locale', '-E', 'UTF8', ...checksums]);
  }

  /**
   * Makes this cluster a hot standby of `primary`, by copying its data directory. `primary` must be stopped during the
   * copy.
   */
  becomeStandbyOf(primary: Cluster): void {
    execFileSync('cp', ['-a', primary.dataDir, this.dataDir]);
    writeFileSync(join(this.dataDir, 'standby.signal'), '');
    this.#own(join(this.dataDir, 'standby.signal'));
  }

  /** Creates the data directory from `files`, with parent directories as needed. */
  writeDataDirectory(files: readonly { readonly path: string; readonly bytes: Buffer }[]): void {
    for (const directory of ['.', ...DIRECTORIES]) {
      mkdirSync(join(this.dataDir, directory), { recursive: true });
      this.#own(join(this.dataDir, directory));
    }
    chmodSync(this.dataDir, 0o700);
    const hba = { path: 'pg_hba.conf', bytes: Buffer.from('local all all trust\n') };
    const none = ['pg_ident.conf', 'postgresql.conf'].map((path) => ({ path, bytes: Buffer.alloc(0) }));
    for (const { path, bytes } of [hba, ...none, ...files]) {
      const parent = join(this.dataDir, path, '..');
      mkdirSync(parent, { recursive: true });
      this.#own(parent);
      writeFileSync(join(this.dataDir, path), bytes);
      this.#own(join(this.dataDir, path));
    }
  }

  /** `env` is added to the environment of Postgres. */
  async start(settings = '', env: Readonly<Record<string, string>> = {}): Promise<void> {
    writeFileSync(
      join(this.dataDir, 'postgresql.auto.conf'),
      `${SETTINGS}unix_socket_directories = '${this.#directory}'\n${settings}`,
    );
    this.#own(join(this.dataDir, 'postgresql.auto.conf'));
    this.#server = await PostgresProcess.start({
      installation: this.#installation,
      dataDir: this.dataDir,
      logFile: join(this.#directory, 'log'),
      user: this.#user,
      env,
    });
  }

  /** Opens a session, which is closed when the cluster stops. */
  async connect(database = 'postgres'): Promise<pg.Client> {
    const client = new pg.Client({ host: this.#directory, port: PORT, user: 'postgres', database });
    await client.connect();
    this.#clients.push(client);
    return client;
  }

  /** Closes all sessions except the given one. */
  async disconnectOthers(retained: pg.Client): Promise<void> {
    await Promise.all(this.#clients.filter((client) => client !== retained).map((client) => client.end()));
    this.#clients = [retained];
  }

  async stop(): Promise<void> {
    await Promise.all(this.#clients.map((client) => client.end()));
    this.#clients = [];
    const stopped = await this.#server?.stop('fast', 30_000);
    this.#server = undefined;
    if (stopped === false) throw new Error('Postgres did not shut down');
  }

  /** Kills Postgres with SIGKILL to simulate a crash. The cluster can be started again. */
  async kill(): Promise<void> {
    const server = this.#server;
    this.#server = undefined;
    server?.kill();
    await server?.exited;
    this.#clients = [];
  }

  /** Returns the warnings and errors in the server's log. */
  complaints(): string[] {
    const log = readFileSync(join(this.#directory, 'log'), 'utf8');
    return log.split('\n').filter((line) => /\b(WARNING|ERROR|FATAL|PANIC):/.test(line));
  }

  /** Yields the WAL records from `startLsn` to the end of the WAL. */
  *records(startLsn: Lsn): Generator<WalRecord> {
    const reader = new WalReader(startLsn, this.version);
    for (let lsn = startLsn; ; lsn = segmentStart(lsn) + WAL_SEGMENT_SIZE) {
      let bytes: Buffer;
      try {
        bytes = readFileSync(join(this.dataDir, 'pg_wal', walFileName(1, lsn)));
      } catch {
        return;
      }
      reader.push(lsn, bytes.subarray(lsn - segmentStart(lsn)));
      try {
        for (let record = reader.next(); record !== undefined; record = reader.next()) yield record;
      } catch {
        return; // The reader has reached the zeros after the last record.
      }
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#server?.kill();
    await this.#server?.exited;
    rmSync(this.#directory, { recursive: true, force: true });
  }

  #own(path: string): void {
    if (this.#user !== undefined) chownSync(path, this.#user.uid, this.#user.gid);
  }
}

const DIRECTORIES = [
  'base',
  'global',
  'pg_commit_ts',
  'pg_dynshmem',
  'pg_logical',
  'pg_logical/mappings',
  'pg_logical/snapshots',
  'pg_multixact',
  'pg_multixact/members',
  'pg_multixact/offsets',
  'pg_notify',
  'pg_replslot',
  'pg_serial',
  'pg_snapshots',
  'pg_stat',
  'pg_stat_tmp',
  'pg_subtrans',
  'pg_tblspc',
  'pg_twophase',
  'pg_wal',
  'pg_wal/archive_status',
  'pg_wal/summaries',
  'pg_xact',
];
