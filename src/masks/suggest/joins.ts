/**
 * Gives columns that are joined the same rule, so that equal values stay equal. A join is a foreign key, or is inferred
 * from names and from common values. An inferred join only ever masks more.
 */
import { crc32 } from 'node:zlib';
import { isDeepStrictEqual } from 'node:util';
import { alternativesOf, type MaskRule, PLAUSIBLE_KINDS } from '../../api/masks/rules.ts';
import { type Column, nameOf, type Table } from '../plan/catalog.ts';
import { ruleMisfit } from '../plan/mask-plan.ts';
import { refersToPerson, wordsOf } from '../core/column-names.ts';
import type { Twin } from './evidence.ts';
import { type Guess, HASH, KEEP, NUMBER_TYPE, type Subject, TEXT_TYPE } from './subject.ts';
import { stemOf, type Vocabulary } from './vocabulary.ts';

/** A column's draft. It has no sampled value, so the drafts of all tables fit in memory. */
export interface Drafted {
  readonly table: Table;
  readonly column: Column;
  rule: MaskRule;
  reason?: Guess['reason'];
  risk?: Guess['risk'];
  readonly isIndexed: boolean;
  /** True if the column has checks, so that only its own rule is known to fit. */
  readonly isChecked: boolean;
  readonly sketch: Uint32Array;
  /** True if the sketch has every value of the column. */
  readonly isComplete: boolean;
  readonly mayBeKey: boolean;
  readonly isPhone: boolean;
  /** The share of the sampled values that have an `@`. */
  readonly addressShare: number;
  /** The results of the functions with these names. */
  readonly selectsBehaviour: boolean;
  readonly isLookedUp: boolean;
  readonly counterDigits: number | undefined;
  /** The length of the longest sampled value. */
  readonly length: number;
  readonly isReferenced: boolean;
  readonly twin: Twin | undefined;
}

export const SKETCH_SIZE = 256;
/** A value that more keys than this have says nothing about a join. */
const KEYS_PER_VALUE_MAX = 20;
/** The length from which no address, user name or URL is cut. */
const ROOMY_LENGTH = 60;
const PHONE_LENGTH = 20;
/** The types among which columns can be joined. */
const TYPE_FAMILIES = [TEXT_TYPE, NUMBER_TYPE, /^uuid$/];

/** Returns the smallest hashes of the values that could identify something. Columns with equal values choose alike. */
export function sketchOf({ column, values, vocabulary }: Subject, isKept: boolean): Uint32Array {
  if (familyOf(column) === undefined) return new Uint32Array();
  const isTelling = (value: string): boolean =>
    /^[\d.-]+$/.test(value)
      ? value.length >= 7
      : value.length >= 3 && value.length <= 200 && !(isKept && vocabulary.knows(value));
  const hashes = Uint32Array.from(values.filter(isTelling), (value) => crc32(value));
  return hashes.sort().slice(0, SKETCH_SIZE);
}

/** Returns the OIDs of the tables of each inferred join. */
export function joinedTables(all: readonly Drafted[]): number[][] {
  const free = all.filter(({ column }) => column.references.length === 0);
  return groupsOf(free).map((group) => group.map(({ table }) => table.oid));
}

/**
 * Keeps the doubtful columns that fit a kept key: UUIDs that the key has too, and numbers that are as long as those of
 * the table which their name suggests.
 */
export function keepFittingKeys(all: readonly Drafted[], vocabulary: Vocabulary, people: ReadonlySet<number>): void {
  const keys = all.filter(
    ({ column, rule }) => hasKeep(rule) && column.isUnique && /^(id|uuid|guid|pk)$/.test(wordsOf(column.name)),
  );
  for (const drafted of all.filter(({ mayBeKey }) => mayBeKey)) {
    const { column, sketch, length, table } = drafted;
    const words = wordsOf(column.name);
    const named = /(^|_)(parent|root)_/.test(words) ? [table.oid] : [];
    named.push(...vocabulary.tablesNamedBy(words), ...(refersToPerson(words) ? people : []));
    const hashes = new Set(sketch);
    const fits = (key: Drafted): boolean =>
      !NUMBER_TYPE.test(column.baseType)
        ? key.sketch.filter((hash) => hashes.has(hash)).length >= Math.max(1, Math.min(3, sketch.length))
        : named.includes(key.table.oid) && key.length === length;
    const key = keys.find(
      (each) => NUMBER_TYPE.test(each.column.baseType) === NUMBER_TYPE.test(column.baseType) && fits(each),
    );
    if (key !== undefined) Object.assign(drafted, { rule: KEEP, reason: `fits ${placeOf(key)}`, risk: undefined });
  }
}

/** Returns the groups that now have one rule. Each other column that is no foreign key is a group by itself. */
export function alignJoined(all: readonly Drafted[]): Drafted[][] {
  const free = all.filter(({ column }) => column.references.length === 0);
  const groups = groupsOf(free);
  for (const group of groups) align(group);
  const joined = new Set(groups.flat());
  return [...groups, ...free.filter((each) => !joined.has(each)).map((each) => [each])];
}

export function followForeignKeys(all: readonly Drafted[]): void {
  const byPlace = new Map(all.map((each) => [`${each.table.oid} ${each.column.name}`, each]));
  const targetsOf = ({ column }: Drafted): Drafted[] =>
    column.references.flatMap((to) => byPlace.get(`${to.table} ${to.column}`) ?? []);
  const originOf = (drafted: Drafted, path: readonly Drafted[]): Drafted =>
    targetsOf(drafted)
      .filter((target) => !path.includes(target))
      .map((target) => originOf(target, [...path, target]))
      .find(({ rule }) => rule.kind !== 'keep') ?? drafted;
  for (const drafted of all) {
    const [target] = targetsOf(drafted);
    if (target === undefined || drafted.rule.kind === 'null') continue;
    drafted.rule = originOf(drafted, [drafted]).rule;
    drafted.reason ??= `references ${placeOf(target)}`;
  }
}

/** Returns the groups of columns that seem to be joined. Each begins with its key. */
function groupsOf(all: readonly Drafted[]): Drafted[][] {
  const keys = all.filter((each) => isOneToOne(each) && (each.column.isUnique || each.isIndexed || isIdentity(each)));
  const byHash = Map.groupBy(
    keys.flatMap((key) => Array.from(key.sketch, (hash) => ({ hash, key }))),
    ({ hash }) => hash,
  );
  const byName = Map.groupBy(
    keys.filter(({ column }) => column.isUnique).flatMap((key) => namesFor(key).map((name) => ({ name, key }))),
    ({ name }) => name,
  );
  const groups = new Map<Drafted, Drafted[]>();
  const unite = (key: Drafted, drafted: Drafted): void => {
    const [theirs, own] = [groups.get(key) ?? [key], groups.get(drafted) ?? [drafted]];
    if (theirs === own) return;
    theirs.push(...own);
    for (const member of [key, ...own]) groups.set(member, theirs);
  };
  for (const drafted of all.filter(mayFollow)) {
    const hits = new Map<Drafted, number>();
    for (const hash of drafted.sketch) {
      const having = byHash.get(hash) ?? [];
      for (const { key } of having.length > KEYS_PER_VALUE_MAX ? [] : having) hits.set(key, (hits.get(key) ?? 0) + 1);
    }
    const words = wordsOf(drafted.column.name).split('_');
    const named = words.flatMap((_, at) => byName.get(words.slice(at).join('_')) ?? []).map(({ key }) => key);
    const isJoined = (key: Drafted): boolean => {
      if (key === drafted || familyOf(key.column) !== familyOf(drafted.column)) return false;
      const count = hits.get(key) ?? 0;
      const isKept = hasKeep(drafted.rule);
      if (named.includes(key))
        return count > 0 || !key.isComplete || key.sketch.length === 0 || (!isKept && drafted.sketch.length === 0);
      // A log can list other things among its addresses. A column of those things must not become addresses.
      if (!isKept && !key.column.isUnique && key.addressShare > 0.5 && drafted.addressShare === 0) return false;
      if (!key.isComplete) return count >= 3;
      return count * 2 >= drafted.sketch.length && (count >= 2 || drafted.isComplete);
    };
    for (const key of new Set([...named, ...hits.keys()].filter(isJoined))) unite(key, drafted);
  }
  for (const drafted of all.filter(({ twin }) => twin !== undefined)) {
    const original = all.find(({ table, column }) => table === drafted.table && column.name === drafted.twin!.name);
    const pair = original === undefined ? [] : [original, drafted];
    // The code and the label of a lookup table can be twins by chance.
    const isMeant = drafted.twin!.isNamed || pair.every(({ rule, risk }) => !hasKeep(rule) && risk === undefined);
    if (isMeant && pair.some(isOneToOne) && pair.every(mayFollow)) unite(original!, drafted);
  }
  const rank = (each: Drafted): number => (isIdentity(each) ? 2 : 0) + (each.column.isUnique ? 1 : 0);
  return [...new Set(groups.values())].map((group) =>
    group.toSorted((a, b) => Number(isOneToOne(b)) - Number(isOneToOne(a)) || rank(b) - rank(a)),
  );
}

function align(group: readonly Drafted[]): void {
  const key = group[0]!;
  const isEqual = ({ column, twin }: Drafted): boolean => {
    // Apart from `hash`, only these masks commute with `lower()`.
    if (twin !== undefined && !(twin.isLowerCase && ['email', 'username'].includes(key.rule.kind))) return false;
    if (ruleMisfit(key.rule, column, column) !== undefined) return false;
    const hasToken = ['email', 'username', 'url'].includes(key.rule.kind);
    if (!hasToken && column.isUnique !== key.column.isUnique && !['phone', 'ip'].includes(key.rule.kind)) return false;
    const lengths = [column, key.column].map(({ lengthMax }) => lengthMax ?? Infinity);
    return (
      lengths[0] === lengths[1] || Math.min(...lengths) >= (key.rule.kind === 'phone' ? PHONE_LENGTH : ROOMY_LENGTH)
    );
  };
  // Other masks depend on the length and the uniqueness of their column. `hash` does not.
  const rule = group.every(isEqual) ? key.rule : HASH;
  for (const member of group) {
    if (isDeepStrictEqual(member.rule, rule)) continue;
    const other = placeOf(member === key ? group[1]! : key);
    if (
      (member.isChecked && member.rule.kind !== 'keep') ||
      ruleMisfit(rule, member.column, member.column) !== undefined
    ) {
      member.reason = `seems to be joined with ${other}, whose rule may not fit; give both the same rule`;
      member.risk = member.rule.kind === 'keep' ? 'exposure' : 'application';
    } else Object.assign(member, { rule, reason: `joined with ${other}`, risk: undefined });
  }
}

/** Returns the names under which other tables would repeat a key: `customer_code` for `customers.code`. */
function namesFor({ table, column }: Drafted): string[] {
  const words = wordsOf(column.name);
  const plural = wordsOf(table.name).split('_').at(-1)!;
  const singulars = new Set([plural, plural.replace(/s$/, ''), stemOf(plural)]);
  return [
    ...Array.from(singulars, (each) => `${each}_${words}`),
    ...(/_(id|code|key|number|no|ref)$/.test(words) ? [words] : []),
  ];
}

export function hasKeep(rule: MaskRule): boolean {
  return alternativesOf(rule).some(({ kind }) => kind === 'keep');
}

function isOneToOne({ rule }: Drafted): boolean {
  return rule.kind === 'hash' || (PLAUSIBLE_KINDS as readonly string[]).includes(rule.kind);
}

function isIdentity({ rule }: Drafted): boolean {
  return ['email', 'username', 'phone'].includes(rule.kind);
}

/** Documents and blanked columns keep their rules. So do the values of settings, which are of many kinds. */
function mayFollow(drafted: Drafted): boolean {
  const { rule, column } = drafted;
  if (familyOf(column) === undefined) return false;
  if (rule.kind === 'cases') return ['hash', 'constant'].includes(rule.otherwise.kind);
  return isOneToOne(drafted) || rule.kind === 'keep' || (rule.kind === 'scramble' && !/value$/.test(column.name));
}

function familyOf({ baseType }: Column): RegExp | undefined {
  return TYPE_FAMILIES.find((family) => family.test(baseType));
}

function placeOf({ table, column }: Drafted): string {
  return `${nameOf(table)}.${column.name}`;
}
