/**
 * Describes the bookkeeping tables of migration tools, and how each tool identifies a row. tool-tables.ts merges them.
 *
 * Most tools let users choose the table's name and schema, so a table is recognized by its columns.
 */
import type { Cells } from '../../api/row-comparison.ts';
import { literal } from '../../postgres/sql-text.ts';
import type { Table } from '../core/tables.ts';

/** The cells of a row, by column name. */
export type NamedCells = Readonly<Record<string, string | null>>;

/**
 * For each side of a merge, the rows that only that side has added to a migration tool's table since the merge base.
 */
export interface AddedRows {
  readonly theirs: readonly NamedCells[];
  readonly ours: readonly NamedCells[];
}

export interface ToolTable {
  /**
   * A pattern for the table's name, as `schema.table`. A table that matches it may have extra columns. Without a
   * pattern, the table must have exactly `columns`.
   */
  readonly name?: RegExp;
  /** The table's columns, of which the first is the primary key. */
  readonly columns: readonly [string, ...string[]];
  /** Returns the values by which the migration tool looks up a row of its bookkeeping table. */
  readonly identity: (row: NamedCells) => Cells;
  /** The column that names a migration. Absent if the rows are not migrations. */
  readonly migration?: string;
  /** How many transactions before the last write of its row a migration can run, if the tool records it separately. */
  readonly recordedAfter?: number;
  /**
   * The columns whose values differ between two runs of the same migration, such as timestamps. A merge leaves the
   * target's values in them unchanged.
   */
  readonly incidental?: readonly string[];
  /**
   * The column with the batch number, which is shared by the migrations that one run of the tool applied. A merge
   * numbers the source's batches after the target's.
   */
  readonly batch?: string;
  /**
   * Set if the migration tool stores only its current version. Its table then has a single row, with the columns
   * `version` and `dirty`.
   */
  readonly isCurrentVersion?: true;
  /** The hint for a conflict in which both branches recorded the same migration differently. */
  readonly conflictAdvice?: string;
  /** Returns notes on what users must do after the merge. `table` is the quoted name. */
  readonly notes?: (added: AddedRows, table: string) => string[];
}

/** The properties by which a migration tool's table is recognized. */
type TableShape = Pick<Table, 'schema' | 'name' | 'key'> & { readonly columns: readonly { readonly name: string }[] };

export function toolTableOf({ schema, name, columns, key }: TableShape): ToolTable | undefined {
  return TOOL_TABLES.find(
    (tool) =>
      key?.length === 1 &&
      key[0] === tool.columns[0] &&
      (tool.name?.test(`${schema}.${name}`) ?? columns.length === tool.columns.length) &&
      tool.columns.every((wanted) => columns.some((column) => column.name === wanted)),
  );
}

export function recordsMigrations(tool: ToolTable | undefined): boolean {
  return tool?.migration !== undefined || tool?.isCurrentVersion === true;
}

const HISTORY_NAME =
  /migrations?(?:_?(?:history|log|versions))?$|(?:db|schema)_?versions?$|sequelizemeta|databasechangelog$/i;
const MIGRATION_COLUMN = /^(?:version(?:_id)?|migration_?(?:id|name)?|(?:file|script)?_?name)$/i;

export type History = Pick<ToolTable, 'identity' | 'recordedAfter'> & { readonly columns: readonly string[] };

/** Describes a table that records migrations. That of another tool is recognized by its name, and merged as usual. */
export function historyOf(table: Table): History | undefined {
  const tool = toolTableOf(table);
  if (tool !== undefined) return recordsMigrations(tool) ? tool : undefined;
  const columns = table.columns.flatMap(({ name, bareType }) =>
    MIGRATION_COLUMN.test(name) || (name === 'id' && /^(?:text|character)/.test(bareType)) ? name : [],
  );
  return HISTORY_NAME.test(table.name) && columns.length > 0 ? { columns, identity: by(...columns) } : undefined;
}

function by(...columns: readonly string[]): ToolTable['identity'] {
  return (row) => columns.map((name) => row[name]!);
}

function differentFiles(rename: string): string {
  return (
    'both branches recorded this migration differently: if it is one migration, resolve with the side that matches ' +
    `its file; if there are two, ${rename} in the source branch's row and in its file, then merge again`
  );
}

const TOOL_TABLES: readonly ToolTable[] = [
  // Django's tables. Besides recording each migration, Django adds content types and permissions for new models, so
  // those two tables are matched by name too.
  {
    name: /\.django_migrations$/,
    columns: ['id', 'app', 'name', 'applied'],
    identity: by('app', 'name'),
    migration: 'name',
    incidental: ['applied'],
  },
  { name: /\.django_content_type$/, columns: ['id', 'app_label', 'model'], identity: by('app_label', 'model') },
  {
    name: /\.auth_permission$/,
    columns: ['id', 'name', 'content_type_id', 'codename'],
    identity: by('content_type_id', 'codename'),
  },
  // golang-migrate's table. Its only row has the current version, and the tool runs only migrations with a higher one.
  {
    columns: ['version', 'dirty'],
    identity: by('version'),
    isCurrentVersion: true,
    notes: ({ theirs, ours }) =>
      theirs.flatMap(({ version, dirty }) => {
        if (dirty === 't')
          return [`migration ${version} failed in the source branch: repair it, then run migrate force`];
        if (ours.length === 0) return [];
        const advice = 'golang-migrate skips versions below the recorded one, so give new migrations higher versions';
        return [
          `the source branch is at version ${version} and the target branch at ${ours[0]!['version']}: ${advice}`,
        ];
      }),
  },
  // The two tables of Rails. `ar_internal_metadata` records the environment, which protects a production database from
  // db:drop, so a merge must not replace that value.
  { name: /schema_migrations[^.]*$/, columns: ['version'], identity: by('version'), migration: 'version' },
  {
    name: /ar_internal_metadata[^.]*$/,
    columns: ['key', 'value', 'created_at', 'updated_at'],
    identity: by('key'),
    incidental: ['value', 'created_at', 'updated_at'],
  },
  // Prisma's table. It retains a row for each attempt that was rolled back, so `rolled_back_at` is part of a row's
  // identity. A failed attempt that was not rolled back gets a note, because Prisma refuses to deploy while one exists.
  {
    name: /\._prisma_migrations$/,
    columns: ['id', 'checksum', 'migration_name', 'finished_at', 'rolled_back_at'],
    identity: by('migration_name', 'rolled_back_at'),
    migration: 'migration_name',
    recordedAfter: 2,
    incidental: ['started_at', 'finished_at', 'rolled_back_at', 'applied_steps_count', 'logs'],
    conflictAdvice: differentFiles('change migration_name'),
    notes: ({ theirs }) =>
      theirs
        .filter((row) => row['finished_at'] === null && row['rolled_back_at'] === null)
        .map(
          (row) =>
            `migration ${row['migration_name']} failed in the source branch: ` +
            'run prisma migrate resolve on the target branch',
        ),
  },
  // Drizzle's table. Drizzle runs the migrations whose time in its journal file is later than the greatest
  // `created_at`, so that column identifies a migration.
  {
    name: /drizzle|migrations$/,
    columns: ['id', 'hash', 'created_at'],
    identity: by('created_at'),
    migration: 'created_at',
    incidental: ['applied_at'],
    conflictAdvice: differentFiles('change the time of one (created_at, and "when" in the journal)'),
    notes: ({ theirs, ours }) =>
      theirs.length === 0 || ours.length === 0
        ? []
        : [
            'both branches ran migrations: keep their "when" values when you merge meta/_journal.json, ' +
              'because Drizzle runs a regenerated migration again',
          ],
  },
  // Knex's migrations table and lock table. Knex gives the migrations of one run the same batch number, and a rollback
  // reverts those with the highest number. A merge therefore numbers the source's runs after the target's. The lock
  // table must have exactly one row, so its rows on all branches count as the same row.
  {
    columns: ['id', 'name', 'batch', 'migration_time'],
    identity: by('name'),
    migration: 'name',
    incidental: ['batch', 'migration_time'],
    batch: 'batch',
  },
  {
    columns: ['index', 'is_locked'],
    identity: by(),
    incidental: ['is_locked'],
    notes: ({ theirs }) =>
      theirs.some((row) => row['is_locked'] === '1')
        ? ['the source branch holds the migration lock: run knex migrate:unlock on the target branch']
        : [],
  },
  // Flyway's table. A migration is identified by its version. A repeatable migration has no version, and is identified
  // by its description and checksum, because it gets a new row each time its checksum changes.
  {
    columns: [
      'installed_rank',
      ...['version', 'description', 'type', 'script', 'checksum'],
      ...['installed_by', 'installed_on', 'execution_time', 'success'],
    ],
    identity: (row) => by('type', ...(row['version'] === null ? ['description', 'checksum'] : ['version']))(row),
    migration: 'script',
    recordedAfter: 1,
    incidental: ['installed_by', 'installed_on', 'execution_time'],
    conflictAdvice: differentFiles('change the version and the script name'),
    notes: ({ theirs }) =>
      theirs
        .filter((row) => row['success'] === 'f')
        .map((row) => `migration ${row['script']} failed in the source branch: run flyway repair on the target branch`),
  },
  // Alembic's table, with one row per head revision. If both branches added a revision, the merge adds a note, because
  // only the migration files show whether one revision precedes the other.
  {
    columns: ['version_num'],
    identity: by('version_num'),
    migration: 'version_num',
    notes: ({ theirs, ours }, table) => {
      if (theirs.length === 0 || ours.length === 0) return [];
      const heads = [...ours, ...theirs].map((row) => literal(row['version_num']!)).join(', ');
      return [
        `the target branch now has the revisions ${heads}: if they are separate heads, ` +
          `run alembic merge heads and alembic upgrade head; if one precedes another, ` +
          `run DELETE FROM ${table} WHERE version_num = 'the earlier revision'`,
      ];
    },
  },
];
