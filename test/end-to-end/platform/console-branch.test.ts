/** Tests in a real browser that the console stays on the selected branch, and locks its editors on a protected one. */
import assert from 'node:assert/strict';
import { after, afterEach, before, describe, test } from 'node:test';
import type { Browser, Page } from 'playwright-core';
import type { Branch } from '../../../src/api/v2/branches.ts';
import { noChromium } from '../../clients/programs.ts';
import { scaled, slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import {
  assertReadable,
  branchSelector,
  launchBrowser,
  openPage,
  runInEditor,
  saveScreenshot,
  typeSql,
  visitPage,
} from './console-browser.ts';

describe('the console never changes branch by itself', { skip: noChromium }, () => {
  let platform: TestPlatform;
  let browser: Browser;
  let page: Page;
  let main: Branch;
  let dev: Branch;
  const problems: string[] = [];

  before(async () => {
    [platform, browser] = await Promise.all([TestPlatform.start(), launchBrowser()]);
    await platform.psql(`CREATE TABLE items (id serial PRIMARY KEY, name text); INSERT INTO items (name) VALUES ('a');
      CREATE FUNCTION purge() RETURNS void LANGUAGE sql AS 'DELETE FROM items'`);
    main = (await platform.cliJson<Branch[]>(['branches', 'list']))[0]!;
    const asked = { branch: { name: 'dev' }, endpoints: [{ type: 'read_write' }] };
    dev = ((await change('POST', '', asked)) as { branch: Branch }).branch;
    page = await openPage(browser, problems);
    await page.goto((await platform.cli(['console'])).stdout.trim());
  });
  afterEach(() => assert.deepEqual(problems, []));
  after(async () => {
    await browser?.close();
    await platform?.destroy();
  });

  async function change(method: string, path: string, asked?: object): Promise<unknown> {
    const { status, body } = await platform.api(method, `/projects/${main.project_id}/branches${path}`, asked);
    assert(status < 300, JSON.stringify(body));
    return body;
  }

  const button = (name: string) => page.getByRole('button', { name, exact: true });
  const goTo = (name: string) => visitPage(page, name);
  const choose = (name: string, label: string) => page.getByRole('combobox', { name }).selectOption({ label });
  const urlOf = (path: string) => `${page.url().split('#')[0]}#/${main.project_id}/${path}`;
  const hasDraft = (text: string, tab = page) => tab.getByRole('textbox').filter({ hasText: text }).waitFor();

  async function assertOn({ id, name }: Branch, tab = page): Promise<void> {
    const selected = () => branchSelector(tab).locator('option:checked').textContent();
    await waitUntil(async () => (await selected()) === name, `the header shows branch ${name}`);
    assert(tab.url().includes(id), tab.url());
  }

  async function unlock(): Promise<void> {
    await button('Unlock…').click();
    await button('Unlock').click();
    await button('Lock').waitFor();
  }

  test('the branch stays across all pages, a reload, Back and the list of projects', scaled(), async () => {
    await assertOn(main);
    await button('dev').click();
    await assertOn(dev);
    for (const link of await page.getByRole('navigation').getByRole('link').all()) {
      assert((await link.getAttribute('href'))!.includes(dev.id));
      await link.click();
      await assertOn(dev);
    }
    await page.reload();
    await assertOn(dev);
    await page.goBack();
    await assertOn(dev);
    await page.getByRole('link', { name: 'Strata' }).click();
    await page.getByRole('link', { name: 'first' }).click();
    await assertOn(dev);
  });

  test('links of earlier releases open the same pages, and the sidebar marks them', slow(), async () => {
    const marked = page.getByRole('navigation').locator('[aria-current=page]');
    for (const [path, heading, title] of [
      [`platform?branch=${dev.id}`, 'Platform health', 'Health'],
      [`merges/${main.id}`, 'Merges', 'Merges'],
      [`merge/${dev.id}/${main.id}`, 'Merge dev into main', 'Merges'],
      [`compare/${dev.id}/${main.id}`, 'Compare dev with main', 'Compare'],
      ['settings', 'Settings for first', 'Settings'],
      [`branches/${dev.id}`, 'Branches of first', 'Branches'],
    ] as const) {
      await page.goto(urlOf(path));
      await page.getByRole('heading', { level: 1, name: heading }).waitFor();
      assert.deepEqual(await marked.allTextContents(), [title]);
      await assertOn(dev);
    }
  });

  test('in a narrow window, a button opens the sidebar, and a link closes it', async () => {
    const size = page.viewportSize()!;
    await page.setViewportSize({ ...size, width: 390 });
    await page.getByRole('navigation').waitFor({ state: 'hidden' });
    await button('Menu').press('Enter');
    await saveScreenshot(page, 'Menu');
    await page.getByRole('group', { name: 'Branch' }).getByRole('link', { name: 'Databases' }).press('Enter');
    await page.getByRole('navigation').waitFor({ state: 'hidden' });
    await page.locator('main:focus').getByRole('heading', { name: 'Databases and roles' }).waitFor();
    await page.setViewportSize(size);
  });

  test('a draft stays with its branch, and the history names the branch of a query', async () => {
    await page.evaluate(`localStorage.setItem('strata-sql-${main.project_id}-draft', '"TRUNCATE items"')`);
    await goTo('SQL');
    await runInEditor(page, 'DELETE FROM items');
    await page.getByText('DELETE 1').waitFor();
    await choose('Branch', 'main');
    await hasDraft('SELECT now()');
    const history = await page.getByLabel('History').getByRole('option').allTextContents();
    assert.deepEqual(history.slice(1), ['[dev] DELETE FROM items', '[unknown branch] TRUNCATE items']);
    await page.goBack();
    await assertOn(dev);
    await hasDraft('DELETE FROM items');
  });

  test('two browser tabs are independent, and a link without a branch does not follow a new default', async () => {
    const other = await page.context().newPage();
    await other.goto(urlOf('sql'));
    await assertOn(main, other);
    await change('POST', `/${dev.id}/set_as_default`);
    await other.reload();
    await assertOn(main, other);
    await change('POST', `/${main.id}/set_as_default`);
    await other.goto(urlOf(`sql/${dev.id}`));
    await hasDraft('DELETE FROM items', other);
    await typeSql(other, 'DROP TABLE items');
    await other.goto(urlOf(`tables/${main.id}`));
    await assertOn(main, other);
    await other.close();
    await page.reload();
    await assertOn(dev);
    await hasDraft('DELETE FROM items');
  });

  test('the database stays too, and no other replaces it when it is deleted', async () => {
    await change('POST', `/${dev.id}/databases`, { database: { name: 'notes', owner_name: 'stratadb_owner' } });
    await choose('Database', 'notes');
    for (const name of ['Operations', 'SQL']) await goTo(name);
    await runInEditor(page, 'SELECT current_database()');
    await page.getByRole('cell', { name: 'notes' }).waitFor();
    await change('DELETE', `/${dev.id}/databases/notes`);
    await page.getByText('dev has no database notes').waitFor();
    await choose('Database', 'stratadb');
  });

  test('Postgres rejects writes from a locked editor, however they are written', scaled(), async () => {
    await goTo('SQL');
    await choose('Branch', 'main');
    await change('PATCH', `/${main.id}`, { branch: { protected: true } });
    await page.getByText('Read-only: main is protected.').waitFor();
    for (const sql of [
      'SELECT purge()',
      "SELECT nextval('items_id_seq')",
      'COMMIT; DELETE FROM items',
      'BEGIN READ WRITE; DELETE FROM items; COMMIT',
      'SET transaction_read_only = off; DELETE FROM items',
      'ROLLBACK; DO $$ BEGIN COMMIT; DELETE FROM items; END $$',
      'EXPLAIN ANALYZE CREATE TABLE copied AS SELECT 1; COMMIT',
      'DELETE FROM items;',
    ]) {
      await runInEditor(page, sql);
      assert.match(await page.getByRole('alert').innerText(), /read-only transaction|transaction termination/, sql);
    }
    assert.equal(await platform.psql("SELECT count(*), to_regclass('copied') IS NULL FROM items"), '1|t');
    await assertReadable(page, 'Locked editor');
    await runInEditor(page, "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT 'DELETE' FROM items; COMMIT; SELECT 42");
    for (const name of ['DELETE', '42']) await page.getByRole('cell', { name }).waitFor();
  });

  test('an unlocked editor writes, until the page or the branch changes', slow(), async () => {
    await unlock();
    await runInEditor(page, "UPDATE items SET name = 'b'");
    await page.getByText('UPDATE 1').waitFor();
    await saveScreenshot(page, 'Unlocked editor');
    await page.reload();
    await button('Unlock…').waitFor();
    await choose('Branch', 'dev');
    await goTo('Tables');
    await choose('Branch', 'main');
    await button('items').click();
    await page.getByRole('cell', { name: 'b', exact: true }).waitFor();
    assert.equal(await page.getByRole('button', { name: 'Edit row 1' }).count(), 0);
    await unlock();
    await page.getByRole('button', { name: 'Edit row 1' }).click();
    await page.goBack();
    await assertOn(dev);
    await page.getByRole('dialog').waitFor({ state: 'detached' });
    await page.goForward();
    await button('Unlock…').waitFor();
  });

  test('a renamed branch stays selected, and no other replaces a deleted one', async () => {
    await choose('Branch', 'dev');
    await goTo('SQL');
    await change('PATCH', `/${dev.id}`, { branch: { name: 'renamed' } });
    await assertOn({ ...dev, name: 'renamed' });
    await hasDraft('DELETE FROM items');
    await change('DELETE', `/${dev.id}`);
    for (const name of ['Branches', 'Tables', 'Databases', 'Activity', 'Monitoring', 'SQL']) {
      await goTo(name);
      await page.getByText(`Branch ${dev.id} was deleted`).waitFor();
    }
    await saveScreenshot(page, 'Deleted branch');
    await choose('Branch', 'main');
    await assertOn(main);
  });
});
