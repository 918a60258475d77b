/**
 * Tests a rolling upgrade of a cluster to the next Strata release. That release is simulated by a copy of this one,
 * with a higher link protocol version and one more metadata migration. With STRATA_TEST_PREVIOUS_MAIN, also tests the
 * upgrade from a real earlier release to this one.
 */
import assert from 'node:assert/strict';
import {
  chmodSync,
  cpSync,
  existsSync,
  globSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join, relative } from 'node:path';
import { test } from 'node:test';
import { LINK_VERSIONS } from '../../../src/api/cluster/versions.ts';
import { noMinio } from '../../clients/programs.ts';
import { slowIf } from '../../extent.ts';
import { generator, History, prepare, startWriters } from '../../harness/checked-writers.ts';
import { TestCluster } from '../../harness/cluster.ts';
import { hasNamespaces } from '../../harness/cluster-hosts.ts';
import { waitUntil } from '../../harness/platform.ts';
import { InternalBranches } from './internal-branches.ts';
import { stopwatch, until, whileChecked } from './sick-cluster.ts';

const ROOT = join(import.meta.dirname, '../../..');
const { newest } = LINK_VERSIONS;
const PREVIOUS_MAIN = process.env['STRATA_TEST_PREVIOUS_MAIN'];

/** Builds a simulated next Strata release in `directory`, and returns the environment variables that select it. */
function buildNextRelease(directory: string): NodeJS.ProcessEnv {
  const main = process.env['STRATA_MAIN'] ?? 'src/main.ts';
  chmodSync(directory, 0o755);
  cpSync(join(ROOT, dirname(main)), join(directory, dirname(main)), { recursive: true });
  cpSync(join(ROOT, 'package.json'), join(directory, 'package.json'));
  for (const name of ['node_modules', 'bin']) symlinkSync(join(ROOT, name), join(directory, name));
  for (const file of globSync([join(directory, 'package.json'), join(directory, dirname(main), '**/*.{js,ts}')])) {
    const text = readFileSync(file, 'utf8')
      .replace(/^ {2}"version": ".*"/m, '  "version": "99.0.0"')
      .replace(/(LINK_VERSIONS(?:: \w+)? = )\{.*\}/, `$1{ oldest: ${newest}, newest: ${newest + 1} }`);
    const migration =
      `\nMIGRATIONS.push('ALTER TABLE branches ADD COLUMN color TEXT; ` + `CREATE TABLE colors (name TEXT) STRICT;');`;
    writeFileSync(file, /(var|const) MIGRATIONS\b/.test(text) ? text + migration : text);
  }
  return { STRATA_MAIN: relative(ROOT, join(directory, main)) };
}

test(
  'a rolling cluster upgrade can be rolled back until the upgrade is finalized',
  slowIf(!hasNamespaces, noMinio),
  async (context) => {
    const directory = mkdtempSync(join(tmpdir(), 'strata-next-'));
    const next = buildNextRelease(directory);
    const cluster = await TestCluster.start({ pageservers: 2 });
    context.after(() => cluster.destroy().finally(() => rmSync(directory, { recursive: true })));
    const main = await cluster.connectionString();
    const history = new History();
    await prepare(() => cluster.connect(main));
    const restart = async (name: string, release: NodeJS.ProcessEnv): Promise<void> => {
      await cluster.stop(name);
      await cluster.start(name, release);
      const { acknowledged } = history;
      await waitUntil(() => history.acknowledged > acknowledged + 12, `commits continue after ${name}`, 240_000);
      await waitUntil(async () => (await cluster.nodes()).every(({ state }) => state === 'up'), 'all nodes are up');
    };
    const finalize = () => cluster.cli(['cluster', 'finalize']);
    const writers = startWriters(() => cluster.connect(main), history, generator(1));
    try {
      await restart('safekeeper-1', next);
      await assert.rejects(finalize(), /safekeeper-1 runs a newer release than the leading control plane/);
      await restart('control', next);
      await assert.rejects(finalize(), /safekeeper-2 runs 0\./);
      assert.match((await cluster.cli(['cluster', 'status'])).stdout, /99\.0\.0[^]*an upgrade is in progress/);

      await restart('control', {});
      await cluster.cli(['branches', 'create', 'rolled-back']);
      assert.equal(await cluster.sql(cluster.metadataUrl, 'SELECT count(color) FROM branches'), '0');

      for (const name of [...cluster.processes.keys()]) if (name !== 'safekeeper-1') await restart(name, next);
      assert.equal((await finalize()).stdout.trim(), `the cluster has version ${newest + 1}`);
      for (const name of ['pageserver-2', 'control']) {
        await cluster.stop(name);
        const old = await cluster.launch(name);
        assert.equal(await old.exited, 1);
        assert.match(old.output, new RegExp(`supports cluster versions up to ${newest}, .*: upgrade it`));
        await cluster.start(name, next);
      }
    } finally {
      await writers.stop();
    }
    await cluster.cli(['branches', 'create', 'upgraded']);
    const client = await cluster.connect(await cluster.connectionString('upgraded'));
    await history.check(client, history.snapshot(), 'after the upgrade').finally(() => client.end());
  },
);

test(
  'a cluster of an earlier release is upgraded one role at a time, while clients write and read',
  { skip: noMinio || (PREVIOUS_MAIN === undefined && 'only with STRATA_TEST_PREVIOUS_MAIN') },
  async (context) => {
    assert(existsSync(PREVIOUS_MAIN!), `${PREVIOUS_MAIN} does not exist`);
    const current = { STRATA_MAIN: process.env['STRATA_MAIN'] ?? 'src/main.ts' };
    // The earlier release must also initialize the cluster, which otherwise has a version that it does not support.
    const earlier = { STRATA_MAIN: relative(ROOT, PREVIOUS_MAIN!) };
    Object.assign(process.env, earlier);
    const cluster = await TestCluster.start({ pageservers: 2, agents: 2 }).finally(() =>
      Object.assign(process.env, current),
    );
    context.after(() => cluster.destroy());
    const { version } = JSON.parse(readFileSync(join(ROOT, 'package.json'), 'utf8')) as { version: string };
    const upgraded = async () => (await cluster.nodes()).filter((node) => node.version === version).length;
    assert.equal(await upgraded(), 0);
    const internal = new InternalBranches(cluster);
    await internal.create();
    const main = await cluster.connectionString();
    await prepare(() => cluster.connect(main));
    // Upgrade the control plane midway, so that the old and the new control plane each manage nodes of both releases.
    const order = ['safekeeper-1', 'pageserver-1', 'agent-1', 'control', 'safekeeper-2', 'agent-2', 'proxy-1'];
    let carts = '';
    await whileChecked(cluster, main, new History(), async (committing) => {
      for (const name of new Set([...order, ...cluster.processes.keys()])) {
        if (name === 'control') await internal.takeTurns(earlier, current);
        const elapsed = stopwatch(context);
        if (name === 'agent-2') await cluster.sql(carts, 'INSERT INTO carts VALUES (7)');
        await cluster.stop(name);
        // The only agent that is up now has the earlier release.
        if (name === 'agent-1') {
          await cluster.cli(['branches', 'create', 'carts']);
          carts = await cluster.connectionString('carts');
          await cluster.sql(carts, 'CREATE UNLOGGED TABLE carts (n int)');
        }
        if (name === 'agent-2') {
          await committing();
          await assert.rejects(cluster.sql(carts, 'TABLE carts'), /only agent-2 on .* is down: start that agent/);
          await assert.rejects(cluster.cli(['cluster', 'remove', name]), /its removal empties them/);
        }
        await cluster.start(name, current);
        if (name === 'agent-2') {
          assert.equal(await cluster.sql(carts, 'TABLE carts'), '7');
          await cluster.cli(['endpoints', 'suspend', 'carts']);
          assert.equal(await cluster.sql(carts, 'TABLE carts'), '7');
        }
        await committing();
        elapsed(`${name} is upgraded, and clients commit`);
        await until('all nodes are up', async () => (await cluster.nodes()).every(({ state }) => state === 'up'));
      }
      assert.equal(await upgraded(), cluster.processes.size - 1);
      assert.equal((await cluster.cli(['cluster', 'finalize'])).stdout.trim(), `the cluster has version ${newest}`);
      await committing();
    });
    assert.equal(await cluster.http('GET', '/health?strict'), '{"status":"ready"}');
    await cluster.cli(['branches', 'create', 'upgraded']);
    assert.equal(await cluster.sql(await cluster.connectionString('upgraded'), 'SELECT count(*) FROM bank'), '10');
    assert.equal(await cluster.sql(carts, 'TABLE carts'), '7');
    await internal.check();
  },
);
