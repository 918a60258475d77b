/**
 * Decides on which shards a statement must run to give the same result as on an unsharded Postgres, or rejects it.
 *
 * The decision depends on the statement and the schema, never on the number of shards or on where rows are. A
 * single-shard statement reads and writes only rows with its shard key, so other rows on that shard have no effect.
 */
import type { CallStmt, CopyStmt, Node, RefreshMatViewStmt } from 'libpg-query';
import { quoteName } from '../../postgres/sql-text.ts';
import { type CopyFormat, copyFormat } from '../copy/format.ts';
import type { KeySource } from '../keys.ts';
import { contains, names } from '../parse.ts';
import { Rejection } from '../rejection.ts';
import type { Relation } from '../schema/catalog.ts';
import { isOpaque, qualifiedName, type ShardedSchema } from '../schema/declaration.ts';
import { Slot } from './bindings.ts';
import { type AllShardsPlan, planDefinition } from './definitions.ts';
import { implicitRoutinesOf } from './implicit-calls.ts';
import { unbound } from './queries.ts';
import { NO_FROM } from './scope.ts';
import { planSession, type SessionPlan } from './session.ts';
import { Statements, unsupported } from './statements.ts';
import { SessionUsage, unconfirmed, Usage } from './usage.ts';

/** The routing decision for a statement, as plain serializable data. */
export type Plan = {
  /** The name of the cursor that the statement declares. */
  readonly declares?: string;
  /** Set for COPY FROM STDIN, which reads data from the client. */
  readonly readsData?: true;
  /** Set for COPY from or to a table that is not sharded. */
  readonly copiesTable?: true;
  /** Set for a binary COPY TO: a query with the same columns. */
  readonly binarySource?: string;
  /** Set if the key comes from the session, and the statement calls a function that could change it. */
  readonly mayChangeKey?: true;
  /** Set for CALL. */
  readonly callsProcedure?: true;
  /** The quoted name of the materialized view that the statement fills with rows. */
  readonly refreshes?: string;
} &
  /**
   * The statement runs on the shard of its key. All sources of the key must have the same value, which `resolveKey`
   * checks.
   */
  (
    | { readonly route: 'shard'; readonly key: readonly KeySource[]; readonly isRead: boolean }
    /** The statement runs on any shard, because it uses only reference tables, or no table. */
    | { readonly route: 'any'; readonly readsTables?: true }
    /**
     * The statement runs on the home shard, because it uses unsharded tables, system catalogs or the state of one
     * server.
     */
    | { readonly route: 'home'; readonly writes: boolean; readonly usesTables?: true }
    /** The statement writes a reference table, so the table's copy on every shard must be changed. */
    | ReferencePlan
    /** The statement is a COPY FROM into a sharded table. Each row goes to the shard of its key. */
    | { readonly route: 'copy'; readonly format: CopyFormat }
    | AllShardsPlan
    | SessionPlan
  );

interface ReferencePlan {
  readonly route: 'reference';
  readonly deletes: boolean;
  /**
   * Which data the triggers fired by this reference table write can access on each shard.
   * - `ownKeys`: the shard's own rows of sharded tables, but no unsharded tables.
   * - `noKey`: no sharded tables.
   * - Absent: no restriction, because the triggers need both kinds of table.
   */
  readonly access?: 'ownKeys' | 'noKey';
}

/** Options of DECLARE (CURSOR_OPT_* in nodes/parsenodes.h). */
export const CURSOR = { binary: 0x01, hold: 0x20 } as const;
const HOME_READ: Plan = { route: 'home', writes: false };
const ACCESS_SHARE_LOCK = 1;

/** `Analysis` determines which policies and expressions count (usage.ts). */
export function planStatement(statement: Node, schema: ShardedSchema, Analysis = Usage): Plan {
  const kind = Object.keys(statement)[0]!;
  if ('ExecuteStmt' in statement && contains(statement, 'FuncCall')) {
    throw new Rejection('ST-S011', 'function calls in the arguments of EXECUTE are not supported');
  }
  if (/^(?:Listen|Unlisten|Notify|Execute)Stmt$/.test(kind)) return HOME_READ;
  if ('LockStmt' in statement && statement.LockStmt.mode === ACCESS_SHARE_LOCK) return HOME_READ;
  if ('PrepareStmt' in statement) return planPrepare(statement.PrepareStmt.query!, schema);
  if ('ExplainStmt' in statement) {
    const { query } = statement.ExplainStmt;
    if ('RefreshMatViewStmt' in query! || 'CreateTableAsStmt' in query!) throw unsupported(query);
    return planStatement(query!, schema, Analysis);
  }
  if ('DeclareCursorStmt' in statement) {
    // Do not take the shard key of a cursor WITH HOLD from a session setting. The cursor is filled at the commit, when
    // the setting may have changed.
    const isHeld = ((statement.DeclareCursorStmt.options ?? 0) & CURSOR.hold) !== 0;
    const plan = planStatement(
      statement.DeclareCursorStmt.query!,
      schema,
      isHeld && Analysis === SessionUsage ? Usage : Analysis,
    );
    if (plan.route === 'session') throw new Rejection('ST-S011', 'set_config in a cursor is not supported');
    return { ...plan, declares: statement.DeclareCursorStmt.portalname! };
  }
  const utility = planSession(statement) ?? planDefinition(statement, schema);
  if (utility !== undefined) return utility;
  if ('CallStmt' in statement) return planCall(statement.CallStmt, new Analysis(schema));
  if ('RefreshMatViewStmt' in statement) return planRefresh(statement.RefreshMatViewStmt, new Analysis(schema));
  if (!/^(?:Select|Insert|Update|Delete|Copy)Stmt$/.test(kind)) throw unsupported(statement);
  const usage = new Analysis(schema);
  if ('CopyStmt' in statement) return planCopy(statement.CopyStmt, usage, Analysis);
  new Statements(usage).analyze(statement);
  return routeOf(usage, statement);
}

function routeOf(usage: Usage, statement: Node): Plan {
  const { keys, sharded, home, writtenReference, confirmed, setsConfig } = usage;
  const implicit = implicitRoutinesOf(statement, usage).find((routine) => usage.schema.needsConfirmation(routine));
  if (implicit !== undefined) throw unconfirmed(implicit, undefined);
  const locksRows = contains(statement, 'lockingClause');
  if (setsConfig !== undefined) {
    // A statement that calls `set_config` is repeated on every shard of the transaction, so that their settings agree.
    // It must therefore use no user tables, and call no other function that could have side effects.
    const isRepeatable = !usage.usesUserTables && !usage.callsVolatile && confirmed === undefined;
    if (isRepeatable) return { route: 'session', action: 'set' };
    const message = 'set_config in a statement with tables or other volatile functions is not supported';
    throw new Rejection('ST-S011', message, setsConfig.location);
  }
  if (sharded === undefined) {
    if (confirmed !== undefined) {
      throw new Rejection('ST-S009', `${confirmed.what} is called without a shard key`, confirmed.location);
    }
    if (writtenReference !== undefined) return planReferenceWrite(usage);
    // Send a statement that locks rows to the home shard. Two sessions that locked the same row in different shards'
    // copies of a reference table would not block each other.
    const usesTables = home !== undefined && usage.usesUserTables;
    if (home !== undefined || locksRows)
      return { route: 'home', writes: usage.writes, ...(usesTables && { usesTables }) };
    return { route: 'any', ...(usage.usesUserTables && { readsTables: true }) };
  }
  if (home !== undefined) {
    const message = `${home.what} belongs to the home shard, but ${sharded.what} is sharded`;
    throw new Rejection('ST-S006', message, home.location);
  }
  if (writtenReference !== undefined) {
    const message = `the statement writes reference ${writtenReference.what} and uses sharded ${sharded.what}`;
    throw new Rejection('ST-S007', message, writtenReference.location);
  }
  for (const { slot, values } of usage.lists) slot.bindTo(values);
  for (const { slot, rejection } of keys) if (!slot.isBound) throw rejection();
  const isRead = !usage.writes && !usage.callsVolatile && !locksRows && confirmed === undefined;
  const key = Slot.sourcesOf(keys.map(({ slot }) => slot));
  const mayChangeKey = confirmed !== undefined && usage.tables.size > 0 && key.some((source) => 'expression' in source);
  return { route: 'shard', key, isRead, ...(mayChangeKey && { mayChangeKey }) };
}

/**
 * Plans a write to a reference table. A DELETE runs on every shard, where cascading foreign keys can change rows of
 * sharded tables.
 */
function planReferenceWrite({ schema, home, insertedInto, deletedFrom }: Usage): ReferencePlan {
  const plan = { route: 'reference', deletes: deletedFrom.length > 0 } as const;
  const hasClass = (table: Relation, kind: string): boolean => schema.classOf(table).kind === kind;
  const reachesShards = (table: Relation) => schema.changedWith(table).some((each) => hasClass(each, 'sharded'));
  const changed = deletedFrom.filter(reachesShards).flatMap((table) => schema.changedWith(table));
  if (changed.length === 0) return { ...plan, access: 'noKey' };
  // Reject a statement that both deletes from and inserts into a reference table whose foreign keys cascade to sharded
  // tables. The other shards would receive a deleted and reinserted row as an update, and so would not cascade the
  // delete.
  const replaced = insertedInto
    .flatMap((table) => schema.withDescendants(table))
    .find((table) => changed.includes(table) && reachesShards(table));
  if (replaced !== undefined) {
    const what = `reference table ${qualifiedName(replaced)}, whose foreign keys change sharded rows`;
    throw new Rejection('ST-S011', `one statement cannot both delete from and insert into ${what}`);
  }
  const runsAtHome = (table: Relation): boolean =>
    hasClass(table, 'unsharded') && table.writeRoutines.some((oid) => isOpaque(schema.routine(oid)));
  return home !== undefined || changed.some(runsAtHome) ? plan : { ...plan, access: 'ownKeys' };
}

/**
 * Plans the SQL command PREPARE. It is accepted only for catalog queries, which pg_dump needs. These always run on the
 * home shard, so a later EXECUTE finds the prepared statement there.
 */
function planPrepare(query: Node, schema: ShardedSchema): Plan {
  const usage = new Usage(schema);
  new Statements(usage).analyze(query);
  if (!usage.usesUserTables && (usage.confirmed ?? usage.setsConfig) === undefined && !usage.writes) return HOME_READ;
  throw new Rejection('ST-S011', "PREPARE is supported only for catalog queries: use the driver's prepared statements");
}

function planCall(call: CallStmt, usage: Usage): Plan {
  new Statements(usage).queries.expressions({ FuncCall: call.funccall }, { from: NO_FROM });
  if (usage.keys.length > 0) return { ...routeOf(usage, { CallStmt: call }), callsProcedure: true };
  const declare = "CALL strata_shards.declare('function', NAME, ARGUMENT)";
  throw new Rejection('ST-S011', `CALL is supported only for a procedure with a key argument: run ${declare}`);
}

/** A materialized view has its rows on the home shard. */
function planRefresh({ relation, skipData }: RefreshMatViewStmt, usage: Usage): Plan {
  const { kind, schema, name } = new Statements(usage).queries.findRelation(relation!);
  return {
    route: 'home',
    writes: true,
    ...(kind === 'm' && skipData !== true && { refreshes: quoteName(schema, name) }),
  };
}

function planCopy(copy: CopyStmt, usage: Usage, Analysis: typeof Usage): Plan {
  if (copy.filename !== undefined) throw new Rejection('ST-S011', 'COPY with a file of the server is not supported');
  if (copy.query !== undefined) return planStatement(copy.query, usage.schema, Analysis);
  const { queries } = new Statements(usage);
  const { location } = copy.relation!;
  const table = queries.findRelation(copy.relation!);
  const tableClass = copy.is_from ? usage.write(table, location, true) : usage.read(table, location);
  if (tableClass.kind !== 'sharded') {
    queries.tableRows(table, location);
    queries.expressions(copy.whereClause, { from: NO_FROM });
    const plan = { ...routeOf(usage, { CopyStmt: copy }), copiesTable: true as const };
    return copy.is_from ? { ...plan, readsData: true } : plan;
  }
  if (!copy.is_from) throw unbound(table, tableClass.key, location);
  if (copy.attlist !== undefined && !names(copy.attlist).includes(tableClass.key)) {
    throw new Rejection('ST-S003', `the COPY into ${qualifiedName(table)} has no column ${tableClass.key}`, location);
  }
  return { route: 'copy', format: copyFormat(copy, table, tableClass.key), readsData: true };
}
