/**
 * Decides which merges and comparisons the console offers for two branches (docs/reference/branch-rules.md). Traits
 * come from `refused_operations`, and the origins of the data from the list of branches.
 */
import type { Branch, BranchList, BranchOrigin } from '../../api/v2/branches.ts';
import { allows } from '../../api/v2/client-helpers.ts';
import type { Masking } from '../../api/v2/masks/masks.ts';

export class BranchPairs {
  readonly #byId: ReadonlyMap<string | undefined, Branch>;
  readonly #maskings: readonly Masking[];
  readonly #origins: ReadonlyMap<string, BranchOrigin>;

  constructor(list: BranchList | undefined, maskings: readonly Masking[]) {
    this.#byId = new Map(list?.branches.map((branch) => [branch.id, branch]));
    this.#maskings = maskings;
    this.#origins = new Map(Object.entries(list?.origins ?? {}));
  }

  /** Returns false if a major upgrade lies between the branches. */
  canCompareRows(first: Branch, second: Branch): boolean {
    if (first.pg_version !== second.pg_version) return false;
    const [a, b] = [first, second].map(({ id }) => this.#origins.get(id));
    return a?.timeline_id === b?.timeline_id || (a?.kind !== 'upgrade' && b?.kind !== 'upgrade');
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
    if (source.init_source === 'masked') return into.timeline_id === from.timeline_id;
    if (from.kind === 'masked') return true;
    return into.kind !== 'masked' && (from.kind === 'schema' || this.canCompareRows(source, target));
  }

  /** A request into a masked branch goes to its source. Returns undefined if the user cannot see that. */
  #targetOf(named: Branch | undefined): Branch | undefined {
    if (named?.init_source !== 'masked') return named;
    return this.#byId.get(this.#maskings.find((each) => each.branch_id === named.id)?.source_branch_id);
  }
}

/** Only the schema is merged into a sharded branch. */
export function isSharded(branch: Branch): boolean {
  return branch.refused_operations?.use_lsn === 'sharded';
}

function areTwoReady(first: Branch, second: Branch): boolean {
  return first.id !== second.id && first.current_state === 'ready' && second.current_state === 'ready';
}
