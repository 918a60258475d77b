/** Searches for single commits, from which the control plane assembles the history of a row. */
import type { Commit, CommitSearch, Removal, RemovalSearch } from '../../../api/history/commits.ts';
import type { Lsn } from '../../../postgres/lsn.ts';
import type { DatabaseTest } from './catalog-history.ts';
import { PG_DATABASE } from './catalog-rows.ts';
import { lastCommit } from './commit-window.ts';
import type { HistoryScan } from './history-scan.ts';
import { addTablesNamed, schemaChangesOf } from './schema-changes.ts';
import { readSourceEntries } from './source-entries.ts';
import { keyTest } from './stored-values.ts';
import { searchTuples } from './tuple-changes.ts';
import { readWindows } from './windows.ts';

const FIRST_SOURCE_WINDOW = 16;
const FIRST_REMOVAL_WINDOW = 4096;
const REMOVING_ACTIONS = ['drop', 'truncate', 'rewrite', 'rename', 'detach'];

const IF_WRITTEN: DatabaseTest = (_names, isWritten) => isWritten;

export async function findCommit(scan: HistoryScan, search: CommitSearch): Promise<Commit | undefined> {
  if (search.source === 'require') return findEntry(scan, search);
  const commit = await lastCommit(scan, search, search.xid);
  if (commit === undefined || search.source === undefined) return commit;
  const range = { fromLsn: commit.lsn - 1, toLsn: commit.lsn };
  for await (const { window, databases } of readWindows(scan, range, 1, IF_WRITTEN)) {
    for (const catalogs of databases) {
      const source = (await readSourceEntries(scan, window, catalogs)).of(0);
      if (source !== undefined) return { ...commit, source };
    }
  }
  return commit;
}

export async function findRemoval(scan: HistoryScan, search: RemovalSearch): Promise<Removal | undefined> {
  const tests = new Map(search.files.map(({ relfilenode, columns }) => [relfilenode, keyTest(columns)]));
  const isWanted: DatabaseTest = (names) => names.includes(search.database);
  const hasKey = (file: number, tuple: Buffer): boolean => tests.get(file)!(tuple);
  /** For the files whose key may have had no index, the LSN up to which a HOT update could change it. */
  const unindexed = new Map<number, Lsn>();
  for await (const { window, shared, databases } of readWindows(scan, search, FIRST_REMOVAL_WINDOW, isWanted)) {
    let last = -1;
    for (const { relfilenode, indexXid } of search.files) {
      const lsn = indexXid === undefined ? search.toLsn : window.lsns[window.commitOf(indexXid)];
      if (lsn !== undefined) unindexed.set(relfilenode, lsn);
    }
    for (const { commit, before } of [...shared.changes.values()].flat()) {
      const isGone =
        before?.name === search.database && shared.existingAt(PG_DATABASE, before.id, commit)?.name !== before.name;
      if (isGone) last = Math.max(last, commit);
    }
    for (const catalogs of databases) {
      const oids = new Set<number>();
      addTablesNamed(catalogs, search.table, oids);
      for (const commit of catalogs.changes.keys()) {
        for (const { action, kind, relation } of await scan.read(() => schemaChangesOf(catalogs, commit))) {
          const removes = oids.has(relation) && kind.endsWith('table') && REMOVING_ACTIONS.includes(action);
          if (removes) last = Math.max(last, commit);
        }
      }
      // A search for HOT updates replays every page, so it covers only the time before the last index was created.
      const { fromLsn, toLsn } = window.writes;
      const indexedLsn = Math.min(
        toLsn,
        unindexed.values().reduce((a, b) => Math.max(a, b), fromLsn),
      );
      for (const [range, withTuples] of [
        [{ fromLsn: indexedLsn, toLsn }, ['delete', 'replace']],
        [{ fromLsn, toLsn: indexedLsn }, ['delete', 'replace', 'replace-hot']],
      ] as const) {
        if (range.fromLsn === range.toLsn) continue;
        await searchTuples(scan, window, {
          ...{ database: catalogs.database, files: new Set(tests.keys()), hasKey, range, withTuples },
          visit: (change, commit, file, lsn, tuple) => {
            if (change === 'replace-hot' && lsn > (unindexed.get(file) ?? 0)) return;
            if (commit > last && hasKey(file, tuple!)) last = commit;
          },
        });
      }
    }
    const [incomplete = -1] = search.withIncomplete === true ? await window.incomplete() : [];
    if (incomplete > last) return { ...(await window.describe(incomplete)), isIncomplete: true };
    if (last >= 0) return window.describe(last);
  }
  return undefined;
}

/** Returns the last commit that is known to have applied changes of a followed source. */
async function findEntry(scan: HistoryScan, search: CommitSearch): Promise<Commit | undefined> {
  for await (const { window, databases } of readWindows(scan, search, FIRST_SOURCE_WINDOW, IF_WRITTEN)) {
    for (const catalogs of databases) {
      const { known } = await readSourceEntries(scan, window, catalogs);
      const last = [...known.keys()].reduce((a, b) => Math.max(a, b), -1);
      if (last >= 0) return { ...(await window.describe(last)), source: known.get(last) };
    }
  }
  return undefined;
}
