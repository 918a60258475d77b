/** Conditions and lookups that several queries share. A condition's comment names the table to select from. */
import { type Expression, expressionBuilder, sql, type SqlBool } from 'kysely';
import { db, lit, type Parameter, prepared } from './query.ts';
import { type BranchRow, TEMPORARY_ENDPOINT } from './metadata.ts';
import type { Tables } from './tables.ts';
import type { BranchKind } from './branch-kinds.ts';

export type Condition = Expression<SqlBool>;

const branches = expressionBuilder<Tables, 'branches'>();
const endpoints = expressionBuilder<Tables, 'endpoints'>();
const operations = expressionBuilder<Tables, 'operations'>();

/** Condition on `branches`: the branch's project is not deleted. */
export const IS_IN_LIVE_PROJECT: Condition = projectIsLive(branches.ref('branches.project_id'));

/** Condition on `branches`: the branch is visible to users. */
export const IS_VISIBLE: Condition = branches.and([branches('branches.deleted_at', 'is', null), IS_IN_LIVE_PROJECT]);

/** Condition on `branches`: the branch is a shard other than a home shard. */
export const IS_SHARD: Condition = branches('branches.kind', '=', lit('shard'));
export const IS_NOT_SHARD: Condition = branches.not(IS_SHARD);

/**
 * Condition on `branches`, for rows that are marked as deleted: the branch is recoverable or internal, so its data must
 * not be removed yet.
 */
export const IS_HELD: Condition = branches.or([
  branches('branches.recoverable_until', 'is not', null),
  branches('branches.kind', '<>', lit('branch')),
]);

/** Returns true if the branch is deleted and not held, so that its row remains only until its timeline is gone. */
export function isRemoved(branch: Pick<BranchRow, 'kind' | 'deleted_at' | 'recoverable_until'>): boolean {
  return branch.deleted_at !== null && branch.recoverable_until === null && branch.kind === 'branch';
}

/**
 * Condition on `branches`: the branch's timeline exists in storage. The branch must be in the state `ready`. A deleted
 * branch qualifies only if it is recoverable, is internal, or is the ancestor of another timeline.
 */
export const IS_STORED: Condition = branches.and([
  branches('branches.state', '=', lit('ready')),
  branches.or([
    branches('branches.deleted_at', 'is', null),
    IS_HELD,
    branches.exists(
      branches
        .selectFrom('branches as other')
        .select(lit(1).as('found'))
        .whereRef('other.ancestor_timeline_id', '=', 'branches.timeline_id')
        .whereRef('other.id', '<>', 'branches.id'),
    ),
  ]),
]);

const branchOfEndpoint = endpoints
  .selectFrom('branches')
  .select(lit(1).as('found'))
  .whereRef('branches.id', '=', 'endpoints.branch_id');

/** Condition on `endpoints`: neither the endpoint, nor its branch, nor its project is deleted. */
export const IS_LIVE_ENDPOINT: Condition = endpoints.and([
  endpoints('endpoints.deleted_at', 'is', null),
  projectIsLive(endpoints.ref('endpoints.project_id')),
  endpoints.exists(branchOfEndpoint.where('branches.deleted_at', 'is', null)),
]);

/** Condition on `endpoints`: clients can connect to the endpoint. */
export const IS_VISIBLE_ENDPOINT: Condition = endpoints.and([
  IS_LIVE_ENDPOINT,
  endpoints('endpoints.creation_source', '<>', lit(TEMPORARY_ENDPOINT)),
]);

/**
 * Condition on `endpoints` that already satisfy IS_VISIBLE_ENDPOINT: a connection can name the endpoint by its ID,
 * because it does not belong to a temporary branch. The shards of such a branch qualify, because the
 * router connects to them by ID.
 */
export const IS_ADDRESSABLE_ENDPOINT: Condition = endpoints.not(
  endpoints.exists(branchOfEndpoint.where('branches.kind', '=', lit('temporary'))),
);

const temporaryHomes = db
  .selectFrom('branches as home')
  .select('home.timeline_id')
  .where('home.kind', '=', lit('temporary'));

/**
 * Condition on `endpoints` that already satisfy IS_VISIBLE_ENDPOINT: the endpoint appears in users' lists, because it
 * belongs neither to a temporary branch nor to a shard of one.
 */
export const IS_LISTED_ENDPOINT: Condition = endpoints.and([
  IS_ADDRESSABLE_ENDPOINT,
  endpoints.not(endpoints.exists(branchOfEndpoint.where('branches.holder', 'in', temporaryHomes))),
]);

/**
 * Condition on `operations`: the operation has neither finished nor failed. Matches the index `operations_unfinished`.
 */
export const IS_UNFINISHED: Condition = operations('operations.status', 'in', [lit('scheduling'), lit('running')]);

/**
 * Condition on `projects` or `branches`: the name or the ID contains the text. Only the letters A to Z are
 * case-insensitive.
 */
export function matchesSearch(table: 'projects' | 'branches', search: string | undefined): Condition {
  const text = (search ?? '').replace(/[A-Z]/g, (letter) => letter.toLowerCase());
  const pattern = `%${text.replace(/[\\%_]/g, '\\$&')}%`;
  const eb = expressionBuilder<Tables, 'projects' | 'branches'>();
  const matches = (value: Expression<unknown>) => sql<SqlBool>`${value} like ${pattern} escape '\\'`;
  return eb.or([matches(eb.fn('lower', [`${table}.name`])), matches(eb.ref(`${table}.id`))]);
}

/** Selects the internal branches of one kind that have this holder. */
export function heldBy(kind: BranchKind, holder: string | Parameter<string> | null) {
  return db.selectFrom('branches').selectAll().where('kind', '=', lit(kind)).where('holder', '=', holder);
}

/** Selects the child branches that users can see, oldest first. */
export function childrenOf(branchId: string) {
  const children = db.selectFrom('branches').selectAll().where('parent_id', '=', branchId);
  return children.where('kind', '=', lit('branch')).where(IS_VISIBLE).orderBy('created_at');
}

/** Selects the masked branches that are refreshed from this source, including deleted ones. */
export function maskedBranchesOf(sourceId: string) {
  const ids = db.selectFrom('masked_branches').select('id').where('source_branch_id', '=', sourceId);
  return db.selectFrom('branches').selectAll().where('id', 'in', ids).where('init_source', '=', 'masked');
}

/** Selects the backup branches that hold the branch's data from before its restores and swaps. */
export function backupsOf(branchId: string) {
  return db
    .selectFrom('restores')
    .innerJoin('branches', 'branches.id', 'backup_id')
    .selectAll('branches')
    .where('branch_id', '=', branchId);
}

/** Like `backupsOf`, but only those that users can read, newest first. */
export function readableBackupsOf(branchId: string) {
  return backupsOf(branchId)
    .where('restored_at', 'is not', null)
    .where('deleted_at', 'is', null)
    .orderBy('restored_at', 'desc');
}

function projectIsLive(projectId: Expression<string>): Condition {
  return branches.exists(
    db
      .selectFrom('projects')
      .select(lit(1).as('found'))
      .where('projects.id', '=', projectId)
      .where('projects.deleted_at', 'is', null),
  );
}

export const ownerOfTimeline = prepared((timelineId: Parameter<string>) =>
  db.selectFrom('branches').selectAll().where('timeline_id', '=', timelineId),
);

/** Like `ownerOfTimeline`, but only if the timeline exists in storage. */
export const storedOwnerOf = prepared((timelineId: Parameter<string>) =>
  db.selectFrom('branches').selectAll().where('timeline_id', '=', timelineId).where(IS_STORED),
);

/** Selects the timelines that start in this one. A root timeline that names itself as its ancestor is among them. */
export const timelinesStartingIn = prepared((timelineId: Parameter<string>) =>
  db.selectFrom('branches').select(['timeline_id', 'ancestor_lsn']).where('ancestor_timeline_id', '=', timelineId),
);

export const visibleBranch = prepared((id: Parameter<string>) =>
  db.selectFrom('branches').selectAll().where('id', '=', id).where(IS_VISIBLE),
);
