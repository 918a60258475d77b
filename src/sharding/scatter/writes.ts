/**
 * Plans an INSERT, UPDATE or DELETE of a sharded table as one step on the shards, in which each writes its own rows.
 * What it reads of other keys is fetched by earlier steps, so it sees none of the statement's changes.
 */
import type { DeleteStmt, InsertStmt, Node, RangeVar, ReturningClause, SelectStmt, UpdateStmt } from 'libpg-query';
import { bucketExpression } from '../buckets.ts';
import { expression, query, selectOf, statementSql } from '../deparse.ts';
import { WIDEST_TYPES } from '../keys.ts';
import { names, nodesOf } from '../parse.ts';
import { isStar } from '../plan/conditions.ts';
import { UNKNOWN_COLUMNS } from '../plan/scope.ts';
import { resTarget, valuesOf } from '../plan/statements.ts';
import { Rejection } from '../rejection.ts';
import type { Relation } from '../schema/catalog.ts';
import { qualifiedName } from '../schema/declaration.ts';
import { Analysis, type Anchor } from './analysis.ts';
import { ctesOf, type Gathering, isUntyped, type Site } from './gather.ts';
import { IS_OWNED, ownRows } from './guards.ts';
import { combinesRows, staysWithinKey } from './split.ts';
import { columnRef, inputItem, mark, notScatterable, ROW_SETTING, type Step, templateOf } from './steps.ts';

type Change = UpdateStmt & DeleteStmt;

/** Returns the step that writes. `isInput` is true if a later step reads what it returns. */
export function planWrite(statement: Node, gathering: Gathering, isInput = false): Step {
  const { schema } = gathering;
  const analysis = new Analysis(schema, statement);
  const table = analysis.written[0]!;
  const tableClass = schema.classOf(table);
  if (tableClass.kind !== 'sharded') {
    if (isInput) throw notScatterable(`a WITH query that writes unsharded table ${qualifiedName(table)}`);
    return { sql: templateOf(withInputs(statement, gathering, 'home')) };
  }
  const triggered = schema.changedWith(table).find((each) => schema.forRole(each).hasStatementTriggers);
  if (triggered !== undefined && !isOneRow(statement, analysis)) {
    throw notScatterable(
      `a statement trigger or transition table of ${qualifiedName(triggered)}, which each shard would have for itself`,
    );
  }
  const [step, clauses] =
    'InsertStmt' in statement
      ? planInsert(statement.InsertStmt, analysis, tableClass.key, gathering)
      : planChange(statement, analysis, gathering);
  if (!isInput) return step;
  const { withClause, relation, fromClause, usingClause, returningClause } = clauses;
  const columns = selectOf({
    ...(withClause && { withClause }),
    ...(returningClause && { targetList: returningClause.exprs! }),
    fromClause: [{ RangeVar: relation! }, ...(fromClause ?? usingClause ?? [])],
  });
  return { ...step, columns: templateOf({ SelectStmt: columns }) };
}

/** Returns true for an INSERT of one row that reads no sharded or unsharded rows. */
export function isOneRow(statement: Node, analysis: Analysis): boolean {
  if (!('InsertStmt' in statement) || statement.InsertStmt.withClause !== undefined) return false;
  const implied = analysis.keys.find(({ kind }) => kind === 'target')?.slot.implied();
  const hasOneKey = implied !== undefined && analysis.keys.every(({ slot }) => implied.has(slot));
  return hasOneKey && valuesOf(statement.InsertStmt)?.length === 1 && analysis.home === undefined;
}

function planChange(original: Node, first: Analysis, gathering: Gathering): [Step, Change] {
  const isLocal = first.isPortable && needsOnlyTarget(first);
  const statement = isLocal ? original : withInputs(original, gathering, 'shards');
  const analysis = isLocal ? first : checked(statement, gathering);
  const [[kind, change]] = Object.entries(statement) as [[string, Change]];
  const [target] = analysis.scopes.get(change)!.from.tables;
  const anchor = analysis.anchorsOf(change).find(({ column }) => target!.columns.includes(column))!;
  // Postgres applies SELECT policies to a write only if the write reads a column. The router's added condition on the
  // shard key reads one, so it could make further policies apply.
  const table = analysis.written[0]!;
  const readsTarget = target!.columns.some((column) => analysis.usedColumns.has(column));
  const policies = gathering.schema.forRole(table).policies ?? [];
  if (!readsTarget && policies.some(({ command }) => command !== '*')) {
    throw notScatterable(
      `a write that reads no column of ${qualifiedName(table)}, which has policies for single commands`,
    );
  }
  const { whereClause } = ownRows(change.whereClause ? { whereClause: change.whereClause } : {}, anchor);
  const sql = templateOf({ [kind]: { ...change, whereClause } } as Node);
  return [{ sql, ...gathering.onShards(anchor, analysis) }, change];
}

function planInsert(insert: InsertStmt, analysis: Analysis, key: string, gathering: Gathering): [Step, Change] {
  if (insert.override === 'OVERRIDING_USER_VALUE') throw notScatterable('OVERRIDING USER VALUE');
  if (valuesOf(insert) !== undefined) return planValues(insert, analysis, key, gathering);
  const { SelectStmt: source } = insert.selectStmt as { SelectStmt: SelectStmt };
  const isLocal = (anchor: Anchor): boolean =>
    !combinesRows(source) && !analysis.hasHiddenAggregate && staysWithinKey(source, anchor, analysis);
  const anchor = analysis.anchorsOf(source).find(isLocal);
  if (anchor === undefined) return planQuery(insert, analysis, key, gathering);
  const sql = templateOf({ InsertStmt: { ...insert, selectStmt: { SelectStmt: ownRows(source, anchor) } } });
  return [{ sql, ...gathering.onShards(anchor, analysis) }, insert];
}

/** The home shard computes the key of each row, and the router puts that value in the place of its expression. */
function planValues(original: InsertStmt, first: Analysis, key: string, gathering: Gathering): [Step, Change] {
  const { schema } = gathering;
  const table = first.written[0]!;
  const isAlone = isOneRow({ InsertStmt: original }, first);
  const insert = isAlone
    ? original
    : (withInputs({ InsertStmt: original }, gathering, 'shards') as { InsertStmt: InsertStmt }).InsertStmt;
  const rows = valuesOf(insert)!;
  const { cols, keyAt } = columnsWithKey(insert, table, key, rows[0]!.length);
  const isDefault = (row: readonly Node[]): boolean => keyAt >= row.length || 'SetToDefault' in row[keyAt]!;
  const hasDefault = rows.some(isDefault);
  const fallback = hasDefault ? keyDefault(table, key, gathering) : undefined;
  const cast = expression(`CAST($1 AS ${WIDEST_TYPES[schema.keyType]})`, expression('NULL'));
  const typed = (row: readonly Node[]): Node => ({
    TypeCast: { ...(cast as { TypeCast: object }).TypeCast, arg: isDefault(row) ? fallback! : row[keyAt]! },
  });
  const values = (lists: readonly Node[][]): SelectStmt =>
    selectOf({ valuesLists: lists.map((items) => ({ List: { items } })) });
  const keys = {
    SelectStmt: {
      ...values(rows.map((row) => [typed(row)])),
      ...(insert.withClause && { withClause: insert.withClause }),
    },
  };
  const { confirmed, sharded } = new Analysis(schema, keys);
  if (sharded !== undefined) throw notScatterable(`${sharded.what} in the key of an inserted row`, sharded.location);
  const draws = nodesOf(keys).some((node) => 'FuncCall' in node && names(node.FuncCall.funcname).at(-1) === 'nextval');

  const isNumbered = rows.length > 1 && insert.returningClause !== undefined;
  const keyed = rows.map((row) => row.toSpliced(keyAt, 1, columnRef(mark('key'))));
  const withRows = (lists: readonly Node[][], isFinal: boolean): Node => ({
    InsertStmt: {
      ...insert,
      cols,
      selectStmt: { SelectStmt: values(lists) },
      ...(hasDefault && { override: 'OVERRIDING_SYSTEM_VALUE' }),
      ...(isNumbered && isFinal && { returningClause: numbered(insert.returningClause) }),
    },
  });
  if (!isAlone) checked(withRows(keyed, false), gathering);
  // Convert the whole statement to text once, with a mark around each row.
  const separator = [columnRef(mark('rows'))];
  const [head, ...texts] = statementSql(withRows([separator, ...keyed.flatMap((row) => [row, separator])], true)).split(
    new RegExp(`(?:, )?\\(${mark('rows')}\\)(?:, )?`),
  );
  const sql = templateOf(`${head}${mark('rows')}${texts.pop()}`);
  const changesHome = draws || confirmed !== undefined;
  return [{ sql, isNumbered, values: { keys: templateOf(keys), changesHome, rows: texts.map(templateOf) } }, insert];
}

/** The home shard computes the rows. Every shard gets all of them, and inserts its own. */
function planQuery(original: InsertStmt, first: Analysis, key: string, gathering: Gathering): [Step, Change] {
  const { schema } = gathering;
  const table = first.written[0]!;
  const { withClause, selectStmt, ...clauses } = original;
  const { SelectStmt: source } = selectStmt as { SelectStmt: SelectStmt };
  const cteNames = ctesOf(withClause).map(({ ctename }) => ctename);
  if (nodesOf(clauses).some((node) => 'RangeVar' in node && cteNames.includes(node.RangeVar.relname)))
    throw notScatterable('a WITH query in ON CONFLICT or RETURNING');
  const from = (aliases: readonly string[]): Node[] => [
    {
      RangeSubselect: {
        subquery: selectStmt!,
        alias: {
          aliasname: 's',
          ...(aliases.length > 0 && { colnames: aliases.map((sval) => ({ String: { sval } })) }),
        },
      },
    },
  ];
  const whole = { ...query('SELECT *'), fromClause: from([]), ...(withClause && { withClause }) };
  const known = new Analysis(schema, { SelectStmt: whole }).columns;
  if (clauses.cols === undefined && known.includes(UNKNOWN_COLUMNS))
    throw notScatterable('this INSERT without a list of columns');
  const count = clauses.cols?.length ?? known.length;
  const { cols, keyAt } = columnsWithKey(original, table, key, count);
  const aliases = cols.map((_, index) => `c${index}`);
  const computed = aliases.map((alias, index) =>
    index < count ? columnRef('s', alias) : keyDefault(table, key, gathering),
  );
  const targetList = [...computed, expression('pg_catalog.row_number() OVER ()')].map((val) => ({
    ResTarget: { val },
  }));
  const step = gathering.add(
    gathering.select({ ...whole, targetList, fromClause: from(aliases.slice(0, count)) }, 'home'),
  );

  // In an INSERT, an untyped literal takes the type of its target column, but the earlier step has returned it as text.
  const given = source.targetList?.map((target) => resTarget(target).val!) ?? [];
  const isLiteral = (index: number): boolean => index < given.length && !given.some(isStar) && isUntyped(given[index]!);
  const isNumbered = clauses.returningClause !== undefined;
  const number = `pg_catalog.set_config('${ROW_SETTING}', CAST(input.c${cols.length} AS pg_catalog.text), true)`;
  const rows = selectOf({
    targetList: aliases.map((alias, index) => ({
      ResTarget: { val: isLiteral(index) ? given[index]! : columnRef('input', alias) },
    })),
    fromClause: [inputItem(step, 'input', cols.length + 1)],
  });
  const { InsertStmt: rest } = withInputs({ InsertStmt: clauses }, gathering, 'shards') as { InsertStmt: InsertStmt };
  const insert: InsertStmt = { ...rest, cols, ...(keyAt === count && { override: 'OVERRIDING_SYSTEM_VALUE' }) };
  checked({ InsertStmt: { ...insert, selectStmt: { SelectStmt: rows } } }, gathering);
  const whereClause = isNumbered ? expression(`CASE WHEN $1 THEN ${number} IS NOT NULL END`, IS_OWNED) : IS_OWNED;
  const sql = templateOf({
    InsertStmt: {
      ...insert,
      selectStmt: { SelectStmt: { ...rows, whereClause } },
      ...(isNumbered && { returningClause: numbered(insert.returningClause) }),
    },
  });
  const bucket = bucketExpression(schema.keyType, `input.c${keyAt}::${WIDEST_TYPES[schema.keyType]}`);
  return [{ sql, bucket, isNumbered }, insert];
}

/** Returns the columns that an INSERT of `count` values fills. The key is added at the end if it is not among them. */
function columnsWithKey({ cols }: InsertStmt, table: Relation, key: string, count: number) {
  const given: Node[] = cols ?? table.columns.slice(0, count).map(({ name }) => ({ ResTarget: { name } }));
  const index = given.findIndex((node) => resTarget(node).name === key);
  return index < 0
    ? { cols: [...given, { ResTarget: { name: key } }], keyAt: given.length }
    : { cols: given, keyAt: index };
}

function keyDefault(table: Relation, key: string, { schema }: Gathering): Node {
  const sql = schema.forRole(table).keyDefault;
  if (sql !== undefined) return expression(sql);
  throw new Rejection(
    'ST-S003',
    `the INSERT into ${qualifiedName(table)} has no value for ${key}, which has no default`,
  );
}

function numbered(clause: ReturningClause | undefined): ReturningClause {
  const number = { ResTarget: { val: expression(`pg_catalog.current_setting('${ROW_SETTING}')`) } };
  return { ...clause, exprs: [...clause!.exprs!, number] };
}

/** Rewrites a write so that it reads the results of earlier steps instead of tables other than its target. */
function withInputs(statement: Node, gathering: Gathering, site: Site): Node {
  const [[kind, { usingClause, selectStmt, ...clauses }]] = Object.entries(statement) as [
    [string, Change & InsertStmt],
  ];
  // The rows of VALUES stay in their place, where they can have DEFAULT and take the types of their columns.
  const source = selectStmt && (selectStmt as { SelectStmt: SelectStmt }).SelectStmt;
  const hasValues = source !== undefined && valuesOf({ selectStmt: selectStmt! }) !== undefined;
  const literals = source?.targetList?.some(isUntyped) === true;
  const level = {
    ...clauses,
    fromClause: clauses.fromClause ?? usingClause,
    source: hasValues ? source.valuesLists : literals ? undefined : selectStmt,
  };
  const { source: rows, fromClause, ...rest } = gathering.write(level, clauses.relation as RangeVar, site);
  if (literals && clauses.withClause !== undefined)
    throw notScatterable('WITH before an INSERT that selects a literal without a type');
  const rewritten = hasValues
    ? { SelectStmt: { ...source, valuesLists: rows } }
    : literals
      ? { SelectStmt: gathering.select(source, site, undefined, true) }
      : rows;
  return {
    [kind]: { ...rest, [usingClause ? 'usingClause' : 'fromClause']: fromClause, selectStmt: rewritten },
  } as Node;
}

/** Analyzes a rewritten write, and rejects it if a shard still cannot run it alone. */
function checked(statement: Node, { schema }: Gathering): Analysis {
  const analysis = new Analysis(schema, statement);
  const obstacle = analysis.home ?? analysis.varies;
  if (obstacle !== undefined) throw notScatterable(`${obstacle.what} in a write`, obstacle.location);
  if (needsOnlyTarget(analysis)) return analysis;
  throw notScatterable(`a policy of table ${qualifiedName(analysis.written[0]!)} that one shard cannot evaluate alone`);
}

function needsOnlyTarget(analysis: Analysis): boolean {
  const target = analysis.keys.find(({ kind }) => kind === 'target');
  return target !== undefined && analysis.binds(target.slot);
}
