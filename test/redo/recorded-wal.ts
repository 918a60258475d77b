/**
 * Records WAL for redo tests. A temporary Postgres runs a workload with `wal_consistency_checking`, so that each record
 * carries the expected images of its pages, and its pg_wal is retained. By default only index access methods are
 * checked, because heap page images would make up most of the WAL.
 */

import { chownSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import pg from 'pg';

import {
  provideInstallation,
  reachableInstallation,
  unprivilegedUser,
} from '../../src/compute/process/installation.ts';
import { PostgresProcess } from '../../src/compute/process/postgres-process.ts';
import { parseLsn } from '../../src/postgres/lsn.ts';
import type { Lsn } from '../../src/postgres/lsn.ts';
import type { PgVersion } from '../../src/postgres/version.ts';
import { initdb } from '../harness/initdb.ts';

export interface RecordedWal extends Disposable {
  readonly directory: string;
  readonly version: PgVersion;
  /** Start of the first record that belongs to the workload. */
  readonly startLsn: Lsn;
}

/**
 * The sessions of a workload. `sql` runs on the first session. `connect` opens another session, which is closed when
 * the workload ends.
 */
export interface WorkloadSessions {
  readonly sql: (text: string) => Promise<pg.QueryResult>;
  readonly connect: () => Promise<pg.Client>;
}

const PORT = 5432;

// Settings of the recording server. Buffers are small. Full-page writes are off, so that records are replayed instead
// of restored. Autovacuum is off, so that runs are reproducible.
const SETTINGS = `
listen_addresses = ''
fsync = off
full_page_writes = off
wal_level = replica
wal_consistency_checking = 'btree,hash,gin,gist,spgist,brin,generic'
wal_keep_size = 8GB
max_wal_size = 8GB
autovacuum = off
shared_buffers = 64MB
maintenance_work_mem = 32MB
max_prepared_transactions = 5
track_commit_timestamp = on
`;

export interface RecordOptions {
  readonly pgBinDir?: string;
  readonly settings?: string;
}

/** Returns the Postgres major version that STRATA_TEST_PG_VERSION selects, if it is set. */
export function chosenVersion(): { pgVersion?: number } {
  const version = process.env['STRATA_TEST_PG_VERSION'];
  return version === undefined || version === '' ? {} : { pgVersion: Number(version) };
}

/** Runs the workload and returns its WAL. Disposing of the result deletes the WAL. */
export async function recordWal(
  workload: (sessions: WorkloadSessions) => Promise<void>,
  options: RecordOptions = {},
): Promise<RecordedWal> {
  const directory = mkdtempSync(join(tmpdir(), 'strata-wal-'));
  const user = unprivilegedUser();
  const installation = reachableInstallation(
    await provideInstallation(
      options.pgBinDir === undefined ? chosenVersion() : { pgBinDir: options.pgBinDir },
      () => {},
    ),
    user,
    join(directory, 'bin'),
  );
  if (user !== undefined) chownSync(directory, user.uid, user.gid);
  const dataDir = join(directory, 'data');
  const remove = (): void => rmSync(directory, { recursive: true, force: true });
  try {
    initdb(installation, dataDir, ['--no-locale', '-E', 'UTF8']);
    writeFileSync(
      join(dataDir, 'postgresql.auto.conf'),
      `${SETTINGS}port = ${PORT}\nunix_socket_directories = '${directory}'\n${options.settings ?? ''}`,
    );
    const server = await PostgresProcess.start({ installation, dataDir, logFile: join(directory, 'log'), user });
    const clients: pg.Client[] = [];
    try {
      const connect = async (): Promise<pg.Client> => {
        const client = new pg.Client({ host: directory, port: PORT, user: 'postgres', database: 'postgres' });
        await client.connect();
        clients.push(client);
        return client;
      };
      const first = await connect();
      await first.query('CHECKPOINT');
      const found = await first.query<{ redo: string }>('SELECT redo_lsn::text AS redo FROM pg_control_checkpoint()');
      const startLsn = parseLsn(found.rows[0]?.redo ?? '');
      await workload({ sql: (text) => first.query(text), connect });
      await Promise.all(clients.map((client) => client.end()));
      if (!(await server.stop('fast', 30_000))) throw new Error('Postgres did not shut down');
      return {
        directory: join(dataDir, 'pg_wal'),
        version: installation.pgVersion,
        startLsn,
        [Symbol.dispose]: remove,
      };
    } catch (error) {
      server.kill();
      throw error;
    }
  } catch (error) {
    remove();
    throw error;
  }
}
