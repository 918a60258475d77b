/** Finds the rules that are to blame when the target rejects masked rows. */
import type { Client } from 'pg';
import type { RejectedWrite } from './core/rejected-write.ts';
import { nameOf } from './plan/catalog.ts';
import { type DatabasePlan, isMask } from './plan/mask-plan.ts';

/** Selects the columns that a constraint or an index uses, and whether existing rows must satisfy it. */
const USED_COLUMNS = `SELECT attrelid AS "table", attname AS name, is_valid FROM (
    SELECT tableoid, oid, convalidated FROM pg_constraint
      WHERE conname = $2 AND connamespace = to_regnamespace(quote_ident($1))
    UNION ALL SELECT tableoid, oid, true FROM pg_class
      WHERE relname = $2 AND relnamespace = to_regnamespace(quote_ident($1))
  ) AS found (catalog, object, is_valid)
    LEFT JOIN pg_depend ON classid = catalog AND objid = object AND refclassid = 'pg_class'::regclass
    LEFT JOIN pg_attribute ON attrelid = refobjid AND attnum = refobjsubid`;

/** Lists the masked columns with their rules. Returns undefined if the error has another cause. */
export async function explainRejection(
  source: Client,
  plan: DatabasePlan,
  { error, table: writtenOid }: RejectedWrite,
): Promise<string | undefined> {
  // Rules cause data exceptions, violated constraints, and errors in users' functions.
  if (!/^(?:22|23|P0)/.test(error.code ?? '')) return undefined;
  const { rows: used } = await source.query<{ table: number | null; name: string | null; is_valid: boolean }>(
    USED_COLUMNS,
    [error.schema, error.constraint],
  );
  const named = error.column ?? /^COPY .*, line \d+, column (.*?): /m.exec(error.where ?? '')?.[1];
  const candidates = plan.tables.flatMap(({ table, columns }) => {
    const isIn = (oid: number | null): boolean => table.tree.some((each) => each.oid === oid);
    const names = used.filter((each) => isIn(each.table)).map(({ name }) => name);
    const isWritten = table.oid === writtenOid;
    if (isWritten && named !== undefined) names.push(named);
    const inputs = table.columns.flatMap((column) => (names.includes(column.name) ? column.inputs : []));
    return columns
      .filter(({ rule }) => isMask(rule))
      .map((each) => ({ ...each, table, isWritten, isNamed: [...names, ...inputs].includes(each.column.name) }));
  });
  // Do not blame the masking rules for a NOT VALID constraint, which the source's own old rows may violate. A full copy
  // creates it after the rows.
  if (used.some(({ is_valid }) => !is_valid)) return undefined;
  const blamed = candidates.some(({ isNamed }) => isNamed)
    ? candidates.filter(({ isNamed }) => isNamed)
    : candidates.filter(({ isWritten }) => isWritten);
  const described = blamed.map(
    ({ table, column, rule, line }) =>
      `${nameOf(table)}.${column.name} (${rule.kind}${line === undefined ? '' : `, line ${line}`})`,
  );
  return described.length === 0 ? undefined : described.join(' or ');
}
