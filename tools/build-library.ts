/**
 * Builds `dist/library/`, which each package exports: one CommonJS bundle for Node 26 with its declarations, and an ES
 * module that re-exports it.
 */
import { execFileSync } from 'node:child_process';
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { build, type Metafile } from 'esbuild';

const ROOT = resolve(import.meta.dirname, '..');
/** The library's entry point, followed by the modules that its type declarations import. */
const PUBLIC_MODULES = ['strata', 'contract', 'fixtures'].map((name) => join(ROOT, `src/library/${name}.ts`));

export async function buildLibrary(target: string): Promise<Metafile> {
  const { metafile } = await build({
    entryPoints: [PUBLIC_MODULES[0]!],
    outdir: target,
    bundle: true,
    format: 'cjs',
    platform: 'node',
    target: 'node26',
    define: { 'import.meta.dirname': '__dirname', 'import.meta.url': '__filename' },
    metafile: true,
    logLevel: 'warning',
  });
  const flags = ['--ignoreConfig', '--declaration', '--emitDeclarationOnly', '--noCheck', '--noResolve'];
  const compiler = join(ROOT, 'node_modules/typescript/bin/tsc');
  execFileSync(process.execPath, [compiler, ...flags, '--outDir', target, ...PUBLIC_MODULES], { stdio: 'inherit' });
  for (const name of readdirSync(target).filter((each) => each.endsWith('.d.ts'))) {
    writeFileSync(join(target, name), readFileSync(join(target, name), 'utf8').replaceAll(".ts';", ".js';"));
  }
  writeFileSync(join(target, 'package.json'), '{ "type": "commonjs" }\n');
  for (const name of ['strata.mjs', 'strata.d.mts'])
    writeFileSync(join(target, name), "export * from './strata.js';\n");
  return metafile;
}
