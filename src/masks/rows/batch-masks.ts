/** Builds the function that masks a table's rows in COPY's text format, from data that a thread can receive. */
import { alternativesOf, type MaskRule } from '../../api/masks/rules.ts';
import { StrataError } from '../../base/errors.ts';
import { byteMask } from '../values/byte-masks.ts';
import { isComputed, isNested, type ValueMask, valueMask, type ValueShape } from '../values/value-mask.ts';
import { type FieldMask, maskLines } from './masked-lines.ts';

export interface MaskRecipe {
  /** `name` is the qualified name of the column, for errors. */
  readonly columns: readonly { readonly rule: MaskRule; readonly shape: ValueShape; readonly name: string }[];
  readonly secret: string;
}

/** Masks a batch of whole lines. */
export type BatchMask = (batch: Buffer) => Buffer;

export const NULL = '\\N';
const IS_ENCODED = /[\\\x80-\xff]/;
const NEEDS_ENCODING = /[^ -[\]-~]/;
const ESCAPES: Readonly<Record<string, string>> = { b: '\b', f: '\f', n: '\n', r: '\r', t: '\t', v: '\v', '\\': '\\' };
const ESCAPED: Readonly<Record<string, string>> = { '\n': '\\n', '\r': '\\r', '\t': '\\t', '\\': '\\\\' };

/** Returns undefined if the source's rows need no masking here. */
export function batchMask({ columns, secret }: MaskRecipe): BatchMask | undefined {
  const masks = columns.map(({ rule, shape, name }) => ruleMask(rule, shape, name, secret));
  while (masks.length > 0 && masks.at(-1) === undefined) masks.pop();
  return masks.length === 0 ? undefined : (batch) => maskLines(batch, masks, masks.length === columns.length);
}

/** Returns what turns a field from the source into the masked one, or undefined if they are the same. */
function ruleMask(rule: MaskRule, shape: ValueShape, column: string, secret: string): FieldMask | undefined {
  if (rule.kind === 'sql') return rule.mask && ruleMask(rule.mask, shape, column, secret);
  if (isComputed(rule)) {
    const mask = fieldMask(valueMask(rule, shape, secret), column, isNested(rule, shape));
    return { mask, shortcut: byteMask(rule, shape, secret) };
  }
  if (rule.kind !== 'cases') return undefined;
  const masks = alternativesOf(rule).map((each) => ruleMask(each, shape, column, secret)?.mask ?? String);
  const mask: ValueMask = (field) => {
    if (field === NULL) return field;
    const end = field.indexOf(':');
    return masks[Number(field.slice(0, end))]!(field.slice(end + 1));
  };
  return { mask, shortcut: undefined };
}

/**
 * Wraps a mask so that it reads and writes fields in COPY's text format. A field without escapes needs none after
 * masking, unless it is an array or a JSON document (`isNested`).
 */
function fieldMask(mask: ValueMask, column: string, isNested: boolean): ValueMask {
  return (field) => {
    if (field === NULL) return field;
    const isEncoded = IS_ENCODED.test(field);
    let masked: string;
    try {
      masked = mask(isEncoded ? unescaped(Buffer.from(field, 'latin1').toString()) : field);
    } catch {
      // Discard the original error, because it may quote the unmasked value.
      throw new StrataError('conflict', `could not mask a value of column ${column}: choose another rule`);
    }
    if (!(isEncoded || isNested) || !NEEDS_ENCODING.test(masked)) return masked;
    return Buffer.from(masked.replace(/[\n\r\t\\]/g, (character) => ESCAPED[character]!)).toString('latin1');
  };
}

export function unescaped(field: string): string {
  return field.includes('\\') ? field.replace(/\\(.)/g, (_, letter: string) => ESCAPES[letter] ?? letter) : field;
}
