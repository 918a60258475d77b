/** Tests reviewing, applying and undoing merges in the web console, with a real browser. */
import assert from 'node:assert/strict';
import { after, afterEach, before, describe, test } from 'node:test';
import type { Browser, Locator, Page } from 'playwright-core';
import { noChromium } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { MergedBranches } from '../merge/merged-branches.ts';
import { assertReadable, launchBrowser, openPage, saveScreenshot, visitPage } from './console-browser.ts';

const MARKUP = '<img src=x onerror=alert(1)>';

describe('the console previews, applies and undoes merges', slow(noChromium), () => {
  let platform: TestPlatform;
  let branches: MergedBranches;
  let browser: Browser;
  let page: Page;
  const problems: string[] = [];

  before(async () => {
    [platform, browser] = await Promise.all([TestPlatform.start(), launchBrowser()]);
    branches = await MergedBranches.of(platform);
    page = await openPage(browser, problems);
    await page.goto((await platform.cli(['console'])).stdout.trim());
  });
  afterEach(() => assert.deepEqual(problems, []));
  after(async () => {
    await browser?.close();
    await platform?.destroy();
  });

  const button = (name: string, within: Page | Locator = page) => within.getByRole('button', { name, exact: true });
  const region = (name: string) => page.getByRole('region', { name });
  const conflict = (name: string) => page.getByRole('group', { name, exact: true });
  const goTo = (name: string) => visitPage(page, name);
  const status = (text: string) => page.getByRole('status').filter({ hasText: text }).waitFor();
  const heading = (name: string) => page.getByRole('heading', { name }).waitFor();

  async function select(branch: string, link: string): Promise<void> {
    await goTo('Branches');
    await button(branch).click();
    await region(`Branch ${branch}`).getByRole('link', { name: link }).click();
  }

  /**
   * Presses Tab until `control` has the focus. Allows only a few presses, so it fails if the focus has returned to the
   * top of the page.
   */
  async function tabTo(control: Locator): Promise<void> {
    for (let presses = 0; (await control.and(page.locator(':focus')).count()) === 0; presses++) {
      assert(presses < 5, `Tab does not reach ${await control.innerText()}`);
      await page.keyboard.press('Tab');
    }
  }

  async function confirm(verb: string, warning: string): Promise<void> {
    await button(`${verb}…`).click();
    await page.getByRole('dialog').getByText(warning).waitFor();
    await saveScreenshot(page, `Confirm ${verb}`);
    await tabTo(button(verb, page.getByRole('dialog')));
    await page.keyboard.press('Enter');
  }

  async function rowsOf(table: string): Promise<string[]> {
    await region('Row changes').getByText(table, { exact: true }).click();
    await region(`Rows of ${table}`).waitFor();
    const rows = await region(`Rows of ${table}`).getByRole('row').allInnerTexts();
    return rows.map((row) => row.replaceAll(/\s+/g, ' ').trim());
  }

  test('the merge page shows conflicts, schema changes and rows, and merges on confirmation', async () => {
    await branches.run(
      'main',
      `CREATE TABLE products (id int PRIMARY KEY, name text, price int, stock int, legacy_code text);
       INSERT INTO products VALUES (1, 'Green tea', 3, 10, 'T1'), (2, 'Coffee', 4, 10, 'C1'), (3, 'Cocoa', 5, 10, 'C2');
       CREATE TABLE customers (id serial PRIMARY KEY, name text, city text);
       CREATE TABLE sessions (id int PRIMARY KEY, hits int); INSERT INTO sessions SELECT i, i FROM generate_series(1,
         300) AS i`,
    );
    await branches.create('shop');
    await branches.create('bystander');
    await branches.run(
      'shop',
      `ALTER TABLE products DROP legacy_code, ADD organic bool DEFAULT false;
        ALTER TABLE sessions ALTER hits TYPE bigint;
       CREATE INDEX ON products (name); DELETE FROM sessions WHERE id > 100;
       UPDATE products SET price = 5, stock = 9 WHERE id = 2; UPDATE products SET organic = true WHERE id = 1;
       INSERT INTO products VALUES (4, '${MARKUP}', 1, NULL); INSERT INTO customers VALUES (1, 'Ann Lee', 'Oslo')`,
    );
    await branches.run(
      'main',
      `UPDATE products SET price = 6, stock = 8 WHERE id = 2; INSERT INTO customers VALUES (1, 'Bob Lee', 'Oslo')`,
    );
    await select('shop', 'Merge…');
    await heading('Merge shop into main');
    await saveScreenshot(page, 'Loading');
    await status('Resolve 3 conflicts first.');
    assert(await button('Merge…').isDisabled());
    await region('Warnings').getByText('drops column legacy_code of table public.products and its values').waitFor();
    await region('Warnings').getByText('deletes 200 rows from public.sessions').waitFor();
    await region('Warnings').getByText('rewrites table public.sessions').waitFor();
    await region('Schema changes').getByText('DROP COLUMN "legacy_code"').waitFor();
    const customer = conflict('customers, id = 1');
    assert.deepEqual(await customer.locator('mark').allInnerTexts(), ['Bob', 'Ann']);
    await assertReadable(page, 'Review');

    await customer.getByLabel('shop (theirs)').press('Space');
    await page.getByText('Resolve by column').click();
    await page.getByLabel('products.stock').selectOption('sum');
    await status('Resolve 1 conflict first.');
    const price = conflict('price of products, id = 2');
    await price.getByLabel('Custom value for price').fill('cheap');
    await page.keyboard.press('Enter');
    await price.getByRole('alert').getByText('"cheap", which is not a valid integer').waitFor();
    assert.equal(await price.getByLabel('Custom value for price').getAttribute('aria-invalid'), 'true');
    await conflict('stock of products, id = 2').getByText('Resolved by the rule: Add both changes').waitFor();
    await price.getByText('Not yet applied: cheap').waitFor();
    await saveScreenshot(page, 'Invalid value');

    // Reload the page. The conflict resolutions, including the invalid one, must remain, because the platform stores
    // them.
    await page.reload();
    await button('Clear this resolution').click();
    await status('Resolve 2 conflicts first.');
    assert(await customer.getByLabel('shop (theirs)').isChecked());
    await button('Use value', price).click();
    await button('Clear this resolution').click();
    await status('Resolve 2 conflicts first.');
    await price.getByLabel('Custom value for price').fill('7');
    await page.keyboard.press('Enter');
    await page.getByText('Resolve by column').click();
    await page.getByLabel('products.stock').selectOption('sum');
    await status('Ready to merge shop');
    assert.deepEqual((await rowsOf('products')).toSorted(), [
      'Change id name price stock organic',
      `Inserted 4 ${MARKUP} 1 NULL f`,
      'Updated 1 unchanged unchanged unchanged f → t',
      'Updated 2 unchanged 6 → 7 8 → result of the rule unchanged',
    ]);
    await assertReadable(page, 'Resolved');

    await confirm('Merge', 'drops column legacy_code');
    await heading('Merged shop into main');
    await assertReadable(page, 'Merged');
    const merged = `SELECT * FROM products WHERE id = 2; SELECT name FROM customers; SELECT count(*) FROM sessions`;
    assert.equal(await branches.run('main', merged), '2|Coffee|7|7|f\nAnn Lee\n100');
  });

  test('after a merge, the Compare page lists the changed tables', async () => {
    await select('bystander', 'Compare');
    const cells = region('Changed in main').locator('td:first-child');
    await cells.first().waitFor();
    assert.deepEqual((await cells.allInnerTexts()).toSorted(), ['customers', 'products', 'sessions']);
    await saveScreenshot(page, 'Compare after a merge');
  });

  test('a past merge appears in the branch tree, and its undo is previewed with conflicts', async () => {
    await branches.run('main', 'UPDATE products SET price = 9 WHERE id = 2');
    await goTo('Branches');
    const arrow = page.getByRole('link', { name: /^Merge of shop into main/ });
    const line = async (branch: string) => (await page.locator('li', { has: button(branch) }).boundingBox())!;
    const [drawn, source, target] = [
      (await arrow.locator('..').boundingBox())!,
      await line('shop'),
      await line('main'),
    ];
    assert.deepEqual([drawn.y, drawn.y + drawn.height], [target.y + 21, source.y + 18]);
    await arrow.click();
    await page.getByRole('link', { name: 'Undo… Merge of shop into main' }).click();
    await status('Resolve 1 conflict first.');
    await assertReadable(page, 'Undo');
    await conflict('price of products, id = 2').getByLabel('main now (ours)').check();
    await confirm('Undo merge', 'drops column organic');
    await heading('Undid the merge of shop into main');
    const undone = `SELECT * FROM products WHERE id = 2; SELECT name FROM customers; SELECT count(*) FROM sessions`;
    assert.equal(await branches.run('main', undone), '2|Coffee|9|8|C1\nBob Lee\n300');
    await page.getByRole('link', { name: 'Past merges' }).click();
    await page.getByText(/^Undone /).waitFor();
    assert.equal(await page.getByRole('link', { name: 'Undo…' }).count(), 0);
  });

  test('the console merges only the changes it displayed, and shows any new conflict', async () => {
    await branches.run(
      'main',
      "CREATE TABLE prices (id int PRIMARY KEY, price text); INSERT INTO prices SELECT i, 'old' " +
        'FROM generate_series(1, 4) AS i',
    );
    await branches.create('feature');
    await branches.run('feature', "UPDATE prices SET price = 'feature'; INSERT INTO prices VALUES (5, 'new')");
    await branches.run('main', "UPDATE prices SET price = 'main' WHERE id < 3");
    await select('feature', 'Compare');
    await page.getByRole('link', { name: 'Merge into main…' }).click();
    const cell = (id: number) => conflict(`price of prices, id = ${id}`);
    await cell(1).getByLabel('feature (theirs)').check();
    await cell(2).getByLabel('Custom value for price').fill('agreed');
    await button('Use value', cell(2)).click();
    await status('Ready to merge');

    await branches.run('main', "UPDATE prices SET price = 'main' WHERE id = 3");
    await button('Merge').click();
    await page.getByText(/1 conflict: nothing was merged/).waitFor();
    await heading('Conflicts 1 of 3 unresolved');

    const acknowledge = async (counts: string) => {
      await page.getByText('feature changed during this review, including rows of public.prices').waitFor();
      await page.getByText(counts).waitFor();
      assert(await button('Merge').isDisabled());
      await saveScreenshot(page, 'Source changed');
      await button('Mark as reviewed').press('Enter');
      await status('Ready to merge');
    };
    await branches.run('feature', "INSERT INTO prices VALUES (6, 'late')");
    await page.getByLabel('Remaining conflicts').selectOption('ours');
    await acknowledge('2 inserted, 3 updated, 0 deleted');
    await branches.run('feature', "INSERT INTO prices VALUES (7, 'later')");
    await button('Merge').click();
    await acknowledge('3 inserted, 3 updated, 0 deleted');

    // Change all stored conflict resolutions while this page is open, as in another window. The page must still
    // merge with the resolutions that it shows.
    const { resolved_conflicts: resolved } = await branches.merge('feature', { preview: true, prefer: 'ours' });
    const resolve = Object.fromEntries(resolved!.map(({ id }) => [id, { value: 'unseen' }]));
    await branches.merge('feature', { preview: true, resolve });
    await tabTo(button('Merge'));
    await page.keyboard.press('Enter');
    await heading('Merged feature into main');
    const prices = async () => (await branches.run('main', 'SELECT price FROM prices ORDER BY id')).split('\n');
    assert.deepEqual(await prices(), ['feature', 'agreed', 'main', 'feature', 'new', 'late', 'later']);

    await tabTo(page.getByRole('link', { name: 'Undo…' }));
    await page.keyboard.press('Enter');
    await page.getByText('0 inserted, 3 updated, 3 deleted').waitFor();
    await button('Undo merge').click();
    await heading('Undid the merge');
    assert.deepEqual(await prices(), ['main', 'main', 'main', 'old']);
  });

  test('a schema conflict is shown with the choices that resolve it', async () => {
    await branches.run(
      'main',
      "CREATE TABLE goods (id serial PRIMARY KEY, old text); INSERT INTO goods (old) VALUES ('old')",
    );
    await goTo('Branches');
    await button('main').click();
    await button('New branch').click();
    await page.getByLabel('Name').fill('fewer');
    await button('Create branch').click();
    await region('Branch fewer').waitFor();
    branches = await MergedBranches.of(platform);
    assert.equal(await branches.run('fewer', "SELECT nextval('goods_id_seq') > 100000"), 't', 'its IDs are disjoint');
    await branches.run('fewer', 'ALTER TABLE goods DROP old');
    await branches.run('main', "UPDATE goods SET old = 'changed'");
    await select('fewer', 'Merge…');
    await status('Resolve 1 conflict first.');
    await saveScreenshot(page, 'Schema conflict');
    await conflict('old of goods').getByLabel('fewer (theirs)').check();
    await confirm('Merge', 'drops column old');
    await heading('Merged fewer into main');
    assert.equal(await branches.run('main', 'SELECT * FROM goods'), '1');
  });

  test('the console can select a merge target, and offer, confirm and undo a fast-forward', async () => {
    await branches.run(
      'main',
      `CREATE TYPE spot AS (x int, y int); CREATE TABLE visits (day int PRIMARY KEY, at spot);
       INSERT INTO visits VALUES (1, '(1,2)')`,
    );
    await branches.create('split');
    await select('main', 'Merge…');
    await page.getByText('Select the branch that receives the changes of main.').waitFor();
    await page.getByLabel('Target').selectOption('split');
    await page.getByText('split already has all changes from main.').waitFor();
    await saveScreenshot(page, 'Empty');

    await branches.run('split', 'ALTER TYPE spot DROP ATTRIBUTE y, ADD ATTRIBUTE y int');
    await select('split', 'Merge…');
    await status('Resolve 1 conflict first.');
    await region('A fast-forward is possible').getByText('This restarts the compute of main').waitFor();
    await saveScreenshot(page, 'Fast-forward offered');
    await button('Review the fast-forward').click();
    await status('Ready to merge');
    await assertReadable(page, 'Fast-forward');
    await confirm('Fast-forward', 'restarts the computes of main');
    await heading('Fast-forwarded main to split');
    const spot = () => branches.run('main', 'SELECT at FROM visits');
    assert.equal(await spot(), '(1,)');

    await page.getByRole('link', { name: 'Show on the timeline' }).click();
    await page.getByRole('link', { name: /^Fast-forward of main to split/ }).waitFor();
    await assertReadable(page, 'Timeline');
    await goTo('Merges');
    await page.getByRole('list', { name: 'Past merges' }).waitFor();
    await assertReadable(page, 'Past merges');
    await page.getByRole('link', { name: 'Undo… Fast-forward of main to split' }).click();
    await confirm('Undo merge', 'restarts the computes of main');
    await heading('Undid the merge of split into main');
    assert.equal(await spot(), '(1,2)');
  });
});
