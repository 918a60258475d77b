/**
 * Builds `dist/library/`, which the package exports: one CommonJS bundle for Node 20 with its declarations, and an ES
 * module that re-exports it.
 */
import { execFileSync } from 'node:child_process';
import { readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { build, type Metafile } from 'esbuild';

const ROOT = resolve(import.meta.dirname, '..');
const TARGET = join(ROOT, 'dist/library');
/** The library's entry point, followed by the modules that its type declarations import. */
const PUBLIC_MODULES = ['strata', 'contract', 'fixtures'].map((name) => join(ROOT, `src/library/${name}.ts`));

export async function buildLibrary(): Promise<Metafile> {
  const { metafile } = await build({
    entryPoints: [PUBLIC_MODULES[0]!],
    outdir: TARGET,
    bundle: true,
    format: 'cjs',
    platform: 'node',
    target: 'node20',
    define: { 'import.meta.dirname': '__dirname', 'import.meta.url': '__filename' },
    metafile: true,
    logLevel: 'warning',
  });
  const flags = ['--ignoreConfig', '--declaration', '--emitDeclarationOnly', '--noCheck', '--noResolve'];
  const compiler = join(ROOT, 'node_modules/typescript/bin/tsc');
  execFileSync(process.execPath, [compiler, ...flags, '--outDir', TARGET, ...PUBLIC_MODULES], { stdio: 'inherit' });
  for (const name of readdirSync(TARGET).filter((each) => each.endsWith('.d.ts'))) {
    writeFileSync(join(TARGET, name), readFileSync(join(TARGET, name), 'utf8').replaceAll(".ts';", ".js';"));
  }
  writeFileSync(join(TARGET, 'package.json'), '{ "type": "commonjs" }\n');
  for (const name of ['strata.mjs', 'strata.d.mts'])
    writeFileSync(join(TARGET, name), "export * from './strata.js';\n");
  return metafile;
}
