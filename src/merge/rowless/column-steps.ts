/**
 * Decides whether a merge's statements give the target's old rows the values that the source's migration would.
 *
 * Postgres records neither a USING clause nor an UPDATE. The evidence is whether the table has a new file, whether the
 * column's catalog row was written, and whether the source's old rows have other values.
 */
import type { RowlessTerms } from '../../api/merge/rowless.ts';
import { ownRows, quoteName } from '../../postgres/sql-text.ts';
import { constantDefaultOf, NO_VALUE, oldCellOf } from '../core/added-column-values.ts';
import type { MergedSides } from '../core/open-merge.ts';
import type { Column, Table } from '../core/tables.ts';
import { isWidened } from '../rows/altered/retyped-columns.ts';
import type { Unproven } from './findings.ts';
import { attributeOf, type Attributes, columnOf, hasRows, type SourceTable } from './source-tables.ts';
import { hidesValues } from './stand-ins.ts';

export interface Evidence extends SourceTable {
  readonly base: Table;
  readonly ours: Table;
  readonly sides: MergedSides;
  readonly terms: RowlessTerms;
  readonly attributes: Readonly<Record<'base' | 'theirs', Attributes>>;
  /** True if the source descends from the base, so that their OIDs and column numbers correspond. */
  readonly isBase: boolean;
}

/** A conflict, a warning or a note about what cannot be known, or undefined if the column's change is proven. */
export type Verdict =
  | Pick<Unproven, 'problem' | 'unless'>
  | { readonly doubt: string }
  | { readonly note: string }
  | undefined;

const CAST_IS_RIGHT = 'a plain cast is correct, and no other column of the table had a USING clause';
const VALUES_STAY = "the target's values should stay as they are";
/** Matches a default that can give another value in another database: a user's function, or the session's state. */
const DEPENDS_ON_DATABASE = /[\w"]\.(?:\w+|"[^"]+")\(|\bcurrent_(?:setting|database|user|role)\b|\bsession_user\b/i;
/** Matches a default that may give each row its own value. */
const PER_ROW = /IDENTITY|nextval|random|uuid|clock_timestamp|[\w"]\.(?:\w+|"[^"]+")\(/;
/** Matches the values that migration tools use as temporary defaults. */
const NEUTRAL = /^(?:|[01tf]|0\.0+|\{\}|\[\])$/;

export function judgeColumn(evidence: Evidence, column: Column): Promise<Verdict> {
  const was = columnOf(evidence.base, column.name);
  return was === undefined ? judgeNew(evidence, column) : judgeOld(evidence, was, column);
}

async function judgeOld(evidence: Evidence, was: Column, is: Column): Promise<Verdict> {
  const { ours, isBase } = evidence;
  const here = columnOf(ours, is.name);
  // If the target has the new type already, it has converted its values itself.
  if (here === undefined || (was.type !== is.type && here.type === is.type)) return undefined;
  if (isBase && was.number !== is.number) {
    const problem = 'the source replaced this column with a new one, and the merge cannot compute its values';
    return { problem, unless: was.type === is.type ? VALUES_STAY : CAST_IS_RIGHT };
  }
  return was.type === is.type ? judgeSameType(evidence, was, is) : judgeNewType(evidence, was, is);
}

function judgeSameType(evidence: Evidence, was: Column, is: Column): Verdict {
  const { base, theirs, attributes, tally, isBase } = evidence;
  const [before, after] = [attributeOf(attributes.base, base, was)!, attributeOf(attributes.theirs, theirs, is)!];
  const isRedefined = before.contents !== after.contents || was.default !== is.default;
  const hasVersion = after.version !== null;
  const mayBeConverted =
    isRewritten(evidence) && (hasVersion ? before.version !== after.version : before.xmin !== after.xmin);
  if (tally.columns.has(is.name) && (isRedefined || mayBeConverted)) {
    return {
      problem: 'the source altered this column and changed its values, with USING or UPDATE',
      unless: VALUES_STAY,
    };
  }
  if (!mayBeConverted) return undefined;
  const converted = {
    problem: `the source converted this column to ${is.type} again, possibly with USING`,
    unless: VALUES_STAY,
  };
  if (isBase && before.typeOid !== after.typeOid) return converted;
  // The type change of an earlier column explains the new version, and has its own verdict.
  const isAfterAnother = base.columns.some((other) => {
    const now = other.number < was.number ? columnOf(theirs, other.name) : undefined;
    const version = attributeOf(attributes.base, base, other)!.version;
    return now !== undefined && version !== attributeOf(attributes.theirs, theirs, now)!.version;
  });
  if (isAfterAnother) return undefined;
  // Without versions, the sign of ALTER TYPE is a catalog row that was written without a visible change.
  if (isBase && (hasVersion || !isRedefined)) return converted;
  return { doubt: 'the source rewrote the table and altered the column, possibly with USING' };
}

async function judgeNewType(evidence: Evidence, was: Column, is: Column): Promise<Verdict> {
  const { sides, base, tally } = evidence;
  const change = `the source changed the type from ${was.type} to ${is.type}`;
  // In UTC, Postgres makes this change without a rewrite. In any other time zone, it shifts the values.
  if (was.bareType !== is.bareType && [was, is].every(({ bareType }) => bareType.startsWith('timestamp'))) {
    const unless = "a plain cast in the target's time zone is correct";
    return { problem: `${change}, which depends on a time zone that Postgres does not record`, unless };
  }
  if (tally.columns.has(is.name)) return { problem: `${change}, and its values changed in a way that is not recorded` };
  if (!isRewritten(evidence)) return undefined;
  // Zero and the empty string survive most conversions, so they are no evidence.
  const isTelling = `${quoteName(is.name)}::text NOT IN ('', '0')`;
  if (isWidened(was.type, is.type) && (await hasRows(sides.base, base, isTelling, tally.deleted + 1))) {
    return { doubt: `${change} and kept its own values, but a USING clause could change others in this table` };
  }
  return { problem: `${change}, and its rows do not show whether it had a USING clause`, unless: CAST_IS_RIGHT };
}

async function judgeNew(evidence: Evidence, column: Column): Promise<Verdict> {
  const { sides, base, theirs, ours, tally } = evidence;
  if (columnOf(ours, column.name) !== undefined) return undefined;
  const filled = {
    problem: 'the source filled this new column in existing rows, and the merge cannot repeat that',
    unless: 'those values are test data',
  };
  const count = tally.columns.get(column.name) ?? 0;
  if (count === 1 && (await hasRows(sides.base, base, 'true', 3))) {
    return { doubt: 'the source filled this new column in one existing row, which is treated as a test' };
  }
  if (count > 0) return filled;
  if (column.missing !== null && DEPENDS_ON_DATABASE.test(withoutStrings(column.default))) {
    const problem = `existing rows would get the value that the default ${column.default} had in the source`;
    return { problem, unless: 'the default has the same value in the target' };
  }
  if (!(await hasRows(sides.base, base, 'true', tally.deleted + 1))) return judgeNewWithoutRows(evidence, column);
  if (oldCellOf(base, theirs, column) !== undefined) return judgeUnfilled(evidence, column);
  return (await fitsDefault(evidence, column))
    ? { doubt: `existing rows get the default ${column.default}, but the source may have filled them in another way` }
    : filled;
}

/** The source's old rows all have the column's initial value. With real rows, the migration may give other values. */
async function judgeUnfilled(evidence: Evidence, column: Column): Promise<Verdict> {
  const { terms, theirs, touchedCount, isBase } = evidence;
  if (formerNames(evidence).includes(column.name)) {
    return { doubt: 'this new column has the name of a renamed one, whose values are not copied to it' };
  }
  if (terms.masked === undefined) return undefined;
  const touched = 'the source updated existing rows without changing them, as a backfill from masked values can';
  if (touchedCount > 1) return { problem: touched, unless: 'that update was a test' };
  if (touchedCount > 0) return { doubt: touched };
  if (isBase && column.missing === null && isRewritten(evidence)) {
    return { doubt: 'the source rewrote the table, and may have computed this new column from masked values' };
  }
  if (await hasLostDefault(evidence, column)) return lostDefault(column);
  const masked = terms.masked.find(({ schema, name }) => schema === theirs.schema && name === theirs.name);
  return masked?.columns.length ? { note: 'a backfill that matched no masked row would not be merged' } : undefined;
}

/** Returns true if the old rows' value came from a default that is gone, and that may not have been a constant. */
async function hasLostDefault({ sides }: Evidence, column: Column): Promise<boolean> {
  if (column.missing === null || NEUTRAL.test(column.missing)) return false;
  if (column.default === null) return true;
  const constant = constantDefaultOf(column);
  if (constant === undefined) return false;
  return (await sides.theirs.query(`SELECT WHERE format('%s', ${constant}) <> $1`, [column.missing])).rowCount === 1;
}

function lostDefault({ missing }: Column): Verdict {
  const result = `existing rows get ${JSON.stringify(missing)} from a default that the source no longer has`;
  return { doubt: `${result}: check that it was a constant` };
}

/** An UPDATE of no rows leaves no trace, so only the schema changes that usually surround a backfill are signs. */
async function judgeNewWithoutRows(evidence: Evidence, column: Column): Promise<Verdict> {
  const { sides, terms, base, theirs } = evidence;
  const getsNull = oldCellOf(base, theirs, column) === NO_VALUE;
  if (getsNull && column.isNotNull && (await hidesValues(sides.base, terms, base))) {
    return { problem: `the new column ${column.name} is NOT NULL, but any rows of the target would get no value` };
  }
  const unknown = 'the source has no old rows that show how it filled this new column';
  if (column.missing === null && isRewritten(evidence)) return { doubt: unknown };
  const value = getsNull ? 'NULL' : 'its initial default';
  const result = `${unknown}, so existing rows get ${value}`;
  const renamed = formerNames(evidence);
  if (renamed.length > 0) return { doubt: `${result}, and no value of the renamed ${renamed.join(', ')}` };
  const hasDefault = column.default !== null && constantDefaultOf(column) !== NO_VALUE;
  if (hasDefault === getsNull) return { doubt: `${result}; its default changed later, as it does after a backfill` };
  if (await hasLostDefault(evidence, column)) return lostDefault(column);
  return { note: `existing rows get ${value}; a backfill would not be merged` };
}

/** Returns the names that the source's renamed columns had in the merge base. */
function formerNames({ base, theirs, attributes }: Evidence): string[] {
  return base.columns.flatMap((was) => {
    const is = columnOf(theirs, was.name);
    const { name } = attributeOf(attributes.base, base, was)!;
    return is === undefined || attributeOf(attributes.theirs, theirs, is)!.name === name ? [] : name;
  });
}

/** For a rewritten table: returns true if the column's computed default can have produced the source's values. */
async function fitsDefault({ sides, theirs, tally }: Evidence, column: Column): Promise<boolean> {
  const name = quoteName(column.name);
  if (await hasRows(sides.theirs, theirs, `${name} IS NULL`, tally.inserted + 1)) return false;
  // A rewrite puts the first row at this position, and a later UPDATE of all rows moves it.
  if (PER_ROW.test(withoutStrings(column.default))) return hasRows(sides.theirs, theirs, `ctid = '(0,1)'`);
  const values = `SELECT DISTINCT ${name}::text FROM ${ownRows(theirs)} OFFSET ${tally.inserted + 1} LIMIT 1`;
  return (await sides.theirs.query(values)).rowCount === 0;
}

function isRewritten({ base, theirs }: Evidence): boolean {
  const files = new Set(theirs.parts.map(({ relfilenode }) => relfilenode));
  return !base.parts.some(({ relfilenode }) => files.has(relfilenode));
}

function withoutStrings(expression: string | null): string {
  return (expression ?? '').replaceAll(/'[^']*'/g, '');
}
