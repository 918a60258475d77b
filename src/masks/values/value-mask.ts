/**
 * Turns a rule into a function on values in Postgres' text format. Masks run in this process, so neither Postgres
 * server learns the secret.
 *
 * A refresh finds a row by masking its old key again. No mask may therefore change between releases.
 */
import {
  type JsonPathRule,
  type MaskRule,
  PLAUSIBLE_KINDS,
  type PlausibleKind,
  type ValueRule,
} from '../../api/masks/rules.ts';
import { dateShift, maskBytes, maskFloat, maskNumber, maskText, maskUuid } from './formats.ts';
import { keyFor } from './keyed-hash.ts';
import { lengthNeeded, plausibleMask } from './plausible.ts';

export type ValueMask = (value: string) => string;

/** The masking rules that Strata computes in JavaScript. The others become part of the query that reads the source. */
export type ComputedRule = Exclude<MaskRule, { readonly kind: 'keep' | 'null' | 'constant' | 'sql' | 'cases' }>;

/** Everything apart from the rule and the secret that determines a column's mask. */
export interface ValueShape {
  /** The name in `pg_type` of the type below all domains and arrays. */
  readonly baseType: string;
  readonly isArray: boolean;
  readonly lengthMax: number | null;
  readonly isUnique: boolean;
  readonly isCaseInsensitive: boolean;
}

const TEXT_TYPES = ['text', 'varchar', 'bpchar', 'citext', 'name'];
const NUMBER_TYPES = ['int2', 'int4', 'int8', 'numeric', 'float4', 'float8'];
const DATE_TYPES = ['date', 'timestamp', 'timestamptz'];
const JSON_TEXT: ValueShape = {
  baseType: 'text',
  isArray: false,
  lengthMax: null,
  isUnique: false,
  isCaseInsensitive: false,
};
/** Matches an element of an array, quoted or not. */
const ELEMENT = /"([^"\\]*(?:\\.[^"\\]*)*)"|[^{},"]+/gs;

export function isComputed(rule: MaskRule): rule is ComputedRule {
  return !['keep', 'null', 'constant', 'sql', 'cases'].includes(rule.kind);
}

/** Returns why a mask does not fit a column, or undefined if it fits. */
export function misfitOf(kind: ComputedRule['kind'], shape: ValueShape): string | undefined {
  const { baseType, lengthMax, isUnique } = shape;
  if (!typesFor(kind).includes(baseType)) return `it does not apply to type ${baseType}`;
  const needed = isPlausible(kind) ? lengthNeeded(kind, isUnique) : 0;
  return needed > (lengthMax ?? Infinity) ? `it needs ${needed} characters, and only ${lengthMax} fit` : undefined;
}

export function valueMask(rule: ComputedRule, shape: ValueShape, secret: string): ValueMask {
  const mask = rule.kind === 'json' ? jsonMask(rule.paths, rule.others, secret) : scalarMask(rule, shape, secret);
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
  if (kind === 'hash') return [...TEXT_TYPES, ...NUMBER_TYPES, 'uuid', 'bytea'];
  if (kind === 'shift') return DATE_TYPES;
  if (kind === 'json') return ['json', 'jsonb'];
  return kind === 'ip' ? [...TEXT_TYPES, 'inet'] : TEXT_TYPES;
}

function scalarMask(
  rule: Exclude<ComputedRule, { kind: 'json' }>,
  { baseType, lengthMax, isUnique, isCaseInsensitive }: ValueShape,
  secret: string,
): (value: string) => string | undefined {
  const key = keyFor(secret, rule.kind);
  if (rule.kind === 'shift') return dateShift(key, rule.days, rule.keepsOrder === true);
  if (baseType === 'float4') return (value) => maskFloat(key, value, Math.fround);
  if (baseType === 'float8') return (value) => maskFloat(key, value, Number);
  if (NUMBER_TYPES.includes(baseType)) return (value) => maskNumber(key, value);
  if (baseType === 'uuid') return (value) => maskUuid(key, value);
  if (baseType === 'bytea') return (value) => maskBytes(key, value);
  const room = lengthMax ?? Infinity;
  const mask: ValueMask =
    rule.kind === 'hash' ? (value) => maskText(key, value, room) : plausibleMask(rule.kind, key, room, isUnique);
  // Values that Postgres considers equal must get equal masks.
  return (value) => {
    let end = value.length;
    while (baseType === 'bpchar' && value[end - 1] === ' ') end--;
    if (end === 0) return '';
    return mask(isCaseInsensitive ? value.slice(0, end).toLowerCase() : value.slice(0, end));
  };
}

/** Node's JSON can keep a number as its source text, so that no digit is lost. */
const EXACT = JSON as unknown as {
  parse(text: string, reviver: (key: string, value: unknown, context: { source?: string }) => unknown): unknown;
  rawJSON(text: string): unknown;
  isRawJSON(value: unknown): value is { readonly rawJSON: string };
};

type NodeMask = (node: unknown) => unknown;

function jsonMask(paths: readonly JsonPathRule[], others: 'remove' | 'keep', secret: string): ValueMask {
  const wildcards = ({ path }: JsonPathRule): number => path.filter((step) => step === '*').length;
  const all = paths
    .toSorted((a, b) => wildcards(a) - wildcards(b))
    .map(({ path, rule }) => ({ path, mask: nodeMask(rule, secret), isNamed: true }));
  /**
   * Returns undefined for a node that is removed. `matching` has the rest of each path that leads to or through the
   * node, and `inherited` is the mask of the nearest enclosing path.
   */
  const visit = (node: unknown, matching: typeof all, inherited: NodeMask | undefined): unknown => {
    const own = matching.find(({ path }) => path.length === 0)?.mask;
    const deeper = matching.filter(({ path }) => path.length > 0);
    if (deeper.length === 0) return (own ?? inherited)?.(node);
    // A string can occur where a path expects an object, for example as encoded JSON. It must not be copied unmasked.
    if (!isContainer(node)) return own ? own(node) : deeper.some(({ isNamed }) => isNamed) ? null : inherited?.(node);
    return mapChildren(node, (child, name) => {
      const next = deeper.flatMap((each) => {
        const [step, ...path] = each.path;
        if (step === '*' || step === name) return [{ ...each, path, isNamed: step === name }];
        // A key applies to the elements of an array too, as in the lax mode of SQL/JSON paths.
        return Array.isArray(node) && !/^\d+$/.test(step!) ? [each] : [];
      });
      return visit(child, next, own ?? inherited);
    });
  };
  return (text) => {
    const document = EXACT.parse(text, (_, value, { source }) =>
      typeof value === 'number' ? EXACT.rawJSON(source!) : value,
    );
    const masked = visit(document, all, others === 'keep' ? (node) => node : undefined);
    return JSON.stringify(masked === undefined ? emptied(document) : masked);
  };
}

function nodeMask(rule: ValueRule, secret: string): NodeMask {
  if (rule.kind === 'keep') return (node) => node;
  if (rule.kind === 'null') return () => null;
  if (rule.kind === 'constant') return (node) => (node === null ? null : rule.value);
  const ofText = scalarMask(rule, JSON_TEXT, secret);
  const ofNumber = scalarMask({ kind: 'hash' }, { ...JSON_TEXT, baseType: 'numeric' }, secret);
  const mask: NodeMask = (node) => {
    if (typeof node === 'string') return ofText(node) ?? null;
    if (EXACT.isRawJSON(node)) return EXACT.rawJSON(ofNumber(node.rawJSON)!);
    return isContainer(node) ? mapChildren(node, mask) : node;
  };
  return mask;
}

function isContainer(node: unknown): node is object {
  return typeof node === 'object' && node !== null && !EXACT.isRawJSON(node);
}

function emptied(node: unknown): unknown {
  return isContainer(node) ? mapChildren(node, () => undefined) : null;
}

function mapChildren(node: object, map: (child: unknown, name: string) => unknown): unknown {
  const children = Object.entries(node)
    .map(([name, child]) => [name, map(child, name)] as const)
    .filter(([, child]) => child !== undefined);
  return Array.isArray(node) ? children.map(([, child]) => child) : Object.fromEntries(children);
}
