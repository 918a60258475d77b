/** Decides which snapshot the steps of a statement need. */
import type { Node } from 'libpg-query';
import { nodesOf } from '../parse.ts';
import { equalities } from '../plan/conditions.ts';
import { columnOf } from '../plan/scope.ts';
import type { Analysis } from './analysis.ts';
import { isOnShards, type SnapshotKind, type Step } from './steps.ts';

/** Returns undefined if each shard can take its snapshot when it runs the only step. */
export function snapshotKindOf(statement: Node, analysis: Analysis, steps: readonly Step[]): SnapshotKind | undefined {
  const { writes, insertedInto, keys, home } = analysis;
  const least = steps.length > 1 ? 'per-shard' : undefined;
  const readsNoShardedTable = insertedInto.length > 0 && keys.every(({ kind }) => kind !== undefined);
  if (readsNoShardedTable) return least;
  if (writes && (home !== undefined || steps.filter(isOnShards).length > 1)) return 'required';
  // With SKIP LOCKED, one Postgres gives no consistent view either.
  const locks = nodesOf(statement).flatMap((node) => ('LockingClause' in node ? node.LockingClause : []));
  const waits = locks.some(({ waitPolicy }) => waitPolicy !== 'LockWaitSkip');
  if (writes || waits) return namesOneRow(statement, analysis) ? least : 'consistent';
  return locks.length > 0 || namesOneRow(statement, analysis) ? least : 'read';
}

/** Returns true if the statement names one row by its primary key, and uses only rows with that row's shard key. */
function namesOneRow(statement: Node, analysis: Analysis): boolean {
  const [query] = Object.values(statement) as [{ whereClause?: Node }];
  if (query.whereClause === undefined) return false;
  const scope = analysis.scopes.get(query)!;
  const named = [...equalities(query.whereClause)].flatMap((pair) =>
    pair.some(isValue) ? pair.map((node) => columnOf(node, scope)) : [],
  );
  return analysis.anchorsOf(query).some(({ column }) => {
    const { primaryKey = [], columns } = scope.from.tables.find((table) => table.columns.includes(column))!;
    const isNamed = (name: string): boolean => columns.some((each) => each.name === name && named.includes(each));
    return primaryKey.length > 0 && primaryKey.every(isNamed);
  });
}

function isValue(node: Node): boolean {
  return 'TypeCast' in node ? isValue(node.TypeCast.arg!) : 'A_Const' in node || 'ParamRef' in node;
}
