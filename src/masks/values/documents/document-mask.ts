/** The masks of documents: the rules `json` and `yaml`, and `scramble` on a value that can be a document. */
import type { DocumentRule, JsonPathRule } from '../../../api/masks/rules.ts';
import { maskNumber, maskText } from '../formats.ts';
import { isIsoDate, isoDateHash, isoDateShift } from '../iso-dates.ts';
import { keyFor } from '../keyed-hash.ts';
import { scalarMask, TEXT_TYPES, unpadded, type ValueMask, type ValueShape } from '../scalar-mask.ts';
import { scrambleText } from '../scramble.ts';
import { maskHstore } from './hstore.ts';
import { maskJson } from './json.ts';
import { type Action, type Context, maskAction, NULL, Position } from './position.ts';
import { hasYamlHeader, maskYaml } from './yaml.ts';

type Rule = DocumentRule | { readonly kind: 'scramble' };

const KEEP: Action = { kind: 'keep', apply: (scalar) => scalar };
const JSON_CONTAINER = /^\s*[[{]/;
/** Each level of documents in strings can double the length of the result, because it escapes the level below. */
const EMBEDDED_DEPTH_MAX = 3;

/** A value of type `json` or `jsonb` that cannot be read, because it is nested too deeply, is emptied. */
export function documentMask(rule: Rule, shape: ValueShape, secret: string): (text: string) => string | undefined {
  const top = topOf(rule, secret, false);
  if (shape.baseType === 'hstore') return (text) => maskHstore(text, top);
  if (TEXT_TYPES.includes(shape.baseType)) return unpadded(shape, textColumnMask(rule, shape, secret, top));
  return (text) =>
    guarded(() => maskJson(text, top, hasScramble(rule) ? scalarPosition(text, top) : top)) ??
    { '[': '[]', '{': '{}' }[text.trimStart()[0]!] ??
    'null';
}

/** A text column can hold anything, so this mask never fails. It masks a text that is no document as plain text. */
function textColumnMask(rule: Rule, shape: ValueShape, secret: string, top: Position): ValueMask {
  const plain = scrambleText(shape, secret);
  const room = shape.lengthMax ?? Infinity;
  const mask = (text: string, position: Position): string | undefined => {
    if (rule.kind === 'scramble') return maskEmbedded(text, position);
    if (rule.kind === 'json') return guarded(() => maskJson(text, position, scalarPosition(text, position)));
    return maskEmbedded(text, position) ?? guarded(() => maskYaml(text, position));
  };
  // If the result is too long, use masks that keep the length of each value. If that fails too, remove all values.
  const shorter = [topOf(rule, secret, true), topOf({ kind: 'json', paths: [], others: 'remove' }, secret, true)];
  const fits = (text: string): boolean => text.length <= room || Array.from(text).length <= room;
  return (text) => {
    for (const position of [top, ...shorter]) {
      const masked = mask(text, position);
      if (masked === undefined) break;
      if (fits(masked)) return masked;
    }
    return plain(text);
  };
}

/** No path matches a document that is a single scalar, unless that is a string with JSON in it. */
function scalarPosition(text: string, top: Position): Position {
  if (!text.trimStart().startsWith('"')) return top.scrambled();
  const inner = guarded(() => JSON.parse(text) as string);
  return inner !== undefined && maskEmbedded(inner, top) !== undefined ? top : top.scrambled();
}

function maskEmbedded(text: string, position: Position): string | undefined {
  if (JSON_CONTAINER.test(text)) return guarded(() => maskJson(text, position));
  return hasYamlHeader(text) ? guarded(() => maskYaml(text, position)) : undefined;
}

/** Returns undefined for a document that cannot be processed, for example because it is nested too deeply. */
function guarded(mask: () => string | undefined): string | undefined {
  try {
    return mask();
  } catch {
    return undefined;
  }
}

function hasScramble(rule: Rule): boolean {
  return rule.kind === 'scramble' || rule.paths.some((each) => each.rule.kind === 'scramble');
}

function topOf(rule: Rule, secret: string, keepsLength: boolean): Position {
  const shape = { baseType: 'text', isArray: false, lengthMax: null, isUnique: false, isCaseInsensitive: false };
  const key = keyFor(secret, 'hash');
  const ofNumber: ValueMask = (text) => maskNumber(key, text);
  const fitted = (mask: (text: string) => string | undefined) => (text: string) => {
    const masked = mask(text);
    return keepsLength && masked !== undefined && masked.length > text.length ? maskText(key, text, 0) : masked;
  };
  const scramble = maskAction('scramble', fitted(scrambleText(shape, secret)), ofNumber);
  const actionOf = (each: JsonPathRule['rule']): Action => {
    if (each.kind === 'keep') return KEEP;
    if (each.kind === 'scramble') return scramble;
    if (each.kind === 'null') return { kind: 'replace', apply: () => NULL };
    if (each.kind === 'constant') {
      const constant = { type: each.isJson ? 'json' : 'string', text: each.value } as const;
      return { kind: 'replace', apply: ({ type }) => (type === 'null' ? NULL : constant) };
    }
    const mask = scalarMask(each, shape, secret);
    const isShift = each.kind === 'shift';
    const ofDate = isShift ? isoDateShift(secret, each.days, each.keepsOrder === true) : isoDateHash(secret);
    const ofString = (text: string): string | undefined => {
      if (isIsoDate(text)) return ofDate(text);
      // `shift` keeps all that follows a date, so it must not get a sentence that begins with one.
      if (isShift) return /^-?infinity$/.test(text) ? text : undefined;
      // `hash` keeps the length, so it could not hide these two.
      return each.kind === 'hash' && (text === 'true' || text === 'false') ? text : mask(text);
    };
    return maskAction('mask', fitted(ofString), ofNumber);
  };
  let depth = 0;
  const embedded: Context['embedded'] = (text, position) => {
    if (depth === EMBEDDED_DEPTH_MAX) return undefined;
    depth++;
    try {
      return maskEmbedded(text, position);
    } finally {
      depth--;
    }
  };
  const context: Context = { scramble, embedded };
  if (rule.kind === 'scramble') return new Position(context, [], scramble);
  const wildcards = ({ path }: JsonPathRule): number => path.filter((step) => step === '*').length;
  const paths = rule.paths
    .toSorted((a, b) => wildcards(a) - wildcards(b))
    .map((each) => ({ steps: each.path, action: actionOf(each.rule), isNamed: true }));
  return new Position(context, paths, rule.others === 'keep' ? KEEP : undefined);
}
