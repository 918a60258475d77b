/**
 * Computes the merged schema: the target's schema plus the source's changes since the base. All three schemas are
 * pg-delta facts, such as a table, a column's default or a grant, with aligned names (align-names.ts). A fact that only
 * the source changed is taken. A fact that both sides changed differently is a conflict.
 */
import type { DependencyEdge, Fact, FactBase, StableId } from '@supabase/pg-delta/core';
import { type ConflictMessage, conflictMessage } from '../core/conflict-messages.ts';
import { BOTH_SIDES, type Conflicts, type FoundConflict } from '../core/conflicts.ts';
import { areAmong, mergeLabels } from './merge-labels.ts';
import { mergePrivileges } from './merge-privileges.ts';
import { isOfExtension } from '../diff/compare-objects.ts';
import { PRINTED_ATTRIBUTES, stableDefinition } from '../diff/same-definition.ts';
import { redacted } from '../diff/secrets.ts';

export type Core = typeof import('@supabase/pg-delta/core');

export interface Sides {
  readonly base: FactBase;
  readonly theirs: FactBase;
  readonly ours: FactBase;
}

/**
 * Kinds of schema objects that are not merged. Roles and memberships belong to the cluster, and subscriptions are
 * disabled in branches.
 */
const NOT_MERGED: ReadonlySet<string> = new Set(['membership', 'role', 'subscription']);
/**
 * Kinds of schema entries, such as comments and grants, that are dropped together with the object that they describe.
 */
const SATELLITES: ReadonlySet<string> = new Set(['acl', 'comment', 'default', 'securityLabel']);

/** Returns the merged schema. `isWritten` returns true if the target has new values in the given table or column. */
export function mergeFacts(
  core: Core,
  sides: Sides,
  conflicts: Conflicts,
  isWritten: (id: StableId) => boolean,
): FactBase {
  return new FactMerge(core, sides, conflicts, isWritten).run();
}

class FactMerge {
  readonly #core: Core;
  readonly #sides: Sides;
  readonly #conflicts: Conflicts;
  readonly #isWritten: (id: StableId) => boolean;
  readonly #facts: Map<string, Fact>;
  readonly #edges: Map<string, DependencyEdge>;
  /** The schema objects for which the merge retains the target's version although the source changed them. */
  readonly #retained = new Set<string>();

  constructor(core: Core, sides: Sides, conflicts: Conflicts, isWritten: (id: StableId) => boolean) {
    this.#core = core;
    this.#sides = sides;
    this.#conflicts = conflicts;
    this.#isWritten = isWritten;
    this.#facts = new Map(sides.ours.facts().map((fact) => [core.encodeId(fact.id), fact]));
    this.#edges = new Map(sides.ours.edges.map((edge) => [this.#edgeKey(edge), edge]));
  }

  run(): FactBase {
    const deltas = this.#core.diff(this.#sides.base, this.#sides.theirs);
    const removed: Fact[] = [];
    for (const delta of deltas) {
      if (delta.verb === 'add') {
        if (this.#isScriptComment(delta.fact)) continue;
        // Roles are normally not merged, but add one that the target lacks, because merged objects may belong to it
        // (new-roles.ts).
        const { id } = delta.fact;
        if (id.kind === 'role' ? !this.#sides.ours.has(id) : !NOT_MERGED.has(id.kind)) this.#add(delta.fact);
      } else if (delta.verb === 'remove' && !NOT_MERGED.has(delta.fact.id.kind)) {
        // pg-delta reports an object that moved to another parent as a `remove` and an `add`. Skip the `remove`,
        // because the `add` performs the move.
        if (!this.#sides.theirs.has(delta.fact.id)) removed.push(delta.fact);
      } else if (delta.verb === 'set' && !NOT_MERGED.has(delta.id.kind)) {
        this.#set(delta.id, delta.attr, delta.from ?? null, delta.to ?? null);
      }
    }
    // Process dropped objects before their parts, such as columns, so that if the merge retains an object, it retains
    // the parts too.
    const depthOf = ({ parent }: Fact): number =>
      parent === undefined ? 0 : 1 + depthOf(this.#sides.base.get(parent)!);
    for (const { fact } of removed
      .map((each) => ({ fact: each, depth: depthOf(each) }))
      .sort((a, b) => a.depth - b.depth)) {
      this.#remove(fact);
    }
    for (const delta of deltas) {
      if ((delta.verb !== 'link' && delta.verb !== 'unlink') || this.#isRetained(delta.edge.from)) continue;
      if (delta.verb === 'link') this.#edges.set(this.#edgeKey(delta.edge), delta.edge);
      else this.#edges.delete(this.#edgeKey(delta.edge));
    }
    this.#dropOrphans();
    return this.#core.buildFactBase([...this.#facts.values()], [...this.#edges.values()]);
  }

  /** The extension's script writes the comments on its new objects, which only a superuser could set again. */
  #isScriptComment(fact: Fact): boolean {
    const { base, theirs } = this.#sides;
    return fact.id.kind === 'comment' && !base.has(fact.parent!) && isOfExtension(theirs, fact);
  }

  #add(fact: Fact): void {
    const key = this.#core.encodeId(fact.id);
    const ours = this.#facts.get(key);
    const was = this.#sides.base.get(fact.id);
    if (ours === undefined || (was !== undefined && this.#isSame(ours, was)) || hasLabelsOf(fact, ours)) {
      this.#facts.set(key, fact);
    } else if (!this.#isSame(ours, fact) && !hasLabelsOf(ours, fact) && !this.#mergePrivileges(fact.id)) {
      const sides = { ours: this.#show(ours), theirs: this.#show(fact) };
      this.#decide(fact.id, sides, conflictMessage('createdInBoth', fact.id.kind), () => this.#facts.set(key, fact));
    }
  }

  #remove(fact: Fact): void {
    const key = this.#core.encodeId(fact.id);
    const ours = this.#facts.get(key);
    if (ours === undefined) return;
    const drop = (): void => void this.#facts.delete(key);
    if (fact.parent !== undefined && this.#isRetained(fact.parent)) {
      this.#retained.add(key);
    } else if (!this.#isSame(ours, fact) && !this.#mayDiscardChange(fact)) {
      const sides = { base: this.#show(fact), ours: this.#show(ours), theirs: null };
      this.#decide(fact.id, sides, conflictMessage('changedInTargetDroppedInSource', fact.id.kind), drop);
    } else if (this.#isWritten(fact.id)) {
      const kind = fact.id.kind === 'column' ? 'column_missing' : 'schema';
      this.#decide(fact.id, {}, conflictMessage('writtenInTargetDroppedInSource', fact.id.kind), drop, kind);
    } else {
      drop();
    }
  }

  /**
   * Returns true if the target's change to a grant, comment or default can be discarded without a conflict. There are
   * two such cases. The source dropped the object that has the grant, comment or default. Or the target changed a
   * column's type, which explains the change to that column's default.
   */
  #mayDiscardChange({ id, parent }: Fact): boolean {
    if (!SATELLITES.has(id.kind)) return false;
    const { base, theirs, ours } = this.#sides;
    const typeIn = (side: FactBase): unknown => side.get(parent!)?.payload['type'];
    return !theirs.has(parent!) || (id.kind === 'default' && typeIn(ours) !== typeIn(base));
  }

  #set(id: StableId, attribute: string, from: unknown, to: unknown): void {
    if (isSameValue(attribute, from, to)) return;
    const key = this.#core.encodeId(id);
    const ours = this.#facts.get(key);
    if (ours === undefined) {
      const sides = { base: textOf(from), ours: null, theirs: textOf(to) };
      this.#decide(id, sides, conflictMessage('droppedInTargetChangedInSource', id.kind), undefined);
      return;
    }
    if (this.#mergePrivileges(id)) return;
    const is = ours.payload[attribute] ?? null;
    const take = (value = to): void => {
      this.#facts.set(key, { ...ours, payload: { ...ours.payload, [attribute]: value as never } });
    };
    if (isSameValue(attribute, is, to)) return;
    if (isSameValue(attribute, is, from)) return take();
    if (id.kind === 'type' && attribute === 'values' && [from, to, is].every((each) => Array.isArray(each))) {
      const [was, there, here] = [from, to, is] as [string[], string[], string[]];
      // Merge an enum's labels only if neither side reordered them, because reordering creates a different type.
      if (
        [there, here].every((labels) =>
          areAmong(
            was.filter((label) => labels.includes(label)),
            labels,
          ),
        )
      )
        return take(mergeLabels(was, there, here));
    }
    const sides = { base: textOf(from), ours: textOf(is), theirs: textOf(to) };
    this.#decide(id, sides, conflictMessage('changedInBoth', id.kind, attribute), take);
  }

  /**
   * Merges a grant that both sides have. Returns false if the schema entry is not a grant, or if its privileges cannot
   * be merged.
   */
  #mergePrivileges(id: StableId): boolean {
    const { base, theirs, ours } = this.#sides;
    // Do not merge the privileges of an object that both sides created. Without a version in the merge base, a
    // privilege that one side revoked cannot be told apart from one that the other side granted.
    if (id.kind !== 'acl' || !base.has(theirs.get(id)!.parent!)) return false;
    const merged = mergePrivileges(base.get(id), theirs.get(id)!, ours.get(id)!);
    if (merged !== undefined) this.#facts.set(this.#core.encodeId(id), merged);
    return merged !== undefined;
  }

  /**
   * Applies a schema conflict's resolution, or reports the conflict if it has none. `take` applies the source's
   * version, and is undefined if that is impossible.
   */
  #decide(
    id: StableId,
    sides: Pick<FoundConflict, 'base' | 'ours' | 'theirs'>,
    why: ConflictMessage,
    take: (() => void) | undefined,
    kind: FoundConflict['kind'] = 'schema',
  ): void {
    const shown = Object.entries(sides).map(([side, text]) => [side, text && redacted(text)] as const);
    const message = id.kind === 'acl' ? why.message.replace('acl', () => `privileges of ${id.grantee}`) : why.message;
    const conflict = { ...subjectOf(id), ...Object.fromEntries(shown), kind, ...why, message };
    const side = this.#conflicts.sideOf(conflict);
    if (side === 'theirs' && take !== undefined) take();
    else if (side === 'ours') this.#retained.add(this.#core.encodeId(id));
    else this.#conflicts.add(conflict, take === undefined ? ['ours'] : BOTH_SIDES);
  }

  /**
   * Handles a part, such as a column, that one side added to an object that the other side dropped. Removes the part
   * from the merged schema, and reports a conflict.
   */
  #dropOrphans(): void {
    for (let found = true; found;) {
      found = false;
      for (const [key, fact] of this.#facts) {
        if (this.#partOf(fact).every((whole) => this.#facts.has(this.#core.encodeId(whole)))) continue;
        const { id } = fact;
        found = true;
        this.#facts.delete(key);
        if (SATELLITES.has(id.kind)) continue;
        const [side, why] = this.#sides.ours.has(id)
          ? (['theirs', 'orphanInTarget'] as const)
          : (['ours', 'orphanInSource'] as const);
        const conflict = { ...subjectOf(id), ...conflictMessage(why, id.kind) };
        if (this.#conflicts.sideOf(conflict) !== side) this.#conflicts.add(conflict, [side]);
      }
    }
  }

  /**
   * Returns the objects without which the given schema object cannot exist. For a partition or an inheriting table,
   * that includes the parent table.
   */
  #partOf({ parent, payload }: Fact): StableId[] {
    const of = payload['parentTable'] as { readonly schema: string; readonly name: string } | null | undefined;
    const table: StableId[] = of ? [{ kind: 'table', ...of }] : [];
    // Skip a parent table that belongs to an extension, because pg-delta does not list an extension's objects.
    const known = table.filter((id) => this.#sides.ours.has(id) || this.#sides.theirs.has(id));
    return [...(parent === undefined ? [] : [parent]), ...known];
  }

  #isRetained(id: StableId): boolean {
    return this.#retained.has(this.#core.encodeId(id));
  }

  #isSame(a: Fact, b: Fact): boolean {
    const hashOf = ({ payload }: Fact): string => {
      const entries = Object.entries(payload).map(([name, value]) => [name, stableValue(name, value)] as const);
      return this.#core.contentHash(Object.fromEntries(entries));
    };
    return hashOf(a) === hashOf(b);
  }

  #show({ payload }: Fact): string {
    return typeof payload['def'] === 'string' ? payload['def'] : this.#core.canonicalize(payload);
  }

  #edgeKey({ from, kind, to }: DependencyEdge): string {
    return `${this.#core.encodeId(from)}|${kind}|${this.#core.encodeId(to)}`;
  }
}

/** For an enum that both sides created: returns true if the first has all labels of the second, in the same order. */
function hasLabelsOf({ id, payload }: Fact, other: Fact): boolean {
  const [all, some] = [payload['values'], other.payload['values']];
  return id.kind === 'type' && Array.isArray(all) && Array.isArray(some) && areAmong(some as string[], all as string[]);
}

export function subjectOf(id: StableId): Pick<FoundConflict, 'kind' | 'schema' | 'table' | 'column'> {
  if ('target' in id) return subjectOf(id.target);
  const schema = 'schema' in id && id.schema !== null ? id.schema : '';
  const name = 'name' in id ? id.name : '';
  if (id.kind === 'userMapping') return { kind: 'schema', schema, table: id.server, column: id.role };
  if (id.kind === 'typeAttribute') return { kind: 'schema', schema, table: id.type, column: name };
  if ('table' in id) return { kind: 'schema', schema, table: id.table, ...(name === '' ? {} : { column: name }) };
  return { kind: 'schema', schema, table: name };
}

function isSameValue(attribute: string, a: unknown, b: unknown): boolean {
  return textOf(stableValue(attribute, a)) === textOf(stableValue(attribute, b));
}

function stableValue<T>(attribute: string, value: T): T | string {
  return typeof value === 'string' && PRINTED_ATTRIBUTES.has(attribute) ? stableDefinition(value) : value;
}

function textOf(value: unknown): string | null {
  return value === null || typeof value === 'string' ? value : JSON.stringify(value);
}
