/** Reads ahead in the backlog, to find which rows of certain tables have changed. It applies nothing. */
import type { Table } from '../../../pg-tools/schema/catalog.ts';
import type { SchemaObject } from '../../../pg-tools/schema/objects.ts';
import type { Lsn } from '../../../postgres/lsn.ts';
import { quoteName } from '../../../postgres/sql-text.ts';
import { includedIn, xminOf } from '../source/visibility.ts';
import type { Backlog, Cursor } from '../stream/backlog.ts';
import type { Begin } from '../stream/change-stream.ts';
import { keyText } from '../stream/changed-rows.ts';
import type { Decoder } from '../stream/decoder.ts';
import { type StoredChange, readLabel, type Tuple } from '../stream/decoding.ts';
import { keyColumns } from './keys.ts';

export interface FoundChange {
  readonly object: SchemaObject;
  readonly transaction: Begin;
  readonly change: StoredChange;
}

export class ChangeScan {
  /** For a scan of one object: true if a later change has its name in another schema, which may have been its own. */
  hasNamesake = false;
  readonly #cursor: Cursor;
  readonly #decoder: Decoder;
  readonly #watched = new Map<string, { object: SchemaObject; includes: (transaction: Begin) => boolean }>();
  #lsn: Lsn;
  #transaction!: Begin;

  /** Finds the changes under the objects' names that their copies do not include. */
  constructor({ backlog, decoder }: { backlog: Backlog; decoder: Decoder }, objects: readonly SchemaObject[]) {
    const isRecent = objects.length === 1 && objects[0]!.copy!.barrier >= backlog.appliedLsn;
    this.#cursor = backlog.cursor(isRecent ? xminOf(objects[0]!.copy!.visibility) : undefined);
    [this.#decoder, this.#lsn] = [decoder, backlog.appliedLsn];
    for (const object of objects)
      this.#watched.set(quoteName(object.schema, object.name), { object, includes: includedIn(object.copy) });
  }

  /** Continues the scan through the commits before `lsn`. A scan of one object can be left early and continued. */
  async *until(lsn: Lsn): AsyncGenerator<FoundChange> {
    const [first] = this.#watched.values();
    while (this.#lsn < lsn) {
      const message = this.#cursor.peek() ?? (await this.#cursor.next());
      if (message.kind === 'begin' && message.minLsn >= lsn) return;
      this.#cursor.take();
      if (message.kind === 'position') this.#lsn = message.lsn;
      if (message.kind === 'begin') this.#transaction = message;
      if (message.kind !== 'change') continue;
      for (const { id, name } of await this.#decoder.tablesOf(message.bytes)) {
        const [watched, transaction] = [this.#watched.get(id), this.#transaction];
        if (watched === undefined && name === first?.object.name && !first.includes(transaction))
          this.hasNamesake = true;
        if (watched === undefined || watched.includes(transaction)) continue;
        yield { object: watched.object, transaction, change: await this.#decoder.read(message.bytes) };
      }
    }
  }
}

/** Returns the old and the new key of a changed row, or undefined if the change does not show them. */
export function keysOf(change: StoredChange, table: Table | undefined): string[] | undefined {
  if (!table?.key || change.kind === 'truncate' || change.kind === 'omitted') return undefined;
  const names = keyColumns(table);
  const cellsOf = ({ labels, cells }: Tuple) =>
    names.map((name) => cells[labels.findIndex((label) => readLabel(label).name === name)]);
  const old = change.old && cellsOf(change.old);
  // The new row lacks a TOASTed value that has not changed.
  const row = change.kind === 'delete' ? old : cellsOf(change.row).map((cell, i) => cell ?? old?.[i]);
  const keys = [...new Set([keyText(old ?? row), keyText(row)])];
  return keys.every((key) => key !== undefined) ? keys : undefined;
}
