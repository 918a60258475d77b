/** API routes and schemas for masked branches, and Neon's routes for anonymized branches. */
import type { Static } from 'typebox';
import type { RulesDocument, WrittenRule } from '../../masks/rules-document.ts';
import { RISKS } from '../../masks/suggestions.ts';
import { branch, branchCreateBody, branchCreated, restrictionWarnings } from '../branches.ts';
import { endpoint, endpointRequestFields } from '../endpoints.ts';
import { anyOf, described, enumOf, exactObject, list, nullable, object, record, typed } from '../json-schema.ts';
import { operations } from '../operations.ts';
import { annotations, displayName, expiry, flagText, id, identifier, shortText } from '../request-values.ts';
import type { RouteTable } from '../route.ts';
import { anyObject, count, flag, lsn, text, time } from '../values.ts';

const rules = typed<RulesDocument>(described(anyObject, 'Masking rules, with the structure of a rules file'));
const refreshInterval = described(
  nullable({ type: 'integer', minimum: 1, maximum: 31_622_400 } as const),
  'The interval of scheduled refreshes. Null means no schedule',
);

const staleReason = record(
  {
    kind: enumOf(
      'waiting_for_rules',
      'refresh_failed',
      'blank_columns',
      'source_behind',
      'source_deleted',
      'no_schedule',
    ),
    message: text,
  },
  { columns: described(list(text), "Up to 20 columns without a rule, if the caller may read the source's schema") },
);
export type StaleReason = Static<typeof staleReason>;

const masking = record(
  {
    branch_id: text,
    branch_name: text,
    /**
     * The masked branch's state. `waiting` means that Neon's API created the branch but has not started the copy, and
     * `stopped` that the last copy or refresh failed.
     */
    state: enumOf('waiting', 'copying', 'refreshing', 'ready', 'stopped'),
    refresh_interval_seconds: nullable(count),
  },
  {
    /** The fields about the source branch are absent if it was deleted, or if the caller cannot see it. */
    source_branch_id: text,
    source_branch_name: text,
    source_lsn: lsn,
    data_as_of: described(time, 'The time at which the source had the state that the branch shows'),
    error: text,
    stale_reasons: described(list(staleReason), 'Why data is old or missing. No reason quotes an error or a rule.'),
  },
);
export type Masking = Static<typeof masking>;

const run = record(
  {
    method: enumOf('copy', 'changes', 'none'),
    written_rows: count,
    deleted_rows: count,
    schema_changed: flag,
    notes: list(text),
  },
  { copy_reason: described(text, 'Why a refresh copied everything again') },
);
export type MaskRun = Static<typeof run>;

const problemFields = {
  schema: text,
  table: text,
  column: text,
  constraint: described(text, 'The constraint or index that masked values violate'),
  columns: described(list(text), 'The columns whose rules are at fault'),
  /** The message about a filter can quote a part of it. */
  is_filter: described(flag, "True if the table's filter is at fault"),
};
/**
 * A reason why rules cannot be applied. `missing`: a column or table has no rule. `replaced`: the rule was written for
 * an earlier column of that name. The message has the object's name and a hint, but never a value from the source.
 */
const problem = record(
  { kind: enumOf('missing', 'unknown', 'replaced', 'invalid'), database: text, message: text },
  problemFields,
);
export type MaskProblem = Static<typeof problem>;
/**
 * A finding that never contains a value from the source. `exposed`: a kept column has values that are masked elsewhere,
 * or a rule keeps any word. `unreviewed`: a rule is marked for review. These two stop a copy until they are accepted.
 * `uncertain`: a check failed that a copy or refresh can pass. `incomplete`: something was not checked.
 */
const warning = record(
  { kind: enumOf('exposed', 'unreviewed', 'uncertain', 'incomplete'), database: text, message: text },
  { ...problemFields, accepted: described(flag, 'False if the finding needs accept_exposed, and true if it has that') },
);
export type MaskWarning = Static<typeof warning>;

const previewOptions = exactObject(
  {
    rules,
    name: described(shortText, 'The table or column, as [SCHEMA.]TABLE[.COLUMN]'),
    database: identifier,
    rule: typed<WrittenRule>(
      described(
        anyOf(anyObject, text, list(anyOf(anyObject, text, { type: 'null' } as const))),
        'Replaces the rule of the column',
      ),
    ),
    rows: { type: 'integer', minimum: 1, maximum: 100 } as const,
    originals: described(flag, 'Also return the original values'),
  },
  ['rules', 'name'],
);
export type PreviewOptions = Static<typeof previewOptions>;
const previewedColumn = record(
  { name: text, type: text, rule: text, values: list(nullable(text)) },
  { originals: list(nullable(text)) },
);
const preview = record({
  database: text,
  schema: text,
  table: text,
  columns: list(previewedColumn),
  problems: described(list(problem), 'Why other columns are missing'),
});
export type RulesPreview = Static<typeof preview>;

const risk = described(enumOf(...RISKS), 'What a wrong decision costs');
const suggestedColumn = record(
  { name: text, type: text, rule: typed<WrittenRule>(anyOf(text, anyObject, list(anyOf(text, anyObject)))) },
  { doubt: described(text, 'Why a person must check this rule'), risk, note: text },
);
export type SuggestedColumn = Static<typeof suggestedColumn>;
/**
 * The drafted rules of a table, as the worker returns them and the API shows them. They can quote codes and keys that
 * consist of known words, constants of the schema, and a most common digit or boolean, but no other sampled value.
 * The columns have rules even if the table can be left empty. A `doubt` comes with a `risk`.
 */
const suggestedTable = record(
  { database: text, schema: text, name: text, columns: list(suggestedColumn) },
  { is_empty: described(flag, 'True if the table needs no rows'), note: text },
);
export type SuggestedTable = Static<typeof suggestedTable>;
const decision = record({ database: text, schema: text, table: text, column: text, risk, reason: text });

const maskedColumn = record({
  name: text,
  type: text,
  rule: described(text, 'The kind of the rule, without its constants or expression'),
  sample: list(nullable(text)),
});
const maskedTable = record({ database: text, schema: text, name: text, is_empty: flag, columns: list(maskedColumn) });
export type MaskedTable = Static<typeof maskedTable>;

const ruleText = { type: 'string', maxLength: 4096 } as const;
const neonRule = object(
  {
    database_name: identifier,
    schema_name: identifier,
    table_name: identifier,
    column_name: identifier,
    masking_function: ruleText,
    masking_value: ruleText,
  },
  ['database_name', 'schema_name', 'table_name', 'column_name'],
);
export type NeonRule = Static<typeof neonRule>;
const neonRules = record({ masking_rules: list(neonRule) });

const neonStatus = record(
  {
    project_id: text,
    branch_id: text,
    state: enumOf('initialized', 'anonymizing', 'anonymized', 'error'),
    created_at: time,
    updated_at: time,
  },
  { status_message: text, failed_at: time, last_run: record({ started_at: time }, { completed_at: time }) },
);
export type NeonStatus = Static<typeof neonStatus>;

const purgeOptions = exactObject({
  preview: described(flag, 'Only list what would be destroyed'),
  all: described(flag, 'Destroy everything that was derived so far, under any rules'),
  confirmed_ids: described(list(id), 'The IDs from a preview. The purge fails with 409 if it would destroy others.'),
});
export type PurgeOptions = Static<typeof purgeOptions>;

const purgedFields = { id: text, name: text, kind: enumOf('branch', 'deleted_branch', 'backup', 'snapshot') };
const purgedBranch = record(purgedFields, { owner: text });
export type PurgedBranch = Static<typeof purgedBranch>;

const purge = record({
  changed_rules: described(list(text), 'The columns and options whose earlier rules may have revealed more'),
  copies_again: described(flag, 'Whether the masked branch is copied again, because its own history is affected'),
  destroyed: list(purgedBranch),
  kept: list(record({ ...purgedFields, reason: enumOf('default', 'protected', 'restricted') }, { owner: text })),
  operations,
});
export type MaskPurge = Static<typeof purge>;

export const maskRoutes = {
  'POST /projects/:project/masked_branches': {
    action: 'masks.manage',
    summary: 'Create a masked copy of a branch. Responds when the copy is complete.',
    body: exactObject(
      {
        branch: exactObject({ name: displayName, parent_id: id, protected: flag, expires_at: expiry }),
        rules,
        refresh_interval_seconds: refreshInterval,
        endpoints: list(object(endpointRequestFields, ['type']), { maxItems: 16 }),
      },
      ['rules'],
    ),
    status: 201,
    response: record({ branch, masking, run, endpoints: list(endpoint), operations }, restrictionWarnings),
  },
  'GET /projects/:project/masked_branches': {
    action: 'project.read',
    summary: 'List the masked branches, with the age of their data and the state of their refreshes.',
    response: record({ masked_branches: list(masking) }),
  },
  'POST /projects/:project/branches/:branch/refresh': {
    action: 'masks.manage',
    operation: null,
    summary: 'Apply the changes of its source to a masked branch. Responds when the refresh is complete.',
    body: nullable(
      object({
        rules,
        full: described(flag, 'Copy everything again'),
        reread_reference: described(flag, 'Read the current state of the reference that the rules name'),
      }),
    ),
    checksSpelling: true,
    response: record({ masking, run, operations }),
  },
  'POST /projects/:project/branches/:branch/masks/purge': {
    action: 'masks.manage',
    operation: null,
    summary: 'Permanently destroy the branches and snapshots that have rows from before a rule was corrected.',
    body: purgeOptions,
    response: purge,
  },
  'GET /projects/:project/branches/:branch/masks': {
    action: 'rows.read',
    operation: 'mask',
    summary: 'List the columns of a masked branch, each with its rule and some of its masked values.',
    response: record({ tables: list(maskedTable) }),
  },
  'GET /projects/:project/branches/:branch/masks/rules': {
    action: 'masks.manage',
    operation: null,
    summary: 'Return the rules that are in force in a masked branch, with those that merge requests have added.',
    response: record({ rules }),
  },
  'PATCH /projects/:project/branches/:branch/masks': {
    action: 'masks.manage',
    operation: null,
    summary: 'Set or remove the refresh schedule of a masked branch.',
    body: exactObject({ refresh_interval_seconds: refreshInterval }, ['refresh_interval_seconds']),
    response: record({ masking }),
  },
  'POST /projects/:project/branches/:branch/masks/check': {
    action: 'masks.manage',
    operation: 'mask',
    summary: 'Check masking rules against the schema of a source branch. Changes nothing.',
    query: object({ sample: described(flagText, 'If true, the rules are also tried on a sample of the rows') }),
    body: exactObject({ rules }, ['rules']),
    response: record({ problems: list(problem) }, { warnings: list(warning) }),
  },
  'POST /projects/:project/branches/:branch/masks/preview': {
    action: 'masks.manage',
    operation: 'mask',
    summary: 'Show what masking rules make of some rows of a source branch. Changes nothing.',
    body: previewOptions,
    response: preview,
  },
  'GET /projects/:project/branches/:branch/masks/suggestions': {
    action: 'rows.read',
    operation: 'mask',
    summary: 'Suggest a masking rule for each column of a branch. A caller who cannot mask it gets only new columns.',
    query: object({ reference: described(text, 'The reference whose seed values the rules will keep') }),
    response: record({
      tables: list(suggestedTable),
      decisions: described(list(decision), 'The rules that a person must check, by importance'),
    }),
  },

  'POST /projects/:project/branch_anonymized': {
    action: 'masks.manage',
    body: nullable(
      object({
        annotation_value: annotations,
        branch_create: branchCreateBody,
        masking_rules: list(neonRule),
        start_anonymization: flag,
      }),
    ),
    status: 201,
    response: branchCreated,
  },
  'GET /projects/:project/branches/:branch/masking_rules': {
    action: 'masks.manage',
    operation: null,
    response: neonRules,
  },
  'PATCH /projects/:project/branches/:branch/masking_rules': {
    action: 'masks.manage',
    operation: null,
    body: object({ masking_rules: list(neonRule) }, ['masking_rules']),
    response: neonRules,
  },
  'POST /projects/:project/branches/:branch/anonymize': {
    action: 'masks.manage',
    operation: null,
    response: neonStatus,
  },
  'GET /projects/:project/branches/:branch/anonymized_status': { action: 'branch.read', response: neonStatus },
} satisfies RouteTable;
