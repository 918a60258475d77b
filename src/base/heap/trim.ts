/** Compiles trim.c and loads it into this process on first use. */
import { loadAddon, type NativeSources, NODE_HEADERS } from '../native-library.ts';

export const TRIM_SOURCES: NativeSources = {
  title: 'the heap trimming addon',
  prefix: 'strata-trim-',
  directory: import.meta.dirname,
  headers: NODE_HEADERS,
};

let addon: { trim(): void } | undefined;

/** Returns libc's free memory to the system. Throws if the addon cannot be loaded from any of the directories. */
export async function trimHeap(libraryDirs: readonly string[]): Promise<void> {
  addon ??= await loadAddon<{ trim(): void }>(TRIM_SOURCES, libraryDirs);
  addon.trim();
}
