/**
 * Decides what a failed statement of a restore means. An owner who is not a superuser cannot restore everything, and the
 * import lists what is missing. The import fails if data is lost or violates a constraint.
 *
 * The decision uses the statement and Postgres' error code. pg_dump's comments only supply the names in the report,
 * because tools remove them and people append statements below them.
 */
import { DatabaseError } from 'pg';
import type { DumpEntry } from './restore-item.ts';

export interface RestoreError {
  /** pg_dump's name for it (EXTENSION, ACL, TABLE DATA), or the statement's first words. Empty if unknown. */
  readonly kind: string;
  readonly name: string;
  readonly message: string;
  readonly isFatal: boolean;
}

export interface RestoredStatement {
  /** Its beginning, without leading comments. */
  readonly sql: string;
  /** What the last comment of pg_dump announced. */
  readonly entry: DumpEntry | undefined;
  /** pg_dump's statements are valid, so a definition fails only for lack of a privilege, a role or an extension. */
  readonly isFromPgDump: boolean;
}

/** What `pg_dump --clean` writes. It replaces a view with one of NULLs to break a cycle of dependencies. */
const REMOVAL =
  /^(?:DROP\s|ALTER\s[^]*\sDROP (?:DEFAULT|CONSTRAINT (?:IF EXISTS )?(?:"(?:[^"]|"")+"|[^\s",]+))$|SELECT pg_catalog\.lo_unlink\(|CREATE OR REPLACE VIEW .* AS\s+SELECT\n {4}NULL::)/i;
/** May fail in any script. */
const OPTIONAL =
  /^(?:GRANT|REVOKE|ALTER DEFAULT PRIVILEGES|COMMENT|SECURITY LABEL|CREATE EXTENSION|CREATE EVENT TRIGGER|CREATE PUBLICATION)(?=\s)/i;
/** May fail in a dump, like the settings and statistics below. */
const DEFINITION = /^(?:CREATE|ALTER|DROP|REFRESH)(?: (?:OR REPLACE|UNIQUE|UNLOGGED|MATERIALIZED|FOREIGN))* \w+/i;
const STORAGE_SETTING = /^SET default_(?:tablespace|table_access_method|with_oids) /;
const STATISTICS = /^SELECT \* FROM pg_catalog\.pg_restore_\w+_stats\(/;
/** If these fail, the rows that follow are added to old rows, or are changed by triggers. */
const PREPARES_FOR_DATA = /^(?:DROP TABLE\s|ALTER TABLE .* (?:DIS|EN)ABLE TRIGGER ALL$)/i;
const PUBLIC_SCHEMA = /^CREATE SCHEMA "?public"?$/i;
const SETTING = /^SET\s+(?!transaction_(?:isolation|read_only|deferrable)\b)\w+\s*(?:=|TO\b)/i;
const DATA = /^(?:COPY|INSERT INTO)\s+((?:"(?:[^"]|"")+"|[^\s"(])+)/i;

/** SQLSTATEs of a missing table, schema, function, column or other object. */
const UNDEFINED_OBJECT = /^(?:42P01|3F000|42883|42703|42704)$/;
const DUPLICATE_SCHEMA = '42P06';
/** Connection, integrity, aborted transaction, rollback, resources, lock, operator, I/O and internal errors. */
const ALWAYS_FATAL = /^(?:08|23|25P02|40|53|55P03|57|58030|XX00[12])/;
const CAUSES_MAX = 3;
const QUOTED_MAX = 60;
/** A message can quote a whole value. */
const MESSAGE_MAX = 1_000;

/** Returns undefined if the database already is as the statement wants it. */
export function restoreError(statement: RestoredStatement, error: Error): RestoreError | undefined {
  const code = error instanceof DatabaseError ? error.code : undefined;
  if (code !== undefined && isHarmless(statement.sql, code)) return undefined;
  const isFatal = code === undefined || ALWAYS_FATAL.test(code) || !mayFail(statement);
  const command = error instanceof DatabaseError ? /strata extensions install .*/.exec(error.hint ?? '') : null;
  const message = command === null ? error.message : `${error.message} (run "${command[0]}")`;
  return { ...describe(statement), message, isFatal };
}

/** Whether some error of this statement would not end the restore. */
export function canContinueAfter(statement: RestoredStatement): boolean {
  const { sql } = statement;
  return mayFail(statement) || REMOVAL.test(sql) || PUBLIC_SCHEMA.test(sql) || SETTING.test(sql);
}

/** The table that a COPY or INSERT fills, as the statement spells it. */
export function tableOf(sql: string): string | undefined {
  return DATA.exec(sql)?.[1];
}

/** Whether an ALTER has several actions, or a DROP several objects: it has a comma outside names and parentheses. */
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
  // The other parts of a failed statement are not applied either.
  if (UNDEFINED_OBJECT.test(code) && REMOVAL.test(sql)) return /^CREATE/i.test(sql) || !hasSeveralParts(sql);
  // Postgres before 18 cannot restore statistics. The import runs ANALYZE anyway.
  if (UNDEFINED_OBJECT.test(code) && STATISTICS.test(sql)) return true;
  if (code === DUPLICATE_SCHEMA) return PUBLIC_SCHEMA.test(sql);
  // pg_dump sets the parameters of its own version, which may be newer than the server.
  return code === '42704' && SETTING.test(sql);
}

function mayFail({ sql, isFromPgDump }: RestoredStatement): boolean {
  if (OPTIONAL.test(sql)) return true;
  if (!isFromPgDump || PREPARES_FOR_DATA.test(sql)) return false;
  return DEFINITION.test(sql) || STORAGE_SETTING.test(sql) || STATISTICS.test(sql);
}

function describe({ sql, entry }: RestoredStatement): Pick<RestoreError, 'kind' | 'name'> {
  const name = sql.split('\n', 1)[0]!.trim().slice(0, QUOTED_MAX);
  // pg_dump writes the settings for an entry before that entry's comment.
  if (SETTING.test(sql)) return { kind: 'SET', name };
  if (entry !== undefined) return { kind: entry.kind, name: entry.name };
  const table = tableOf(sql);
  if (table !== undefined) return { kind: 'TABLE DATA', name: table };
  return { kind: (OPTIONAL.exec(sql) ?? DEFINITION.exec(sql))?.[0].toUpperCase() ?? '', name };
}

/** The object or statement that an error is about, for people. */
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
  return `could not restore ${subjectOf(last)}: ${last.message}${causes.join('')}${hint}`;
}

/** Follows "does not exist" back to the statement that could not create the object. The root cause comes first. */
function causesOf(error: RestoreError, earlier: readonly RestoreError[]): RestoreError[] {
  const missing = missingName(error);
  if (missing === undefined) return [];
  const index = earlier.findIndex(({ name }) => name.split(/[\s."(]+/).includes(missing));
  // The name of a type or function does not tell which extension has it.
  if (index < 0) return earlier.filter(({ kind }) => kind.endsWith('EXTENSION')).slice(0, CAUSES_MAX);
  return [...causesOf(earlier[index]!, earlier.slice(0, index)), earlier[index]!];
}

/** The last word of the name, without its schema. */
function missingName({ message }: RestoreError): string | undefined {
  const name = /^\D+? (?:"([^"]+)"|([^\s(]+)\().* does not exist$/.exec(message.slice(0, MESSAGE_MAX));
  return (name?.[1] ?? name?.[2])?.split(/[\s.]/).at(-1);
}
