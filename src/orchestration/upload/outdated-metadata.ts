/** Detects a start from an older copy of the data directory, whose first upload would delete the newer metadata. */
import { CompiledQuery } from 'kysely';
import { StrataError } from '../../base/errors.ts';
import type { RowChanges } from '../../control/metadata/changes/change-feed.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import { type ObjectStore, ObjectStoreError } from '../../object-store/object-store.ts';
import { decodeEntry, entryName, listEntries, type LogEntry } from './metadata-log.ts';
import type { UploadTarget } from './metadata-uploader.ts';

type Identity = RowChanges['identities'][number];

/** Every job and every change through the API takes the next ID of one of these tables. */
const COUNTING_TABLES = ['operations', 'audit_entries'];

/** Throws `conflict` if the store has changes that `metadata` lacks. The metadata must be in SQLite. */
export async function rejectOutdatedMetadata(metadata: Metadata, target: UploadTarget): Promise<void> {
  const entry = await lastEntry(target);
  const query = CompiledQuery.raw('SELECT name, seq FROM sqlite_sequence') as CompiledQuery<Identity>;
  const lastIds = new Map(metadata.all({ compile: () => query }).map(({ name, seq }) => [name, seq]));
  const isNewer = ({ name, seq }: Identity) => COUNTING_TABLES.includes(name) && seq > (lastIds.get(name) ?? 0);
  if (entry === undefined || !entry.identities.some(isNewer)) return;
  throw new StrataError(
    'conflict',
    `this data directory is an older copy, because the object store ${target.store.description} has newer metadata ` +
      `(from ${new Date(entry.atMs).toISOString()}): run "strata recover" with an empty data directory, ` +
      'or discard the newer metadata permanently with --accept-older-metadata',
  );
}

/** For metadata without keys, which has never been uploaded. Throws `conflict` if the store has uploaded metadata. */
export async function rejectMetadataFromBeforeUploads(store: ObjectStore): Promise<void> {
  const last = (await listEntries(store)).at(-1);
  if (last === undefined || last.ownerEpoch !== store.ownerEpoch) return;
  const { modifiedMs } = (await store.list(entryName(last))).objects[0]!;
  throw new StrataError(
    'conflict',
    `this data directory is an older copy, from before its platform uploaded metadata to ${store.description} ` +
      `(last at ${new Date(modifiedMs).toISOString()}): run "strata recover" with an empty data directory; ` +
      'if an earlier release has used this directory since then, start with --accept-older-metadata instead, ' +
      'which discards the uploaded metadata and replaces the recovery key',
  );
}

/** Ignores a successor's entry, which this platform cannot delete, and a corrupt one, which the start replaces. */
async function lastEntry({ store, metadataKey }: UploadTarget): Promise<LogEntry | undefined> {
  const last = (await listEntries(store)).at(-1);
  if (last === undefined || last.ownerEpoch !== store.ownerEpoch) return undefined;
  try {
    return decodeEntry(metadataKey, entryName(last), await store.get(entryName(last)));
  } catch (error) {
    if (error instanceof ObjectStoreError && error.kind === 'transient') throw error;
    return undefined;
  }
}
