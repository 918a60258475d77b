/**
 * Does ahead of time what the first start would otherwise do. It creates the links in the Postgres package, which a
 * service's user may not be allowed to write, and compiles the native libraries and the modules into the cache of
 * bin/node. npm runs this script in a clone. On a machine without a C compiler, the first start reports what to do.
 */
import { buildNativeLibrary } from '../src/base/native-library.ts';
import { findInstallation } from '../src/compute/process/installation.ts';
import { NATIVE_LIBRARIES } from './native-libraries.ts';

const builder = await import('./build-console.ts').catch((error: NodeJS.ErrnoException) => {
  if (error.code !== 'ERR_MODULE_NOT_FOUND') throw error;
  console.error('strata: the console is not built without the development dependencies: run "npm ci" to build it');
});
await builder?.buildConsole();
findInstallation({});
const directory = process.env['NODE_COMPILE_CACHE'];
if (directory !== undefined) {
  await Promise.allSettled(NATIVE_LIBRARIES.map((sources) => buildNativeLibrary(sources, directory)));
}
// Load the modules. Node writes them to its compile cache when this process exits.
await Promise.all([
  import('../src/command-line.ts'),
  import('../src/platform/platform.ts'),
  import('../src/pageserver/main.ts'),
  import('../src/safekeeper/main.ts'),
  import('../src/proxy/main.ts'),
]);
