/** Rebuilds the metadata database and the key files from the object store (orchestration/upload/metadata-log.ts). */
import { rmSync } from 'node:fs';
import { dirname, join } from 'node:path';
import type { DatabaseSync } from 'node:sqlite';
import { NODE_FILE_NAME } from '../api/control.ts';
import { makeDirectories } from '../base/disk/directories.ts';
import { renameDurablySync, writeFileDurably } from '../base/disk/durable-file.ts';
import { StrataError } from '../base/errors.ts';
import { applyChanges } from '../control/metadata/changes/change-feed.ts';
import { STATE_FILE_NAME } from '../control/metadata/metadata.ts';
import { MIGRATIONS } from '../control/metadata/migrations/schema.ts';
import { emptyDatabase, tablesOf } from '../control/metadata/postgres-schema.ts';
import { copyDatabase } from '../control/metadata/sqlite-database.ts';
import type { ObjectStore } from '../object-store/object-store.ts';
import { lastHeartbeat } from '../object-store/ownership.ts';
import type { HostState, Software } from '../orchestration/upload/host-state.ts';
import { findLastEntry, LostEntry, readSinceScan } from '../orchestration/upload/metadata-entries.ts';
import { type EntryId, entryName, listEntries, type LogEntry } from '../orchestration/upload/metadata-log.ts';

export interface DownloadedState {
  /** The time of the last upload. The metadata of an idle platform stays current without one. */
  readonly atMs: number;
  /** The epoch of the platform that uploaded the metadata. */
  readonly ownerEpoch: number;
  readonly strataVersion: string;
  readonly software: Software & { readonly pgVersions: readonly number[] };
  /** The `node.json` of a cluster's control plane, which is not written to the directory. */
  readonly nodeFile?: Buffer;
  /** Not empty if later changes are lost, because an entry is corrupt or missing. */
  readonly damage: readonly string[];
}

/** A running platform can delete the listed entries after a new scan. */
const ATTEMPTS = 3;

/**
 * Writes `state.db`, with the schema of the release that uploaded it, and the key files into `directory`. Replaces
 * existing ones, and only reads the store. Throws `not-found` if the store has no metadata.
 */
export async function downloadState(
  store: ObjectStore,
  { metadataKey }: { readonly metadataKey: string },
  directory: string,
): Promise<DownloadedState> {
  for (let attempt = 1; ; attempt++) {
    const { state, problem } = await downloadIntact(store, metadataKey, directory);
    if (problem !== undefined && attempt < ATTEMPTS) continue;
    if (state !== undefined) {
      const loss = `so the changes of the metadata after ${new Date(state.atMs).toISOString()} are lost`;
      return { ...state, damage: problem === undefined ? [] : [`${problem}, ${loss}`] };
    }
    if (problem !== undefined) {
      const next = 'restart its platform if that still exists, restore the object, or start from a backup';
      throw new StrataError('conflict', `the metadata in ${store.description} is incomplete (${problem}): ${next}`);
    }
    const next = 'check --object-store, or start from a backup (Strata uploads its metadata since 0.10.0)';
    throw new StrataError('not-found', `the object store ${store.description} has no metadata: ${next}`);
  }
}

/** Downloads the last state before any lost entry. */
async function downloadIntact(store: ObjectStore, key: string, directory: string) {
  // The heartbeat comes first, because it names an entry that was stored before it.
  const expected = (await lastHeartbeat(store))?.lastMetadata ?? '';
  let ids = await listEntries(store);
  for (let problem: string | undefined; ;) {
    try {
      const last = await findLastEntry(store, key, ids);
      if ((last === undefined ? '' : entryName(last.id)) < expected) problem ??= `${expected} is missing`;
      return { state: last && (await download(store, key, directory, last)), problem };
    } catch (error) {
      if (!(error instanceof LostEntry)) throw error;
      problem = error.message;
      ids = ids.filter((id) => entryName(id) < error.objectName);
    }
  }
}

async function download(
  store: ObjectStore,
  key: string,
  directory: string,
  { id, entry }: { id: EntryId; entry: LogEntry },
): Promise<Omit<DownloadedState, 'damage'>> {
  using database = createDatabase(entry.schemaVersion);
  let host: HostState | undefined;
  for await (const batch of readSinceScan(store, key, { id, entry })) {
    database.exec('BEGIN');
    for (const each of batch) {
      applyChanges(database, each);
      host = each.host ?? host;
    }
    database.exec('COMMIT');
  }
  const { strataVersion, software, files } = host!;
  const { [NODE_FILE_NAME]: nodeFile, ...keyFiles } = files;
  writeDirectory(directory, keyFiles, database);
  const majors = database.prepare('SELECT DISTINCT pg_version FROM branches ORDER BY 1').all();
  const pgVersions = majors.map((row) => row['pg_version'] as number);
  const extensions = software.extensions.filter(({ pgVersion }) => pgVersions.includes(pgVersion));
  const needed = { ...software, pgVersions, extensions };
  return { atMs: entry.atMs, ownerEpoch: id.ownerEpoch, strataVersion, software: needed, nodeFile };
}

function createDatabase(version: number): DatabaseSync {
  if (version > MIGRATIONS.length) {
    const problem = `the metadata has schema version ${version}, but this release supports up to ${MIGRATIONS.length}`;
    throw new StrataError('conflict', `${problem}: recover with the newer release that wrote it`);
  }
  const database = emptyDatabase(MIGRATIONS.slice(0, version));
  database.exec(`PRAGMA foreign_keys = OFF; PRAGMA user_version = ${version}`);
  for (const table of tablesOf(database)) database.exec(`DELETE FROM ${table}`);
  return database;
}

function writeDirectory(directory: string, files: HostState['files'], database: DatabaseSync): void {
  makeDirectories(directory, 0o700);
  for (const [name, bytes] of Object.entries(files)) {
    makeDirectories(dirname(join(directory, name)), 0o700);
    writeFileDurably(join(directory, name), bytes, name.endsWith('cert.pem') ? 0o644 : 0o600);
  }
  const path = join(directory, STATE_FILE_NAME);
  copyDatabase(database, `${path}.partial`);
  for (const suffix of ['-wal', '-shm']) rmSync(path + suffix, { force: true });
  renameDurablySync(`${path}.partial`, path);
}
