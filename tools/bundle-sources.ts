/**
 * Bundles an entry point of `src/` with its libraries, because resolving and loading a thousand modules is most of the
 * startup time.
 *
 * Files that the sources locate relative to themselves keep their directories in the target: files that are not
 * TypeScript, and the scripts of threads and child processes.
 */
import { cpSync, readdirSync, readFileSync } from 'node:fs';
import { dirname, join, relative, resolve } from 'node:path';
import { build, type BuildOptions, type Metafile, type Plugin } from 'esbuild';

export const SOURCE = resolve(import.meta.dirname, '../src');
/** Matches the name of a script that a module locates relative to its own path. */
export const SCRIPT_NAME = /(?<=\(import\.meta\.dirname, '|new URL\(')([\w-]+)\.ts(?=')/g;
/**
 * Matches the imports by which src/main.ts starts a service in a process of its own. Such a service gets its own
 * bundle. A shared bundle is split at every dynamic import, so the service would load dozens of small files.
 */
const SERVICE = /^\.\/(safekeeper|pageserver|proxy)\/main\.ts$/;
/** Defines `require`, which bundled CommonJS libraries need. */
const REQUIRE =
  "import { createRequire as createRequireHere } from 'node:module'; " +
  'const require = createRequireHere(import.meta.url);';

/** `entry` is relative to `src/`, and `target` is the directory that takes the place of `src/`. */
export async function bundleSources(entry: string, target: string, options: BuildOptions): Promise<Metafile[]> {
  const targetOf = (directory: string): string => join(target, relative(SOURCE, directory));
  const directories = new Set<string>();
  const scripts = new Set([join(SOURCE, entry)]);

  /**
   * An esbuild plugin that lets bundled modules still find files relative to themselves. In a bundle, all modules would
   * share one `import.meta`. The plugin rewrites it in each module to point to that module's own target directory.
   */
  const places: Plugin = {
    name: 'places',
    setup(builder) {
      builder.onResolve({ filter: SERVICE }, ({ path, importer }) => {
        if (importer !== join(SOURCE, 'main.ts')) return undefined;
        scripts.add(join(SOURCE, path));
        return { path: path.replace(/ts$/, 'js'), external: true };
      });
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

  const metafiles: Metafile[] = [];
  for (const script of scripts) {
    const { metafile } = await build({
      entryPoints: [script],
      outdir: targetOf(dirname(script)),
      bundle: true,
      splitting: true,
      format: 'esm',
      platform: 'node',
      banner: { js: REQUIRE },
      logLevel: 'warning',
      ...options,
      plugins: [...(options.plugins ?? []), places],
      metafile: true,
    });
    metafiles.push(metafile);
  }
  for (const directory of directories) {
    for (const file of readdirSync(directory, { withFileTypes: true })) {
      if (!file.isFile() || file.name.endsWith('.ts')) continue;
      cpSync(join(directory, file.name), join(targetOf(directory), file.name));
    }
  }
  return metafiles;
}
