/** Tests the console in a real browser, signed in through the link that `strata start` prints. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import type { Browser, Page } from 'playwright-core';
import { packageVersion } from '../../../src/base/process/package-version.ts';
import { noChromium } from '../../clients/programs.ts';
import { isSlowRun, scaled, slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { assertReadable, launchBrowser, openPage, runInEditor, visitPage } from './console-browser.ts';

describe('the web console shows and changes projects, branches and data', { skip: noChromium }, () => {
  let platform: TestPlatform;
  let browser: Browser;
  let page: Page;
  let usedLink: string;
  const problems: string[] = [];

  before(async () => {
    platform = await TestPlatform.start();
    browser = await launchBrowser();
    page = await openPage(browser, problems);
    usedLink = (await platform.cli(['console'])).stdout.trim();
    await page.goto(usedLink);
  });
  after(async () => {
    await browser?.close();
    await platform?.destroy();
  });

  async function goTo(name: string): Promise<void> {
    await visitPage(page, name);
  }

  async function runSql(sql: string): Promise<void> {
    await goTo('SQL');
    await runInEditor(page, sql);
  }

  test('a sign-in link works only once', async () => {
    await page.getByRole('heading', { name: 'Overview of first' }).waitFor();
    await page.reload();
    await page.getByRole('heading', { name: 'Overview of first' }).waitFor();
    const stranger = await openPage(browser, problems);
    await stranger.goto(usedLink);
    await stranger.getByText('this sign-in link was already used').waitFor();
    await stranger.getByText('strata console').first().waitFor();
    await stranger.context().close();
  });

  test('the header shows the version of Strata', async () => {
    await page.getByRole('banner').getByText(`Version ${packageVersion()}`).waitFor();
  });

  test('a point-in-time query finds deleted rows, which can then be restored', scaled(), async () => {
    await runSql(
      "CREATE TABLE orders AS SELECT i AS id, ';' AS note FROM generate_series(1, 3000) AS i; SELECT 1 AS one",
    );
    await page.getByRole('cell', { name: '1', exact: true }).waitFor();
    const moment = new Date(Math.ceil(Date.now() / 1000) * 1000);
    await runSql('SELECT * FROM orders ORDER BY id');
    await page.getByText('3,000 rows').waitFor();
    assert((await page.getByRole('row').count()) < 200, 'only what is in sight is in the page');
    await waitUntil(() => Date.now() > moment.getTime() + 100, 'the moment is over');
    await runSql('DELETE FROM orders');
    await page.getByText('DELETE 3000').waitFor();

    await goTo('Branches');
    await page.getByLabel(/^Point in time/).fill(moment.toISOString().slice(0, 19));
    await page.getByRole('link', { name: 'Query this point' }).click();
    await runInEditor(page, 'SELECT count(*) FROM orders');
    await page.getByRole('region', { name: 'Current' }).getByRole('cell', { name: '0', exact: true }).waitFor();
    await page.getByRole('cell', { name: '3000', exact: true }).waitFor();

    await goTo('Branches');
    await page.getByLabel(/^Point in time/).fill(moment.toISOString().slice(0, 19));
    await page.getByRole('button', { name: 'Restore…' }).click();
    await page.getByText(/^strata branches restore main --at/).waitFor();
    await page.getByRole('dialog').getByRole('button', { name: 'Restore' }).click();
    await page.getByRole('button', { name: /^main_old_/ }).waitFor();
    assert.equal(await platform.psql('SELECT count(*) FROM orders'), '3000');
    const names = (await platform.cliJson<{ name: string }[]>(['branches', 'list'])).map(({ name }) => name);
    assert(!names.some((name) => name.endsWith('(console)')), `what was made to look at is gone: ${names.join(', ')}`);
  });

  test('the console shows the changes since a past time, and can revert some rows or all', slow(), async () => {
    const moment = new Date(Math.ceil(Date.now() / 1000) * 1000);
    await waitUntil(() => Date.now() > moment.getTime() + 100, 'the moment is over');
    await runSql('DELETE FROM orders WHERE id <= 1000; CREATE TABLE mistake (id int)');
    await page.getByText('DELETE 1000').waitFor();

    await goTo('Branches');
    await page.getByLabel(/^Point in time/).fill(moment.toISOString().slice(0, 19));
    await page.getByRole('button', { name: 'Branch from this point' }).click();
    await page.getByLabel('Name').fill('before');
    await page.getByRole('button', { name: 'Create branch' }).click();
    await page.getByRole('button', { name: 'before', exact: true }).click();
    await page.getByRole('main').getByRole('link', { name: 'Compare' }).click();
    const changedInMain = page.getByRole('region', { name: 'Changed in main' });
    await changedInMain.getByRole('cell', { name: 'orders', exact: true }).waitFor();
    await changedInMain.getByRole('cell', { name: 'mistake', exact: true }).waitFor();
    await page.getByRole('region', { name: 'Changed in before' }).getByText('No tables changed.').waitFor();
    await page.getByText('-CREATE TABLE public.mistake (').waitFor();

    await page.getByRole('combobox', { name: 'Branch' }).selectOption('main');
    await page.getByRole('combobox', { name: 'Compare with' }).selectOption('before');
    await page.getByText('+CREATE TABLE public.mistake (').waitFor();
    await changedInMain.waitFor();
    await page.getByRole('button', { name: 'Compare rows' }).click();
    await page.getByRole('button', { name: 'View rows of orders', exact: true }).click();
    await page.getByText('Showing 100 of 1,000 rows that differ.').waitFor();
    await assertReadable(page, 'Compare');
    const dialog = page.getByRole('dialog');
    await page.getByRole('button', { name: 'Restore rows… of orders' }).click();
    await dialog.getByLabel('Insert missing rows: 1,000').waitFor();
    await dialog.getByRole('button', { name: 'Restore rows' }).click();
    await dialog.waitFor({ state: 'detached' });
    assert.equal(await platform.psql('SELECT count(*), count(DISTINCT id) FROM orders'), '3000|3000');
    await page.getByRole('button', { name: 'Restore rows… of orders' }).waitFor({ state: 'detached' });

    await page.getByRole('button', { name: 'Restore main from before…' }).click();
    await page.getByText('strata branches restore main before', { exact: true }).waitFor();
    await dialog.getByRole('button', { name: 'Restore' }).click();
    await dialog.waitFor({ state: 'detached' });
    assert.equal(await platform.psql('SELECT count(*) FROM orders'), '3000');
    await page.getByRole('button', { name: 'Refresh' }).click();
    await page.getByText('No schema differences.').waitFor();
  });

  test('the console creates a branch at an LSN, and shows changes made by the CLI', slow(), async () => {
    const lsn = await platform.psql('SELECT pg_current_wal_lsn()');
    await goTo('Branches');
    await page.getByLabel('LSN').fill(lsn);
    await page.getByLabel('LSN').press('Enter');
    await page.getByRole('button', { name: 'Branch from this point' }).click();
    await page.getByLabel('Name').fill('review');
    await page.getByText(/^strata branches create --name review --parent main --at [0-9A-F]+\/[0-9A-F]+$/).waitFor();
    await page.getByRole('button', { name: 'Create branch' }).click();
    await page.getByRole('region', { name: 'Branch review' }).waitFor();
    await platform.cli(['branches', 'rename', 'review', 'checked']);
    await page.getByRole('region', { name: 'Branch checked' }).waitFor();
  });

  test('the branch tree can be searched and collapsed, and is deleted by subtree', slow(), async () => {
    const list = await platform.cliJson<{ id: string; name: string; project_id: string }[]>(['branches', 'list']);
    const { id: parent_id, project_id: project } = list.find(({ name }) => name === 'checked')!;
    const create = (name: string) =>
      platform.api('POST', `/projects/${project}/branches`, { branch: { name, parent_id } });
    await Promise.all(Array.from({ length: 60 }, (_, number) => create(`pull-${number}`)));
    const button = (name: string) => page.getByRole('button', { name, exact: true });
    await button('Collapse all').click();
    await page.getByText('+60', { exact: true }).waitFor();
    await page.getByLabel('Search branches').fill('LL-47');
    await button('pull-47').click();
    await page.getByLabel('Search branches').fill('');
    await button('pull-47').waitFor();
    assert((await page.getByRole('button', { name: /^pull-/ }).count()) < 50, 'only what is in sight is in the page');

    await page.getByLabel('Search branches').fill('checked');
    await button('checked').click();
    await button('Delete…').click();
    await page.getByLabel(/Also delete its 60 descendant branches/).check();
    const { id: last } = (await platform.cliJson<typeof list>(['branches', 'list'])).find(
      ({ name }) => name === 'pull-59',
    )!;
    const protect = (isProtected: boolean) =>
      platform.api('PATCH', `/projects/${project}/branches/${last}`, { branch: { protected: isProtected } });
    await protect(true);
    await button('Delete 61 branches').click();
    await page.getByText('Nothing was deleted: pull-59 is protected.').waitFor();
    assert.equal((await platform.cliJson<typeof list>(['branches', 'list'])).length, list.length + 60);
    await protect(false);
    await button('Delete 61 branches').click();
    await page.getByText('No branches match “checked”.').waitFor();
    await page.getByLabel('Search branches').fill('');
    await button('main').click();
  });

  test('the table editor edits rows by key, and does not overwrite concurrent changes', async () => {
    await platform.psql(
      "CREATE TABLE people (id int PRIMARY KEY, name text); INSERT INTO people VALUES (1, 'Ann'), (2, 'Bob')",
    );
    await goTo('Tables');
    await page.getByRole('button', { name: 'people' }).click();
    await page.getByLabel('Where').selectOption('name');
    await page.getByLabel('Value').fill('Bob');
    await page.getByRole('button', { name: 'Filter' }).click();
    await page.getByText('1 row', { exact: true }).waitFor();
    const dialog = page.getByRole('dialog');
    await page.getByRole('button', { name: 'Edit row 1' }).click();
    await dialog.getByLabel('name').fill('Robert');
    await dialog.getByRole('button', { name: 'Save' }).click();
    await dialog.waitFor({ state: 'detached' });
    assert.equal(await platform.psql('SELECT name FROM people WHERE id = 2'), 'Robert');

    await page.getByLabel('Where').selectOption('');
    await page.getByRole('button', { name: 'Filter' }).click();
    await page.getByText('2 rows', { exact: true }).waitFor();
    await page.getByRole('button', { name: 'Edit row 1' }).click();
    await platform.psql("UPDATE people SET name = 'Anna' WHERE id = 1");
    await dialog.getByLabel('name').fill('Anne');
    await dialog.getByRole('button', { name: 'Save' }).click();
    await dialog.getByText('another session changed').waitFor();
    await dialog.getByRole('button', { name: 'Cancel' }).click();
    assert.equal(await platform.psql('SELECT name FROM people WHERE id = 1'), 'Anna');
  });

  test('the table editor inserts rows with values, defaults and NULL, and shows a rejection', async () => {
    await platform.psql(
      "ALTER TABLE people ALTER id ADD GENERATED BY DEFAULT AS IDENTITY (START 7), ALTER name SET DEFAULT 'x'",
    );
    const dialog = page.getByRole('dialog');
    const insert = () => dialog.getByRole('button', { name: 'Insert' }).click();
    const open = () => page.getByRole('button', { name: 'Insert row…' }).click();
    await open();
    await dialog.getByRole('textbox', { name: 'id' }).fill('1');
    await dialog.getByRole('textbox', { name: 'name' }).fill("O'Neil");
    await insert();
    await dialog.getByText('duplicate key value').waitFor();
    await assertReadable(page, 'Insert row');
    await dialog.getByRole('button', { name: 'Default for id' }).click();
    await dialog.getByRole('textbox', { name: 'name' }).press('Enter');
    await page.getByRole('cell', { name: "O'Neil" }).waitFor();
    await open();
    await insert();
    await page.getByText('Inserted 2 rows.').waitFor();
    await open();
    await dialog.getByRole('button', { name: 'Set NULL for name' }).click();
    await insert();
    await page.getByText('Inserted 3 rows.').waitFor();
    assert.equal(await platform.psql('SELECT people FROM people WHERE id > 2 ORDER BY id'), "(7,O'Neil)\n(8,x)\n(9,)");
  });

  test('the console creates, changes and deletes databases and roles, and resets passwords', async () => {
    await goTo('Databases');
    const dialog = page.getByRole('dialog');
    await page.getByRole('button', { name: 'New role' }).click();
    await dialog.getByLabel('Name').fill('ann');
    await dialog.getByRole('button', { name: 'Create role' }).click();
    const status = page.getByRole('status').filter({ hasText: 'Password for ann (shown only once)' });
    const first = await status.locator('code').textContent();
    await page.getByRole('button', { name: 'New database' }).click();
    await dialog.getByLabel('Name').fill('notes');
    await dialog.getByRole('combobox', { name: 'Owner' }).selectOption('ann');
    await dialog.getByRole('button', { name: 'Create database' }).click();
    await page.getByText('owns notes').waitFor();

    await page.getByRole('button', { name: 'Reset password… for ann' }).click();
    await dialog.getByRole('button', { name: 'Reset password' }).click();
    await dialog.waitFor({ state: 'detached' });
    const password = await status.locator('code').textContent();
    assert.notEqual(password, first);
    const uri = new URL(platform.connectionString);
    Object.assign(uri, { username: 'ann', password, pathname: '/notes' });
    assert.equal(await platform.psql('SELECT current_user', uri.href), 'ann');

    await page.getByRole('button', { name: 'Delete… role ann' }).click();
    await dialog.getByText('This role owns notes. Transfer ownership to another role first.').waitFor();
    await dialog.getByRole('button', { name: 'Delete role' }).click();
    await dialog.getByText(/REASSIGN OWNED BY/).waitFor();
    await dialog.getByRole('button', { name: 'Cancel' }).click();
    await page.getByRole('button', { name: 'Change owner… of notes' }).click();
    await dialog.getByRole('combobox', { name: 'Owner' }).selectOption('stratadb_owner');
    await dialog.getByText(/^strata databases change-owner notes stratadb_owner/).waitFor();
    await dialog.getByRole('button', { name: 'Change owner' }).click();
    await page.getByText('owns stratadb, notes').waitFor();
    await page.getByRole('button', { name: 'Rename… database notes' }).click();
    await dialog.getByLabel('Name').fill('book');
    await dialog.getByRole('button', { name: 'Rename' }).click();
    await page.getByRole('button', { name: 'Delete… role ann' }).click();
    await dialog.getByRole('button', { name: 'Delete role' }).click();
    await page.getByText('ann', { exact: true }).waitFor({ state: 'detached' });
    await page.getByRole('button', { name: 'Delete… database book' }).click();
    await dialog.getByText(/All data in this database is deleted/).waitFor();
    await dialog.getByRole('button', { name: 'Delete database' }).click();
    await dialog.waitFor({ state: 'detached' });
    await page.getByText('book', { exact: true }).waitFor({ state: 'detached' });
    const left = await platform.cliJson<{ name: string }[]>(['databases', 'list']);
    assert.deepEqual(
      left.map(({ name }) => name),
      ['stratadb'],
    );
  });

  test('the Activity page shows a running query and cancels it', async () => {
    const running = platform.psql('SELECT pg_sleep(600)');
    const cancelled = assert.rejects(running, /canceling statement due to user request/);
    await waitUntil(async () => {
      await goTo('Operations');
      await goTo('Activity');
      await page.getByText('Cache hit ratio').waitFor();
      return (await page.getByText('SELECT pg_sleep(600)').count()) === 1;
    }, 'the query is shown');
    await page.getByRole('button', { name: 'Cancel query' }).click();
    await cancelled;
  });

  test('the Activity page shows query statistics once they are enabled', slow(), async () => {
    await goTo('Activity');
    await page.getByRole('button', { name: 'Enable query statistics…' }).click();
    await page.getByRole('dialog').getByRole('button', { name: 'Enable and restart' }).click();
    await page.getByRole('columnheader', { name: 'Calls' }).waitFor();
    await platform.psql('SELECT 4711 AS counted');
    await goTo('Operations');
    await goTo('Activity');
    await page.getByRole('cell', { name: 'SELECT $1 AS counted' }).waitFor();
  });

  test("the Monitoring page charts an endpoint's metrics without waking it", slow(), async () => {
    await goTo('Monitoring');
    const chart = page.getByRole('slider', { name: 'Transactions' });
    const said = async () => (await chart.getAttribute('aria-valuetext')) ?? '';
    await waitUntil(async () => /\d\/s$/.test(await said()), 'there is a rate');
    const newest = await said();
    await chart.press('ArrowLeft');
    assert.notEqual(await said(), newest);
    await page.getByLabel('Time range').selectOption('Last week');
    await chart.waitFor();

    const [endpoint] = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
    await platform.cli(['endpoints', 'suspend', endpoint!.id]);
    await page.getByText('The endpoint is suspended.').waitFor();
    const command = await page.getByText('strata endpoints metrics').innerText();
    const listed = await platform.cli(command.split(' ').slice(1));
    assert.match(listed.stdout, /^TIME +CONNECTIONS .*\n20\S+ +\d+ .* MB /);
    const samples = async () => {
      const { body } = await platform.api('GET', '/services/metrics');
      return (body as { services: { samples: unknown[] }[] }).services[0]!.samples.length;
    };
    const before = await samples();
    await waitUntil(async () => (await samples()) > before, 'there is one more sample');
    const states = await platform.cliJson<{ id: string; current_state: string }[]>(['endpoints', 'list']);
    assert.equal(states.find(({ id }) => id === endpoint!.id)!.current_state, 'idle');

    await goTo('Branches');
    const endpoints = page.getByRole('region', { name: 'Endpoints' });
    await endpoints.getByRole('button', { name: /^Start/ }).click();
    await endpoints.getByText(/^active/).waitFor();
    await endpoints.getByRole('button', { name: 'Settings…' }).click();
    await page.getByLabel('Postgres settings').fill('work_mem = 7MB');
    await page.getByText(/^strata endpoints update ep-\S+ work_mem=7MB$/).waitFor();
    await page.getByLabel('Disable scale to zero').check();
    await page.getByRole('button', { name: 'Save' }).click();
    await endpoints.getByText('active, scale to zero disabled').waitFor();
    await waitUntil(async () => (await platform.psql('SHOW work_mem')) === '7MB', 'the setting is in force');
  });

  test('the Health page reports an unresponsive process with a hint, and streams logs', slow(), async (context) => {
    await goTo('Health');
    // The page checks only once, and the cleanup after the earlier tests may still be running.
    const health = page.locator('section.part', { hasText: 'Branch and storage health' });
    const checkAgain = health.getByRole('button', { name: 'Check again' });
    const isHealthy = async () => {
      await checkAgain.waitFor();
      const text = await health.innerText();
      if (text.includes('No problems found.')) return true;
      context.diagnostic(text);
      await checkAgain.click();
      return false;
    };
    await waitUntil(isHealthy, 'the Health page shows no problem', 60_000);
    const { pid } = platform.descendants().find(({ command }) => command.endsWith('pageserver'))!;
    const alert = page.getByRole('alert');
    process.kill(pid, 'SIGSTOP');
    try {
      await alert.getByText('reads of uncached pages wait for the pageserver').waitFor();
      await alert.getByText('strata logs pageserver').waitFor();
    } finally {
      process.kill(pid, 'SIGCONT');
    }
    const log = page.getByRole('region', { name: 'platform log' });
    platform.killService('safekeeper 1');
    await log.getByText('restarting it service=safekeeper-1').waitFor();
    await alert.waitFor({ state: 'detached' });
  });

  test('the console creates projects that are empty or imported from a server or dump', slow(), async () => {
    await page.getByRole('link', { name: 'Strata' }).click();
    const dialog = page.getByRole('dialog');
    await page.getByRole('button', { name: 'New project' }).click();
    await dialog.getByLabel('Name').fill('second');
    await dialog.getByRole('button', { name: 'Create project' }).click();
    await page.getByRole('heading', { name: 'Overview of second' }).waitFor();
    await goTo('Branches');
    const dropped = await page.evaluateHandle(`(() => {
      const data = new DataTransfer();
      data.items.add(new File(['CREATE TABLE dropped (id int);'], 'little.sql'));
      return data;
    })()`);
    await page.getByRole('region', { name: 'Branch main' }).dispatchEvent('drop', { dataTransfer: dropped });
    await dialog.getByText('strata import --from little.sql --project second --branch main').waitFor();
    await dialog.getByRole('button', { name: 'Import', exact: true }).click();
    await page.getByText('little.sql imported').waitFor();
    await page.getByRole('link', { name: 'Strata' }).click();
    await page.getByRole('button', { name: 'Import a database' }).click();
    await dialog.getByLabel('Connection string').fill(platform.connectionString);
    await dialog.getByLabel('Project name').fill('copy');
    await dialog.getByRole('button', { name: 'Import', exact: true }).click();
    const imports = page.getByRole('region', { name: 'Imports' });
    await imports.getByRole('link', { name: 'copy' }).waitFor();
    await page.getByRole('button', { name: 'Import a database' }).click();
    const buffer = Buffer.from('-- a script\nCREATE TABLE brought (id int);\n');
    await dialog
      .getByLabel('Or upload a dump file')
      .setInputFiles({ name: 'notes.sql', mimeType: 'text/plain', buffer });
    await dialog.getByText('strata import --from notes.sql --name notes').waitFor();
    await dialog.getByRole('button', { name: 'Import', exact: true }).click();
    await imports.getByRole('link', { name: 'notes' }).waitFor();
    await assertReadable(page, 'Projects');
    await imports.getByRole('link', { name: 'notes' }).click();
    await goTo('Tables');
    await page.getByRole('button', { name: 'brought' }).waitFor();
    for (const name of ['copy', 'notes', 'second']) await platform.cli(['projects', 'delete', name, '--now', '--yes']);
    await page.getByText('does not exist, or you have no access to it').waitFor();
    await page.getByRole('link', { name: 'All projects' }).click();
    await page.getByRole('link', { name: 'first' }).click();
  });

  test('the Settings page saves project settings, and reports invalid values', async () => {
    await goTo('Settings');
    const form = page.getByRole('form', { name: 'Project' });
    await form.getByLabel('Retention period (hours)').fill('48');
    await form.getByLabel('Allowed IP addresses').fill('127.0.0.1, 10.0.0.0/8');
    await form.getByRole('button', { name: 'Save' }).click();
    await form.getByText('Saved.').waitFor();
    const projects = await platform.cliJson<{ history_retention_seconds: number }[]>(['projects', 'list']);
    assert.equal(projects[0]!.history_retention_seconds, 48 * 3600);
    await form.getByLabel('Allowed IP addresses').fill('127.0.0.1, nowhere');
    await form.getByRole('button', { name: 'Save' }).click();
    await form.getByText(/"nowhere" is not an address/).waitFor();
    await page.getByRole('button', { name: 'New API key' }).click();
    await page.getByRole('dialog').getByLabel('Name').fill('deploy');
    await page.getByRole('dialog').getByRole('button', { name: 'Create key' }).click();
    await page.getByText('New API key (shown only once)').waitFor();
    await page.getByRole('button', { name: 'Revoke deploy' }).waitFor();
  });

  test('HTML in query results is displayed as plain text', async () => {
    await runSql(`SELECT '<img src=x onerror=alert(1)>' AS "<b>bold</b>"`);
    await page.getByRole('cell', { name: '<img src=x onerror=alert(1)>' }).waitFor();
    await page.getByRole('columnheader', { name: '<b>bold</b>' }).waitFor();
  });

  test('every page opens, is accessible in light and dark mode, and fits a narrow window', scaled(), async () => {
    await goTo('SQL');
    const names = await page.getByRole('navigation').getByRole('link').allTextContents();
    assert(names.length > 8, names.join(', '));
    for (const name of names) {
      await goTo(name);
      await page.getByRole('heading', { level: 1 }).waitFor();
      if (isSlowRun) await assertReadable(page, name);
    }
    assert.deepEqual(problems, []);
  });
});
