/**
 * Summarizes a branch's changes by table, for the command line and the console. It combines the responses of `GET
 * …/changes`, which identify relations by file number, with the names from the branch's catalogs.
 */
import type { CatalogNames, NamedRelation } from '../../postgres/relation-names.ts';
import type { BlockChanges, ForkChange } from '../v2/diffs.ts';

export interface ChangedFiles {
  readonly fromLsn: string;
  readonly toLsn: string;
  readonly files: readonly FileChange[];
  /** The number of changed SLRU pages, such as those that hold transaction statuses. */
  readonly statusPages: number;
  readonly indexBlocksRead: number;
}

/** The changes to one relation file (relfilenode), summed over all its forks. */
export interface FileChange {
  readonly tablespaceOid: number;
  readonly databaseOid: number;
  readonly relfilenode: number;
  mainPages: number;
  mapPages: number;
  /**
   * The main fork's size in pages, before and after. Null means that it does not exist, and undefined that its size is
   * unchanged.
   */
  before: number | null | undefined;
  after: number | null | undefined;
}

/**
 * One line in the report of a branch's changes. It covers a table with its indexes and TOAST data, or a file that
 * belongs to no table.
 */
export interface TableChange {
  readonly database: string;
  readonly name: string;
  readonly isNamed: boolean;
  readonly isCatalog: boolean;
  pages: number;
  heap: number;
  indexes: number;
  toast: number;
  maps: number;
  before: number | null | undefined;
  after: number | null | undefined;
  /**
   * Remarks, such as `dropped`, about the table rather than its indexes or TOAST data. They are for the report of which
   * tables a branch changed.
   */
  readonly notes: Set<string>;
  /**
   * Remarks, such as `dropped`, about the table's indexes and TOAST data. They are for the report of which tables a
   * branch changed.
   */
  readonly partNotes: Set<string>;
}

/** Fetches all result pages of a branch's list of changes. `readPage` gets no cursor for the first page. */
export async function readChangedFiles(
  readPage: (cursor: string | undefined) => Promise<BlockChanges>,
  onProgress: (fileCount: number) => void = () => {},
): Promise<ChangedFiles> {
  const files = new Map<string, FileChange>();
  let indexBlocksRead = 0;
  for (let cursor: string | undefined; ;) {
    const page = await readPage(cursor);
    for (const fork of page.forks) addFork(files, fork);
    indexBlocksRead += page.index_blocks_read;
    cursor = page.pagination?.next;
    onProgress(files.size);
    if (cursor !== undefined) continue;
    const { from_lsn: fromLsn, to_lsn: toLsn, transaction_status_pages: statusPages = 0 } = page;
    return { fromLsn, toLsn, files: [...files.values()], statusPages, indexBlocksRead };
  }
}

/**
 * Returns the changed relation files that the branch has dropped, so that the caller can look up their names in another
 * branch's catalogs. Excludes files that did not exist at the start of the listed changes. In the other branch, the
 * same file numbers might belong to different relations.
 */
export function goneFiles(files: readonly FileChange[], names: CatalogNames<FileChange> | undefined): FileChange[] {
  return files.filter((file) => file.before !== null && names?.find(file) === undefined);
}

/**
 * Returns a lookup of relation names that also covers dropped relations. It searches the branch's own catalogs (`own`)
 * first. For the dropped files in `gone`, it falls back to `others`, the catalogs of another branch or an earlier
 * state.
 */
export function withOldNames(
  own: CatalogNames<FileChange> | undefined,
  others: CatalogNames<FileChange>,
  gone: readonly FileChange[],
): CatalogNames<FileChange> {
  const old = new Set(gone);
  return {
    find: (file) => own?.find(file) ?? (old.has(file) ? others.find(file) : undefined),
    databaseName: (oid) => own?.databaseName(oid) ?? others.databaseName(oid),
    isComplete: own !== undefined,
  };
}

/**
 * Returns a connection string for the branch's past state at `lsn`. The catalogs of that state still have the names of
 * relations that were dropped later.
 */
export function uriAtLsn(uri: string, lsn: string | undefined): string {
  if (lsn === undefined) return uri;
  const option = encodeURIComponent(`neon_lsn:${lsn}`);
  const options = /[?&]options=[^&]*/;
  return options.test(uri)
    ? uri.replace(options, `$&%20${option}`)
    : `${uri}${uri.includes('?') ? '&' : '?'}options=${option}`;
}

/**
 * Returns a connection string for any database of a branch. `uriOf` gets one from the API, which knows only the
 * `listed` databases. A branch can also have changes in the others, such as `postgres`.
 */
export async function uriOfDatabase(
  database: string,
  listed: readonly { readonly name: string }[],
  uriOf: (database: string) => Promise<string>,
): Promise<string> {
  if (listed.some(({ name }) => name === database)) return uriOf(database);
  const url = new URL(await uriOf(listed[0]!.name));
  url.pathname = `/${encodeURIComponent(database)}`;
  return url.href;
}

/** Groups the changed files by table, with the most changed pages first. */
export function tablesOf(files: readonly FileChange[], names: CatalogNames<FileChange> | undefined): TableChange[] {
  const tables = new Map<string, TableChange>();
  for (const file of files) {
    const named = names?.find(file);
    const database = named?.database ?? databaseLabel(file, names);
    const name = named === undefined ? fileLabel(file) : `${named.schema}.${named.table}`;
    const key = `${database}\0${name}`;
    let table = tables.get(key);
    if (table === undefined) {
      table = {
        database,
        name,
        isNamed: named !== undefined,
        isCatalog: named?.isCatalog ?? false,
        pages: 0,
        heap: 0,
        indexes: 0,
        toast: 0,
        maps: 0,
        before: undefined,
        after: undefined,
        notes: new Set(),
        partNotes: new Set(),
      };
      tables.set(key, table);
    }
    addFile(table, file, named);
  }
  return [...tables.values()].sort((a, b) => b.pages - a.pages || a.name.localeCompare(b.name));
}

/**
 * Returns the remarks to show for a changed table, such as `dropped`. Remarks on its indexes and TOAST data are shown
 * only if the table itself has none, because they are created and dropped with the table.
 */
export function notesOf({ notes, partNotes }: TableChange): string[] {
  // Do not report a rewritten table as dropped. A rewrite, such as VACUUM FULL, drops only the table's previous file.
  return [...(notes.size > 0 ? notes : partNotes)].filter((note) => note !== 'dropped' || !notes.has('rewritten'));
}

export function sizeNote({ before, after }: TableChange): string[] {
  if (typeof before !== 'number' || typeof after !== 'number' || before === after) return [];
  return [`${after > before ? 'grown' : 'shrunk'} from ${before} to ${after} pages`];
}

function addFork(files: Map<string, FileChange>, change: ForkChange): void {
  const { tablespace_oid: tablespaceOid, database_oid: databaseOid, relfilenode, fork } = change;
  const name = `${tablespaceOid}/${databaseOid}/${relfilenode}`;
  let file = files.get(name);
  if (file === undefined) {
    file = { tablespaceOid, databaseOid, relfilenode, mainPages: 0, mapPages: 0, before: undefined, after: undefined };
    files.set(name, file);
  }
  if (fork === 'main') {
    file.mainPages += change.changed_blocks;
    file.before = change.blocks_before;
    file.after = change.blocks_after;
  } else {
    file.mapPages += change.changed_blocks;
  }
}

function addFile(table: TableChange, file: FileChange, named: NamedRelation | undefined): void {
  const { mainPages, mapPages, before, after } = file;
  table.pages += mainPages + mapPages;
  table.maps += mapPages;
  const role = named?.role ?? 'heap';
  if (role === 'index') table.indexes += mainPages;
  else if (role === 'toast') table.toast += mainPages;
  else table.heap += mainPages;
  const what = role === 'heap' ? '' : role === 'index' ? `index ${named!.relation} ` : 'TOAST ';
  const notes = role === 'heap' ? table.notes : table.partNotes;
  if (before === null) notes.add(`${what}${named?.isRewritten === true ? 'rewritten' : 'new'}`);
  else if (after === null && named?.wasReplaced !== true) notes.add(`${what}dropped`);
  if (role !== 'heap') return;
  // A rewritten table has an old and a new relation file. Take the table's earlier size from the old file, and its
  // later size from the new file.
  if (before !== undefined && before !== null) table.before = before;
  else if (table.before === undefined) table.before = before;
  if (after !== undefined && after !== null) table.after = after;
  else if (table.after === undefined) table.after = after;
}

function databaseLabel({ databaseOid }: FileChange, names: CatalogNames<FileChange> | undefined): string {
  const known = names?.databaseName(databaseOid);
  if (known !== undefined) return known;
  return databaseOid === 0 ? '' : names?.isComplete === true ? `${databaseOid} (dropped)` : String(databaseOid);
}

function fileLabel({ relfilenode }: FileChange): string {
  return `file ${relfilenode}`;
}
