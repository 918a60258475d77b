/**
 * Works out which columns of a statement are *bound*: in every row that can affect the result, the column is equal to
 * a constant or parameter, or is NULL. The analysis adds rules of the form "if these are bound, that one is bound".
 */
import type { KeySource, KeyType } from '../keys.ts';

/** One occurrence of a column, or an expression, whose type can be a shard key. */
export class Slot {
  /**
   * The shard key type of the expression. Undefined for a string constant or a parameter, which takes the type of its
   * context.
   */
  readonly type: KeyType | undefined;
  readonly #source: KeySource | undefined;
  /**
   * The columns or expressions that fix this one to a single value. Undefined until it is known to equal a constant or
   * parameter.
   */
  #reasons: readonly Slot[] | undefined;
  readonly #waiting: Rule[] = [];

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
   * Marks this column or expression as fixed to a constant or parameter as soon as all `reasons` are. A reason that is
   * missing or has another type has no effect.
   */
  bindTo(reasons: readonly (Slot | undefined)[]): void {
    if (!reasons.every((reason) => reason !== undefined) || !reasons.every((reason) => this.#accepts(reason))) return;
    const unbound = reasons.filter((reason) => !reason.isBound);
    const rule: Rule = { slot: this, reasons, missing: unbound.length };
    for (const reason of unbound) reason.#waiting.push(rule);
    const ready = rule.missing === 0 ? [rule] : [];
    for (const { slot, reasons: because } of ready) {
      if (slot.isBound) continue;
      slot.#reasons = because;
      for (const waiting of slot.#waiting) if (--waiting.missing === 0) ready.push(waiting);
    }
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
