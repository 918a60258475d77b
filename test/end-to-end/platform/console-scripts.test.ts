/** Tests the console's part in changing a restricted branch: scripts, confirmations and withdrawn access. */
import assert from 'node:assert/strict';
import { after, afterEach, before, describe, test } from 'node:test';
import type { Browser, Page } from 'playwright-core';
import type { Branch } from '../../../src/api/v2/branches.ts';
import { noChromium } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { Requests } from '../merge/requests.ts';
import { assertReadable, launchBrowser, openPage, saveScreenshot, visitPage } from './console-browser.ts';

const SCHEMA = `CREATE TABLE people (id int PRIMARY KEY, name text); INSERT INTO people VALUES (1, 'Ann'), (2, 'Bob');
  CREATE TABLE schema_migrations (version varchar PRIMARY KEY)`;
const SCRIPT = `ALTER TABLE people ADD login text;
UPDATE people SET login = lower(name);
CREATE INDEX CONCURRENTLY people_login ON people (login);
ALTER TABLE people ALTER login SET NOT NULL;`;
const SCHEMA_ONLY = { init_source: 'schema-only' };

describe('the console guards a restricted branch in strict mode', slow(noChromium), () => {
  let requests: Requests;
  let browser: Browser;
  let author: Page;
  let maintainer: Page;
  const problems: string[] = [];

  before(async () => {
    [requests, browser] = await Promise.all([Requests.start(SCHEMA), launchBrowser()]);
    const project = { strict_restriction: true, restricted_branching: 'maintainers' };
    assert.equal((await requests.platform.api('PATCH', requests.project, { project })).status, 200);
    [author, maintainer] = await Promise.all([openPage(browser, problems), openPage(browser, problems)]);
    const link = (await requests.platform.cli(['console'])).stdout.trim();
    await author.addInitScript(`localStorage.setItem('strata-key', ${JSON.stringify(requests.key)})`);
    await Promise.all([maintainer.goto(link), author.goto(link.split('#')[0]!)]);
  });
  afterEach(() => assert.deepEqual(problems, []));
  after(async () => {
    await browser?.close();
    await requests?.platform.destroy();
  });

  const button = (name: string, page = maintainer) => page.getByRole('button', { name, exact: true });
  const goTo = (name: string) => visitPage(maintainer, name);
  const onMain = (sql: string) => requests.branches.run('main', sql);

  async function rehearse(outcome: 'passed' | 'failed'): Promise<void> {
    await button('Rehearse').click();
    await maintainer.getByText(`The rehearsal ${outcome}.`).waitFor();
  }

  async function approve(): Promise<void> {
    await button('Approve…').click();
    await saveScreenshot(maintainer, 'Script approval');
    await button('Approve and run').click();
  }

  test('an author previews their change, and attaches a script and masking rules', async () => {
    await requests.branch('dev', SCRIPT.replace(' CONCURRENTLY', ''), SCHEMA_ONLY);
    await button('dev', author).click();
    await author.getByRole('link', { name: 'Request merge…' }).click();
    await button('Preview the change', author).click();
    await author.getByRole('region', { name: 'Your change' }).getByText('login').first().waitFor();
    await author.getByLabel('Title').fill('Add logins');
    const buffer = Buffer.from(`\uFEFF${SCRIPT.replace('lower(name)', 'name::int')}`, 'utf16le');
    await author.getByLabel('for Migration script').setInputFiles({ name: 'up.sql', mimeType: 'text/plain', buffer });
    const rules = author.getByRole('textbox', { name: 'Masking rules' });
    await rules.fill('databases: {');
    await button('Request merge', author).click();
    await author.getByRole('alert').getByText('invalid YAML').waitFor();
    await rules.fill('databases: {stratadb: {tables: {public.people: {login: text}}}}');
    await assertReadable(author, 'Script form');
    await button('Request merge', author).click();
    await author.getByRole('region', { name: 'Proposed masking rules' }).getByText('login: text').waitFor();
  });

  test('a script runs only when the maintainer rehearses it, and an edit restarts the review', async () => {
    let reviewCount = 0;
    maintainer.on('request', (request) => void (request.url().endsWith('/review') && reviewCount++));
    await goTo('Requests');
    await maintainer.getByRole('link', { name: 'Add logins' }).click();
    await rehearse('failed');
    assert(await button('Approve…').isDisabled());
    await button('Edit script and rules…', author).click();
    await author.getByRole('textbox', { name: 'Migration script' }).fill(SCRIPT);
    await button('Save', author).click();
    await button('Continue the review').click();
    await rehearse('passed');
    assert.equal(reviewCount, 2);
    await maintainer.getByText('Blocks reads and writes of').first().waitFor();
    await assertReadable(maintainer, 'Script rehearsal');
  });

  test('a failed approval shows the state of each statement, and the next one runs the rest', async () => {
    await onMain('INSERT INTO people VALUES (3, NULL)');
    await approve();
    const run = author.getByRole('region', { name: 'Run on main' });
    await run.getByRole('row', { name: /SET NOT NULL.*Failed/ }).waitFor();
    assert.equal(await run.getByRole('cell', { name: 'Applied', exact: true }).count(), 3);
    await maintainer.getByText('contains null values').first().waitFor();
    assert.equal(await author.getByText('contains null values').count(), 0);
    await saveScreenshot(maintainer, 'Script failure');
    await onMain('DELETE FROM people WHERE id = 3');
    await rehearse('passed');
    await approve();
    await author.getByText(/^Merged by /).waitFor();
    assert.equal(await onMain('SELECT login FROM people ORDER BY id'), 'ann\nbob');
  });

  test('the maintainer must confirm a migration that Strata cannot verify', async () => {
    const sql = "ALTER TABLE people ADD city text; INSERT INTO schema_migrations VALUES ('20260101')";
    await requests.request('cities', sql, SCHEMA_ONLY);
    await goTo('Requests');
    await maintainer.getByRole('link', { name: 'cities' }).click();
    await button('Approve and merge…').click();
    await maintainer.getByRole('dialog').getByText('20260101').waitFor();
    await button('Approve and merge').click();
    const risk = maintainer.getByRole('dialog', { name: 'Accept this risk?' });
    await risk.getByRole('button', { name: 'Cancel' }).click();
    await maintainer.getByText('The risk was not accepted.').waitFor();
    await button('Approve and merge…').click();
    await button('Approve and merge').click();
    await risk.getByText('--confirm-unverified').waitFor();
    await risk.getByLabel(/cannot verify these changes[^]*20260101/).check();
    await saveScreenshot(maintainer, 'Unverified');
    await button('Accept and continue').click();
    await maintainer.getByRole('heading', { name: 'Merged cities into main' }).waitFor();
  });

  test("the maintainer must confirm a script's warnings", async () => {
    const script = 'ALTER TABLE people ADD age int';
    const path = await requests.request('ages', `${script}; INSERT INTO people VALUES (9, 'Eve', 'eve')`, SCHEMA_ONLY);
    assert.equal((await requests.send('PATCH', path, { merge_request: { script: { sql: script } } })).status, 200);
    await goTo('Requests');
    await maintainer.getByRole('link', { name: 'ages' }).click();
    await rehearse('passed');
    await approve();
    const dialog = maintainer.getByRole('dialog');
    await dialog.getByLabel(/the script changes none/).waitFor();
    assert.equal(await requests.statusOf(path), 'open');
    await dialog.getByRole('checkbox').check();
    await button('Accept and continue').click();
    await maintainer.getByText(/^Merged by /).waitFor();
    assert.equal(await onMain('SELECT count(age) FROM people'), '0');
  });

  test('restoring rows of a restricted branch restricts their receiver, unless the maintainer opens them', async () => {
    const { platform } = requests;
    const cli = async (line: string) => (await platform.cli(line.split(' '))).stdout.trim();
    const find = async () =>
      (JSON.parse(await cli('branches list -o json')) as Branch[]).find(({ name }) => name === 'demo')!;
    await cli('branches create demo --open');
    const { id, project_id: projectId } = await find();
    await maintainer.goto(`${maintainer.url().split('#')[0]}#/${projectId}/compare/${id}`);
    const restore = async (rowId: number, opens: boolean) => {
      await onMain(`INSERT INTO people VALUES (${rowId}, 'Cy', 'cy')`);
      await button('Compare rows').click();
      await button('Restore rows… of people').click();
      await maintainer.getByLabel('Open these rows to developers').setChecked(opens);
      await button('Restore rows').click();
      if (!opens) {
        await maintainer.getByLabel(/its connection strings stop working/).check();
        await button('Accept and continue').click();
      }
      await button('Restore rows… of people').waitFor({ state: 'detached' });
    };
    const newest = 'SELECT max(id) FROM people';
    const uri = await cli('connection-string demo');
    const session = await platform.connect(uri);
    await restore(10, true);
    assert.deepEqual((await session.query(newest)).rows, [{ max: 10 }]);
    assert.match((await platform.cli(['branches', 'diff', 'main', 'demo', '--sql'])).stderr, /cannot track/);

    await restore(11, false);
    assert.equal((await find()).restricted, true);
    await assert.rejects(session.query(newest));
    await assert.rejects(platform.psql(newest, uri), /password authentication failed/);
    assert.equal(await platform.psql(newest, await cli('connection-string demo')), '11');
  });

  test('a schema-only branch is reset to the current schema', async () => {
    await visitPage(author, 'Branches');
    await button('Reset schema…', author).click();
    await button('Reset', author).click();
    await author.getByRole('dialog').waitFor({ state: 'detached' });
    assert.equal(await requests.branches.run('dev', 'SELECT count(city) FROM people'), '0');
  });

  test('revoking a key replaces the passwords that it has seen', async () => {
    await button('Show password', author).click();
    const uri = await author.getByRole('region', { name: 'Connect' }).locator('pre').innerText();
    await goTo('Settings');
    await button('Revoke ci').click();
    await button('Revoke').click();
    await maintainer.getByText('stratadb_owner on branch dev of project').waitFor();
    await saveScreenshot(maintainer, 'Seen passwords');
    await assert.rejects(requests.platform.psql('SELECT 1', uri), /password authentication failed/);
  });
});
