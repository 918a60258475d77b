/** Masked branches through crashes, and through restores and deletions of their source. */
import assert from 'node:assert/strict';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { after, before, describe, test } from 'node:test';
import type { BranchCreated } from '../../../src/api/v2/branches.ts';
import { slow } from '../../extent.ts';
import { waitUntil } from '../../harness/platform.ts';
import { ALL_USERS, JOINED, MARKER, MaskedShop, newUser, SHOP_RULES } from './masked-shop.ts';

const FOR_EVER = 'SELECT count(*) FROM (WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT i FROM n)';

void describe('a masked branch shows only complete states', slow(), () => {
  let shop: MaskedShop;
  let at: string;
  const untilReady = () => waitUntil(async () => (await shop.status())?.state === 'ready', 'it is refreshed', 90_000);
  /** Kills the platform while the trigger stalls the control plane, and starts it again. */
  const crashAt = async (
    trigger: string,
    begin: () => Promise<unknown>,
    isReached: (state: DatabaseSync) => Promise<boolean>,
  ) => {
    using state = new DatabaseSync(join(shop.platform.dataDir, 'state.db'), { timeout: 10_000 });
    state.exec(`CREATE TRIGGER stall ${trigger} BEGIN ${FOR_EVER}; END`);
    const begun = begin().then(() => assert.fail('the step did not stall'));
    await Promise.race([begun, waitUntil(() => isReached(state), 'the step is reached', 90_000)]);
    await shop.platform.killEverything();
    state.exec('DROP TRIGGER stall');
    await assert.rejects(begun);
    await shop.platform.start();
  };
  before(async () => {
    shop = await MaskedShop.start();
    at = `/projects/${(await shop.branch('main')).project_id}`;
  });
  after(() => shop?.destroy());

  test('a masked branch is unusable until its first copy is complete, which restarts after a kill', async () => {
    let hasTried = false;
    await crashAt(
      'BEFORE UPDATE OF source_lsn ON masked_branches',
      () => shop.mask(SHOP_RULES),
      async (metadata) => {
        const recordedCopy = `SELECT 1 FROM masking_rules WHERE review LIKE '%stagedId%'`;
        if (hasTried) return metadata.prepare(recordedCopy).get() !== undefined;
        const { state, branch_id: id } = (await shop.status()) ?? {};
        if (state !== 'copying') return false;
        assert.equal((await shop.platform.api('POST', `${at}/branches`, { branch: { parent_id: id } })).status, 423);
        hasTried = true;
        return false;
      },
    );
    await untilReady();
    assert.equal(await shop.sql('safe', JOINED), '20');
  });

  test('a masked refresh that committed but was not recorded is rolled back and repeated after a kill', async () => {
    await shop.platform.psql(newUser(21));
    const reader = await shop.platform.connect(await shop.cli('connection-string safe'));
    const { timeline_id: timelineId } = await shop.branch('safe');
    await crashAt(
      'BEFORE UPDATE ON masked_refreshes',
      () => shop.cli('branches refresh safe'),
      async () => (await reader.query('SELECT FROM orders')).rowCount === 21,
    );
    await untilReady();
    assert.notEqual((await shop.branch('safe')).timeline_id, timelineId);
    await shop.cli('branches create dev --parent safe');
    assert.deepEqual([await shop.sql('safe', JOINED), await shop.sql('dev', JOINED)], ['21', '21']);
  });

  test('after a restore of the source, a refresh copies again with the same masks and passwords', async () => {
    const [url, users] = [await shop.cli('connection-string safe'), await shop.sql('safe', ALL_USERS)];
    const lsn = await shop.platform.psql('SELECT pg_current_wal_flush_lsn()');
    await shop.platform.psql(newUser(22));
    await shop.cli('branches refresh safe');
    await shop.cli(`branches restore main main@${lsn}`);
    await shop.platform.psql('ALTER TABLE orders DROP status');
    assert.match(await shop.cli('branches refresh safe'), /full copy +the source was restored/);
    assert.equal(await shop.platform.psql(ALL_USERS, url), users);
    await shop.cli('branches reset dev --parent');
    const columns = `SELECT count(*) FROM information_schema.columns WHERE table_name = 'orders'`;
    assert.equal(await shop.sql('dev', `${columns}; ${JOINED}`), '3\n21');
  });

  test("Neon's routes create a writable masked copy", async () => {
    const rule = { database_name: 'stratadb', schema_name: 'public', table_name: 'users' };
    const { body } = await shop.platform.api('POST', `${at}/branch_anonymized`, {
      branch_create: { branch: { name: 'preview' }, endpoints: [{ type: 'read_write' }] },
      masking_rules: [
        { ...rule, column_name: 'email', masking_function: 'anon.fake_email()' },
        { ...rule, column_name: 'full_name', masking_value: "'Ann'" },
        { ...rule, column_name: 'profile', masking_value: 'NULL' },
      ],
      start_anonymization: true,
    });
    const status = async () =>
      JSON.stringify(
        (await shop.platform.api('GET', `${at}/branches/${(body as BranchCreated).branch.id}/anonymized_status`)).body,
      );
    await waitUntil(async () => !(await status()).includes('"anonymizing"'), 'the copy ends', 90_000);
    assert.match(await status(), /"anonymized"/);
    assert(!(await shop.sql('preview', ALL_USERS)).includes(MARKER));
    assert.equal(await shop.sql('preview', `DELETE FROM orders WHERE id = 1; ${JOINED}`), '20');
  });
});
