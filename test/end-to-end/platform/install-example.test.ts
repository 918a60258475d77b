/** Runs the project in examples/testing against the npm package, under Vitest, node:test and Jest. */
import assert from 'node:assert/strict';
import { cpSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import { runDirectoryOf } from '../../../src/orchestration/host/platform-directory.ts';
import { slow } from '../../extent.ts';
import { newMachine, run } from './new-machine.ts';

const { folder: directory, clone, env, pack } = await newMachine();
const tarball = await pack();

const PNPM = 'pnpm@12';
const registry = (await run('npm', ['config', 'get', 'registry'], { env })).stdout.trim();

const MANAGERS = [
  { name: 'npm', command: ['npm'], install: ['install', '--no-audit'], options: {} },
  // pnpm keeps packages in its own store, links only declared dependencies, and runs no install scripts.
  {
    name: 'pnpm',
    command: ['npx', '--yes', PNPM],
    install: ['add', '--ignore-scripts', '--registry', registry],
    options: slow(),
  },
] as const;

describe('the example project runs with only Node, npm, git and a C compiler', () => {
  for (const { name, command, install, options } of MANAGERS) {
    test(`with ${name}, the example type-checks, runs, and prints the rows of failed tests`, options, async (t) => {
      const cwd = join(directory, name);
      const dataDir = join(cwd, 'node_modules/.cache/strata-tests');
      const [program, ...before] = command;
      const manager = (...args: string[]) =>
        run(program, [...before, ...args], { cwd, env: { ...env, NO_COLOR: '1' } });
      cpSync(join(clone, 'examples/testing'), cwd, { recursive: true });
      await manager(...install, tarball);
      t.after(async () => {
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
    });
  }
});
