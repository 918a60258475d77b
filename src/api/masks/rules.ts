/**
 * The parsed rules of a masked branch. They are plain JSON. Names are exactly as in the catalog, without quotes.
 *
 * Every mask is a function of the value and the branch's secret, so equal values stay equal. NULL stays NULL, except
 * under an SQL expression. A mask on an array column applies to each element.
 */
import type { Seeds } from './seeds.ts';

/** The masks that replace text with a plausible value. `ip` also applies to `inet`. */
export const PLAUSIBLE_KINDS = [
  'email',
  'name',
  'first_name',
  'last_name',
  'username',
  'phone',
  'address',
  'city',
  'company',
  'url',
  'ip',
  'text',
] as const;
export type PlausibleKind = (typeof PLAUSIBLE_KINDS)[number];

export const DEFAULT_SHIFT_DAYS = 180;

/**
 * Identifies the results of the masks. A refresh finds a row by masking its old key again, so any change of a result
 * must raise this number. A masked branch that has another version gets a full copy at its next refresh.
 */
export const MASK_VERSION = 4;

/** A rule that states its result also applies to the values of the reference, unless it has `keepsSeeds`. */
interface SeedChoice {
  readonly keepsSeeds?: true;
}

/** A rule for one value: a cell, an element of an array, or a part of a JSON document. */
export type ValueRule =
  | { readonly kind: 'keep' }
  | ({ readonly kind: 'null' } & SeedChoice)
  /** `value` is in the text format of the column's type. In a document, it is a string, or JSON with `isJson`. */
  | ({ readonly kind: 'constant'; readonly value: string; readonly isJson?: true } & SeedChoice)
  /** Replaces a password hash with the hash of `value`, in the same format. */
  | { readonly kind: 'password'; readonly value: string }
  | { readonly kind: PlausibleKind }
  /**
   * A one-to-one mask that keeps the format: digits stay digits, letters stay letters, and punctuation is unchanged.
   * It applies to text, integers, `numeric`, floating-point numbers, `uuid` and `bytea`.
   */
  | { readonly kind: 'hash' }
  /** Masks a value by what it looks like, and keeps its type and shape: a date stays a date, and JSON stays JSON. */
  | { readonly kind: 'scramble' }
  /**
   * Moves a date or timestamp by 1 to `days` days, one to one. With `keepsOrder`, all values move by the same number of
   * days, so one known date reveals all of them.
   */
  | { readonly kind: 'shift'; readonly days: number; readonly keepsOrder?: boolean };

export interface JsonPathRule {
  /** Object keys and array indexes from the top of the document. `*` matches every key and index. */
  readonly path: readonly string[];
  /** A mask on an object or array applies to every string and number in it. The longest matching path wins. */
  readonly rule: ValueRule;
}

/** `json` is for `json`, `jsonb`, `hstore` and text columns, and `yaml` is for text columns. */
export type DocumentRule = ({ readonly kind: 'json' } | { readonly kind: 'yaml' }) & {
  readonly paths: readonly JsonPathRule[];
  /** Decides about the parts that no path matches. */
  readonly others: 'remove' | 'keep';
};

export type MaskRule =
  | ValueRule
  | DocumentRule
  /**
   * An expression over the row's original columns. It runs in the source, without superuser privileges. The worker
   * applies `mask` to its result. That is never `keep`, `null`, `constant`, `sql` or `cases`.
   */
  | ({ readonly kind: 'sql'; readonly expression: string; readonly mask?: MaskRule } & SeedChoice)
  /** Each row gets the rule of the first case whose condition is true for it. */
  | { readonly kind: 'cases'; readonly cases: readonly RuleCase[]; readonly otherwise: MaskRule };

export interface RuleCase {
  /** An SQL condition over the row's original columns. */
  readonly when: string;
  readonly rule: MaskRule;
}

/** Limits the rows of a table that are copied. Each refresh evaluates the condition again. */
export interface RowFilter {
  readonly schema: string;
  readonly name: string;
  /** An SQL condition over the row's original columns. It may call stable functions, such as `now()`. */
  readonly condition: string;
}

/**
 * A column of a foreign key takes the mask of the column that it references, if its own rule is `keep`, the same mask
 * or absent. A generated column is computed from the masked row, and needs no rule. Every other column needs one.
 */
export interface ColumnRules {
  readonly name: string;
  readonly rule: MaskRule;
  /** The line in the rules file, for messages. */
  readonly line?: number;
  /** Set by the engine on a rule that stands in for a missing one. Stored rules never have it. */
  readonly isBlank?: true;
}

/** The rules of a partitioned table apply to all of its partitions, which have none of their own. */
export interface TableRules {
  readonly schema: string;
  readonly name: string;
  /** If true, the table is created without rows, and its columns need no rules. */
  readonly isEmpty?: boolean;
  readonly isBlank?: true;
  readonly columns: readonly ColumnRules[];
  readonly line?: number;
}

/** A database without tables needs no rules. */
export interface DatabaseRules {
  readonly name: string;
  readonly tables: readonly TableRules[];
  readonly filters?: readonly RowFilter[];
  /** If set, a column or table without a rule arrives without its data, instead of stopping the refresh. */
  readonly newColumns?: 'blank';
  /** Whether large objects are copied. The default is `omit`. */
  readonly largeObjects?: 'omit' | 'keep';
  /** What happens to `COMMENT ON`. The default is `omit`. */
  readonly comments?: 'omit' | 'keep';
  /** What happens to the constant default of a masked column. The default is `mask`, with the column's rule. */
  readonly defaults?: 'mask' | 'keep';
  /**
   * A copy stops if the definition of a schema object, such as a view or a check constraint, quotes a value of a masked
   * column. This lists the objects that are copied nevertheless, as the error names them: `VIEW public.staff`.
   */
  readonly reviewedObjects?: readonly string[];
  /** What the control plane has read from the reference. It is no part of the rules file. */
  readonly seeds?: Seeds;
}

export function isDocumentRule(rule: MaskRule): rule is DocumentRule {
  return rule.kind === 'json' || rule.kind === 'yaml';
}

/** Returns the rules that a row can get: those of all cases, or else the rule itself. */
export function alternativesOf(rule: MaskRule): MaskRule[] {
  if (rule.kind !== 'cases') return [rule];
  return [...rule.cases.map((each) => each.rule), rule.otherwise].flatMap(alternativesOf);
}

/** Returns the rules that produce a column's values: those of all cases, and the mask of an expression that has one. */
export function finalRulesOf(rule: MaskRule): MaskRule[] {
  return alternativesOf(rule).map((each) => (each.kind === 'sql' ? (each.mask ?? each) : each));
}

/** Returns the rule that leaves the values of the reference alone, as most computed masks do anyway. */
export function unlessSeed(rule: MaskRule): MaskRule {
  if (rule.kind === 'cases') {
    const cases = rule.cases.map((each) => ({ ...each, rule: unlessSeed(each.rule) }));
    return { ...rule, cases, otherwise: unlessSeed(rule.otherwise) };
  }
  const statesResult = rule.kind === 'null' || rule.kind === 'constant' || (rule.kind === 'sql' && !rule.mask);
  return statesResult ? { ...rule, keepsSeeds: true } : rule;
}

/** Returns true if the rule or one of its cases is written with `unless_seed`. */
export function hasSeedChoice(rule: MaskRule): boolean {
  return alternativesOf(rule).some((each) => 'keepsSeeds' in each);
}

/** Returns true if the rule can let original values through. */
export function canReveal(rule: MaskRule): boolean {
  return alternativesOf(rule).some((each) => each.kind === 'keep' || each.kind === 'sql' || 'paths' in each);
}

export interface MaskRules {
  /** The name of the branch or project whose seed values are kept. */
  readonly reference?: string;
  readonly databases: readonly DatabaseRules[];
}
