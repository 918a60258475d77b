/**
 * The parameter types and result columns of a prepared statement. The pool stores them in order to detect when a
 * statement's result columns change.
 *
 * Postgres fixes both at Parse, and raises SQLSTATE 0A000 if the result columns change later (RevalidateCachedQuery in
 * utils/cache/plancache.c). Postgres cannot notice a change if the pool parses the statement afresh on another server
 * connection.
 */
import { cstring, encodeMessage } from '../../../postgres/wire.ts';

/**
 * The sizes of the fields that follow a column's name in a RowDescription: its origin (table OID and attribute number),
 * its type (OID, length and modifier), and its format.
 */
const ORIGIN_BYTES = 6;
const TYPE_BYTES = 10;
const FORMAT_BYTES = 2;

/**
 * A copy of the error that Postgres raises when a prepared statement's result columns have changed. It includes the
 * routine name RevalidateCachedQuery, by which drivers recognize the error and prepare the statement again.
 */
export const RESULT_CHANGED = encodeMessage(
  'E',
  ...['SERROR', 'VERROR', 'C0A000', 'Mcached plan must not change result type'].map(cstring),
  ...['Fplancache.c', 'L0', 'RRevalidateCachedQuery', ''].map(cstring),
);

export class Description {
  /**
   * The statement's parameter types: the payload of ParameterDescription, in latin1. The last part of a Parse message
   * has the same format.
   */
  readonly parameterTypes: string;
  /** The payload of RowDescription, in latin1. Empty if the statement returns no rows. */
  readonly #row: string;
  #columns: string | undefined;

  constructor(parameterTypes: string, row: string) {
    this.parameterTypes = parameterTypes;
    this.#row = row;
  }

  get returnsRows(): boolean {
    return this.#row !== '';
  }

  /**
   * Returns true if both statements have the same parameter types and result columns. Like Postgres, it compares the
   * columns' names, types and type modifiers, and ignores which tables they come from.
   */
  equals(other: Description): boolean {
    if (this.parameterTypes !== other.parameterTypes) return false;
    if (this.#row === other.#row) return true;
    return (this.#columns ??= columnsOf(this.#row)) === (other.#columns ??= columnsOf(other.#row));
  }

  get parameterOids(): number[] {
    const types = Buffer.from(this.parameterTypes, 'latin1');
    return Array.from({ length: types.readUInt16BE() }, (_, index) => types.readUInt32BE(2 + 4 * index));
  }

  get resultOids(): number[] {
    const row = Buffer.from(this.#row, 'latin1');
    const oids: number[] = [];
    for (let at = 2; at < row.length; at += TYPE_BYTES + FORMAT_BYTES) {
      at = row.indexOf(0, at) + 1 + ORIGIN_BYTES;
      oids.push(row.readUInt32BE(at));
    }
    return oids;
  }

  encodeRow(): Buffer {
    return encodeMessage('T', Buffer.from(this.#row, 'latin1'));
  }

  encodeParameters(): Buffer {
    return encodeMessage('t', Buffer.from(this.parameterTypes, 'latin1'));
  }
}

function columnsOf(row: string): string {
  let columns = row.slice(0, 2);
  for (let at = 2; at < row.length;) {
    const originAt = row.indexOf('\0', at) + 1;
    const typeAt = originAt + ORIGIN_BYTES;
    columns += row.slice(at, originAt) + row.slice(typeAt, typeAt + TYPE_BYTES);
    at = typeAt + TYPE_BYTES + FORMAT_BYTES;
  }
  return columns;
}
