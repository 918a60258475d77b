/**
 * Builds `dist/`, which replaces `src/` in the npm package. It is JavaScript, because Node does not strip types below
 * node_modules. It is bundled into few files, with the libraries, because resolving and loading a thousand modules is
 * most of the startup time.
 *
 * Files that the sources locate relative to themselves keep their directories in `dist/`: files that are not
 * TypeScript, and the scripts of threads and child processes.
 *
 * With NODE_OPTIONS=--enable-source-maps, stack traces show the lines of the sources.
 */
import { cpSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join, relative, resolve } from 'node:path';
import { build, type Metafile, type Plugin } from 'esbuild';
import { sourceFilesOf } from '../src/base/native-library.ts';
import { buildConsole } from './build-console.ts';
import { buildLibrary } from './build-library.ts';
import { bundleNode } from './bundle-node.ts';
import { licensesOf, LOCALE_NOTICE } from './licenses.ts';
import { NATIVE_LIBRARIES } from './native-libraries.ts';

const SOURCE = resolve(import.meta.dirname, '../src');
const TARGET = resolve(import.meta.dirname, '../dist');
/** Matches the name of a script that a module locates relative to its own path. */
const SCRIPT_NAME = /(?<=\(import\.meta\.dirname, '|new URL\(')([\w-]+)\.ts(?=')/g;
/** Defines `require`, which bundled CommonJS libraries need. */
const REQUIRE =
  "import { createRequire as createRequireHere } from 'node:module'; " +
  'const require = createRequireHere(import.meta.url);';

/** Returns the output directory for a source directory. */
const targetOf = (directory: string): string => join(TARGET, relative(SOURCE, directory));

const directories = new Set<string>();
const scripts = new Set<string>();

/**
 * An esbuild plugin that lets bundled modules still find files relative to themselves. In a bundle, all modules would
 * share one `import.meta`. The plugin rewrites it in each module to point to that module's own directory in `dist/`.
 */
const places: Plugin = {
  name: 'places',
  setup(builder) {
    builder.onLoad({ filter: /\.ts$/ }, ({ path }) => {
      const directory = dirname(path);
      directories.add(directory);
      const code = readFileSync(path, 'utf8');
      for (const [, name] of code.matchAll(SCRIPT_NAME)) scripts.add(join(directory, `${name}.ts`));
      const place = relative(builder.initialOptions.outdir!, targetOf(directory));
      const contents = code
        .replaceAll(SCRIPT_NAME, '$1.js')
        .replaceAll('import.meta.dirname', `(import.meta.dirname + ${JSON.stringify(`/${place}`)})`)
        .replaceAll('import.meta.url', `new URL(${JSON.stringify(`./${place}/`)}, import.meta.url).href`);
      return { contents, loader: 'ts' };
    });
  },
};

async function bundle(script: string): Promise<Metafile> {
  const { metafile } = await build({
    entryPoints: [script],
    outdir: targetOf(dirname(script)),
    bundle: true,
    splitting: true,
    format: 'esm',
    platform: 'node',
    target: 'node24',
    banner: { js: REQUIRE },
    sourcemap: 'linked',
    sourcesContent: false,
    plugins: [places],
    external: ['libpg-query'], // libpg-query is not bundled, because it reads a file from its own package.
    metafile: true,
    logLevel: 'warning',
  });
  return metafile;
}

rmSync(TARGET, { recursive: true, force: true });
const bundles = [await bundle(join(SOURCE, 'main.ts'))];
for (const script of scripts) bundles.push(await bundle(script));
for (const directory of directories) {
  for (const entry of readdirSync(directory, { withFileTypes: true })) {
    if (!entry.isFile() || entry.name.endsWith('.ts')) continue;
    cpSync(join(directory, entry.name), join(targetOf(directory), entry.name));
  }
}
for (const library of NATIVE_LIBRARIES) {
  const { directory } = library;
  for (const file of sourceFilesOf(library)) cpSync(join(directory, file), join(targetOf(directory), file));
}

bundles.push(await buildLibrary(), await buildConsole());
cpSync(join(SOURCE, 'console/build'), join(TARGET, 'console/build'), { recursive: true });
writeFileSync(join(TARGET, 'THIRD-PARTY-LICENSES'), licensesOf(bundles) + LOCALE_NOTICE);
// Bundle Node only for the npm package. Tests and the container image use the Node in node_modules.
if (process.env['npm_lifecycle_event'] === 'prepare') bundleNode(join(TARGET, 'runtime'));
