/** Decides which rule applies at each position of a document, whatever its syntax. */
import type { ValueMask } from '../scalar-mask.ts';
import { isPersonalKey } from '../scramble.ts';

export interface Scalar {
  /** Only a constant has the type `json`. Its text is any JSON value. */
  readonly type: 'string' | 'number' | 'boolean' | 'null' | 'json';
  readonly text: string;
}

/** A rule, ready to apply. */
export interface Action {
  /** `replace` is for `null` and `constant`, which also replace a whole object or array. */
  readonly kind: 'keep' | 'replace' | 'mask' | 'scramble';
  readonly apply: (scalar: Scalar) => Scalar;
}

export interface Path {
  readonly steps: readonly string[];
  readonly action: Action;
  /** False if the last step that matched was `*`. */
  readonly isNamed: boolean;
}

/** What all positions of a document share. */
export interface Context {
  readonly scramble: Action;
  /** Masks the document that a string contains. Returns undefined if it contains none. */
  readonly embedded: (text: string, position: Position) => string | undefined;
}

export const NULL: Scalar = { type: 'null', text: 'null' };

export class Position {
  readonly #context: Context;
  /** The rest of each path that leads through this position. */
  readonly #deeper: readonly Path[];
  readonly #own: Action | undefined;
  /** The action of the longest path that leads to or above this position. Undefined removes the value. */
  readonly action: Action | undefined;

  /** `paths` has the rest of each path that leads to or through the position, the most specific first. */
  constructor(context: Context, paths: readonly Path[], inherited: Action | undefined) {
    this.#context = context;
    this.#deeper = paths.filter(({ steps }) => steps.length > 0);
    this.#own = paths.find(({ steps }) => steps.length === 0)?.action;
    this.action = this.#own ?? inherited;
  }

  /** False if an object or array here is replaced or removed as a whole. Pass it to `replacement` then. */
  get isEntered(): boolean {
    return this.#deeper.length > 0 || (this.action !== undefined && this.action.kind !== 'replace');
  }

  get isKept(): boolean {
    return this.#deeper.length === 0 && this.action?.kind === 'keep';
  }

  /** Returns true if both positions treat every value alike. */
  equals(other: Position): boolean {
    const isSame = (path: Path, at: number): boolean => {
      const { action, steps, isNamed } = other.#deeper[at]!;
      return path.action === action && path.isNamed === isNamed && String(path.steps) === String(steps);
    };
    return this.action === other.action && this.#deeper.length === other.#deeper.length && this.#deeper.every(isSame);
  }

  /** Returns the position at which everything is scrambled. */
  scrambled(): Position {
    return new Position(this.#context, [], this.#context.scramble);
  }

  /** `names` are the spellings of the child's key or index. */
  child(names: readonly string[], isInArray: boolean): Position {
    if (this.#deeper.length === 0) return this;
    const paths = this.#deeper.flatMap((each) => {
      const [step, ...steps] = each.steps as [string, ...string[]];
      const isNamed = names.includes(step);
      if (isNamed || step === '*') return [{ ...each, steps, isNamed }];
      // A key applies to the elements of an array too, as in the lax mode of SQL/JSON paths.
      return isInArray && !/^\d+$/.test(step) ? [each] : [];
    });
    return new Position(this.#context, paths, this.action);
  }

  /** Returns true if a path names this child, other than by `*`. */
  names(name: string): boolean {
    return this.#deeper.some(({ steps }) => steps[0] === name);
  }

  /** Returns the key that the child `name` gets. Only a key that is personal, and that no path names, can change. */
  key(name: string): string {
    const paths = this.#deeper.filter(({ steps: [step] }) => step === '*' || step === name);
    const isScrambled = this.action?.kind === 'scramble' || paths.some(({ action }) => action.kind === 'scramble');
    if (!isScrambled || !isPersonalKey(name) || this.names(name)) return name;
    return this.#context.scramble.apply({ type: 'string', text: name }).text;
  }

  /** Returns what replaces an object or array that is not entered, or undefined to remove it. */
  replacement(): Scalar | undefined {
    return this.action?.apply({ type: 'string', text: '' });
  }

  /** Returns the masked scalar, or undefined to remove it. */
  scalar(scalar: Scalar): Scalar | undefined {
    // A path expects an object here. The value may be that object in an unknown encoding, so it must not be copied.
    const isUnexpected = this.#own === undefined && this.#deeper.some(({ isNamed }) => isNamed);
    // Reading a string as a document shows its keys. Do that only for `scramble`, or if the string would be kept whole.
    const isRead =
      [this, ...this.#deeper].some(({ action }) => action?.kind === 'scramble') ||
      (this.action?.kind === 'keep' && !this.isKept && !isUnexpected);
    const text = scalar.type === 'string' && isRead ? this.#context.embedded(scalar.text, this) : undefined;
    if (text !== undefined) return { type: 'string', text };
    return isUnexpected && this.action?.kind !== 'scramble' ? NULL : this.action?.apply(scalar);
  }
}

/** Returns an action that masks strings and numbers. A string for which `ofString` has no result becomes null. */
export function maskAction(
  kind: 'mask' | 'scramble',
  ofString: (text: string) => string | undefined,
  ofNumber: ValueMask,
): Action {
  const apply = (scalar: Scalar): Scalar => {
    if (scalar.type !== 'string' && scalar.type !== 'number') return scalar;
    const text = (scalar.type === 'string' ? ofString : ofNumber)(scalar.text);
    return text === undefined ? NULL : { type: scalar.type, text };
  };
  return { kind, apply };
}
