/**
 * Works out which columns of a statement are *bound*. A column is bound if it equals a constant or parameter, or is
 * NULL, in every row that can affect the result. The analysis collects rules of the form "if columns A and B are bound,
 * then column C is bound".
 */
import type { KeySource, KeyType } from '../keys.ts';

/**
 * One occurrence of a column or expression in the shard key analysis. It records whether that occurrence is known to
 * equal a single constant or parameter. Only types that can be shard keys are tracked.
 */
export class Slot {
  /**
   * The shard key type of the expression. Undefined for a string constant or a parameter, which takes the type of its
   * context.
   */
  readonly type: KeyType | undefined;
  /**
   * Set for a column whose values each belong to one shard key (schema/implied-keys.ts). `key` tracks that shard key.
   * An equality of two columns with the same `origin` is also an equality of their keys.
   */
  owner: { readonly origin: string; readonly key: Slot } | undefined;
  readonly #source: KeySource | undefined;
  /**
   * Why this expression is known to have a single value: the single-valued columns or expressions that it equals. Empty
   * for a constant or a parameter, which needs no reason. Undefined if it is not known to have a single value.
   */
  #reasons: readonly Slot[] | undefined;
  /** The inference rules that have this expression among their premises. */
  readonly #rules: Rule[] = [];

  constructor(type: KeyType | undefined, source?: KeySource) {
    this.type = type;
    this.#source = source;
    this.#reasons = source === undefined ? undefined : [];
  }

  /** Returns the constants and parameters that the given columns or expressions are known to equal. */
  static sourcesOf(slots: readonly Slot[]): KeySource[] {
    const sources = new Map<string, KeySource>();
    const seen = new Set(slots);
    for (const slot of seen) {
      if (slot.#source !== undefined) sources.set(JSON.stringify(slot.#source), slot.#source);
      for (const reason of slot.#reasons ?? []) seen.add(reason);
    }
    return [...sources.values()];
  }

  get isBound(): boolean {
    return this.#reasons !== undefined;
  }

  /**
   * Adds an inference rule to the shard key analysis: if every column or expression in `reasons` is known to have a
   * single value, then this one has a single value too. Does nothing if an element of `reasons` is undefined or has an
   * incompatible type.
   */
  bindTo(reasons: readonly (Slot | undefined)[]): void {
    if (!reasons.every((reason) => reason !== undefined) || !reasons.every((reason) => this.#accepts(reason))) return;
    const { owner } = this;
    if (owner !== undefined && reasons.every((reason) => reason.owner?.origin === owner.origin))
      owner.key.bindTo(reasons.map((reason) => reason.owner!.key));
    const rule: Rule = { slot: this, reasons, missing: reasons.filter((reason) => !reason.isBound).length };
    for (const reason of reasons) reason.#rules.push(rule);
    const ready = rule.missing === 0 ? [rule] : [];
    for (const { slot, reasons: because } of ready) {
      if (slot.isBound) continue;
      slot.#reasons = because;
      for (const waiting of slot.#rules) if (--waiting.missing === 0) ready.push(waiting);
    }
  }

  /**
   * Returns the columns that would be known to equal this one if it had a single value. Equalities that follow only
   * from constants and parameters are ignored.
   */
  implied(): Set<Slot> {
    const found = new Set<Slot>([this]);
    const counts = new Map<Rule, number>();
    for (const slot of found) {
      for (const rule of slot.#rules) {
        counts.set(rule, (counts.get(rule) ?? 0) + 1);
        if (counts.get(rule) === rule.reasons.length) found.add(rule.slot);
      }
    }
    return found;
  }

  #accepts(other: Slot): boolean {
    return other.type === undefined || other.type === this.type;
  }
}

interface Rule {
  readonly slot: Slot;
  readonly reasons: readonly Slot[];
  missing: number;
}
