/** Differences between two branches or two points in time: by schema, object, row and page. */
import type { Static } from 'typebox';
import { anyOf, described, enumOf, list, object, orNull, record, typed } from './json-schema.ts';
import { digits, flagText, id, shortText } from './request-values.ts';
import type { RouteTable } from './route.ts';
import { anyObject, count, flag, lsn, text } from './values.ts';

/** Values by column name, in Postgres' text format. Null is SQL NULL. */
export type NamedCells = Readonly<Record<string, string | null>>;
export const namedCells = typed<NamedCells>(anyObject);

export const rowCountFields = { inserted_rows: count, updated_rows: count, deleted_rows: count };

export const changedRow = record(
  { change: enumOf('insert', 'update', 'delete') },
  { before: namedCells, after: namedCells },
);

const tableDifference = record(
  {
    schema_name: text,
    name: text,
    key: list(text),
    ...rowCountFields,
    notes: list(text),
    /** The changed rows, limited to the number that the request asked for. */
    rows: list(changedRow),
  },
  { read_whole: described(text, 'Why the whole table was read instead of only its changed pages') },
);
export type TableDifference = Static<typeof tableDifference>;

const rowDifference = record({
  base_lsn: lsn,
  lsn,
  databases: list(
    record({
      name: text,
      notes: list(text),
      tables: list(tableDifference),
      sequences: list(record({ schema_name: text, name: text, before: text, after: text })),
    }),
  ),
});
export type RowDifference = Static<typeof rowDifference>;

/** An object's catalog properties by name. Definitions are as Postgres prints them. */
export type Attributes = Readonly<Record<string, unknown>>;
const attributes = typed<Attributes>(anyObject);

const objectDifference = record(
  {
    /** The kind of change. A `renamed` object may have other changes too. */
    change: enumOf('added', 'removed', 'changed', 'renamed'),
    /** The kind of schema object, for example `table`, `column`, `materialized_view` or `grant`. */
    kind: text,
    /**
     * The schema object's name. For a function, it includes the argument types. For a grant, it is the name of the
     * grantee.
     */
    name: text,
  },
  {
    schema_name: text,
    /** The schema object that contains this one, such as a column's table. Both are in the same schema. */
    on: described(record({ kind: text, name: text }, { column: text }), 'The object that this object is part of'),
    former_name: text,
    /** The schema that the object was moved from. Absent if the schema is unchanged. */
    former_schema_name: text,
    before: described(
      attributes,
      'The earlier attributes. For an object on both sides, only the attributes that differ.',
    ),
    after: attributes,
  },
);
export type ObjectDifference = Static<typeof objectDifference>;

/** In a schema diff's `objects`, each object is followed by its parts, such as a table's columns. */
const databaseObjects = record({ name: text, notes: list(text), objects: list(objectDifference) });
export type DatabaseObjects = Static<typeof databaseObjects>;

const schemaDifference = record({
  base_lsn: lsn,
  lsn,
  knows_renames: described(
    flag,
    'Whether renames were detected. If false, a renamed object appears as one removed and one added.',
  ),
  databases: list(databaseObjects),
});
export type SchemaDifference = Static<typeof schemaDifference>;

const forkChange = record(
  { tablespace_oid: count, database_oid: count, relfilenode: count, fork: text, changed_blocks: count },
  {
    ranges: described(list(list(count)), 'Ranges of changed blocks as [start, end], where end is exclusive'),
    /**
     * The relation fork's size in blocks before and after the changes. Both fields are absent if the size is unchanged.
     */
    blocks_before: orNull(count),
    blocks_after: orNull(count),
  },
);
export type ForkChange = Static<typeof forkChange>;

const blockChanges = record(
  { branch_id: text, from_lsn: lsn, to_lsn: lsn, index_blocks_read: count, forks: list(forkChange) },
  { transaction_status_pages: count, pagination: record({ next: text }) },
);
export type BlockChanges = Static<typeof blockChanges>;

const changesQuery = object({
  from_lsn: shortText,
  from_timestamp: shortText,
  to_lsn: shortText,
  to_timestamp: shortText,
  /** The ID of a branch to compare with. The listed changes start where the two branches diverged. */
  compare_to: id,
  /** If true, the response lists which blocks changed, as ranges, in addition to their number. */
  ranges: flagText,
  cursor: shortText,
});
export type BranchChangesOptions = Static<typeof changesQuery>;

const comparedFields = {
  db_name: shortText,
  base_branch_id: id,
  lsn: shortText,
  timestamp: shortText,
  base_lsn: shortText,
  base_timestamp: shortText,
};
const comparisonQuery = object(comparedFields);
export type ComparisonQuery = Static<typeof comparisonQuery>;

/** A table's description, in the format of Neon's API. */
const describedTable = record({ schema: text, name: text, columns: list(anyObject), constraints: list(anyObject) });
export type DescribedTable = Static<typeof describedTable>;

export const diffRoutes = {
  'GET /projects/:project/branches/:branch/schema': {
    action: 'schema.read',
    operation: 'compare',
    query: object({ db_name: shortText, lsn: shortText, timestamp: shortText, format: enumOf('sql', 'json') }, [
      'db_name',
    ]),
    response: anyOf(record({ sql: text }), record({ json: record({ tables: list(describedTable) }) })),
  },
  'GET /projects/:project/branches/:branch/compare_schema': {
    action: 'schema.read',
    operation: 'compare',
    query: object(comparedFields, ['db_name']),
    response: record({ diff: text }),
  },
  'GET /projects/:project/branches/:branch/compare_objects': {
    action: 'schema.read',
    operation: 'compare',
    summary:
      'List the tables, columns, grants and other schema objects that were added, removed, changed or renamed, ' +
      'compared with another branch or point in time',
    query: comparisonQuery,
    response: schemaDifference,
  },
  'GET /projects/:project/branches/:branch/compare_rows': {
    action: 'rows.read',
    operation: 'compare',
    summary:
      'List the rows that differ from another branch or point in time. ' +
      'With format=sql, return the SQL that turns the base rows into this branch’s rows.',
    // This route returns the contents of users' tables, so a read-only API key is not enough.
    /** `rows` limits the differing rows that are returned per table, and `value_length` the length of their values. */
    query: object({
      ...comparedFields,
      table: shortText,
      rows: digits,
      value_length: digits,
      format: enumOf('json', 'sql'),
    }),
    response: rowDifference,
  },
  'GET /projects/:project/branches/:branch/changes': {
    action: 'schema.read',
    operation: 'list_pages',
    summary: 'List the changed 8 kB blocks of each relation',
    query: changesQuery,
    response: blockChanges,
  },
} satisfies RouteTable;
