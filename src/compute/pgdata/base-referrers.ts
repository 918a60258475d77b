/**
 * The compute directories whose page maps refer to one base (bases.ts). A directory is removed in many ways, such as a
 * deletion, a reset, a crash or the disk budget, so the file system is asked whether it still exists.
 */
import { existsSync } from 'node:fs';

export class BaseReferrers {
  /** In the order of their next check. */
  readonly #directories = new Set<string>();

  add(directory: string): void {
    // Check two earlier directories, so that removed ones do not accumulate.
    const [first, second] = this.#directories;
    for (const earlier of [first, second]) {
      if (earlier === undefined) break;
      this.#directories.delete(earlier);
      if (existsSync(earlier)) this.#directories.add(earlier);
    }
    this.#directories.add(directory);
  }

  move(from: string, to: string): void {
    if (this.#directories.delete(from)) this.#directories.add(to);
  }

  areGone(): boolean {
    for (const directory of this.#directories) {
      if (existsSync(directory)) return false;
      this.#directories.delete(directory);
    }
    return true;
  }
}
