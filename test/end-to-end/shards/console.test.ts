/** Tests the web console's pages for a sharded branch, with a real browser. */
import assert from 'node:assert/strict';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { after, afterEach, before, describe, test } from 'node:test';
import type { Browser, Locator, Page } from 'playwright-core';
import { noChromium } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';
import {
  assertReadable,
  launchBrowser,
  openPage,
  runInEditor,
  saveScreenshot,
  visitPage,
} from '../platform/console-browser.ts';

describe('the console shows and manages the shards of a branch', slow(noChromium), () => {
  let platform: TestPlatform;
  let browser: Browser;
  let page: Page;
  const problems: string[] = [];
  let pauseFile: string;

  before(async () => {
    pauseFile = join(mkdtempSync(join(tmpdir(), 'strata-pause-')), 'pause');
    const env = { STRATA_TEST_PAUSE: pauseFile };
    [platform, browser] = await Promise.all([TestPlatform.start({ env }), launchBrowser()]);
    const setup = await platform.connect();
    await setup.query(`
      CREATE TABLE orders (tenant_id bigint PRIMARY KEY, item text);
      CREATE VIEW all_orders AS SELECT ctid AS place, * FROM orders;
      INSERT INTO orders SELECT n, 'item ' || n FROM generate_series(1, 12) n`);
    await setup.end();
    await platform.cli(['shards', 'init', '--key', 'tenant_id']);
    page = await openPage(browser, problems);
    await page.goto((await platform.cli(['console'])).stdout.trim());
  });
  afterEach(() => assert.deepEqual(problems, []));
  after(async () => {
    await browser?.close();
    rmSync(dirname(pauseFile), { recursive: true });
    await platform?.destroy();
  });

  const button = (name: string, within: Page | Locator = page) => within.getByRole('button', { name, exact: true });
  const link = (name: string) => page.getByRole('main').getByRole('link', { name, exact: true });
  const goTo = (name: string) => visitPage(page, name);
  const shows = (role: 'status' | 'alert' | 'row', text: string | RegExp) =>
    page.getByRole(role).filter({ hasText: text }).first().waitFor();

  async function confirm(opener: string, verb: string): Promise<void> {
    await button(opener).click();
    await saveScreenshot(page, `Shards confirm ${verb}`);
    await button(verb, page.getByRole('dialog')).click();
  }

  test("the console reports a split's pause, and shows each shard's buckets and load", async () => {
    await goTo('Branches');
    await link('1 shard').click();
    await confirm('Split… s1', 'Split');
    await saveScreenshot(page, 'Shards progress');
    await shows('status', /Split shard s1 in .* paused for \d/);
    await shows('row', /s2.*2048–4095active.*B\d+\.\d/);
    await assertReadable(page, 'Shards');
  });

  test("a sharded branch's page lists its endpoints, and offers only pooled connections", async () => {
    await goTo('Branches');
    await page.getByText('Primary of shard s2').waitFor();
    const pooled = (await platform.cli(['connection-string'])).stdout.trim();
    await button('Show password').click();
    assert.equal(await page.getByRole('region', { name: 'Connect' }).locator('pre').innerText(), pooled);
    assert(await page.getByLabel('Connection pooling').isDisabled());
    await saveScreenshot(page, 'Shards branch');
  });

  test('the table browser shows the rows of all shards, or an error', async () => {
    await goTo('Tables');
    await button('orders').click();
    await shows('row', 'item 12');
    assert.equal(
      await page
        .getByRole('row')
        .filter({ hasText: /item \d/ })
        .count(),
      12,
    );
    await saveScreenshot(page, 'Shards tables');
    await button('all_orders').click();
    await shows('alert', 'ST-S017');
    await saveScreenshot(page, 'Shards view');
  });

  test('the SQL editor runs a read without a shard key only if scatter reads are enabled', async () => {
    await goTo('SQL');
    await runInEditor(page, 'SELECT sum(tenant_id) FROM orders');
    await shows('alert', 'ST-S001');
    await saveScreenshot(page, 'Shards SQL');
    await page.getByLabel('Allow reads over all shards').check();
    await page.getByRole('button', { name: 'Run' }).click();
    await shows('row', '78');
    await runInEditor(page, 'BEGIN; DELETE FROM orders WHERE tenant_id = 1; DELETE FROM orders WHERE tenant_id = 2');
    await button('Roll back').click();
    await runInEditor(page, 'DELETE FROM orders WHERE tenant_id = 3; SELECT 1 / 0');
    await page.getByText('rolled back').waitFor();
    await runInEditor(page, 'SELECT sum(tenant_id) FROM orders');
    await shows('row', '78');
  });

  test('a locked editor reads from all shards, and writes to none', async () => {
    await goTo('Branches');
    await button('Protect…').click();
    await page.getByRole('dialog').getByText('strata branches protect main').waitFor();
    await page.getByRole('dialog').getByRole('button', { name: 'Protect' }).click();
    await goTo('SQL');
    await page.getByLabel('Allow reads over all shards').check();
    await button('Unlock…').waitFor();
    await runInEditor(page, 'SELECT item FROM orders WHERE tenant_id = 2; SELECT sum(tenant_id) + 1 FROM orders');
    assert.deepEqual(await page.getByRole('alert').allInnerTexts(), []);
    await shows('row', '79');
    for (const first of ['COMMIT', 'BEGIN READ WRITE']) {
      for (const key of [1, 2, 3, 4]) {
        await runInEditor(page, `${first}; DELETE FROM orders WHERE tenant_id = ${key}; COMMIT`);
        assert.match((await page.getByRole('alert').allInnerTexts()).join(), /DELETE in a read-only transaction/);
      }
    }
  });

  test("the console compares and restores a sharded branch's rows, and previews the merge of its schema", async () => {
    await goTo('Branches');
    await button('New branch').click();
    await page.getByRole('dialog').getByLabel('Name').fill('dev');
    await button('Create branch').click();
    await page.getByRole('region', { name: 'Branch dev' }).getByText('2 shards').waitFor();
    await link('Compare').click();
    await button('Compare rows').click();
    await page.getByText('No row differences.').waitFor();
    await page.getByText('No schema differences.').waitFor();
    await saveScreenshot(page, 'Shards compare');
    const dev = (await platform.cli(['connection-string', 'dev'])).stdout.trim();
    await platform.psql('SET strata.scatter = on; SET strata.multi_shard = on; DELETE FROM orders', dev);
    await button('Compare rows').click();
    await page.getByRole('button', { name: 'Restore rows… of orders' }).click();
    await button('Restore rows', page.getByRole('dialog')).click();
    await page.getByRole('dialog').waitFor({ state: 'detached' });
    assert.equal(await platform.psql('SET strata.scatter = on; SELECT count(*) FROM orders', dev), '12');
    await link('Merge into main…').click();
    await page.getByText(/the target is sharded, so rows are not merged/i).waitFor();
    await saveScreenshot(page, 'Shards merge');
  });

  test('the console cleans up after a split, and then undoes the split', async () => {
    await goTo('Branches');
    await button('main').click();
    await page.getByRole('region', { name: 'Branch main' }).getByText('2 shards').click();
    await confirm('Clean up…', 'Clean up');
    await shows('status', 'All shards are cleaned up.');
    await shows('row', /s2.*done/);
    await confirm('Undo… s2', 'Undo');
    await shows('status', /Removed shard s2 in .* paused for \d/);
    await shows('row', /s1.*0–4095/);
  });

  test('the console offers no change of shards while another client makes one', async () => {
    writeFileSync(pauseFile, 'shard_split:start');
    const split = platform.cli(['shards', 'split', 's1']);
    await page.getByRole('group', { name: 'Job: shard split' }).waitFor();
    assert.deepEqual([await button('Split… s1').isDisabled(), await button('Clean up…').isDisabled()], [true, true]);
    rmSync(pauseFile);
    await split;
    await button('Clean up…').click({ trial: true });
  });
});
