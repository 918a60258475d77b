/** Follows a real Patroni cluster, which gets only the configuration that the check prints. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { FOLLOW_METHODS } from '../../../src/api/follow/follower.ts';
import type { Follow, FollowCheck } from '../../../src/api/v2/follow/follows.ts';
import { noDebianPostgres, noPatroni } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { PatroniCluster } from '../../harness/follow/patroni.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { FollowedProject } from './followed-platform.ts';

const hasSlot = (name: string) => `SELECT count(*) = 1 FROM pg_replication_slots WHERE slot_name = '${name}'`;

test(
  'both methods follow Patroni through a restart and a switchover',
  slow(noPatroni || noDebianPostgres),
  async () => {
    await using patroni = await PatroniCluster.create();
    const platform = await TestPlatform.start();
    await using _ = { [Symbol.asyncDispose]: () => platform.destroy() };
    await patroni.start();
    await patroni.sql('CREATE TABLE orders (id serial PRIMARY KEY); INSERT INTO orders DEFAULT VALUES');
    const from = (method: string) => ['follow', '--from', patroni.url, '--method', method, '--pg-version', '15'];
    const fixesFor = async (method: string) => {
      const run = platform.cli([...from(method), '--check', '--output', 'json']);
      const { stdout } = await run.catch((failed: { stdout: string }) => failed);
      return (JSON.parse(stdout) as FollowCheck).methods[0]!.findings.map(({ fix }) => fix).join('\n');
    };

    for (const [, words] of (await fixesFor('logical')).matchAll(/"patronictl (edit-config shop --pg .*?)"/g)) {
      await patroni.control(...words!.split(' '));
    }
    for (const member of ['one', 'two'] as const) {
      const isPending = `SELECT pending_restart AND current_setting('max_slot_wal_keep_size') = '20GB'
      FROM pg_settings WHERE name = 'wal_level'`;
      await patroni.until('the settings arrive', isPending, member);
    }
    await patroni.control('restart', 'shop');
    await patroni.until('it decodes', `SELECT current_setting('wal_level') = 'logical'`);

    const [follows, ignored]: [Follow[], unknown[]] = [[], []];
    let permanent = '';
    for (const method of FOLLOW_METHODS) {
      const fixes = await fixesFor(method);
      ignored.push(...(JSON.parse(/ignore_slots: (.*)/.exec(fixes)![1]!) as unknown[]));
      permanent ||= / slots: (.*)/.exec(fixes)![1]!;
      await patroni.control('edit-config', 'shop', '--set', `ignore_slots=${JSON.stringify(ignored)}`);
      follows.push(await platform.cliJson<Follow>([...from(method), '--name', method, '--yes']));
    }
    const assertFollowed = async (step: string): Promise<void> => {
      await patroni.sql('INSERT INTO orders DEFAULT VALUES');
      const lsn = await patroni.sql('SELECT pg_current_wal_flush_lsn()');
      for (const follow of follows) {
        await new FollowedProject(platform, follow).applied(lsn!);
        const scope = ['--project', follow.project_id];
        await platform.cli(['branches', 'create', step, ...scope]);
        const database = follow.method === 'logical' ? 'stratadb' : 'postgres';
        const uri = (await platform.cli(['connection-string', step, ...scope, '--database', database])).stdout.trim();
        const ids = `SELECT string_agg(id::text, ' ' ORDER BY id) FROM orders`;
        assert.equal(await platform.psql(ids, uri), await patroni.sql(ids));
      }
    };

    // A marker never has a reader. The slot `unknown` shows when Patroni has removed what it does not know.
    const markers = follows.map(({ slot_name: name }) => `${name}_owner_1`);
    for (const name of [...markers, 'unknown'])
      await patroni.sql(`SELECT pg_create_physical_replication_slot('${name}')`);
    await patroni.control('restart', 'shop', await patroni.primary());
    await patroni.until('Patroni drops the unknown slot', `SELECT NOT (${hasSlot('unknown')})`);
    await assertFollowed('restarted');
    for (const name of markers) {
      assert.equal(await patroni.sql(hasSlot(name)), 't');
      await patroni.sql(`SELECT pg_drop_replication_slot('${name}')`);
    }

    const standby = (await patroni.primary()) === 'one' ? 'two' : 'one';
    await patroni.control('edit-config', 'shop', '--set', `slots=${permanent}`);
    await patroni.until('the standby has a copy of the slot', hasSlot(follows[0]!.slot_name), standby);
    const isSafe = async () => {
      await patroni.sql('INSERT INTO orders DEFAULT VALUES; CHECKPOINT');
      return /is safe to be used after a failover/.test(patroni.log(standby));
    };
    await waitUntil(isSafe, 'the copy of the slot is usable', 120_000);
    await patroni.control('switchover', 'shop', '--candidate', standby);
    await patroni.until('the standby is promoted', 'SELECT NOT pg_is_in_recovery()', standby);
    await assertFollowed('switched');
  },
);
