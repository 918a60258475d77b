/**
 * Reads the tables of a source or of a masked branch. It uses a temporary branch of it, so that no client is disturbed.
 */
import { randomUUID } from 'node:crypto';
import type { InspectedSource, InspectedTable, MaskInspection, MaskJob } from '../../api/masker/masker.ts';
import { rejectProblems } from '../../api/v2/masks/problems.ts';
import { joinName, needsReview, parseRule, REVIEW, splitName } from '../../api/masks/rules-document.ts';
import type { MaskRules } from '../../api/masks/rules.ts';
import { byImportance } from '../../api/masks/suggestions.ts';
import type {
  MaskedTable,
  MaskProblem,
  PreviewOptions,
  RulesPreview,
  SuggestedColumn,
  SuggestedTable,
} from '../../api/v2/masks/masks.ts';
import { StrataError } from '../../base/errors.ts';
import { formatLsn, type Lsn } from '../../postgres/lsn.ts';
import { writtenBlocks } from '../diff/changed-pages.ts';
import { requireClusterVersion } from '../metadata/settings.ts';
import {
  headOfSource,
  type Masked,
  maskedBranches,
  type MaskParts,
  type SourceState,
  storedRules,
} from './mask-records.ts';

export const NO_RULES: MaskRules = { databases: [] };

const SHOWN_ROW_COUNT = 3;
const SHOWN_LENGTH_MAX = 200;
const PREVIEW_ROW_COUNT = 10;
/** The time for each step of a check, and for the trial before a copy. */
const [CHECK_STEP_MS, TRIAL_MS] = [15_000, 10_000];
/** The search before a copy or refresh must finish. It reads less than a copy, so only a stuck one takes this long. */
const SEARCH_MS = 600_000;
const CHANGED_RANGES_MAX = 1000;
/** A check reveals no masked value. With a fixed secret, it has the same result each time. */
const CHECK_SECRET = 'the secret with which rules are checked';

/**
 * Describes a branch's tables and checks rules against them. By default, there are no rules and no samples, and
 * the secret is random. Samples are original values.
 */
export function inspect(
  parts: MaskParts,
  state: SourceState,
  request: Partial<MaskInspection> = {},
): Promise<InspectedSource> {
  const inspection = { rules: NO_RULES, sampleRowCount: 0, secret: randomUUID(), withOriginals: true, ...request };
  return withComputeAt(parts, state, (id) => parts.context.masker.inspect(id, inspection), request.trial !== undefined);
}

/** Runs `work` with a hidden compute that shows a state of a branch. */
export function withComputeAt<T>(
  { pastBranches, endpoints }: MaskParts,
  { source, timelineId, lsn }: SourceState,
  work: (endpointId: string) => Promise<T>,
  isWritten = false,
): Promise<T> {
  const point = { branchId: source.id, timelineId, lsn: formatLsn(lsn), purpose: 'mask' } as const;
  const writes = isWritten && ({ isWritten, hidesSecrets: true } as const);
  return pastBranches.use(source.project_id, { ...point, ...writes }, (past) =>
    endpoints.lifecycle.withAwakeCompute(past, ({ id }) => work(id)),
  );
}

/** Returns the problems that the rules have with the source. */
export async function problemsOf(parts: MaskParts, state: SourceState, rules: MaskRules): Promise<MaskProblem[]> {
  const { problems, tables } = await inspect(parts, state, { rules });
  return [...problems, ...keptKeys(rules, tables)];
}

/** Like `problemsOf`, but also tries the rules on a sample. */
export async function tryRules(parts: MaskParts, state: SourceState, rules: MaskRules) {
  const isMasked = maskedBranches(parts.context.metadata, state.source.project_id).some(
    ({ branch, mask }) => mask.source_branch_id === state.source.id && branch.state !== 'init',
  );
  const trial = { withSearches: true, stepMs: CHECK_STEP_MS, isMasked };
  const found = await inspect(parts, state, { rules, secret: CHECK_SECRET, trial });
  return { problems: [...found.problems, ...keptKeys(rules, found.tables)], warnings: found.warnings! };
}

/** Describes the source, and searches its kept columns as a check does, or only what was written after `sinceLsn`. */
export async function searchExposed(
  parts: MaskParts,
  state: SourceState,
  rules: MaskRules,
  earlier?: MaskInspection['earlier'],
  sinceLsn?: Lsn,
) {
  const { metadata, storage } = parts.context;
  requireClusterVersion(metadata, 'apply masking rules');
  const changedBlocks =
    sinceLsn === undefined ? undefined : await writtenBlocks(storage, state, sinceLsn, CHANGED_RANGES_MAX);
  const request = { rules, secret: CHECK_SECRET, atMs: state.atMs, searchMs: SEARCH_MS, earlier, changedBlocks };
  const found = await inspect(parts, state, request);
  return { ...found, warnings: found.warnings! };
}

export async function previewOf(
  parts: MaskParts,
  state: SourceState,
  rules: MaskRules,
  options: PreviewOptions,
): Promise<RulesPreview> {
  const { database, rows: rowCount = PREVIEW_ROW_COUNT, originals: withOriginals = false } = options;
  const name = splitName(options.name);
  if (name === undefined) {
    const hint = 'write [SCHEMA.]TABLE[.COLUMN], and put a part that has a dot in double quotes';
    throw new StrataError('bad-request', `invalid name ${JSON.stringify(options.name)}: ${hint}`);
  }
  const rule = options.rule === undefined ? undefined : parseRule(options.rule, ['rule']);
  const asked = { database, name, rule, rowCount };
  return (await inspect(parts, state, { rules, withOriginals, preview: asked })).preview!;
}

export type DraftedTables = readonly SuggestedTable[];

/** `rules` has only the seeds of a reference, if there is one. */
export async function draftTables(parts: MaskParts, state: SourceState, rules: MaskRules): Promise<DraftedTables> {
  return (await inspect(parts, state, { rules, isDraft: true })).suggestions!;
}

/** Marks the drafted rules that need acceptance, and lists the decisions that remain. */
export function withDecisions(tables: DraftedTables) {
  const columns = tables.flatMap(({ database, schema, name: table, columns, is_empty: isEmpty }) =>
    isEmpty === true ? [] : columns.map((column) => ({ ...column, place: { database, schema, table } })),
  );
  const decisions = byImportance(columns).map(({ place, name, risk, doubt }) => ({
    ...{ ...place, column: name, risk: risk!, reason: doubt! },
  }));
  const marked = (column: SuggestedColumn): SuggestedColumn =>
    column.risk === 'exposure' && needsReview(parseRule(column.rule, []))
      ? { ...column, rule: { [REVIEW]: column.rule } }
      : column;
  return { tables: tables.map((table) => ({ ...table, columns: table.columns.map(marked) })), decisions };
}

/** Throws if a copy would fail on a sample. With another secret, a sample could fail where the copy succeeds. */
export async function tryCopy(
  parts: MaskParts,
  state: SourceState,
  { rules, secret, atMs }: Pick<MaskJob, 'rules' | 'secret' | 'atMs'>,
): Promise<void> {
  const trial = { withSearches: false, stepMs: TRIAL_MS };
  const { problems } = await inspect(parts, state, { rules, secret, atMs, trial });
  rejectProblems(problems);
}

/**
 * Finds the foreign keys that have the rule `keep`, and are masked only because of their constraint. If the source
 * dropped that constraint, the next full copy would have their original values.
 */
export function keptKeys(rules: MaskRules, tables: readonly InspectedTable[]): MaskProblem[] {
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
  // A filter is written for the original rows. Its result for masked rows would only tell something about the filter.
  const { databases, ...stored } = storedRules(parts.context.metadata, branch.id)!;
  const rules = { ...stored, databases: databases.map((each) => ({ ...each, filters: [] })) };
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
