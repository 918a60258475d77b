/** Writes the stream's transactions to the target, inside the caller's transaction and in bounded memory. */
import type { Table } from '../../../pg-tools/schema/catalog.ts';
import { relationKey } from '../../../pg-tools/schema/objects.ts';
import type { Lsn } from '../../../postgres/lsn.ts';
import type { BranchState } from '../branch-state.ts';
import type { Mark } from '../source/history.ts';
import { includedIn, type Moment } from '../source/visibility.ts';
import { Pipeline } from '../target/pipeline.ts';
import { isRejection, type TargetSession } from '../target/session.ts';
import type { WrittenTables } from '../target/written-tables.ts';
import type { Backlog } from './backlog.ts';
import type { Begin } from './change-stream.ts';
import { type ChangedRows, keyText } from './changed-rows.ts';
import type { Decoder } from './decoder.ts';
import type { StoredChange } from './decoding.ts';
import type { RowStatement } from './row-writer.ts';
import { type Owner, type Span, type StreamedTable, StreamedTables } from './streamed-tables.ts';
import { type Refusal, TableWriter } from './table-writer.ts';

/** Thrown if changes cannot be applied to some tables. They must be copied again. */
export class TablesDiverged extends Error {
  readonly tables: readonly Table[];

  constructor(reasons: readonly (readonly [Table, Refusal])[]) {
    super(reasons.map(([{ name }, reason]) => `could not apply a change to table ${name}: ${reason}`).join('; '));
    this.tables = reasons.map(([table]) => table);
  }
}

interface ApplierParts {
  readonly target: TargetSession;
  readonly written: WrittenTables;
  readonly state: BranchState;
  readonly backlog: Backlog;
  readonly decoder: Decoder;
}

const UNSENT_COUNT_MAX = 5_000;
const UNSENT_BYTES_MAX = 8 * 1024 * 1024;

export class Applier {
  /** The number of changes to followed tables, including those that the target rolled back. */
  changeCount = 0;
  /** Present while a cutover needs to know the changed rows. */
  changed: ChangedRows | undefined;
  readonly #session: TargetSession;
  readonly #written: WrittenTables;
  readonly #state: BranchState;
  readonly #pipeline: Pipeline;
  readonly #backlog: Backlog;
  readonly #decoder: Decoder;
  #tables = new StreamedTables([]);
  readonly #owners = new Map<string, Owner>();
  readonly #writers = new Map<StreamedTable, TableWriter>();
  readonly #diverged = new Map<Table, Refusal>();
  /** During a rehearsal, the tables that get changes. */
  #rehearsed: Set<number> | undefined;
  #unsent: (RowStatement & { table: Table })[] = [];
  #unsentBytes = 0;
  /** True if the transaction that is being applied has changed a followed table. */
  #hasWritten = false;

  constructor({ target, written, state, backlog, decoder }: ApplierParts) {
    [this.#session, this.#written, this.#state, this.#backlog, this.#decoder] = [
      target,
      written,
      state,
      backlog,
      decoder,
    ];
    this.#pipeline = new Pipeline(target.client);
  }

  /** Reloads the list of tables from the branch's state, and discards cached descriptions and prepared statements. */
  reset(span?: Span): void {
    this.#tables = new StreamedTables(this.#state.objects(), span);
    this.#written.reset();
    this.#pipeline.reset();
  }

  /**
   * Applies every transaction that committed before `until`, and perhaps one that spans it, except those that `admits`
   * rejects. Returns the position before which the target then lacks nothing.
   */
  async apply(until: Lsn, admits: (transaction: Begin) => boolean = () => true): Promise<Mark> {
    [this.#unsent, this.#unsentBytes, this.#hasWritten] = [[], 0, false];
    for (const each of [this.#owners, this.#writers, this.#diverged]) each.clear();
    // Force index scans, because a cached plan made for an empty table would keep scanning it sequentially as it grows.
    await this.#session.run(['SET LOCAL enable_seqscan = off']);
    const [cursor, isApplied] = [this.#backlog.cursor(), includedIn(this.#state.ahead)];
    let [mark, gap, transaction] = [this.#state.mark, undefined as Mark | undefined, undefined as Begin | undefined];
    for (; mark.lsn < until; cursor.take()) {
      const message = cursor.peek() ?? (await cursor.next());
      if (message.kind === 'position') {
        mark = message;
        if (this.#hasWritten) this.#state.countCommit(message.lastCommit!);
        this.#hasWritten = false;
      } else if (message.kind === 'change') {
        if (transaction !== undefined) await this.#applyChange(message.bytes, transaction);
      } else if (message.minLsn >= until) {
        mark = { ...mark, lsn: until };
      } else {
        if (!admits(message)) gap ??= mark;
        transaction = admits(message) && !isApplied(message) ? message : undefined;
      }
    }
    await this.#send();
    if (this.#diverged.size > 0) throw new TablesDiverged([...this.#diverged]);
    await this.#written.restore();
    await this.#session.run(['SET LOCAL enable_seqscan = on']);
    return gap ?? mark;
  }

  /** Applies exactly the transactions that a snapshot sees. */
  async applyVisible({ visibility, barrier }: Moment): Promise<Mark> {
    const mark = await this.apply(barrier, includedIn({ visibility, barrier }));
    if (mark.lsn < barrier) await this.#backlog.secure(barrier);
    this.#state.ahead = { visibility, barrier };
    return mark;
  }

  /**
   * Brings only some tables to a snapshot, in a transaction that the caller must roll back. Returns those of them that
   * lack a replica identity and could not get there.
   */
  async rehearse(moment: Moment, tables: ReadonlySet<number>): Promise<ReadonlySet<number>> {
    const remaining = (this.#rehearsed = new Set(tables));
    await this.apply(moment.barrier, includedIn(moment)).finally(() => (this.#rehearsed = undefined));
    return new Set([...tables].filter((oid) => !remaining.has(oid)));
  }

  /** Commits the target's transaction at the position that `apply` has returned. */
  async commit(mark: Mark): Promise<void> {
    this.#state.advance(mark.lastCommit);
    await this.#state.commit(mark.lsn);
    this.#backlog.release(mark);
  }

  async #applyChange(bytes: Buffer, transaction: Begin): Promise<void> {
    for (const { id, schema, name } of await this.#decoder.tablesOf(bytes)) {
      if (!this.#owners.has(id)) this.#owners.set(id, this.#tables.ownerOf(schema, name));
      const { table, view, suspects } = this.#owners.get(id)!;
      if (this.#rehearsed?.has(table?.after.oid ?? 0) === false) continue;
      if (view !== undefined) this.#outdate(view, transaction);
      for (const { after, includes } of suspects) {
        if (!includes(transaction)) this.#diverged.set(after, 'it may have had another name');
      }
      if (table !== undefined || view !== undefined) this.changeCount++;
      if (table === undefined) continue;
      const { after } = table;
      const isOutdated = this.#state.get(relationKey(after.oid))!.copy!.outdatedAtMs !== undefined;
      if (isOutdated || this.#diverged.has(after) || table.includes(transaction)) continue;
      const change = await this.#decoder.read(bytes);
      this.#hasWritten = this.#rehearsed === undefined;
      const refusal = await this.#write(table, change, this.#rehearsed ? undefined : this.changed);
      if (refusal !== undefined) this.#refuse(after, transaction, refusal);
    }
  }

  #refuse(table: Table, transaction: Begin, reason: Refusal): void {
    if (table.hasIdentity || this.#tables.isEarly) this.#diverged.set(table, reason);
    else if (this.#rehearsed) this.#rehearsed.delete(table.oid);
    // During the first copy, no commit has to be a moment of the source yet.
    else if (this.#state.summary.phase !== 'following') this.#outdate(table.oid, transaction);
    else throw new TablesDiverged([[table, reason]]);
  }

  async #write(
    table: StreamedTable,
    change: StoredChange,
    changed: ChangedRows | undefined,
  ): Promise<Refusal | undefined> {
    if (change.kind === 'omitted') return 'it was not followed under that name';
    const { after } = table;
    const { changeCounts } = this.#written;
    changeCounts.set(after.oid, change.kind === 'truncate' ? Infinity : (changeCounts.get(after.oid) ?? 0) + 1);
    if (change.kind === 'truncate') {
      changed?.add(after.oid, undefined);
      if (this.#hasWritten) this.#state.countRow(after, undefined, []);
      await this.#send();
      await this.#written.empty(after.name);
      return undefined;
    }
    const writer = this.#writers.get(table) ?? (await this.#open(table));
    const keys: (string | undefined)[] = [];
    const execution = writer.write(change, (key) => keys.push(keyText(key)));
    for (const key of keys) changed?.add(after.oid, key);
    if (this.#hasWritten) this.#state.countRow(after, writer.keyColumns, keys);
    if (typeof execution !== 'object') return execution;
    for (let each: RowStatement | undefined = execution; each !== undefined; each = each.next) {
      this.#unsent.push(Object.assign(each, { table: after }));
      for (const value of each.values) this.#unsentBytes += value?.length ?? 0;
    }
    if (this.#unsent.length >= UNSENT_COUNT_MAX || this.#unsentBytes >= UNSENT_BYTES_MAX) await this.#send();
    return undefined;
  }

  async #open(table: StreamedTable): Promise<TableWriter> {
    const { before, after } = table;
    const writer = new TableWriter(before, after, await this.#written.open(after.name));
    if (writer.unindexedKey) await this.#written.indexTemporarily(after.name, after.schema, writer.unindexedKey);
    this.#writers.set(table, writer);
    return writer;
  }

  /**
   * Marks a table or materialized view as outdated. It gets no streamed changes until a synchronization fills it again.
   */
  #outdate(oid: number, transaction: Begin): void {
    const object = this.#state.get(relationKey(oid))!;
    if (object.copy === undefined || object.copy.outdatedAtMs !== undefined) return;
    if (includedIn(object.copy)(transaction)) return;
    this.#state.set({ ...object, copy: { ...object.copy, outdatedAtMs: transaction.committedAtMs } });
  }

  async #send(): Promise<void> {
    const executions = this.#unsent.sort((a, b) => Number(a.isDeferred ?? false) - Number(b.isDeferred ?? false));
    if (executions.length === 0) return;
    [this.#unsent, this.#unsentBytes] = [[], 0];
    for (const writer of this.#writers.values()) writer.forgetUnsent();
    const searches = executions.filter(({ equalCount }) => equalCount !== undefined);
    for (const [{ name, schema }, { length }] of Map.groupBy(searches, ({ table }) => table))
      await this.#written.indexRows(name, schema, length);
    const { rowCounts, error } = await this.#pipeline.run(executions);
    const failure = (at: number, reason: Refusal): TablesDiverged =>
      new TablesDiverged([...this.#diverged.set(executions[at]!.table, reason)]);
    const wrong = rowCounts.findIndex((count, at) => count !== (executions[at]!.equalCount ?? 1));
    if (wrong !== -1) throw failure(wrong, `it matches ${rowCounts[wrong]} rows`);
    if (error !== undefined) throw isRejection(error) ? failure(rowCounts.length, error.message) : error;
  }
}
