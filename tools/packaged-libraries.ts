/**
 * Compiles the native libraries that `npm pack` includes, for this machine's architecture and the oldest supported
 * glibc. The headers and libraries of that glibc are conda-forge's sysroot, which is pinned here and downloaded once.
 */
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { allDone } from '../src/base/concurrency/all-done.ts';
import { buildPortableLibrary } from '../src/base/native-library.ts';
import type { Archive } from '../src/compute/packages/catalog.ts';
import { unpackArchive } from '../src/compute/packages/conda-archive.ts';
import { openSource } from '../src/compute/packages/source.ts';
import { NATIVE_LIBRARIES } from './native-libraries.ts';

const SYSROOTS: Readonly<Record<string, { readonly path: string; readonly archives: readonly Archive[] }>> = {
  x64: {
    path: 'x86_64-conda-linux-gnu/sysroot',
    archives: [
      {
        path: 'noarch/sysroot_linux-64-2.28-h4ee821c_9.conda',
        sha256: 'c47299fe37aebb0fcf674b3be588e67e4afb86225be4b0d452c7eb75c086b851',
        sizeBytes: 24008591,
      },
      {
        path: 'noarch/kernel-headers_linux-64-4.18.0-he073ed8_9.conda',
        sha256: '41557eeadf641de6aeae49486cef30d02a6912d8da98585d687894afd65b356a',
        sizeBytes: 1278712,
      },
    ],
  },
  arm64: {
    path: 'aarch64-conda-linux-gnu/sysroot',
    archives: [
      {
        path: 'noarch/sysroot_linux-aarch64-2.28-h585391f_9.conda',
        sha256: '1bd2db6b2e451247bab103e4a0128cf6c7595dd72cb26d70f7fadd9edd1d1bc3',
        sizeBytes: 23644746,
      },
      {
        path: 'noarch/kernel-headers_linux-aarch64-4.18.0-h05a177a_18.conda',
        sha256: '99731884b26d5801c931f6ed4e1d40f0d1b2efc60ab2d1d49e9b3a6508a390df',
        sizeBytes: 1113306,
      },
    ],
  },
};
/** These directories are most of the sysroot. */
const UNUSED = /\/(locale|gconv|share|s?bin|libexec)\//;

export async function buildPackagedLibraries(target: string): Promise<void> {
  const { path, archives } = SYSROOTS[process.arch]!;
  const directory = mkdtempSync(join(tmpdir(), 'strata-sysroot-'));
  try {
    for (const archive of archives) {
      const bytes = await openSource().read(archive, () => {});
      const isWanted = (file: string): boolean => file.startsWith(path) && !UNUSED.test(file);
      await unpackArchive(archive.path, bytes, directory, directory, isWanted);
    }
    await allDone(NATIVE_LIBRARIES.map((sources) => buildPortableLibrary(sources, join(directory, path), target)));
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}
