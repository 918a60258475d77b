/**
 * Turns the result of `pg_upgrade --link` into the first state of a child timeline. That state is a difference from
 * the ancestor:
 *
 * - A relation file that pg_upgrade linked from the old directory is inherited. It is not read, and may be sparse.
 * - Everything else in the new directory is stored: catalogs, sequences, SLRUs, filenode maps and the control file.
 * - A key of the ancestor that the new directory lacks gets a tombstone. Blocks need none, because a fork's size key
 *   decides which of them exist.
 * - Unlogged relations keep the data that the ancestor's last shutdown has stored, if the request lists them.
 */

import { statSync } from 'node:fs';
import { join } from 'node:path';
import { encodeFile } from '../../api/files/decoding-files.ts';
import { encodeSavedUnlogged, nameOf, type SavedFork } from '../../api/files/saved-unlogged.ts';
import type { ImportUpgradeRequest } from '../../api/pageserver.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { decodingKeyOf } from '../ingest/decoding-files.ts';
import { compareKeys, type Key, KEY_KIND, prefixRange } from '../key.ts';
import type { ImportTarget } from '../store/import-target.ts';
import { Indexed } from '../timeline/indexed-timeline.ts';
import type { Timeline } from '../timeline/timeline.ts';
import type { ClockState } from '../timeline/wal-index.ts';
import { clockAt } from '../timeline/wal-search.ts';
import { ImportError } from './import-check.ts';
import { importDataDirectory, type ImportSink } from './import.ts';

export interface UpgradeDirectories {
  /** The data directory from before the upgrade. Its relation files had modification time 0 before pg_upgrade ran. */
  readonly oldDirectory: string;
  readonly newDirectory: string;
}

export interface ReplacedState {
  /** The ancestor timeline's keys that a major upgrade replaces, in ascending order. */
  readonly keys: readonly Key[];
  readonly clock: ClockState;
}

const INHERITED_KINDS: readonly number[] = [KEY_KIND.relationBlock, KEY_KIND.walIndex];

export function replacedState(ancestor: Timeline, lsn: Lsn): ReplacedState {
  const keys = Object.values(KEY_KIND)
    .filter((kind) => !INHERITED_KINDS.includes(kind))
    .flatMap((kind) => ancestor.keys(prefixRange(kind), lsn));
  return { keys: keys.sort(compareKeys), clock: clockAt(new Indexed(ancestor), lsn) };
}

export async function importUpgrade(
  request: UpgradeDirectories & Pick<ImportUpgradeRequest, 'timelineId' | 'unlogged'>,
  { keys, clock }: ReplacedState,
  target: ImportTarget,
  signal: AbortSignal,
): Promise<void> {
  let next = 0;
  const sink: ImportSink = {
    put(key, image) {
      for (; next < keys.length && compareKeys(keys[next]!, key) <= 0; next++) {
        if (compareKeys(keys[next]!, key) < 0) target.remove(keys[next]!);
      }
      target.put(key, image);
    },
    drain: () => target.drain(),
  };
  const { timelineId, unlogged } = request;
  const hasFile = (path: string): boolean => isLinked(request, path);
  const stored = new Set(unlogged?.forks.map((each) => `${nameOf(each)}/${each.fork}`));
  const forks: SavedFork[] = [];
  // pg_upgrade writes sequences anew. A linked file that the ancestor has not stored is a copy of an old init fork.
  const keepsUnlogged = (fork: SavedFork, path: string): boolean => {
    const isKept = unlogged !== undefined && (stored.has(`${nameOf(fork)}/${fork.fork}`) || !hasFile(path));
    if (isKept) forks.push(fork);
    return isKept;
  };
  const ancestor = { clock, hasFile, keepsUnlogged };
  const { lsn } = await importDataDirectory(request.newDirectory, sink, { ancestor, signal });
  if (unlogged !== undefined) {
    const file = encodeSavedUnlogged(timelineId, lsn, { ...unlogged, forks });
    sink.put(decodingKeyOf(file.path, 0), encodeFile(file));
  }
  for (const key of keys.slice(next)) target.remove(key);
}

/**
 * A major upgrade can inherit a relation file from the ancestor timeline only if pg_upgrade preserved both its name and
 * its contents, so both are checked.
 */
function isLinked({ oldDirectory, newDirectory }: UpgradeDirectories, path: string): boolean {
  const file = statSync(join(newDirectory, path), { bigint: true });
  if (file.nlink === 1n) return false;
  const old = statSync(join(oldDirectory, path), { bigint: true, throwIfNoEntry: false });
  if (old?.ino === file.ino && file.mtimeNs === 0n) return true;
  throw new ImportError(`pg_upgrade renamed or changed the relation file ${path}, so its pages cannot be inherited`);
}
