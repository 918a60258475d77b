/** Drafts rules for JSON, YAML and `hstore`. A mask copies plain keys, so a document with data in them is blanked. */
import { parseDocument } from 'yaml';
import type { JsonPathRule, MaskRule } from '../../api/masks/rules.ts';
import { isPersonalKey } from '../values/scramble.ts';
import * as names from '../core/column-names.ts';
import { CELL_LENGTH_MAX, spread } from './evidence.ts';
import { keeping } from './guess-codes.ts';
import { shareOf } from './sampled-values.ts';
import { constant, type Guess, KEEP, NULL, SCRAMBLE, seedRisk, type Subject } from './subject.ts';
import { isSoftwareName } from './vocabulary.ts';

type Format = 'json' | 'yaml';

interface Leaf {
  readonly path: readonly string[];
  readonly value: unknown;
}

const DOCUMENTS_MAX = 200;
const CODE_PATHS_MAX = 8;
const STARTS = { json: /^\s*(\{\s*["}]|\[\s*(["{[\]\d-]|true|false|null))/, yaml: /^---(\s|$)/ } as const;
/** A list of Ruby symbols in YAML. A program writes symbols, and its users write strings. */
const SYMBOLS = '^---( \\[\\])?\\s(- :[a-z_.]+[0-9]{0,4}\\s)*$';
const WORD_LIST = '^\\[("[a-z][a-z_.:*-]*",? ?)*\\]$';

/** Returns the format that the sampled values of a text column have. */
export function formatOf(values: readonly string[]): Format | undefined {
  return (['json', 'yaml'] as const).find((format) => shareOf(values, (value) => STARTS[format].test(value)) >= 0.5);
}

export function guessDocument(subject: Subject, format: Format): Guess {
  const { column, values, vocabulary, words, role } = subject;
  const documents = spread(column.isArray ? [] : values, DOCUMENTS_MAX).map((text) =>
    leavesOf(parsed(text, column.baseType === 'hstore' ? 'hstore' : format), []),
  );
  if (hasPersonalKeys(subject, documents)) {
    const blank = constant(column.baseType === 'hstore' ? '' : format === 'yaml' ? '--- {}\n' : '{}');
    const reason = 'the keys of these documents look personal, and a mask would copy them; list the paths to keep';
    return { rules: [blank, NULL], reason, risk: 'application' };
  }
  const leaves = documents.flat();
  const isCode = (value: unknown): boolean =>
    typeof value === 'string' && /^[\w.:-]+$/.test(value) && vocabulary.knows(value);
  const rule = (paths: readonly JsonPathRule[]): MaskRule => ({
    ...{ kind: format, others: 'remove' },
    paths: [{ path: ['*'], rule: SCRAMBLE }, ...paths],
  });
  const all = (pattern: string): boolean => values.length > 0 && values.every((each) => RegExp(pattern).test(each));
  if (
    !role.isSensitive &&
    shareOf(
      leaves.map(({ value }) => String(value)),
      isCode,
    ) >= 0.7
  ) {
    if (all(SYMBOLS)) return { rules: keeping(subject, SYMBOLS, SCRAMBLE), reason: 'lists of symbols' };
    if (all(WORD_LIST) && names.CODE.test(words)) {
      return { rules: keeping(subject, WORD_LIST, SCRAMBLE), reason: 'lists of codes' };
    }
  }
  const paths = role.isSensitive ? [] : codePaths(leaves, isCode);
  if (paths.length > 0) {
    const reason = 'the paths with "keep" have only codes in the sample; mask them if users can choose their values';
    return { rules: [rule(paths), SCRAMBLE, NULL], reason, risk: 'exposure' };
  }
  if (leaves.some(({ value }) => isCode(value))) {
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
  const isHarmless = ({ value }: Leaf): boolean =>
    isCode(value) || (typeof value === 'string' && /^[a-z!=<>*~^$+-]{0,3}$/.test(value));
  return [...Map.groupBy(named, ({ path }) => `${path.length} ${path.at(-1)}`).values()]
    .filter((group) => group.every(isHarmless) && group.some(({ value }) => value !== ''))
    .slice(0, CODE_PATHS_MAX)
    .map(([leaf]) => ({ path: leaf!.path.map((key, at, { length }) => (at === length - 1 ? key : '*')), rule: KEEP }));
}

function hasPersonalKeys({ vocabulary }: Subject, documents: readonly (readonly Leaf[])[]): boolean {
  const counts = new Map<string, number>();
  for (const key of documents.flatMap((leaves) => [...new Set(leaves.flatMap(({ path }) => path))])) {
    if (!/^(\d{0,7}|[\da-f-]{36})$/.test(key)) counts.set(key, (counts.get(key) ?? 0) + 1);
  }
  const unknown = [...counts.keys()].filter((key) => !vocabulary.knows(key) && !isPersonalKey(key));
  const rare = unknown.filter((key) => counts.get(key) === 1);
  // The value of a key such as `pregnant` is personal even if it is only present, or a boolean.
  const isFlag = ({ path, value }: Leaf): boolean =>
    typeof value === 'boolean' && names.SENSITIVE.test(names.wordsOf(path.at(-1) ?? ''));
  return (
    (documents.length >= 5 && rare.length >= documents.length / 2 && rare.length > counts.size / 2) ||
    documents.some((leaves) => leaves.some(isFlag))
  );
}

/** Of a document that the sample has cut, only the keys are recovered. */
function parsed(text: string, format: Format | 'hstore'): unknown {
  const keys = () =>
    Object.fromEntries(Array.from(text.matchAll(/"([^"\\]{1,200})"(?::|=>)/g), ([, key]) => [key, null]));
  if (format === 'hstore' || (format === 'json' && text.length >= CELL_LENGTH_MAX)) return keys();
  try {
    return format === 'json'
      ? JSON.parse(text)
      : parseDocument(text, { logLevel: 'silent' }).toJS({ maxAliasCount: 0 });
  } catch {
    return keys();
  }
}

function leavesOf(value: unknown, path: readonly string[]): Leaf[] {
  if (typeof value !== 'object' || value === null || path.length > 20) return [{ path, value }];
  const children = Object.entries(value).flatMap(([key, child]) => leavesOf(child, [...path, key]));
  return children.length === 0 && path.length > 0 ? [{ path, value: null }] : children;
}
