/**
 * Finds the versions of a row, from newest to oldest. Postgres looks the row up in a past state. If it exists, its xmin
 * leads to the commit that wrote it, even after a vacuum. A later commit that has changed the table's definition comes
 * first, because it may have brought the row. If the row does not exist, storage searches for the last commit that may
 * have removed it. Either way, the next lookup is in the state just before that commit, so no version is missed, and
 * Postgres confirms each one.
 */
import type { Commit, HistoryRange, Removal } from '../../api/history/commits.ts';
import type { KeyedTable, RowLookup, RowResult, StoredRow } from '../../api/history/past-queries.ts';
import { ShownValues } from '../../api/merge/long-values.ts';
import type { RowHistory, RowHistoryQuery, RowVersion } from '../../api/v2/history/commits.ts';
import { StrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import { unquoted } from '../../postgres/catalog/unquoted.ts';
import type { DiffParts } from '../diff/branch-rows.ts';
import type { BranchRow } from '../metadata/metadata.ts';
import { commitAnswer, newestFirst } from './commit-answers.ts';
import { formatCommitId } from './commit-ids.ts';
import { databaseOf, type HistoryPart, rangeOf, replacementNotes, sourceMode, timeOf } from './history-parts.ts';
import { notInHistory } from './list-commits.ts';
import { boundedHistory, stateAt, statesAround } from './resolve-commits.ts';

/** A commit, with the row after and before it. Without a commit, the row is older than the searched history. */
interface Step {
  readonly keeper: BranchRow;
  readonly commit?: Commit;
  readonly row: StoredRow | undefined;
  readonly older?: StoredRow | undefined;
}

const DEFAULT_LIMIT = 10;
/** The most states in which one request looks for a row in vain. Each takes the start of a compute. */
const MISSES_MAX = 50;

export async function readRowHistory(
  parts: DiffParts,
  branch: BranchRow,
  query: RowHistoryQuery,
  signal: AbortSignal,
): Promise<RowHistory> {
  const database = databaseOf(parts, branch, query.db_name);
  const limit = Number(query.limit ?? DEFAULT_LIMIT);
  const valueLength = Number(query.value_length ?? Infinity);
  const search = new RowSearch(parts, { database, table: query.table, key: query.key, valueLength }, signal);
  const lists: Step[][] = [];
  for (const part of await boundedHistory(parts, branch, query)) {
    const isCurrent = part.keeper.id === branch.id;
    if (!isCurrent && part.fromLsn === part.toLsn) continue;
    lists.push((await search.steps(part, limit)).filter(({ commit }) => isCurrent || commit !== undefined));
  }
  const { table, notes } = search;
  if (table === undefined) throw notInHistory(branch, query.db_name, query.table);
  const steps = newestFirst(lists, ({ commit }) => (commit === undefined ? 0 : timeOf(commit))).slice(0, limit);
  const versions = steps.map((step) => versionOf(parts, branch, step));
  notes.push(...replacementNotes(parts, branch, query.since, steps[limit - 1]?.commit));
  const before = versions.length === limit ? versions.at(-1)!.commit?.id : search.resumesBefore;
  return {
    ...{ db_name: database, schema_name: table.schema, name: table.name, key: table.key.map(({ name }) => name) },
    ...{ versions, notes },
    ...(before !== undefined && { pagination: { before } }),
  };
}

class RowSearch {
  /** The table in the newest state that has it. */
  table: KeyedTable | undefined;
  readonly notes: string[] = [];
  /** The ID of the commit at which the search has stopped, if it has used up its lookups. */
  resumesBefore: string | undefined;
  readonly #parts: DiffParts;
  readonly #lookup: RowLookup;
  readonly #signal: AbortSignal;
  readonly #room = new ShownValues();

  constructor(parts: DiffParts, lookup: RowLookup, signal: AbortSignal) {
    this.#parts = parts;
    this.#lookup = lookup;
    this.#signal = signal;
  }

  async steps(part: HistoryPart, limit: number): Promise<Step[]> {
    const { keeper } = part;
    const steps: Step[] = [];
    let [later, newer, missCount] = [this.table, undefined as Required<Omit<Step, 'older'>> | undefined, 0];
    let hasLaterTable = true;
    let existedAtStart: boolean | undefined;
    for (let { toLsn } = part; ; toLsn = statesAround(this.#parts.context.metadata, newer.commit).beforeLsn) {
      let found = await this.#find(part, toLsn, later);
      if (found.kind === 'no-table' && later === undefined && newer === undefined) {
        later = this.table = await this.#tableAfter(part);
        if (later !== undefined) found = await this.#find(part, toLsn, later);
      }
      const id = newer && formatCommitId(newer.commit.timelineId, newer.commit.lsn);
      if (found.kind === 'other-key') {
        if (newer?.row !== undefined) steps.push({ keeper, row: newer.row });
        const when = id === undefined ? 'at the end of this range' : `before commit ${id}`;
        this.notes.push(`the table had another key ${when}, so the search ends there`);
        return steps;
      }
      if (found.kind !== 'no-table') {
        const { table } = found;
        this.table ??= table;
        if (!hasLaterTable) this.notes.push(`commit ${id} has dropped or renamed table ${table.schema}.${table.name}`);
        later = table;
      }
      hasLaterTable = found.kind !== 'no-table';
      const row = found.kind === 'row' ? found.row : undefined;
      if (newer !== undefined && isChange(row, newer.row)) steps.push({ ...newer, older: row });
      else if (newer !== undefined) missCount++;
      if (steps.length === limit) return steps;
      if (missCount === MISSES_MAX) {
        this.notes.push(`the search has stopped at commit ${id}, after ${MISSES_MAX} states without another version`);
        this.resumesBefore = id;
        return steps;
      }
      const range = { ...rangeOf(part), toLsn };
      let last: Removal | undefined = await (row === undefined
        ? this.#lastRemoval(range, later, found, existedAtStart !== false)
        : this.#lastWrite(range, row));
      // A transaction that was open at the start of the history can only have removed a row that existed then.
      if (last?.isIncomplete === true && !(existedAtStart ??= await this.#existsAtStart(part, later))) {
        last = await this.#lastRemoval(range, later, found);
      }
      const commit = await this.#withSource(part, last);
      if (commit === undefined) return row === undefined ? steps : [...steps, { keeper, row }];
      newer = { keeper, commit, row };
    }
  }

  /** Nothing writes to a database that is being dropped, so an earlier state has the same rows. */
  async #find({ keeper, timelineId, fromLsn }: HistoryPart, lsn: Lsn, later?: KeyedTable): Promise<RowResult> {
    const { computeAdmin, metadata, storage } = this.#parts.context;
    const valueLength = Math.min(this.#lookup.valueLength, this.#room.length);
    const lookup = { ...this.#lookup, valueLength, later, keyNames: this.table?.key.map(({ name }) => name) };
    for (let missCount = 0; missCount < MISSES_MAX; missCount++) {
      this.#signal.throwIfAborted();
      const found = await this.#parts.pastBranches.withCompute(keeper.project_id, stateAt(keeper, lsn), (id) =>
        computeAdmin.findRow(id, lookup, this.#signal),
      );
      for (const { value } of found.kind === 'row' ? found.row.cells : []) this.#room.count(value);
      if (!('isBeingDropped' in found) || lsn <= fromLsn) return found;
      const commit = await storage.commits.findCommit({ timelineId, fromLsn, toLsn: lsn - 1 }, this.#signal);
      lsn = commit === undefined ? fromLsn : statesAround(metadata, commit).afterLsn;
    }
    const problem = `database ${lookup.database} was being dropped during this range`;
    throw new StrataError('bad-request', `${problem}: specify an earlier time with --until`);
  }

  /** Finds a table that has got the requested name only after the end of the part. It may have been dropped since. */
  async #tableAfter(part: HistoryPart): Promise<KeyedTable | undefined> {
    const { timelineId, toLsn, headLsn } = part;
    for (let lsn = headLsn; lsn > toLsn;) {
      const found = await this.#find(part, lsn);
      if ('table' in found) return found.table;
      const commit = await this.#lastRemoval({ timelineId, fromLsn: toLsn, toLsn: lsn }, undefined, found);
      lsn = commit === undefined ? 0 : statesAround(this.#parts.context.metadata, commit).beforeLsn;
    }
    return undefined;
  }

  async #existsAtStart(part: HistoryPart, later: KeyedTable | undefined): Promise<boolean> {
    const { timelineId, fromLsn } = part;
    const { metadata, storage } = this.#parts.context;
    const commit = await storage.commits.findCommit({ timelineId, fromLsn: fromLsn - 1, toLsn: fromLsn }, this.#signal);
    const lsn = commit === undefined ? fromLsn : statesAround(metadata, commit).afterLsn;
    return (await this.#find(part, lsn, later)).kind === 'row';
  }

  #lastRemoval(
    range: HistoryRange,
    known: KeyedTable | undefined,
    found: RowResult,
    withIncomplete = false,
  ): Promise<Removal | undefined> {
    const { database, table } = this.#lookup;
    const removal = {
      database: known?.database.name ?? database,
      table: known === undefined ? [table, unquoted(table)] : [`${known.schema}.${known.name}`],
      files: found.kind === 'no-row' ? found.files : [],
    };
    return this.#parts.context.storage.commits.findRemoval({ ...range, ...removal, withIncomplete }, this.#signal);
  }

  /** Returns the last commit that has written the row or its table's definition. */
  async #lastWrite(range: HistoryRange, { xmin, definitionXids }: StoredRow): Promise<Commit | undefined> {
    let last: Commit | undefined;
    for (const xid of new Set([xmin, ...definitionXids])) {
      const search = { ...range, fromLsn: last?.lsn ?? range.fromLsn, xid };
      last = (await this.#parts.context.storage.commits.findCommit(search, this.#signal)) ?? last;
    }
    return last;
  }

  async #withSource({ timelineId, keeper }: HistoryPart, commit: Commit | undefined): Promise<Commit | undefined> {
    const source = sourceMode(this.#parts, keeper);
    if (commit === undefined || source === undefined) return commit;
    const search = { timelineId, fromLsn: commit.lsn - 1, toLsn: commit.lsn, source };
    return this.#parts.context.storage.commits.findCommit(search, this.#signal);
  }
}

/** A rewrite of the table gives each row a new xmin. That is not a version, unless a value has changed. */
function isChange(older: StoredRow | undefined, row: StoredRow | undefined): boolean {
  if (older === undefined || row === undefined) return older !== row;
  if (older.xmin === row.xmin && older.tableOid === row.tableOid) return false;
  const hashes = new Map(older.cells.map(({ column, hash }) => [column, hash]));
  return older.relfilenode === row.relfilenode || row.cells.some(({ column, hash }) => hashes.get(column) !== hash);
}

function versionOf({ context }: DiffParts, branch: BranchRow, { keeper, commit, row, older }: Step): RowVersion {
  const hashes = new Map(older?.cells.map(({ column, hash }) => [column, hash]));
  const changed = row?.cells.filter(({ column, hash }) => (hashes.get(column) ?? null) !== hash);
  const truncated = row?.cells.filter(({ isTruncated }) => isTruncated) ?? [];
  return {
    change: commit === undefined ? 'earlier' : row === undefined ? 'delete' : older === undefined ? 'insert' : 'update',
    ...(commit && { commit: commitAnswer(context.metadata, branch, { commit, keeper }) }),
    ...(row && { row: Object.fromEntries(row.cells.map(({ column, value }) => [column, value])) }),
    ...(changed && older && { changed_columns: changed.map(({ column }) => column) }),
    ...(truncated.length > 0 && { truncated_columns: truncated.map(({ column }) => column) }),
  };
}
