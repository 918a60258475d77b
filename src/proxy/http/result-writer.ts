/**
 * Writes one statement's result as JSON while its messages arrive: `{"fields": […], "rows": […], "command": "SELECT",
 * "rowCount": 1, "rowAsArray": true}`. The names and values are those of node-postgres.
 */
import { ProtocolError } from '../../postgres/wire.ts';
import type { JsonBuffer } from './json-buffer.ts';
import { TEXT, toJson, writeJson } from './json-values.ts';
import { SLICE_LENGTH, type Sliced } from './slices.ts';

interface Column {
  readonly typeId: number;
  /**
   * The column's name as a JSON object key, including the colon. It precedes the column's value when rows are written
   * as JSON objects.
   */
  readonly key: string;
}

export class ResultWriter {
  readonly #json: JsonBuffer;
  readonly #isArrayMode: boolean;
  readonly #isRawText: boolean;
  #columns: readonly Column[] = [];
  #rowCount = 0;

  constructor(json: JsonBuffer, isArrayMode: boolean, isRawText: boolean) {
    this.#json = json;
    this.#isArrayMode = isArrayMode;
    this.#isRawText = isRawText;
  }

  /**
   * Writes the start of a statement's JSON result, including its column descriptions. `description` is the payload of a
   * RowDescription message, or undefined if the statement returns no rows.
   */
  begin(description: Buffer | undefined): void {
    const columns: Column[] = [];
    const fields: string[] = [];
    let at = 2;
    for (let count = description?.readUInt16BE(0) ?? 0; description !== undefined && count > 0; count--) {
      const end = description.indexOf(0, at);
      if (end < 0) throw new ProtocolError('unterminated column name');
      const name = JSON.stringify(description.toString('utf8', at, end));
      const typeId = description.readUInt32BE(end + 7);
      const place = `"tableID":${description.readUInt32BE(end + 1)},"columnID":${description.readInt16BE(end + 5)}`;
      const size =
        `"dataTypeSize":${description.readInt16BE(end + 11)},` +
        `"dataTypeModifier":${description.readInt32BE(end + 13)}`;
      fields.push(`{"name":${name},"dataTypeID":${typeId},${place},${size},"format":"text"}`);
      columns.push({ typeId, key: `${name}:` });
      at = end + 19;
    }
    this.#columns = columns;
    this.#json.raw(`{"fields":[${fields.join(',')}],"rows":[`);
  }

  /** Writes one result row as JSON. `row` is the payload of a DataRow message. */
  *row(row: Buffer): Sliced<void> {
    const json = this.#json;
    if (this.#rowCount++ > 0) json.raw(',');
    json.raw(this.#isArrayMode ? '[' : '{');
    let at = 2;
    let pausedAt = at;
    for (const [index, { key, typeId }] of this.#columns.entries()) {
      if (index > 0) json.raw(',');
      if (!this.#isArrayMode) json.raw(key);
      const length = row.readInt32BE(at);
      at += 4;
      if (length < 0) {
        json.raw('null');
        continue;
      }
      if (length > SLICE_LENGTH) {
        const text = row.toString('utf8', at, at + length);
        yield* writeJson(text, this.#isRawText ? TEXT : typeId, (piece) => json.raw(piece));
      } else if (this.#isRawText) json.string(row, at, at + length);
      else json.raw(toJson(row.toString('utf8', at, at + length), typeId));
      at += length;
      if (at - pausedAt < SLICE_LENGTH) continue;
      pausedAt = at;
      yield;
    }
    json.raw(this.#isArrayMode ? ']' : '}');
  }

  /**
   * Writes the end of a statement's JSON result, including the command and the row count. `tag` comes from the
   * CommandComplete message, for example `INSERT 0 1`. It is undefined for an empty statement.
   */
  end(tag: string | undefined): void {
    const [, command = null, first, second] = /^([A-Za-z]+)(?: (\d+))?(?: (\d+))?/.exec(tag ?? '') ?? [];
    const rowCount = second ?? first ?? 'null';
    const end = `],"command":${JSON.stringify(command)},"rowCount":${rowCount},"rowAsArray":${this.#isArrayMode}}`;
    this.#json.raw(end);
  }
}
