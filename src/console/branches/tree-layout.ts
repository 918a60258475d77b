/** Which branches are shown, in which order and how deep, and their lives on the time axis. */
import type { Branch } from '../../api/v2/branches.ts';
import type { Endpoint } from '../../api/v2/endpoints.ts';
import type { PastMerge } from '../../api/v2/merges.ts';

export interface TreeRow {
  readonly branch: Branch;
  readonly depth: number;
  readonly childCount: number;
  readonly isFolded: boolean;
  readonly isAwake: boolean;
  /** On the parent's line. */
  readonly beginMs: number;
  /** Now, for a branch that is awake. */
  readonly endMs: number;
  /** How many rows above the parent is; 0 without one. */
  readonly rowsToParent: number;
}

export interface TreeView {
  /** Ids of branches whose children are hidden. */
  readonly folded: ReadonlySet<string>;
  /** Part of a name or id: those that have it are shown, with all that they come from. */
  readonly search: string;
  readonly nowMs: number;
}

export function layOutTree(
  branches: readonly Branch[],
  endpoints: readonly Endpoint[],
  { folded, search, nowMs }: TreeView,
  merges: readonly PastMerge[] = [],
): TreeRow[] {
  const byId = new Map(branches.map((branch) => [branch.id, branch]));
  // Of several the one that is awake, or was last.
  const byUse = endpoints.toSorted((a, b) => compare(a.last_active ?? '', b.last_active ?? ''));
  const endpointOf = new Map(
    [...byUse, ...endpoints.filter(isActive)].map((endpoint) => [endpoint.branch_id, endpoint]),
  );
  // A line reaches the branch's last merge, although a merge does not wake its source.
  const mergedMs = new Map(
    merges
      .toReversed()
      .flatMap((merge) =>
        [merge.source_branch_id, merge.branch_id].map((id) => [id, Date.parse(merge.merged_at)] as const),
      ),
  );
  const shown = search === '' ? undefined : withAncestors(branches, byId, search.toLowerCase());
  const children = new Map<string | undefined, Branch[]>();
  for (const branch of branches) {
    if (shown?.has(branch.id) === false) continue;
    // The parent may be deleted, and only there for others.
    const parentId = byId.has(branch.parent_id ?? '') ? branch.parent_id : undefined;
    const siblings = children.get(parentId);
    if (siblings === undefined) children.set(parentId, [branch]);
    else siblings.push(branch);
  }
  const rows: TreeRow[] = [];
  // Branches may be thousands deep.
  const waiting = ordered(children.get(undefined)).map((branch) => ({ branch, depth: 0, parentRow: -1 }));
  for (let next = waiting.pop(); next !== undefined; next = waiting.pop()) {
    const { branch, depth, parentRow } = next;
    const own = ordered(children.get(branch.id));
    const isFolded = own.length > 0 && search === '' && folded.has(branch.id);
    const endpoint = endpointOf.get(branch.id);
    const beginMs = Date.parse(branch.parent_timestamp ?? branch.created_at);
    const isAwake = endpoint !== undefined && isActive(endpoint);
    const row = rows.length;
    rows.push({
      branch,
      depth,
      childCount: own.length,
      isFolded,
      isAwake,
      beginMs,
      endMs: isAwake
        ? nowMs
        : Math.max(beginMs, Date.parse(endpoint?.last_active ?? branch.created_at), mergedMs.get(branch.id) ?? 0),
      rowsToParent: parentRow === -1 ? 0 : row - parentRow,
    });
    if (!isFolded) waiting.push(...own.map((child) => ({ branch: child, depth: depth + 1, parentRow: row })));
  }
  return rows;
}

/** Ids of all that have children, but for the default branch and those above it: what begins there is what one looks for first. */
export function foldable(branches: readonly Branch[]): Set<string> {
  const ids = new Set(branches.flatMap(({ parent_id: parentId }) => parentId ?? []));
  const first = branches.find((branch) => branch.default)?.id;
  for (const id of [first, ...ancestorsOf(branches, first)]) ids.delete(id ?? '');
  return ids;
}

/** From the parent up. */
export function ancestorsOf(branches: readonly Branch[], id: string | undefined): string[] {
  const byId = new Map(branches.map((branch) => [branch.id, branch]));
  const above: string[] = [];
  for (let next = byId.get(id ?? '')?.parent_id; next !== undefined; next = byId.get(next)?.parent_id) above.push(next);
  return above;
}

/** All that begin in a branch, then those that begin in them, and so on. */
export function descendantsOf(branches: readonly Branch[], id: string): Branch[][] {
  const children = Map.groupBy(branches, ({ parent_id: parentId }) => parentId);
  const levels: Branch[][] = [];
  for (let level = children.get(id) ?? []; level.length > 0;) {
    levels.push(level);
    level = level.flatMap((branch) => children.get(branch.id) ?? []);
  }
  return levels;
}

/** As a stack takes them: the default branch comes out first, then the oldest. */
function ordered(branches: readonly Branch[] = []): Branch[] {
  return branches.toSorted(
    (a, b) => Number(a.default) - Number(b.default) || compare(b.created_at, a.created_at) || compare(b.id, a.id),
  );
}

function isActive({ current_state: state }: Endpoint): boolean {
  return state === 'active';
}

function compare(a: string, b: string): number {
  return a < b ? -1 : Number(a > b);
}

function withAncestors(branches: readonly Branch[], byId: ReadonlyMap<string, Branch>, search: string): Set<string> {
  const shown = new Set<string>();
  for (const branch of branches) {
    if (!branch.name.toLowerCase().includes(search) && !branch.id.includes(search)) continue;
    for (
      let each: Branch | undefined = branch;
      each !== undefined && !shown.has(each.id);
      each = byId.get(each.parent_id ?? '')
    ) {
      shown.add(each.id);
    }
  }
  return shown;
}
