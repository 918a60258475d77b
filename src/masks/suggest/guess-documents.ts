/** Drafts rules for JSON, YAML and `hstore`. A mask copies plain keys and booleans, so doubtful ones are removed. */
import { parseDocument } from 'yaml';
import type { JsonPathRule, MaskRule } from '../../api/masks/rules.ts';
import * as names from '../core/column-names.ts';
import { isSelectorName } from './behaviour.ts';
import { doubtfulParts, type Leaf, leavesOf, OBJECTS_MIN } from './document-parts.ts';
import { CELL_LENGTH_MAX, spread } from './evidence.ts';
import { keeping, schemaLists } from './guess-codes.ts';
import { shareOf } from './sampled-values.ts';
import { keepingSeen, listsOnly } from './seen-codes.ts';
import { constant, type Guess, KEEP, NULL, SCRAMBLE, seedRisk, type Subject, TEXT_TYPE } from './subject.ts';
import { isSoftwareName } from './vocabulary.ts';

type Format = 'json' | 'yaml';

interface Parts {
  readonly leaves: readonly Leaf[];
  readonly removed: readonly Leaf[];
  readonly codes: readonly JsonPathRule[];
}

const DOCUMENTS_MAX = 200;
const CODE_PATHS_MAX = 8;
const FIELDS_MAX = 40;
const STARTS = { json: /^\s*(\{\s*["}]|\[\s*(["{[\]\d-]|true|false|null))/, yaml: /^---(\s|$)/ } as const;
/** A list of Ruby symbols in YAML. A program writes symbols, and its users write strings. */
const symbolsOf = (item = '[a-z_.]+[0-9]{0,4}'): string => `^---( \\[\\])?\\s(- :${item}\\s)*$`;
const PAIR = /"([^"\\]{1,200})"(?::|=>) ?"?(?:(\w{1,5})(?=["},]))?/g;
const wordsOf = (item = '[a-z][a-z_.:*-]*'): string => `^\\[("${item}",? ?)*\\]$`;

/** Returns the format that the sampled values of a text column have. */
export function formatOf(values: readonly string[]): Format | undefined {
  const filled = values.filter((value) => value !== 'null');
  return (['json', 'yaml'] as const).find((format) => shareOf(filled, (value) => STARTS[format].test(value)) >= 0.5);
}

export function guessDocument(subject: Subject, format: Format): Guess {
  const { column, values, cells, vocabulary, words, role } = subject;
  // Many equal documents show as much about their keys as many different ones do.
  const repeated = values.length < OBJECTS_MIN && cells.length >= OBJECTS_MIN ? spread(cells, OBJECTS_MIN) : [];
  const documents = spread(
    column.isArray ? [] : [...values, ...repeated.filter((cell) => cell !== '')],
    DOCUMENTS_MAX,
  ).map((text) => leavesOf(parsed(text, column.baseType === 'hstore' ? 'hstore' : format), []));
  const leaves = documents.flat();
  const { removed, hasUnknown } = doubtfulParts(subject, documents);
  const isCode = (value: unknown): boolean =>
    typeof value === 'string' && /^[\w.:-]+$/.test(value) && vocabulary.knows(value);
  const paths = role.isSensitive ? [] : codePaths(leaves, isCode);
  if (removed.length > 0) return withoutParts(subject, format, { leaves, removed, codes: paths });
  const rule: MaskRule = {
    ...{ kind: format, others: 'remove' },
    paths: [{ path: ['*'], rule: SCRAMBLE }, ...paths],
  };
  const all = (pattern: string): boolean => values.length > 0 && values.every((each) => RegExp(pattern).test(each));
  const codeShare = shareOf(
    leaves.map(({ value }) => String(value)),
    isCode,
  );
  if (!role.isSensitive && codeShare >= 0.7) {
    const listOf = all(symbolsOf()) ? symbolsOf : all(wordsOf()) && names.CODE.test(words) ? wordsOf : undefined;
    if (listOf !== undefined && !column.isArray) {
      const codes = leaves.map(({ value }) => String(value).replace(/^:/, ''));
      const seen = keepingSeen(listsOnly(subject, codes, values, listOf), SCRAMBLE);
      if (codeShare === 1) return { ...seen, reason: 'lists of codes' };
      return { ...seen, reason: 'kept as lists of codes, but some words are unknown', risk: 'exposure' };
    }
    const lists = schemaLists(subject, (each) => isSoftwareName(names.wordsOf(each)));
    if (lists?.count === values.length && TEXT_TYPE.test(column.baseType)) {
      return { rules: keeping(subject, lists.pattern, SCRAMBLE), reason: 'lists of columns' };
    }
  }
  if (hasUnknown) {
    const reason = 'unknown keys are copied, as are paths with "keep"; use null for those about a person';
    return { rules: [...(paths.length > 0 ? [rule] : []), SCRAMBLE, NULL], reason, risk: 'exposure' };
  }
  if (paths.length > 0) {
    const reason = 'the paths with "keep" have only codes in the sample; mask them if users can choose their values';
    return { rules: [rule, SCRAMBLE, NULL], reason, risk: 'exposure' };
  }
  const isSelector = ({ path, value }: Leaf): boolean =>
    typeof value === 'string' && /^[A-Za-z]\S*$/.test(value) && isSelectorName(names.wordsOf(path.at(-1) ?? ''));
  if (leaves.some((leaf) => isCode(leaf.value) || isSelector(leaf))) {
    const reason = 'the documents seem to have codes, which are masked; keep the paths that the application interprets';
    return {
      rules: [SCRAMBLE, NULL],
      reason,
      risk: role.isStandalone && !role.isOfPeople ? seedRisk(subject) : 'application',
    };
  }
  return { rules: [SCRAMBLE, NULL] };
}

/** Returns the paths whose key is named like a code, and has only codes. Such a key consists of the draft's words. */
function codePaths(leaves: readonly Leaf[], isCode: (value: unknown) => boolean): JsonPathRule[] {
  const named = leaves.filter(({ path }) => {
    const words = names.wordsOf(path.at(-1) ?? '');
    return path.length <= 4 && /^:?\w+$/.test(path.at(-1) ?? '') && names.CODE.test(words) && isSoftwareName(words);
  });
  // A short word can be a name, unless it stands among operators such as `>=`.
  const isHarmless = ({ value }: Leaf, _: number, group: readonly Leaf[]): boolean =>
    value === '' ||
    isCode(value) ||
    (typeof value === 'string' &&
      /^[a-z!=<>*~^$+-]{1,3}$/.test(value) &&
      group.some((each) => /^[!=<>~]+$/.test(String(each.value))));
  return [...Map.groupBy(named, ({ path }) => `${path.length} ${path.at(-1)}`).values()]
    .filter((group) => group.every(isHarmless) && group.some(({ value }) => value !== ''))
    .slice(0, CODE_PATHS_MAX)
    .map(([leaf]) => ({ path: leaf!.path.map((key, at, { length }) => (at === length - 1 ? key : '*')), rule: KEEP }));
}

/** Keeps only the top-level fields that have known names and no removed part. The others cannot be named in a draft. */
function withoutParts(subject: Subject, format: Format, { leaves, removed, codes }: Parts): Guess {
  const { column, vocabulary, values, role } = subject;
  const fieldOf = ({ path }: Leaf): string => path.find((key) => !/^\d+$/.test(key)) ?? '';
  const spoiled = new Set(removed.map(fieldOf));
  const isKnown = (key: string): boolean =>
    /^:?[A-Za-z]\w*$/.test(key) && (role.isSensitive ? isSoftwareName(names.wordsOf(key)) : vocabulary.knowsAll(key));
  const fields = [...new Set(leaves.map(fieldOf))].filter((key) => !spoiled.has(key) && isKnown(key));
  const paths = fields
    .slice(0, FIELDS_MAX)
    .map((key) => ({ path: [key], rule: codes.some(({ path }) => path.join() === key) ? KEEP : SCRAMBLE }));
  const empty = values.every((value) => /^(\s*\[|---\s+- )/.test(value)) ? '[]' : '{}';
  const blank = constant(column.baseType === 'hstore' ? '' : format === 'yaml' ? `--- ${empty}\n` : empty);
  return {
    rules: [
      ...(paths.length > 0 && !column.isArray ? [{ kind: format, paths, others: 'remove' } as const] : []),
      blank,
      NULL,
    ],
    reason: 'some keys or booleans may describe a person, and are removed; list the paths that the application needs',
    risk: 'application',
  };
}

/** Of a document that the sample has cut, only the keys and the flags are recovered. */
function parsed(text: string, format: Format | 'hstore'): unknown {
  const keys = () => Object.fromEntries(Array.from(text.matchAll(PAIR), ([, key, flag]) => [key, flag ?? null]));
  if (format === 'hstore' || (format === 'json' && text.length >= CELL_LENGTH_MAX)) return keys();
  try {
    return format === 'json'
      ? JSON.parse(text)
      : parseDocument(text, { logLevel: 'silent' }).toJS({ maxAliasCount: 0 });
  } catch {
    return keys();
  }
}
