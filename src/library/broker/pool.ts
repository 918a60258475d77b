/** A pool of unused copies of one template database, with running computes. Each copy is given to only one test. */
import type { Database, Recycle } from './session.ts';

export interface PoolSource {
  create(): Promise<Database>;
  wake(database: Database): Promise<void>;
  warm(database: Database): Promise<void> | undefined;
  delete(database: Database): Promise<void>;
  recyclerOf(database: Database): Recycle | undefined;
}

/**
 * Delay before refilling the pool of spare test databases, because starting a compute would slow down the first
 * connection to the database just leased.
 */
const REFILL_DELAY_MS = 30;
const IDLE_MS = 120_000;
const RECYCLED_MAX = 16;

export class Pool {
  readonly #source: PoolSource;
  /** Spare databases, oldest first. The last one may still be starting. */
  readonly #spares: Promise<Database>[] = [];
  /**
   * Released test databases that are being reset for reuse, and have no compute. A promise resolves to undefined if its
   * branch had to be deleted instead.
   */
  readonly #recycled: Promise<Database | undefined>[] = [];
  readonly #recyclers = new WeakMap<Database, Recycle>();
  #size = 0;
  #isFilling = false;
  #isDrained = false;
  #usedAtMs = Date.now();

  constructor(source: PoolSource) {
    this.#source = source;
  }

  fill(size: number): void {
    this.#size = size;
    this.#noteUse();
    void this.#refill();
  }

  take(): Promise<Database> {
    this.#noteUse();
    if (this.#size > 0) setTimeout(() => void this.#refill(), REFILL_DELAY_MS).unref();
    return this.#spares.shift() ?? this.#create();
  }

  /** Resets a released test database for reuse. Returns false if the caller must delete it instead. */
  recycle(database: Database): boolean {
    const recycle = this.#recyclers.get(database);
    if (recycle === undefined || this.#isDrained || this.#recycled.length >= RECYCLED_MAX) return false;
    const recycling = recycle(database);
    if (recycling === undefined) return false;
    const finish = async (next: Database | undefined): Promise<Database | undefined> => {
      if (next !== undefined) this.#recyclers.set(next, recycle);
      else await this.#source.delete(database).catch(() => {}); // An undeleted branch expires anyway.
      return next;
    };
    this.#recycled.push(recycling.then(finish, () => finish(undefined)));
    return true;
  }

  drainIfIdle(): void {
    if (Date.now() - this.#usedAtMs > IDLE_MS) void this.drain();
  }

  /**
   * Deletes the spare test databases, leaving the pool empty until its next use. Never rejects, because an undeleted
   * spare expires anyway.
   */
  async drain(): Promise<void> {
    this.#isDrained = true;
    const unused = [...this.#spares.splice(0), ...this.#recycled.splice(0)];
    await Promise.allSettled(unused.map((each) => each.then((database) => database && this.#source.delete(database))));
  }

  async #create(): Promise<Database> {
    const recycled = await this.#recycled.shift();
    if (recycled !== undefined) return recycled;
    const database = await this.#source.create();
    const recycle = this.#source.recyclerOf(database);
    if (recycle !== undefined) this.#recyclers.set(database, recycle);
    return database;
  }

  #noteUse(): void {
    // Discard the spare test databases after a long idle time, because their branches may have expired while the
    // machine was asleep.
    this.drainIfIdle();
    this.#isDrained = false;
    this.#usedAtMs = Date.now();
  }

  /**
   * Refills the pool of spare test databases one compute at a time, which leaves CPU for the tests. After a failure,
   * the next lease tries again.
   */
  async #refill(): Promise<void> {
    if (this.#isFilling) return;
    this.#isFilling = true;
    while (!this.#isDrained && this.#spares.length < this.#size) {
      const spare: Promise<Database> = this.#create().then(async (database) => {
        // Starting a spare test database's compute early is best effort. If the database was leased meanwhile, or if
        // the start fails, its first connection wakes it.
        if (this.#spares.includes(spare)) await this.#source.wake(database).catch(() => {});
        if (this.#spares.includes(spare)) await this.#source.warm(database)?.catch(() => {});
        return database;
      });
      this.#spares.push(spare);
      try {
        await spare;
      } catch {
        if (this.#spares.at(-1) === spare) void this.#spares.pop();
        break;
      }
    }
    this.#isFilling = false;
  }
}
