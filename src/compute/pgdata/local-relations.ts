/** Measures a running compute's unlogged and temporary relations, whose changes exist only in its data directory. */
import { readdir, stat } from 'node:fs/promises';
import { join } from 'node:path';
import { PAGE_MAP_FILE } from './cache-manifest.ts';
import { unloggedRelationsOf } from './page-map.ts';

export class LocalRelations {
  readonly #instanceDir: string;
  /** The unlogged relations that the compute started with, as `database/relation`. Their init forks have no file. */
  #inherited: ReadonlySet<string> | undefined;

  constructor(instanceDir: string) {
    this.#instanceDir = instanceDir;
  }

  async hasUnlogged(): Promise<boolean> {
    if (this.#readInherited().size > 0) return true;
    const base = join(this.#instanceDir, 'data', 'base');
    for (const database of await namesIn(base))
      if ((await namesIn(join(base, database))).some((name) => name.endsWith('_init'))) return true;
    return false;
  }

  /** Postgres may remove files and directories meanwhile. */
  async bytes(): Promise<number> {
    const inherited = this.#readInherited();
    const base = join(this.#instanceDir, 'data', 'base');
    let bytes = 0;
    for (const database of (await namesIn(base)).filter((name) => /^\d+$/.test(name))) {
      const names = await namesIn(join(base, database));
      const created = new Set(names.filter((name) => name.endsWith('_init')).map((name) => parseInt(name)));
      // The name of a temporary relation's file begins with `t`, and that of any other with its number.
      const isLocal = (name: string): boolean =>
        name.startsWith('t') || created.has(parseInt(name)) || inherited.has(`${database}/${parseInt(name)}`);
      for (const name of names.filter(isLocal)) {
        bytes += (await stat(join(base, database, name)).catch(() => undefined))?.size ?? 0;
      }
    }
    return bytes;
  }

  #readInherited(): ReadonlySet<string> {
    return (this.#inherited ??= unloggedRelationsOf(join(this.#instanceDir, PAGE_MAP_FILE)));
  }
}

function namesIn(directory: string): Promise<string[]> {
  return readdir(directory).catch(() => []);
}
