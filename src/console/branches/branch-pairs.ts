/**
 * Decides which merges and comparisons the console offers for two branches (docs/reference/branch-rules.md). Traits
 * come from `refused_operations`. The origin of a branch's data is derived from its parents. If a restore or a deletion
 * has hidden it, only the traits and the Postgres versions decide, and the platform explains a refusal.
 */
import type { Branch } from '../../api/v2/branches.ts';
import { allows } from '../../api/v2/client-helpers.ts';
import type { Masking } from '../../api/v2/masks/masks.ts';

/** The last copy or major upgrade in the history of a branch. */
interface Origin {
  readonly kind: 'project' | 'upgrade' | 'schema' | 'masked';
  /** The branch that it created. Undefined for a masked copy that a later one has replaced. */
  readonly branchId?: string;
}

export class BranchPairs {
  readonly #byId: ReadonlyMap<string | undefined, Branch>;
  readonly #maskings: readonly Masking[];
  readonly #origins = new Map<string, Origin | undefined>();

  constructor(branches: readonly Branch[], maskings: readonly Masking[]) {
    this.#byId = new Map(branches.map((branch) => [branch.id, branch]));
    this.#maskings = maskings;
    // Parents are normally older than their children, so this needs no recursion.
    for (const branch of branches.toSorted((a, b) => Date.parse(a.created_at) - Date.parse(b.created_at))) {
      this.#origins.set(branch.id, this.#originOf(branch));
    }
  }

  /** Returns false if a major upgrade lies between the branches. */
  canCompareRows(first: Branch, second: Branch): boolean {
    if (first.pg_version !== second.pg_version) return false;
    const [a, b] = [first, second].map(({ id }) => this.#origins.get(id));
    return a === undefined || b === undefined || a === b || (a.kind !== 'upgrade' && b.kind !== 'upgrade');
  }

  canMerge(source: Branch, target: Branch): boolean {
    if (!allows(target, 'merge_into') || !this.#fits(source, target)) return false;
    const kind = this.#origins.get(source.id)?.kind;
    return allows(target, 'merge_rows') || isSharded(target) || (kind !== 'project' && kind !== 'upgrade');
  }

  /** Returns true if the two branches allow a merge request, with or without a script. */
  canRequest(source: Branch, named: Branch): boolean {
    if (!areTwoReady(source, named) || this.#targetOf(named)?.id === source.id) return false;
    return !this.needsScript(source, named) || (allows(source, 'write') && this.acceptsScript(source, named));
  }

  needsScript(source: Branch, named: Branch | undefined): boolean {
    const target = this.#targetOf(named);
    return target !== undefined && !this.canMerge(source, target);
  }

  acceptsScript(source: Branch, named: Branch | undefined): boolean {
    const target = this.#targetOf(named);
    return allows(source, 'script_source') && (target === undefined || allows(target, 'script_target'));
  }

  /** The preview of a request runs on a copy, so its target can be read-only. */
  canPreview(source: Branch, named: Branch): boolean {
    const target = this.#targetOf(named);
    if (target === undefined) return true;
    return allows(target, 'merge_into') ? this.canMerge(source, target) : this.#fits(source, target);
  }

  /** Returns true if the changes of `source` can be applied to the data of `target`. */
  #fits(source: Branch, target: Branch): boolean {
    if (!areTwoReady(source, target) || source.pg_version !== target.pg_version) return false;
    if (!allows(source, 'merge_from') && !isSharded(target)) return false;
    const [from, into] = [source, target].map(({ id }) => this.#origins.get(id));
    if (from === undefined || into === undefined) return true;
    if (source.init_source === 'masked') return into.branchId === source.id;
    if (from.kind === 'masked') return true;
    return into.kind !== 'masked' && (from.kind === 'schema' || this.canCompareRows(source, target));
  }

  /** A request into a masked branch goes to its source. Returns undefined if the user cannot see that. */
  #targetOf(named: Branch | undefined): Branch | undefined {
    if (named?.init_source !== 'masked') return named;
    return this.#byId.get(this.#maskings.find((each) => each.branch_id === named.id)?.source_branch_id);
  }

  #originOf(branch: Branch): Origin | undefined {
    const { id: branchId, init_source: source } = branch;
    if (source !== 'parent-data') return { kind: source === 'schema-only' ? 'schema' : 'masked', branchId };
    if (branch.parent_id === undefined) return branch.default ? { kind: 'project', branchId } : undefined;
    const parent = this.#byId.get(branch.parent_id);
    // A branch loses its `parent_lsn` when its data no longer comes from its parent.
    if (parent === undefined || branch.parent_lsn === undefined) return undefined;
    const isParentReplaced = (parent.last_reset_at ?? '') > (branch.last_reset_at ?? branch.created_at);
    if (isParentReplaced) return parent.init_source === 'masked' ? { kind: 'masked' } : undefined;
    return branch.pg_version > parent.pg_version ? { kind: 'upgrade', branchId } : this.#origins.get(parent.id);
  }
}

/** Only the schema is merged into a sharded branch. */
export function isSharded(branch: Branch): boolean {
  return branch.refused_operations?.use_lsn === 'sharded';
}

function areTwoReady(first: Branch, second: Branch): boolean {
  return first.id !== second.id && first.current_state === 'ready' && second.current_state === 'ready';
}
