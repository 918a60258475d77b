/**
 * A file of masking rules, in YAML or JSON. It is read without YAML's implicit types, so that a column named `no` and
 * the constant `007` stay as they were written. Only a constant that is JSON's spelling of another type gets that type.
 */
import {
  type Document,
  isAlias,
  isMap,
  isNode,
  isPair,
  isScalar,
  isSeq,
  LineCounter,
  type Node,
  type Pair,
  parseDocument,
  visit,
  type YAMLError,
} from 'yaml';
import {
  type DocumentPath,
  parseRules,
  REVIEW,
  type RulesDocument,
  RulesError,
  tableNamed,
  type WrittenRule,
} from '../masks/rules-document.ts';
import { firstProblems } from '../v2/masks/problems.ts';
import type { MaskProblem } from '../v2/masks/masks.ts';
import { CliError } from '../../base/cli-error.ts';
import { excessOffset, excessPath, TOO_LARGE } from './rules-size.ts';

/** The library's search for duplicate keys takes quadratic time, so `RulesFile` has its own. */
export const YAML_OPTIONS = { schema: 'failsafe', merge: true, uniqueKeys: false, logLevel: 'error' } as const;

const SYNTAX_HINTS: Readonly<Partial<Record<YAMLError['code'], string>>> = {
  TAB_AS_INDENT: 'the line is indented with a tab: use spaces',
  MULTIPLE_DOCS: 'the file has a second document: remove the line "---"',
};
/** Hints for a syntax error, by what its line contains. */
const LINE_HINTS: readonly (readonly [RegExp, string])[] = [
  [/(^|[\s{,])\*[.:]/, 'put a JSON path that begins with "*" in quotes'],
  [/\u00a0/, 'the line has a non-breaking space; replace it with a space'],
  [/^```/, 'remove the Markdown lines that begin with ```'],
];
const SYNTAX_HINT = 'check the indentation, and put a value that has a colon, a comma or a "#" in quotes';

/** The number of YAML nodes above the entry of a column. */
export const COLUMN_DEPTH = 10;
const DEPTH_MAX = 200;
const JSON_LITERAL = /^(?:true|false|-?(?:0|[1-9]\d*)(?:\.\d+)?(?:e[+-]?\d{1,2})?)$/i;
/** Matches a rule's word and comment, if that comment of a draft marks it as a doubtful copy. */
const DOUBTED_COPY = /^keep#\s*REVIEW.*(kept|joined)|^(scramble)?#\s*REVIEW.*(: kept|"keep"|only the day)/;

export class RulesFile {
  readonly path: string;
  readonly text: string;
  /** The rules as the API takes them, without those in `mistakes`. */
  readonly document: RulesDocument;
  /** A message for each rule that cannot be read. */
  readonly mistakes: string[] = [];
  readonly #badColumns: DocumentPath[] = [];
  readonly #lines = new LineCounter();
  readonly #yaml: Document;
  /** The entries of each mapping, by their keys. */
  readonly #pairs = new Map<unknown, Map<unknown, Pair>>();

  /** Throws a `CliError` with the line of each mistake. With `skipsBadRules`, those in columns' rules do not throw. */
  constructor(path: string, text: string, { skipsBadRules = false } = {}) {
    this.path = path;
    this.text = text;
    const source = withLineFeeds(text);
    const excess = excessOffset(source);
    if (excess !== undefined)
      throw new CliError(`${path}:${source.slice(0, excess).split('\n').length}: ${TOO_LARGE}`, 2);
    this.#yaml = parseDocument(source, { ...YAML_OPTIONS, lineCounter: this.#lines, prettyErrors: false });
    this.document = this.#read();
    const excessive = excessPath(this.document);
    if (excessive !== undefined) throw this.#error(this.#offsetOf(excessive), TOO_LARGE);
    const isReadable = this.#parse();
    if (!isReadable || (this.mistakes.length > 0 && !skipsBadRules)) {
      throw new CliError(firstProblems(this.mistakes).join('\n'), 2);
    }
    for (const column of this.#badColumns) {
      const table = column.slice(0, -1).reduce((parent, key) => parent[key] as RulesDocument, this.document);
      Reflect.deleteProperty(table, column.at(-1)!);
    }
  }

  /** Returns true if the problem concerns a column that has no rule only because its rule cannot be read. */
  isOfBadRule({ database, schema, table, column }: Omit<MaskProblem, 'kind'>): boolean {
    return this.#badColumns.some(([, badDatabase, , key, badColumn]) => {
      const named = tableNamed(key!)!;
      return badDatabase === database && named.schema === schema && named.name === table && badColumn === column;
    });
  }

  /** Formats a problem that the platform found, with the line of the rule, or of its table if the rule is missing. */
  describe({ columns = [], ...problem }: Omit<MaskProblem, 'kind'>): string {
    const lines = columns.map((column) => this.#lines.linePos(this.#offsetOfRule({ ...problem, column })).line);
    const suffix = new Set(lines).size > 1 ? ` (lines ${lines.join(', ')})` : '';
    return this.#error(this.#offsetOfRule(problem), problem.message + suffix).message;
  }

  #offsetOfRule({ database, schema, table, column, is_filter: isFilter }: Omit<MaskProblem, 'kind'>): number {
    const section = isFilter === true ? 'filters' : 'tables';
    const key = table === undefined ? undefined : tableKey(this.#yaml, database, schema!, table, section);
    const path = ['databases', database, ...(key === undefined ? [] : [section, key, ...(column ? [column] : [])])];
    return this.#offsetOf(path);
  }

  /** Collects the mistakes. Returns false if one of them is outside the rule of a column. */
  #parse(): boolean {
    const note = ({ path, problem }: RulesError) =>
      this.mistakes.push(this.#error(this.#offsetOf(path), problem).message);
    try {
      parseRules(this.document, (error, column) => {
        note(error);
        this.#badColumns.push(column);
      });
      return true;
    } catch (error) {
      if (!(error instanceof RulesError)) throw error;
      note(error);
      return false;
    }
  }

  #read(): RulesDocument {
    const conflict = /^(<{7}|>{7}) /m.exec(withLineFeeds(this.text));
    if (conflict !== null) throw this.#error(conflict.index, 'the file has a git conflict: resolve it');
    const [error] = this.#yaml.errors;
    if (error !== undefined) {
      const hint = LINE_HINTS.find(([pattern]) => pattern.test(this.#lineAt(error.pos[0])))?.[1] ?? SYNTAX_HINT;
      throw this.#error(error.pos[0], SYNTAX_HINTS[error.code] ?? `invalid YAML (${error.message}): ${hint}`);
    }
    const anchors = new Map<string, Node>();
    let aliasOffset = 0;
    const enter = (node: Node, path: readonly unknown[]): void => {
      if (node.anchor !== undefined) anchors.set(node.anchor, node);
      if (path.length > DEPTH_MAX) throw this.#error(node.range![0], `the rule is nested too deeply: ${SYNTAX_HINT}`);
    };
    const checkMerged = (node: Node, target: Node, path: readonly unknown[]): void => {
      const pair = path.findLast(isPair);
      if (isMap(target) || !isScalar(pair?.key) || typeof pair.key.value !== 'symbol' || pair.key === node) return;
      throw this.#error(node.range![0], '"<<" needs the alias of a mapping, as in "<<: *name"');
    };
    visit(this.#yaml, {
      Alias: (_, alias, path) => {
        const target = anchors.get(alias.source);
        aliasOffset = alias.range![0];
        if (target === undefined)
          throw this.#error(aliasOffset, `"*${alias.source}" names no anchor: put it in quotes`);
        if (path.includes(target)) throw this.#error(aliasOffset, `"*${alias.source}" is inside its anchor: remove it`);
        if (!isSeq(target)) checkMerged(alias, target, path);
      },
      Seq: (_, seq, path) => enter(seq, path),
      Map: (_, map, path) => {
        enter(map, path);
        const pairs = new Map<unknown, Pair>();
        for (const pair of map.items) {
          const key = isAlias(pair.key) ? (anchors.get(pair.key.source) ?? pair.key) : pair.key;
          const name = isScalar(key) ? key.value : key;
          const offset = (isNode(pair.key) ? pair.key : map).range?.[0] ?? 0;
          if (pairs.has(name)) throw this.#error(offset, 'this name is listed twice: remove one of them');
          pairs.set(name, pair);
        }
        this.#pairs.set(map, pairs);
      },
      Scalar: (role, scalar, path) => {
        enter(scalar, path);
        checkMerged(scalar, scalar, path);
        const text = String(scalar.value);
        if (/[\0\uFFFD]/.test(text)) {
          throw this.#error(scalar.range![0], 'the line is not valid UTF-8: save the file as UTF-8');
        }
        if (role === 'value' && scalar.type === 'PLAIN' && /^(null|~)$/i.test(text)) scalar.value = null;
      },
      // YAML reads a name without a value as null, which must not count as the rule `null`.
      Pair: (_, pair, path) => {
        const rule = (pair.value ??= '');
        if (path.length !== COLUMN_DEPTH || !isNode(rule)) return;
        const isDoubted = DOUBTED_COPY.test(`${isScalar(rule) ? String(rule.value) : ''}#${rule.comment}`);
        if (isDoubted && !(isMap(rule) && rule.has(REVIEW))) pair.value = this.#yaml.createNode({ [REVIEW]: rule });
      },
    });
    const inexact = typeConstants(this.#yaml);
    if (inexact !== undefined) throw this.#error(inexact, 'the number has too many digits: put it in quotes');
    try {
      return (this.#yaml.toJS({ maxAliasCount: 10_000 }) ?? {}) as RulesDocument;
    } catch (cause) {
      throw this.#error(aliasOffset, `invalid YAML (${(cause as Error).message}): correct the aliases`);
    }
  }

  /** Returns the position of the last key of `path` that the file has. */
  #offsetOf(path: DocumentPath): number {
    let [node, offset]: [unknown, number] = [this.#yaml.contents, 0];
    for (const name of path) {
      // The entries of a conditional rule are numbered from 1.
      const entry = isSeq(node) ? node.items[Number(name) - 1] : undefined;
      if (isNode(entry)) {
        [node, offset] = [entry, entry.range![0]];
        continue;
      }
      const pair = this.#pairs.get(node)?.get(name);
      if (pair === undefined || !isScalar(pair.key)) break;
      [node, offset] = [pair.value, pair.key.range?.[0] ?? offset];
    }
    return offset;
  }

  #lineAt(offset: number): string {
    return withLineFeeds(this.text).split('\n')[this.#lines.linePos(offset).line - 1] ?? '';
  }

  #error(offset: number, message: string): CliError {
    return new CliError(`${this.path}:${Math.max(1, this.#lines.linePos(offset).line)}: ${message}`, 2);
  }
}

/**
 * Gives the constants that were written without quotes their JSON types. That of a column changes only if its text
 * stays the same, because an alias can use it in a document too. Returns the position of an inexact number.
 */
export function typeConstants(yaml: Document): number | undefined {
  let inexact: number | undefined;
  visit(yaml, {
    Scalar(role, scalar, path) {
      if (role === 'key' || scalar.type !== 'PLAIN' || path.length <= COLUMN_DEPTH + 1) return;
      const keys = path.slice(COLUMN_DEPTH + 1).flatMap((each) => (isPair(each) ? String(each.key) : []));
      if (!keys.includes('constant')) return;
      const text = String(scalar.value);
      const isInDocument = keys.includes('json') || keys.includes('yaml');
      if (isInDocument && /^(null|~)$/i.test(text)) scalar.value = null;
      if (!JSON_LITERAL.test(text)) return;
      const value = JSON.parse(text.toLowerCase()) as boolean | number;
      const isSame = String(value) === text;
      if (isInDocument || isSame) scalar.value = value;
      if (isInDocument && !isSame && /\d{16}/.test(text.replace('.', ''))) inexact ??= scalar.range![0];
    },
  });
  return inexact;
}

/** Reads one rule, written as in a file. `source` names its origin in errors. */
export function readRule(source: string, text: string): WrittenRule {
  const indented = withLineFeeds(text).replace(/^/gm, '     ');
  try {
    const { document } = new RulesFile('', `databases:\n d:\n  tables:\n   t:\n    the column:\n${indented}`);
    const { databases } = document as { databases: { d: { tables: { t: { 'the column': WrittenRule | null } } } } };
    return databases.d.tables.t['the column'] ?? 'null';
  } catch (error) {
    throw error instanceof CliError ? new CliError(error.message.replace(/^:\d+/, source), 2) : error;
  }
}

/** Returns the key under which the document lists a table, which may omit the schema `public`. */
export function tableKey(
  yaml: Document,
  database: string,
  schema: string,
  name: string,
  section = 'tables',
): string | undefined {
  const tables = yaml.getIn(['databases', database, section]);
  const keys = isMap(tables) ? tables.items.map(({ key }) => String(isScalar(key) ? key.value : key)) : [];
  return keys.find((key) => {
    const table = tableNamed(key);
    return table?.schema === schema && table.name === name;
  });
}

export function withLineFeeds(text: string): string {
  return text.replace(/\r\n?/g, '\n');
}
