/**
 * Matches masking rules to the columns of a database. A column is copied only if a rule covers it, so no column is
 * copied unmasked by default.
 */
import { isDeepStrictEqual } from 'node:util';
import { NO_RULE, NO_SUCH_OBJECT } from '../../api/v2/masks/problems.ts';
import {
  alternativesOf,
  type DatabaseRules,
  finalRulesOf,
  isDocumentRule,
  type MaskRule,
  type TableRules,
} from '../../api/masks/rules.ts';
import type { MaskProblem } from '../../api/v2/masks/masks.ts';
import type { SeedColumn, SeedTable } from '../../api/masks/seeds.ts';
import { literal, quoteName } from '../../postgres/sql-text.ts';
import { isComputed, misfitOf, valueMask, type ValueShape } from '../values/value-mask.ts';
import { selectOfCases } from './cases.ts';
import { type Column, keyOf, nameOf, type Table } from './catalog.ts';

export interface ColumnPlan {
  readonly column: Column;
  /** The rule in effect. A foreign key column may have inherited it from the column that it references. */
  readonly rule: MaskRule;
  readonly line: number | undefined;
  readonly shape: ValueShape;
  /** The SQL that reads the column in the source. Only `maskedRows` can turn its result into the masked value. */
  readonly select: string;
  /** Present if the column has the mask of a key that it references. */
  readonly key?: { readonly table: Table; readonly column: Column };
  /** Present if the column keeps values of the reference. */
  readonly seeds?: TableSeeds;
}

/** What a table needs to keep its seed values. Each column that can keep one has it. */
export interface TableSeeds {
  readonly salt: string;
  /** The reference's rows, with only the columns that the source has too. */
  readonly seed: SeedTable;
  /** For each column of `seed`, the source's column and, unless it is generated, its plan. */
  readonly columns: readonly { readonly column: Column; readonly plan: ColumnPlan | undefined }[];
  readonly byRow: readonly ColumnPlan[];
  /** True if the rows are people. `switchesOnly` then has the columns of `byRow` whose other cells may be passwords. */
  readonly isOfPeople: boolean;
  readonly switchesOnly: readonly ColumnPlan[];
  readonly byValue: ReadonlyMap<ColumnPlan, SeedValues>;
  /** If two plans have the same signature, they keep the same cells. */
  readonly signature: string;
}

export interface SeedValues extends Pick<SeedColumn, 'isFolded'> {
  readonly digests: ReadonlySet<string>;
}

export interface TablePlan {
  readonly table: Table;
  readonly isEmpty: boolean;
  /** The columns that are written. Generated columns and columns with a problem are missing. */
  readonly columns: readonly ColumnPlan[];
  /** True if a masked row may belong in another partition than its original. */
  readonly isRerouted: boolean;
}

export interface DatabasePlan {
  readonly rules: DatabaseRules;
  readonly tables: readonly TablePlan[];
  readonly problems: readonly MaskProblem[];
}

interface Placed {
  readonly table: Table;
  readonly column: Column;
  readonly rule: MaskRule | undefined;
  readonly line: number | undefined;
  readonly isEmpty: boolean;
}

const SHIFT_DAYS_MAX = 36_500;

export function planDatabase(tables: readonly Table[], rules: DatabaseRules): DatabasePlan {
  const problems = unknownRules(tables, rules);
  const tableRules = new Map(rules.tables.map((each) => [keyOf(each), each]));
  const placed = new Map(tables.map((table) => [table.oid, place(table, tableRules.get(keyOf(table)))]));
  const targetsOf = ({ column }: Placed): Placed[] =>
    column.references.flatMap(({ table, column: name }) => placed.get(table)?.get(name) ?? []);
  const origins = originsOf(
    [...placed.values()].flatMap((columns) => [...columns.values()]).filter(({ isEmpty }) => !isEmpty),
    targetsOf,
  );
  // Columns that share a mask through foreign keys must use the same maximum length, so that their masked values match.
  const lengths = new Map<Placed, number>();
  for (const [{ column }, origin] of origins) {
    lengths.set(origin, Math.min(lengths.get(origin) ?? Infinity, column.lengthMax ?? Infinity));
  }
  const planColumn = (each: Placed): ColumnPlan[] => {
    const report = (kind: MaskProblem['kind'], problem: string): [] => {
      problems.push(problemOf(kind, rules.name, each.table, each.column.name, problem, each.line));
      return [];
    };
    const origin = origins.get(each)!;
    const { rule, line } = each.rule?.kind === 'cases' ? each : origin;
    const { column } = each;
    if (column.isGenerated) {
      const isMasked = (name: string): boolean => isMask(origins.get(placed.get(each.table.oid)!.get(name)!)?.rule);
      if (!isMask(rule) || column.inputs.some(isMasked)) return [];
      return report('invalid', 'is generated from columns that are kept, so it cannot be masked: mask those columns');
    }
    if (rule === undefined) return report('missing', NO_RULE);
    const conflict = referenceConflict(rule, origins, targetsOf(each));
    if (conflict !== undefined) return report('invalid', conflict);
    const lengthMax = lengths.get(origin)!;
    const shape: ValueShape = {
      baseType: column.baseType,
      isArray: column.isArray,
      lengthMax: lengthMax === Infinity ? null : lengthMax,
      isUnique: origin.column.isUnique,
      isCaseInsensitive: origin.column.isCaseInsensitive,
    };
    for (const part of finalRulesOf(rule)) {
      const misfit = ruleMisfit(part, column, shape);
      if (misfit !== undefined) return report('invalid', `cannot have the rule ${part.kind}, because ${misfit}`);
    }
    const select = selectOf(rule, column, origin.column);
    return [{ column, rule, line, shape, select, ...(origin !== each && { key: origin }) }];
  };
  const plans = tables.map((table): TablePlan => {
    const isEmpty = tableRules.get(keyOf(table))?.isEmpty === true;
    const columns = isEmpty ? [] : [...placed.get(table.oid)!.values()].flatMap(planColumn);
    // Hash partitioning on an enum column also moves rows, because an enum value's hash depends on its OID, which
    // differs in the copy.
    const isRerouted = columns.some(
      ({ column, rule }) => column.isPartitionKey && (isMask(rule) || (table.isHashed && column.isEnum)),
    );
    return { table, isEmpty, columns, isRerouted };
  });
  return { rules, tables: plans, problems };
}

/** Plans to read the original values of a column, optionally cut to `lengthMax` characters. */
export function originalOf(column: Column, lengthMax?: number): ColumnPlan {
  const name = quoteName(column.name);
  const select = lengthMax === undefined ? name : `pg_catalog.left(${name}::pg_catalog.text, ${lengthMax})`;
  return { column, rule: { kind: 'keep' }, line: undefined, shape: column, select };
}

export function isMask(rule: MaskRule | undefined): rule is MaskRule {
  return rule !== undefined && rule.kind !== 'keep';
}

/** Masks one value. Returns undefined for an SQL expression or a conditional rule, which need a whole row. */
export function maskedValue({ rule, shape }: ColumnPlan, value: string, secret: string): string | null | undefined {
  if (isComputed(rule)) return valueMask(rule, shape, secret)(value);
  if (rule.kind === 'constant') return rule.value;
  return { keep: value, null: null, sql: undefined, cases: undefined }[rule.kind];
}

/** Returns why a rule does not fit a column, with a hint. */
export function ruleMisfit(rule: MaskRule, column: Column, shape: ValueShape): string | undefined {
  if (rule.kind === 'null' && column.isNotNull) return 'it is NOT NULL: use a constant';
  if (rule.kind === 'null' && rule.keepsSeeds && column.references.length > 0) {
    return "a seed's foreign key could reference a masked or missing row: remove unless_seed";
  }
  if (rule.kind === 'constant' && !shape.isArray && Array.from(rule.value).length > (shape.lengthMax ?? Infinity)) {
    return `only ${shape.lengthMax} characters fit: use a shorter constant`;
  }
  for (const each of isDocumentRule(rule) ? rule.paths.map((path) => path.rule) : [rule]) {
    if (each.kind !== 'shift' || (Number.isInteger(each.days) && each.days >= 1 && each.days <= SHIFT_DAYS_MAX))
      continue;
    return `${each.days} is not a number of days between 1 and ${SHIFT_DAYS_MAX}`;
  }
  const misfit = isComputed(rule) ? misfitOf(rule.kind, shape) : undefined;
  return misfit && `${misfit}: choose another rule`;
}

export function problemOf(
  kind: MaskProblem['kind'],
  database: string,
  table: Pick<Table, 'schema' | 'name'>,
  column: string | undefined,
  problem: string,
  line?: number,
): MaskProblem {
  const name = column === undefined ? `table ${nameOf(table)}` : `column ${nameOf(table)}.${column}`;
  const message = `${line === undefined ? '' : `line ${line}: `}${name} of database ${database} ${problem}`;
  return { kind, database, schema: table.schema, table: table.name, ...(column !== undefined && { column }), message };
}

function place(table: Table, rules: TableRules | undefined): Map<string, Placed> {
  const byName = new Map(rules?.columns.map((each) => [each.name, each]));
  const isEmpty = rules?.isEmpty === true;
  return new Map(
    table.columns.map((column) => {
      const found = byName.get(column.name);
      return [column.name, { table, column, rule: found?.rule, line: found?.line, isEmpty }];
    }),
  );
}

/** Returns, for each column, the column whose rule it uses. That is the column itself, or a key that it references. */
function originsOf(all: readonly Placed[], targetsOf: (placed: Placed) => Placed[]): Map<Placed, Placed> {
  const find = (placed: Placed, path: readonly Placed[]): Placed => {
    const targets = targetsOf(placed).filter((target) => !target.isEmpty && !path.includes(target));
    const masked = targets.map((target) => find(target, [...path, target])).find(({ rule }) => isMask(rule));
    const { rule } = placed;
    const takes =
      masked !== undefined && (!isMask(rule) || rule.kind === 'cases' || isDeepStrictEqual(rule, masked.rule));
    return takes ? masked : placed;
  };
  return new Map(all.map((placed) => [placed, find(placed, [placed])]));
}

/** Returns why a column's masked values would not match those of the columns that it references. */
function referenceConflict(
  rule: MaskRule,
  origins: ReadonlyMap<Placed, Placed>,
  targets: readonly Placed[],
): string | undefined {
  const own = alternativesOf(rule).filter(({ kind }) => kind !== 'null');
  if (own.length === 0) return undefined;
  for (const target of targets) {
    const name = `${nameOf(target.table)}.${target.column.name}`;
    if (target.isEmpty) return `references ${name}, whose table is left empty: use null, or leave this table empty too`;
    // The conditions apply to the referenced row, which is not at hand when this row is masked.
    if (target.rule?.kind === 'cases') {
      return `references ${name}, which has a conditional rule: use null, or give both one rule without conditions`;
    }
    const theirs = origins.get(target)!.rule ?? (target.column.isGenerated ? { kind: 'keep' } : undefined);
    if (theirs === undefined || own.every((each) => isDeepStrictEqual(each, theirs))) continue;
    const hint = rule.kind === 'cases' ? 'give each case that rule, or null' : 'give both the same rule';
    return `references ${name}, which has another rule: ${hint}`;
  }
  return undefined;
}

function selectOf(rule: MaskRule, column: Column, origin: Column): string {
  if (rule.kind === 'cases') return selectOfCases(rule, (each) => selectOf(each, column, origin));
  const name = quoteName(column.name);
  const ifNotNull = (sql: string): string => `CASE WHEN pg_catalog.num_nulls(${name}) = 0 THEN ${sql} END`;
  if (rule.kind === 'null') return 'NULL::pg_catalog.text';
  if (rule.kind === 'constant') return ifNotNull(`${literal(rule.value)}::pg_catalog.text`);
  if (rule.kind !== 'sql') return name;
  const value = `CAST((${rule.expression}\n) AS ${origin.type})`;
  if (origin === column) return value;
  return ifNotNull(`(SELECT ${value} FROM (SELECT ${name}::${origin.type} AS ${quoteName(origin.name)}) AS key)`);
}

function unknownRules(tables: readonly Table[], { name: database, tables: rules }: DatabaseRules): MaskProblem[] {
  const roots = new Map(tables.flatMap((table) => table.tree.map((each) => [keyOf(each), table] as const)));
  return rules.flatMap((each) => {
    const table = roots.get(keyOf(each));
    if (table === undefined) {
      return problemOf('unknown', database, each, undefined, `${NO_SUCH_OBJECT}s`, each.line);
    }
    if (keyOf(table) !== keyOf(each)) {
      const problem = `is a partition, and takes the rules of ${nameOf(table)}: remove its own rules`;
      return problemOf('invalid', database, each, undefined, problem, each.line);
    }
    return each.columns
      .filter(({ name }) => !table.columns.some((column) => column.name === name))
      .map(({ name, line }) => problemOf('unknown', database, each, name, NO_SUCH_OBJECT, line));
  });
}
