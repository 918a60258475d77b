/**
 * Lists commits with the tables and objects that they have changed. For each commit window, a first pass counts the
 * rows of each commit in the requested tables, in constant memory per commit. A second pass reads only the writes of
 * the selected commits, in all tables.
 */
import {
  COMMIT_ITEMS_MAX,
  type Commit,
  type CommitList,
  type CommitListRequest,
  type FilteredRange,
  type SummarizedCommit,
  type TableCounts,
  type WriteCount,
  type WriteCountRequest,
} from '../../../api/history/commits.ts';
import { joinRanges, type Range } from '../../../base/ranges.ts';
import type { CatalogHistory, DatabaseTest } from './catalog-history.ts';
import { PG_DATABASE } from './catalog-rows.ts';
import { type CommitWindow, countBelow } from './commit-window.ts';
import type { HistoryScan, ScanRange } from './history-scan.ts';
import { addTablesNamed, type ObjectSummary, rootOf, schemaChangesOf, tableFiles } from './schema-changes.ts';
import { readSourceEntries } from './source-entries.ts';
import { searchTuples, type TupleChange } from './tuple-changes.ts';
import { estimateRows } from './visible-tuples.ts';
import { type CatalogWindow, readWindows, WINDOW_COMMITS_MAX } from './windows.ts';

/** A database in one window. `oids` has the requested tables, if the request names any. */
interface Database {
  readonly catalogs: CatalogHistory;
  readonly oids: ReadonlySet<number> | undefined;
  /** For the shared catalogs, selects the changes of the requested database. */
  readonly isShown?: (change: ObjectSummary) => boolean;
}

interface Search {
  readonly scan: HistoryScan;
  readonly window: CommitWindow;
  /** The catalog of databases. */
  readonly shared: CatalogHistory;
  readonly databases: readonly Database[];
}

type Count = (commit: number, oid: number, field: Counted, count: number) => void;
type Counted = 'inserted' | 'updated' | 'deleted';

const COUNTED: Readonly<Partial<Record<TupleChange, Counted>>> = {
  ...{ insert: 'inserted', retract: 'inserted', update: 'updated', delete: 'deleted' },
} as const;
/** The first window has room for this many commits that are not listed, such as those of ANALYZE. */
const SPARE_COMMITS = 16;
/** A window of up to this many commits needs no first pass. */
const SUMMARIZED_MAX = 1100;

export async function listCommits(scan: HistoryScan, request: CommitListRequest): Promise<CommitList> {
  const { database, table, order, limit, rowsMin } = request;
  let commits: SummarizedCommit[] = [];
  const incomplete: Commit[] = [];
  let isUnknown: boolean | undefined;
  const firstCount = order === 'largest' ? WINDOW_COMMITS_MAX : limit + SPARE_COMMITS;
  for await (const search of searches(scan, request, firstCount)) {
    const isKnown =
      (table ?? database) === undefined ||
      search.databases.some(({ catalogs, oids }) => catalogs !== search.shared && oids?.size !== 0);
    isUnknown = (isUnknown ?? true) && !isKnown;
    const isSmall = search.window.lsns.length <= SUMMARIZED_MAX && table === undefined;
    const missingCount = limit - (order === 'newest' ? commits.length : 0);
    // Once the list is full, only a larger commit can enter it.
    const wanted = { ...request, limit: missingCount, rowsMin: (commits[limit - 1]?.rowCount ?? rowsMin - 1) + 1 };
    const found = await summarize(search, isSmall ? undefined : await select(search, wanted));
    commits = [...commits, ...found.filter(({ rowCount }) => rowCount >= rowsMin)]
      .sort((a, b) => (order === 'largest' ? b.rowCount - a.rowCount : 0) || b.lsn - a.lsn)
      .slice(0, limit);
    const last = order === 'newest' ? commits[limit - 1] : undefined;
    for (const commit of await search.window.incomplete()) {
      if (search.window.lsns[commit]! >= (last?.lsn ?? 0)) incomplete.push(await search.window.describe(commit));
    }
    if (last !== undefined) break;
  }
  return { commits, incomplete, isUnknown: isUnknown ?? false };
}

/** Needs only the first pass. A commit that has applied changes of a followed source counts at the source's time. */
export async function countWrites(scan: HistoryScan, request: WriteCountRequest): Promise<WriteCount[]> {
  const { startUs, stepUs, count } = request;
  const intervals = Array.from({ length: count }, () => ({ commitCount: 0, rowCount: 0 }));
  for await (const search of searches(scan, request, WINDOW_COMMITS_MAX)) {
    const { window, databases } = search;
    const { sizes, isListed } = await measure(search);
    const sourceTimesUs = new Map<number, number>();
    for (const { catalogs } of databases) {
      for (const [commit, { lastAtMs }] of (await readSourceEntries(scan, window, catalogs)).known) {
        if (lastAtMs !== undefined) sourceTimesUs.set(commit, lastAtMs * 1000);
      }
    }
    for (const [commit, size] of sizes.entries()) {
      if (!isListed(commit)) continue;
      const at = Math.floor(((sourceTimesUs.get(commit) ?? window.timeUsOf(commit)) - startUs) / stepUs);
      const interval = intervals[Math.max(0, Math.min(at, count - 1))]!;
      interval.commitCount++;
      interval.rowCount += size;
    }
  }
  return intervals;
}

async function* searches(scan: HistoryScan, range: FilteredRange, firstCount: number): AsyncGenerator<Search> {
  const { database, table, toLsn, headLsn = toLsn } = range;
  // A renamed table or database is also found in the earlier windows.
  const oidsByDatabase = new Map<number, Set<number>>();
  const databaseNames = new Set([database]);
  const isWanted: DatabaseTest = (names, isWritten) => {
    if (database === undefined) return isWritten || table !== undefined;
    if (!names.some((name) => databaseNames.has(name))) return false;
    for (const name of names) databaseNames.add(name);
    return true;
  };
  const searchOf = ({ window, shared, databases: all }: CatalogWindow): Search => {
    const databases = all.map((catalogs): Database => {
      if (table === undefined) return { catalogs, oids: undefined };
      const oids = oidsByDatabase.get(catalogs.database.db) ?? new Set();
      addTablesNamed(catalogs, table, oids);
      oidsByDatabase.set(catalogs.database.db, oids);
      return { catalogs, oids };
    });
    const isShown = (change: ObjectSummary): boolean =>
      database === undefined || all.some((each) => each.database.db === change.database);
    if (table === undefined) databases.push({ catalogs: shared, oids: undefined, isShown });
    return { scan, window, shared, databases };
  };
  if (table !== undefined) {
    const newest = await readWindows(scan, { fromLsn: toLsn, toLsn: headLsn }, 1, isWanted).next();
    if (newest.done !== true) searchOf(newest.value);
  }
  for await (const window of readWindows(scan, range, firstCount, isWanted)) yield searchOf(window);
}

/** The first pass. Counts the rows of each commit in the requested tables. */
async function measure(search: Search) {
  const sizes = new Float64Array(search.window.lsns.length);
  const hasSchemaChanges = new Uint8Array(sizes.length);
  for (const { catalogs, oids, isShown } of search.databases) {
    const isWanted = isShown ?? (({ relation }: ObjectSummary) => oids?.has(relation) !== false);
    const changes = await readSchemaChanges(search.scan, catalogs, isWanted);
    for (const commit of changes.keys()) hasSchemaChanges[commit] = 1;
    await countRows(search, catalogs, tableFiles(catalogs, oids), changes, undefined, (commit, _oid, _field, count) => {
      sizes[commit]! += count;
    });
  }
  return { sizes, isListed: (commit: number): boolean => sizes[commit]! > 0 || hasSchemaChanges[commit] === 1 };
}

/** Returns the numbers of the `limit` newest or largest commits that match. */
async function select(search: Search, { order, rowsMin, limit }: CommitListRequest): Promise<Set<number>> {
  const { sizes, isListed } = await measure(search);
  const selected: number[] = [];
  const isLargest = order === 'largest';
  for (let commit = sizes.length - 1; commit >= 0 && (isLargest || selected.length < limit); commit--) {
    const size = sizes[commit]!;
    if (size < rowsMin || !isListed(commit)) continue;
    if (selected.length === limit && size <= sizes[selected[limit - 1]!]!) continue;
    let at = selected.length;
    while (isLargest && at > 0 && sizes[selected[at - 1]!]! < size) at--;
    selected.splice(at, 0, commit);
    if (selected.length > limit) selected.pop();
  }
  return new Set(selected);
}

/** The second pass. Without `selected`, it covers all commits of the window. */
async function summarize(search: Search, selected: ReadonlySet<number> | undefined): Promise<SummarizedCommit[]> {
  if (selected?.size === 0) return [];
  const { scan, window, shared, databases } = search;
  const range = selected && (await writesOf(window, selected));
  const isSelected = (commit: number): boolean => selected?.has(commit) !== false;
  const summaries = new Map<number, SummarizedCommit>();
  for (const { catalogs, oids, isShown = () => true } of databases) {
    const changes = await readSchemaChanges(scan, catalogs, isShown, isSelected);
    const counts = new Map<number, Map<number, Record<Counted, number>>>();
    await countRows(search, catalogs, tableFiles(catalogs), changes, range, (commit, oid, field, count) => {
      if (!isSelected(commit)) return;
      const tables = counts.get(commit) ?? counts.set(commit, new Map()).get(commit)!;
      (tables.get(oid) ?? tables.set(oid, { inserted: 0, updated: 0, deleted: 0 }).get(oid)!)[field] += count;
    });
    const sources = await readSourceEntries(scan, window, catalogs, range);
    for (const commit of new Set([...counts.keys(), ...changes.keys()])) {
      const counted = [...(counts.get(commit) ?? [])].filter(([, each]) => sizeOf(each) > 0);
      const [tables, objects] = [byRoot(catalogs, commit, counted), changes.get(commit) ?? []];
      if (tables.length + objects.length === 0 || summaries.has(commit)) continue;
      summaries.set(commit, {
        ...(await window.describe(commit)),
        source: sources.of(commit),
        xid: window.xids[commit]!,
        database: shared.rowAt(PG_DATABASE, objects[0]?.database ?? catalogs.database.db, commit)?.name ?? '',
        rowCount: counted.reduce((sum, [oid, each]) => sum + (oids?.has(oid) === false ? 0 : sizeOf(each)), 0),
        tables: tables.slice(0, COMMIT_ITEMS_MAX),
        schemaChanges: objects
          .slice(0, COMMIT_ITEMS_MAX)
          .map(({ action, kind, name, formerName }) => ({ action, kind, name, formerName })),
        omittedCount: Math.max(0, tables.length - COMMIT_ITEMS_MAX) + Math.max(0, objects.length - COMMIT_ITEMS_MAX),
      });
    }
  }
  return [...summaries.values()];
}

async function readSchemaChanges(
  scan: HistoryScan,
  catalogs: CatalogHistory,
  isWanted: (change: ObjectSummary) => boolean,
  isSelected = (_commit: number) => true,
): Promise<Map<number, ObjectSummary[]>> {
  const found = new Map<number, ObjectSummary[]>();
  for (const commit of [...catalogs.changes.keys()].filter(isSelected)) {
    const changes = await scan.read(() => schemaChangesOf(catalogs, commit).filter(isWanted));
    if (changes.length > 0) found.set(commit, changes);
  }
  return found;
}

/** Counts the written rows of `files`, and the rows that `changes` have removed with their table. */
async function countRows(
  { scan, window }: Search,
  catalogs: CatalogHistory,
  files: ReadonlySet<number>,
  changes: ReadonlyMap<number, readonly ObjectSummary[]>,
  range: ScanRange | undefined,
  count: Count,
): Promise<void> {
  const { database, owners, rewrittenFiles } = catalogs;
  const rewritten = new Set<string>();
  for (const [commit, objects] of changes) {
    for (const { action, relation, lostFile: rel } of objects) {
      if (action === 'rewrite') rewritten.add(`${commit} ${relation}`);
      if (rel === undefined) continue;
      count(commit, relation, 'deleted', await estimateRows(scan, { ...database, rel }, window.lsns[commit]! - 1));
    }
  }
  await searchTuples(scan, window, {
    ...{ database, files, range },
    visit: (change, commit, file, lsn) => {
      const field = COUNTED[change];
      const oid = owners.get(file)!;
      // ALTER TABLE rewrites a table by inserting its rows into the new file.
      const isCopied = field === 'inserted' && lsn < (rewrittenFiles.get(file) ?? 0);
      if (field === undefined || (isCopied && rewritten.has(`${commit} ${oid}`))) return;
      count(commit, oid, field, change === 'retract' ? -1 : 1);
    },
  });
}

async function writesOf(window: CommitWindow, commits: ReadonlySet<number>): Promise<ScanRange> {
  const ranges: Range[] = [];
  for (const commit of commits) {
    ranges.push([Math.max(window.writes.fromLsn, await window.startOf(commit)), window.lsns[commit]!]);
  }
  const bounds = joinRanges(ranges).flat();
  return { fromLsn: bounds[0]!, toLsn: bounds.at(-1)!, includes: (lsn) => countBelow(bounds, lsn) % 2 === 1 };
}

function byRoot(
  catalogs: CatalogHistory,
  commit: number,
  counted: readonly (readonly [oid: number, counts: Record<Counted, number>])[],
): TableCounts[] {
  const tables = new Map<string, TableCounts>();
  for (const [oid, counts] of counted) {
    const root = rootOf(catalogs, oid, commit);
    const table = tables.get(JSON.stringify(root)) ?? { ...root, inserted: 0, updated: 0, deleted: 0 };
    for (const field of ['inserted', 'updated', 'deleted'] as const) table[field] += counts[field];
    tables.set(JSON.stringify(root), table);
  }
  return [...tables.values()].sort((a, b) => sizeOf(b) - sizeOf(a));
}

function sizeOf({ inserted, updated, deleted }: Record<Counted, number>): number {
  return inserted + updated + deleted;
}
