/** Masks the fields of lines in COPY's text format. The bytes of kept columns are never decoded. */
import { StrataError } from '../../base/errors.ts';
import { type ByteMask, DECLINED, VALUE_BYTES_MAX } from '../values/byte-masks.ts';
import type { ValueMask } from '../values/value-mask.ts';

export interface FieldMask {
  /** Reads and writes a field as a Latin-1 string, with COPY's escapes. */
  readonly mask: ValueMask;
  readonly shortcut: ByteMask | undefined;
}

const [TAB, NEWLINE, SPACE, BACKSLASH, TILDE] = [0x09, 0x0a, 0x20, 0x5c, 0x7e];
/** Up to this length, a loop is faster than a call of a native function. */
const LOOP_BYTES_MAX = 64;

/** `masks` ends with the last masked column, which is the last of the row if `isLastMasked` is true. */
export function maskLines(batch: Buffer, masks: readonly (FieldMask | undefined)[], isLastMasked: boolean): Buffer {
  // Without `isLastMasked`, the remaining columns count as one more field.
  const last = isLastMasked ? masks.length - 1 : masks.length;
  let output: Buffer = Buffer.allocUnsafe(2 * batch.length);
  let text: string | undefined;
  let at = 0;
  for (let start = 0, column = 0; start < batch.length; column = column === last ? 0 : column + 1) {
    const terminator = column === last ? NEWLINE : TAB;
    const field = column < masks.length ? masks[column] : undefined;
    const plainTo = plainEnd(batch, start, field?.shortcut === undefined ? LOOP_BYTES_MAX : VALUE_BYTES_MAX);
    const end = batch[plainTo] === terminator ? plainTo : endOf(batch, plainTo, terminator);
    output = withRoom(output, at, end - start + VALUE_BYTES_MAX + 1);
    if (field === undefined) at = copy(batch, start, end, output, at);
    else {
      const isPlain = end === plainTo && end > start;
      const to = isPlain && field.shortcut !== undefined ? field.shortcut(batch, start, end, output, at) : DECLINED;
      if (to === DECLINED) {
        const masked = field.mask((text ??= batch.toString('latin1')).slice(start, end));
        output = withRoom(output, at, masked.length + 1);
        at = write(masked, output, at);
      } else at = to;
    }
    output[at++] = terminator;
    start = end + 1;
  }
  return output.subarray(0, at);
}

/** Skips up to `lengthMax` printable ASCII characters that are not escaped. */
function plainEnd(batch: Buffer, start: number, lengthMax: number): number {
  const limit = Math.min(batch.length - 1, start + lengthMax);
  let at = start;
  for (let code; at < limit && (code = batch[at]!) >= SPACE && code <= TILDE && code !== BACKSLASH;) at++;
  return at;
}

function endOf(batch: Buffer, start: number, terminator: number): number {
  const limit = Math.min(batch.length, start + LOOP_BYTES_MAX);
  for (let at = start; at < limit; at++) if (batch[at] === terminator) return at;
  const end = batch.indexOf(terminator, limit);
  if (end < 0) throw new StrataError('conflict', 'the source returned too few columns: check the SQL expressions');
  return end;
}

function withRoom(output: Buffer, usedBytes: number, neededBytes: number): Buffer {
  if (usedBytes + neededBytes <= output.length) return output;
  const larger = Buffer.allocUnsafe(2 * usedBytes + neededBytes);
  output.copy(larger, 0, 0, usedBytes);
  return larger;
}

function copy(batch: Buffer, start: number, end: number, output: Buffer, at: number): number {
  if (end - start > LOOP_BYTES_MAX) return at + batch.copy(output, at, start, end);
  for (let i = start; i < end; i++) output[at++] = batch[i]!;
  return at;
}

function write(text: string, output: Buffer, at: number): number {
  if (text.length > LOOP_BYTES_MAX / 4) return at + output.write(text, at, 'latin1');
  for (let i = 0; i < text.length; i++) output[at++] = text.charCodeAt(i);
  return at;
}
