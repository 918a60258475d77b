/** The masks of single values: what a rule does to a cell, an element of an array, or a string in a document. */
import type { PlausibleKind, ValueRule } from '../../api/masks/rules.ts';
import { dateShift, maskBytes, maskFloat, maskMoney, maskNumber, maskText, maskUuid } from './formats.ts';
import { withinLimits } from './date-limits.ts';
import { keyFor } from './keyed-hash.ts';
import { capitalized, inCaseOf } from './letter-case.ts';
import { passwordMask } from './password.ts';
import { phoneMask } from './phone.ts';
import { plausibleMask } from './plausible.ts';

export type ValueMask = (value: string) => string;

export type ScalarRule = Extract<ValueRule, { readonly kind: PlausibleKind | 'hash' | 'password' | 'shift' }>;

/** Everything apart from the rule and the secret that determines a column's mask. */
export interface ValueShape {
  /** The name in `pg_type` of the type below all domains and arrays. */
  readonly baseType: string;
  readonly isArray: boolean;
  readonly lengthMax: number | null;
  readonly isUnique: boolean;
  readonly isCaseInsensitive: boolean;
}

export const TEXT_TYPES = ['text', 'varchar', 'bpchar', 'citext', 'name'];
export const NUMBER_TYPES = ['int2', 'int4', 'int8', 'numeric', 'float4', 'float8'];
export const UUID = /^[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}$/i;

/** The mask returns undefined if the rule is `shift`, and the value is not a date. */
export function scalarMask(rule: ScalarRule, shape: ValueShape, secret: string): (value: string) => string | undefined {
  const { baseType } = shape;
  if (rule.kind === 'password') return passwordMask(rule.value, shape, secret);
  const key = keyFor(secret, rule.kind);
  if (rule.kind === 'shift') {
    const keepsOrder = rule.keepsOrder === true;
    return withinLimits(dateShift(key, rule.days, keepsOrder), baseType, keepsOrder);
  }
  if (baseType === 'float4') return (value) => maskFloat(key, value, Math.fround);
  if (baseType === 'float8') return (value) => maskFloat(key, value, Number);
  if (NUMBER_TYPES.includes(baseType)) return (value) => maskNumber(key, value);
  if (baseType === 'money') return (value) => maskMoney(key, value);
  if (baseType === 'uuid') return (value) => maskUuid(key, value);
  if (baseType === 'bytea') return (value) => maskBytes(key, value);
  return unpadded(shape, textMask(rule.kind, shape, secret));
}

/** Ignores the padding of `char(n)`, as Postgres does in comparisons. An empty text stays empty. */
export function unpadded({ baseType }: ValueShape, mask: ValueMask): ValueMask {
  return (value) => {
    let end = value.length;
    while (baseType === 'bpchar' && value[end - 1] === ' ') end--;
    return end === 0 ? '' : mask(value.slice(0, end));
  };
}

/** Returns true if a text consists of e-mail addresses with commas or semicolons between them. */
export function isAddressList(text: string): boolean {
  if (!/[,;]/.test(text) || !text.includes('@')) return false;
  return text.split(/[,;]/).every((part) => /^([^\s@{["]+@[^\s@]+)?$/.test(part.trim()));
}

export function textMask(kind: PlausibleKind | 'hash', shape: ValueShape, secret: string): ValueMask {
  const { isUnique, isCaseInsensitive } = shape;
  const key = keyFor(secret, kind);
  const room = shape.lengthMax ?? Infinity;
  if (kind === 'phone') return phoneMask(key, room, isUnique);
  const mask: ValueMask =
    kind === 'hash' ? (text) => maskText(key, text, room) : plausibleMask(kind, key, room, isUnique);
  // The path of a URL is case-sensitive, and prose has no usual spelling.
  if (kind === 'url' || kind === 'text') {
    return isCaseInsensitive ? (text) => mask(text.toLowerCase()) : mask;
  }
  if (kind === 'hash') {
    return (text) => {
      if (text.length !== 36 || !UUID.test(text)) return mask(text);
      return inCaseOf(key, text, mask(text.toLowerCase()));
    };
  }
  if (kind === 'email' || kind === 'username' || kind === 'ip') {
    const maskOne: ValueMask = (text) => {
      const masked = mask(text.toLowerCase());
      const end = kind === 'email' ? masked.indexOf('@') : masked.length;
      return inCaseOf(key, text, masked.slice(0, end)) + masked.slice(end);
    };
    if (kind !== 'email') return maskOne;
    return (text) => {
      const list = isAddressList(text) ? text.replace(/[^\s,;]+/g, maskOne) : undefined;
      return list !== undefined && list.length <= room ? list : maskOne(text);
    };
  }
  // A name in a case-insensitive column gets the mask that its usual spelling has in other columns.
  return isCaseInsensitive ? (text) => mask(capitalized(text)) : mask;
}
