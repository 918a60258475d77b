/**
 * Builds the client package, `src/cli/build/strata-client-VERSION.tgz`, which the platform serves. It has the CLI
 * without the server, and the library. It is JavaScript and WebAssembly for Node 26, without dependencies or scripts.
 */
import { cpSync, globSync, mkdirSync, mkdtempSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, relative, resolve } from 'node:path';
import type { Plugin } from 'esbuild';
import { create } from 'tar';
import { CLIENT_PACKAGE_NAME } from '../src/base/process/package-version.ts';
import { buildLibrary } from './build-library.ts';
import { bundleSources, SOURCE } from './bundle-sources.ts';
import { CLIENT } from './layout.ts';
import { licensesOf } from './licenses.ts';

const ROOT = resolve(import.meta.dirname, '..');
const TARGET = join(SOURCE, 'cli/build');

/** Returns the path of the package. */
export async function buildClient(): Promise<string> {
  const { version, license, main, exports } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8'));
  const scratch = mkdtempSync(join(tmpdir(), 'strata-client-'));
  try {
    const root = join(scratch, 'package');
    await buildCode(join(root, 'dist'));
    const manifest = {
      ...{ name: CLIENT_PACKAGE_NAME, version, private: true, description: 'The client of a Strata platform', license },
      ...{ type: 'module', engines: { node: '>=26' }, bin: { strata: 'dist/strata.js' }, main, exports },
    };
    writeFileSync(join(root, 'package.json'), `${JSON.stringify(manifest, undefined, 2)}\n`);
    cpSync(join(ROOT, 'LICENSE'), join(root, 'LICENSE'));

    const file = join(TARGET, `strata-client-${version}.tgz`);
    const partial = `${file}.${process.pid}`;
    mkdirSync(TARGET, { recursive: true });
    // Without times and owners, the same sources give the same bytes.
    const files = globSync('package/**', { cwd: scratch, withFileTypes: true })
      .flatMap((entry) => (entry.isFile() ? relative(scratch, resolve(scratch, entry.parentPath, entry.name)) : []))
      .sort();
    await create({ file: partial, cwd: scratch, gzip: true, portable: true, mtime: new Date(0) }, files);
    renameSync(partial, file);
    for (const other of globSync(join(TARGET, '*.tgz'))) if (other !== file) rmSync(other);
    return file;
  } finally {
    rmSync(scratch, { recursive: true, force: true });
  }
}

async function buildCode(target: string): Promise<void> {
  const bundles = await bundleSources(CLIENT.entry, target, {
    target: 'node26',
    plugins: [withoutServerCommands],
    // libpg-query reads its WebAssembly file from this directory.
    define: { __dirname: 'import.meta.dirname' },
  });
  cpSync(join(ROOT, 'node_modules/libpg-query/wasm/libpg-query.wasm'), join(target, 'cli/libpg-query.wasm'));
  writeFileSync(join(target, 'strata.js'), "#!/usr/bin/env node\nimport './cli/main.js';\n", { mode: 0o755 });
  bundles.push(await buildLibrary(join(target, 'library')));
  writeFileSync(join(target, 'THIRD-PARTY-LICENSES'), licensesOf(bundles));
}

/** Leaves out the modules of the server's commands. The client's table of commands never loads them. */
const withoutServerCommands: Plugin = {
  name: 'without-server-commands',
  setup(builder) {
    builder.onResolve({ filter: /\.ts$/ }, ({ path, resolveDir }) =>
      CLIENT.serverCommands.includes(relative(SOURCE, resolve(resolveDir, path))) ? { external: true } : undefined,
    );
  },
};

if (import.meta.main) console.log(await buildClient());
