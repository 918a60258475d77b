/**
 * Turns a rule into a function on values in Postgres' text format. Masks run in this process, so neither Postgres
 * server learns the secret.
 *
 * A refresh finds a row by masking its old key again. A change of any result must raise `MASK_VERSION`.
 */
import {
  DEFAULT_SHIFT_DAYS,
  isDocumentRule,
  type MaskRule,
  PLAUSIBLE_KINDS,
  type PlausibleKind,
} from '../../api/masks/rules.ts';
import { documentMask } from './documents/document-mask.ts';
import { PASSWORD_LENGTH_MIN } from './password.ts';
import { lengthNeeded } from './plausible.ts';
import { NUMBER_TYPES, scalarMask, TEXT_TYPES, type ValueMask, type ValueShape } from './scalar-mask.ts';

export type { ValueMask, ValueShape };

/** The masking rules that Strata computes in JavaScript. The others become part of the query that reads the source. */
export type ComputedRule = Exclude<MaskRule, { readonly kind: 'keep' | 'null' | 'constant' | 'sql' | 'cases' }>;

const DATE_TYPES = ['date', 'timestamp', 'timestamptz'];
const DOCUMENT_TYPES = ['json', 'jsonb', 'hstore'];
/** Matches an element of an array, quoted or not. */
const ELEMENT = /"([^"\\]*(?:\\.[^"\\]*)*)"|[^{},"]+/gs;

export function isComputed(rule: MaskRule): rule is ComputedRule {
  return !['keep', 'null', 'constant', 'sql', 'cases'].includes(rule.kind);
}

/** Returns true if a mask's result can have characters that the value lacks, and that COPY must escape. */
export function isNested(rule: ComputedRule, shape: ValueShape): boolean {
  return shape.isArray || isDocumentRule(rule) || rule.kind === 'scramble';
}

export function isShift({ kind }: MaskRule, { baseType }: ValueShape): boolean {
  return kind === 'shift' || (kind === 'scramble' && DATE_TYPES.includes(baseType));
}

/** Returns why a mask does not fit a column, or undefined if it fits. */
export function misfitOf(kind: ComputedRule['kind'], shape: ValueShape): string | undefined {
  const { baseType, lengthMax, isUnique } = shape;
  if (!typesFor(kind).includes(baseType)) return `it does not apply to type ${baseType}`;
  const needed = isPlausible(kind) ? lengthNeeded(kind, isUnique) : kind === 'password' ? PASSWORD_LENGTH_MIN : 0;
  return needed > (lengthMax ?? Infinity) ? `it needs ${needed} characters, and only ${lengthMax} fit` : undefined;
}

export function valueMask(rule: ComputedRule, shape: ValueShape, secret: string): ValueMask {
  const mask = elementMask(rule, shape, secret);
  const strict = (value: string): string => {
    const masked = mask(value);
    if (masked === undefined) throw new Error('the value has an unexpected format');
    return masked;
  };
  if (!shape.isArray) return strict;
  return (array) => {
    const start = array.indexOf('{');
    const elements = array.slice(start).replace(ELEMENT, (element, quoted: string | undefined) => {
      if (element === 'NULL') return element;
      return `"${strict(quoted?.replace(/\\(.)/gs, '$1') ?? element).replace(/["\\]/g, '\\$&')}"`;
    });
    return array.slice(0, start) + elements;
  };
}

function isPlausible(kind: string): kind is PlausibleKind {
  return (PLAUSIBLE_KINDS as readonly string[]).includes(kind);
}

function typesFor(kind: ComputedRule['kind']): readonly string[] {
  if (kind === 'hash') return [...TEXT_TYPES, ...NUMBER_TYPES, 'money', 'uuid', 'bytea'];
  if (kind === 'scramble') return [...typesFor('hash'), ...DATE_TYPES, ...DOCUMENT_TYPES, 'inet'];
  if (kind === 'password') return [...TEXT_TYPES, 'bytea'];
  if (kind === 'shift') return DATE_TYPES;
  if (kind === 'json') return [...DOCUMENT_TYPES, ...TEXT_TYPES];
  return kind === 'ip' ? [...TEXT_TYPES, 'inet'] : TEXT_TYPES;
}

function elementMask(rule: ComputedRule, shape: ValueShape, secret: string): (value: string) => string | undefined {
  if (isDocumentRule(rule)) return documentMask(rule, shape, secret);
  if (rule.kind !== 'scramble') return scalarMask(rule, shape, secret);
  const { baseType } = shape;
  if ([...TEXT_TYPES, ...DOCUMENT_TYPES].includes(baseType)) return documentMask(rule, shape, secret);
  if (DATE_TYPES.includes(baseType)) return scalarMask({ kind: 'shift', days: DEFAULT_SHIFT_DAYS }, shape, secret);
  return scalarMask({ kind: baseType === 'inet' ? 'ip' : 'hash' }, shape, secret);
}
