/**
 * Handles type changes for which the plain cast fails. Postgres does not record the source's USING clause, so the merge
 * tries these conversions instead, in order:
 *
 * - `text`: a cast through text.
 * - `null`: the column is set to NULL, and the source's rows supply all values.
 * - `empty`: for a column that identifies rows. All rows are deleted, and the source's rows are inserted.
 *
 * The last two are lossless only if the target has not written the values (`RetypedColumns.unwritten`).
 */
import type { Client, DatabaseError } from 'pg';
import { type Query, read, sql } from '../../../postgres/catalog/query.ts';
import { COLUMN, columns, RELATION, relations } from '../../../postgres/catalog/relations.ts';
import { quoteName } from '../../../postgres/sql-text.ts';
import { NO_VALUE } from '../../core/added-column-values.ts';
import type { MergeRole } from '../../core/user-privileges.ts';
import type { TablePair } from '../../diff/table-pairs.ts';
import { parseTypeChange, type TypeChange } from '../../schema/type-changes.ts';
import { NO_CAST, type RetypedColumns } from './retyped-columns.ts';

type Conversion = 'text' | 'null' | 'empty';

/** Runs a statement. If it fails, rolls it back and returns the error. */
type Attempt = (statement: string) => Promise<DatabaseError | undefined>;

interface Target {
  readonly client: Client;
  /**
   * The merge's temporary role, which has the privileges of all user roles. The session acts as this role, with user
   * functions disallowed.
   */
  readonly role: MergeRole | undefined;
  readonly attempt: Attempt;
  readonly retyped: RetypedColumns;
}

interface ColumnState {
  readonly isNotNull: boolean;
  readonly isPartitioned: boolean;
  /**
   * True if other tables inherit from this one. The fallback conversions that discard values are then not used, because
   * they would affect those tables' rows too.
   */
  readonly hasChildren: boolean;
  readonly isReferenced: boolean;
}

const STATE: Query<ColumnState> = relations(
  {
    isNotNull: columns(COLUMN.name, { where: `${COLUMN.name} = (parse_ident($2))[1] AND ${COLUMN.isNotNull}` }).exists,
    isPartitioned: RELATION.isPartitioned,
    hasChildren: sql<boolean>(`c.relkind = 'r' AND ${RELATION.children} <> '{}'`),
    isReferenced: sql<boolean>(`EXISTS (SELECT FROM pg_constraint WHERE confrelid = ANY (${RELATION.tree}::oid[]))`),
  },
  { where: 'c.oid = to_regclass($1)' },
);

export class Conversions {
  /**
   * The SET NOT NULL statements to run after the rows are merged, for columns that a fallback type conversion
   * temporarily set to NULL.
   */
  readonly restoring: string[] = [];
  /**
   * The fallback conversion that was used for each column whose plain cast to its new type failed, by `columnKey()`.
   */
  readonly #used = new Map<string, Conversion>();
  readonly #replaced = new Map<string, readonly string[]>();

  /** Retries a failed ALTER COLUMN TYPE with other ways to convert the values. Returns true if one succeeded. */
  async retry(
    { statement, error }: { readonly statement: string; readonly error: DatabaseError },
    target: Target,
  ): Promise<boolean> {
    const change = NO_CAST.test(error.code ?? '') ? parseTypeChange(statement) : undefined;
    if (change === undefined) return false;
    const key = `${change.table}.${change.column}`;
    await target.role?.actAsMergeRole();
    const state = (await read(target.client, STATE, [change.table, change.column]))[0]!;
    await target.role?.actAsMergeRoleWithoutFunctions();
    const unwritten = state.hasChildren ? undefined : target.retyped.unwritten.get(key);
    const conversions: Conversion[] = ['text'];
    if (unwritten === 'column') conversions.push('null');
    if (unwritten === 'table' && !state.isReferenced) conversions.push('empty');
    for (const conversion of conversions) {
      const statements = statementsFor(conversion, change, state);
      if ((await target.attempt(statements.join('; '))) !== undefined) continue;
      this.#used.set(key, conversion);
      this.#replaced.set(statement, statements);
      if (conversion === 'null' && state.isNotNull)
        this.restoring.push(`ALTER TABLE ${change.table} ALTER COLUMN ${change.column} SET NOT NULL`);
      return true;
    }
    return false;
  }

  /**
   * Returns the planned schema statements as they actually ran. A column type change whose cast failed is replaced with
   * the fallback statements that succeeded.
   */
  executed(planned: readonly string[]): string[] {
    return planned.flatMap((statement) => this.#replaced.get(statement) ?? statement);
  }

  /**
   * Adjusts the table comparison `pair` so that the merge base's rows still equal the target's after a column's type
   * change. If the cast to the new type failed, the merge converted the target's values in another way. The adjusted
   * comparison converts the base's values in that way too. This relies on the source having rewritten every row.
   */
  applyTo(pair: TablePair): TablePair {
    const { schema, name: table, columns } = pair.afterTable;
    let { before } = pair;
    for (const { name, type } of columns) {
      const conversion = this.#used.get(quoteName(schema, table, name));
      // Skip the cast through text if the new type is schema-qualified. Such a type is user-defined, and the merge base
      // may lack it.
      if (conversion === undefined || (conversion === 'text' && type.includes('.'))) continue;
      const cell = conversion === 'text' ? `${quoteName(name)}::text::${type}` : NO_VALUE;
      const read = new Map([...(before.read ?? []), [quoteName(name), cell]]);
      before = { ...before, read, parts: conversion === 'empty' ? [] : before.parts };
    }
    return before === pair.before ? pair : { ...pair, before };
  }
}

function statementsFor(conversion: Conversion, change: TypeChange, state: ColumnState): string[] {
  const { table, column, withoutUsing, castType } = change;
  if (conversion === 'text') return [`${withoutUsing} USING ${column}::text::${castType}`];
  const withoutValues = `${withoutUsing} USING NULL`;
  if (conversion === 'empty') return [`DELETE FROM ${state.isPartitioned ? '' : 'ONLY '}${table}`, withoutValues];
  return [...(state.isNotNull ? [`ALTER TABLE ${table} ALTER COLUMN ${column} DROP NOT NULL`] : []), withoutValues];
}
