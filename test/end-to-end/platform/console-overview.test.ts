/** Tests the console's overview, its History page, and the banner for a problem that stops work, in a real browser. */
import assert from 'node:assert/strict';
import { readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, afterEach, before, describe, test } from 'node:test';
import type { Browser, Page } from 'playwright-core';
import type { Branch } from '../../../src/api/v2/branches.ts';
import { noChromium } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { assertReadable, launchBrowser, openPage, visitPage } from './console-browser.ts';

describe('the console shows the health, the history and the own branches', { skip: noChromium }, () => {
  let platform: TestPlatform;
  let browser: Browser;
  let admin: Page;
  let developer: Page;
  const problems: string[] = [];

  before(async () => {
    [platform, browser] = await Promise.all([TestPlatform.start(), launchBrowser()]);
    [admin, developer] = await Promise.all([openPage(browser, problems), openPage(browser, problems)]);
    await admin.goto((await platform.cli(['console'])).stdout.trim());
  });
  afterEach(() => assert.deepEqual(problems, []));
  after(async () => {
    await browser?.close();
    await platform?.destroy();
  });

  const button = (page: Page, name: string | RegExp) => page.getByRole('button', { name, exact: true });
  const region = (page: Page, name: string) => page.getByRole('region', { name });

  test('an admin sees the result of doctor, and a working connection string without scrolling', async () => {
    await region(admin, 'Health').getByText('No problems found.').waitFor();
    await button(admin, 'Show password').click();
    const uri = region(admin, 'Connect').locator('pre');
    assert.equal(await platform.psql('SELECT 1', await uri.innerText()), '1');
    for (const name of ['Overview', 'Branches']) {
      await visitPage(admin, name);
      await admin.getByRole('heading', { name: `${name} of first` }).waitFor();
      const { y, height } = (await uri.boundingBox())!;
      assert(y + height < admin.viewportSize()!.height, name);
    }
  });

  test('the History page shows writes over time, a commit, and the versions of a row', async () => {
    for (const sql of [
      'CREATE TABLE orders (price int, id int, PRIMARY KEY (id) INCLUDE (price)); CREATE TABLE notes (line text)',
      'INSERT INTO orders SELECT i, i FROM generate_series(1, 40) i',
      'INSERT INTO orders SELECT i, i FROM generate_series(41, 50) i',
      'UPDATE orders SET price = 0',
      `INSERT INTO notes VALUES ('later')`,
      'DELETE FROM orders WHERE id = 7',
    ]) {
      await platform.psql(sql);
    }
    const rowsOf = (name: string) => admin.getByRole('table', { name }).locator('tbody tr');
    const chart = admin.getByRole('figure');

    await visitPage(admin, 'History');
    await chart.getByText(/^102 rows in \d+ commits$/).waitFor();
    await rowsOf('Commits').first().getByText('public.orders -1').waitFor();
    await assertReadable(admin, 'History');
    await admin.getByLabel('Table', { exact: true }).fill('orders');
    await button(admin, 'Search').click();
    await button(admin, /: 101 rows in 5 commits$/).click();
    await button(admin, 'Zoom out').waitFor();
    await chart.getByText('101 rows in 5 commits').waitFor();
    await admin.getByLabel('Order').selectOption('largest');
    await rowsOf('Commits').first().filter({ hasText: 'public.orders ~50' }).getByRole('link').click();

    await admin.getByText('50 updated').click();
    await admin
      .getByRole('region', { name: 'Rows of public.orders' })
      .getByRole('cell', { name: '9 → 0', exact: true })
      .waitFor();
    await assertReadable(admin, 'Commit');
    const command = await admin.getByRole('region', { name: 'Revert this commit' }).locator('code').innerText();
    assert.match((await platform.cli(command.split(' ').slice(1))).stdout, /update_missing public\.orders id=7/);

    await admin.getByRole('link', { name: 'All commits' }).click();
    await admin.getByLabel('Row key').fill('7');
    await button(admin, 'Search').click();
    await rowsOf('Versions').nth(2).waitFor();
    assert.match(
      (await rowsOf('Versions').allTextContents()).join('\n'),
      /Deleted\n.*Updatedprice 0\n.*Insertedprice 7id 7$/,
    );
    await admin.getByLabel('Table', { exact: true }).fill('ordrs');
    await button(admin, 'Search').click();
    await admin.getByRole('alert').getByText('table "ordrs"').waitFor();

    await visitPage(admin, 'Tables');
    await button(admin, 'orders').click();
    await button(admin, /History of row 3$/).click();
    await admin.getByRole('dialog').getByRole('heading', { name: 'History of row 3 in orders' }).waitFor();
    await rowsOf('Versions').filter({ hasText: 'price 3' }).waitFor();
    await assertReadable(admin, 'Row history');
    await rowsOf('Versions').first().getByRole('link').click();
    await admin.getByText('50 updated').waitFor();
  });

  test('a developer lands on their own branches, and creates one with one button', slow(), async () => {
    await developer.goto((await platform.cli(['users', 'invite', 'ada', '--role', 'developer'])).stdout.trim());
    await button(developer, 'Accept invitation').click();
    await region(developer, 'Your branches').getByText('You have no branch yet.').waitFor();
    await button(developer, 'New branch').click();
    await developer.getByRole('textbox', { name: 'Name' }).fill('ada-dev');
    await button(developer, 'Create branch').click();
    await region(developer, 'Branch ada-dev').waitFor();
    const next = await developer.context().newPage();
    await next.goto(`http://127.0.0.1:${platform.httpPort}`);
    await next.getByRole('heading', { name: 'Connect to ada-dev' }).waitFor();
    assert.equal(await next.getByRole('heading', { level: 2 }).first().innerText(), 'Your branches');
    await next.close();
  });

  test('a lost timeline is a banner on every page, with its cause only for the admin', slow(), async () => {
    const lost = (await platform.cliJson<Branch[]>(['branches', 'list'])).find(({ name }) => name === 'ada-dev')!;
    await platform.stop();
    for (const directory of ['pageserver', 'object-store'].map((name) => join(platform.dataDir, name))) {
      const files = readdirSync(directory, { recursive: true, encoding: 'utf8' });
      for (const file of files.filter((each) => each.includes(lost.timeline_id))) {
        rmSync(join(directory, file), { recursive: true, force: true });
      }
    }
    await platform.start();
    const banner = (page: Page) => region(page, 'Problems that stop work');
    await banner(developer).getByText('branch ada-dev of project first: its storage has a fault').waitFor();
    for (const name of await admin.getByRole('navigation').getByRole('link').allTextContents()) {
      await visitPage(admin, name);
      await banner(admin).getByText('its timeline is missing from storage').waitFor();
    }
    await visitPage(admin, 'Overview');
    await region(admin, 'Health').getByText('1 problem stops work.').waitFor();
    await region(admin, 'Needs you').getByRole('link', { name: 'Repair the platform' }).waitFor();
    await assertReadable(admin, 'Overview with a banner');
    await platform.api('DELETE', `/projects/${lost.project_id}/branches/${lost.id}`);
    await banner(admin).waitFor({ state: 'detached' });
  });
});
