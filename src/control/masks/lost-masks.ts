/** Finds what new masking rules can show that the stored rules hide. An outdated rules file is the usual cause. */
import { isDeepStrictEqual } from 'node:util';
import type { ReviewedTable } from '../../api/masker/masker.ts';
import { joinName } from '../../api/masks/rules-document.ts';
import {
  canReveal,
  type DatabaseRules,
  type DocumentRule,
  hasSeedChoice,
  isDocumentRule,
  type MaskRule,
  type MaskRules,
  type TableRules,
} from '../../api/masks/rules.ts';
import { subjectOf } from '../../api/v2/masks/problems.ts';
import { flatRules } from '../merge/request-records.ts';

const OPTIONS = { largeObjects: 'large_objects', comments: 'comments', defaults: 'defaults' } as const;

/** Matches the patterns for codes, lists of codes and languages that accept any word. */
const ANY_WORD = /~ '\^[^']*(\[(a-z|A-Z|A-Za-z)\]\[[^\]]+\](\*|\{0,30\})|- :\[a-z_\.\]\+|\[_-\]\[A-Za-z0-9\]\{2,4\})/;
/** Matches the conditions with which a draft lists its codes, or their digests. */
const LISTED_CODES = /^(\S+ ~\* '[^']*' AND )?\S+ IN \('[^']*'(, '[^']*')*\)$/;

export interface LostMask {
  /** The column, the table, or the database and its option. */
  readonly subject: string;
  readonly change: string;
}

/**
 * Two expressions or conditions cannot be compared, so any change of one counts. A column that had no rule is new, and
 * does not count.
 */
export function lostMasks(stored: MaskRules, given: MaskRules): LostMask[] {
  return given.databases.flatMap((after) => {
    const before = stored.databases.find(({ name }) => name === after.name);
    if (before === undefined) return [];
    const tables = new Map(before.tables.map((table) => [nameOf(before, table), table]));
    return [
      ...after.tables.flatMap((table) => ofTable(nameOf(after, table), tables.get(nameOf(after, table)), table)),
      ...ofFilters(before, after),
      ...(Object.keys(OPTIONS) as (keyof typeof OPTIONS)[])
        .filter((option) => after[option] === 'keep' && before[option] !== 'keep')
        .map((option) => ({ subject: joinName([after.name, OPTIONS[option]]), change: 'now keep' })),
      ...(after.reviewedObjects ?? [])
        .filter((object) => before.reviewedObjects?.includes(object) !== true)
        .map((object) => ({
          subject: joinName([after.name, 'reviewed_objects']),
          change: `${object} is now unchanged`,
        })),
    ];
  });
}

/** A column that had a mask, and has been blank since its rule was removed, is not new. */
export function lostBlanks(tables: readonly ReviewedTable[], given: MaskRules): LostMask[] {
  const blanked = new Set(
    tables.flatMap(({ database, schema, name, columns }) =>
      columns.flatMap((each) => (each.hiddenAs === undefined ? [] : joinName([database, schema, name, each.name]))),
    ),
  );
  return flatRules(given)
    .filter((each) => blanked.has(subjectOf(each)) && each.rule !== undefined && canReveal(each.rule))
    .map((each) => ({ subject: subjectOf(each), change: `from an earlier mask to ${each.rule!.kind}` }));
}

/** Returns true if a rule keeps whatever has the form of a code, such as `maria_lopez`. */
export function keepsAnyWord(rule: MaskRule): boolean {
  return rule.kind === 'cases' && rule.cases.some((each) => each.rule.kind === 'keep' && ANY_WORD.test(each.when));
}

function ofTable(table: string, before: TableRules | undefined, after: TableRules): LostMask[] {
  if (before === undefined || after.isEmpty === true) return [];
  if (before.isEmpty === true) {
    return after.columns.some(({ rule }) => canReveal(rule)) ? [{ subject: table, change: 'no longer empty' }] : [];
  }
  const rules = new Map(before.columns.map(({ name, rule }) => [name, rule]));
  return after.columns.flatMap(({ name, rule }) => {
    const old = rules.get(name);
    if (old === undefined || !isWeaker(rule, old)) return [];
    const kinds = old.kind === rule.kind ? `another ${rule.kind} rule` : `from ${old.kind} to ${rule.kind}`;
    const change = showsMoreSeeds(rule, old) ? `${kinds}, which keeps seed values` : kinds;
    return { subject: `${table}.${joinName([name])}`, change };
  });
}

function isWeaker(rule: MaskRule, old: MaskRule): boolean {
  if (old.kind === 'keep' || isDeepStrictEqual(old, rule)) return false;
  if (showsMoreSeeds(rule, old)) return true;
  if (rule.kind === 'shift' && old.kind === 'shift') {
    return rule.days < old.days || (rule.keepsOrder === true && old.keepsOrder !== true);
  }
  // A shifted date is near the original.
  if (rule.kind === 'shift') return old.kind === 'null' || old.kind === 'constant';
  // Replacing a pattern with a list of codes is the correction that Strata asks for.
  if (rule.kind === 'cases' && old.kind === 'cases' && keepsAnyWord(old) && !canReveal(rule.otherwise)) {
    return !rule.cases.every(
      (each) => LISTED_CODES.test(each.when) || old.cases.some((it) => isDeepStrictEqual(it, each)),
    );
  }
  if (!isDocumentRule(rule) || !isDocumentRule(old) || rule.kind !== old.kind) return canReveal(rule);
  const [kept, keptBefore] = [pathsOf(rule, true), pathsOf(old, true)];
  if (rule.others === 'remove' && kept.length === 0) return false;
  const keepsMore =
    (rule.others === 'keep' && old.others !== 'keep') || kept.some((path) => !keptBefore.includes(path));
  return keepsMore || pathsOf(old, false).some((path) => !pathsOf(rule, false).includes(path));
}

function showsMoreSeeds(rule: MaskRule, old: MaskRule): boolean {
  return hasSeedChoice(rule) && !hasSeedChoice(old);
}

function pathsOf({ paths }: DocumentRule, isKept: boolean): string[] {
  return paths.filter(({ rule }) => (rule.kind === 'keep') === isKept).map(({ path }) => joinName(path));
}

function ofFilters(before: DatabaseRules, after: DatabaseRules): LostMask[] {
  const conditions = new Map(after.filters?.map((filter) => [nameOf(after, filter), filter.condition]));
  const empty = new Set(after.tables.filter(({ isEmpty }) => isEmpty).map((table) => nameOf(after, table)));
  return (before.filters ?? []).flatMap((filter) => {
    const subject = nameOf(before, filter);
    if (empty.has(subject) || conditions.get(subject) === filter.condition) return [];
    return { subject, change: conditions.has(subject) ? 'another filter' : 'no longer filtered' };
  });
}

function nameOf(database: DatabaseRules, { schema, name }: Pick<TableRules, 'schema' | 'name'>): string {
  return joinName([database.name, schema, name]);
}
