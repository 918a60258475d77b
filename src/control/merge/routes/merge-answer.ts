/** What the routes of merges and of merge requests share: the response, and the owner of conflict resolutions. */
import { LISTED_CONFLICTS_MAX, type MergeOutcome } from '../../../api/row-comparison.ts';
import type { MergeAnswer, MergeOptions } from '../../../api/v2/merges.ts';
import { formatLsn } from '../../../postgres/lsn.ts';
import { quoteName } from '../../../postgres/sql-text.ts';
import type { Access } from '../../access/access.ts';
import type { Control } from '../../control.ts';
import { countConflicts, notesOnUnknown } from '../branch-merge.ts';
import { notesOnDefaultRules } from '../default-rules.ts';
import type { BranchMerge } from '../merge-parts.ts';
import * as shapes from '../../routes/shapes.ts';

/**
 * Returns the name under which the caller's conflict resolutions are stored (`MergeTerms.resolver`). An API key
 * normally shares them with the user who owns it. A key that is limited to a project has separate resolutions, because
 * someone other than its owner usually holds it.
 */
export function resolverOf({ key }: Access): string {
  return key.project_id === null ? (key.user_id ?? '') : `key-${key.id}`;
}

export function mergeAnswer(control: Control, merge: BranchMerge, options: Partial<MergeOptions>): MergeAnswer {
  const { databases, fastForward, canFastForward } = merge;
  const [first, ...others] = databases;
  const isOne = others.length === 0;
  const conflicts = databases
    .flatMap(({ database, conflicts: its }) =>
      its.slice(0, LISTED_CONFLICTS_MAX).map(({ schema, table, ...rest }) => ({
        ...{ db_name: database, schema_name: schema, table_name: table, ...rest },
      })),
    )
    .slice(0, LISTED_CONFLICTS_MAX);
  const resolved = databases
    .flatMap(({ database, resolved: its = [] }) =>
      its.map(({ schema, table, isPreferred, ...rest }) => ({
        ...{ db_name: database, schema_name: schema, table_name: table, by_prefer: isPreferred, ...rest },
      })),
    )
    .slice(0, LISTED_CONFLICTS_MAX);
  const count = countConflicts(merge);
  const unlisted = `${conflicts.length} of ${count} conflicts are listed: resolve them to see the others`;
  const ids = merge.operationId === undefined ? [] : [merge.operationId];
  return {
    ...(isOne ? { db_name: first!.database } : {}),
    ...{ base_lsn: formatLsn(first!.baseLsn), source_lsn: formatLsn(merge.sourceLsn), lsn: formatLsn(merge.lsn) },
    schema_statements: databases.flatMap(({ database, statements }) =>
      isOne || statements.length === 0 ? statements : [`\\connect ${quoteName(database)}`, ...statements],
    ),
    tables: databases.flatMap(({ database, tables }) =>
      tables.map((table) => ({
        ...{ db_name: database, schema_name: table.schema, name: table.name, inserted_rows: table.inserted },
        ...{ updated_rows: table.updated, deleted_rows: table.deleted, cells_by_rule: table.ruledCells ?? 0 },
        ...table.listed,
      })),
    ),
    ...{ conflicts, conflict_count: count },
    ...(resolved.length > 0 && { resolved_conflicts: resolved }),
    ...(count > 0 ? {} : { remaining: databases.reduce((sum, { remaining = 0 }) => sum + remaining, 0) }),
    ...(canFastForward !== undefined && { can_fast_forward: canFastForward }),
    ...(fastForward && { fast_forward: true }),
    ...(fastForward?.backupId && { backup_branch_id: fastForward.backupId }),
    warnings: databases.flatMap(({ database, warnings = [] }) =>
      warnings.map(({ kind, table, message }) => ({
        ...{ kind, db_name: database, message },
        ...(table && { schema_name: table.schema, table_name: table.name }),
      })),
    ),
    notes: [
      ...databases.flatMap((each) => notesOf(each).map((note) => (isOne ? note : `${each.database}: ${note}`))),
      ...notesOnDefaultRules(options, first!.unusedRules),
      ...(count > conflicts.length ? [unlisted] : []),
      ...(fastForward?.notes ?? notesOnUnknown(merge, options.resolve)),
    ],
    operations: control.operations.byIds(ids).map(shapes.operation),
  };
}

function notesOf({ notes, sequences = [] }: MergeOutcome): string[] {
  const used = sequences.filter(({ isCalled, lastValue }) => isCalled || lastValue !== '1');
  return [
    ...notes,
    ...used.map(({ schema, name, lastValue }) => `${schema}.${name}: the sequence can advance to ${lastValue}`),
  ];
}

/** Returns the terms of a merge or revert that depend on who asks for it. */
export function askerOf(access: Access): { readonly resolver: string; readonly mergedBy: string } {
  return { resolver: resolverOf(access), mergedBy: access.asOwner.owner_name ?? access.key.name };
}
