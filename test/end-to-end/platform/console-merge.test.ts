/** Reviewing, merging and undoing in the console, in a real browser. */
import assert from 'node:assert/strict';
import { after, afterEach, before, describe, test } from 'node:test';
import type { Browser, Locator, Page } from 'playwright-core';
import { noChromium } from '../../clients/programs.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { MergedBranches } from '../merge/merged-branches.ts';
import { assertReadable, launchBrowser, openPage, saveScreenshot } from './console-browser.ts';

const MARKUP = '<img src=x onerror=alert(1)>';

describe('merges in the console', { skip: noChromium }, () => {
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
  const goTo = (name: string) => page.getByRole('navigation').getByText(name).click();
  const status = (text: string) => page.getByRole('status').filter({ hasText: text }).waitFor();
  const heading = (name: string) => page.getByRole('heading', { name }).waitFor();

  async function select(branch: string, link: string): Promise<void> {
    await goTo('Branches');
    await button(branch).click();
    await region(`Branch ${branch}`).getByRole('link', { name: link }).click();
  }

  async function confirm(verb: string, warning: string): Promise<void> {
    await button(`${verb}…`).click();
    await page.getByRole('dialog').getByText(warning).waitFor();
    await saveScreenshot(page, `Confirm ${verb}`);
    await button(verb, page.getByRole('dialog')).click();
  }

  async function rowsOf(table: string): Promise<string[]> {
    await region('Row changes').getByText(table, { exact: true }).click();
    await region(`Rows of ${table}`).waitFor();
    const rows = await region(`Rows of ${table}`).getByRole('row').allInnerTexts();
    return rows.map((row) => row.replaceAll(/\s+/g, ' ').trim());
  }

  test('a review shows warnings, conflicts, schema changes and rows, and merges after a confirmation', async () => {
    await branches.run(
      'main',
      `CREATE TABLE products (id int PRIMARY KEY, name text, price int, stock int, legacy_code text);
       INSERT INTO products VALUES (1, 'Green tea', 3, 10, 'T1'), (2, 'Coffee', 4, 10, 'C1'), (3, 'Cocoa', 5, 10, 'C2');
       CREATE TABLE customers (id serial PRIMARY KEY, name text, city text);
       CREATE TABLE sessions (id int PRIMARY KEY, hits int); INSERT INTO sessions SELECT i, i FROM generate_series(1, 300) AS i`,
    );
    await branches.create('shop');
    await branches.create('bystander');
    await branches.run(
      'shop',
      `ALTER TABLE products DROP legacy_code, ADD organic bool DEFAULT false; ALTER TABLE sessions ALTER hits TYPE bigint;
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
    await page.getByRole('alert').getByText('which is not a valid integer').waitFor();
    await saveScreenshot(page, 'Invalid value');

    // The platform stores the resolutions of single conflicts, including the invalid one.
    await page.reload();
    await button('Clear this resolution').click();
    await status('Resolve 2 conflicts first.');
    assert(await customer.getByLabel('shop (theirs)').isChecked());
    await price.getByLabel('Custom value for price').fill('7');
    await page.keyboard.press('Enter');
    await page.getByText('Resolve by column').click();
    await page.getByLabel('products.stock').selectOption('sum');
    await status('Ready to merge shop');
    assert.deepEqual((await rowsOf('products')).toSorted(), [
      'Change id organic price stock name',
      `Inserted 4 f 1 NULL ${MARKUP}`,
      'Updated 1 f → t unchanged unchanged unchanged',
      'Updated 2 unchanged 6 → 7 8 → result of the rule unchanged',
    ]);
    await assertReadable(page, 'Resolved');

    await confirm('Merge', 'drops column legacy_code');
    await heading('Merged shop into main');
    await assertReadable(page, 'Merged');
    const merged = `SELECT * FROM products WHERE id = 2; SELECT name FROM customers; SELECT count(*) FROM sessions`;
    assert.equal(await branches.run('main', merged), '2|Coffee|7|7|f\nAnn Lee\n100');
  });

  test('after a merge, Compare names the changed tables', async () => {
    await select('bystander', 'Compare');
    const cells = region('Changed in main').locator('td:first-child');
    await cells.first().waitFor();
    assert.deepEqual((await cells.allInnerTexts()).toSorted(), ['customers', 'products', 'sessions']);
    await saveScreenshot(page, 'Compare after a merge');
  });

  test('a past merge is on the timeline, and its undo is reviewed with its conflicts', async () => {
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

  test('only the displayed state is merged, and a conflict that appears later is shown', async () => {
    await branches.run(
      'main',
      "CREATE TABLE prices (id int PRIMARY KEY, price text); INSERT INTO prices SELECT i, 'old' FROM generate_series(1, 4) AS i",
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
    await page.getByLabel('Remaining conflicts').selectOption('ours');
    await status('Ready to merge');
    await page.getByText('1 inserted, 3 updated, 0 deleted').waitFor();

    await branches.run('feature', "INSERT INTO prices VALUES (6, 'late')");
    await button('Merge').click();
    await page.getByText(/branch feature has changed between/).waitFor();
    await page.getByText('2 inserted, 3 updated, 0 deleted').waitFor();
    await saveScreenshot(page, 'Source changed');
    await button('Merge').click();
    await heading('Merged feature into main');
    const prices = async () => (await branches.run('main', 'SELECT price FROM prices ORDER BY id')).split('\n');
    assert.deepEqual(await prices(), ['feature', 'agreed', 'main', 'feature', 'new', 'late']);

    await page.getByRole('link', { name: 'Undo…' }).click();
    await page.getByText('0 inserted, 3 updated, 2 deleted').waitFor();
    await button('Undo merge').click();
    await heading('Undid the merge');
    assert.deepEqual(await prices(), ['main', 'main', 'main', 'old']);
  });

  test('a conflict of schemas has the choices that resolve it', async () => {
    await branches.run(
      'main',
      "CREATE TABLE goods (id serial PRIMARY KEY, old text); INSERT INTO goods (old) VALUES ('old')",
    );
    await goTo('Branches');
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

  test('the target can be selected, and a fast-forward is offered, confirmed and undone', async () => {
    await branches.create('keys');
    await select('main', 'Merge…');
    await page.getByText('Select the branch that receives the changes of main.').waitFor();
    await page.getByLabel('Target').selectOption('keys');
    await page.getByText('keys already has all changes from main.').waitFor();
    await saveScreenshot(page, 'Empty');

    await branches.run('keys', 'ALTER TABLE prices ALTER id TYPE uuid USING md5(id::text)::uuid');
    await select('keys', 'Merge…');
    await region('A fast-forward is possible').getByText('This restarts the compute of main').waitFor();
    await saveScreenshot(page, 'Fast-forward offered');
    await button('Review the fast-forward').click();
    await status('Ready to merge');
    await assertReadable(page, 'Fast-forward');
    await confirm('Fast-forward', 'restarts the computes of main');
    await heading('Fast-forwarded main to keys');
    const keyType = () => branches.run('main', 'SELECT DISTINCT pg_typeof(id) FROM prices');
    assert.equal(await keyType(), 'uuid');

    await page.getByRole('link', { name: 'Show on the timeline' }).click();
    await page.getByRole('link', { name: /^Fast-forward of main to keys/ }).waitFor();
    await assertReadable(page, 'Timeline');
    await goTo('Merges');
    await page.getByRole('list', { name: 'Past merges' }).waitFor();
    await assertReadable(page, 'Past merges');
    await page.getByRole('link', { name: 'Undo… Fast-forward of main to keys' }).click();
    await confirm('Undo merge', 'restarts the computes of main');
    await heading('Undid the merge of keys into main');
    assert.equal(await keyType(), 'integer');
  });
});
