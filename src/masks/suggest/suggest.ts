/**
 * Drafts the masking rules of a source. It runs in the mask worker, next to the source, and no result contains a
 * sampled value, except for those that `Guess` allows.
 */
import type { Client } from 'pg';
import { type MaskRules, unlessSeed } from '../../api/masks/rules.ts';
import type { Seeds } from '../../api/masks/seeds.ts';
import { writeRule } from '../../api/masks/rules-document.ts';
import type { SuggestedTable } from '../../api/v2/masks/masks.ts';
import type { UserPrivileges } from '../../merge/core/user-privileges.ts';
import { Sessions, USERS_PATH } from '../core/sessions.ts';
import type { Cluster } from '../mask-cluster.ts';
import { keyOf, readTables } from '../plan/catalog.ts';
import { rulesFor } from '../plan/check-rules.ts';
import { wordsOf } from '../core/column-names.ts';
import { digestWith } from '../core/seed-digests.ts';
import { valuesOf } from '../plan/seed-plan.ts';
import { isLookedUp, markDigests, selectsBehaviour } from './behaviour.ts';
import { avoidCounter, counterDigits } from './counters.ts';
import { type ColumnEvidence, readEvidence, readFacts, type TableEvidence } from './evidence.ts';
import { firstFitting, makesCallableNumbers } from './fit-rules.ts';
import { guess } from './guess.ts';
import { recordsSteps } from './guess-migrations.ts';
import {
  alignJoined,
  type Drafted,
  followForeignKeys,
  hasKeep,
  joinedTables,
  keepFittingKeys,
  SKETCH_SIZE,
  sketchOf,
} from './joins.ts';
import { fitPartitions } from './partition-keys.ts';
import { shareOf } from './sampled-values.ts';
import { NULL, NUMBER_TYPE, SHIFT, type Subject, TIME_TYPE } from './subject.ts';
import {
  hasContacts,
  linkedTables,
  mentionsPeople,
  roleOf,
  sharedKeysOf,
  type TableRole,
  transientTables,
} from './table-roles.ts';
import { Vocabulary } from './vocabulary.ts';

const [TABLE_ROWS_MIN, TABLE_ROWS_MAX] = [64, 2000];
const DATABASE_ROWS_MAX = 500_000;
/** After this time, the remaining tables get the smallest sample. */
const WIDE_SAMPLING_MS = 60_000;

export async function suggestRules(
  { open, oids }: Cluster,
  rights: UserPrivileges,
  rules: MaskRules,
): Promise<SuggestedTable[]> {
  await using sessions = new Sessions(rights);
  const deadline = performance.now() + WIDE_SAMPLING_MS;
  const suggested: SuggestedTable[][] = [];
  for (const database of oids.keys()) {
    const source = await sessions.source(open, database);
    suggested.push(await suggestDatabase(source, database, rulesFor(rules, database).seeds, deadline));
    await sessions.close(source);
  }
  return suggested.flat();
}

async function suggestDatabase(source: Client, database: string, seeds: Seeds | undefined, deadline: number) {
  const tables = await readTables(source);
  const seedTables = new Map(seeds?.tables.map((seed) => [keyOf(seed), seed]));
  const facts = await readFacts(source);
  const byOid = new Map(tables.map((table) => [table.oid, table]));
  const vocabulary = new Vocabulary(tables);
  const wide = Math.max(TABLE_ROWS_MIN, Math.min(TABLE_ROWS_MAX, Math.floor(DATABASE_ROWS_MAX / tables.length)));
  const roles = new Map(tables.map((table) => [table.oid, roleOf(table, byOid)]));
  const sharedKeys = sharedKeysOf(roles, facts);
  const oidsWhere = (test: (role: TableRole) => boolean) =>
    new Set([...roles.keys()].filter((oid) => test(roles.get(oid)!)));
  const people = oidsWhere(({ isOfPeople }) => isOfPeople);
  const personal = oidsWhere((role) => role.isSensitive || mentionsPeople(role));
  const linkedByNames = linkedTables(tables, vocabulary, { people, personal, joins: [] });
  // The sample of a later table can still link a table to people, so each gets a draft for both cases.
  const variants: { readonly ifLinked: Drafted[]; readonly otherwise: Drafted[] }[] = [];
  await source.query(`${USERS_PATH}; SAVEPOINT unlocked`);
  for (const table of tables) {
    const rowCountMax = performance.now() < deadline ? wide : TABLE_ROWS_MIN;
    const evidence = await readEvidence(source, table, facts.get(table.oid) ?? [], rowCountMax);
    if (hasContacts(evidence.columns)) people.add(table.oid);
    const isMigrations = roles.get(table.oid)!.isMigrations && recordsSteps(evidence.columns, vocabulary);
    const role = { ...roles.get(table.oid)!, isMigrations, isOfPeople: people.has(table.oid) };
    const seed = seedTables.get(keyOf(table));
    const isSeeded = (each: ColumnEvidence): boolean => {
      if (seed === undefined || evidence.rowCount > seed.rows.length) return false;
      const [digest, own] = [digestWith(seeds!.salt), valuesOf(seed, each)];
      return each.cells.every((cell) => own.digests.has(digest(own, cell)));
    };
    const draft = async (isLinked: boolean): Promise<Drafted[]> => {
      const shared = { role, isLinked, rowCount: evidence.rowCount, vocabulary, sharedKeys };
      const drafted: Drafted[] = [];
      for (const each of evidence.columns) {
        const subject = { ...each, ...shared, words: wordsOf(each.column.name), isSeeded: isSeeded(each) };
        drafted.push(await draftColumn(source, evidence, subject));
      }
      alignCompared(evidence, drafted);
      return drafted;
    };
    const ifLinked = await draft(true);
    variants.push({
      ifLinked,
      otherwise: role.isOfPeople || role.isOpaque || linkedByNames.has(table.oid) ? ifLinked : await draft(false),
    });
    // One transaction cannot hold the locks of a large schema.
    await source.query('ROLLBACK TO unlocked');
  }
  const joins = joinedTables(variants.flatMap(({ otherwise }) => otherwise));
  const linked = linkedTables(tables, vocabulary, { people, personal, joins });
  const drafts = variants.map(({ ifLinked, otherwise }, at) => (linked.has(tables[at]!.oid) ? ifLinked : otherwise));
  const all = drafts.flat();
  keepFittingKeys(all, vocabulary, people);
  const groups = alignJoined(all);
  for (const group of groups) avoidCounter(group, all);
  // Joined columns can only be kept together. A copy of a person's login name repeats like a configured name.
  const isConfigured = (group: readonly Drafted[]): boolean =>
    group.some((each) => each.isLookedUp) && !group.some(({ table }) => people.has(table.oid));
  const configured = new Set(groups.filter(isConfigured).flat());
  followForeignKeys(all);
  for (const drafted of all) fitPartitions(drafted, facts.get(drafted.table.oid) ?? []);
  // A join can have replaced the rule `phone`. A foreign key follows the decision about its target.
  for (const each of all) {
    if (!each.isPhone || !makesCallableNumbers(each.rule) || each.column.references.length > 0) continue;
    [each.reason, each.risk] = [
      'the rule phone does not fit, so the numbers can belong to strangers; use null or SQL',
      'exposure',
    ];
  }
  for (const each of all.filter(({ column }) => column.references.length === 0)) {
    const seed = seedTables.get(keyOf(each.table));
    if (seed !== undefined && valuesOf(seed, each).digests.size > 0) each.rule = unlessSeed(each.rule);
    if (!(each.selectsBehaviour || configured.has(each)) || each.risk !== undefined || hasKeep(each.rule)) continue;
    each.reason = 'masked, but the application may select its behaviour by it; keep it if it says nothing personal';
    each.risk = 'application';
  }
  for (const drafted of drafts) markDigests(drafted);
  const seeded = new Set(tables.filter((table) => seedTables.has(keyOf(table))).map(({ oid }) => oid));
  const transient = transientTables(tables, seeded);
  return tables.map(({ oid, schema, name }, at): SuggestedTable => {
    const note = transient.get(oid);
    const columns = drafts[at]!.map(({ column, rule, reason, risk }) => ({
      ...{ name: column.name, type: column.type, rule: writeRule(rule) },
      ...(reason !== undefined && (risk === undefined ? { note: reason } : { doubt: reason, risk })),
    }));
    return { database, schema, name, columns, ...(note !== undefined && { is_empty: true, note }) };
  });
}

async function draftColumn(source: Client, { table, isComplete }: TableEvidence, subject: Subject): Promise<Drafted> {
  const { column, isIndexed, isReferenced, checks, values, twin } = subject;
  const guessed = guess(subject);
  const fitting = await firstFitting(source, subject, guessed.rules, guessed.isPhone);
  // If no mask fits, suggest the rule `null`. That does not fit either, so copying fails until the user chooses a rule.
  const rule = fitting ?? NULL;
  let { reason, risk } = guessed;
  if (fitting === undefined) {
    [reason, risk] = ['no mask fits its type and constraints; choose a constant, SQL or keep', 'copy'];
  } else if (rule.kind === 'keep' && guessed.rules[0]!.kind === 'cases' && (!column.isUnique || guessed.isListed)) {
    [reason, risk] = [`${reason}; later values of any form are kept too`, 'exposure'];
  } else if (subject.limitsUniqueness && ['null', 'constant'].includes(rule.kind) && subject.cells.length > 0) {
    [reason, risk] = ['one value in all rows may violate a partial unique index; use SQL if it does', 'copy'];
  } else if (!guessed.rules.includes(rule) && checks.length > 0 && values.length > 0) {
    [reason, risk] = [
      'the usual mask would violate a check; use SQL if the application needs other values',
      'application',
    ];
  }
  const sketch = sketchOf(subject, rule.kind === 'keep' || rule.kind === 'cases');
  return {
    ...{ table, column, rule, reason, risk, isIndexed, isReferenced, sketch, twin },
    mayBeKey: guessed.mayBeKey === true,
    isPhone: guessed.isPhone === true,
    addressShare: shareOf(values, (value) => value.includes('@')),
    selectsBehaviour: selectsBehaviour(subject),
    isLookedUp: isLookedUp(subject),
    counterDigits: counterDigits(subject),
    length: values.reduce((longest, { length }) => Math.max(longest, length), 0),
    isChecked: checks.length > 0,
    isComplete: isComplete && sketch.length < SKETCH_SIZE,
  };
}

/** Handles the checks that compare columns. If one of their dates is shifted, all move by the same number of days. */
function alignCompared({ columns }: TableEvidence, drafted: readonly Drafted[]): void {
  const comparisons = columns
    .flatMap(({ checks }) => checks)
    .filter((check) => check.columns.length > 1 && / (<|<=|=|>=|>) /.test(check.expression))
    .map((check) => drafted.filter(({ column }) => check.columns.includes(column.name)));
  const dates = comparisons.map((group) => group.filter(({ column }) => TIME_TYPE.test(column.baseType)));
  // Each pass extends a chain of comparisons by at least one check.
  for (const group of dates.flatMap(() => dates)) {
    if (group.length < 2 || !group.some(({ rule }) => rule.kind === 'shift')) continue;
    for (const each of group) {
      each.rule = { ...SHIFT, keepsOrder: true };
      each.reason = 'a check compares it with another date, so both move by the same number of days';
    }
  }
  for (const group of comparisons.map((all) => all.filter(({ column }) => NUMBER_TYPE.test(column.baseType)))) {
    for (const each of group.length < 2 ? [] : group.filter(({ rule }) => !['keep', 'null'].includes(rule.kind))) {
      const isBlanked = group.every(
        ({ rule, column }) => rule.kind !== 'keep' && !column.isNotNull && !column.isUnique,
      );
      if (isBlanked) each.rule = NULL;
      else
        Object.assign(each, {
          risk: 'copy',
          reason: 'a check compares it with another number; use SQL that keeps their order',
        });
    }
  }
}
