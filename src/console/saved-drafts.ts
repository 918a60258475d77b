/**
 * Keeps a draft of masking rules in the browser for each source branch, so that a review survives a reload. A draft
 * ends when it is applied or discarded, because it could later restore a withdrawn rule, and at sign-out, because it
 * can hold constants and a password. A review saves itself when its page closes, which must not undo such an end.
 */
const PREFIX = 'strata-rules-';

type Store = Pick<Storage, 'getItem' | 'setItem' | 'removeItem' | 'key' | 'length'>;

export class SavedDrafts {
  readonly #store: Store;
  readonly #isSignedIn: () => boolean;
  readonly #ended = new Map<string, string>();

  constructor(store: Store, isSignedIn: () => boolean) {
    this.#store = store;
    this.#isSignedIn = isSignedIn;
  }

  load(sourceId: string): string {
    return this.#store.getItem(PREFIX + sourceId) ?? '';
  }

  /** Throws if the browser's storage is full. */
  save(sourceId: string, text: string): void {
    if (this.#ended.get(sourceId) === text) this.#store.removeItem(PREFIX + sourceId);
    else if (this.#isSignedIn()) this.#store.setItem(PREFIX + sourceId, text);
  }

  /** Ends the draft with this text. Later edits are a new draft. */
  end(sourceId: string, text: string): void {
    this.#ended.set(sourceId, text);
    if (this.load(sourceId) === text) this.#store.removeItem(PREFIX + sourceId);
  }

  removeAll(): void {
    const keys = Array.from({ length: this.#store.length }, (_, index) => this.#store.key(index)!);
    for (const key of keys) if (key.startsWith(PREFIX)) this.#store.removeItem(key);
  }
}
