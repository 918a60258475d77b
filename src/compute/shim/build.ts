/** Compiles the page shim. */
import { buildNativeLibrary, type NativeSources } from '../../base/native-library.ts';

export const SHIM_SOURCES: NativeSources = {
  title: 'the page shim',
  prefix: 'strata-shim-',
  directory: import.meta.dirname,
  subdirectories: ['buffers', 'internals', 'lending', 'locks', 'pages', 'privileges', 'routed', 'sessions', 'wal'],
  // Disable _FORTIFY_SOURCE. It makes the libc headers define `read` and others as inline functions, which the shim
  // could not redefine. The test runner adds the flags of the sanitizers, one per line.
  flags: ['-U_FORTIFY_SOURCE', ...(process.env['STRATA_TEST_SHIM_FLAGS']?.split('\n') ?? [])],
};

/** Builds the shim in `directory` if necessary (base/native-library.ts), and returns the library's path. */
export function buildShim(directory: string): Promise<string> {
  return buildNativeLibrary(SHIM_SOURCES, directory);
}
