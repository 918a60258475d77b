/** Runs the project in examples/testing against the npm package. */
import assert from 'node:assert/strict';
import { cpSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import { runDirectoryOf } from '../../../src/orchestration/host/platform-directory.ts';
import { newMachine, run } from './new-machine.ts';

const { folder: directory, clone, env, pack } = await newMachine();
const tarball = await pack();

describe('the example project runs with only Node, npm, git and a C compiler', () => {
  test('the testing example type-checks, runs, and prints the rows of failed tests', async (t) => {
    const cwd = join(directory, 'project');
    const dataDir = join(cwd, 'node_modules/.cache/strata-tests');
    const npm = (...args: string[]) => run('npm', args, { cwd, env: { ...env, NO_COLOR: '1' } });
    cpSync(join(clone, 'examples/testing'), cwd, { recursive: true });
    await npm('install', '--no-audit', tarball);
    t.after(async () => {
      await npm('exec', '--', 'strata', 'stop', '--data-dir', dataDir);
      rmSync(runDirectoryOf(dataDir), { recursive: true, force: true });
    });
    const commonJs = `const { startStrata, withLease } = require('strata');
      // @ts-expect-error The declarations are found, and reject this.
      startStrata({ pgVersion: '17' }).catch(() => {});
      withLease(startStrata().then((strata) => strata.template()), (db) => console.log(db.url));`;
    writeFileSync(join(cwd, 'script.cjs'), commonJs);
    await npm('run', 'types');
    assert.match((await run('node', ['script.cjs'], { cwd, env })).stdout, /^postgresql:/);
    assert.match((await npm('test')).stdout, /3 passed[^]*pass 1/);

    const edit = (file: string, from: string, to: string): void =>
      writeFileSync(join(cwd, file), readFileSync(join(cwd, file), 'utf8').replace(from, to));
    edit('test/transfers.test.ts', 'ada: 70', 'ada: 71');
    edit('test/notifications.test.js', "payload, '1'", "payload, '2'");
    await assert.rejects(npm('run', 'test:vitest'), { stderr: /name=ada {2}balance: 100 → 70[^]*postgresql:/ });
    await assert.rejects(npm('run', 'test:node'), { stdout: /name=ada {2}balance: 100 → 95[^]*postgresql:/ });
  });
});
