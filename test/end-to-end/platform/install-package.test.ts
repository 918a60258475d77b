/** The npm package, in a project of its own. */
import assert from 'node:assert/strict';
import { mkdirSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import { newMachine, run } from './new-machine.ts';

/** The newest that runs on the Node of most machines; it takes no install scripts that nobody has allowed, as npm 11 does. */
const NPM_12 = 'npm@12';

const { folder, env, use, pack } = await newMachine();
const tarball = await pack();

describe('on a machine with Node, npm, git and a C compiler', () => {
  test('npm 12 installs the package into an empty project, and npx runs it', async () => {
    const project = join(folder, 'project');
    mkdirSync(project);
    await run('npx', ['--yes', NPM_12, 'install', tarball], { cwd: project, env });
    assert.deepEqual(readdirSync(join(project, 'node_modules', 'strata')).sort(), [
      ...['LICENSE', 'README.md', 'bin', 'dist', 'package.json'],
    ]);
    // Of what is bundled into the command line, into the services and into the console.
    const licenses = readFileSync(join(project, 'node_modules/strata/dist/THIRD-PARTY-LICENSES'), 'utf8');
    for (const name of ['commander', 'fastify', 'preact']) {
      assert.match(licenses, new RegExp(`^${name} [\\d.]+ \\(MIT\\)\n\n.*MIT.*\n\nCopyright`, 'im'));
    }
    await use(project, ['npx', 'strata', 'start'], ['npx', 'strata']);
    // Without its addon, the proxy would still start.
    assert.match(readdirSync(join(project, '.strata')).join(), /strata-proxy-[\w-]+\.so/);
  });

  test('the package adds no program but strata, so the project’s scripts keep their Node', async () => {
    const options = { cwd: join(folder, 'project'), env };
    assert.deepEqual(readdirSync(join(options.cwd, 'node_modules/.bin')), ['strata']);
    const inScript = await run('npm', ['exec', '--call', 'node -p process.execPath'], options);
    assert.equal(inScript.stdout, (await run('node', ['-p', 'process.execPath'], options)).stdout);
  });

  test('a package that was built on another architecture downloads its Node once', async () => {
    const root = join(folder, 'project/node_modules/strata');
    rmSync(join(root, `dist/runtime/node-linux-${process.arch}`), { recursive: true });
    const version = () =>
      run(join(root, 'bin/strata'), ['--version'], { env: { ...env, PATH: `${env['PATH']}:/usr/bin:/bin` } });
    const first = await version();
    assert.match(first.stderr, /^downloading node-linux-/);
    assert.match(first.stdout, /^\d+\.\d+\.\d+/);
    assert.deepEqual(await version(), { stdout: first.stdout, stderr: '' });
  });
});
