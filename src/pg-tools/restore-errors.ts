/**
 * Decides whether a failed statement makes a restore fail. A project owner is not a superuser and cannot restore
 * everything, so the import tolerates some failures and lists what is missing. The import fails if data is lost or
 * violates a constraint.
 *
 * The decision uses the statement and Postgres' error code. pg_dump's comments only supply the names in the report.
 * They are unreliable, because tools remove them and people append statements below them.
 */
import { DatabaseError } from 'pg';
import type { DumpEntry } from './restore-item.ts';

export interface RestoreError {
  /** pg_dump's kind for the entry (EXTENSION, ACL, TABLE DATA), or the statement's first words. Empty if unknown. */
  readonly kind: string;
  readonly name: string;
  readonly message: string;
  readonly isFatal: boolean;
  /** Where the script has the statement, unless the name of pg_dump's entry tells that. */
  readonly place?: string | undefined;
}

export interface RestoredStatement {
  /** The beginning of the statement, without leading comments. */
  readonly sql: string;
  /** Such as `line 12`. */
  readonly place?: string;
  /** The dump entry (a database object or its data) named by the last header comment that pg_dump wrote. */
  readonly entry: DumpEntry | undefined;
  /**
   * True if pg_dump wrote the statement. Such a statement is known to be valid SQL, so if it defines an object, it can
   * fail only because a privilege, a role or an extension is missing.
   */
  readonly isFromPgDump: boolean;
}

const ALTER_DROP = /ALTER\s[^]*\sDROP (?:DEFAULT|CONSTRAINT (?:IF EXISTS )?(?:"(?:[^"]|"")+"|[^\s",]+))$/;
const VIEW_OF_NULLS = /CREATE OR REPLACE VIEW .* AS\s+SELECT\n {4}NULL::/;
/**
 * Matches the statements that `pg_dump --clean` writes. These include replacing a view with one of NULLs, to break a
 * dependency cycle.
 */
const REMOVAL = new RegExp(
  `^(?:DROP\\s|${ALTER_DROP.source}|SELECT pg_catalog\\.lo_unlink\\(|${VIEW_OF_NULLS.source})`,
  'i',
);
/** Matches statements whose failure does not stop a restore, whether or not pg_dump wrote the script. */
const OPTIONAL = new RegExp(
  '^(?:GRANT|REVOKE|ALTER DEFAULT PRIVILEGES|COMMENT|SECURITY LABEL|' +
    'CREATE EXTENSION|CREATE EVENT TRIGGER|CREATE PUBLICATION)(?=\\s)',
  'i',
);
/**
 * Matches statements that define database objects. If pg_dump wrote such a statement, the restore continues when it
 * fails. The same applies to statements that match `STORAGE_SETTING` or `STATISTICS`.
 */
const DEFINITION = /^(?:CREATE|ALTER|DROP|REFRESH)(?: (?:OR REPLACE|UNIQUE|UNLOGGED|MATERIALIZED|FOREIGN))* \w+/i;
const STORAGE_SETTING = /^SET default_(?:tablespace|table_access_method|with_oids) /;
const STATISTICS = /^SELECT \* FROM pg_catalog\.pg_restore_\w+_stats\(/;
/**
 * Matches the statements that prepare a table for loading: DROP TABLE, and disabling or enabling its triggers. A
 * restore must not ignore their failure. The dump's rows would otherwise be added to the old rows, or be changed by
 * triggers.
 */
const PREPARES_FOR_DATA = /^(?:DROP TABLE\s|ALTER TABLE .* (?:DIS|EN)ABLE TRIGGER ALL$)/i;
const PUBLIC_SCHEMA = /^CREATE\s+SCHEMA\s+"?public"?$/i;
const SETTING = /^SET\s+(?!transaction_(?:isolation|read_only|deferrable)\b)\w+\s*(?:=|TO\b)/i;
const DATA = /^(?:COPY|INSERT INTO)\s+((?:"(?:[^"]|"")+"|[^\s"(])+)/i;

/** SQLSTATEs of a missing table, schema, function, column or other object. */
const UNDEFINED_OBJECT = /^(?:42P01|3F000|42883|42703|42704)$/;
const DUPLICATE_SCHEMA = '42P06';
const SYNTAX_ERROR = '42601';
/**
 * SQLSTATEs that are always fatal: connection, integrity, aborted transaction, rollback, resource, lock, operator, I/O
 * and internal errors. 08001 is about another server, such as that of a materialized view's foreign table.
 */
const ALWAYS_FATAL = /^(?:08(?!001)|23|25P02|40|53|55P03|57|58030|XX00[12])/;
const SRID_ADVICE =
  'a dump has your own SRIDs after the tables that need them: import from the running server, ' +
  'or move the data of spatial_ref_sys directly after the extension with "pg_restore --use-list"';
const PATH_ADVICE =
  'if the function names an object without its schema, ' +
  'give it a path in the source with "ALTER FUNCTION … SET search_path = …"';
const VERSION_ADVICE = 'if the script is for a newer Postgres, choose that with --pg-version';
const VARIABLE_ADVICE = 'a psql variable has no value: set it to a constant with \\set';
const FILE_ADVICE =
  'the script reads a file of its server: import the archive that it came with, or use \\copy in "strata psql"';
const TRIGGER_ADVICE =
  'only a superuser can switch those of foreign keys: write TRIGGER USER, ' +
  'and skip the checks with "SET session_replication_role = replica"';
const CAUSES_MAX = 3;
const QUOTED_MAX = 60;
/** Error messages are truncated to this length, because one can quote a whole value. */
const MESSAGE_MAX = 1_000;

/**
 * Classifies a statement's error. Returns undefined if the error is harmless, such as dropping an object that does not
 * exist.
 */
export function restoreError(statement: RestoredStatement, error: Error): RestoreError | undefined {
  const code = error instanceof DatabaseError ? error.code : undefined;
  if (code !== undefined && isHarmless(statement.sql, code)) return undefined;
  const losesConstraint = /^CREATE UNIQUE |\sADD CONSTRAINT /.test(statement.sql) && isMissingInFunction(error);
  const isFatal = code === undefined || ALWAYS_FATAL.test(code) || !mayFail(statement) || losesConstraint;
  const advice = adviceOn(statement, error);
  const place = !statement.isFromPgDump || code === SYNTAX_ERROR ? statement.place : undefined;
  return { ...describe(statement), message: advice ? `${error.message} (${advice})` : error.message, isFatal, place };
}

/** Returns true if the body of a function names an object that was not found. */
export function isMissingInFunction(error: unknown): boolean {
  return error instanceof DatabaseError && UNDEFINED_OBJECT.test(error.code ?? '') && functionOf(error) !== undefined;
}

function functionOf({ where = '' }: DatabaseError): string | undefined {
  return /^(?:SQL|PL\/pgSQL) function (".*?"|\S+\(.*?\))/m.exec(where)?.[1];
}

function adviceOn({ sql, isFromPgDump }: RestoredStatement, error: Error): string | undefined {
  if (!(error instanceof DatabaseError)) return undefined;
  const command = /strata extensions install .*/.exec(error.hint ?? '')?.[0];
  if (command !== undefined) return `run "${command}"`;
  if (isFromPgDump && isMissingSrid(error)) return SRID_ADVICE;
  if (isFromPgDump && isMissingInFunction(error)) return `in function ${functionOf(error)}; ${PATH_ADVICE}`;
  if (error.code === SYNTAX_ERROR && error.message.endsWith(' ":"') && /[^:]:['"]?\w/.test(sql)) return VARIABLE_ADVICE;
  if (error.code === SYNTAX_ERROR && isFromPgDump && DEFINITION.test(sql)) return VERSION_ADVICE;
  if (error.message.endsWith(' is a system trigger')) return TRIGGER_ADVICE;
  return /^COPY\b[^']*\bFROM\s+E?'/i.test(sql) ? FILE_ADVICE : undefined;
}

/** PostGIS reports an SRID that `spatial_ref_sys` lacks with the SQLSTATE of an internal error. */
export function isMissingSrid({ message }: Error): boolean {
  return /Cannot find SRID \(\d+\) in spatial_ref_sys/.test(message);
}

/**
 * Returns true if the restore can continue after at least some errors of this statement. The actual error can still be
 * fatal.
 */
export function canContinueAfter(statement: RestoredStatement): boolean {
  const { sql } = statement;
  return mayFail(statement) || REMOVAL.test(sql) || PUBLIC_SCHEMA.test(sql) || SETTING.test(sql);
}

/** Returns the table that a COPY or INSERT fills, as the statement spells it. */
export function tableOf(sql: string): string | undefined {
  return DATA.exec(sql)?.[1];
}

/**
 * Returns true if an ALTER has several actions, or a DROP several objects: that is, a comma outside names and
 * parentheses.
 */
export function hasSeveralParts(sql: string): boolean {
  let depth = 0;
  for (const [token] of sql.matchAll(/"[^"]*"|'[^']*'|[(),]/g)) {
    if (token === '(') depth++;
    else if (token === ')') depth--;
    else if (token === ',' && depth === 0) return true;
  }
  return false;
}

function isHarmless(sql: string, code: string): boolean {
  // Failing to drop an object that does not exist is harmless. The exception is a statement with several objects or
  // actions, because the failure prevents all of them from being applied.
  if (UNDEFINED_OBJECT.test(code) && REMOVAL.test(sql)) return /^CREATE/i.test(sql) || !hasSeveralParts(sql);
  // Ignore a failure to restore planner statistics, because Postgres before 18 lacks the functions for it. The import
  // runs ANALYZE anyway.
  if (UNDEFINED_OBJECT.test(code) && STATISTICS.test(sql)) return true;
  if (code === DUPLICATE_SCHEMA) return PUBLIC_SCHEMA.test(sql);
  // A SET of an unknown parameter is harmless. pg_dump sets the parameters of its own Postgres version, which may be
  // newer than the server's.
  return code === '42704' && SETTING.test(sql);
}

function mayFail({ sql, isFromPgDump }: RestoredStatement): boolean {
  if (OPTIONAL.test(sql)) return true;
  if (!isFromPgDump || PREPARES_FOR_DATA.test(sql)) return false;
  return DEFINITION.test(sql) || STORAGE_SETTING.test(sql) || STATISTICS.test(sql);
}

function describe({ sql, entry }: RestoredStatement): Pick<RestoreError, 'kind' | 'name'> {
  const name = sql.split('\n', 1)[0]!.trim().slice(0, QUOTED_MAX);
  // Do not attribute a SET to the current dump entry. pg_dump writes an entry's settings before that entry's header
  // comment, so the SET may belong to the next entry.
  if (SETTING.test(sql)) return { kind: 'SET', name };
  if (entry !== undefined) return { kind: entry.kind, name: entry.name };
  const table = tableOf(sql);
  if (table !== undefined) return { kind: 'TABLE DATA', name: table };
  return { kind: (OPTIONAL.exec(sql) ?? DEFINITION.exec(sql))?.[0].toUpperCase() ?? '', name };
}

/** Returns a readable name for the object or statement that an error is about. */
export function subjectOf({ kind, name }: Pick<RestoreError, 'kind' | 'name'>): string {
  return name.toUpperCase().startsWith(`${kind} `) || kind === '' ? name : `${kind} ${name}`;
}

/** Describes the last error, which is fatal, and the earlier errors that caused it. */
export function describeFailure(errors: readonly RestoreError[], hasDefinitions = true): string {
  const last = errors.at(-1)!;
  const causes = causesOf(last, errors.slice(0, -1)).map(
    (error) => `; earlier error in ${subjectOf(error)}: ${error.message}`,
  );
  const hint =
    hasDefinitions || missingName(last) === undefined
      ? ''
      : '; the dump has only data, so import it into a branch that has the schema, with --branch and --into-nonempty';
  const place = last.place === undefined ? '' : ` (${last.place})`;
  return `could not restore ${subjectOf(last)}: ${last.message}${place}${causes.join('')}${hint}`;
}

/**
 * For a "does not exist" error, returns the chain of earlier errors that kept the missing object from being created,
 * with the root cause first.
 */
function causesOf(error: RestoreError, earlier: readonly RestoreError[]): RestoreError[] {
  const missing = missingName(error);
  if (missing === undefined) return [];
  const index = earlier.findIndex(({ name }) => name.split(/[\s."(]+/).includes(missing));
  // If no earlier failed statement names the missing object, report the extensions that failed to install as the cause.
  // One of them may provide the missing type or function, but the name does not tell which.
  if (index < 0) return earlier.filter(({ kind }) => kind.endsWith('EXTENSION')).slice(0, CAUSES_MAX);
  return [...causesOf(earlier[index]!, earlier.slice(0, index)), earlier[index]!];
}

/** Returns the unqualified name of the object in a "does not exist" error. */
function missingName({ message }: RestoreError): string | undefined {
  const name = /^\D+? (?:"([^"]+)"|([^\s(]+)\().* does not exist$/.exec(message.slice(0, MESSAGE_MAX));
  return (name?.[1] ?? name?.[2])?.split(/[\s.]/).at(-1);
}
