/**
 * Decides which masked columns can keep the values of a reference, and how.
 *
 * Most columns keep a value *by row*: only in the row that the reference has too (seed-rows.ts). The columns that
 * foreign keys join keep it *by value*, in any row, because a masked row must not depend on another table's row.
 */
import { alternativesOf, hasSeedChoice, type MaskRule } from '../../api/masks/rules.ts';
import type { SeedTable } from '../../api/masks/seeds.ts';
import { keyOf } from './catalog.ts';
import type { ColumnPlan, DatabasePlan, SeedValues, TablePlan, TableSeeds } from './mask-plan.ts';
import { isComputed } from '../values/value-mask.ts';
import * as names from '../core/column-names.ts';
import { digestWith, isDigest, positionsOf, snakeCase } from '../core/seed-digests.ts';

const PERSONAL_KINDS = ['email', 'name', 'first_name', 'last_name', 'username', 'phone', 'address', 'city', 'ip'];
const PERSON_KINDS = ['email', 'name', 'first_name', 'last_name', 'username'];
const PERSONAL_NAME = new RegExp(
  '(^|_)((first|last|middle|given|family|full|real|display|nick|user|sur|fore)_?name|login|e?mail|phone|address|' +
    'birth(day|date)?|born|dob)(_|$)',
);

export function withSeeds(database: DatabasePlan): DatabasePlan {
  const { tables, rules } = database;
  const { seeds } = rules;
  if (seeds === undefined) return database;
  const byName = new Map(seeds.tables.map((seed) => [keyOf(seed), seed]));
  const joined = joinedColumns(tables, byName);
  const seeded = tables.map((plan) => {
    const { table } = plan;
    const seed = sharedColumns(byName.get(keyOf(table)), plan);
    const ofPeople = keepableOfPeople(plan, seed);
    const isKeepable = (each: ColumnPlan): boolean => ofPeople?.includes(each) !== false;
    const byRow = plan.columns
      .filter((each) => isKeepable(each) || hasSeedChoice(each.rule))
      .filter(
        (each) => !joined.has(each) && alternativesOf(each.rule).some(yields) && valuesOf(seed, each).digests.size > 0,
      );
    const people = { isOfPeople: ofPeople !== undefined, switchesOnly: byRow.filter((each) => !isKeepable(each)) };
    const byValue = new Map(
      plan.columns.flatMap((each) => (joined.get(each)?.digests.size ? [[each, joined.get(each)!] as const] : [])),
    );
    if (byRow.length + byValue.size === 0) return plan;
    const columns = seed.columns.map(({ name }) => ({
      column: table.columns.find((column) => column.name === name)!,
      plan: plan.columns.find(({ column }) => column.name === name),
    }));
    const signature = JSON.stringify([
      columns.map(({ column }) => [column.number, column.name]),
      byRow.map(({ column }) => [column.number, column.isUnique]),
      [...byValue].map(([{ column }, { digests }]) => [column.number, [...digests].sort()]),
    ]);
    const own: TableSeeds = { salt: seeds.salt, seed, columns, byRow, ...people, byValue, signature };
    const isSeeded = (each: ColumnPlan): boolean => byRow.includes(each) || byValue.has(each);
    return { ...plan, columns: plan.columns.map((each) => (isSeeded(each) ? { ...each, seeds: own } : each)) };
  });
  return { ...database, tables: seeded };
}

/** Returns true if both plans keep the same cells, given the same reference. */
export function keepsAlike(...plans: readonly [TablePlan, TablePlan]): boolean {
  const [was, is] = plans.map(({ columns }) => columns.find(({ seeds }) => seeds !== undefined)?.seeds!.signature);
  return was === is;
}

/** Returns true if the column keeps this value in some row, so that a default or a definition may quote it. */
export function isSeedValue({ column, seeds }: ColumnPlan, value: string): boolean {
  if (seeds === undefined) return false;
  const joined = [...seeds.byValue].find(([each]) => each.column === column)?.[1];
  const values = joined ?? valuesOf(seeds.seed, { column });
  return values.digests.has(digestWith(seeds.salt)(values, value));
}

/** Returns true if a seed value takes precedence over the rule. A rule that states its result must say so. */
export function yields(rule: MaskRule): boolean {
  if ('keepsSeeds' in rule) return true;
  if (rule.kind === 'sql') return rule.mask !== undefined && yields(rule.mask);
  return isComputed(rule) && rule.kind !== 'password';
}

/** Returns true if the column names or locates a person, so that an equal value alone proves nothing. */
export function isPersonal({ column, rule }: ColumnPlan): boolean {
  const hasKind = alternativesOf(rule).some((each) =>
    PERSONAL_KINDS.includes(((each.kind === 'sql' && each.mask) || each).kind),
  );
  return hasKind || PERSONAL_NAME.test(snakeCase(column.name));
}

/** Returns true if the column is known to hold something else than a credential: a name, an address or a code. */
export function isNoCredential({ column, rule }: ColumnPlan): boolean {
  const words = names.wordsOf(column.name);
  return (
    PERSONAL_KINDS.includes(rule.kind) ||
    names.kindOfName('', words) !== undefined ||
    names.CODE.test(words) ||
    /^(id|name|title|label|slug|mail)$/.test(words)
  );
}

/**
 * Any cell of a person's row can be a password, whatever its column is called. Such a table therefore keeps only the
 * columns that are known to be something else, and its keys if no other column names the person. Returns undefined for
 * any other table.
 */
function keepableOfPeople({ table, columns }: TablePlan, seed: SeedTable): readonly ColumnPlan[] | undefined {
  const isNamed = columns.some(({ column, rule }) =>
    [rule.kind, names.kindOfName('', names.wordsOf(column.name)) ?? ''].some((kind) => PERSON_KINDS.includes(kind)),
  );
  if (!isNamed && !names.PEOPLE.test(names.wordsOf(table.name))) return undefined;
  const isKey = ({ column }: ColumnPlan): boolean => seed.keys.some((key) => key.join() === column.name);
  return columns.filter((each) => isNoCredential(each) || (!isNamed && isKey(each)));
}

export function valuesOf(seed: SeedTable, { column }: { readonly column: { readonly name: string } }): SeedValues {
  const [at] = positionsOf(seed, [column.name]) as [number];
  const digests = new Set(at < 0 ? [] : seed.rows.map((row) => row[at]!).filter(isDigest));
  return { isFolded: seed.columns[at]?.isFolded === true, digests };
}

function sharedColumns(seed: SeedTable | undefined, { table }: TablePlan): SeedTable {
  if (seed === undefined) return { schema: table.schema, name: table.name, columns: [], keys: [], rows: [] };
  const isShared = (name: string): boolean => table.columns.some((column) => column.name === name);
  const columns = seed.columns.filter(({ name }) => isShared(name));
  if (columns.length === seed.columns.length) return seed;
  const positions = columns.map((column) => seed.columns.indexOf(column));
  const rows = seed.rows.map((row) => positions.map((at) => row[at]!));
  return { ...seed, columns, keys: seed.keys.filter((key) => key.every(isShared)), rows };
}

/** Returns the values to keep for each masked column on either side of a foreign key. Both sides get the same. */
function joinedColumns(tables: readonly TablePlan[], seeds: ReadonlyMap<string, SeedTable>) {
  const byOid = new Map(tables.map((plan) => [plan.table.oid, plan]));
  const isJoinable = ({ rule }: ColumnPlan): boolean => rule.kind !== 'keep' && rule.kind !== 'null';
  const groups = new Map<ColumnPlan, ColumnPlan[]>();
  const owners = new Map<ColumnPlan, SeedTable | undefined>();
  for (const each of tables.flatMap(({ columns }) => columns).filter(isJoinable)) {
    for (const reference of each.column.references) {
      const parent = byOid.get(reference.table);
      const target = parent?.columns.find(({ column }) => column.name === reference.column);
      // The key is generated, or has a problem. Its own value is then not chosen here.
      if (target === undefined) groups.set(each, groups.get(each) ?? [each]);
      if (target === undefined) continue;
      owners.set(target, seeds.get(keyOf(parent!.table)));
      const group = [...new Set([each, target].flatMap((member) => groups.get(member) ?? [member]))];
      for (const member of group) groups.set(member, group);
    }
  }
  const result = new Map<ColumnPlan, SeedValues>();
  for (const group of new Set(groups.values())) {
    const roots = group.filter(({ column }) => column.references.length === 0);
    const seed = roots.length === 1 ? owners.get(roots[0]!) : undefined;
    const isKept = seed !== undefined && group.every(alwaysYields) && identifiesAlone(seed, roots[0]!);
    const values = isKept ? valuesOf(seed, roots[0]!) : { isFolded: false, digests: new Set<string>() };
    for (const member of group) result.set(member, values);
  }
  return result;
}

function alwaysYields({ rule }: ColumnPlan): boolean {
  return alternativesOf(rule).every((each) => each.kind === 'keep' || yields(each));
}

/** A part of a key can be kept by value only if it is a code, and not a fact about the row's owner. */
function identifiesAlone(seed: SeedTable, plan: ColumnPlan): boolean {
  const { name } = plan.column;
  const isCode = (other: string): boolean =>
    !isPersonal(plan) && seed.columns.some((column) => column.name === other && column.kind !== 'id');
  return seed.keys.some((key) => key.includes(name) && key.every((other) => other === name || isCode(other)));
}
