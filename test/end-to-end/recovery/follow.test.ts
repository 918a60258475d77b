/** Follows a source by both methods across an outage of the object store, and across a recovery from it. */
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

const ROWS = 'SELECT count(*), sum(id) FROM orders';
const READERS = 'SELECT slot_name, active_pid FROM pg_replication_slots ORDER BY 1';
void describe('a platform with an object store follows a source', slow(), () => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-follow-store-'));
  const store = join(directory, 'store');
  const follows: Follow[] = [];
  let platform: TestPlatform;
  let source: FollowedSource;

  before(async () => {
    [platform, source] = await Promise.all([
      TestPlatform.start({ args: ['--object-store', store, '--upload-interval', '1s'] }),
      FollowedSource.create(),
    ]);
    await source.sql('CREATE TABLE orders (id serial PRIMARY KEY)');
    for (const method of FOLLOW_METHODS) {
      follows.push(
        await platform.cliJson(['follow', '--yes', '--from', source.url(), '--name', method, '--method', method]),
      );
    }
  });
  after(async () => {
    await platform?.destroy();
    await source?.[Symbol.asyncDispose]();
    rmSync(directory, { recursive: true, force: true });
  });

  /** Commits a row in the source, waits until both branches have it, and returns the source's position. */
  async function insert(on = platform): Promise<string> {
    await source.sql('INSERT INTO orders DEFAULT VALUES');
    const lsn = await source.sql('SELECT pg_current_wal_lsn()');
    for (const follow of follows) await new FollowedProject(on, follow).applied(lsn);
    return lsn;
  }

  function slotsPast(lsn: string): Promise<string> {
    return source.sql(
      `SELECT count(*) FROM pg_replication_slots WHERE coalesce(confirmed_flush_lsn, restart_lsn) >= '${lsn}'`,
    );
  }

  function confirmed(lsn: string): Promise<void> {
    return waitUntil(async () => (await slotsPast(lsn)) === '2', `both slots have passed ${lsn}`, 60_000);
  }

  test('the source keeps no WAL for an outage of the store', async (t) => {
    renameSync(store, `${store}-away`);
    t.after(() => {
      rmSync(store, { recursive: true, force: true }); // A put in progress can leave empty directories.
      renameSync(`${store}-away`, store);
    });
    await confirmed(await insert());
    // An interrupted follow must also resume.
    await source.postgres.stop();
    await source.start();
    await confirmed(await insert());
  });

  test('a recovered branch continues from its slot, which the replaced platform leaves alone', async (t) => {
    // A restart ends the outage at a known moment.
    await platform.stop();
    await platform.start();
    await insert();
    await source.postgres.stop();
    await source.start();
    await confirmed(await insert());
    await source.sql('SELECT pg_switch_wal()', 'postgres');
    await insert();
    await platform.killEverything();
    await source.sql('CHECKPOINT', 'postgres');

    const dataDir = mkdtempSync(join(tmpdir(), 'strata-test-'));
    const keyFile = join(platform.dataDir, 'recovery-key');
    await runCommand(
      ['recover', '--data-dir', dataDir, '--object-store', store, '--key-file', keyFile, '--accept-takeover'],
      process.env,
    );
    const recovered = await TestPlatform.start({ dataDir });
    t.after(() => recovered.destroy());
    await insert(recovered);
    const readers = await source.sql(READERS);
    await platform.start();
    await confirmed(await insert(recovered));
    assert.equal(await source.sql(READERS), readers);
    for (const follow of follows) {
      const { uri } = await new FollowedProject(recovered, follow).child('check');
      assert.equal(await recovered.psql(ROWS, uri), await source.sql(ROWS));
    }
  });
});
