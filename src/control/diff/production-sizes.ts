/** Adds the sizes of production's tables to a recording, and says what the recording therefore cannot judge. */
import type { ProductionTables } from '../../api/agent.ts';
import type { DatabaseRules, MaskRules } from '../../api/masks/rules.ts';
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

type Sizes = ReadonlyMap<string, ProductionTables>;

const NAMED_MAX = 10;
const ROWS = 'how long the statements that use it take, or whether its rows let them succeed';
const VALUES = "whether production's values pass constraints and casts";

export async function withProductionSizes(parts: DiffParts, branch: BranchRow, recording: Recording) {
  const { statements, read_tables: read = [] } = recording;
  const databases = new Set(
    [...statements.filter(({ locks }) => locks.length > 0), ...read].map((each) => each.database),
  );
  if (databases.size === 0) return recording;
  const sizes = await readSizes(parts, productionOf(parts, branch), databases, read).catch((error: Error) => {
    parts.context.log.warn({ err: error, branchId: branch.id }, "could not read the sizes of production's tables");
    return undefined;
  });
  const { metadata } = parts.context;
  const root = rootOf(metadata, branch);
  if (!hasMaskedTimeline(root)) return withSizes(recording, sizes);
  const rules = metadata.byId('masking_rules', root.id)?.rules;
  return withSizes(recording, sizes, rules ? (JSON.parse(rules) as MaskRules) : { databases: [] });
}

/**
 * `sizes` has production's tables by database, or is undefined if they could not be read. `masks` is undefined unless
 * the rows are masked.
 */
export function withSizes(recording: Recording, sizes: Sizes | undefined, masks?: MaskRules): Recording {
  const sizeOf = (database: string, table: string) => {
    const { bytes, liveBytes } = sizes?.get(database)?.[table] ?? {};
    if (bytes === undefined) return {};
    return { production_bytes: bytes, ...(liveBytes !== undefined && { production_live_bytes: liveBytes }) };
  };
  const statements = recording.statements.map((statement) => ({
    ...statement,
    locks: statement.locks.map((lock) => ({ ...lock, ...sizeOf(statement.database, lock.table) })),
  }));
  const tables = (recording.read_tables ?? []).map((table) => ({ ...table, ...sizeOf(table.database, table.name) }));
  const gaps = tables
    .toSorted((a, b) => (b.production_bytes ?? 0) - (a.production_bytes ?? 0))
    .flatMap((table) => gapOf(table, sizes !== undefined) ?? []);
  const masked = tables.flatMap(({ database, name, bytes, depends_on_values: dependsOnValues }) => {
    if (masks === undefined || bytes === 0 || dependsOnValues === false) return [];
    const rules = masks.databases.find((each) => each.name === database);
    return isCopiedVerbatim(name, sizes?.get(database) ?? {}, rules) ? [] : name;
  });
  const maskedNames = masked.slice(0, NAMED_MAX).join(', ') + (masked.length > NAMED_MAX ? ' and others' : '');
  const unjudged = [
    ...gaps.slice(0, NAMED_MAX),
    ...(gaps.length > NAMED_MAX ? [`The same applies to ${gaps.length - NAMED_MAX} more tables.`] : []),
    ...(sizes === undefined ? ["Strata could not read the sizes of production's tables, which may be larger."] : []),
    ...(masked.length > 0 ? [`The rows of ${maskedNames} are masked, so the rehearsal cannot tell ${VALUES}.`] : []),
  ];
  return { ...recording, statements, read_tables: tables, ...(unjudged.length > 0 && { unjudged }) };
}

/** A foreign key passes on the masks and the row filter of the table that it references. */
function isCopiedVerbatim(name: string, tables: ProductionTables, rules: DatabaseRules | undefined): boolean {
  const reached = new Set([name]);
  for (const each of reached) {
    const table = tables[each];
    if (table === undefined) return false;
    const isOfTable = (rule: { schema: string; name: string }) =>
      rule.schema === table.names[0] && rule.name === table.names[1];
    const own = rules?.tables.find(isOfTable);
    if (own === undefined || own.isEmpty === true || rules!.filters?.some(isOfTable)) return false;
    const kept = new Set(own.columns.flatMap((column) => (column.rule.kind === 'keep' ? column.name : [])));
    if (!table.columns.every((column) => kept.has(column))) return false;
    for (const referenced of table.references) reached.add(referenced);
  }
  return true;
}

function gapOf(table: ReadTable, isKnown: boolean) {
  const { name, bytes, is_unlogged: isUnlogged, production_bytes: real, production_live_bytes: live = real } = table;
  const gap = (fact: string) => `${name} ${fact}, so the rehearsal cannot tell ${ROWS}.`;
  if (bytes === 0 && isUnlogged) return gap('is unlogged, and therefore empty on every new branch');
  if (bytes === 0 && !isKnown) return gap('is empty here');
  if (!real || (bytes > 0 && !isUndersized(bytes, live))) return undefined;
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
async function readSizes(
  parts: DiffParts,
  production: BranchRow,
  databases: ReadonlySet<string>,
  read: readonly ReadTable[],
) {
  const { metadata, computeAdmin } = parts.context;
  const isOld = clusterVersionObstacle(metadata) !== undefined;
  if (isOld || currentLayout(metadata, production) !== undefined) return undefined;
  const names = parts.catalog.databases(production.id).flatMap(({ name }) => (databases.has(name) ? name : []));
  return parts.pastBranches.withCompute(
    production.project_id,
    { branchId: production.id, isBeforeMerge: true },
    async (id) => {
      const rehearsedIn = (database: string) =>
        Object.fromEntries(read.filter((each) => each.database === database).map(({ name, bytes }) => [name, bytes]));
      const sizes = await Promise.all(names.map((name) => computeAdmin.productionTables(id, name, rehearsedIn(name))));
      return new Map(names.map((name, at) => [name, sizes[at]!]));
    },
  );
}
