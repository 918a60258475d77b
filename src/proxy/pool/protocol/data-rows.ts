/** Reads the fields of complete DataRow messages that follow each other in one buffer. */

const HEADER_BYTES = 7;
const LENGTH_BYTES = 4;

/**
 * Calls `visit` with the byte range of each field, which starts with the field's length, or -1 for NULL. Calls `endRow`
 * with the byte range of each message, after its fields. Returns the number of rows.
 */
export function forEachField(
  rows: Buffer,
  visit: (column: number, from: number, to: number) => unknown,
  endRow?: (from: number, to: number) => unknown,
): number {
  let rowCount = 0;
  for (let at = 0; at < rows.length; rowCount++) {
    const start = at;
    const count = rows.readUInt16BE(at + 5);
    at += HEADER_BYTES;
    for (let column = 0; column < count; column++)
      visit(column, at, (at += LENGTH_BYTES + Math.max(0, rows.readInt32BE(at))));
    endRow?.(start, at);
  }
  return rowCount;
}

/** Decodes rows in text format. */
export function decodeRows(bytes: Buffer): (string | null)[][] {
  const rows: (string | null)[][] = [];
  const row: (string | null)[] = [];
  forEachField(
    bytes,
    (_, from, to) => row.push(bytes.readInt32BE(from) < 0 ? null : bytes.toString('utf8', from + LENGTH_BYTES, to)),
    () => rows.push(row.splice(0)),
  );
  return rows;
}

/** Sorts rows by their last column, which is a number in decimal digits, and removes that column. Changes `rows`. */
export function inNumberedOrder(rows: Buffer): Buffer {
  const numbered: { readonly number: number; readonly row: Buffer }[] = [];
  let last = { column: 0, from: 0 };
  forEachField(
    rows,
    (column, from) => (last = { column, from }),
    (from, to) => {
      const row = rows.subarray(from, last.from);
      row.writeUInt32BE(row.length - 1, 1);
      row.writeUInt16BE(last.column, 5);
      numbered.push({ number: Number(rows.toString('latin1', last.from + LENGTH_BYTES, to)), row });
    },
  );
  return Buffer.concat(numbered.sort((a, b) => a.number - b.number).map(({ row }) => row));
}
