/**
 * Rewrites a statement that blocks a table while it builds an index or checks a constraint. The result is a list of
 * statements that each hold a blocking lock only briefly, if each commits separately.
 *
 * The recording decides whether a statement has blocked anything. Postgres' grammar is used only for the new text. If a
 * statement cannot be converted exactly, it gets no alternative.
 */
import type { AlterTableCmd, AlterTableStmt, Constraint, IndexStmt, Node, RangeVar } from 'libpg-query';
import type { RecordedStatement, Recording } from '../../api/v2/rehearsal/recordings.ts';
import { quoteName } from '../../postgres/sql-text.ts';
import { statementSql } from '../../sharding/deparse.ts';
import { loadParser, names, nodesOf, parseStatements } from '../../sharding/parse.ts';
import { Rejection } from '../../sharding/rejection.ts';
import type { Catalog, RecordedDatabase } from './events.ts';

/** A table as a statement names it. Only a partitioned table has `partitions`. */
interface Table {
  readonly name: RangeVar;
  readonly partitions?: readonly Table[];
}

/** The shim cuts a longer statement, and its beginning can be another valid one. */
const WHOLE_BYTES_MAX = 3900;
const NAME_BYTES_MAX = 63;
const STEPS_MAX = 100;
const CHECKED = ['CONSTR_CHECK', 'CONSTR_FOREIGN', 'CONSTR_UNIQUE'];
const ATTRIBUTES: Readonly<Record<string, Constraint>> = {
  CONSTR_ATTR_DEFERRABLE: { deferrable: true },
  CONSTR_ATTR_DEFERRED: { deferrable: true, initdeferred: true },
  CONSTR_ATTR_NOT_DEFERRABLE: {},
  CONSTR_ATTR_IMMEDIATE: {},
};

export async function withNonblockingSql(recording: Recording, catalog: Catalog): Promise<Recording> {
  await loadParser();
  const statements = recording.statements.map((statement) => {
    const relations = Object.values(catalog).find(({ name }) => name === statement.database)?.relations ?? {};
    const steps = nonblockingSql(statement, relations);
    return steps === undefined ? statement : { ...statement, nonblocking_sql: steps };
  });
  return { ...recording, statements };
}

export function nonblockingSql(
  statement: Pick<RecordedStatement, 'sql' | 'locks' | 'scans' | 'rewrites' | 'error'>,
  relations: RecordedDatabase['relations'],
): string[] | undefined {
  const { sql, locks, scans, rewrites, error } = statement;
  const blocked = new Set([...locks.map(({ table }) => table), ...scans]);
  if (blocked.size === 0 || rewrites.length > 0 || error || Buffer.byteLength(sql) > WHOLE_BYTES_MAX) return undefined;
  const known = Object.values(relations).filter((each) => each.names && blocked.has(each.name));
  const tableOf = (name: RangeVar, oid: number): Table => {
    if (relations[oid]!.kind !== 'p') return { name };
    const partitions = Object.values(relations).filter((each) => each.names && each.parent === oid);
    const nameOf = ([schemaname, relname]: readonly [string, string]) => ({ ...name, schemaname, relname });
    return { name, partitions: partitions.map((each) => tableOf(nameOf(each.names!), each.table)) };
  };
  const find = (name: RangeVar): Table | undefined => {
    const found = known.find(({ names }) => names![1] === name.relname && names![0] === (name.schemaname ?? names![0]));
    // A table that the migration has renamed is known only by its earlier name.
    return found ? tableOf(name, found.table) : scans.length > 0 && isPlain ? { name } : undefined;
  };
  const isPlain = known.every(({ kind, parent }) => kind !== 'p' && !parent);
  try {
    const [node, ...others] = parseStatements(sql);
    const steps = node && others.length === 0 ? stepsOf(node, find, isPlain, scans.length > 0) : undefined;
    // A report shows each statement on one line.
    return steps?.every((step) => !/\p{Cc}/u.test(step)) && steps.length <= STEPS_MAX ? steps : undefined;
  } catch (problem) {
    if (problem instanceof Rejection) return undefined;
    throw problem;
  }
}

function stepsOf(node: Node, find: (name: RangeVar) => Table | undefined, isPlain: boolean, hasScanned: boolean) {
  if ('IndexStmt' in node) {
    const table = find(node.IndexStmt.relation!);
    return table && !node.IndexStmt.concurrent && table.name.inh ? indexSteps(node.IndexStmt, table) : undefined;
  }
  if ('AlterTableStmt' in node) {
    const table = find(node.AlterTableStmt.relation!);
    return table && hasScanned ? alterSteps(node.AlterTableStmt, table) : undefined;
  }
  if ('ReindexStmt' in node && /INDEX$|TABLE$/.test(node.ReindexStmt.kind!) && !node.ReindexStmt.params) {
    const { kind, relation } = node.ReindexStmt;
    return [`REINDEX ${kind!.split('_').at(-1)} CONCURRENTLY ${nameSql(relation!)}`];
  }
  if ('DropStmt' in node && node.DropStmt.removeType === 'OBJECT_INDEX' && isPlain) {
    const { objects = [], behavior, concurrent } = node.DropStmt;
    if (concurrent || behavior === 'DROP_CASCADE') return undefined;
    return objects.map((each) => statementSql({ DropStmt: { ...node.DropStmt, objects: [each], concurrent: true } }));
  }
  return undefined;
}

/** Postgres cannot index a partitioned table concurrently, but it can attach the index of each partition. */
function indexSteps(index: IndexStmt, { name, partitions }: Table): string[] {
  if (partitions === undefined) return [statementSql({ IndexStmt: { ...index, relation: name, concurrent: true } })];
  const columns = (index.indexParams ?? []).map((each) => ('IndexElem' in each && each.IndexElem.name) || 'expr');
  const idxname = index.idxname ?? defaultName(name, columns, 'idx');
  const { inh: _, ...only } = name;
  return [
    statementSql({ IndexStmt: { ...index, idxname, relation: only } }),
    ...partitions.flatMap((partition) => {
      const own = defaultName(partition.name, [idxname], 'idx');
      const [parent, child] = [nameSql({ ...name, relname: idxname }), nameSql({ ...partition.name, relname: own })];
      return [...indexSteps({ ...index, idxname: own }, partition), `ALTER INDEX ${parent} ATTACH PARTITION ${child}`];
    }),
  ];
}

function alterSteps(statement: AlterTableStmt, table: Table): string[] | undefined {
  if (statement.objtype !== 'OBJECT_TABLE' || !table.name.inh) return undefined;
  const commands = statement.cmds!.map((each) => (each as { AlterTableCmd: AlterTableCmd }).AlterTableCmd);
  // Postgres runs the drops of a statement first, and the new columns before the constraints.
  const pass = ({ subtype }: AlterTableCmd) =>
    subtype!.startsWith('AT_Drop') ? 0 : subtype === 'AT_AddColumn' ? 1 : 2;
  const ordered = commands.toSorted((a, b) => pass(a) - pass(b));
  const steps = ordered.map((command) => commandSteps(command, table));
  if (steps.every((each) => each === undefined) || ordered.some(({ subtype }) => subtype === 'AT_AlterColumnType')) {
    return undefined;
  }
  return steps.flatMap((each, at) => each ?? alterSql(table, ordered[at]!));
}

/** Returns undefined for a command that needs no other form, or has none. */
function commandSteps(command: AlterTableCmd, table: Table): string[] | undefined {
  const { subtype, def } = command;
  if (subtype === 'AT_SetNotNull') return notNullSteps(table, command.name!);
  if (subtype === 'AT_AddConstraint' && def && 'Constraint' in def) return constraintSteps(def.Constraint, table);
  if (subtype !== 'AT_AddColumn' || !def || !('ColumnDef' in def) || command.missing_ok) return undefined;
  const { constraints = [], ...column } = def.ColumnDef;
  const [kept, moved]: [Node[], Constraint[]] = [[], []];
  const keys = [{ String: { sval: column.colname! } }];
  for (const node of constraints) {
    const constraint = (node as { Constraint: Constraint }).Constraint;
    const { contype = '' } = constraint;
    if (contype in ATTRIBUTES && moved.length > 0) Object.assign(moved.at(-1)!, ATTRIBUTES[contype]);
    else if (!CHECKED.includes(contype)) kept.push(node);
    else if (contype === 'CONSTR_CHECK') moved.push({ ...constraint });
    else moved.push({ ...constraint, [contype === 'CONSTR_UNIQUE' ? 'keys' : 'fk_attrs']: keys });
  }
  const later = moved.map((constraint) => constraintSteps(constraint, table));
  if (later.length === 0 || later.includes(undefined)) return undefined;
  const plain = { ColumnDef: { ...column, ...(kept.length > 0 && { constraints: kept }) } };
  return [alterSql(table, { ...command, def: plain }), ...later.flatMap((each) => each!)];
}

function constraintSteps(constraint: Constraint, table: Table): string[] | undefined {
  const { contype, skip_validation: isNotValid, indexname } = constraint;
  if (isNotValid || indexname !== undefined) return undefined;
  if (contype === 'CONSTR_UNIQUE' || contype === 'CONSTR_PRIMARY') return keySteps(constraint, table);
  const kind = ({ CONSTR_CHECK: 'check', CONSTR_FOREIGN: 'fkey', CONSTR_NOTNULL: 'not_null' } as const)[
    contype as string
  ];
  if (kind === undefined) return undefined;
  const used = nodesOf(constraint.raw_expr).flatMap((node) =>
    'ColumnRef' in node ? names(node.ColumnRef.fields).at(-1)! : [],
  );
  const columns = new Set(used).size === 1 ? [used[0]!] : names(constraint.fk_attrs ?? constraint.keys);
  const conname = constraint.conname ?? defaultName(table.name, columns, kind);
  const def = { Constraint: { ...constraint, conname } };
  const add = alterSql(table, { subtype: 'AT_AddConstraint', def, behavior: 'DROP_RESTRICT' });
  // Before Postgres 18, a partitioned table cannot have a foreign key that is NOT VALID. It adopts those of partitions.
  if (kind === 'fkey' && table.partitions) {
    return [...table.partitions.flatMap((each) => constraintSteps(def.Constraint, each)!), add];
  }
  return [`${add} NOT VALID`, `ALTER TABLE ${nameSql(table.name)} VALIDATE CONSTRAINT ${identifier(conname)}`];
}

function keySteps(constraint: Constraint, table: Table): string[] | undefined {
  const { contype, keys, including, options, indexspace, without_overlaps: isTemporal } = constraint;
  if (table.partitions || options || indexspace || isTemporal) return undefined;
  const [columns, extra, isPrimary] = [names(keys), names(including), contype === 'CONSTR_PRIMARY'];
  const unnamed = isPrimary
    ? defaultName(table.name, [], 'pkey')
    : defaultName(table.name, [...columns, ...extra], 'key');
  const [name, on] = [identifier(constraint.conname ?? unnamed), nameSql(table.name)];
  const list = (some: readonly string[]) => `(${some.map(identifier).join(', ')})`;
  const words = (...all: (string | false | undefined)[]) => all.filter(Boolean).join(' ');
  return [
    words(
      `CREATE UNIQUE INDEX CONCURRENTLY ${name} ON ${on} ${list(columns)}`,
      extra.length > 0 && `INCLUDE ${list(extra)}`,
      constraint.nulls_not_distinct && 'NULLS NOT DISTINCT',
    ),
    ...(isPrimary ? columns.flatMap((column) => notNullSteps(table, column)) : []),
    words(
      `ALTER TABLE ${on} ADD CONSTRAINT ${name} ${isPrimary ? 'PRIMARY KEY' : 'UNIQUE'} USING INDEX ${name}`,
      constraint.deferrable && 'DEFERRABLE',
      constraint.initdeferred && 'INITIALLY DEFERRED',
    ),
  ];
}

/** SET NOT NULL does not scan a table whose valid check constraint proves it. */
function notNullSteps({ name: table }: Table, column: string): string[] {
  const [check, name] = [identifier(defaultName(table, [column], 'is_set')), identifier(column)];
  return [
    `ADD CONSTRAINT ${check} CHECK (${name} IS NOT NULL) NOT VALID`,
    `VALIDATE CONSTRAINT ${check}`,
    `ALTER COLUMN ${name} SET NOT NULL`,
    `DROP CONSTRAINT ${check}`,
  ].map((command) => `ALTER TABLE ${nameSql(table)} ${command}`);
}

function alterSql({ name }: Table, command: AlterTableCmd): string {
  const cmds = [{ AlterTableCmd: command }];
  return statementSql({ AlterTableStmt: { relation: name, cmds, objtype: 'OBJECT_TABLE' } });
}

/** Returns the name that Postgres would choose, unless it is taken (makeObjectName in indexcmds.c). */
function defaultName({ relname }: RangeVar, columns: readonly string[], label: string): string {
  const parts = [Array.from(relname!), Array.from(columns.join('_'))] as const;
  const joined = () => [...parts.map((part) => part.join('')), label].filter(Boolean).join('_');
  while (Buffer.byteLength(joined()) > NAME_BYTES_MAX) parts[parts[0].length > parts[1].length ? 0 : 1].pop();
  return joined();
}

function nameSql({ schemaname, relname }: RangeVar): string {
  return [...(schemaname === undefined ? [] : [schemaname]), relname!].map(identifier).join('.');
}

/** Quotes a name only if Postgres' grammar needs that. */
function identifier(name: string): string {
  try {
    return /^[a-z_][a-z\d_]*$/.test(name) && parseStatements(`DROP TABLE ${name}`) ? name : quoteName(name);
  } catch {
    return quoteName(name);
  }
}
