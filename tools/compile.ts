/**
 * Makes what the first start would have to, where every start finds it: links in Postgres' package, which a service's user may not write, and compiled
 * (bin/node) the native libraries and the modules. Run by npm in a clone. A machine without a C compiler is told what to do by the first start.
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
// Node keeps what it has compiled of them when this process ends.
await Promise.all([
  import('../src/command-line.ts'),
  import('../src/platform/platform.ts'),
  import('../src/pageserver/main.ts'),
  import('../src/safekeeper/main.ts'),
  import('../src/proxy/main.ts'),
]);
