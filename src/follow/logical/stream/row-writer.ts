/** Turns the changes of one table into statements, each of which must affect a known number of rows. */
import { LRUCache } from 'lru-cache';
import type { Column } from '../../../pg-tools/schema/catalog.ts';
import { quoteName } from '../../../postgres/sql-text.ts';
import type { Execution } from '../target/pipeline.ts';
import { hasValues } from '../target/row-index.ts';
import type { TargetColumn, TargetTable } from '../target/written-tables.ts';
import type { Cell } from './decoding.ts';

export interface RowStatement extends Execution {
  /** Set if the statement searches by all values: the number of equal rows that it must delete. Others affect one. */
  equalCount?: number;
  /** True if the statement must run after the others that are sent with it. */
  readonly isDeferred?: boolean;
  /** A second statement for the same change. */
  readonly next?: RowStatement;
}

/** A column of the target, with its position in the stream's rows. */
interface Sent extends TargetColumn {
  readonly at: number;
  readonly isKey: boolean;
}

type Values = (Buffer | null)[];

export class RowWriter {
  readonly #table: TargetTable;
  readonly #isFull: boolean;
  readonly #sent: readonly Sent[];
  readonly #key: readonly Sent[];
  /** The columns of all unique indexes, or undefined if they are unknown. */
  readonly #unique: readonly Sent[] | undefined;
  readonly #insert: string;
  /** The values of the columns that were added after these changes were written. */
  readonly #missing: Values;
  /** For each column of the target, its position among the values of an insertion. */
  readonly #positions: readonly number[];
  /** The unsent deletions by all values, which a later deletion of an equal row may join. */
  readonly #deletions = new Map<string, RowStatement>();
  /** Caches the SQL text of each statement variant, so that changes of the same form share it. */
  readonly #variants = new LRUCache<string, string>({ max: VARIANTS_MAX });
  /** The unsent updates that a later update of the same row may replace. */
  readonly #pending = new Map<string, { readonly execution: Execution; readonly row: readonly Cell[] }>();

  /** Without a `key`, rows are found by all their values. */
  constructor(
    key: readonly Column[] | undefined,
    mapping: readonly (Column | null)[],
    columns: readonly Column[],
    table: TargetTable,
  ) {
    this.#table = table;
    this.#isFull = key === undefined;
    this.#sent = mapping.flatMap((column, at) => {
      const own = table.columns.find(({ name }) => name === column?.name);
      return own === undefined ? [] : [{ ...own, at, isKey: key?.includes(column!) ?? false }];
    });
    this.#key = this.#sent.filter(({ isKey }) => isKey);
    this.#unique = table.uniqueKeys.includes(null)
      ? undefined
      : this.#sent.filter(({ name }) => table.uniqueKeys.some((unique) => unique!.includes(name)));
    const added = columns.filter((column) => !column.isGenerated && !mapping.includes(column));
    this.#missing = added.map(({ missing }) => (missing === null ? null : Buffer.from(missing)));
    const all = [...this.#sent, ...added];
    this.#positions = table.columns.map(({ name }) => all.findIndex((column) => column.name === name));
    this.#insert =
      all.length === 0
        ? `INSERT INTO ${table.name} DEFAULT VALUES`
        : `${this.#insertInto(all)} VALUES (${all.map((_, i) => `$${i + 1}`).join()})`;
  }

  insert(row: readonly Cell[]): Execution {
    return { sql: this.#insert, values: [...this.#sent.map(({ at }) => row[at] ?? null), ...this.#missing] };
  }

  /** Returns undefined if the deletion was merged into an unsent one. */
  delete(old: readonly Cell[]): RowStatement | undefined {
    const key = this.#keyFor(old);
    if (key === undefined) return this.#deleteEqual(old);
    this.forgetUnsent();
    const { values, variant, where } = this.#find(key, old, 0);
    return { sql: this.#sql(`d${variant}`, () => `DELETE FROM ONLY ${this.#table.name} WHERE ${where()}`), values };
  }

  /** Returns undefined if the update was merged into an unsent one. */
  update(row: readonly Cell[], old: readonly Cell[] | undefined): RowStatement | undefined {
    const key = this.#keyFor(old ?? row);
    if (key === undefined) {
      const next = this.insert(row.map((cell, at) => (cell === undefined ? old![at] : cell)));
      const deletion = this.#deleteEqual(old!);
      return deletion === undefined ? next : Object.assign(deletion, { next });
    }
    const execution = this.#update(key, row, old);
    const keepsKey = old === undefined || (!this.#isFull && this.#key.every(({ at }) => isSame(old[at], row[at])));
    if (keepsKey && this.#unique !== undefined) return this.#merge(execution, row, this.#unique);
    this.forgetUnsent();
    return execution;
  }

  forgetUnsent(): void {
    if (this.#pending.size > 0) this.#pending.clear();
    if (this.#deletions.size > 0) this.#deletions.clear();
  }

  /**
   * Deletes any one of the rows that equal `old`. Each search passes the equal rows that the transaction has already
   * deleted, which would take quadratic time. Such deletions are therefore merged, and run after the insertions that
   * they may depend on, unless a unique index could notice.
   */
  #deleteEqual(old: readonly Cell[]): RowStatement | undefined {
    const { name, columns, uniqueKeys } = this.#table;
    const inserted = this.insert(old).values;
    const values = this.#positions.map((at) => inserted[at] ?? null);
    const id = values.map((value) => (value === null ? '' : `=${value.toString('latin1')}`)).join('\0');
    const earlier = this.#deletions.get(id);
    if (earlier !== undefined) {
      earlier.values = earlier.values.with(-1, Buffer.from(String(++earlier.equalCount!)));
      return undefined;
    }
    const sql = this.#sql('equal', () => {
      const rows = `SELECT ctid FROM ONLY ${name} WHERE ${hasValues(columns)} LIMIT $${columns.length + 1}`;
      return `DELETE FROM ONLY ${name} WHERE ctid = ANY (ARRAY(${rows}))`;
    });
    const deletion = { sql, values: [...values, Buffer.from('1')], equalCount: 1, isDeferred: uniqueKeys.length === 0 };
    if (deletion.isDeferred) this.#deletions.set(id, deletion);
    return deletion;
  }

  /**
   * Merges repeated updates of a row. Within one transaction Postgres cannot prune the old versions, so the updates of
   * a frequently changed row would take quadratic time. Writing the newer values earlier cannot violate a unique index
   * whose columns are the same in both.
   */
  #merge(execution: Execution, row: readonly Cell[], unique: readonly Sent[]): Execution | undefined {
    const key = this.#key.map(({ at }) => row[at]?.toString('latin1')).join('\0');
    const earlier = this.#pending.get(key);
    if (earlier?.execution.sql === execution.sql && unique.every(({ at }) => isSame(earlier.row[at], row[at]))) {
      earlier.execution.values = execution.values;
      return undefined;
    }
    this.#pending.set(key, { execution, row });
    return execution;
  }

  #update(key: readonly Sent[], row: readonly Cell[], old: readonly Cell[] | undefined): Execution {
    const isKept = ({ at, isKey, isAlwaysIdentity }: Sent): boolean =>
      row[at] === undefined || (isAlwaysIdentity && isKey && (old === undefined || isSame(old[at], row[at])));
    const set = this.#sent.filter((column) => !isKept(column));
    const { values, variant, where } = this.#find(key, old ?? row, set.length);
    const changed = set.length === this.#sent.length ? '' : set.map(({ at }) => at).join();
    const sql = this.#sql(`u${variant} ${set.length} ${changed}`, () => {
      const { name: table, columns } = this.#table;
      if (set.length > 0 && !set.some(({ isAlwaysIdentity }) => isAlwaysIdentity)) {
        const assignments = set.map(({ name }, i) => `${quoteName(name)} = $${i + 1}`);
        return `UPDATE ONLY ${table} SET ${assignments.join()} WHERE ${where()}`;
      }
      // UPDATE cannot set a column that is GENERATED ALWAYS AS IDENTITY, so replace the row.
      const sources = columns.map(({ name }) => {
        const i = set.findIndex((column) => column.name === name);
        return i === -1 ? quoteName(name) : `$${i + 1}`;
      });
      return `WITH replaced AS (DELETE FROM ONLY ${table} WHERE ${where()} RETURNING *)
        ${this.#insertInto(columns)} SELECT ${sources.join()} FROM replaced`;
    });
    return { sql, values: [...set.map(({ at }) => row[at] ?? null), ...values] };
  }

  /** Returns the columns of a unique index that finds the row, if there is one. */
  #keyFor(old: readonly Cell[]): readonly Sent[] | undefined {
    if (!this.#isFull) return this.#key;
    const present = this.#sent.filter(({ at }) => old[at] !== null);
    const key = this.#table.uniqueKeys.find((names) =>
      names?.every((each) => present.some(({ name }) => name === each)),
    );
    return key ? present.filter(({ name }) => key.includes(name)) : undefined;
  }

  /** Builds the condition that finds a row. Its parameters follow `offset` others. */
  #find(key: readonly Sent[], old: readonly Cell[], offset: number) {
    const equal = ({ name, baseType, equals }: Sent, i: number): string =>
      `${quoteName(name)}::${baseType} ${equals} $${offset + i + 1}::${baseType}`;
    return {
      values: key.map(({ at }) => old[at] ?? null),
      variant: this.#isFull ? key.map(({ at }) => at).join() : '',
      where: () => key.map(equal).join(' AND '),
    };
  }

  #insertInto(columns: readonly { readonly name: string }[]): string {
    const names = columns.map(({ name }) => quoteName(name));
    return `INSERT INTO ${this.#table.name} (${names.join()}) OVERRIDING SYSTEM VALUE`;
  }

  #sql(variant: string, build: () => string): string {
    let sql = this.#variants.get(variant);
    if (sql === undefined) this.#variants.set(variant, (sql = build()));
    return sql;
  }
}

const VARIANTS_MAX = 100;

function isSame(a: Cell, b: Cell): boolean {
  return a === b || (a instanceof Buffer && b instanceof Buffer && a.equals(b));
}
