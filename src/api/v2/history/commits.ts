/** The history of a branch: its commits, the versions of a row, and the commit at which a condition became true. */
import type { Static } from 'typebox';
import { SCHEMA_ACTIONS } from '../../history/commits.ts';
import { namedCells, rowCountFields, type RowDifference, type SchemaDifference } from '../diffs.ts';
import { described, enumOf, list, object, record, typed } from '../json-schema.ts';
import { digits, limitUpTo1000, shortText } from '../request-values.ts';
import type { RouteTable } from '../route.ts';
import { anyObject, count, flag, lsn, text, time } from '../values.ts';

const commitFields = {
  id: text,
  committed_at: described(time, 'For a followed branch, the time of the last commit in the source, if it is known'),
  lsn: described(lsn, 'The state with the commit'),
  before_lsn: described(lsn, 'The state just before the commit'),
};
const optionalCommitFields = {
  backup_branch_id: described(text, 'The branch that has the commit, if a restore has undone it'),
  merge: described(enumOf('merge', 'cherry_pick', 'undo', 'revert'), 'Present if one of these has written the commit'),
  user: described(text, 'The name of the user or API key that has run or approved the merge or revert'),
  source: described(
    record(
      {
        is_mixed: described(flag, 'Whether the entry may have more than one commit of the source'),
        applied_at: time,
      },
      { commit_count: count, first_committed_at: time, copied_tables: count },
    ),
    'Present if the commit has applied changes of a source that is followed with the logical method',
  ),
};
const commit = record(commitFields, optionalCommitFields);
export type HistoryCommit = Static<typeof commit>;

const summaryFields = {
  xid: count,
  db_name: text,
  rows: described(count, 'The approximate number of changed rows, in the requested table if there is one'),
  tables: list(record({ schema_name: text, name: text, ...rowCountFields })),
  schema_changes: list(record({ action: enumOf(...SCHEMA_ACTIONS), kind: text, name: text }, { former_name: text })),
  omitted_items: described(count, 'The number of tables and schema changes that the two lists omit'),
};
const listedCommit = record({ ...commitFields, ...summaryFields }, optionalCommitFields);
export type ListedCommit = Static<typeof listedCommit>;

const nextPage = record({ before: described(text, 'The value of the parameter before for the next page') });

const gaps = described(list(text), 'Present if the result may be incomplete, with the reasons');

const commitList = record({ commits: list(listedCommit) }, { pagination: nextPage, notes: gaps });
export type CommitPage = Static<typeof commitList>;

const writeCounts = record(
  {
    intervals: described(
      list(record({ since: time, until: time, commits: count, rows: count })),
      'Intervals of equal length, oldest first. Each includes both of its ends. The rows are approximate.',
    ),
  },
  { notes: gaps },
);
export type WriteCounts = Static<typeof writeCounts>;

const sourceCommit = record({ xid: count, committed_at: time, tables: list(record({ name: text, rows: count })) });
export type SourceCommit = Static<typeof sourceCommit>;

const commitDifference = record(
  { commit: listedCommit, rows: typed<RowDifference>(described(anyObject, 'As compare_rows returns them')) },
  {
    schema: typed<SchemaDifference>(described(anyObject, 'The changed objects, as compare_objects returns them')),
    source_commits: described(list(sourceCommit), 'For an entry with several commits of a followed source, if known'),
  },
);
export type CommitDifference = Static<typeof commitDifference>;

const rowVersion = record(
  {
    change: described(enumOf('insert', 'update', 'delete', 'earlier'), 'earlier: written before the searched history'),
  },
  {
    commit,
    row: described(namedCells, 'Absent for a deletion. It has the columns that the table had at the commit.'),
    changed_columns: list(text),
    truncated_columns: list(text),
  },
);
export type RowVersion = Static<typeof rowVersion>;

const rowHistory = record(
  { db_name: text, schema_name: text, name: text, key: list(text), versions: list(rowVersion), notes: list(text) },
  { pagination: nextPage },
);
export type RowHistory = Static<typeof rowHistory>;

const bisection = record({ commit: listedCommit, tested_states: count, notes: list(text) });
export type Bisection = Static<typeof bisection>;

const rangeFields = { db_name: shortText, since: shortText, until: shortText };
/** `before` is a commit ID. */
const pageFields = { ...rangeFields, before: shortText };
const commitsQuery = object({
  ...pageFields,
  table: shortText,
  min_rows: { type: 'string', pattern: '^[0-9]{1,15}$', description: 'a whole number' } as const,
  order: enumOf('newest', 'largest'),
  limit: limitUpTo1000,
});
export type CommitsQuery = Static<typeof commitsQuery>;

const writeCountsQuery = object({ ...rangeFields, table: shortText }, ['since']);
export type WriteCountsQuery = Static<typeof writeCountsQuery>;

const commitQuery = object({ table: shortText, rows: digits, value_length: digits });
export type CommitQuery = Static<typeof commitQuery>;

const rowHistoryQuery = object(
  {
    ...pageFields,
    table: shortText,
    key: shortText,
    limit: { type: 'string', pattern: '^([1-9]\\d?|100)$', description: 'a whole number from 1 to 100' } as const,
    value_length: digits,
  },
  ['table', 'key'],
);
export type RowHistoryQuery = Static<typeof rowHistoryQuery>;

const bisectQuery = object({ ...rangeFields, sql: { type: 'string', minLength: 1, maxLength: 4000 } as const }, [
  'sql',
]);
export type BisectQuery = Static<typeof bisectQuery>;

const READ = { action: 'rows.read', operation: 'read_history' } as const;

export const commitRoutes = {
  'GET /projects/:project/branches/:branch/commits': {
    ...READ,
    summary: 'List the commits that have changed rows or the schema, newest or largest first',
    query: commitsQuery,
    response: commitList,
  },
  'GET /projects/:project/branches/:branch/commits/:commit': {
    ...READ,
    summary: 'Get the rows and schema objects that one commit has changed',
    query: commitQuery,
    response: commitDifference,
  },
  'GET /projects/:project/branches/:branch/write_counts': {
    ...READ,
    summary: 'Count the commits and their rows in 60 intervals of a time range',
    query: writeCountsQuery,
    response: writeCounts,
  },
  'GET /projects/:project/branches/:branch/row_history': {
    ...READ,
    summary: 'List the versions of one row with their commits, newest first',
    query: rowHistoryQuery,
    response: rowHistory,
  },
  'GET /projects/:project/branches/:branch/bisect': {
    ...READ,
    summary: 'Find the commit at which an SQL condition became true',
    query: bisectQuery,
    response: bisection,
  },
} satisfies RouteTable;
