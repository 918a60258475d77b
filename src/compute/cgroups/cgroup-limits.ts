/** Finds limits that an administrator has set on a cgroup or its ancestors, such as systemd's `MemoryMax=`. */
import { readFile } from 'node:fs/promises';
import { dirname, join } from 'node:path';

/** Each limit file, with a pattern for its contents when no limit is set. */
const LIMITS = { 'cpu.max': /^max /, 'cpuset.cpus': /^$/, 'memory.high': /^max$/, 'memory.max': /^max$/ };

/**
 * Describes the first limit on the cgroup `path` or an ancestor, excluding the root `top`. Returns undefined if there
 * is none.
 */
export async function limitOf(top: string, path: string): Promise<string | undefined> {
  for (let group = path; group !== '/'; group = dirname(group)) {
    for (const [name, isUnlimited] of Object.entries(LIMITS)) {
      const file = join(top, group, name);
      const value = await readFile(file, 'utf8').then(
        (text) => text.trim(),
        () => undefined, // A missing limit file means that the cgroup has no such limit.
      );
      if (value !== undefined && !isUnlimited.test(value)) return `${file}: ${value}`;
    }
  }
  return undefined;
}
