/**
 * Decides where a statement can run so that it gives the result of one Postgres, or rejects it.
 *
 * The decision depends on the statement and the schema, never on the number of shards or on where rows are. A statement
 * for one shard reads and writes only rows with its key, so rows of other keys on that shard have no effect.
 */
import type { CopyStmt, Node } from 'libpg-query';
import type { KeySource } from '../keys.ts';
import { contains, names } from '../parse.ts';
import { Rejection } from '../rejection.ts';
import { qualifiedName, type ShardedSchema } from '../schema/declaration.ts';
import { Slot } from './bindings.ts';
import { unbound } from './queries.ts';
import { Usage } from './usage.ts';
import { Statements, unsupported } from './statements.ts';

export type Plan =
  /** On the shard of the key. All sources must have the same value, which `resolveKey` checks. */
  | { readonly route: 'shard'; readonly key: readonly KeySource[] }
  | {
      readonly route:
        | 'any' // Uses only reference tables, or no table.
        | 'home' // Uses unsharded tables, system catalogs or the state of one server.
        | 'reference' // Writes a reference table, whose copies must all change.
        | 'copy' // COPY FROM, whose rows go to the shards of their keys.
        | 'all' // Changes the schema, or maintains tables.
        | 'session'; // Controls the transaction or the session.
    };

const SESSION = /^(?:Transaction|VariableSet|VariableShow|Discard|Deallocate|ConstraintsSet|Fetch|ClosePortal)Stmt$/;
const HOME = /^(?:Listen|Unlisten|Notify)Stmt$/;
const ALL =
  /^(?:Create|CreateSchema|CreateSeq|CreateEnum|CreateDomain|CreateRange|CreateFunction|CreateTrig|CreatePolicy|CreateStats|CreateExtension|CreateRole|CompositeType|Define|Index|View|AlterTable|AlterEnum|AlterDomain|AlterFunction|AlterPolicy|AlterOwner|AlterObjectSchema|AlterExtension|AlterRole|AlterRoleSet|AlterDefaultPrivileges|Rename|Drop|DropRole|Comment|Grant|GrantRole|Truncate|Vacuum|Reindex|Cluster)Stmt$/;

export function planStatement(statement: Node, schema: ShardedSchema): Plan {
  const kind = Object.keys(statement)[0]!;
  if ('TransactionStmt' in statement && statement.TransactionStmt.gid !== undefined) {
    throw new Rejection('ST-S011', 'prepared transactions are not supported');
  }
  if ('CreateStmt' in statement && statement.CreateStmt.relation?.relpersistence === 't') {
    throw new Rejection('ST-S011', 'temporary tables are not supported');
  }
  if (SESSION.test(kind)) return { route: 'session' };
  if (HOME.test(kind)) return { route: 'home' };
  if (ALL.test(kind)) return { route: 'all' };
  if ('ExplainStmt' in statement) return planStatement(statement.ExplainStmt.query!, schema);
  if ('DeclareCursorStmt' in statement) return planStatement(statement.DeclareCursorStmt.query!, schema);
  if (!/^(?:Select|Insert|Update|Delete|Copy)Stmt$/.test(kind)) throw unsupported(statement);
  const usage = new Usage(schema);
  if ('CopyStmt' in statement) return planCopy(statement.CopyStmt, usage);
  new Statements(usage).analyze(statement);
  const plan = routeOf(usage);
  // Row locks exclude each other only on the same copy of a reference table.
  return plan.route === 'any' && contains(statement, 'lockingClause') ? { route: 'home' } : plan;
}

function routeOf({ keys, sharded, home, writtenReference, confirmed }: Usage): Plan {
  if (sharded === undefined) {
    if (confirmed !== undefined) {
      throw new Rejection('ST-S009', `${confirmed.what} is called without a shard key`, confirmed.location);
    }
    return { route: writtenReference ? 'reference' : home ? 'home' : 'any' };
  }
  if (home !== undefined) {
    const message = `${home.what} belongs to the home shard, but ${sharded.what} is sharded`;
    throw new Rejection('ST-S006', message, home.location);
  }
  if (writtenReference !== undefined) {
    const message = `the statement writes reference ${writtenReference.what} and uses sharded ${sharded.what}`;
    throw new Rejection('ST-S007', message, writtenReference.location);
  }
  for (const { slot, rejection } of keys) if (!slot.isBound) throw rejection();
  return { route: 'shard', key: Slot.sourcesOf(keys.map(({ slot }) => slot)) };
}

function planCopy(copy: CopyStmt, usage: Usage): Plan {
  if (copy.filename !== undefined) throw new Rejection('ST-S011', 'COPY with a file of the server is not supported');
  if (copy.query !== undefined) return planStatement(copy.query, usage.schema);
  const { queries } = new Statements(usage);
  const { location } = copy.relation!;
  const table = queries.findRelation(copy.relation!);
  const tableClass = copy.is_from ? usage.write(table, location, true) : usage.read(table, location);
  if (tableClass.kind !== 'sharded') {
    queries.tableRows(table, location);
    return routeOf(usage);
  }
  if (!copy.is_from) throw unbound(table, tableClass.key, location);
  if (copy.attlist !== undefined && !names(copy.attlist).includes(tableClass.key)) {
    throw new Rejection('ST-S003', `the COPY into ${qualifiedName(table)} has no column ${tableClass.key}`, location);
  }
  return { route: 'copy' };
}
