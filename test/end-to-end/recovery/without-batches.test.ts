/** Tests the recovery of a store whose WAL is not in batches, as after an upgrade or with a lost upload. */
import assert from 'node:assert/strict';
import { readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { slow } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { LostMachines } from './lost-machines.ts';

test('idle shards keep all their commits', slow(), async () => {
  await using machines = new LostMachines();
  let platform = await machines.startFirst();
  const query = async (sql: string) => platform.psql(sql, (await platform.cli(['connection-string'])).stdout.trim());
  await query('CREATE TABLE t (team_id int NOT NULL)');
  await platform.cli(['shards', 'init', '--key', 'team_id']);
  await platform.cli(['shards', 'split']);
  // These teams are on different shards.
  for (const team of [1, 6]) await query(`INSERT INTO t VALUES (${team})`);
  await platform.stop();
  await platform.start([], { STRATA_TEST_OFFLOAD_SECONDS: '0.1' });
  await waitUntil(async () => {
    const { wal } = await platform.cliJson<{ wal: { not_offloaded_size: number }[] }>(['status']);
    return wal.every((each) => each.not_offloaded_size === 0);
  }, 'all WAL is in segments');
  await machines.remove(platform);
  rmSync(join(machines.store, 'wal-batches'), { recursive: true });

  await machines.recover();
  platform = await machines.start();
  assert.equal(await query('SELECT count(*) FROM t WHERE team_id = 6'), '1');
});

test('the owner can log in to a project whose first WAL is lost', slow(), async () => {
  await using machines = new LostMachines();
  const platform = await machines.startFirst();
  await platform.psql('SELECT');
  // A permanent deletion waits for the upload of the metadata.
  await platform.cli(['branches', 'create', 'gone']);
  await platform.cli(['branches', 'delete', '--yes', 'gone', '--now']);
  const indexes = () => readdirSync(join(machines.store, 'indexes'), { recursive: true, encoding: 'utf8' });
  await waitUntil(() => indexes().some((name) => name.endsWith('-deleted')), 'the branch is deleted');
  await platform.killEverything();
  for (const name of ['wal', 'wal-batches']) rmSync(join(machines.store, name), { recursive: true, force: true });

  assert.equal((await machines.recover('--accept-takeover')).branches[0]!.last_commit_at, null);
  assert.equal(await (await machines.start()).psql('SELECT 1'), '1');
});
