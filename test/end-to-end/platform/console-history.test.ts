/** Finds a mistake on the console's History page, and follows a row from the Tables page, in a real browser. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { noChromium } from '../../clients/programs.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { assertReadable, launchBrowser, openPage } from './console-browser.ts';

test(
  'the console shows writes over time, a commit, and the versions of a row',
  { skip: noChromium },
  async (context) => {
    const [platform, browser] = await Promise.all([TestPlatform.start(), launchBrowser()]);
    context.after(() => browser.close().then(() => platform.destroy()));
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
    const problems: string[] = [];
    const page = await openPage(browser, problems);
    page.setDefaultTimeout(30_000);
    const button = (name: string | RegExp) => page.getByRole('button', { name, exact: true });
    const goTo = (name: string) => page.getByRole('navigation').getByText(name).click();
    const rowsOf = (name: string) => page.getByRole('table', { name }).locator('tbody tr');
    const chart = page.getByRole('figure');
    await page.goto((await platform.cli(['console'])).stdout.trim());

    await goTo('History');
    await chart.getByText(/^102 rows in \d+ commits$/).waitFor();
    await rowsOf('Commits').first().getByText('public.orders -1').waitFor();
    await assertReadable(page, 'History');
    await page.getByLabel('Table', { exact: true }).fill('orders');
    await button('Search').click();
    await button(/: 101 rows in 5 commits$/).click();
    await button('Zoom out').waitFor();
    await chart.getByText('101 rows in 5 commits').waitFor();
    await page.getByLabel('Order').selectOption('largest');
    await rowsOf('Commits').first().filter({ hasText: 'public.orders ~50' }).getByRole('link').click();

    await page.getByText('50 updated').click();
    await page
      .getByRole('region', { name: 'Rows of public.orders' })
      .getByRole('cell', { name: '9 → 0', exact: true })
      .waitFor();
    await assertReadable(page, 'Commit');
    const command = await page.getByRole('region', { name: 'Revert this commit' }).locator('code').innerText();
    assert.match((await platform.cli(command.split(' ').slice(1))).stdout, /update_missing public\.orders id=7/);

    await page.getByRole('link', { name: 'All commits' }).click();
    await page.getByLabel('Row key').fill('7');
    await button('Search').click();
    await rowsOf('Versions').nth(2).waitFor();
    assert.match(
      (await rowsOf('Versions').allTextContents()).join('\n'),
      /Deleted\n.*Updatedprice 0\n.*Insertedprice 7id 7$/,
    );
    await page.getByLabel('Table', { exact: true }).fill('ordrs');
    await button('Search').click();
    await page.getByRole('alert').getByText('table "ordrs"').waitFor();

    await goTo('Tables');
    await button('orders').click();
    await button(/History of row 3$/).click();
    await page.getByRole('dialog').getByRole('heading', { name: 'History of row 3 in orders' }).waitFor();
    await rowsOf('Versions').filter({ hasText: 'price 3' }).waitFor();
    await assertReadable(page, 'Row history');
    await rowsOf('Versions').first().getByRole('link').click();
    await page.getByText('50 updated').waitFor();
    assert.deepEqual(problems, []);
  },
);
