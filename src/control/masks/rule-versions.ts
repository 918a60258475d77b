/**
 * Remembers which masking rules produced each state of a masked branch, so that a purge can find the states that had a
 * rule which was corrected later. A version starts at a point of a masked timeline. It covers everything that descends
 * from that point, because later states keep it in their history.
 */
import { hash } from 'node:crypto';
import type { BranchPoint } from '../../api/control.ts';
import { canReveal, type MaskRule, type MaskRules } from '../../api/masks/rules.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import type { BranchRow, Metadata, Row } from '../metadata/metadata.ts';
import { db } from '../metadata/query.ts';

export type RuleVersion = Row<'rule_versions'>;

const KEEP = JSON.stringify({ kind: 'keep' });
const FILTER_OF = 'filter of ';

/** Returns the versions of all masked branches of a project, oldest first. */
export function ruleVersions(metadata: Metadata, projectId: string): RuleVersion[] {
  return metadata.all(
    db.selectFrom('rule_versions').selectAll().where('project_id', '=', projectId).orderBy('sequence'),
  );
}

/** Records that the branch has these rules from `lsn` on. Call it in the transaction that makes that state visible. */
export function recordRuleVersion(
  metadata: Metadata,
  branch: BranchRow,
  lsn: number,
  source: BranchPoint,
  rules: MaskRules,
): void {
  const version = {
    ...{ project_id: branch.project_id, branch_id: branch.id, timeline_id: branch.timeline_id, lsn },
    ...{
      source_timeline_id: source.timelineId,
      rules: JSON.stringify([...revealingRules(rules), ...filtersOf(rules)]),
    },
  };
  const same = db.selectFrom('rule_versions').select('sequence').where('timeline_id', '=', branch.timeline_id);
  if (metadata.has(same.where('rules', '=', version.rules))) return;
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
}

/** Names the rules of a version that may have revealed more than `rules` do. */
export function correctedRules(version: RuleVersion, rules: MaskRules): string[] {
  const current = new Map(revealingRules(rules));
  const recorded = new Map(JSON.parse(version.rules) as [name: string, rule: string][]);
  const earlier = [...recorded].filter(([name]) => !name.startsWith(FILTER_OF));
  const earlierNames = new Set(earlier.map(([name]) => name));
  // Any new or changed filter may be stricter, unless the version had nothing of the table.
  const filters = filtersOf(rules)
    .filter(([name, condition]) => recorded.get(name) !== condition)
    .filter(([name]) => earlier.some(([column]) => column.startsWith(`${name.slice(FILTER_OF.length)}.`)));
  return earlier
    .filter(([name, rule]) => current.get(name) !== rule && current.get(name) !== KEEP)
    .filter(([name, rule]) => !isRenamed(name, rule, earlierNames, rules))
    .concat(filters)
    .map(([name]) => name);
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
      for (const { name, rule } of table.columns.filter((each) => each.rule.kind !== 'null')) {
        yield [nameOf(database, table.schema, table.name, name), JSON.stringify(rule)];
      }
    }
  }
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
