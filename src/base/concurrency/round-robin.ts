/** A queue whose groups take turns. Within a group, items keep their order of arrival. No method visits all items. */
export class RoundRobin<Item> {
  /** The groups that have items, in the order of their turns. */
  readonly #groups = new Map<string, Set<Item>>();
  #size = 0;

  get size(): number {
    return this.#size;
  }

  add(group: string, item: Item): void {
    this.#groups.set(group, (this.#groups.get(group) ?? new Set<Item>()).add(item));
    this.#size++;
  }

  delete(group: string, item: Item): void {
    const items = this.#groups.get(group);
    if (items?.delete(item) !== true) return;
    this.#size--;
    if (items.size === 0) this.#groups.delete(group);
  }

  /** Removes and returns the oldest item of the next group, and moves that group to the end. */
  take(): Item | undefined {
    const [first] = this.#groups;
    if (first === undefined) return undefined;
    const [group, items] = first;
    const [item] = items;
    this.#groups.delete(group);
    this.#groups.set(group, items);
    this.delete(group, item!);
    return item;
  }
}
