/** Tests the npm package in a separate project, and then examples/testing in that project. The order matters. */
import assert from 'node:assert/strict';
import { cpSync, existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { before, describe, test, type TestContext } from 'node:test';
import { PLATFORM_FILE_NAME } from '../../../src/api/control.ts';
import { runDirectoryOf } from '../../../src/orchestration/host/platform-directory.ts';
import { NATIVE_LIBRARIES } from '../../../tools/native-libraries.ts';
import { slow } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { Agent } from '../agents/agent.ts';
import { newMachine, run } from './new-machine.ts';

/**
 * The newest npm that runs on the Node version of most machines. Unlike npm 11, it runs no install scripts that were
 * not explicitly allowed.
 */
const NPM_12 = 'npm@12';
const PNPM = 'pnpm@12';

describe('the npm package installs with only Node and npm', slow(), async () => {
  const { folder: directory, clone, env, use, pack } = await newMachine();
  const project = join(directory, 'project');
  const example = join(clone, 'examples/testing');
  let tarball: string;

  /** Runs the example in `cwd` under Vitest, node:test and Jest. `command` starts the package manager. */
  async function assertExampleRuns(context: TestContext, cwd: string, [program, ...words]: string[]): Promise<void> {
    const manager = (...args: string[]) => run(program!, [...words, ...args], { cwd, env: { ...env, NO_COLOR: '1' } });
    const dataDir = join(cwd, 'node_modules/.cache/strata-tests');
    context.after(async () => {
      await run('node_modules/.bin/strata', ['stop', '--data-dir', dataDir], { cwd, env });
      rmSync(runDirectoryOf(dataDir), { recursive: true, force: true });
    });
    const commonJs = `const { startStrata, withLease } = require('strata');
    // @ts-expect-error The declarations are found, and reject this.
    startStrata({ pgVersion: '17' }).catch(() => {});
    withLease(startStrata().then((strata) => strata.template()), (db) => console.log(db.url));`;
    writeFileSync(join(cwd, 'script.cjs'), commonJs);
    await manager('run', 'types');
    assert.match((await run('node', ['script.cjs'], { cwd, env })).stdout, /^postgresql:/);
    const { stdout, stderr } = await manager('test');
    assert.match(stdout, /3 passed[^]*pass 1/);
    assert.match(stderr, /Tests: +2 passed, 2 total/);

    const edit = (file: string, from: string, to: string): void =>
      writeFileSync(join(cwd, file), readFileSync(join(cwd, file), 'utf8').replace(from, to));
    edit('test/transfers.test.ts', 'ada: 70', 'ada: 71');
    edit('test/notifications.test.js', "payload, '1'", "payload, '2'");
    edit('test/accounts.test.cjs', "name: 'eve'", "name: 'ada'");
    await assert.rejects(manager('run', 'test:vitest'), { stderr: /name=ada {2}balance: 100 → 70[^]*postgresql:/ });
    await assert.rejects(manager('run', 'test:node'), { stdout: /name=ada {2}balance: 100 → 95[^]*postgresql:/ });
    await assert.rejects(manager('run', 'test:jest'), { stdout: /name=eve[^]*postgresql:/ });
  }

  before(async () => {
    tarball = await pack();
  });

  test('npm 12 installs the package into an empty project, and npx runs strata', async () => {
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
    const native = join(project, 'node_modules/strata/dist/native');
    assert.equal(readdirSync(native).length, NATIVE_LIBRARIES.length);
    for (const name of readdirSync(native))
      assert.doesNotMatch(readFileSync(join(native, name), 'latin1'), /GLIBC_2\.(29|[3-9]\d)/, name);
    await use(project, ['npx', '--no', '--', 'strata', 'start'], ['npx', '--no', '--', 'strata']);
    // Check that the native Node addon was found, because the proxy also starts without it.
    assert.match(readdirSync(join(project, '.strata')).join(), /strata-proxy-[\w-]+\.so/);
  });

  test('an MCP client gets a private platform from the package', async () => {
    const command = join(project, 'node_modules/.bin/strata');
    const dataDir = join(directory, 'agent');
    const agent = await Agent.overStdio({}, { command, args: ['--private', '--data-dir', dataDir] });
    assert.deepEqual(await agent.rows(undefined, 'SELECT 1').finally(() => agent.client.close()), [['1']]);
    await waitUntil(() => !existsSync(join(dataDir, PLATFORM_FILE_NAME)), 'the platform has stopped');
  });

  test('the package adds only the strata binary, so project scripts keep their own Node', async () => {
    const options = { cwd: project, env };
    assert.deepEqual(readdirSync(join(options.cwd, 'node_modules/.bin')), ['strata']);
    const inScript = await run('npm', ['exec', '--call', 'node -p process.execPath'], options);
    assert.equal(inScript.stdout, (await run('node', ['-p', 'process.execPath'], options)).stdout);
  });

  test('with npm, the example type-checks, runs, and prints the rows of failed tests', async (context) => {
    const manifestOf = (path: string) =>
      JSON.parse(readFileSync(join(path, 'package.json'), 'utf8')) as { dependencies: object };
    const manifest = manifestOf(example);
    Object.assign(manifest.dependencies, manifestOf(project).dependencies);
    cpSync(example, project, { recursive: true });
    writeFileSync(join(project, 'package.json'), JSON.stringify(manifest));
    await run('npm', ['install'], { cwd: project, env });
    await assertExampleRuns(context, project, ['npm']);
  });

  // pnpm keeps packages in its own store, links only declared dependencies, and runs no install scripts.
  test('with pnpm, the example type-checks, runs, and prints the rows of failed tests', async (context) => {
    const cwd = join(directory, 'pnpm');
    cpSync(example, cwd, { recursive: true });
    const registry = (await run('npm', ['config', 'get', 'registry'], { env })).stdout.trim();
    await run('npx', ['--yes', PNPM, 'add', '--ignore-scripts', '--registry', registry, tarball], { cwd, env });
    await assertExampleRuns(context, cwd, ['npx', '--yes', PNPM]);
  });

  test('a package that was built on another architecture downloads its Node once', async () => {
    const root = join(project, 'node_modules/strata');
    rmSync(join(root, `dist/runtime/node-linux-${process.arch}`), { recursive: true });
    const version = () =>
      run(join(root, 'bin/strata'), ['--version'], { env: { ...env, PATH: `${env['PATH']}:/usr/bin:/bin` } });
    const first = await version();
    assert.match(first.stderr, /^downloading node-linux-/);
    assert.match(first.stdout, /^\d+\.\d+\.\d+/);
    assert.deepEqual(await version(), { stdout: first.stdout, stderr: '' });
  });
});
