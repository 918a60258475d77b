/** Adds the sizes of production's tables to a recording, and says what the recording therefore cannot judge. */
import type { ReadTable, Recording } from '../../api/v2/rehearsal/recordings.ts';
import { isUndersized } from '../../api/v2/rehearsal/worst-lock.ts';
import { formatBytes } from '../../base/format.ts';
import { rootOf } from '../access/lineage.ts';
import { originalsOf } from '../access/restriction.ts';
import { isProductionHome } from '../core/production.ts';
import { hasMaskedTimeline } from '../metadata/managed-branches.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { clusterVersionObstacle } from '../metadata/settings.ts';
import { currentLayout } from '../metadata/shard-layouts.ts';
import type { DiffParts } from './branch-rows.ts';

type Sizes = ReadonlyMap<string, Readonly<Record<string, number>>>;

const TABLE_SIZES_CLUSTER_VERSION = 19;
const NAMED_MAX = 10;
const ROWS = 'how long the statements that read it take, or whether its rows let them succeed';

export async function withProductionSizes(parts: DiffParts, branch: BranchRow, recording: Recording) {
  const { statements, read_tables: read = [] } = recording;
  const databases = new Set(
    [...statements.filter(({ locks }) => locks.length > 0), ...read].map((each) => each.database),
  );
  if (databases.size === 0) return recording;
  const sizes = await readSizes(parts, productionOf(parts, branch), databases).catch((error: Error) => {
    parts.context.log.warn({ err: error, branchId: branch.id }, "could not read the sizes of production's tables");
    return undefined;
  });
  return withSizes(recording, sizes, hasMaskedTimeline(rootOf(parts.context.metadata, branch)));
}

/** `sizes` has production's tables by database, or is undefined if they could not be read. */
export function withSizes(recording: Recording, sizes: Sizes | undefined, isMasked: boolean): Recording {
  const sizeOf = (database: string, table: string) => {
    const bytes = sizes?.get(database)?.[table];
    return bytes === undefined ? {} : { production_bytes: bytes };
  };
  const statements = recording.statements.map((statement) => ({
    ...statement,
    locks: statement.locks.map((lock) => ({ ...lock, ...sizeOf(statement.database, lock.table) })),
  }));
  const tables = (recording.read_tables ?? []).map((table) => ({ ...table, ...sizeOf(table.database, table.name) }));
  const gaps = tables
    .toSorted((a, b) => (b.production_bytes ?? 0) - (a.production_bytes ?? 0))
    .flatMap((table) => gapOf(table, sizes !== undefined) ?? []);
  const checksRows = statements.some(({ command, rewrites, scans, row_locks: rowLocks, sql }) =>
    /^(?:ALTER|UPDATE|MERGE)/.test(command)
      ? rewrites.length + scans.length + rowLocks.length > 0 || /\bvalidate\b/i.test(sql)
      : command === 'CREATE INDEX' && /^create\s+unique/i.test(sql),
  );
  const unjudged = [
    ...gaps.slice(0, NAMED_MAX),
    ...(gaps.length > NAMED_MAX ? [`The same applies to ${gaps.length - NAMED_MAX} more tables.`] : []),
    ...(sizes === undefined ? ["Strata could not read the sizes of production's tables, which may be larger."] : []),
    ...(isMasked && checksRows && tables.some(({ bytes }) => bytes > 0)
      ? ["The rows are masked, so the rehearsal cannot tell whether production's values pass constraints and casts."]
      : []),
  ];
  return { ...recording, statements, read_tables: tables, ...(unjudged.length > 0 && { unjudged }) };
}

function gapOf({ name, bytes, is_unlogged: isUnlogged, production_bytes: real }: ReadTable, isKnown: boolean) {
  const gap = (fact: string) => `${name} ${fact}, so the rehearsal cannot tell ${ROWS}.`;
  if (bytes === 0 && isUnlogged) return gap('is unlogged, and therefore empty on every new branch');
  if (bytes === 0 && !isKnown) return gap('is empty here');
  if (!real || (bytes > 0 && !isUndersized(bytes, real))) return undefined;
  return gap(
    `${bytes === 0 ? 'is empty' : `has ${formatBytes(bytes)}`} here, and has ${formatBytes(real)} in production`,
  );
}

/**
 * Returns the default branch, unless the branch descends from a masked or schema-only copy of another production
 * branch.
 */
function productionOf({ context: { metadata }, branches }: DiffParts, branch: BranchRow): BranchRow {
  const seen = new Set<string>();
  let origin = branch;
  for (let next; (next = sourceOf(metadata, origin)) !== undefined && !seen.has(next.id); origin = next)
    seen.add(next.id);
  const main = branches.defaultBranch(branch.project_id);
  const isCopy = sourceOf(metadata, main) !== undefined;
  return origin !== branch && (isCopy || (isProductionHome(origin) && !branches.points.areRelated(origin, main)))
    ? origin
    : main;
}

function sourceOf(metadata: Metadata, branch: BranchRow): BranchRow | undefined {
  const root = rootOf(metadata, branch);
  // After a full copy, a masked branch's previous timeline belongs to a backup of it.
  return [root, ...originalsOf(metadata, root)]
    .map((each) => metadata.byId('masked_branches', each.id)?.source_branch_id ?? each.schema_source_id)
    .map((id) => metadata.byId('branches', id))
    .find((source) => source?.deleted_at === null);
}

/** It reads a hidden branch, so that production is neither woken nor waited for. */
async function readSizes(parts: DiffParts, production: BranchRow, databases: ReadonlySet<string>) {
  const { metadata, computeAdmin } = parts.context;
  const isOld = clusterVersionObstacle(metadata, TABLE_SIZES_CLUSTER_VERSION) !== undefined;
  if (isOld || currentLayout(metadata, production) !== undefined) return undefined;
  const names = parts.catalog.databases(production.id).flatMap(({ name }) => (databases.has(name) ? name : []));
  return parts.pastBranches.withCompute(
    production.project_id,
    { branchId: production.id, isBeforeMerge: true },
    async (id) => {
      const sizes = await Promise.all(names.map((name) => computeAdmin.tableSizes(id, name)));
      return new Map(names.map((name, at) => [name, sizes[at]!]));
    },
  );
}
