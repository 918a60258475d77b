/**
 * Checks that a directory can be imported. It must be the data directory of a supported vanilla Postgres that was shut
 * down cleanly and is not started during the import. Each error says how to fix the problem. Differences that do not
 * prevent the import are returned as notes.
 */

import { lstatSync, readFileSync, readdirSync, readlinkSync, statSync } from 'node:fs';
import { join } from 'node:path';

import { isLocaleInstalled } from '../../base/process/locales.ts';
import {
  CONTROL_FILE_PATH,
  ControlFileError,
  DB_SHUTDOWNED,
  DB_SHUTDOWNED_IN_RECOVERY,
  decodeControlFile,
} from '../../postgres/control-file.ts';
import type { ControlFile } from '../../postgres/control-file.ts';
import { WAL_SEGMENT_SIZE, formatLsn, segmentOffset, segmentStart, walFileName } from '../../postgres/lsn.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { parseRelationPath } from '../../postgres/relation.ts';
import { PageError } from '../../postgres/page.ts';
import { PG_VERSIONS } from '../../postgres/version.ts';
import type { PgVersion } from '../../postgres/version.ts';
import { WalError } from '../../postgres/wal/error.ts';
import { WalReader } from '../../postgres/wal/reader.ts';
import type { WalRecord } from '../../postgres/wal/record.ts';
import { databaseLocales } from './database-locales.ts';

export interface StoppedCluster {
  /** The end of the shutdown checkpoint record. All imported keys get this LSN. */
  readonly lsn: Lsn;
  /** The start LSN of the shutdown checkpoint record. */
  readonly recordStartLsn: Lsn;
  readonly pgVersion: PgVersion;
  readonly systemId: bigint;
  readonly usesLz4: boolean;
  readonly controlFile: ControlFile;
  /** The contents of global/pg_control. */
  readonly controlBytes: Buffer;
  /** The total size of the cluster's relation files. */
  readonly relationBytes: number;
  /** Messages for the user about what will differ after the import. */
  readonly notes: readonly string[];
}

/** The data directory cannot be imported; the message says why. */
export class ImportError extends Error {
  override name = 'ImportError';
}

/** Files that make Postgres run recovery at startup, instead of simply starting from the control file's checkpoint. */
const RECOVERY_FILES = ['backup_label', 'tablespace_map', 'recovery.signal', 'standby.signal'];
const BOOTSTRAP_SUPERUSER_OID = 10;
const STOP_CLEANLY = 'start it once with its own Postgres and stop it (pg_ctl stop -m fast)';

/**
 * Checks that the directory can be imported, and throws ImportError if not. It reads no table data, so the cost depends
 * only on the number of files.
 */
export function inspectDataDirectory(dataDir: string): StoppedCluster {
  try {
    return inspect(dataDir);
  } catch (error) {
    const { code, path } = error as NodeJS.ErrnoException;
    if (code === 'EACCES' || code === 'EPERM') {
      throw new ImportError(`could not read ${path ?? dataDir}: grant read access to the user that runs the platform`, {
        cause: error,
      });
    }
    if (code === 'ENOENT') throw new ImportError(`${path ?? dataDir} is missing`, { cause: error });
    throw error;
  }
}

/** Throws ImportError if Postgres has been started on the data directory since the import inspected it. */
export function assertStillStopped(dataDir: string, cluster: StoppedCluster): void {
  assertNotRunning(dataDir);
  if (readFileSync(join(dataDir, CONTROL_FILE_PATH)).equals(cluster.controlBytes)) return;
  throw new ImportError(`${dataDir} was started during the import: stop it and import it again`);
}

function inspect(dataDir: string): StoppedCluster {
  const version = readVersion(dataDir);
  if (!PG_VERSIONS.some((supported) => String(supported) === version)) {
    const next = 'import it by its connection string (--from), or pg_upgrade it first';
    throw new ImportError(
      `${dataDir} is a Postgres ${version} data directory; only versions ${PG_VERSIONS.join(', ')} can be ` +
        `imported: ${next}`,
    );
  }
  assertNotRunning(dataDir);
  const controlBytes = readFileSync(join(dataDir, CONTROL_FILE_PATH));
  const controlFile = readControlFile(dataDir, controlBytes);
  if (controlFile.state === DB_SHUTDOWNED_IN_RECOVERY) {
    throw new ImportError(`${dataDir} is a standby: promote it (pg_ctl promote), then stop it`);
  }
  if (controlFile.state !== DB_SHUTDOWNED) {
    throw new ImportError(
      `${dataDir} was not stopped cleanly (its control file has state ${controlFile.state}): ${STOP_CLEANLY}`,
    );
  }
  for (const name of RECOVERY_FILES) {
    if (!exists(join(dataDir, name))) continue;
    throw new ImportError(
      `${dataDir} contains the file ${name}, so its next start would run recovery: ` +
        `${STOP_CLEANLY} before you import it`,
    );
  }
  refuseTablespaces(dataDir);
  refusePreparedBySuperuser(dataDir);
  refuseMissingLocales(dataDir);
  return {
    ...checkpointPosition(dataDir, controlFile),
    pgVersion: controlFile.version,
    systemId: controlFile.systemId,
    controlFile,
    controlBytes,
    relationBytes: relationBytes(dataDir),
    usesLz4: configuredValue(dataDir, 'default_toast_compression').toLowerCase() === 'lz4',
    notes: notesOf(dataDir, controlFile),
  };
}

function readVersion(dataDir: string): string {
  if (statSync(dataDir, { throwIfNoEntry: false })?.isDirectory() !== true) {
    throw new ImportError(`directory ${dataDir} does not exist`);
  }
  if (!exists(join(dataDir, 'PG_VERSION'))) {
    throw new ImportError(`${dataDir} is not a Postgres data directory: it has no file PG_VERSION`);
  }
  return readFileSync(join(dataDir, 'PG_VERSION'), 'utf8').trim();
}

function assertNotRunning(dataDir: string): void {
  const path = join(dataDir, 'postmaster.pid');
  if (!exists(path)) return;
  const pid = Number(readFileSync(path, 'utf8').split('\n')[0]);
  const stop = `stop it first (pg_ctl -D ${dataDir} stop -m fast)`;
  if (Number.isInteger(pid) && pid > 0 && isAlive(pid)) {
    throw new ImportError(`Postgres is running on ${dataDir} (process ${pid}): ${stop}`);
  }
  throw new ImportError(
    `${dataDir} has a postmaster.pid of process ${pid}, which no longer exists: it was not stopped cleanly; ` +
      STOP_CLEANLY,
  );
}

function readControlFile(dataDir: string, bytes: Buffer): ControlFile {
  try {
    return decodeControlFile(bytes);
  } catch (error) {
    if (error instanceof ControlFileError) throw new ImportError(`${dataDir}: ${error.message}`, { cause: error });
    throw error;
  }
}

function refuseTablespaces(dataDir: string): void {
  const directory = join(dataDir, 'pg_tblspc');
  const found = readdirSync(directory).map((name) => {
    const isLink = lstatSync(join(directory, name)).isSymbolicLink();
    return isLink ? `${name} in ${readlinkSync(join(directory, name))}` : name;
  });
  if (found.length === 0) return;
  throw new ImportError(
    `${dataDir} has user-defined tablespaces (${found.join(', ')}), which are not supported: ` +
      `move their contents to pg_default (ALTER DATABASE … SET TABLESPACE, ALTER TABLE ALL IN TABLESPACE …) ` +
      'and drop them',
  );
}

/**
 * Rejects transactions that the bootstrap superuser prepared. Only their owner or a superuser can finish them, and no
 * user can act as that role after the import. (xl_xact_prepare in src/include/access/xact.h has the owner at byte 24,
 * the gid length at 54, and the gid at 72.)
 */
function refusePreparedBySuperuser(dataDir: string): void {
  const directory = join(dataDir, 'pg_twophase');
  const gids = readdirSync(directory).flatMap((name) => {
    const bytes = readFileSync(join(directory, name));
    if (bytes.length < 72 || bytes.readUInt32LE(24) !== BOOTSTRAP_SUPERUSER_OID) return [];
    return [bytes.toString('utf8', 72, 72 + Math.max(0, bytes.readUInt16LE(54) - 1))];
  });
  if (gids.length === 0) return;
  throw new ImportError(
    `${dataDir} has transactions prepared by its superuser (${gids.join(', ')}), which no role could finish after ` +
      'the import: start it, COMMIT PREPARED or ROLLBACK PREPARED them, and stop it',
  );
}

function refuseMissingLocales(dataDir: string): void {
  let missing: [locale: string, databases: readonly string[]][];
  try {
    missing = [...databaseLocales(dataDir)].filter(([locale]) => !isLocaleInstalled(locale));
  } catch (error) {
    if (!(error instanceof PageError || error instanceof RangeError)) throw error;
    throw new ImportError(`the list of databases of ${dataDir} is corrupt: ${error.message}`, { cause: error });
  }
  if (missing.length === 0) return;
  const needed = missing.map(([locale, databases]) => `${locale} (databases ${databases.join(', ')})`).join(' and ');
  throw new ImportError(
    `${dataDir} needs the locale ${needed}, which this machine does not have: install it ` +
      '(Debian: dpkg-reconfigure locales; elsewhere localedef), or all connections will fail',
  );
}

function checkpointPosition(dataDir: string, controlFile: ControlFile): { lsn: Lsn; recordStartLsn: Lsn } {
  const { version, checkPoint, checkPointCopy } = controlFile;
  const reader = new WalReader(checkPoint, version, { anyTimeline: true });
  let record: WalRecord | undefined;
  try {
    for (let lsn = checkPoint; record === undefined; lsn = segmentStart(lsn) + WAL_SEGMENT_SIZE) {
      const path = join(dataDir, 'pg_wal', walFileName(checkPointCopy.timelineId, lsn));
      reader.push(lsn, readFileSync(path).subarray(segmentOffset(lsn)));
      record = reader.next();
    }
  } catch (error) {
    if (!(error instanceof WalError)) throw error;
    throw new ImportError(`the WAL of ${dataDir} is corrupt: ${error.message}`, { cause: error });
  }
  if (record.startLsn !== checkPoint) {
    throw new ImportError(`${dataDir} has no checkpoint record at ${formatLsn(checkPoint)}`);
  }
  return { lsn: record.endLsn, recordStartLsn: record.startLsn };
}

function relationBytes(dataDir: string): number {
  let bytes = 0;
  const directories = readdirSync(join(dataDir, 'base'))
    .filter((name) => /^\d+$/.test(name))
    .map((name) => `base/${name}`);
  for (const directory of ['global', ...directories]) {
    for (const name of readdirSync(join(dataDir, directory))) {
      if (parseRelationPath(`${directory}/${name}`) === undefined) continue;
      bytes += statSync(join(dataDir, directory, name)).size;
    }
  }
  return bytes;
}

function notesOf(dataDir: string, controlFile: ControlFile): string[] {
  const notes: string[] = [];
  if (controlFile.dataChecksumVersion !== 0) {
    notes.push(
      'data checksums: every page is verified, then stored without a page checksum (layer files have their ' +
        'own checksums)',
    );
  }
  const libraries = preloadedLibraries(dataDir);
  if (libraries.length > 0) {
    notes.push(`shared_preload_libraries is not carried over: ${libraries.join(', ')}`);
  }
  const slots = readdirSync(join(dataDir, 'pg_replslot'));
  if (slots.length > 0) notes.push(`replication slots are not carried over: ${slots.join(', ')}`);
  notes.push(
    'settings (postgresql.conf, ALTER SYSTEM) and pg_hba.conf are not carried over; those of roles and databases are',
  );
  return notes;
}

function preloadedLibraries(dataDir: string): string[] {
  return configuredValue(dataDir, 'shared_preload_libraries')
    .split(',')
    .map((library) => library.trim())
    .filter((library) => library !== '');
}

/** Returns a setting as postgresql.conf and postgresql.auto.conf have it. */
function configuredValue(dataDir: string, setting: string): string {
  const pattern = new RegExp(`^\\s*${setting}\\s*=?\\s*('[^']*'|[^\\s#]*)`, 'gim');
  let value = '';
  for (const name of ['postgresql.conf', 'postgresql.auto.conf']) {
    const path = join(dataDir, name);
    if (!exists(path)) continue;
    for (const [, text] of readFileSync(path, 'utf8').matchAll(pattern)) value = text!.replaceAll("'", '');
  }
  return value;
}

function exists(path: string): boolean {
  return lstatSync(path, { throwIfNoEntry: false }) !== undefined;
}

function isAlive(pid: number): boolean {
  try {
    process.kill(pid, 0);
    return true;
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === 'EPERM';
  }
}
