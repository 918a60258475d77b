/**
 * The rows of one synchronization. It reads what it needs before the target's transaction begins: little from the
 * synchronization's own snapshot, and the rest from earlier ones.
 */
import type { Client } from 'pg';
import { StrataError } from '../../../base/errors.ts';
import type { Table } from '../../../pg-tools/schema/catalog.ts';
import type { SchemaObject } from '../../../pg-tools/schema/objects.ts';
import type { Parts } from '../parts.ts';
import { PlanFailed } from '../schema-writer.ts';
import { ask, SourceBusy } from '../source/sessions.ts';
import type { SourceSnapshot } from '../source/snapshot.ts';
import { TablesDiverged } from '../stream/applier.ts';
import { isRejection } from '../target/session.ts';
import { ChangeScan, keysOf } from './change-scan.ts';
import { type Digest, Digests } from './digests.ts';
import { couldNotCopy } from './first-copy.ts';
import { type PendingChanges, scanEnd } from './pending-changes.ts';
import { isSmall } from '../../../pg-tools/table-ranges.ts';
import { RowLoader } from './row-loader.ts';
import { changingError, nameOf, RowSnapshot } from './row-snapshot.ts';
import type { Rows } from './table-reader.ts';

/** More tables than this are staged, however small they are. */
const UNSTAGED_TABLES_MAX = 50;
/** A table that is altered faster than it can be staged is finally read from the synchronization's snapshot. */
const STAGINGS_MAX = 3;
const DOUBTED_KEYS_MAX = 50_000;

export interface Needs {
  readonly wanted: readonly SchemaObject[];
  /** The tables that are new, rewritten or known to be wrong. */
  readonly stale: readonly SchemaObject[];
  readonly pending: PendingChanges;
}

export class TableCopies {
  /** The new rows, by the table's OID. */
  readonly rows = new Map<number, Rows>();
  readonly #parts: Parts;
  readonly #digests: Digests;
  readonly #expected: Digest[] = [];
  /** For the staged tables that are in doubt, the keys of the rows that have changed since. */
  readonly #stagedKeys = new Map<SchemaObject, string[]>();

  constructor(parts: Parts) {
    this.#parts = parts;
    this.#digests = new Digests(parts, true);
  }

  /** Returns false if it has ended the snapshot to stage tables. The synchronization must then begin again. */
  async read(snapshot: SourceSnapshot, { wanted, stale, pending }: Needs): Promise<boolean> {
    const { staging } = this.#parts;
    const [schema, isStale] = [new Map(wanted.map((object) => [object.key, object])), new Set(stale)];
    const doubted = wanted.filter(
      (o) => o.table?.hasRows && !isStale.has(o) && pending.inDoubt.of(o.oid) !== undefined,
    );
    const sizes = await readSizes(snapshot.client, [...stale, ...doubted]);
    const areSmall = (all: readonly SchemaObject[]): boolean =>
      all.length <= UNSTAGED_TABLES_MAX && isSmall({ sizeBytes: all.reduce((sum, o) => sum + sizes.get(o.oid)!, 0) });
    const unverifiable = doubted.filter((o) => o.table!.key && !areSmall([o]) && !this.#doubtedKeys(o, pending));
    const [direct, missing] = [[] as SchemaObject[], [] as SchemaObject[]];
    for (const object of [...stale, ...unverifiable]) {
      // The stream could not bring an earlier copy of such a table up to the snapshot.
      const needsSnapshot = pending.outdated.has(object.oid) && !object.table!.hasIdentity;
      const staged = needsSnapshot ? undefined : await this.#findStaged(snapshot, object, schema);
      if (staged !== undefined) this.rows.set(object.oid, staged);
      else (needsSnapshot || staging.countOf(object) >= STAGINGS_MAX ? direct : missing).push(object);
    }
    if (areSmall(missing)) {
      try {
        await this.#readAt(
          snapshot,
          [...direct, ...missing],
          doubted.filter((object) => !unverifiable.includes(object)),
          pending,
        );
        return true;
      } catch (error) {
        // Staging locks a table before its snapshot, so it also succeeds for one that is truncated all the time.
        if (!(error instanceof SourceBusy) || missing.length === 0) throw error;
      }
    }
    snapshot[Symbol.dispose]();
    await staging.stageTables(missing, schema);
    return false;
  }

  async #findStaged(snapshot: SourceSnapshot, object: SchemaObject, schema: ReadonlyMap<string, SchemaObject>) {
    const rows = await this.#parts.staging.find(object, schema);
    if (!rows?.isInDoubt) return rows;
    const [scan, keys] = [new ChangeScan(this.#parts, [{ ...object, copy: rows.copy }]), new Set<string>()];
    for await (const { change } of scan.until(await scanEnd(this.#parts, snapshot.barrier))) {
      const changed = keysOf(change, object.table);
      if (changed === undefined || keys.size > DOUBTED_KEYS_MAX) return undefined;
      for (const key of changed) keys.add(key);
    }
    if (scan.hasNamesake) return undefined;
    if (keys.size > 0) this.#stagedKeys.set(object, [...keys]);
    return rows;
  }

  async #readAt(snapshot: SourceSnapshot, read: SchemaObject[], doubted: SchemaObject[], pending: PendingChanges) {
    const [{ staging }, verified] = [this.#parts, [...doubted, ...this.#stagedKeys.keys()]];
    for (const object of [...read, ...verified]) if (!(await snapshot.lock(object.table!))) throw changingError(object);
    const source = new RowSnapshot(snapshot);
    for (const [oid, rows] of await staging.readAt(source, await source.openAll(read))) this.rows.set(oid, rows);
    for (const object of verified) {
      const keys = this.#stagedKeys.get(object) ?? this.#doubtedKeys(object, pending);
      this.#expected.push(await this.#digests.read(source, object.table!, await source.open(object), keys));
    }
    await snapshot.unlock();
  }

  /** Writes the rows, once the target has the tables. Returns the tables that had no rows before. */
  async write(): Promise<SchemaObject[]> {
    const { state, written, log } = this.#parts;
    const tables = state.objects().filter(({ oid, table }) => table && this.rows.has(oid));
    for (const object of tables) {
      const [rows, loader, isNew] = [this.rows.get(object.oid)!, new RowLoader(this.#parts, object), !object.copy];
      if (object.table!.hasIdentity) log(`copying table ${nameOf(object)}`);
      try {
        if (isNew) await loader.truncate();
        await (isNew ? loader.complete(rows) : loader.replace(rows));
      } catch (error) {
        if (!isRejection(error)) throw error;
        // Staged rows can be older than a constraint.
        await this.discard([object]);
        const message = couldNotCopy(object, error);
        throw isNew ? new StrataError('conflict', message) : new PlanFailed(message);
      }
      state.set({ ...object, copy: rows.copy });
    }
    await written.restore();
    return tables.filter(({ copy }) => copy === undefined);
  }

  /** Compares the rows that are in doubt, once the target has reached the snapshot. */
  async verify(): Promise<void> {
    const reasons: [Table, string][] = [];
    for (const digest of this.#expected) {
      const difference = await this.#digests.difference(digest);
      if (difference !== undefined) reasons.push([digest.table, `another table may have had its name (${difference})`]);
    }
    if (reasons.length > 0) throw new TablesDiverged(reasons);
  }

  /** Makes the next attempt read these tables again. */
  discard(tables: readonly { readonly oid: number }[]): Promise<void> {
    return this.#parts.staging.discard(tables.filter(({ oid }) => this.rows.has(oid)));
  }

  /** Returns null if the whole table must be compared. */
  #doubtedKeys({ key, oid, table }: SchemaObject, pending: PendingChanges): string[] | null {
    const [keys, was] = [pending.inDoubt.of(oid), this.#parts.state.get(key)!.table!.key];
    const hasSameKey = was?.oid === table!.key?.oid && was?.columnsVersion === table!.key?.columnsVersion;
    return keys && hasSameKey && keys.size <= DOUBTED_KEYS_MAX ? [...keys] : null;
  }
}

/** Estimates the size of a table that is locked. */
export async function readSizes(client: Client, tables: readonly SchemaObject[]): Promise<Map<number, number>> {
  const rows = await ask<{ oid: number; size: number }>(client, {
    text: `SELECT oid, CASE WHEN oid IN (SELECT relation FROM pg_locks WHERE mode = 'AccessExclusiveLock')
        THEN relpages * current_setting('block_size')::int8 ELSE coalesce(pg_table_size(oid), 0) END::float8 AS size
      FROM pg_class WHERE oid = ANY ($1)`,
    values: [tables.map(({ oid }) => oid)],
  });
  return new Map(rows.map(({ oid, size }) => [oid, size]));
}
