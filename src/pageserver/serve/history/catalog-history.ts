/**
 * The catalogs of one database during a commit window: which table a file belongs to, what it was called at each
 * commit, and which objects each commit has changed. It combines the catalogs at the end of the window with the tuples
 * that the window's commits have written and removed, so it also knows the tables that existed only in between.
 */
import { decodeFilenodeMap } from '../../../postgres/catalog/catalog-files.ts';
import { textDecoderOf } from './encodings.ts';
import type { Lsn } from '../../../postgres/lsn.ts';
import { FIRST_NORMAL_OID, GLOBAL_TABLESPACE, type RelationKey } from '../../../postgres/relation.ts';
import { databaseKey, formatKey, KEY_KIND, type Key, prefixRange } from '../../key.ts';
import { IMAGE_HEADER_BYTES, VALUE_KIND } from '../../value.ts';
import {
  type CatalogRow,
  DATABASE_CATALOGS,
  decodeCatalogRow,
  PG_CLASS,
  PG_DATABASE,
  PG_INHERITS,
  PG_NAMESPACE,
  SHARED_CATALOGS,
} from './catalog-rows.ts';
import { type CommitWindow, countBelow } from './commit-window.ts';
import type { HistoryScan } from './history-scan.ts';
import { ALL_CHANGES, searchTuples } from './tuple-changes.ts';
import { dataOf, readTuples } from './visible-tuples.ts';

/** The net effect of one commit on one object. A row is absent if the object does not exist at that time. */
export interface ObjectChange {
  readonly catalog: number;
  readonly commit: number;
  readonly before: CatalogRow | undefined;
  readonly after: CatalogRow | undefined;
  /** The files that the commit has given a relation, including those that it has replaced again. */
  readonly newFiles: readonly number[];
}

interface RowEvent {
  readonly commit: number;
  readonly lsn: Lsn;
  readonly isAdded: boolean;
  readonly row: CatalogRow;
}

/** The rows of one catalog, by their ID. */
interface Versions {
  /** At the end of the window. It is read only for the catalogs that names and files come from. */
  readonly last: Map<number, CatalogRow>;
  /** In the order of commits. */
  readonly changes: Map<number, ObjectChange[]>;
  /** The commits of those changes, for a binary search. */
  readonly commits: Map<number, number[]>;
}

/** Selects a database by the names that it has had in a window, and by whether the window has written to it. */
export type DatabaseTest = (names: readonly string[], isWritten: boolean) => boolean;

export interface Catalogs {
  /** The catalog of databases. */
  readonly shared: CatalogHistory;
  readonly databases: readonly CatalogHistory[];
}

const READ_WHOLE = [PG_CLASS, PG_NAMESPACE, PG_INHERITS, PG_DATABASE];
/** The approximate memory of one written or removed catalog row. */
const EVENT_BYTES = 512;

export class CatalogHistory {
  readonly database: Omit<RelationKey, 'rel'>;
  /** By the number of the commit. */
  readonly changes = new Map<number, ObjectChange[]>();
  /** The OID of the relation that has each file. */
  readonly owners = new Map<number, number>();
  /** The files that a rewrite has filled, as a part of another relation, each with the end of that rewrite. */
  readonly rewrittenFiles = new Map<number, Lsn>();
  readonly #scan: HistoryScan;
  readonly #window: CommitWindow;
  /** The number of the database's encoding. It is 0 for the shared catalogs. */
  readonly encoding: number;
  readonly #decodeName: (bytes: Buffer) => string;
  readonly #versions = new Map<number, Versions>();
  /** The last LSN of the window at which the database exists. */
  #lastLsn: Lsn;
  /** The versions of pg_filenode.map, the last one first. */
  readonly #maps: ReadonlyMap<number, number>[] = [];

  /** Reads the shared catalog of databases, and the catalogs of those databases that `isWanted` accepts. */
  static async read(scan: HistoryScan, window: CommitWindow, isWanted: DatabaseTest): Promise<Catalogs> {
    const { writes } = window;
    const shared = new CatalogHistory(scan, window, databaseKey(GLOBAL_TABLESPACE, 0));
    await shared.#read(SHARED_CATALOGS);
    const existing = await scan.read(() => scan.at(writes.toLsn).keys(prefixRange(KEY_KIND.database), writes.toLsn));
    const keys = new Map(existing.map((key) => [formatKey(key), key]));
    for await (const key of scan.keys(prefixRange(KEY_KIND.database), writes)) keys.set(formatKey(key), key);
    const databases: CatalogHistory[] = [];
    for (const key of keys.values()) {
      const names = shared.versionsOf(PG_DATABASE, key.db).map(({ name }) => name);
      if (names.length === 0) continue;
      const { done } = await scan.keys(prefixRange(KEY_KIND.relationBlock, key.spc, key.db), writes).next();
      if (!isWanted(names, done !== true)) continue;
      const history = new CatalogHistory(scan, window, key, shared.lastRow(PG_DATABASE, key.db)!.encoding);
      await history.#read(DATABASE_CATALOGS);
      databases.push(history);
    }
    return { shared, databases };
  }

  private constructor(scan: HistoryScan, window: CommitWindow, { spc, db }: Key, encoding = 0) {
    this.encoding = encoding;
    this.#decodeName = textDecoderOf(encoding);
    this.#scan = scan;
    this.#window = window;
    this.database = { spc, db };
    this.#lastLsn = window.writes.toLsn;
  }

  /** Returns an object's row just after a commit or, if it does not exist then, its last row. */
  rowAt(catalog: number, id: number, commit: number): CatalogRow | undefined {
    return this.existingAt(catalog, id, commit) ?? this.lastRow(catalog, id);
  }

  /** Returns an object's row just after a commit. -1 stands for the start of the window. */
  existingAt(catalog: number, id: number, commit: number): CatalogRow | undefined {
    const versions = this.#versions.get(catalog);
    const next = versions?.changes.get(id)?.[countBelow(versions.commits.get(id)!, commit + 1)];
    return next === undefined ? versions?.last.get(id) : next.before;
  }

  lastRow(catalog: number, id: number): CatalogRow | undefined {
    const versions = this.#versions.get(catalog);
    return versions?.last.get(id) ?? versions?.changes.get(id)?.at(-1)!.before;
  }

  /** Returns all rows that an object has had. */
  versionsOf(catalog: number, id: number): CatalogRow[] {
    const versions = this.#versions.get(catalog);
    const earlier = versions?.changes.get(id)?.flatMap(({ before }) => before ?? []) ?? [];
    const last = versions?.last.get(id);
    return last === undefined ? earlier : [...earlier, last];
  }

  idsOf(catalog: number): Set<number> {
    const versions = this.#versions.get(catalog);
    return new Set(versions && [...versions.last.keys(), ...versions.changes.keys()]);
  }

  /** pg_class comes first, because it has the files of most other catalogs. */
  async #read(catalogs: readonly number[]): Promise<void> {
    await this.#readMaps();
    if (catalogs.includes(PG_CLASS)) await this.#readCatalogs([PG_CLASS]);
    for (const oid of this.idsOf(PG_CLASS)) {
      for (const { file } of this.versionsOf(PG_CLASS, oid)) if (file !== 0) this.owners.set(file, oid);
    }
    await this.#readCatalogs(catalogs.filter((oid) => oid !== PG_CLASS));
    const rows = [...this.changes.values()].flat().map(({ before, after }) => (after ?? before)!);
    const naming = new Set(rows.flatMap(({ owner, namedBy = [] }) => (owner ? [owner] : namedBy).map(([oid]) => oid)));
    for (const oid of naming) if (catalogs.includes(oid) && !READ_WHOLE.includes(oid)) await this.#readLast(oid);
  }

  /** Returns the files that a catalog has had, the last one first. */
  #filesOf(catalog: number): number[] {
    const mapped = this.#maps.flatMap((map) => map.get(catalog) ?? []);
    if (mapped.length > 0) return mapped;
    return this.versionsOf(PG_CLASS, catalog)
      .map(({ file }) => file)
      .reverse();
  }

  async #readLast(catalog: number): Promise<void> {
    const [[rel], { pgVersion }] = [this.#filesOf(catalog), this.#scan.at(this.#lastLsn)];
    if (rel === undefined) return;
    const decode = (data: Buffer) => decodeCatalogRow(catalog, data, pgVersion, this.#decodeName);
    for (const row of await readTuples(this.#scan, { ...this.database, rel }, this.#lastLsn, decode)) {
      if (row !== undefined) this.#versions.get(catalog)!.last.set(row.id, row);
    }
  }

  async #readMaps(): Promise<void> {
    const [scan, { writes }] = [this.#scan, this.#window];
    const key = databaseKey(this.database.spc, this.database.db);
    const add = (bytes: Buffer | undefined): void => {
      if (bytes !== undefined && bytes.length > 0) this.#maps.push(decodeFilenodeMap(bytes));
    };
    await scan.values(key, writes, (piece) => {
      for (const [i, lsn] of piece.lsns.entries()) {
        const value = piece.valueAt(i);
        if (value[0] === VALUE_KIND.image) add(value.subarray(IMAGE_HEADER_BYTES));
        else if (this.#maps.length === 0) this.#lastLsn = lsn - 1;
      }
    });
    add(await scan.read(() => scan.at(writes.fromLsn).getImage(key, writes.fromLsn)));
  }

  async #readCatalogs(catalogs: readonly number[]): Promise<void> {
    const [scan, version] = [this.#scan, this.#scan.at(this.#lastLsn).pgVersion];
    const catalogOfFile = new Map<number, number>();
    const events = new Map<number, RowEvent[]>();
    for (const catalog of catalogs) {
      for (const file of this.#filesOf(catalog)) catalogOfFile.set(file, catalog);
      this.#versions.set(catalog, { last: new Map(), changes: new Map(), commits: new Map() });
      if (READ_WHOLE.includes(catalog)) await this.#readLast(catalog);
      events.set(catalog, []);
    }
    const relations = this.idsOf(PG_CLASS);
    // A rewritten catalog has a high file number. One search for all files would visit the keys of the tables between.
    for (const files of Map.groupBy(catalogOfFile.keys(), (file) => (file < FIRST_NORMAL_OID ? 0 : file)).values()) {
      await searchTuples(scan, this.#window, {
        ...{ database: this.database, files: new Set(files), withTuples: ALL_CHANGES },
        visit: (change, commit, file, lsn, tuple) => {
          const catalog = catalogOfFile.get(file)!;
          const row = decodeCatalogRow(catalog, dataOf(tuple!), version, this.#decodeName);
          // Keep nothing of temporary tables, which some applications create in every transaction.
          const isOwn =
            row?.relation === 0 ? row.kind !== '' || catalog === PG_CLASS : relations.has(row?.relation ?? 0);
          if (!isOwn) return;
          this.#window.hold(EVENT_BYTES);
          events.get(catalog)!.push({ commit, lsn, isAdded: change === 'insert' || change === 'update', row: row! });
        },
      });
    }
    for (const [catalog, found] of events) await scan.read(() => this.#addChanges(catalog, found));
  }

  #addChanges(catalog: number, events: RowEvent[]): void {
    events.sort((a, b) => a.commit - b.commit || a.lsn - b.lsn || Number(a.isAdded) - Number(b.isAdded));
    const { changes, commits } = this.#versions.get(catalog)!;
    for (const [commit, ofCommit] of Map.groupBy(events, (each) => each.commit)) {
      for (const [id, ofObject] of Map.groupBy(ofCommit, ({ row }) => row.id)) {
        const [first, last] = [ofObject[0]!, ofObject.at(-1)!];
        const [before, after] = [first.isAdded ? undefined : first.row, last.isAdded ? last.row : undefined];
        if (before === undefined && after === undefined) this.rewrittenFiles.set(first.row.file, last.lsn);
        if (before?.checksum === after?.checksum) continue;
        const newFiles = ofObject.flatMap(({ row }) => (row.file === (before?.file ?? row.file) ? [] : row.file));
        const change = { catalog, commit, before, after, newFiles };
        append(changes, id, change);
        append(commits, id, commit);
        append(this.changes, commit, change);
      }
    }
  }
}

function append<T>(lists: Map<number, T[]>, key: number, item: T): void {
  if (lists.get(key)?.push(item) === undefined) lists.set(key, [item]);
}
