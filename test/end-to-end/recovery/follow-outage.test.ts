/** Replaces a platform that follows a source, while that platform keeps running without its object store. */
import assert from 'node:assert/strict';
import { mkdtempSync, renameSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { FOLLOW_METHODS } from '../../../src/api/follow/follower.ts';
import type { Follow } from '../../../src/api/v2/follow/follows.ts';
import { slow } from '../../extent.ts';
import { runCommand } from '../../harness/cli.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { FollowedProject } from '../follow/followed-platform.ts';

void describe('a platform follows a source without its object store, and is replaced', slow(), () => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-follow-outage-'));
  const [store, movedStore] = [join(directory, 'store'), join(directory, 'moved')];
  const dataDir = mkdtempSync(join(tmpdir(), 'strata-test-'));
  const follows: Follow[] = [];
  let unwanted: Follow;
  let old: TestPlatform;
  let source: FollowedSource;

  before(async () => {
    const args = ['--object-store', store, '--upload-interval', '1s'];
    [old, source] = await Promise.all([TestPlatform.start({ args }), FollowedSource.create()]);
    await source.sql('CREATE TABLE orders (id serial PRIMARY KEY)');
    const follow = (name: string, method: string): Promise<Follow> =>
      old.cliJson(['follow', '--yes', '--from', source.url(), '--name', name, '--method', method]);
    for (const method of FOLLOW_METHODS) follows.push(await follow(method, method));
    unwanted = await follow('unwanted', 'physical');
    await insertAndConfirm();
    renameSync(store, movedStore);
  });
  after(async () => {
    await old?.destroy();
    await source?.[Symbol.asyncDispose]();
    for (const path of [directory, dataDir]) rmSync(path, { recursive: true, force: true });
  });

  function untilNoSlot(condition: string): Promise<void> {
    const query = `SELECT count(*) FROM pg_replication_slots WHERE ${condition}`;
    return waitUntil(async () => (await source.sql(query)) === '0', `no slot has ${condition}`, 60_000);
  }

  async function insertAndConfirm(): Promise<void> {
    await source.sql('INSERT INTO orders DEFAULT VALUES');
    const lsn = await source.sql('SELECT pg_current_wal_lsn()');
    await untilNoSlot(`coalesce(confirmed_flush_lsn, restart_lsn) < '${lsn}'`);
  }

  async function stop({ project_id: project }: Follow): Promise<string> {
    return (await old.cli(['follow', 'stop', project, '--yes'])).stdout;
  }

  test('without its store, the owner still confirms and drops slots', async () => {
    await insertAndConfirm();
    await stop(unwanted);
    await untilNoSlot(`slot_name = '${unwanted.slot_name}'`);
  });

  test('taking a slot that has a reader needs a confirmation, even if the store looks unused', async () => {
    const env = { ...process.env, STRATA_TEST_OWNER_HEARTBEAT_MS: '100' };
    const keyFile = join(old.dataDir, 'recovery-key');
    await assert.rejects(
      runCommand(['recover', '--data-dir', dataDir, '--object-store', movedStore, '--key-file', keyFile], env),
      /a platform still reads the slot strata_/,
    );
    assert.equal(await source.sql(`SELECT count(*) FROM pg_replication_slots WHERE slot_name ~ '_owner_'`), '0');
  });

  test('a replaced platform neither reads nor drops slots, even before its successor starts', async () => {
    const keyFile = join(old.dataDir, 'recovery-key');
    await runCommand(
      ['recover', '--data-dir', dataDir, '--object-store', movedStore, '--key-file', keyFile, '--accept-takeover'],
      process.env,
    );
    for (const follow of follows) {
      await new FollowedProject(old, follow).until('it has noticed', ({ error }) => /taken over/.test(error ?? ''));
    }
    await untilNoSlot('active');
    const query = 'SELECT slot_name, restart_lsn, confirmed_flush_lsn FROM pg_replication_slots ORDER BY 1';
    const slots = await source.sql(query);
    await source.sql('INSERT INTO orders DEFAULT VALUES');
    for (const follow of follows) assert.match(await stop(follow), /has taken over the slot/);
    assert.equal(await source.sql(query), slots);
    await old.killEverything();
  });

  test('a recovered branch stops at the gap that the outage has left, and its markers are dropped', async (t) => {
    const recovered = await TestPlatform.start({ dataDir });
    t.after(() => recovered.destroy());
    const logical = follows.find(({ method }) => method === 'logical')!;
    const stopped = await new FollowedProject(recovered, logical).until('it stops', ({ state }) => state === 'stopped');
    assert.equal(stopped.stop_reason, 'slot-lost');
    assert.match(stopped.error!, /was advanced to/);
    await untilNoSlot(`starts_with(slot_name, '${logical.slot_name}')`);
    // The physical method can close the gap, because the source has not removed that WAL yet.
    await insertAndConfirm();
    const physical = follows.find(({ method }) => method === 'physical')!;
    const { uri } = await new FollowedProject(recovered, physical).child('check');
    assert.equal(await recovered.psql('SELECT count(*) FROM orders', uri), '4');
  });
});
