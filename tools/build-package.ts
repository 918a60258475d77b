/**
 * Makes `dist/`, which npm's package has in place of `src/`: JavaScript, since Node strips no types below node_modules, and in few files, since finding and loading a thousand modules is most of what
 * a start costs. Libraries are in them. What the sources find beside themselves lies in the same folders there: what is no TypeScript, and scripts for threads and processes of their own.
 * With NODE_OPTIONS=--enable-source-maps a stack trace has the lines of the sources.
 */
import { cpSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { dirname, join, relative, resolve } from 'node:path';
import { build, type Metafile, type Plugin } from 'esbuild';
import { sourceFilesOf } from '../src/base/native-library.ts';
import { buildConsole } from './build-console.ts';
import { buildLibrary } from './build-library.ts';
import { bundleNode } from './bundle-node.ts';
import { licensesOf } from './licenses.ts';
import { NATIVE_LIBRARIES } from './native-libraries.ts';

const SOURCE = resolve(import.meta.dirname, '../src');
const TARGET = resolve(import.meta.dirname, '../dist');
/** Scripts that a module names by where it lies itself. */
const SCRIPT_NAME = /(?<=\(import\.meta\.dirname, '|new URL\(')([\w-]+)\.ts(?=')/g;
/** Libraries that are no ES modules want it. */
const REQUIRE =
  "import { createRequire as createRequireHere } from 'node:module'; const require = createRequireHere(import.meta.url);";

/** Where that of a folder of sources goes. */
const targetOf = (folder: string): string => join(TARGET, relative(SOURCE, folder));

const folders = new Set<string>();
const scripts = new Set<string>();

/** All modules of an output lie in one folder: each says where it would lie itself. */
const places: Plugin = {
  name: 'places',
  setup(builder) {
    builder.onLoad({ filter: /\.ts$/ }, ({ path }) => {
      const folder = dirname(path);
      folders.add(folder);
      const code = readFileSync(path, 'utf8');
      for (const [, name] of code.matchAll(SCRIPT_NAME)) scripts.add(join(folder, `${name}.ts`));
      const place = relative(builder.initialOptions.outdir!, targetOf(folder));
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
    external: ['libpg-query'], // It reads a file of its own.
    metafile: true,
    logLevel: 'warning',
  });
  return metafile;
}

rmSync(TARGET, { recursive: true, force: true });
const bundles = [await bundle(join(SOURCE, 'main.ts'))];
for (const script of scripts) bundles.push(await bundle(script));
for (const folder of folders) {
  for (const entry of readdirSync(folder, { withFileTypes: true })) {
    if (!entry.isFile() || entry.name.endsWith('.ts')) continue;
    cpSync(join(folder, entry.name), join(targetOf(folder), entry.name));
  }
}
for (const library of NATIVE_LIBRARIES) {
  const { directory } = library;
  for (const file of sourceFilesOf(library)) cpSync(join(directory, file), join(targetOf(directory), file));
}

bundles.push(await buildLibrary(), await buildConsole());
cpSync(join(SOURCE, 'console/build'), join(TARGET, 'console/build'), { recursive: true });
writeFileSync(join(TARGET, 'THIRD-PARTY-LICENSES'), licensesOf(bundles));
// Tests and the image use the Node in node_modules.
if (process.env['npm_lifecycle_event'] === 'prepare') bundleNode(join(TARGET, 'runtime'));
