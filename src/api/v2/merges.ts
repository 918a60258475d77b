/** API routes and schemas for merging one branch into another, for merge requests, and for reverts. */
import type { Static } from 'typebox';
import type { RulesDocument } from '../masks/rules-document.ts';
import {
  MERGE_RULES,
  MERGE_WAIT_MS_MIN,
  type MergeConflictKind,
  type MergeSide,
  type MergeWarningKind,
  type Resolution,
} from '../row-comparison.ts';
import { open, restrictionWarnings } from './branches.ts';
import { changedRow, namedCells, rowCountFields } from './diffs.ts';
import { described, enumOf, exactObject, list, map, nullable, object, orNull, record, typed } from './json-schema.ts';
import { operation } from './operations.ts';
import { requestScript, scriptInput, scriptRehearsal } from './rehearsal/scripts.ts';
import { digits, displayName, id, limitUpTo1000, shortText } from './request-values.ts';
import type { RouteTable } from './route.ts';
import { anyObject, count, flag, lsn, neonObject, text, time } from './values.ts';

const side = enumOf('ours', 'theirs');

/** A conflict resolution, which has exactly one of `take` and `value`. */
const resolution = typed<Resolution | null>(
  nullable(
    object({ take: side, value: nullable(text) }, undefined, {
      description:
        'Resolves a conflict: take chooses a side, and value sets a cell. Null marks the conflict as unresolved again.',
      minProperties: 1,
      maxProperties: 1,
      additionalProperties: false,
    }),
  ),
);

const conflictFields = {
  /** The ID by which a merge request refers to this conflict in order to resolve it. */
  id: text,
  kind: typed<MergeConflictKind>(text),
  db_name: text,
  schema_name: text,
  table_name: text,
};
const conflictDetails = {
  key: namedCells,
  /**
   * The column of a merge conflict. Absent if the conflict concerns the whole row; the base, source and target values
   * are then rows as JSON.
   */
  column: text,
  base: orNull(text),
  ours: orNull(text),
  theirs: orNull(text),
  message: text,
};

const conflict = record(
  {
    ...conflictFields,
    /**
     * The branches (source, target) whose version the user can choose to resolve the merge conflict. If there are none,
     * the conflict cannot be resolved until the user changes one of the branches.
     */
    sides: list(typed<MergeSide>(text)),
  },
  conflictDetails,
);
export type ConflictAnswer = Static<typeof conflict>;

const resolvedConflict = record(
  {
    ...conflictFields,
    resolution: typed<Resolution>(record({}, { take: side, value: orNull(text) })),
    by_prefer: described(flag, 'Whether prefer resolved the conflict, which has no stored resolution'),
  },
  conflictDetails,
);

const warning = record(
  {
    kind: typed<MergeWarningKind>(
      described(text, 'drop, delete, rewrite, lock, unverified or access. Later releases may add kinds.'),
    ),
    db_name: text,
    message: text,
  },
  { schema_name: text, table_name: text },
);
export type WarningAnswer = Static<typeof warning>;

export const mergeFields = {
  /** The LSN of the merge base. With several databases, this is the merge base of the first database. */
  base_lsn: lsn,
  source_lsn: lsn,
  /** The LSN of the target branch's head before the merge. */
  lsn,
  /**
   * The merge's schema changes as SQL. With several databases, the statements of each start with psql's `\connect`.
   */
  schema_statements: list(text),
  tables: list(
    record(
      {
        db_name: text,
        schema_name: text,
        name: text,
        ...rowCountFields,
        cells_by_rule: described(count, 'The number of cells that both branches changed and that a column rule merged'),
      },
      {
        key: described(list(text), 'The columns that identify a row. Present with rows.'),
        rows: described(
          list(changedRow),
          'The first rows that the merge writes, if the request has rows. An update has only the key and the ' +
            'written columns, and lacks new values that a rule computes. Values are cut off after 1000 characters.',
        ),
      },
    ),
  ),
  operations: list(neonObject(operation, 'An operation')),
  conflicts: list(conflict),
  conflict_count: described(count, 'The total number of conflicts. Only the first 1000 are listed.'),
  /** Warnings about the merge's steps that destroy data or block clients. */
  warnings: list(warning),
  notes: list(text),
};
export const mergeDetails = {
  db_name: described(text, 'Absent if several databases were merged'),
  remaining: described(
    count,
    'The number of rows that the verification pass found to differ from what the merge wrote. ' +
      'Absent if there are conflicts.',
  ),
  resolved_conflicts: described(
    list(resolvedConflict),
    'The first 1000 conflicts that a stored resolution or prefer resolved. Absent if there are none.',
  ),
  ...restrictionWarnings,
  can_fast_forward: described(
    flag,
    'Whether the request would succeed with fast_forward. Present if there are conflicts.',
  ),
  fast_forward: described(
    flag,
    'True for a fast-forward and for its undo. The result then lists no statements and no tables.',
  ),
  backup_branch_id: described(text, 'The branch that keeps the state from before a fast-forward or its undo'),
};
const mergeResponse = record(mergeFields, mergeDetails);
export type MergeAnswer = Static<typeof mergeResponse>;

const pickedRows = exactObject(
  {
    table: shortText,
    keys: list(list(text)),
    where: described(shortText, 'An SQL condition. Only matching rows are merged.'),
  },
  ['table'],
);

const cherryPick = list(pickedRows, { minItems: 1 });
const resolutions = map(resolution);

const mergeOptions = exactObject(
  {
    source_branch_id: id,
    /** The database to merge. By default, all databases are merged together. */
    db_name: shortText,
    preview: flag,
    rows: described(
      { type: 'integer', minimum: 1, maximum: 1000 } as const,
      'The number of written rows to list per table',
    ),
    /** The side of the merge whose value is used when both branches have changed the same value. */
    prefer: side,
    /**
     * Rules that resolve merge conflicts automatically, keyed by `table.column` or `schema.table.column`. The rule
     * `once` applies to a whole table, so its key names only the table.
     */
    rules: map(enumOf(...MERGE_RULES)),
    default_rules: described(
      map(enumOf(...MERGE_RULES)),
      'Like rules, which override them. A default rule that matches nothing is reported in notes instead of rejected.',
    ),
    /**
     * Conflict resolutions, keyed by conflict ID. They are stored until the merge completes, even if sent with a
     * preview.
     */
    resolve: resolutions,
    /** Cherry-pick: merge only these rows, and no schema changes. */
    cherry_pick: cherryPick,
    /**
     * If true, reverts the last merge of the source branch into this branch, and preserves the writes made since that
     * merge.
     */
    undo: flag,
    schema_only: described(
      flag,
      'Merge no rows. Required to merge into a sharded branch, unless the source is a schema-only branch.',
    ),
    fast_forward: described(
      flag,
      'Replace the contents of this branch with those of the source, which restarts its computes. ' +
        'Fails with 409 if this branch has changes of its own.',
    ),
    source_lsn: described(
      shortText,
      'The source_lsn of a preview. ' +
        'The merge fails with 409 if rows or schemas of the source branch have changed since.',
    ),
    lsn: described(
      shortText,
      'The lsn of a preview. The merge fails with 409 if rows or schemas of this branch have changed since.',
    ),
    max_wait_ms: described(
      { type: 'integer', minimum: MERGE_WAIT_MS_MIN } as const,
      'The merge fails with 409 if it would block clients for longer than this many milliseconds',
    ),
    /**
     * If set, the target branch's state from before the merge is preserved as a new branch with this name. No branch is
     * created if the merge changes nothing.
     */
    preserve_under_name: displayName,
    open,
  },
  ['source_branch_id'],
);
export type MergeOptions = Static<typeof mergeOptions>;

const pastMerge = record(
  {
    id: text,
    kind: enumOf('merge', 'cherry_pick', 'fast_forward'),
    branch_id: described(text, 'The target branch'),
    source_lsn: lsn,
    lsn: described(lsn, 'The position of the merge in the target branch'),
    db_names: list(text),
    merged_at: time,
    can_undo: described(flag, 'Whether a request with undo applies to this merge. Later writes can still prevent it.'),
  },
  { source_branch_id: described(text, 'Absent if the source branch was deleted'), undone_at: time },
);
export type PastMerge = Static<typeof pastMerge>;

const mergeList = record({ merges: list(pastMerge) });
export type MergeList = Static<typeof mergeList>;

const requestStatus = enumOf('open', 'merging', 'merged', 'approved', 'rejected', 'withdrawn', 'closed');
export type MergeRequestStatus = Static<typeof requestStatus>;

const maskingRules = typed<RulesDocument>(
  described(anyObject, 'Masking rules for the new columns, with the structure of a rules file'),
);
const attachments = exactObject({
  script: nullable(scriptInput),
  masking_rules: typed<RulesDocument | null>(nullable(anyObject)),
});
export type RequestAttachments = Static<typeof attachments>;

const mergeRequest = record(
  {
    number: described(count, 'Identifies the request in its project'),
    title: text,
    status: described(
      requestStatus,
      'closed means that one of the two branches was deleted. ' +
        'approved means that the team must apply the script to the source of the followed target.',
    ),
    source_branch_id: text,
    source_branch_name: text,
    branch_id: described(text, 'The target branch'),
    branch_name: text,
    requester: record({ name: text }, { user_id: text, api_key_id: count }),
    created_at: time,
  },
  {
    closed_at: time,
    closed_by: described(text, 'The name of the user or API key that approved, rejected or withdrew the request'),
    reason: described(text, 'Why the request was rejected or closed'),
    script: requestScript,
    masking_rules: maskingRules,
  },
);
export type MergeRequest = Static<typeof mergeRequest>;
const requestResponse = record({ merge_request: mergeRequest });

const { db_name, rows, prefer, rules, default_rules, resolve, source_lsn, max_wait_ms, preserve_under_name } =
  mergeOptions.properties;

const interrupted = described(enumOf('repeat', 'skip'), 'What to do with the interrupted statement of a script');

const reviewOptions = exactObject({ db_name, rows, prefer, rules, default_rules, resolve, source_lsn, interrupted });
export type ReviewOptions = Static<typeof reviewOptions>;

const reviewResponse = record(mergeFields, {
  ...mergeDetails,
  review_id: described(text, 'Identifies this exact change for an approval. Absent if there are conflicts.'),
  rehearsal: described(scriptRehearsal, 'Present if the request has a script. With problems, there is no review_id.'),
  merge_request: described(mergeRequest, 'The request with the attachments that were reviewed'),
  needs_confirmation: described(flag, 'True if the approval needs confirm_unverified'),
});
export type ReviewAnswer = Static<typeof reviewResponse>;

const lock_timeout_ms = described(
  { type: 'integer', minimum: 1, maximum: 86_400_000 } as const,
  'How long a statement of the script may wait for a lock. The default is 5000.',
);
const approvalOptions = exactObject({ review_id: id, lock_timeout_ms, max_wait_ms, preserve_under_name }, [
  'review_id',
]);
export type ApprovalOptions = Static<typeof approvalOptions>;

const repairFields = {
  commit_id: described(shortText, 'The commit to revert. Specify either this or since.'),
  since: described(shortText, 'Revert all commits from this time on'),
  until: described(shortText, 'The end of the time range. The default is now.'),
  tables: described(cherryPick, 'Revert only these rows. The only schema change is that a dropped table returns.'),
  lsn: mergeOptions.properties.lsn,
  ...{ db_name, prefer, rules, resolve },
};
const revertOptions = exactObject({ ...repairFields, preview: flag, rows, max_wait_ms, preserve_under_name });
export type RevertOptions = Static<typeof revertOptions>;

const revertResponse = record(
  {
    ...mergeFields,
    commit_ids: described(
      list(text),
      'The commits that the revert made, one per changed database. Revert them to undo it.',
    ),
  },
  mergeDetails,
);
export type RevertAnswer = Static<typeof revertResponse>;

export const mergeRoutes = {
  'GET /projects/:project/merges': {
    action: 'project.read',
    summary: 'List past merges, newest first. With branch_id, list only the merges into or from that branch.',
    query: object({ branch_id: id }),
    response: mergeList,
  },
  'POST /projects/:project/branches/:branch/merge': {
    action: 'branch.manage',
    operation: 'merge_into',
    summary:
      'Merge the changes of another branch into this branch, or preview the merge. ' +
      'If there are conflicts, the merge fails with 409 and changes nothing.',
    body: exactObject({ merge: mergeOptions }, ['merge']),
    response: mergeResponse,
  },
  'POST /projects/:project/branches/:branch/revert': {
    action: 'branch.manage',
    operation: null,
    summary:
      'Undo a commit or a time range and keep all later changes, or preview that. ' +
      'If there are conflicts, the revert fails with 409 and changes nothing.',
    body: exactObject({ revert: revertOptions }, ['revert']),
    response: revertResponse,
  },
  'POST /projects/:project/branches/:branch/repair_script': {
    action: 'branch.manage',
    operation: 'preview_revert',
    summary:
      'Get a psql script that reverts a commit or a time range on the source of a followed branch. ' +
      'Fails with 409 if there are conflicts.',
    body: exactObject({ revert: exactObject(repairFields) }, ['revert']),
    contentType: 'application/sql',
    response: text,
  },
  'GET /projects/:project/merge_requests': {
    action: 'project.read',
    summary:
      'List merge requests, newest first: at most limit (100), and only those with a number below before. ' +
      'The status open includes requests that are being merged.',
    query: object({ status: requestStatus, branch_id: id, before: digits, limit: limitUpTo1000 }),
    response: record({ merge_requests: list(mergeRequest) }),
  },
  'POST /projects/:project/merge_requests': {
    action: 'merge.request',
    summary: 'Ask a maintainer to merge a branch that the caller manages into another branch',
    status: 201,
    body: exactObject(
      {
        merge_request: exactObject(
          { title: displayName, source_branch_id: id, branch_id: id, ...attachments.properties },
          ['title', 'source_branch_id', 'branch_id'],
        ),
      },
      ['merge_request'],
    ),
    response: requestResponse,
  },
  'GET /projects/:project/merge_requests/:request': {
    action: 'project.read',
    summary: 'Get a merge request by its number',
    response: requestResponse,
  },
  'PATCH /projects/:project/merge_requests/:request': {
    action: 'merge.request',
    summary: 'Replace the script or the masking rules of an open request, which voids its reviews. Null removes them.',
    body: exactObject({ merge_request: attachments }, ['merge_request']),
    response: requestResponse,
  },
  'POST /projects/:project/merge_requests/:request/review': {
    action: 'merge.approve',
    summary: 'Preview the merge of a request, or rehearse its script, on a copy of the target branch',
    body: nullable(exactObject({ merge: reviewOptions })),
    response: reviewResponse,
  },
  'POST /projects/:project/merge_requests/:request/approve': {
    action: 'merge.approve',
    summary:
      'Apply exactly the change of a review. Fails with 409 and changes nothing if the source branch has changed ' +
      'since the review, or if the merge would now make another change.',
    body: approvalOptions,
    response: record({ ...mergeFields, merge_request: mergeRequest }, mergeDetails),
  },
  'POST /projects/:project/merge_requests/:request/reject': {
    action: 'merge.approve',
    summary: 'Close a merge request without merging it. The requester sees the reason.',
    body: nullable(exactObject({ reason: { ...displayName, maxLength: 1024 } })),
    response: requestResponse,
  },
  'POST /projects/:project/merge_requests/:request/withdraw': {
    action: 'merge.request',
    summary: 'Close a merge request as its requester, or as a caller that manages its source branch',
    response: requestResponse,
  },
} satisfies RouteTable;
