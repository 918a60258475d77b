/** Tests the npm package, installed into a separate project. */
import assert from 'node:assert/strict';
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import { PLATFORM_FILE_NAME } from '../../../src/api/control.ts';
import { waitUntil } from '../../harness/platform.ts';
import { Agent } from '../agents/agent.ts';
import { newMachine, run } from './new-machine.ts';

/**
 * The newest npm that runs on the Node version of most machines. Unlike npm 11, it runs no install scripts that were
 * not explicitly allowed.
 */
const NPM_12 = 'npm@12';

const { folder: directory, env, use, pack } = await newMachine();
const tarball = await pack();

describe('the npm package installs with only Node, npm, git and a C compiler', () => {
  test('npm 12 installs the package into an empty project, and npx runs strata', async () => {
    const project = join(directory, 'project');
    mkdirSync(project);
    await run('npx', ['--yes', NPM_12, 'install', tarball], { cwd: project, env });
    assert.deepEqual(readdirSync(join(project, 'node_modules', 'strata')).sort(), [
      ...['LICENSE', 'README.md', 'bin', 'dist', 'package.json'],
    ]);
    // The license file must cover the packages bundled into the CLI, the services and the console.
    const licenses = readFileSync(join(project, 'node_modules/strata/dist/THIRD-PARTY-LICENSES'), 'utf8');
    for (const name of ['commander', 'fastify', 'preact']) {
      assert.match(licenses, new RegExp(`^${name} [\\d.]+ \\(MIT\\)\n\n.*MIT.*\n\nCopyright`, 'im'));
    }
    await use(project, ['npx', '--no', '--', 'strata', 'start'], ['npx', '--no', '--', 'strata']);
    // Check that the native Node addon was built, because the proxy also starts without it.
    assert.match(readdirSync(join(project, '.strata')).join(), /strata-proxy-[\w-]+\.so/);
  });

  test('an MCP client gets a private platform from the package', async () => {
    const command = join(directory, 'project/node_modules/.bin/strata');
    const dataDir = join(directory, 'agent');
    const agent = await Agent.overStdio({}, { command, args: ['--private', '--data-dir', dataDir] });
    assert.deepEqual(await agent.rows(undefined, 'SELECT 1').finally(() => agent.client.close()), [['1']]);
    await waitUntil(() => !existsSync(join(dataDir, PLATFORM_FILE_NAME)), 'the platform has stopped');
  });

  test('the package adds only the strata binary, so project scripts keep their own Node', async () => {
    const options = { cwd: join(directory, 'project'), env };
    assert.deepEqual(readdirSync(join(options.cwd, 'node_modules/.bin')), ['strata']);
    const inScript = await run('npm', ['exec', '--call', 'node -p process.execPath'], options);
    assert.equal(inScript.stdout, (await run('node', ['-p', 'process.execPath'], options)).stdout);
  });

  test('a package that was built on another architecture downloads its Node once', async () => {
    const root = join(directory, 'project/node_modules/strata');
    rmSync(join(root, `dist/runtime/node-linux-${process.arch}`), { recursive: true });
    const version = () =>
      run(join(root, 'bin/strata'), ['--version'], { env: { ...env, PATH: `${env['PATH']}:/usr/bin:/bin` } });
    const first = await version();
    assert.match(first.stderr, /^downloading node-linux-/);
    assert.match(first.stdout, /^\d+\.\d+\.\d+/);
    assert.deepEqual(await version(), { stdout: first.stdout, stderr: '' });
  });
});
