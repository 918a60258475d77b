/**
 * Converts an ALTER TABLE that checks constraints. Its commands stay together in one statement, so Postgres orders them
 * as in the original, and a replaced constraint is never missing. Indexes are built before that statement, and
 * constraints are validated after it.
 */
import type { AlterTableCmd, AlterTableStmt, Constraint, Node, RangeVar } from 'libpg-query';
import { quoteName } from '../../../postgres/sql-text.ts';
import { statementSql } from '../../../sharding/deparse.ts';
import { names, nodesOf, parseStatements } from '../../../sharding/parse.ts';
import { Doubt, type Target } from './target.ts';

const LABELS: Readonly<Record<string, string>> = {
  CONSTR_CHECK: 'check',
  CONSTR_FOREIGN: 'fkey',
  CONSTR_UNIQUE: 'key',
  CONSTR_PRIMARY: 'pkey',
  CONSTR_NOTNULL: 'not_null',
};
const ATTRIBUTES: Readonly<Record<string, Constraint>> = {
  CONSTR_ATTR_DEFERRABLE: { deferrable: true },
  CONSTR_ATTR_DEFERRED: { deferrable: true, initdeferred: true },
  CONSTR_ATTR_NOT_DEFERRABLE: {},
  CONSTR_ATTR_IMMEDIATE: {},
};
/** The commands that read no rows, unless they rewrite the table. */
const BRIEF =
  /^AT_(AddColumn|ColumnDefault|Drop|Enable|Disable|ChangeOwner)|(Identity|Options|Statistics|Storage|RowSecurity)$/;

/** The parts of an alternative. `commands` form its one ALTER TABLE. */
interface Steps {
  readonly before?: readonly string[];
  readonly commands: readonly string[];
  readonly after?: readonly string[];
}

/** Returns true if a statement adds something that Postgres checks against the table's rows. */
export function addsConstraint(statement: AlterTableStmt): boolean {
  const isChecked = (command: AlterTableCmd) =>
    command.subtype === 'AT_SetNotNull' ||
    checkedConstraint(command) !== undefined ||
    columnConstraints(command).some(isMovable);
  return statement.objtype === 'OBJECT_TABLE' && commandsOf(statement).some(isChecked);
}

export function alterSteps(statement: AlterTableStmt, target: Target): string[] {
  if (!target.name.inh && target.shapes.some(({ hasChildren }) => hasChildren)) {
    throw new Doubt('the statement uses ONLY on a table that has partitions or child tables');
  }
  target.requireNoEarlierDrop();
  const commands = commandsOf(statement).flatMap(withTableConstraints);
  const ofType = (subtype: string) => commands.filter((each) => each.subtype === subtype);
  const checked = commands.flatMap((each) => checkedConstraint(each) ?? []);
  const primary = checked.flatMap((each) => (each.contype === 'CONSTR_PRIMARY' ? names(each.keys) : []));
  const required = [...new Set([...primary, ...ofType('AT_SetNotNull').map(({ name }) => name!)])];
  // A primary key and an identity need their NOT NULL first.
  const early = primary.length > 0 || commands.some(({ subtype }) => subtype!.endsWith('Identity')) ? required : [];

  // New columns come first only if a step before the main statement needs one of them.
  const prepared = checked.filter((each) => isKey(each) || (each.fk_attrs && target.isPartitioned));
  const needed = [
    ...early,
    ...prepared.flatMap((each) => [...names(each.keys ?? each.fk_attrs), ...names(each.including)]),
  ];
  const added = ofType('AT_AddColumn').map(({ def }) => (def && 'ColumnDef' in def ? def.ColumnDef.colname! : ''));
  const first = added.some((column) => needed.includes(column)) ? ofType('AT_AddColumn') : [];
  const drops = (subtype: string, some: string[]) => ofType(subtype).some(({ name }) => some.includes(name!));
  if ((first.length > 0 && drops('AT_DropColumn', added)) || drops('AT_DropNotNull', early)) {
    throw new Doubt('the statement drops a column or its NOT NULL, and adds it again');
  }
  const hasDrop = commands.some(({ subtype }) => subtype!.startsWith('AT_Drop'));
  const parts = commands.flatMap((command): Steps | [] => {
    if (command.subtype === 'AT_SetNotNull' || first.includes(command)) return [];
    const constraint = checkedConstraint(command);
    if (constraint) return constraintSteps(constraint, target, hasDrop);
    if (command.subtype === 'AT_AddConstraint' || BRIEF.test(command.subtype!)) return { commands: [textOf(command)] };
    throw new Doubt('another command of the statement may also read the table: run that command separately');
  });
  const late = early.length > 0 ? [] : required;
  return [
    ...joined(target.name, [{ commands: first.map(textOf) }]),
    ...early.flatMap((column) => joined(target.name, [notNullSteps(column, target)])),
    ...joined(target.name, [...parts, ...late.map((column) => notNullSteps(column, target))]),
  ];
}

export function nameSql({ schemaname, relname }: RangeVar): string {
  return [...(schemaname === undefined ? [] : [schemaname]), relname!].map(identifier).join('.');
}

function joined(table: RangeVar, parts: readonly Steps[]): string[] {
  const commands = parts.flatMap((each) => each.commands);
  return [
    ...parts.flatMap(({ before = [] }) => before),
    ...(commands.length > 0 ? [alterSql(table, commands.join(', '))] : []),
    ...parts.flatMap(({ after = [] }) => after),
  ];
}

/** Moves the constraints of a new column into commands of their own. */
function withTableConstraints(command: AlterTableCmd): AlterTableCmd[] {
  const { def } = command;
  if (!def || !('ColumnDef' in def) || !columnConstraints(command).some(isMovable)) return [command];
  if (command.missing_ok) throw new Doubt('IF NOT EXISTS also decides whether the constraints of the column are added');
  const { constraints: _, ...column } = def.ColumnDef;
  const [kept, moved]: [Node[], Constraint[]] = [[], []];
  const keys = [{ String: { sval: column.colname! } }];
  for (const constraint of columnConstraints(command)) {
    const { contype = '' } = constraint;
    if (contype in ATTRIBUTES) Object.assign(moved.at(-1)!, ATTRIBUTES[contype]);
    else if (contype.startsWith('CONSTR_ATTR')) throw new Doubt('the new column has an ENFORCED clause');
    else if (!isMovable(constraint)) kept.push({ Constraint: constraint });
    else if (contype === 'CONSTR_CHECK') moved.push({ ...constraint });
    else moved.push({ ...constraint, [isKey(constraint) ? 'keys' : 'fk_attrs']: keys });
  }
  const plain = { ColumnDef: { ...column, ...(kept.length > 0 && { constraints: kept }) } };
  return [{ ...command, def: plain }, ...moved.map(adding)];
}

function constraintSteps(constraint: Constraint, target: Target, hasDrop: boolean): Steps {
  const label = LABELS[constraint.contype!];
  if (label === undefined) throw new Doubt('Postgres cannot build an exclusion constraint concurrently');
  if (constraint.indexname !== undefined) throw new Doubt('a column of the key is not yet NOT NULL: set that first');
  const conname = constraint.conname ?? target.chosenName(namingColumns(constraint), label);
  const named = { ...constraint, conname };
  if (isKey(constraint)) return keySteps(named, target, hasDrop);
  const add = textOf(adding(named));
  const validated = (table: RangeVar): Steps => ({
    commands: [`${add} NOT VALID`],
    after: [alterSql(table, `VALIDATE CONSTRAINT ${identifier(conname)}`)],
  });
  if (label !== 'fkey' || !target.isPartitioned) return validated(target.name);

  // Before Postgres 18, a partitioned table cannot have a foreign key that is NOT VALID. It adopts those of partitions.
  if (hasDrop) throw new Doubt('the statement also drops something from the partitioned table');
  const [before, after] = [target.partitions('before'), target.partitions('after')];
  const isSame = before.map(({ name }) => name).join() === after.map(({ name }) => name).join();
  if (!isSame || !before.every(({ oid }) => target.newConstraints(oid).includes(conname))) {
    throw new Doubt('the migration changes the partitions, or did not give each of them this foreign key');
  }
  if (target.migration.after.some((each) => each.isPartitioned && each.relname === constraint.pktable!.relname)) {
    throw new Doubt('both tables of the foreign key are partitioned');
  }
  const tables = before.map(({ schemaname, relname }) => ({ schemaname, relname }));
  return { before: tables.flatMap((table) => joined(table, [validated(table)])), commands: [add] };
}

function keySteps(constraint: Constraint, target: Target, hasDrop: boolean): Steps {
  const { contype, conname, options, indexspace, without_overlaps: isTemporal } = constraint;
  if (target.isPartitioned) throw new Doubt('Postgres cannot turn an index of a partitioned table into a key');
  if (options || indexspace || isTemporal) throw new Doubt('the key has index options, or is WITHOUT OVERLAPS');
  const [columns, extra] = [names(constraint.keys), names(constraint.including)];
  // Until the drop, the name may belong to the old key. USING INDEX renames the index.
  const index = identifier(hasDrop ? target.temporaryName(columns, `new_${LABELS[contype!]}`) : conname!);
  const list = (some: readonly string[]) => `(${some.map(identifier).join(', ')})`;
  const words = (...all: (string | false | undefined)[]) => all.filter(Boolean).join(' ');
  const build = words(
    `CREATE UNIQUE INDEX CONCURRENTLY ${index} ON ${nameSql(target.name)} ${list(columns)}`,
    extra.length > 0 && `INCLUDE ${list(extra)}`,
    constraint.nulls_not_distinct && 'NULLS NOT DISTINCT',
  );
  const add = words(
    `ADD CONSTRAINT ${identifier(conname!)} ${contype === 'CONSTR_PRIMARY' ? 'PRIMARY KEY' : 'UNIQUE'}`,
    `USING INDEX ${index}`,
    constraint.deferrable && 'DEFERRABLE',
    constraint.initdeferred && 'INITIALLY DEFERRED',
  );
  return { before: [build], commands: [add] };
}

/** SET NOT NULL does not scan a table whose valid check constraint proves it. */
function notNullSteps(column: string, target: Target): Steps {
  const [check, name] = [identifier(target.temporaryName([column], 'is_set')), identifier(column)];
  // On a composite value, IS NOT NULL also tests every field.
  const test = target.isScalar(column) ? 'IS NOT NULL' : 'IS DISTINCT FROM NULL';
  const after = [`VALIDATE CONSTRAINT ${check}`, `ALTER COLUMN ${name} SET NOT NULL`, `DROP CONSTRAINT ${check}`];
  return {
    commands: [`ADD CONSTRAINT ${check} CHECK (${name} ${test}) NOT VALID`],
    after: after.map((command) => alterSql(target.name, command)),
  };
}

/** Returns the columns from which Postgres derives the name of a constraint. */
function namingColumns({ contype, raw_expr: check, fk_attrs: referencing, keys, including }: Constraint): string[] {
  if (contype === 'CONSTR_PRIMARY') return [];
  if (contype !== 'CONSTR_CHECK') return [...names(referencing ?? keys), ...names(including)];
  const used = nodesOf(check).flatMap((node) => ('ColumnRef' in node ? names(node.ColumnRef.fields).at(-1)! : []));
  return new Set(used).size === 1 ? [used[0]!] : [];
}

function commandsOf({ cmds }: AlterTableStmt): AlterTableCmd[] {
  return cmds!.map((each) => (each as { AlterTableCmd: AlterTableCmd }).AlterTableCmd);
}

/** Returns the constraint that a command adds, unless Postgres can add it without reading the table. */
function checkedConstraint({ subtype, def }: AlterTableCmd): Constraint | undefined {
  if (subtype !== 'AT_AddConstraint' || !def || !('Constraint' in def)) return undefined;
  const { skip_validation: isNotValid, indexname, contype } = def.Constraint;
  return isNotValid || (indexname !== undefined && contype === 'CONSTR_UNIQUE') ? undefined : def.Constraint;
}

function columnConstraints({ def }: AlterTableCmd): Constraint[] {
  const nodes = def && 'ColumnDef' in def ? (def.ColumnDef.constraints ?? []) : [];
  return nodes.map((node) => (node as { Constraint: Constraint }).Constraint);
}

/** The NOT NULL of a new column stays with it, because Postgres checks only the default. */
function isMovable({ contype }: Constraint): boolean {
  return contype! in LABELS && contype !== 'CONSTR_NOTNULL';
}

function isKey({ contype }: Constraint): boolean {
  return contype === 'CONSTR_UNIQUE' || contype === 'CONSTR_PRIMARY';
}

function adding(constraint: Constraint): AlterTableCmd {
  return { subtype: 'AT_AddConstraint', def: { Constraint: constraint }, behavior: 'DROP_RESTRICT' };
}

function alterSql(table: RangeVar, commands: string): string {
  return `ALTER TABLE ${nameSql(table)} ${commands}`;
}

function textOf(command: AlterTableCmd): string {
  const relation = { relname: 't', inh: true, relpersistence: 'p' };
  const cmds = [{ AlterTableCmd: command }];
  return statementSql({ AlterTableStmt: { relation, cmds, objtype: 'OBJECT_TABLE' } }).slice('ALTER TABLE t '.length);
}

/** Quotes a name only if Postgres' grammar needs that. */
function identifier(name: string): string {
  try {
    return /^[a-z_][a-z\d_]*$/.test(name) && parseStatements(`DROP TABLE ${name}`) ? name : quoteName(name);
  } catch {
    return quoteName(name);
  }
}
