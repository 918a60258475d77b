/**
 * Builds `dist/`, which replaces `src/` in the npm package. It is JavaScript, because Node does not strip types below
 * node_modules.
 *
 * With NODE_OPTIONS=--enable-source-maps, stack traces show the lines of the sources.
 */
import { cpSync, rmSync, writeFileSync } from 'node:fs';
import { join, relative, resolve } from 'node:path';
import { StrataError } from '../src/base/errors.ts';
import { sourceFilesOf } from '../src/base/native-library.ts';
import { buildClient } from './build-client.ts';
import { buildConsole } from './build-console.ts';
import { buildLibrary } from './build-library.ts';
import { bundleNode } from './bundle-node.ts';
import { bundleSources, SOURCE } from './bundle-sources.ts';
import { licensesOf, LOCALE_NOTICE } from './licenses.ts';
import { NATIVE_LIBRARIES } from './native-libraries.ts';

const TARGET = resolve(import.meta.dirname, '../dist');

rmSync(TARGET, { recursive: true, force: true });
const bundles = await bundleSources('main.ts', TARGET, {
  target: 'node26',
  sourcemap: 'linked',
  sourcesContent: false,
  external: ['libpg-query'], // libpg-query is not bundled, because it reads a file from its own package.
});
for (const library of NATIVE_LIBRARIES) {
  const { directory } = library;
  const target = join(TARGET, relative(SOURCE, directory));
  for (const file of sourceFilesOf(library)) cpSync(join(directory, file), join(target, file));
}

bundles.push(await buildLibrary(join(TARGET, 'library')), await buildConsole());
await buildClient();
for (const built of ['console/build', 'cli/build'])
  cpSync(join(SOURCE, built), join(TARGET, built), { recursive: true });
writeFileSync(join(TARGET, 'THIRD-PARTY-LICENSES'), licensesOf(bundles) + LOCALE_NOTICE);
// Bundle Node only for the npm package. Tests and the container image use the Node in node_modules.
if (process.env['npm_lifecycle_event'] === 'prepare') bundleNode(join(TARGET, 'runtime'));
// An installation from git also runs this script. It compiles the libraries at its first start, and downloads nothing.
if (process.env['npm_command'] === 'pack') {
  const { buildPackagedLibraries } = await import('./packaged-libraries.ts');
  await buildPackagedLibraries(join(TARGET, 'native')).catch((error: unknown) => {
    // Packing still works without a compiler, or without access to conda-forge.
    if (!(error instanceof StrataError) || error.code === 'internal') throw error;
    console.error(`strata: this package lacks the native libraries, and will need a C compiler: ${error.message}`);
  });
}
