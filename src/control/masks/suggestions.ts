/** Has the mask worker draft the rules of a source, and lists the decisions that remain. */
import type { MaskRules } from '../../api/masks/rules.ts';
import { byImportance } from '../../api/masks/suggestions.ts';
import { StrataError } from '../../base/errors.ts';
import { inspect } from './inspection.ts';
import type { MaskParts, SourceState } from './mask-records.ts';

/** `rules` has only the seeds of a reference, if there is one. */
export async function suggestions(parts: MaskParts, state: SourceState, rules: MaskRules) {
  const { suggestions: tables } = await inspect(parts, state, { rules, sampleRowCount: 0, isDraft: true });
  if (tables === undefined) {
    const problem = `cannot draft rules for branch ${state.source.name}, because its host runs an earlier release`;
    throw new StrataError('conflict', `${problem}: finish the upgrade of the cluster, and try again`);
  }
  const columns = tables.flatMap(({ database, schema, name: table, columns, is_empty: isEmpty }) =>
    isEmpty === true ? [] : columns.map((column) => ({ ...column, place: { database, schema, table } })),
  );
  const decisions = byImportance(columns).map(({ place, name, risk, doubt }) => ({
    ...{ ...place, column: name, risk: risk!, reason: doubt! },
  }));
  return { tables: [...tables], decisions };
}
