/** Tests requesting, reviewing, approving and rejecting merges in the web console, with a real browser. */
import assert from 'node:assert/strict';
import { after, afterEach, before, describe, test } from 'node:test';
import type { Browser, Page } from 'playwright-core';
import { noChromium } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { Requests } from '../merge/requests.ts';
import { assertReadable, launchBrowser, openPage, saveScreenshot, visitPage } from './console-browser.ts';

describe('the console requests and approves merges', { skip: noChromium }, () => {
  let requests: Requests;
  let browser: Browser;
  let requester: Page;
  let maintainer: Page;
  const problems: string[] = [];

  before(async () => {
    const schema = `CREATE TABLE people (id int PRIMARY KEY, name text); INSERT INTO people VALUES (1, 'Ann ')`;
    [requests, browser] = await Promise.all([Requests.start(schema), launchBrowser()]);
    [requester, maintainer] = await Promise.all([openPage(browser, problems), openPage(browser, problems)]);
    const link = (await requests.platform.cli(['console'])).stdout.trim();
    await requester.addInitScript(`localStorage.setItem('strata-key', ${JSON.stringify(requests.key)})`);
    await Promise.all([maintainer.goto(link), requester.goto(link.split('#')[0]!)]);
  });
  afterEach(() => assert.deepEqual(problems, []));
  after(async () => {
    await browser?.close();
    await requests?.platform.destroy();
  });

  const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true });
  const status = (text: string) => maintainer.getByRole('status').filter({ hasText: text }).waitFor();
  const run = (branch: string, sql: string) => requests.branches.run(branch, sql);

  async function open(page: Page, title: string): Promise<void> {
    await visitPage(page, 'Requests');
    await page.getByRole('link', { name: title }).click();
  }

  /** Requests the merge on the page of the branch. */
  async function ask(branch: string, title: string): Promise<void> {
    await button(requester, branch).click();
    await requester.getByRole('link', { name: 'Request merge…' }).click();
    await requester.getByLabel('Title').fill(title);
    await assertReadable(requester, 'Request form');
    await button(requester, 'Request merge').click();
    await requester.getByText('A maintainer of the project must review this request.').waitFor();
  }

  test('a person who cannot change the target requests a merge, and a maintainer approves it', async () => {
    await requests.branch('notes', 'CREATE TABLE notes ()');
    await ask('notes', 'Add notes');
    assert.equal(await button(requester, 'Reject…').count(), 0);
    await saveScreenshot(requester, 'Own request');
    await open(maintainer, 'Add notes');
    await button(maintainer, 'Approve and merge').click();
    await requester.getByText(/^Merged by /).waitFor();
    assert.equal(await run('main', 'SELECT count(*) FROM notes'), '0');
  });

  test('the review page marks trailing spaces and new changes, and approves only what it shows', slow(), async () => {
    await requests.branch('dev', `UPDATE people SET name = 'Anna  '; ALTER TABLE people ADD city text`);
    await visitPage(requester, 'Branches');
    await ask('dev', 'Add cities');
    await run('main', `UPDATE people SET name = E'Annie\\t'`);
    await open(maintainer, 'Add cities');
    await status('Resolve 1 conflict first.');
    const conflict = maintainer.getByRole('group', { name: 'name of people, id = 1' });
    const spaces = await conflict.locator('.spaces').all();
    assert.deepEqual(await Promise.all(spaces.map((each) => each.getAttribute('data-symbols'))), ['·', '→', '··']);
    await conflict.getByLabel('dev (theirs)').check();
    await status('Ready to merge');
    assert.equal(await maintainer.locator('.new').count(), 0);

    await run('dev', `INSERT INTO people VALUES (2, 'Late')`);
    await button(maintainer, 'Approve and merge').click();
    await maintainer.getByText('dev changed during this review, including rows of public.people').waitFor();
    await maintainer.locator('summary', { has: maintainer.locator('.new') }).click();
    await maintainer.getByRole('row', { name: 'Late' }).getByText('New').waitFor();
    assert.equal(await maintainer.locator('.new').count(), 2);
    await assertReadable(maintainer, 'Request changed');
    await button(maintainer, 'Mark as reviewed').click();
    await status('Ready to merge');

    await run('dev', 'CREATE TABLE later ()');
    await maintainer.reload();
    await maintainer.getByText('This merge has changed since your last review.').waitFor();
    const marked = await maintainer.getByRole('region', { name: 'Schema changes' }).locator('mark').allInnerTexts();
    assert(marked.length > 0 && marked.every((each) => each.includes('later')), marked.join());
    assert(await button(maintainer, 'Approve and merge').isDisabled());
    await saveScreenshot(maintainer, 'Request changed since the last visit');
    await button(maintainer, 'Mark as reviewed').click();
    await button(maintainer, 'Approve and merge').click();
    await maintainer.getByRole('heading', { name: 'Merged dev into main' }).waitFor();
    assert.equal(await run('main', `SELECT name || '.' FROM people ORDER BY id`), 'Anna  .\nLate.');
    await requester.getByText(/^Merged by /).waitFor();
  });

  test('a maintainer rejects a merge request with a reason, which the requester sees', slow(), async () => {
    await requests.request('cleanup', 'DROP TABLE later');
    await Promise.all([open(maintainer, 'cleanup'), open(requester, 'cleanup')]);
    await button(maintainer, 'Reject…').click();
    await maintainer.getByLabel('Reason').fill('Reports still use it');
    await button(maintainer, 'Reject').click();
    await requester.getByText('Reports still use it').waitFor();
    await visitPage(requester, 'Requests');
    await requester.getByLabel('Status').selectOption('all');
    await requester.getByRole('link', { name: 'Add cities' }).waitFor();
    await assertReadable(requester, 'Requests');
  });
});
