/**
 * Writes rules files: suggested rules into a new or an existing file, and the rules of a masked branch. Existing rules
 * and comments do not change, except that drafted rules learn of a new reference.
 */
import {
  Document,
  isAlias,
  isCollection,
  isMap,
  isNode,
  isScalar,
  type Node,
  Pair,
  parseDocument,
  Scalar,
  visit,
  YAMLMap,
} from 'yaml';
import { hasSeedChoice, type MaskRule, unlessSeed } from '../masks/rules.ts';
import {
  isMarked,
  joinName,
  parseRule,
  parseRules,
  REVIEW,
  type RulesDocument,
  UNLESS_SEED,
  withoutMark,
  type WrittenRule,
} from '../masks/rules-document.ts';
import type { SuggestedColumn, SuggestedTable } from '../v2/masks/masks.ts';
import { COLUMN_DEPTH, type RulesFile, tableKey, typeConstants, withLineFeeds, YAML_OPTIONS } from './rules-file.ts';

export interface Draft {
  readonly text: string;
  /** The columns that got a rule. Each `name` is `database: schema.table.column`, or that of an empty table. */
  readonly added: readonly SuggestedColumn[];
}

const HEADER = `# Masking rules for Strata, drafted by "strata masks suggest". Check every rule, especially each "keep".
# {REVIEW: RULE} may copy personal data, and is rejected until you replace it with the rule that you want.
# A comment that begins with REVIEW marks another guess. Remove the comment once you have checked the rule.
databases:
`;

export function draftRules(
  tables: readonly SuggestedTable[],
  isJson: boolean,
  file?: RulesFile,
  reference?: string,
): Draft {
  const before = file === undefined ? HEADER : withLineFeeds(file.text);
  const yaml: Document = parseDocument(before, YAML_OPTIONS);
  const known = new Map(
    (file === undefined ? [] : parseRules(file.document).databases).flatMap((database) =>
      database.tables.map((table) => [joinName([database.name, table.schema, table.name]), table] as const),
    ),
  );
  const added: SuggestedColumn[] = [];
  const hasNewReference = reference !== undefined && yaml.get('reference') !== reference;
  if (hasNewReference && yaml.has('reference')) yaml.set('reference', reference);
  else if (hasNewReference) prependReference(yaml.contents as YAMLMap<Scalar>, reference);
  let isChanged = file === undefined || hasNewReference;
  for (const { database, schema, name, columns, is_empty: isEmpty, note } of tables) {
    const rules = known.get(joinName([database, schema, name]));
    const missing = columns.filter((column) => !rules?.columns.some((each) => each.name === column.name));
    for (const { name: column, rule } of hasNewReference ? (rules?.columns ?? []) : []) {
      const suggested = columns.find((each) => each.name === column);
      if (suggested === undefined || !lacksOnlySeeds(rule, suggested)) continue;
      const key = tableKey(yaml, database, schema, name);
      if (!addSeedChoice(yaml.getIn(['databases', database, 'tables', key]), column)) continue;
      added.push({ name: `${database}: ${key}.${column}`, type: suggested.type, rule: suggested.rule });
    }
    if (rules !== undefined && (rules.isEmpty === true || missing.length === 0)) continue;
    const key = (rules && tableKey(yaml, database, schema, name)) ?? joinName([schema, name]);
    const parent = ['databases', database, 'tables'].reduce(mappingAt, yaml.contents as YAMLMap);
    isChanged = true;
    if (isEmpty === true && rules === undefined) {
      const empty = { name: key, type: 'table', rule: 'empty', ...(note !== undefined && { note }) };
      parent.items.push(pairOf(yaml, empty));
      added.push({ ...empty, name: `${database}: ${key}` });
      continue;
    }
    mappingAt(parent, key).items.push(...missing.map((column) => pairOf(yaml, column)));
    added.push(...missing.map((column) => ({ ...column, name: `${database}: ${key}.${column.name}` })));
  }
  if (!isChanged) return { text: file!.text, added };
  const indent = /^ +(?=[^\s#])/m.exec(before)?.[0].length ?? 2;
  if (isJson) typeConstants(yaml);
  const text = isJson ? `${JSON.stringify(yaml.toJS(), undefined, indent)}\n` : yaml.toString({ indent, lineWidth: 0 });
  return { text: file?.text.includes('\r\n') === true ? text.replaceAll('\n', '\r\n') : text, added };
}

/** Returns the file for the rules that the API has returned. */
export function rulesText(document: RulesDocument, isJson: boolean): string {
  if (isJson) return `${JSON.stringify(document, undefined, 2)}\n`;
  // The default schema quotes each string that would be read as another type.
  const yaml = new Document(document, { aliasDuplicateObjects: false });
  visit(yaml, {
    Pair(_, { value }, path) {
      if (path.length !== COLUMN_DEPTH) return;
      if (isCollection(value)) value.flow = true;
      else if (isScalar(value) && value.value === 'null') value.value = null;
    },
  });
  return yaml.toString({ lineWidth: 0 });
}

/** Returns true if the rule is what a draft without a reference has instead of the suggested one. */
function lacksOnlySeeds(rule: MaskRule, suggested: SuggestedColumn): boolean {
  const wanted = parseRule(withoutMark(suggested.rule), []);
  return !hasSeedChoice(rule) && hasSeedChoice(wanted) && JSON.stringify(unlessSeed(rule)) === JSON.stringify(wanted);
}

/** Puts `unless_seed` around a column's rule, inside its mark. Returns false if the rule comes from another table. */
function addSeedChoice(table: unknown, column: string): boolean {
  const own = isMap(table) ? table.items.find(({ key }) => isScalar(key) && key.value === column) : undefined;
  const pair = isMap(own?.value) && own.value.has(REVIEW) ? own.value.items[0] : own;
  if (!isNode(pair?.value)) return false;
  const wrapper = Object.assign(new YAMLMap(), { flow: true, comment: pair.value.comment });
  pair.value.comment = null;
  wrapper.items.push(new Pair(new Scalar(UNLESS_SEED), pair.value));
  pair.value = wrapper;
  return true;
}

/** The comment at the top of the file stays there. */
function prependReference({ items }: YAMLMap<Scalar>, reference: string): void {
  const [key, first] = [new Scalar('reference'), items[0]!.key];
  [key.commentBefore, first.commentBefore] = [first.commentBefore ?? null, null];
  items.unshift(new Pair(key, new Scalar(reference)));
}

/**
 * Returns the YAML mapping under `key`, and adds it if it is missing or blank. If the value is an alias, it is replaced
 * by a mapping that includes the alias with `<<`.
 */
function mappingAt(parent: YAMLMap, key: string): YAMLMap {
  const pair = parent.items.find((each) => isScalar(each.key) && each.key.value === key);
  if (isMap(pair?.value)) return pair.value;
  const mapping = new YAMLMap();
  if (isAlias(pair?.value)) mapping.items.push(new Pair(new Scalar('<<'), pair.value));
  if (pair === undefined) parent.items.push(new Pair(new Scalar(key), mapping));
  else pair.value = mapping;
  return mapping;
}

export function pairOf(yaml: Document, { name, type, rule, doubt, note }: SuggestedColumn): Pair {
  const value: Node = yaml.createNode(withText(rule), { flow: true });
  visit(value, {
    Scalar(_, scalar) {
      // Quote an empty string, because other YAML tools would read it as null.
      if (scalar.value === '') scalar.type = Scalar.QUOTE_DOUBLE;
    },
  });
  const comment = doubt === undefined ? note : `${isMarked(rule) ? '' : 'REVIEW '}(${type}): ${doubt}`;
  if (comment !== undefined) value.comment = ` ${comment.replace(/[\p{Cc}\u2028\u2029]/gu, ' ')}`;
  return new Pair(new Scalar(name), value);
}

/** Converts numbers and booleans to strings, the only scalars of the file's schema. */
function withText(rule: WrittenRule): unknown {
  return JSON.parse(JSON.stringify(rule), (_, value: unknown) =>
    typeof value === 'object' ? value : String(value as string),
  );
}
