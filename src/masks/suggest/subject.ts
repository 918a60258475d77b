/** The terms in which the draft reasons about a column, and the rules that it chooses from. */
import type { MaskRule } from '../../api/masks/rules.ts';
import type { Risk } from '../../api/masks/suggestions.ts';
import { NUMBER_TYPES, TEXT_TYPES } from '../values/scalar-mask.ts';
import type { ColumnEvidence } from './evidence.ts';
import type { TableRole } from './table-roles.ts';
import type { Vocabulary } from './vocabulary.ts';

export interface Subject extends ColumnEvidence {
  /** The column's name, as `wordsOf` returns it. */
  readonly words: string;
  readonly role: TableRole;
  /** True if the rows describe people, are linked to such rows, or are opaque. Keeping a value needs evidence. */
  readonly isLinked: boolean;
  readonly rowCount: number;
  readonly vocabulary: Vocabulary;
  /** The names of the integers that seem to be a key of several tables. */
  readonly sharedKeys: ReadonlySet<string>;
  /** True if the reference seems to have all rows and values of the column, so that the masked branch keeps them. */
  readonly isSeeded: boolean;
}

/**
 * No text of a guess may contain a sampled value, except for a common digit or boolean, and for a code whose words the
 * vocabulary knows, or a default that all rows get. Any other code that is kept appears only as a digest.
 */
export interface Guess {
  /** The first rule that fits the column is suggested. */
  readonly rules: readonly MaskRule[];
  readonly reason?: string | undefined;
  /** What a wrong guess would cost. Present only if a person must decide. */
  readonly risk?: Risk | undefined;
  /** True for telephone numbers, whose rule should produce none that can be called. */
  readonly isPhone?: boolean;
  /** True if the first rule keeps only the codes that the sample has. */
  readonly isListed?: boolean;
  /** True if the column is kept after all if its values fit the key of a table. */
  readonly mayBeKey?: boolean;
}

export const KEEP = { kind: 'keep' } as const;
export const NULL = { kind: 'null' } as const;
export const HASH = { kind: 'hash' } as const;
export const TEXT = { kind: 'text' } as const;
export const SCRAMBLE = { kind: 'scramble' } as const;
export const SHIFT = { kind: 'shift', days: 180 } as const;
export const KEPT: Guess = { rules: [KEEP] };

export const LOOKUP_ROWS_MAX = 300;

export const TEXT_TYPE = new RegExp(`^(${TEXT_TYPES.join('|')})$`);
export const NUMBER_TYPE = new RegExp(`^(${NUMBER_TYPES.join('|')}|money)$`);
export const TIME_TYPE = /^(date|timestamp|timestamptz)$/;

export function constant(value: string): MaskRule {
  return { kind: 'constant', value };
}

/** The risk of masking values that the application's seeds may have written. A reference keeps those. */
export function seedRisk({ isSeeded, values }: Subject): Risk | undefined {
  return isSeeded || values.length === 0 ? undefined : 'application';
}
