/**
 * Drafts the rules that a merge request can propose: those of the columns that a branch has added. The result depends
 * only on which columns the masked branches have and hide, and shows nothing of their rules.
 */
import type { InspectedColumn, InspectedTable } from '../../api/masker/masker.ts';
import { subjectOf } from '../../api/v2/masks/problems.ts';
import { ancestorsOf } from '../access/lineage.ts';
import { flatRules, queuedRules } from '../merge/request-records.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { type DraftedTables, inspect, NO_RULES } from './inspection.ts';
import { maskedBranches, type MaskParts, type SourceState, storedReview, storedRules } from './mask-records.ts';
import { markRenamed } from './renamed-columns.ts';

/** Compares a draft with the masked branches that it concerns. With `isProposal`, only the new columns remain. */
export async function fitToMasks(parts: MaskParts, state: SourceState, drafted: DraftedTables, isProposal: boolean) {
  const { metadata } = parts.context;
  const ids = masksOf(metadata, state.source);
  if (ids.length === 0) return drafted;
  const { tables, reviewedTables } = await inspect(parts, state);
  const earlier = ids.flatMap((id) => storedReview(metadata, id)?.tables ?? []);
  return markRenamed(isProposal ? onlyNewColumns(metadata, ids, drafted, tables) : drafted, earlier, reviewedTables);
}

/** Leaves out the columns that have a rule, need none, or are in the source of the masked branch already. */
function onlyNewColumns(
  metadata: Metadata,
  ids: readonly string[],
  drafted: DraftedTables,
  tables: readonly InspectedTable[],
): DraftedTables {
  const ruled = ids.flatMap((id) => [
    ...flatRules(storedRules(metadata, id) ?? NO_RULES),
    ...queuedRules(metadata, id),
  ]);
  // For each old column and each table without rows, whether its values are hidden.
  const old = new Map(ruled.map((each) => [subjectOf(each), each.rule?.kind !== 'keep']));
  for (const { database, schema, name: table, columns } of ids.flatMap(
    (id) => storedReview(metadata, id)?.tables ?? [],
  )) {
    for (const { name, isHidden } of columns) old.set(subjectOf({ database, schema, table, column: name }), isHidden);
    if (columns.length > 0 && columns.every(({ isBlank }) => isBlank)) {
      old.set(subjectOf({ database, schema, table }), true);
    }
  }
  const inspected = new Map<string, InspectedColumn>();
  for (const { database, schema, name: table, columns } of tables) {
    for (const each of columns) inspected.set(subjectOf({ database, schema, table, column: each.name }), each);
  }
  /** Returns whether the old key at the end of a column's foreign keys is hidden, if there is such a key. */
  const hidesKey = (database: string, subject: string, path: readonly string[] = []): boolean | undefined =>
    (inspected.get(subject)?.references ?? [])
      .map((to) => subjectOf({ database, ...to }))
      .filter((key) => !path.includes(key))
      .map((key) => old.get(key) ?? hidesKey(database, key, [...path, key]))
      .find((isHidden) => isHidden !== undefined);
  return drafted.flatMap(({ is_empty: isEmpty, note, ...table }) => {
    const place = { database: table.database, schema: table.schema, table: table.name };
    if (old.has(subjectOf(place))) return [];
    const added = table.columns.filter(({ name }) => !old.has(subjectOf({ ...place, column: name })));
    if (isEmpty === true && added.length === table.columns.length) return { ...table, is_empty: true, note: note! };
    // The draft has guessed the key's rule from masked rows. Without a rule, a foreign key takes the real mask.
    const columns = added.flatMap((column) => {
      const isHidden =
        column.rule === 'null' ? undefined : hidesKey(place.database, subjectOf({ ...place, column: column.name }));
      return isHidden === undefined ? column : isHidden ? [] : { ...column, rule: 'keep' };
    });
    return columns.length === 0 ? [] : { ...table, columns };
  });
}

/** Returns the IDs of the masked branch from which a branch descends, or else of those that mask an ancestor. */
function masksOf(metadata: Metadata, branch: BranchRow): string[] {
  const family = new Set(ancestorsOf(metadata, branch).map(({ id }) => id));
  for (let at: BranchRow | undefined = branch; at !== undefined; at = metadata.byId('branches', at.parent_id)) {
    family.add(at.id);
  }
  const all = maskedBranches(metadata, branch.project_id).map(({ mask }) => mask);
  const own = all.filter(({ id }) => family.has(id));
  return (own.length > 0 ? own : all.filter((mask) => family.has(mask.source_branch_id))).map(({ id }) => id);
}
