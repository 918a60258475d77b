/** WHERE conditions that several queries share. Each comment names the table that the query must select from. */
import { type Expression, expressionBuilder, sql, type SqlBool } from 'kysely';
import { db, lit } from './query.ts';
import { PAST_BRANCH, SHARD_OF, TEMPORARY_ENDPOINT } from './metadata.ts';
import type { Tables } from './tables.ts';

export type Condition = Expression<SqlBool>;

const branches = expressionBuilder<Tables, 'branches'>();
const endpoints = expressionBuilder<Tables, 'endpoints'>();
const operations = expressionBuilder<Tables, 'operations'>();

/** Condition on `branches`: the branch's project is not deleted. */
export const IS_IN_LIVE_PROJECT: Condition = projectIsLive(branches.ref('branches.project_id'));

/** Condition on `branches`: the branch is visible to users. */
export const IS_VISIBLE: Condition = branches.and([branches('branches.deleted_at', 'is', null), IS_IN_LIVE_PROJECT]);

/** Condition on `branches`: the branch is a shard other than a home shard. */
export const IS_SHARD: Condition = branches('branches.kept_for', 'like', lit(`${SHARD_OF}%`));
export const IS_NOT_SHARD: Condition = branches.or([branches('branches.kept_for', 'is', null), branches.not(IS_SHARD)]);

/**
 * Condition on `branches`, for rows that are marked as deleted: the branch is recoverable or internal, so its data must
 * not be removed yet.
 */
export const IS_HELD: Condition = branches.or([
  branches('branches.recoverable_until', 'is not', null),
  branches('branches.kept_for', 'is not', null),
]);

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
 * because it does not belong to an internal branch for a past state. The shards of such a branch qualify, because the
 * router connects to them by ID.
 */
export const IS_ADDRESSABLE_ENDPOINT: Condition = endpoints.not(
  endpoints.exists(branchOfEndpoint.where('branches.kept_for', '=', lit(PAST_BRANCH))),
);

const pastHomes = db
  .selectFrom('branches as home')
  .select(sql<string>`${lit(SHARD_OF)} || home.timeline_id`.as('holder'))
  .where('home.timeline_id', 'in', db.selectFrom('shard_layouts').select('timeline_id'))
  .where('home.kept_for', '=', lit(PAST_BRANCH));

/**
 * Condition on `endpoints` that already satisfy IS_VISIBLE_ENDPOINT: the endpoint appears in users' lists, because it
 * belongs neither to an internal branch for a past state nor to a shard of one.
 */
export const IS_LISTED_ENDPOINT: Condition = endpoints.and([
  IS_ADDRESSABLE_ENDPOINT,
  endpoints.not(endpoints.exists(branchOfEndpoint.where('branches.kept_for', 'in', pastHomes))),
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

function projectIsLive(projectId: Expression<string>): Condition {
  return branches.exists(
    db
      .selectFrom('projects')
      .select(lit(1).as('found'))
      .where('projects.id', '=', projectId)
      .where('projects.deleted_at', 'is', null),
  );
}
