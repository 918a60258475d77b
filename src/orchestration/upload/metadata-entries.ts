/** Reads the entries of the uploaded metadata (metadata-log.ts) from the object store. */
import { readEitherCopy } from '../../object-store/encryption/copies.ts';
import { isObjectError, type ObjectStore } from '../../object-store/object-store.ts';
import type { Software } from './host-state.ts';
import { decodeEntry, type EntryId, entryName, listEntries, type LogEntry } from './metadata-log.ts';

const ENTRIES_AT_A_TIME = 32;

export class LostEntry extends Error {
  readonly objectName: string;

  constructor(objectName: string, state: 'missing' | 'corrupt') {
    super(`${objectName} is ${state}`);
    this.objectName = objectName;
  }
}

/** Finds the end of the newest complete log. */
export async function findLastEntry(store: ObjectStore, key: string, ids: readonly EntryId[]) {
  const ends = new Map(ids.map((id) => [`${id.ownerEpoch} ${id.logNumber}`, id]));
  for (const id of [...ends.values()].reverse()) {
    const entry = await readEntry(store, key, id);
    if (entry.firstSequence !== undefined) return { id, entry };
  }
  return undefined;
}

async function readEntry(store: ObjectStore, key: string, id: EntryId): Promise<LogEntry> {
  const name = entryName(id);
  try {
    return await readEitherCopy(store, name, (bytes) => decodeEntry(key, name, bytes));
  } catch (error) {
    if (isObjectError(error, 'not-found')) throw new LostEntry(name, 'missing');
    throw isObjectError(error, 'damaged') ? new LostEntry(name, 'corrupt') : error;
  }
}

/** Reads, in order and in batches, the entries from which the state at the given entry is built. */
export async function* readSinceScan(store: ObjectStore, key: string, { id, entry }: { id: EntryId; entry: LogEntry }) {
  for (let first = entry.firstSequence!; first <= id.sequence; first += ENTRIES_AT_A_TIME) {
    const length = Math.min(ENTRIES_AT_A_TIME, id.sequence + 1 - first);
    yield Promise.all(Array.from({ length }, (_, index) => readEntry(store, key, { ...id, sequence: first + index })));
  }
}

/** Returns the software of the platform that uploaded last, or undefined if the store has no metadata. */
export async function downloadSoftware(store: ObjectStore, key: string): Promise<Software | undefined> {
  const last = await findLastEntry(store, key, await listEntries(store));
  if (last === undefined) return undefined;
  let software: Software | undefined;
  for await (const batch of readSinceScan(store, key, last)) {
    for (const { host } of batch) software = host?.software ?? software;
  }
  return software;
}
