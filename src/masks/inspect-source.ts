/** Describes the tables of a source with their rules, and shows what the rules make of some rows. */
import type { Client } from 'pg';
import type {
  InspectedColumn,
  InspectedSource,
  InspectedTable,
  MaskInspection,
  ReviewedTable,
} from '../api/masker/masker.ts';
import { NO_SUCH_OBJECT } from '../api/v2/masks/problems.ts';
import { type MaskRule, PLAUSIBLE_KINDS } from '../api/masks/rules.ts';
import type { MaskProblem } from '../api/v2/masks/masks.ts';
import { startOf } from '../api/merge/long-values.ts';
import type { Cells } from '../api/row-comparison.ts';
import { StrataError } from '../base/errors.ts';
import type { UserPrivileges } from '../merge/core/user-privileges.ts';
import { ownRows } from '../postgres/sql-text.ts';
import { Sessions } from './core/sessions.ts';
import type { Cluster } from './mask-cluster.ts';
import type { Column, Relation, Table } from './plan/catalog.ts';
import { readPlan, rulesFor } from './plan/check-rules.ts';
import { type ColumnPlan, type DatabasePlan, originalOf, ruleMisfit } from './plan/mask-plan.ts';
import { reviewedTables } from './plan/reviewed-columns.ts';
import { cellsOf, maskedRows } from './rows/masked-rows.ts';

const SAMPLE_CHARACTERS_MAX = 1000;
/**
 * The number of blocks at the end of a table that are searched for its last rows. A bulk load leaves up to 64 empty
 * blocks there.
 */
const LAST_BLOCK_COUNT = 128;
/** One rule of each kind. */
const EXAMPLES: readonly MaskRule[] = [
  ...(['keep', 'null', 'hash', 'scramble', ...PLAUSIBLE_KINDS] as const).map((kind) => ({ kind })),
  { kind: 'constant', value: '' },
  { kind: 'password', value: '' },
  { kind: 'shift', days: 1 },
  { kind: 'json', paths: [], others: 'remove' },
  { kind: 'yaml', paths: [], others: 'remove' },
  { kind: 'sql', expression: '' },
];

export async function inspectSource(
  { open, oids }: Cluster,
  rights: UserPrivileges,
  { rules, secret, sampleRowCount, withOriginals = false, atMs }: MaskInspection,
): Promise<InspectedSource & { readonly plans: readonly DatabasePlan[] }> {
  await using sessions = new Sessions(rights);
  const problems: MaskProblem[] = rules.databases
    .filter(({ name }) => !oids.has(name))
    .map(({ name }) => ({
      kind: 'unknown',
      database: name,
      message: `database ${name} ${NO_SUCH_OBJECT}s`,
    }));
  const tables: InspectedTable[] = [];
  const plans: DatabasePlan[] = [];
  const reviewed: ReviewedTable[][] = [];
  for (const [database, databaseOid] of oids) {
    let source = await sessions.source(open, database);
    const plan = await readPlan(source, rulesFor(rules, database), atMs);
    plans.push(plan);
    problems.push(...plan.problems);
    reviewed.push(reviewedTables(plan, databaseOid));
    const byOid = new Map(plan.tables.map(({ table }) => [table.oid, table]));
    for (const { table, isEmpty, columns } of plan.tables) {
      const { schema, name } = table;
      const sampled = withOriginals
        ? table.columns.filter(({ isGenerated }) => !isGenerated).map((each) => originalOf(each))
        : columns;
      let rows: Cells[] = [];
      try {
        rows = await sampleOf(source, table, sampled, sampleRowCount, secret);
      } catch (error) {
        if (!(error instanceof StrataError) || error.code !== 'conflict') throw error;
        problems.push({ kind: 'invalid', database, schema, table: name, message: error.message });
        await sessions.close(source);
        source = await sessions.source(open, database);
      }
      const described = table.columns.map((column): InspectedColumn => {
        const at = sampled.findIndex((each) => each.column === column);
        return {
          ...describe(column, byOid),
          rule: columns.find((each) => each.column === column)?.rule,
          sample: at < 0 ? [] : rows.map((row) => row[at]!),
        };
      });
      tables.push({ database, schema, name, isEmpty, columns: described });
    }
    await sessions.close(source);
  }
  return { problems, tables, reviewedTables: reviewed.flat(), plans };
}

/**
 * Samples a table's rows, half of them from its end, because the first rows have only the default in a column that was
 * added later.
 */
async function sampleOf(source: Client, table: Table, columns: readonly ColumnPlan[], limit: number, secret: string) {
  const read = async (parts: readonly Relation[], count: number, isFromEnd: boolean): Promise<Cells[]> => {
    const rows: Cells[] = [];
    for (const relation of columns.length === 0 ? [] : parts) {
      const left = count - rows.length;
      if (left <= 0) break;
      const set = isFromEnd ? { relation, conditions: [isAmongLast(relation, left)] } : { relation, limit: left };
      for await (const batch of maskedRows(source, table, columns, { ...set, isSample: true }, secret)) {
        for (const row of cellsOf(batch)) rows.push(row.map((cell) => cell && startOf(cell, SAMPLE_CHARACTERS_MAX)));
      }
    }
    return rows;
  };
  const first = await read(table.parts, limit, false);
  if (first.length < limit) return first;
  const last = await read(table.parts.toReversed(), Math.floor(limit / 2), true);
  return [...first.slice(0, limit - last.length), ...last];
}

function isAmongLast(relation: Relation, count: number): string {
  const blocks = `pg_relation_size(${relation.oid}::oid) / current_setting('block_size')::int`;
  const start = `(SELECT format('(%s,0)', greatest(${blocks} - ${LAST_BLOCK_COUNT}, 0))::tid)`;
  const last = `SELECT ctid FROM ${ownRows(relation)} WHERE ctid >= ${start} ORDER BY 1 DESC LIMIT ${count}`;
  return `ctid = ANY (ARRAY(${last}))`;
}

function describe(column: Column, tables: ReadonlyMap<number, Table>): Omit<InspectedColumn, 'rule' | 'sample'> {
  const { name, type, baseType, isArray, isEnum, lengthMax, isNotNull, isUnique, isGenerated } = column;
  const fits = (rule: MaskRule): boolean =>
    ruleMisfit(rule, column, column) === undefined && !(isUnique && rule.kind === 'constant');
  return {
    ...{ name, type, baseType, isArray, isEnum, lengthMax, isNotNull, isUnique, isGenerated },
    references: column.references.flatMap((each) => {
      const table = tables.get(each.table);
      return table === undefined ? [] : [{ schema: table.schema, table: table.name, column: each.column }];
    }),
    usableKinds: EXAMPLES.filter(fits).map(({ kind }) => kind),
  };
}
