/** Tests recoveries in which the metadata and the storage end at different moments. */
import assert from 'node:assert/strict';
import { readFileSync, rmSync, writeFileSync } from 'node:fs';
import { after, before, describe, test } from 'node:test';
import { slow } from '../../extent.ts';
import { type TestPlatform, waitUntil } from '../../harness/platform.ts';
import { SCENARIOS, SCHEMA, Stage } from '../data/job-scenarios.ts';
import { LostMachines } from './lost-machines.ts';

void describe('the metadata and the storage end at different moments', slow(), () => {
  const machines = new LostMachines();
  let platform: TestPlatform;

  const stage = (name: string) => new Stage(platform, machines.directory, name);

  async function recoverAfter(revert: () => void): Promise<readonly string[]> {
    await machines.remove(platform);
    revert();
    const { warnings } = await machines.recover('--accept-takeover');
    platform = await machines.start();
    return warnings;
  }

  before(async () => {
    platform = await machines.startFirst();
    await platform.psql(SCHEMA);
  });
  after(() => machines[Symbol.asyncDispose]());

  for (const kind of ['merge', 'merge_script'] as const) {
    test(`a ${kind} keeps its record if no metadata is stored after its commit`, async () => {
      await platform.cli(['branches', 'create', kind]);
      const trial = await SCENARIOS[kind].prepare(stage(kind));
      writeFileSync(machines.pauseFile, `${kind}:commit`);
      const merging = trial.run();
      await waitUntil(() => readFileSync(machines.pauseFile, 'utf8') === '', 'the merge is about to commit', 90_000);
      const revert = machines.snapshot('owners', 'metadata');
      rmSync(machines.pauseFile);
      await merging;
      const warnings = await recoverAfter(revert);

      const recovered = stage(kind);
      assert.equal(await recovered.note(), 'new');
      // On an overloaded machine, the merge stops waiting for the store. The recovery must then say so.
      if (warnings.join().includes('without a record')) return;
      if (kind === 'merge_script') {
        const isMerged = async () => JSON.stringify(await recovered.cli('merge-requests show 1')).includes('"merged"');
        await waitUntil(isMerged, 'the request is merged');
      }
      // From the old merge base, the source would seem unchanged.
      await recovered.sql(`UPDATE items SET note = 'old'`, recovered.other);
      await recovered.cli(`branches merge ${recovered.other}`);
      assert.equal(await recovered.note(), 'old');
    });
  }

  test('a masked refresh and a replacement of credentials are repeated if their WAL is lost', async () => {
    for (const name of ['source', 'private']) await platform.cli(['branches', 'create', name]);
    await platform.cli(['branches', 'create', 'child', '--parent', 'private']);
    const refresh = await SCENARIOS.mask_refresh.prepare(stage('source'));
    const inherited = new URL(await stage('private').url()).password;
    await platform.stop();
    const revert = machines.snapshot('indexes', 'layers', 'wal', 'wal-batches');
    await platform.start();
    await refresh.run();
    await platform.cli(['branches', 'restrict', 'private']);
    assert.equal(await stage('child').note(), 'old');
    const own = new URL(await stage('child').url()).password;
    await recoverAfter(revert);

    const url = await stage('child').url();
    assert.equal(new URL(url).password, own);
    await assert.rejects(platform.psql('SELECT', url.replace(own, inherited)), /password authentication failed/);
    assert.equal(await stage('child').note(), 'old');
    await stage('source').cli('branches refresh source-other');
    assert.equal(await stage('source-other').note(), 'new');
  });
});
