/**
 * Collects the tables and functions that a statement uses. Also collects the shard key columns, which the statement
 * must restrict to one value in order to run on a single shard.
 */
import type { FuncCall, Node, SelectStmt } from 'libpg-query';
import { unquoted } from '../../postgres/catalog/unquoted.ts';
import { expressionSql } from '../deparse.ts';
import { names, nodesOf } from '../parse.ts';
import type { Policy, Relation, Routine } from '../schema/catalog.ts';
import { isOpaque, qualifiedName, type ShardedSchema, type TableClass } from '../schema/declaration.ts';
import { Rejection } from '../rejection.ts';
import { Slot } from './bindings.ts';
import { type InList, slotOf } from './conditions.ts';
import type { Scope } from './scope.ts';

/** Functions of Postgres and its contrib modules that run SQL from their arguments. */
const RUNS_SQL = /^(?:\w+_to_xml\w*|ts_stat|ts_rewrite|dblink\w*|crosstab\d?|connectby|xpath_table)$/;
/**
 * Sequence functions that are unsafe on a sharded database. Each shard has its own copy of a sequence, so they could
 * read or change the wrong copy.
 */
const SEQUENCE_STATE = /^(?:currval|lastval|setval)$/;
/**
 * Matches the names of functions whose result depends on which server runs them. Volatile functions are also treated as
 * server-specific.
 */
const SERVER_STATE = /^(?:pg_|txid_|lo_|mxid_)/;
/** Functions about transaction IDs. Each shard has its own IDs, so those of the home shard do not fit other rows. */
const TRANSACTION_IDS = /^(?:txid_|mxid_|pg_current_(?:xact_id|snapshot)|pg_xact_|pg_last_committed_xact)/;
/** The schema of Strata's own functions, such as `branch_diff`. They ask the control plane, and read no tables. */
const PLATFORM_SCHEMA = 'neon_local_pg';
const LARGE_OBJECTS = /^(?:lo_|lowrite$)/;
const GENERATORS = /random\w*|gen_\w+|uuid\w+|pgp_\w+|nextval|clock_timestamp|timeofday|array_s(?:huffle|ample)/;
const UTILITIES = /pg_(?:sleep\w*|typeof|size_pretty|column_size|input_\w+|has_role)/;
/**
 * Functions that any shard can run, although they are volatile or match `SERVER_STATE`. All other such functions must
 * run on the home shard.
 */
const ANY_SERVER = new RegExp(`^(?:${GENERATORS.source}|${UTILITIES.source})$`);
/** The parse tree nodes that prevent the router from evaluating an expression on its own, outside its statement. */
const NOT_OF_SESSION = /^(?:ColumnRef|ParamRef|RangeVar|CollateClause|NamedArgExpr)$/;
const READS_TIME = /^(?:now|age|(?:statement|transaction)_timestamp)$/;
/**
 * Limits on the work of analyzing one statement. They are needed because a view or CTE is analyzed again for each
 * reference to it.
 */
const EXPANSIONS_MAX = 2000;
const NODES_MAX = 2_000_000;

export interface Use {
  /** Names the table or function in error messages, for example `table public.orders`. */
  readonly what: string;
  readonly location: number | undefined;
}

export interface KeyUse {
  readonly slot: Slot;
  readonly rejection: () => Rejection;
  /** Set for the key of the table that the statement writes, and for a value that it assigns to that key. */
  readonly kind?: 'target' | 'assigned';
}

export class Usage {
  /**
   * The shard key columns that the statement uses. The statement's conditions, or the values that it writes, must
   * restrict all these columns to the same single value.
   */
  readonly keys: KeyUse[] = [];
  /**
   * The statement's `column IN (...)` conditions. They are a fallback source for the shard key's value, used only if no
   * equality condition gives it.
   */
  readonly lists: InList[] = [];
  sharded: Use | undefined;
  /**
   * Set if the statement uses something that requires the home shard: an unsharded table, or a server-specific
   * function.
   */
  home: Use | undefined;
  writtenReference: Use | undefined;
  /** The tables that the statement inserts into, and those that it deletes from. */
  readonly insertedInto: Relation[] = [];
  readonly deletedFrom: Relation[] = [];
  /**
   * Set if the statement calls a function that the user has declared safe for sharding. The statement then needs a
   * shard key, because the function is correct only on that key's shard.
   */
  confirmed: Use | undefined;
  setsConfig: Use | undefined;
  transactionIds: Use | undefined;
  /** True if the statement uses tables other than system catalogs and extension tables. */
  usesUserTables = false;
  /** True if the statement writes table rows or large objects. */
  writes = false;
  /** True if the statement calls a volatile function other than `set_config`. */
  callsVolatile = false;
  /** True if the statement reads the statement timestamp, which differs between shards. */
  readsStatementTime = false;
  /** The tables that the statement reads or writes. */
  readonly tables = new Set<Relation>();
  /** The definitions of the views and policies that the statement uses. */
  readonly definitions: SelectStmt[] = [];
  readonly schema: ShardedSchema;
  #expansions = 0;
  #nodes = 0;

  constructor(schema: ShardedSchema) {
    this.schema = schema;
  }

  /** Counts one FROM item against `EXPANSIONS_MAX`. */
  expand(): void {
    if (++this.#expansions > EXPANSIONS_MAX) {
      throw new Rejection('ST-S012', `the statement has more than ${EXPANSIONS_MAX} table references`);
    }
  }

  /** Returns the table's row security policies that count as part of the statement. Do not use this within a view. */
  policiesOf(table: Relation): readonly string[] {
    return table.policies;
  }

  /** Returns the policies that are known to filter the table's rows for one kind of statement. */
  filtersOf(_table: Relation, _command: Policy['command']): readonly Policy[] {
    return [];
  }

  /** Returns a bound `Slot` if the router is to ask Postgres for the value of this expression. */
  sessionValue(_expression: Node): Slot | undefined {
    return undefined;
  }

  /**
   * Called after the analysis of each SELECT, UPDATE and DELETE. `hasKeys` is true if it has added entries to `keys`.
   */
  leave(_query: object, _scope: Scope, _hasKeys: boolean): void {}

  /** Counts one expression node against `NODES_MAX`. */
  visit(_node: Node, _scope: Scope): void {
    if (++this.#nodes > NODES_MAX) throw new Rejection('ST-S012', 'the statement is too complex');
  }

  read(table: Relation, location: number | undefined): TableClass {
    const tableClass = this.schema.classOf(table);
    const use = { what: `table ${qualifiedName(table)}`, location };
    if (tableClass.kind === 'undeclared') throw new Rejection('ST-S008', `${use.what} is not declared`, location);
    this.tables.add(table);
    this.usesUserTables ||= !table.isSystem;
    if (tableClass.kind === 'sharded') this.sharded ??= use;
    if (tableClass.kind === 'unsharded') this.home ??= use;
    return tableClass;
  }

  /**
   * Records that the statement writes a table, and checks the tables that foreign key actions could change as well. If
   * `onlyInserts` is true, skips those other tables, because an insert causes no foreign key action.
   */
  write(table: Relation, location: number | undefined, onlyInserts: boolean): TableClass {
    const what = `table ${qualifiedName(table)}`;
    if (table.query !== null) {
      throw new Rejection('ST-S011', `writing through view ${qualifiedName(table)} is not supported`, location);
    }
    for (const changed of onlyInserts ? this.schema.withDescendants(table) : this.schema.changedWith(table)) {
      if (changed.hasRules) throw new Rejection('ST-S011', `table ${qualifiedName(changed)} has rules`, location);
      for (const routine of changed.writeRoutines.map((oid) => this.schema.routine(oid))) {
        if (this.schema.needsConfirmation(routine)) throw unconfirmed(routine, location);
      }
    }
    const tableClass = this.read(table, location);
    this.writes = true;
    if (tableClass.kind === 'reference') this.writtenReference ??= { what, location };
    return tableClass;
  }

  call(name: readonly string[], location: number | undefined): void {
    for (const routine of this.schema.findRoutines(name.at(-2), name.at(-1)!)) {
      const use = { what: `function ${qualifiedName(routine)}`, location };
      if (routine.schema === PLATFORM_SCHEMA && routine.isOfExtension === true) {
        this.home ??= use;
        this.callsVolatile = true;
        continue;
      }
      if (this.schema.needsConfirmation(routine)) throw unconfirmed(routine, location);
      if (isOpaque(routine)) this.confirmed ??= use;
      if (!routine.isSystem || routine.volatility === 'i') continue;
      if (RUNS_SQL.test(routine.name)) throw new Rejection('ST-S011', `${use.what} runs SQL from a string`, location);
      if (SEQUENCE_STATE.test(routine.name)) throw new Rejection('ST-S014', `${use.what} is not supported`, location);
      this.callsVolatile ||= routine.volatility === 'v' && routine.name !== 'set_config';
      this.readsStatementTime ||= routine.name === 'statement_timestamp';
      this.writes ||= routine.volatility === 'v' && LARGE_OBJECTS.test(routine.name);
      if (routine.name === 'set_config') this.setsConfig ??= use;
      if (TRANSACTION_IDS.test(routine.name)) this.transactionIds ??= use;
      const usesServer = routine.volatility === 'v' || SERVER_STATE.test(routine.name);
      if (usesServer && !ANY_SERVER.test(routine.name)) this.home ??= use;
    }
  }

  /** Records the key of a call, if the function has been declared with a key argument. */
  callWithKey({ funcname, args = [] }: FuncCall, scope: Scope, location: number | undefined): void {
    const name = names(funcname);
    const [first, ...overloads] = this.schema.findRoutines(name.at(-2), name.at(-1)!);
    if (first?.keyArgument === undefined) return;
    const { name: argumentName, position } = first.keyArgument;
    if (overloads.some(({ keyArgument: other }) => other?.position !== position || other.name !== argumentName)) return;
    const named = args.find((node) => 'NamedArgExpr' in node && node.NamedArgExpr.name === argumentName);
    const value = named !== undefined && 'NamedArgExpr' in named ? named.NamedArgExpr.arg : args[position];
    const slot = new Slot(this.schema.keyType);
    slot.bindTo([value && (slotOf(value, scope) ?? this.sessionValue(value))]);
    const what = `function ${qualifiedName(first)}`;
    const message = `the key argument of ${what} is not a constant or a parameter`;
    this.sharded ??= { what, location };
    this.keys.push({ slot, rejection: () => new Rejection('ST-S009', message, location) });
  }

  /**
   * Records a `nextval` call. The call forces the statement onto the home shard, unless it names a sequence that is
   * large enough to give each shard its own range of values. `sequence` is undefined if the name is not a constant.
   */
  draw(sequence: string | undefined, location: number | undefined): void {
    const parts = sequence?.match(/"(?:[^"]|"")+"|[^\s."]+/g) ?? [];
    const [name = '', schema] = parts
      .toReversed()
      .map((part) => (part.startsWith('"') ? unquoted(part) : part.toLowerCase()));
    if (this.schema.findRelation(schema, name)?.isLargeSequence === true) return;
    this.home ??= { what: sequence === undefined ? 'a computed sequence' : `sequence ${sequence}`, location };
  }

  /**
   * Records a possible function call in field notation: `row.name` calls the function `name(row)` if the row has no
   * such column.
   */
  callAsField(name: string, location: number | undefined): void {
    if (this.schema.findRoutines(undefined, name).some(isOpaque)) this.call([name], location);
  }
}

/**
 * Also finds the keys that only a session knows: those of the row security policies that apply to its role, of stable
 * expressions such as `current_setting('app.tenant')::int`, and of such defaults. The catalog must have a role.
 */
export class SessionUsage extends Usage {
  override filtersOf(table: Relation, command: Policy['command']): readonly Policy[] {
    return (this.schema.forRole(table).policies ?? []).filter((each) => [command, '*'].includes(each.command));
  }

  override sessionValue(expression: Node): Slot | undefined {
    const varies = (node: Node): boolean => {
      if ('SQLValueFunction' in node) return /DATE|TIME/.test(node.SQLValueFunction.op!);
      if (!('FuncCall' in node)) return NOT_OF_SESSION.test(Object.keys(node)[0] ?? '');
      const name = names(node.FuncCall.funcname);
      return this.schema
        .findRoutines(name.at(-2), name.at(-1)!)
        .some((each) => each.volatility === 'v' || SERVER_STATE.test(each.name) || READS_TIME.test(each.name));
    };
    return nodesOf(expression).some(varies)
      ? undefined
      : new Slot(undefined, { expression: expressionSql(expression) });
  }
}

export function unconfirmed(routine: Routine, location: number | undefined): Rejection {
  return new Rejection('ST-S009', `function ${qualifiedName(routine)} may use rows of any key`, location);
}
