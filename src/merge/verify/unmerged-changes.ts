/**
 * Builds notes on changes to the catalog columns that a merge reports instead of applying (catalogs.ts). The base,
 * source and target are compared first. The target is then read again after the merge's statements have run. A change
 * that reached the target anyway gets no note, and a value that the statements lost gets one.
 */
import type { Client } from 'pg';
import type { Conflicts } from '../core/conflicts.ts';
import type { MergedSides } from '../core/open-merge.ts';
import { asPlatformWith, type UserPrivileges } from '../core/user-privileges.ts';
import { checkMemberPrivileges } from '../schema/member-privileges.ts';
import { CATALOGS, type Reported } from './catalogs.ts';
import { type CatalogValues, readCatalogColumns, readCatalogs, type Selection } from './read-catalogs.ts';

export interface UnmergedChanges {
  /**
   * The notes on unmerged changes, for use if the merge stops at a conflict. They can explain the conflict, because an
   * object that is not merged may have caused it.
   */
  readonly notesAfterConflict: readonly string[];
  /**
   * Returns the final notes on the source changes that were not merged, and may add conflicts. Call it after all
   * `statements` have run in the target.
   */
  notesAfter(statements: readonly string[], conflicts: Conflicts): Promise<string[]>;
}

interface Compared {
  readonly rule: Reported & Selection;
  readonly base: CatalogValues;
  readonly theirs: CatalogValues;
  readonly ours: CatalogValues;
}

const LISTED_MAX = 100;
/** Matches the description of an object that Strata installs in a sharded database. */
const OF_SHARDS = /\bstrata_shards\b/;

const CHANGE_OR_KEEP =
  'make the same change in the target branch and rebuild the indexes and columns that use it, ' +
  'or resolve with ours to keep the definition of the target branch';

const RULES = Object.entries(CATALOGS).flatMap(([catalog, { reported = [] }]) =>
  reported.map((rule) => ({ ...rule, catalog })),
);

/**
 * Compares the catalog columns whose changes a merge reports but does not apply. Call it after renames are applied and
 * before the merge's first schema statement. `isSameSchema` says whether the base and the source have the same schema.
 */
export async function readUnmergedChanges(
  sides: MergedSides,
  rights: UserPrivileges | undefined,
  isSameSchema: boolean,
): Promise<UnmergedChanges> {
  const rules = RULES.filter((rule) => !isSameSchema || isShared(rule));
  const known = await readCatalogColumns(sides.base, rules);
  const read = (clients: readonly Client[], rules: readonly Selection[]): Promise<CatalogValues[][]> =>
    asPlatformWith(rights, clients, () => Promise.all(clients.map((client) => readCatalogs(client, known, rules))));
  const [base, theirs, ours] = await read([sides.base, sides.theirs, sides.ours], rules);
  const all = rules.map((rule, at): Compared => ({ rule, base: base![at]!, theirs: theirs![at]!, ours: ours![at]! }));
  const findLackingMembers = isSameSchema ? undefined : await checkMemberPrivileges(sides);
  const neverMerged = all.filter(({ rule }) => CATALOGS[rule.catalog]!.merged === undefined);
  return {
    notesAfterConflict: listed(neverMerged.flatMap((each) => notesOn(each, each.ours))),
    notesAfter: async (statements, conflicts) => {
      const mayChange = (each: Compared): boolean =>
        statements.length > 0 && !isShared(each.rule) && each.ours.size + each.theirs.size > 0;
      const again = all.filter(mayChange);
      const rulesAgain = again.map(({ rule }) => rule);
      const [results] = again.length === 0 ? [] : await read([sides.ours], rulesAgain);
      const resultOf = (each: Compared): CatalogValues => results?.[again.indexOf(each)] ?? each.ours;
      for (const each of all) if (each.rule.isConflict) addConflicts(each, resultOf(each), conflicts);
      const members = ((await findLackingMembers?.()) ?? []).map(noteOnPrivileges);
      return listed([...members, ...all.flatMap((each) => notesOn(each, resultOf(each), statements))]);
    },
  };
}

function isShared({ catalog }: Selection): boolean {
  return CATALOGS[catalog]!.isShared === true;
}

/**
 * Adds a conflict for each object whose change in the source could not be applied to the target. An object that the
 * source or the target lacks gets only a note.
 */
function addConflicts({ rule, base, theirs }: Compared, result: CatalogValues, conflicts: Conflicts): void {
  for (const [object, there] of theirs) {
    if (there === base.get(object) || there === (result.get(object) ?? there)) continue;
    const subject = `the ${rule.aspect} of ${object}`;
    const message = `${subject} changed in the source branch and cannot be merged: ${CHANGE_OR_KEEP}`;
    const conflict = { kind: 'schema', schema: '', table: '', message, idText: `${subject}: ${there}` } as const;
    if (conflicts.sideOf(conflict) !== 'ours') conflicts.add(conflict, ['ours']);
  }
}

interface Note {
  readonly object: string;
  readonly isWhole: boolean;
  readonly text: string;
}

function noteOnPrivileges(object: string): Note {
  const advice = 'change them in the target branch if needed';
  const text = `the privileges of ${object} changed in the source branch and are not merged: ${advice}`;
  return { object, isWhole: false, text };
}

function notesOn({ rule, base, theirs, ours }: Compared, result: CatalogValues, done: readonly string[] = []): Note[] {
  const isWhole = rule.aspect === undefined;
  return [...new Set([...base.keys(), ...theirs.keys(), ...ours.keys()])].sort().flatMap((object) => {
    if (OF_SHARDS.test(object)) return [];
    const [was, there, here, now] = [base, theirs, ours, result].map((values) => values.get(object));
    const subject = isWhole ? object : `the ${rule.aspect} of ${object}`;
    if (there === was) {
      if (here === undefined || now === here || rule.isResetMerged) return [];
      const what = isWhole && now === undefined ? 'dropped' : 'changed';
      const text = `${subject} is ${what} in the target branch as a side effect of the merge: restore it if needed`;
      return [{ object, isWhole, text }];
    }
    if (now === there || (there === undefined && rule.isResetMerged) || isCreatedRole(object, done)) return [];
    const [did, action] =
      isWhole && there === undefined
        ? ['was dropped', 'drop']
        : isWhole && was === undefined && now === undefined
          ? ['was created', 'create']
          : ['changed', 'change'];
    const advice = `${action} it in the target branch if needed`;
    const text = `${subject} ${did} in the source branch and is not merged: ${advice}`;
    return [{ object, isWhole, text }];
  });
}

/** Returns true for a role that the merge creates, which already has a note (new-roles.ts). */
function isCreatedRole(object: string, statements: readonly string[]): boolean {
  if (!object.startsWith('role ')) return false;
  const name = object.slice('role '.length);
  const creation = `CREATE ROLE ${name.startsWith('"') ? name : `"${name}"`}`;
  return statements.some((each) => each === creation || each.startsWith(`${creation};`));
}

/**
 * Returns the texts of the notes, up to a limit. A note on a whole object replaces the notes on its individual
 * properties.
 */
function listed(notes: readonly Note[]): string[] {
  const wholes = new Set(notes.filter(({ isWhole }) => isWhole).map(({ object }) => object));
  const texts = [...new Set(notes.filter((each) => each.isWhole || !wholes.has(each.object)).map(({ text }) => text))];
  if (texts.length <= LISTED_MAX) return texts;
  return [...texts.slice(0, LISTED_MAX), `${texts.length - LISTED_MAX} more changes are not merged`];
}
