/**
 * Compares the branch's tables with the source's while the application keeps writing. The first round reads all rows.
 * Later rounds read the rows that have changed since, by their keys. A round has steps. Each step reads digests at one
 * snapshot of the source, applies exactly the transactions that it sees, compares, and rolls back.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import pRetry from 'p-retry';
import type { Table } from '../../pg-tools/schema/catalog.ts';
import { relationKey, type SchemaObject } from '../../pg-tools/schema/objects.ts';
import { type Digest, Digests, KEYS_AT_ONCE } from './copy/digests.ts';
import { isSmall } from '../../pg-tools/table-ranges.ts';
import type { RowSnapshot } from './copy/row-snapshot.ts';
import type { Parts } from './parts.ts';
import { SourceBusy } from './source/sessions.ts';
import type { Moment } from './source/visibility.ts';
import { ChangedRows } from './stream/changed-rows.ts';
import { streamedForm } from './stream/streamed-tables.ts';

/** Rows that this round has to compare: those with the keys, or all. */
interface Task {
  readonly oid: number;
  readonly keys: readonly string[] | null;
  isLarge?: boolean;
}

/** The path of the comparison's scratch records. */
export const COMPARED = 'compared ';
/** After this time, or this many locked tables, a snapshot begins no further task. */
const STEP_MS = 1_000;
const STEP_TASKS_MAX = 100;
const [RESUMPTIONS_MAX, RESUME_PAUSE_MS] = [20, 500];

export class Comparison implements AsyncDisposable {
  /** Describes each table that differs. */
  readonly differences = new Map<Table, string>();
  readonly changed = new ChangedRows();
  readonly #parts: Parts;
  readonly #digests: Digests;
  readonly #tasks = new Set<Task>();
  /**
   * For each compared table's OID, a signature of its copy and its definition. If that changes, all rows are compared
   * again.
   */
  readonly #compared = new Map<number, string>();

  constructor(parts: Parts, comparesChecksums: boolean) {
    [this.#parts, this.#digests] = [parts, new Digests(parts, comparesChecksums)];
    parts.applier.changed = this.changed;
  }

  get tables(): SchemaObject[] {
    return this.#parts.state.objects().filter(({ table }) => table?.hasRows);
  }

  /** The tables that have rows which were not compared. */
  get pending(): SchemaObject[] {
    return this.tables.filter((object) => this.#rowsToCompare(object) !== undefined);
  }

  get isRoundOver(): boolean {
    return this.#tasks.size === 0;
  }

  beginRound(): void {
    for (const object of this.pending) {
      const [{ oid }, keys] = [object, this.#rowsToCompare(object)];
      if (keys === null) this.#tasks.add({ oid, keys });
      for (const rest = [...(keys ?? [])]; rest.length > 0;) this.#tasks.add({ oid, keys: rest.splice(-KEYS_AT_ONCE) });
      this.changed.forget(oid);
    }
  }

  /** Runs the next step of the round. The caller must roll back the target's transaction. */
  async step(signal: AbortSignal): Promise<void> {
    const { state, target, applier, probe, snapshots } = this.#parts;
    const [first] = this.#tasks;
    const found = new Map<Task, Digest | undefined>();
    const moment =
      first!.isLarge && this.#objectOf(first!)
        ? await this.#readLarge(first!, found, signal)
        : await snapshots.use(undefined, (snapshot) => this.#readSmall(snapshot, found));
    if ((await probe.fingerprint()) !== state.summary.fingerprint)
      throw new SourceBusy("the source's schema is changing");
    await target.begin();
    const outdated = await applier.rehearse(moment, new Set([...found.keys()].map(({ oid }) => oid)));
    for (const [task, digest] of found) {
      signal.throwIfAborted();
      // A table that must be copied again stays pending.
      if (digest === undefined || outdated.has(task.oid)) this.#compared.delete(task.oid);
      else await this.#compare(task, digest);
      this.#tasks.delete(task);
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#parts.applier.changed = undefined;
    await this.#parts.scratch.delete([COMPARED]);
  }

  async #compare(task: Task, digest: Digest): Promise<void> {
    const difference = await this.#digests.difference(digest);
    if (difference !== undefined) this.differences.set(digest.table, difference);
    if (task.keys !== null) return;
    this.#compared.set(task.oid, signatureOf(this.#objectOf(task)!));
    this.changed.forget(task.oid);
  }

  async #readSmall(snapshot: RowSnapshot, found: Map<Task, Digest | undefined>): Promise<Moment> {
    const startedAtMs = performance.now();
    for (const task of this.#tasks) {
      const object = this.#objectOf(task);
      const open = object && (await snapshot.open(object));
      if (open === undefined || open.copy.storage !== object!.copy!.storage) found.set(task, undefined);
      else if (task.keys === null && !isSmall(open)) task.isLarge = true;
      else found.set(task, await this.#digests.read(snapshot, object!.table!, open, task.keys));
      if (task.isLarge || found.size >= STEP_TASKS_MAX || performance.now() - startedAtMs >= STEP_MS) break;
    }
    return snapshot;
  }

  async #readLarge(task: Task, found: Map<Task, Digest | undefined>, signal: AbortSignal): Promise<Moment> {
    const [object, { state, scratch, probe }] = [this.#objectOf(task)!, this.#parts];
    const read = { object, signal, path: `${COMPARED}${task.oid} `, signature: state.moment };
    const compare = async () => {
      const { digest, copy } = await this.#digests.readInRanges(read);
      found.set(task, copy.storage === object.copy!.storage ? digest : undefined);
      await scratch.delete([COMPARED]);
      return copy;
    };
    // Resume after a lock conflict right here, because the ranges are useless once the branch has advanced.
    return pRetry(compare, {
      retries: RESUMPTIONS_MAX - 1,
      minTimeout: 0,
      shouldRetry: async ({ error }) => {
        if (!(error instanceof SourceBusy)) return false;
        await sleep(RESUME_PAUSE_MS, undefined, { signal });
        return (await probe.fingerprint()) === state.summary.fingerprint;
      },
    });
  }

  /** Returns undefined if the table was dropped, or if the keys no longer identify its changed rows. */
  #objectOf({ oid, keys }: Task): SchemaObject | undefined {
    const object = this.#parts.state.get(relationKey(oid));
    if (!object?.table?.hasRows || object.copy!.outdatedAtMs !== undefined) return undefined;
    return keys === null || this.#compared.get(oid) === signatureOf(object) ? object : undefined;
  }

  /** Returns the keys of the table's rows that must still be compared, null for all rows, or undefined for none. */
  #rowsToCompare(object: SchemaObject): ReadonlySet<string> | null | undefined {
    return this.#compared.get(object.oid) === signatureOf(object) ? this.changed.of(object.oid) : null;
  }
}

function signatureOf({ copy, table }: SchemaObject): string {
  return JSON.stringify([copy, streamedForm(table!)]);
}
