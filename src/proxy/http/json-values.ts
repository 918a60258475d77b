/**
 * Converts values from Postgres' text format to JSON, for clients that did not request raw text. Types with a JSON
 * equivalent are converted. int8, numeric, dates and all other types stay strings, so no digit is lost. Type OIDs:
 * https://github.com/postgres/postgres/blob/master/src/include/catalog/pg_type.dat
 */
import { ProtocolError } from '../../postgres/wire.ts';
import { runAtOnce, SLICE_LENGTH, type Sliced, sliceEnd, TextBuilder } from './slices.ts';

const BOOL = 16;
const INT2 = 21;
const INT4 = 23;
const JSON_TYPE = 114;
const FLOAT4 = 700;
const FLOAT8 = 701;
const JSONB = 3802;
export const TEXT = 25;
const BOX_ARRAY = 1020;

/** Maps each array type whose elements have a JSON equivalent to its element type. */
const ELEMENT_TYPES: ReadonlyMap<number, number> = new Map([
  [1000, BOOL],
  [1005, INT2],
  [1007, INT4],
  [199, JSON_TYPE],
  [1021, FLOAT4],
  [1022, FLOAT8],
  [3807, JSONB],
]);
/** All other built-in array types. Their elements become strings. */
const TEXT_ARRAYS: ReadonlySet<number> = new Set([
  ...[143, 210, 270, 271, 272, 273, 629, 651, 719, 775, 791, 1001, 1002, 1003, 1006, 1008, 1009, 1010, 1011, 1012],
  ...[1013, 1014, 1015, 1016, 1017, 1018, 1019, BOX_ARRAY, 1027, 1028, 1034, 1040, 1041, 1115, 1182, 1183, 1185, 1187],
  ...[1231, 1263, 1270, 1561, 1563, 2201, 2207, 2208, 2209, 2210, 2211, 2949, 2951, 3221, 3643, 3644, 3645, 3735, 3770],
  ...[3905, 3907, 3909, 3911, 3913, 3927, 4073, 4090, 4097, 4192, 5039, 6150, 6151, 6152, 6153, 6155, 6157],
]);

/** Returns the JSON text for a value of the given type. */
export function toJson(text: string, typeId: number): string {
  if (elementTypeOf(typeId) === undefined) return scalarToJson(text, typeId);
  const json = new TextBuilder();
  runAtOnce(writeJson(text, typeId, (piece) => json.add(piece)));
  return json.finish();
}

/** Like `toJson`, for a value of any length. `write` receives the JSON text in pieces. */
export function* writeJson(text: string, typeId: number, write: (json: string) => void): Sliced<void> {
  const elementType = elementTypeOf(typeId);
  if (elementType !== undefined) return yield* writeArray(text, elementType, typeId === BOX_ARRAY ? ';' : ',', write);
  if (text.length <= SLICE_LENGTH) return write(scalarToJson(text, typeId));
  const quote = typeId === JSON_TYPE || typeId === JSONB ? '' : '"';
  write(quote);
  for (let at = 0; at < text.length;) {
    const piece = text.slice(at, (at = sliceEnd(text, at)));
    write(quote === '' ? piece : JSON.stringify(piece).slice(1, -1));
    yield;
  }
  write(quote);
}

function elementTypeOf(typeId: number): number | undefined {
  return ELEMENT_TYPES.get(typeId) ?? (TEXT_ARRAYS.has(typeId) ? TEXT : undefined);
}

function scalarToJson(text: string, typeId: number): string {
  switch (typeId) {
    case BOOL:
      return text === 't' ? 'true' : 'false';
    case INT2:
    case INT4:
    case JSON_TYPE:
    case JSONB:
      return text;
    case FLOAT4:
    case FLOAT8:
      return /^[-\d]/.test(text) && text !== '-Infinity' ? text : JSON.stringify(text);
    default:
      return JSON.stringify(text);
  }
}

/**
 * Converts an array literal such as `{1,NULL,"a b",{…}}`, which may start with bounds such as `[0:2]=`. See
 * https://www.postgresql.org/docs/17/arrays.html#ARRAYS-IO
 */
function* writeArray(
  text: string,
  elementType: number,
  delimiter: string,
  write: (json: string) => void,
): Sliced<void> {
  let at = text.startsWith('[') ? text.indexOf('=') + 1 : 0;
  let pausedAt = at;
  while (at < text.length) {
    const character = text[at]!;
    if (character === '{' || character === '}') {
      write(character === '{' ? '[' : ']');
      at++;
    } else if (character === delimiter) {
      write(',');
      at++;
    } else if (character === '"') {
      const { element, end } = yield* readQuoted(text, at + 1);
      yield* writeJson(element, elementType, write);
      at = end + 1;
    } else {
      let end = at;
      while (end < text.length && text[end] !== delimiter && text[end] !== '}') end++;
      const element = text.slice(at, end);
      if (element === 'NULL') write('null');
      else yield* writeJson(element, elementType, write);
      at = end;
    }
    if (at - pausedAt < SLICE_LENGTH) continue;
    pausedAt = at;
    yield;
  }
}

/** Reads a quoted array element. `end` is the position of the closing quote. */
function* readQuoted(text: string, start: number): Sliced<{ readonly element: string; readonly end: number }> {
  const element = new TextBuilder();
  let from = start;
  for (let at = start, count = 1; at < text.length; at++, count++) {
    if (text[at] === '"' || text[at] === '\\') {
      element.add(text.slice(from, at));
      if (text[at] === '"') return { element: element.finish(), end: at };
      from = ++at;
    }
    if (count % SLICE_LENGTH === 0) yield;
  }
  throw new ProtocolError('unterminated quoted array element');
}
