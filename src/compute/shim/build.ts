/** Compiles the page shim. */
import { buildNativeLibrary, type NativeSources } from '../../base/native-library.ts';

export const SHIM_SOURCES: NativeSources = {
  title: 'the page shim',
  prefix: 'strata-shim-',
  directory: import.meta.dirname,
  subdirectories: ['internals', 'pages', 'privileges', 'sessions', 'wal'],
  flags: ['-U_FORTIFY_SOURCE'], // with fortified headers `read` and others would be inline functions, which cannot be defined anew
};

/** The path of the shim in `directory` (base/native-library.ts). */
export function buildShim(directory: string): Promise<string> {
  return buildNativeLibrary(SHIM_SOURCES, directory);
}
