/**
 * The syntax of masking rules (docs/reference/masking-rules.md). The rules file is this document as YAML or JSON, and
 * the API takes it as JSON. Any scalar may be a string, because the file is read without YAML's implicit types. Only
 * the type of a constant in a document matters.
 */
import { StrataError } from '../../base/errors.ts';
import {
  alternativesOf,
  canReveal,
  type DatabaseRules,
  DEFAULT_SHIFT_DAYS,
  finalRulesOf,
  hasSeedChoice,
  isDocumentRule,
  type JsonPathRule,
  type MaskRule,
  type MaskRules,
  PLAUSIBLE_KINDS,
  type RowFilter,
  type TableRules,
  unlessSeed,
  type ValueRule,
} from './rules.ts';

export type RulesDocument = Readonly<Record<string, unknown>>;
/** A rule as it is written in the document. */
export type WrittenRule = string | Readonly<Record<string, unknown>> | readonly unknown[];
/** The keys that lead from the top of the document to a value. */
export type DocumentPath = readonly string[];

/** A mistake in the document. `problem` is the message without the position. */
export class RulesError extends StrataError {
  readonly path: DocumentPath;
  readonly problem: string;

  constructor(path: DocumentPath, problem: string) {
    super('bad-request', `invalid masking rules${path.length === 0 ? '' : ` at ${path.join(' > ')}`}: ${problem}`);
    this.path = path;
    this.problem = problem;
  }
}

/** `{REVIEW: RULE}` marks the drafted rule of a column, which can show personal data. */
export const REVIEW = 'REVIEW';

/** `{unless_seed: RULE}` applies a rule only to the cells that the reference does not have. */
export const UNLESS_SEED = 'unless_seed';

const SHIFT_DAYS_MAX = 36_500;
/** bcrypt ignores further bytes. */
const PASSWORD_BYTES_MAX = 72;
const WORDS = ['keep', 'null', 'hash', 'scramble', ...PLAUSIBLE_KINDS] as const;
const RULE_FORMS = '{constant: VALUE}, {password: TEXT}, {json: {PATH: RULE}} or {sql: EXPRESSION}';
const RULE_HINT = `use ${WORDS.join(', ')}, shift, ${RULE_FORMS}`;
const CASES_HINT = 'list entries {when: CONDITION, then: RULE}, and last the rule for all other rows';
/** For each rule that takes a value, its options. */
const OPTIONS = {
  constant: [],
  password: [],
  shift: ['keep_order'],
  json: ['others'],
  yaml: ['others'],
  sql: ['mask'],
  [UNLESS_SEED]: [],
} as const;
const DATABASE_KEYS = ['tables', 'filters', 'large_objects', 'comments', 'defaults', 'new_columns', 'reviewed_objects'];
/** Matches a path in the syntax of SQL/JSON, or of Postgres' operators. */
const FOREIGN_PATH = /^\$[.[]|\[(\d+|\*)?\]|->/;
const NAME_PART = /"((?:[^"]|"")+)"|([^".]+)/y;

/** Receives a mistake in the rule of a column, and the path of that column. The column then has no rule. */
type OnBadRule = (error: RulesError, column: DocumentPath) => void;

/** Throws a `RulesError` for the first mistake that `onBadRule` does not receive. */
export function parseRules(document: unknown, onBadRule?: OnBadRule): MaskRules {
  const { databases, reference } = fieldsOf(document, [], ['databases', 'reference']);
  if (databases === undefined) throw new RulesError([], 'there is no key "databases": run "strata masks suggest"');
  if (reference === '') throw new RulesError(['reference'], 'the reference has no name: write it after "reference:"');
  return {
    ...(reference !== undefined && { reference: textOf(reference, ['reference']) }),
    databases: entriesOf(databases, ['databases']).map(([name, each]) =>
      parseDatabase(name, each, ['databases', name], onBadRule),
    ),
  };
}

/** Returns the rules of a valid document that are marked for review, and need it. */
export function unreviewedRules(document: RulesDocument) {
  return entriesOf(document['databases'], []).flatMap(([database, fields]) =>
    entriesOf(fieldsOf(fields, [], DATABASE_KEYS)['tables'], []).flatMap(([key, columns]) => {
      const { schema, name: table } = tableNamed(key)!;
      return Object.entries(isMapping(columns) ? columns : {})
        .filter(([, written]) => isMarked(written))
        .map(([column, written]) => ({ database, schema, table, column, rule: parseRule(withoutMark(written), []) }))
        .filter(({ rule }) => needsReview(rule));
    }),
  );
}

/** Returns true if a mark on this rule counts. `hash` turns telephone numbers into those of strangers. */
export function needsReview(rule: MaskRule): boolean {
  return copiesOriginals(rule) || rule.kind === 'hash';
}

/** `scramble` copies the keys and booleans of documents. */
export function copiesOriginals(rule: MaskRule): boolean {
  return canReveal(rule) || finalRulesOf(rule).some(({ kind }) => kind === 'scramble');
}

export function isMarked(written: unknown): written is { readonly [REVIEW]: unknown } {
  return isMapping(written) && Object.keys(written).join() === REVIEW;
}

export function withoutMark(written: unknown): unknown {
  return isMarked(written) ? written[REVIEW] : written;
}

/** Returns the document that `parseRules` reads as these rules. It has no seeds. */
export function writeRules({ reference, databases }: MaskRules): RulesDocument {
  const keyOf = ({ schema, name }: Pick<TableRules, 'schema' | 'name'>): string => joinName([schema, name]);
  const columnsOf = ({ isEmpty, columns }: TableRules) =>
    isEmpty === true ? 'empty' : Object.fromEntries(columns.map(({ name, rule }) => [name, writeRule(rule)]));
  const fieldsFor = ({ tables, filters = [], reviewedObjects = [], ...options }: DatabaseRules) => ({
    ...(options.largeObjects === 'keep' && { large_objects: 'keep' }),
    ...(options.comments === 'keep' && { comments: 'keep' }),
    ...(options.defaults === 'keep' && { defaults: 'keep' }),
    ...(options.newColumns === 'blank' && { new_columns: 'blank' }),
    ...(reviewedObjects.length > 0 && { reviewed_objects: reviewedObjects }),
    ...(filters.length > 0 && { filters: Object.fromEntries(filters.map((each) => [keyOf(each), each.condition])) }),
    tables: Object.fromEntries(tables.map((table) => [keyOf(table), columnsOf(table)])),
  });
  return {
    ...(reference !== undefined && { reference }),
    databases: Object.fromEntries(databases.map((database) => [database.name, fieldsFor(database)])),
  };
}

/** Returns a rule in its shortest written form. */
export function writeRule(rule: MaskRule): WrittenRule {
  if ('keepsSeeds' in rule) {
    const { keepsSeeds: _, ...plain } = rule;
    return { [UNLESS_SEED]: writeRule(plain) };
  }
  if (rule.kind === 'constant') return { constant: rule.isJson ? (JSON.parse(rule.value) as unknown) : rule.value };
  if (rule.kind === 'password') return { password: rule.value };
  if (rule.kind === 'sql') return { sql: rule.expression, ...(rule.mask && { mask: writeRule(rule.mask) }) };
  if (rule.kind === 'cases') {
    return [...rule.cases.map((each) => ({ when: each.when, then: writeRule(each.rule) })), writeRule(rule.otherwise)];
  }
  if (rule.kind === 'shift') return { shift: rule.days, ...(rule.keepsOrder === true && { keep_order: true }) };
  if (!isDocumentRule(rule)) return rule.kind;
  const paths = rule.paths.map(({ path, rule: its }) => {
    const text = joinName(path);
    const isMistaken = FOREIGN_PATH.test(text) && !text.includes('"');
    return [isMistaken ? path.map((key) => `"${key}"`).join('.') : text, writeRule(its)];
  });
  return { [rule.kind]: Object.fromEntries(paths), others: rule.others };
}

/** Joins the parts of a table's name or of a JSON path with dots. */
export function joinName(parts: readonly string[]): string {
  return parts.map((part) => (/[".]/.test(part) ? `"${part.replaceAll('"', '""')}"` : part)).join('.');
}

/** Returns the schema and the name that a key below `tables` stands for, or undefined if the key is malformed. */
export function tableNamed(key: string): { readonly schema: string; readonly name: string } | undefined {
  const parts = splitName(key) ?? [];
  if (parts.length === 0 || parts.length > 2) return undefined;
  return { schema: parts.length === 2 ? parts[0]! : 'public', name: parts.at(-1)! };
}

function parseDatabase(name: string, value: unknown, path: DocumentPath, onBadRule?: OnBadRule): DatabaseRules {
  const fields = fieldsOf(value, path, DATABASE_KEYS);
  const choice = <Word extends string>(key: string, ...words: [Word, Word]) =>
    choiceOf(fields[key], [...path, key], words);
  const seen = new Map<string, string>();
  const tables = entriesOf(fields['tables'], [...path, 'tables']).map(([key, each]) => {
    const at = [...path, 'tables', key];
    const table = parseTable(key, each, at, onBadRule);
    const fullName = joinName([table.schema, table.name]);
    if (seen.has(fullName)) throw new RulesError(at, `${key} and ${seen.get(fullName)} are the same table: remove one`);
    seen.set(fullName, key);
    return table;
  });
  const reviewed = fields['reviewed_objects'] ?? [];
  if (!Array.isArray(reviewed)) {
    throw new RulesError([...path, 'reviewed_objects'], 'reviewed_objects must be a list, as in [VIEW public.staff]');
  }
  const filters = parseFilters(fields['filters'], [...path, 'filters']);
  return {
    name,
    tables,
    ...(filters.length > 0 && { filters }),
    ...(choice('new_columns', 'stop', 'blank') === 'blank' && { newColumns: 'blank' }),
    largeObjects: choice('large_objects', 'omit', 'keep'),
    comments: choice('comments', 'omit', 'keep'),
    defaults: choice('defaults', 'mask', 'keep'),
    reviewedObjects: reviewed.map((each) => textOf(each, [...path, 'reviewed_objects'])),
  };
}

function parseFilters(value: unknown, path: DocumentPath): RowFilter[] {
  const seen = new Set<string>();
  return entriesOf(value, path).map(([key, condition]) => {
    const at = [...path, key];
    const table = parseTableName(key, at);
    const fullName = joinName([table.schema, table.name]);
    if (seen.has(fullName)) throw new RulesError(at, `table ${fullName} has two filters: join them with AND`);
    seen.add(fullName);
    return { ...table, condition: conditionOf(condition, at) };
  });
}

function parseTableName(key: string, path: DocumentPath): Pick<TableRules, 'schema' | 'name'> {
  const table = tableNamed(key);
  if (table !== undefined) return table;
  const hint = 'write SCHEMA.TABLE, and put a part that has a dot in double quotes';
  throw new RulesError(path, `invalid table name ${shown(key)}: ${hint}`);
}

function parseTable(key: string, value: unknown, path: DocumentPath, onBadRule?: OnBadRule): TableRules {
  const table = parseTableName(key, path);
  if (typeof value === 'string' && value.toLowerCase() === 'empty') return { ...table, isEmpty: true, columns: [] };
  if (typeof value === 'string' && value !== '') {
    const hint = 'write "empty", or a rule for each column on the following lines';
    throw new RulesError(path, `invalid rule ${shown(value)} for table ${key}: ${hint}`);
  }
  const columns = entriesOf(value, path).flatMap(([name, rule]) => {
    try {
      return [{ name, rule: parseRule(withoutMark(rule), [...path, name]) }];
    } catch (error) {
      if (onBadRule === undefined || !(error instanceof RulesError)) throw error;
      onBadRule(error, [...path, name]);
      return [];
    }
  });
  return { ...table, columns };
}

export function parseRule(value: unknown, path: DocumentPath): MaskRule {
  if (value === null) return { kind: 'null' };
  if (value === '') throw new RulesError(path, `${path.at(-1)} has no rule: ${RULE_HINT}`);
  if (Array.isArray(value)) return parseCases(value, path);
  if (isCase(value)) throw new RulesError(path, `a condition must be in a list: ${CASES_HINT}`);
  const word = typeof value === 'string' ? value.toLowerCase() : undefined;
  if (word === 'shift') return { kind: 'shift', days: DEFAULT_SHIFT_DAYS };
  const plain = WORDS.find((each) => each === word);
  if (plain !== undefined) return { kind: plain };
  const kind = isMapping(value) ? Object.keys(value).find((key) => Object.hasOwn(OPTIONS, key)) : undefined;
  if (kind === undefined) throw new RulesError(path, `unknown rule ${shown(value)}: ${RULE_HINT}`);
  const fields = fieldsOf(value, path, [kind, ...OPTIONS[kind as keyof typeof OPTIONS]]);
  const at = [...path, kind];
  if (kind === 'constant') return { kind, value: textOf(fields[kind], at) };
  if (kind === UNLESS_SEED) return parseUnlessSeed(fields[kind], at);
  if (kind === 'password') return parsePassword(fields[kind], at);
  if (kind === 'shift') return parseShift(fields, path);
  if (kind === 'json' || kind === 'yaml') {
    const paths = entriesOf(fields[kind], at).map(([key, rule]) => parsePathRule(key, rule, [...at, key]));
    return { kind, paths, others: choiceOf(fields['others'], [...path, 'others'], ['remove', 'keep']) };
  }
  const expression = textOf(fields[kind], at).trim();
  if (expression === '') throw new RulesError(at, 'the SQL expression is empty: write it after "sql:"');
  if (fields['mask'] === undefined) return { kind: 'sql', expression };
  const mask = parseRule(fields['mask'], [...path, 'mask']);
  if (!['keep', 'null', 'constant', 'sql', 'cases'].includes(mask.kind)) return { kind: 'sql', expression, mask };
  const hint = 'use a mask such as hash or email, or remove "mask"';
  throw new RulesError([...path, 'mask'], `the rule ${mask.kind} cannot mask the result of an expression: ${hint}`);
}

function parseUnlessSeed(value: unknown, path: DocumentPath): MaskRule {
  const rule = parseRule(value, path);
  if (!alternativesOf(rule).some(({ kind }) => kind === 'password')) return unlessSeed(rule);
  throw new RulesError(path, `the passwords of a reference are never kept: remove "${UNLESS_SEED}"`);
}

function parseCases(entries: readonly unknown[], path: DocumentPath): MaskRule {
  if (entries.length < 2 || isCase(entries.at(-1)) || !entries.slice(0, -1).every(isCase)) {
    throw new RulesError(path, `invalid list of rules ${shown(entries)}: ${CASES_HINT}`);
  }
  const cases = entries.slice(0, -1).map((entry, index) => {
    const at = [...path, String(index + 1)];
    const { when = '', then = '' } = fieldsOf(entry, at, ['when', 'then']);
    return { when: conditionOf(when, [...at, 'when']), rule: parseRule(then, [...at, 'then']) };
  });
  return { kind: 'cases', cases, otherwise: parseRule(entries.at(-1), [...path, String(entries.length)]) };
}

function isCase(value: unknown): boolean {
  return isMapping(value) && (Object.hasOwn(value, 'when') || Object.hasOwn(value, 'then'));
}

function conditionOf(value: unknown, path: DocumentPath): string {
  const condition = textOf(value, path).trim();
  if (condition !== '') return condition;
  throw new RulesError(path, `the SQL condition is empty: write it after "${path.at(-1)}:"`);
}

function parsePassword(written: unknown, path: DocumentPath): ValueRule {
  const value = textOf(written, path);
  const sizeBytes = new TextEncoder().encode(value).length;
  if (sizeBytes > 0 && sizeBytes <= PASSWORD_BYTES_MAX && !/\p{Cc}/u.test(value)) return { kind: 'password', value };
  throw new RulesError(path, `invalid password: use 1 to ${PASSWORD_BYTES_MAX} bytes without control characters`);
}

function parseShift(fields: RulesDocument, path: DocumentPath): ValueRule {
  const text = textOf(fields['shift'], [...path, 'shift']);
  const days = Number(/^(\d+)\s*(?:d|days?)?$/i.exec(text)?.[1]);
  if (!(days >= 1 && days <= SHIFT_DAYS_MAX)) {
    const hint = `specify a number of days from 1 to ${SHIFT_DAYS_MAX}`;
    throw new RulesError([...path, 'shift'], `invalid shift ${shown(text)}: ${hint}`);
  }
  const keepsOrder = choiceOf(fields['keep_order'], [...path, 'keep_order'], ['false', 'true']) === 'true';
  return { kind: 'shift', days, ...(keepsOrder && { keepsOrder }) };
}

function parsePathRule(key: string, value: unknown, path: DocumentPath): JsonPathRule {
  // Reject a path in SQL/JSON syntax. It would match nothing, and so leave the value unmasked under `others: keep`.
  const parts = FOREIGN_PATH.test(key) && !key.includes('"') ? undefined : splitName(key);
  if (parts === undefined) {
    const hint = 'separate keys and indexes by dots, as in contacts.*.email, and put an unusual key in double quotes';
    throw new RulesError(path, `invalid JSON path ${shown(key)}: ${hint}`);
  }
  const constant = isMapping(value) && Object.keys(value).join() === 'constant' ? value['constant'] : null;
  if (constant !== null && typeof constant !== 'string') {
    return { path: parts, rule: { kind: 'constant', value: JSON.stringify(constant), isJson: true } };
  }
  const rule = parseRule(value, path);
  if (hasSeedChoice(rule)) {
    throw new RulesError(path, `a seed document is kept as a whole, whatever its paths have: remove "${UNLESS_SEED}"`);
  }
  if (!isDocumentRule(rule) && rule.kind !== 'sql' && rule.kind !== 'cases') return { path: parts, rule };
  throw new RulesError(path, `the rule ${rule.kind} cannot apply to a JSON path: use a longer path, or another rule`);
}

export function splitName(text: string): string[] | undefined {
  const parts: string[] = [];
  for (NAME_PART.lastIndex = 0; ; NAME_PART.lastIndex++) {
    const match = NAME_PART.exec(text);
    if (match === null) return undefined;
    parts.push(match[2] ?? match[1]!.replaceAll('""', '"'));
    if (NAME_PART.lastIndex === text.length) return parts;
    if (text[NAME_PART.lastIndex] !== '.') return undefined;
  }
}

/** An absent or blank value counts as an empty mapping. */
function entriesOf(value: unknown, path: DocumentPath): [string, unknown][] {
  if (value === undefined || value === '') return [];
  if (isMapping(value)) return Object.entries(value);
  const hint = 'write one "NAME: VALUE" per line, with a space after the colon';
  throw new RulesError(path, `expected names with values, not ${shown(value)}: ${hint}`);
}

function fieldsOf(value: unknown, path: DocumentPath, known: readonly string[]): RulesDocument {
  const entries = entriesOf(value, path);
  const [unknown] = entries.find(([key]) => !known.includes(key)) ?? [];
  if (unknown === undefined) return Object.fromEntries(entries);
  const hint = `use ${known.join(', ')}; check the indentation, and put a value that has a comma in quotes`;
  throw new RulesError([...path, unknown], `unknown key ${shown(unknown)}: ${hint}`);
}

/** The first of `words` is the default. */
function choiceOf<Word extends string>(value: unknown, path: DocumentPath, words: readonly [Word, Word]): Word {
  if (value === undefined) return words[0];
  const found = words.find((word) => word === textOf(value, path).toLowerCase());
  if (found !== undefined) return found;
  throw new RulesError(path, `invalid value ${shown(value)} for ${path.at(-1)}: use ${words.join(' or ')}`);
}

function textOf(value: unknown, path: DocumentPath): string {
  if (typeof value === 'string') return value;
  if (typeof value === 'number' || typeof value === 'boolean') return String(value);
  const hint = value === null && path.at(-1) === 'constant' ? 'use the rule null instead' : 'put it in quotes';
  throw new RulesError(path, `${path.at(-1)} must be a single value, not ${shown(value)}: ${hint}`);
}

function isMapping(value: unknown): value is RulesDocument {
  return typeof value === 'object' && value !== null && !Array.isArray(value);
}

function shown(value: unknown): string {
  const text = JSON.stringify(value);
  return text.length > 80 ? `${text.slice(0, 80)}…` : text;
}
