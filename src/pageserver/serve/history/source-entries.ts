/** Reads what the commits of a logically followed branch have applied, from the versions of its row `position`. */
import { FOLLOW_SCHEMA, type SourceEntry, sourceEntryOf } from '../../../api/follow/state-table.ts';
import type { Lsn } from '../../../postgres/lsn.ts';
import type { CatalogHistory } from './catalog-history.ts';
import { PG_CLASS, PG_NAMESPACE } from './catalog-rows.ts';
import type { CommitWindow } from './commit-window.ts';
import type { HistoryScan, ScanRange } from './history-scan.ts';
import { storedValues } from './stored-values.ts';
import { searchTuples } from './tuple-changes.ts';

export interface SourceEntries {
  /** By the number of the commit. It has only the commits that are known to have applied something. */
  readonly known: ReadonlyMap<number, SourceEntry>;
  /** For a commit that has changed rows or objects of this database. Undefined unless it was followed then. */
  of(commit: number): SourceEntry | undefined;
}

const TEXT = { length: -1, alignment: 4 };

export async function readSourceEntries(
  scan: HistoryScan,
  window: CommitWindow,
  catalogs: CatalogHistory,
  range?: ScanRange,
): Promise<SourceEntries> {
  const isState = (oid: number): boolean => {
    const { kind, name, schema } = catalogs.lastRow(PG_CLASS, oid)!;
    return kind === 'table' && name === 'state' && catalogs.lastRow(PG_NAMESPACE, schema)?.name === FOLLOW_SCHEMA;
  };
  const owners = [...catalogs.owners].filter(([, oid]) => isState(oid));
  const positions = new Map<number, { before?: [Lsn, string]; after?: [Lsn, string] }>();
  await searchTuples(scan, window, {
    ...{ database: catalogs.database, files: new Set(owners.map(([file]) => file)), range },
    withTuples: ['update', 'replace', 'replace-hot'],
    visit: (change, commit, _file, lsn, tuple) => {
      const [key, value] = storedValues(tuple!, [TEXT, TEXT]);
      if (key?.toString() !== 'position' || value === undefined) return;
      const position = positions.get(commit) ?? {};
      positions.set(commit, position);
      if (change === 'update' && lsn > (position.after?.[0] ?? 0)) position.after = [lsn, value.toString()];
      if (change !== 'update' && lsn < (position.before?.[0] ?? Infinity)) position.before = [lsn, value.toString()];
    },
  });
  const known = new Map<number, SourceEntry>();
  for (const [commit, { before, after }] of positions) {
    const entry = after && readEntry(before?.[1], after[1]);
    if (entry !== undefined) known.set(commit, entry);
  }
  const isFollowed = (commit: number): boolean => owners.some(([, oid]) => catalogs.existingAt(PG_CLASS, oid, commit));
  return { known, of: (commit) => known.get(commit) ?? (isFollowed(commit) ? {} : undefined) };
}

/** A user can create a table of the same name, with any contents. */
function readEntry(before: string | undefined, after: string): SourceEntry | undefined {
  try {
    return sourceEntryOf(before, after);
  } catch {
    return undefined;
  }
}
