/**
 * Drafts masking rules from the names, types and keys of columns, and from a sample of their values. A column that may
 * hold personal data is masked, and carries a doubt if the evidence is weak. A sample alone never makes a column kept,
 * because it says nothing about the other rows. No result contains a sampled value.
 */
import type { InspectedColumn, InspectedTable } from '../../api/masker/masker.ts';
import { joinName, writeRule, type WrittenRule } from '../../api/masks/rules-document.ts';
import type { MaskRule } from '../../api/masks/rules.ts';
import type { SuggestedColumn, SuggestedTable } from '../../api/v2/masks/masks.ts';
import * as names from './column-names.ts';
import { areCodes, hasPersonalPart, kindOfValues, valuesOf } from './sampled-values.ts';

export const SAMPLE_ROW_COUNT = 50;

interface Guess {
  /** The first rule that fits the column is suggested. */
  readonly rules: readonly MaskRule[];
  readonly doubt?: string | undefined;
  readonly note?: string;
}

const KEEP = { kind: 'keep' } as const;
const NULL = { kind: 'null' } as const;
const HASH = { kind: 'hash' } as const;
const EMPTY = { kind: 'constant', value: '' } as const;
const HASHED_JSON: MaskRule = { kind: 'json', paths: [{ path: ['*'], rule: HASH }], others: 'remove' };
const PERSONAL_ATTRIBUTE: Guess = { rules: [NULL, HASH], doubt: 'the name suggests a personal attribute' };

const TEXT_TYPES = new Set(['text', 'varchar', 'bpchar', 'citext', 'name']);
const NUMBER_TYPES = new Set(['int2', 'int4', 'int8', 'numeric', 'float4', 'float8']);
const TIME_TYPES = new Set(['date', 'timestamp', 'timestamptz']);
const PLAIN_TYPES = /^(bool|time|timetz|interval|money|bit|varbit|oid|pg_lsn|reg\w+|\w+range)$/;
/** The types whose empty value is the empty string. */
const EMPTIABLE_TYPES = new Set(['tsvector', 'hstore', 'xml', 'ltree', 'bytea']);

export function suggestTable(table: InspectedTable): SuggestedTable {
  const { database, schema, name } = table;
  const columns = table.columns.filter(({ isGenerated }) => !isGenerated);
  return { database, schema, name, columns: columns.map((column) => suggestColumn(table, column)) };
}

/** Gives each foreign key the mask of the column that it references. `suggested` has the order of `tables`. */
export function withKeyMasks(
  tables: readonly InspectedTable[],
  suggested: readonly SuggestedTable[],
): SuggestedTable[] {
  const byName = new Map(tables.map(({ database, schema, name }, at) => [joinName([database, schema, name]), at]));
  const seen = new Set<InspectedColumn>();
  const ruleOf = (at: number, name: string): WrittenRule => {
    const { database, columns } = tables[at]!;
    const column = columns.find((each) => each.name === name)!;
    const own = suggested[at]!.columns.find((each) => each.name === name)?.rule ?? 'keep';
    if (seen.has(column)) return own;
    seen.add(column);
    const targets = column.references.map((to) =>
      ruleOf(byName.get(joinName([database, to.schema, to.table]))!, to.column),
    );
    seen.delete(column);
    return targets.find((rule) => rule !== 'keep') ?? own;
  };
  return suggested.map((table, at) => ({
    ...table,
    columns: table.columns.map((column) => ({ ...column, rule: ruleOf(at, column.name) })),
  }));
}

function suggestColumn(table: InspectedTable, column: InspectedColumn): SuggestedColumn {
  const { rules, doubt, note } = guess(table, column);
  const rule = rules.find(({ kind }) => kind === 'keep' || column.usableKinds.includes(kind));
  // If no mask fits, suggest the rule `null`. If that does not fit either, copying fails until the user chooses a rule.
  const shown = rule === undefined ? 'no mask fits its type and constraints; choose a constant, SQL or keep' : doubt;
  return {
    ...{ name: column.name, type: column.type, rule: writeRule(rule ?? NULL) },
    ...(shown !== undefined && { doubt: shown }),
    ...(note !== undefined && { note }),
  };
}

function guess(table: InspectedTable, column: InspectedColumn): Guess {
  const { baseType: type, references } = column;
  const [target] = references;
  if (names.isMigrationTable(table.name, table.columns)) {
    return column.name === 'logs' ? { rules: [NULL, EMPTY], note: 'errors can quote rows' } : { rules: [KEEP] };
  }
  if (target !== undefined) {
    return { rules: [KEEP], note: `references ${target.schema}.${target.table}.${target.column}` };
  }
  const words = names.wordsOf(column.name);
  if (TEXT_TYPES.has(type)) return guessText(names.wordsOf(table.name), words, column);
  if (type === 'json' || type === 'jsonb') {
    const doubt = 'JSON: strings and numbers are hashed, but keys are kept; list the paths to keep';
    return { rules: [HASHED_JSON, NULL], doubt };
  }
  if (type === 'inet' || type === 'cidr')
    return { rules: [{ kind: 'ip' }, NULL, { kind: 'constant', value: '192.0.2.1' }] };
  if (type === 'uuid') return { rules: [names.SECRET.test(words) ? HASH : KEEP] };
  if (TIME_TYPES.has(type)) return { rules: [names.PERSONAL_DATE.test(words) ? { kind: 'shift', days: 180 } : KEEP] };
  if (NUMBER_TYPES.has(type) && names.PERSONAL_NUMBER.test(words)) {
    return { rules: [HASH, NULL], doubt: 'the name suggests a personal number; a hash may leave its valid range' };
  }
  if (NUMBER_TYPES.has(type) || PLAIN_TYPES.test(type) || column.isEnum) {
    const isSensitive = names.SENSITIVE.test(words) && type !== 'bool';
    return isSensitive ? PERSONAL_ATTRIBUTE : { rules: [KEEP] };
  }
  const blank = EMPTIABLE_TYPES.has(type) && !column.isArray ? [EMPTY] : [];
  if (type === 'bytea') {
    const isSecret = names.SECRET.test(words) || column.isUnique;
    return isSecret ? { rules: [HASH] } : { rules: [NULL, ...blank], doubt: 'binary data' };
  }
  if (type === 'tsvector') return { rules: [NULL, ...blank], note: 'has the words of the original text' };
  return { rules: [NULL, ...blank], doubt: 'the contents of this type are not analyzed' };
}

function guessText(tableWords: string, words: string, column: InspectedColumn): Guess {
  const values = valuesOf(column);
  const isCode = names.CODE.test(words) && !names.SECRET.test(words);
  const kind = kindOfValues(values) ?? (isCode ? undefined : names.kindOfName(tableWords, words));
  if (kind !== undefined) return { rules: [{ kind }, HASH] };
  if (names.SECRET.test(words) || names.PERSONAL_NUMBER.test(words)) return { rules: [HASH] };
  const freeText = [...(column.isUnique ? [] : [{ kind: 'text' } as const]), HASH];
  if (values.length > 0 && values.every((value) => /^[{[]\s*["{[]/.test(value))) {
    return { rules: freeText, doubt: 'JSON in a text column; if the application parses it, use a constant or SQL' };
  }
  if (values.some(hasPersonalPart))
    return { rules: freeText, doubt: 'free text, in which the sample has personal data' };
  if (names.SENSITIVE.test(words)) return PERSONAL_ATTRIBUTE;
  if (column.lengthMax === 1) return { rules: [KEEP], doubt: 'KEPT, because a single character is usually a code' };
  if (isCode && areCodes(values, false)) return { rules: [KEEP] };
  if (names.FREE_TEXT.test(words)) return { rules: freeText, doubt: 'free text' };
  if (!column.isUnique && (isCode || areCodes(values, true))) {
    return { rules: freeText, doubt: 'perhaps a code; keep it if the application defines all of its values' };
  }
  if (names.IDENTIFIER.test(words) || column.isUnique) {
    return { rules: [HASH], doubt: 'an identifier; keep it if it is not personal, or if other columns repeat it' };
  }
  return { rules: freeText, doubt: 'unknown text' };
}
