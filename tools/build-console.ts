/**
 * Builds `src/console/build/`, the console's files as the platform serves them (see src/control/http/console-files.ts).
 * File names contain a content hash, so browsers can cache them. Each asset also has a gzipped copy.
 */
import { mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { basename, join, resolve } from 'node:path';
import { gzipSync } from 'node:zlib';
import { build, type Metafile } from 'esbuild';

const SOURCE = resolve(import.meta.dirname, '../src/console');
const TARGET = join(SOURCE, 'build');

export async function buildConsole(): Promise<Metafile> {
  rmSync(TARGET, { recursive: true, force: true });
  mkdirSync(TARGET, { recursive: true });
  const { metafile } = await build({
    entryPoints: [join(SOURCE, 'main.tsx')],
    outdir: TARGET,
    entryNames: '[name]-[hash]',
    chunkNames: '[name]-[hash]',
    bundle: true,
    splitting: true,
    format: 'esm',
    target: 'es2022',
    minify: true,
    jsx: 'automatic',
    jsxImportSource: 'preact',
    legalComments: 'none',
    metafile: true,
    logLevel: 'warning',
  });
  const [script, output] = Object.entries(metafile.outputs).find(([, { entryPoint }]) =>
    entryPoint?.endsWith('main.tsx'),
  )!;
  const page = readFileSync(join(SOURCE, 'index.html'), 'utf8')
    .replace('main.tsx', `console/${basename(script)}`)
    .replace('main.css', `console/${basename(output.cssBundle!)}`);
  writeFileSync(join(TARGET, 'index.html'), page);
  for (const name of readdirSync(TARGET)) {
    if (name !== 'index.html') writeFileSync(join(TARGET, `${name}.gz`), gzipSync(readFileSync(join(TARGET, name))));
  }
  return metafile;
}

if (import.meta.main) await buildConsole();
