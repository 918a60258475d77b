/**
 * Reads the tables of a source or of a masked branch. It uses a temporary branch of it, so that no client is disturbed.
 */
import { randomUUID } from 'node:crypto';
import type { InspectedSource, InspectedTable, MaskInspection } from '../../api/masker/masker.ts';
import { joinName } from '../../api/masks/rules-document.ts';
import type { MaskProblem, MaskRules } from '../../api/masks/rules.ts';
import type { MaskedTable } from '../../api/v2/masks/masks.ts';
import { StrataError } from '../../base/errors.ts';
import { formatLsn } from '../../postgres/lsn.ts';
import { headOfSource, type Masked, type MaskParts, type SourceState, storedRules } from './mask-records.ts';

export const NO_RULES: MaskRules = { databases: [] };

const PROBLEMS_LISTED = 20;
const SHOWN_ROW_COUNT = 3;
const SHOWN_LENGTH_MAX = 200;

/**
 * Describes a branch's tables and checks rules against them. No masked value is computed, so the masking secret is not
 * needed.
 */
export function inspect(
  { context, pastBranches, endpoints }: MaskParts,
  { source, timelineId, lsn }: SourceState,
  request: Pick<MaskInspection, 'rules' | 'sampleRowCount'>,
): Promise<InspectedSource> {
  const point = { branchId: source.id, timelineId, lsn: formatLsn(lsn), isIsolated: true, purpose: 'mask' } as const;
  return pastBranches.use(source.project_id, point, (past) =>
    endpoints.lifecycle.withAwakeCompute(past, ({ id }) =>
      context.masker.inspect(id, { ...request, secret: randomUUID(), withOriginals: true }),
    ),
  );
}

/** Returns the problems that the rules have with the source. */
export async function problemsOf(parts: MaskParts, state: SourceState, rules: MaskRules): Promise<MaskProblem[]> {
  const { problems, tables } = await inspect(parts, state, { rules, sampleRowCount: 0 });
  return [...problems, ...keptKeys(rules, tables)];
}

/** Returns the rules, or throws with their problems. A rule for a column that does not exist does no harm. */
export async function checkedRules(parts: MaskParts, state: SourceState, rules: MaskRules): Promise<MaskRules> {
  const problems = (await problemsOf(parts, state, rules)).filter(({ kind }) => kind !== 'unknown');
  if (problems.length === 0) return rules;
  const lines = problems.slice(0, PROBLEMS_LISTED).map(({ message }) => message);
  const more = problems.length - lines.length;
  throw new StrataError('conflict', [...lines, ...(more > 0 ? [`and ${more} more`] : [])].join('\n'));
}

/**
 * Finds the foreign keys that have the rule `keep`, and are masked only because of their constraint. If the source
 * dropped that constraint, the next full copy would have their original values.
 */
function keptKeys(rules: MaskRules, tables: readonly InspectedTable[]): MaskProblem[] {
  const kept = new Set(
    rules.databases.flatMap((database) =>
      database.tables.flatMap(({ schema, name, columns }) =>
        columns.flatMap((each) =>
          each.rule.kind === 'keep' ? joinName([database.name, schema, name, each.name]) : [],
        ),
      ),
    ),
  );
  return tables.flatMap(({ database, schema, name: table, columns }) =>
    columns.flatMap(({ name: column, rule = { kind: 'keep' } }): MaskProblem[] => {
      if (rule.kind === 'keep' || !kept.has(joinName([database, schema, table, column]))) return [];
      const message =
        `column ${schema}.${table}.${column} of database ${database} cannot be kept, because it references a masked ` +
        `column: give it the same rule (${rule.kind}), or remove its rule`;
      return [{ kind: 'invalid', database, schema, table, column, message }];
    }),
  );
}

/** Describes the columns of a masked branch. The samples are its own rows, so the source is not read. */
export async function maskedTables(parts: MaskParts, { branch }: Masked): Promise<MaskedTable[]> {
  const state = await headOfSource(parts, branch);
  const rules = storedRules(parts.context.metadata, branch.id)!;
  const { tables } = await inspect(parts, state, { rules, sampleRowCount: SHOWN_ROW_COUNT });
  return tables.map(({ database, schema, name, isEmpty, columns }) => ({
    ...{ database, schema, name, is_empty: isEmpty },
    columns: columns.map((column) => ({
      name: column.name,
      type: column.type,
      rule: column.isGenerated ? 'generated' : (column.rule?.kind ?? (isEmpty ? 'empty' : 'none')),
      sample: column.sample.map((value) => value?.slice(0, SHOWN_LENGTH_MAX) ?? null),
    })),
  }));
}
