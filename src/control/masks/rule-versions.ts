/**
 * Remembers which masking rules produced each state of a masked branch, so that a purge can find the states that had a
 * rule which was corrected later. A version starts at a point of a masked timeline. It covers everything that descends
 * from that point, because later states keep it in their history.
 */
import { hash } from 'node:crypto';
import type { BranchPoint } from '../../api/control.ts';
import type { ReviewedTable } from '../../api/masker/masker.ts';
import { canReveal, hasSeedChoice, type MaskRule, type MaskRules } from '../../api/masks/rules.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import type { BranchRow, Metadata, Row } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';
import { readsOnly } from './shown-columns.ts';

export type RuleVersion = Row<'rule_versions'>;

/**
 * An element of a version's stored list. Each copied table has one, with its filter and with the columns that have no
 * rule of their own. A stored list may have only the tables with a filter, and no `derived`.
 */
type Entry = [name: string, rule: string, derived?: string[]];

const NO_FILTER = '';
const KEEP = JSON.stringify({ kind: 'keep' });
const FILTER_OF = 'filter of ';

/** Returns the versions of all masked branches of a project, oldest first. */
export function ruleVersions(metadata: Metadata, projectId: string): RuleVersion[] {
  return metadata.all(
    db.selectFrom('rule_versions').selectAll().where('project_id', '=', projectId).orderBy('sequence'),
  );
}

/**
 * Records that the branch has these rules from `lsn` on, and returns their stored form. Call it in the transaction that
 * makes that state visible, or earlier.
 */
export function recordRuleVersion(
  metadata: Metadata,
  branch: BranchRow,
  lsn: number,
  source: BranchPoint,
  rules: MaskRules,
  tables: readonly ReviewedTable[],
): string {
  const version = {
    ...{ project_id: branch.project_id, branch_id: branch.id, timeline_id: branch.timeline_id, lsn },
    ...{
      source_timeline_id: source.timelineId,
      rules: JSON.stringify([...revealingRules(rules), ...copiedTables(rules, tables)]),
    },
  };
  const same = db.selectFrom('rule_versions').select('sequence').where('timeline_id', '=', branch.timeline_id);
  if (metadata.has(same.where('rules', '=', version.rules))) return version.rules;
  metadata.insert('rule_versions', version);
  // Forget the versions of removed timelines whose rows went nowhere else.
  metadata.run(
    db
      .deleteFrom('rule_versions')
      .where('project_id', '=', branch.project_id)
      .where('timeline_id', 'not in', db.selectFrom('branches').select('timeline_id'))
      .where('timeline_id', 'not in', db.selectFrom('row_transfers').select('from_timeline_id'))
      .where('timeline_id', 'not in', db.selectFrom('rule_versions').select('source_timeline_id')),
  );
  return version.rules;
}

/** Names the rules of a version that may have revealed more than `rules` do. `tables` are the current ones. */
export function correctedRules(
  version: Pick<RuleVersion, 'rules'>,
  rules: MaskRules,
  tables: readonly ReviewedTable[],
): string[] {
  const current = new Map(revealingRules(rules));
  const entries = JSON.parse(version.rules) as Entry[];
  const earlier = new Map(entries.flatMap(([name, rule]) => (name.startsWith(FILTER_OF) ? [] : [[name, rule]])));
  const isRelaxed = (name: string, rule: string): boolean => {
    if (current.get(name) !== KEEP) return false;
    const table = /^(?:(?:\w+|"(?:[^"]|"")*")\.){3}/.exec(name)?.[0] ?? '';
    return readsOnly(JSON.parse(rule) as MaskRule, (column) => current.get(table + nameOf(column)) === KEEP);
  };
  const earlierNames = new Set(earlier.keys());
  const changed = [...earlier]
    .filter(([name, rule]) => current.get(name) !== rule && !isRelaxed(name, rule))
    .filter(([name, rule]) => !isRenamed(name, rule, earlierNames, rules))
    .map(([name]) => name);
  return [...changed, ...stricterFilters(entries, rules), ...hiddenDerived(entries, rules, tables)];
}

/** Any new or changed filter may be stricter, unless the version is known to have had no rows of the table. */
function stricterFilters(entries: readonly Entry[], rules: MaskRules): string[] {
  const recorded = new Map(entries.map(([name, rule]) => [name, rule]));
  const hasAllTables = entries.some(([, , derived]) => derived !== undefined);
  return filtersOf(rules)
    .filter(([name, condition]) => (recorded.has(name) ? recorded.get(name) !== condition : !hasAllTables))
    .map(([name]) => name);
}

/** Names the columns that took their values from other columns, and are now gone or have another rule. */
function hiddenDerived(entries: readonly Entry[], rules: MaskRules, tables: readonly ReviewedTable[]): string[] {
  const [current, ruled] = [new Map(revealingRules(rules)), ruledColumns(rules)];
  const derivedNow = new Map(copiedTables(rules, tables).map(([name, , derived]) => [name, derived]));
  // A foreign key can also state the rule that it took from its target.
  const inheritable = new Set([KEEP, ...entries.map(([, rule]) => rule)]);
  return entries.flatMap(([table, , derived = []]) => {
    const now = derivedNow.get(table) ?? [];
    const mayBeRenamed = now.some((name) => !derived.includes(name));
    return derived.filter((name) =>
      ruled.has(name) ? !inheritable.has(current.get(name) ?? 'null') : !now.includes(name) && !mayBeRenamed,
    );
  });
}

/**
 * Returns true if a masked column is gone, and a new column of its table has the same rule. This never holds for a rule
 * that can keep values, whose column may have been dropped because it was exposed.
 */
function isRenamed(name: string, rule: string, earlierNames: ReadonlySet<string>, { databases }: MaskRules): boolean {
  if (canReveal(JSON.parse(rule) as MaskRule)) return false;
  return databases.some(({ name: database, tables }) =>
    tables.some((table) => {
      const prefix = `${nameOf(database, table.schema, table.name)}.`;
      if (!name.startsWith(prefix) || table.isEmpty === true) return false;
      const current = new Map(table.columns.map((each) => [prefix + nameOf(each.name), JSON.stringify(each.rule)]));
      return !current.has(name) && [...current].some(([other, its]) => its === rule && !earlierNames.has(other));
    }),
  );
}

/** Lists the rules and options that let anything of the source through, each with a unique name. */
function* revealingRules({ databases }: MaskRules): Generator<[name: string, rule: string]> {
  for (const { name, seeds } of databases.filter((each) => each.seeds !== undefined)) {
    yield [
      `reference of ${nameOf(name)}`,
      JSON.stringify({ kind: 'seeds', of: hash('sha256', JSON.stringify(seeds)) }),
    ];
  }
  for (const { name: database, tables, largeObjects, comments, defaults, reviewedObjects = [] } of databases) {
    const options = Object.entries({ 'large objects': largeObjects, comments, defaults });
    const kept = options.flatMap(([option, value]) => (value === 'keep' ? option : []));
    for (const each of [...kept, ...reviewedObjects]) yield [`${each} of ${nameOf(database)}`, KEEP];
    for (const table of tables.filter(({ isEmpty }) => isEmpty !== true)) {
      for (const { name, rule } of table.columns.filter(
        (each) => each.rule.kind !== 'null' || hasSeedChoice(each.rule),
      )) {
        yield [nameOf(database, table.schema, table.name, name), JSON.stringify(rule)];
      }
    }
  }
}

/** Lists the tables whose rows are copied. A table needs no rules if all of its columns are masked foreign keys. */
function copiedTables(rules: MaskRules, tables: readonly ReviewedTable[]): Entry[] {
  const [ruled, filters] = [ruledColumns(rules), new Map(filtersOf(rules))];
  const copied = new Map<string, string[]>();
  for (const { database, schema, name, columns } of tables) {
    const names = columns.flatMap((each) => (each.isBlank ? [] : nameOf(database, schema, name, each.name)));
    const derived = names.filter((each) => !ruled.has(each));
    if (names.length > 0) copied.set(nameOf(database, schema, name), derived);
  }
  for (const { name: database, tables: own } of rules.databases) {
    for (const { schema, name, isEmpty } of own) {
      const table = nameOf(database, schema, name);
      if (isEmpty === true) copied.delete(table);
      else if (!copied.has(table)) copied.set(table, []);
    }
  }
  return [...copied].map(([table, derived]) => [
    FILTER_OF + table,
    filters.get(FILTER_OF + table) ?? NO_FILTER,
    derived,
  ]);
}

function ruledColumns({ databases }: MaskRules): Set<string> {
  return new Set(
    databases.flatMap(({ name: database, tables }) =>
      tables.flatMap(({ schema, name, columns }) => columns.map((each) => nameOf(database, schema, name, each.name))),
    ),
  );
}

function filtersOf({ databases }: MaskRules): [name: string, condition: string][] {
  return databases.flatMap(({ name: database, filters = [] }) =>
    filters.map(({ schema, name, condition }): [string, string] => [
      FILTER_OF + nameOf(database, schema, name),
      condition,
    ]),
  );
}

function nameOf(...parts: readonly string[]): string {
  return parts.map((part) => (/^\w+$/.test(part) ? part : quoteName(part))).join('.');
}
