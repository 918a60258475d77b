/** Tests that the console does only what the user has seen and confirmed, while another client makes changes. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import type { Browser, Page } from 'playwright-core';
import type { Endpoint } from '../../../src/api/v2/endpoints.ts';
import type { Project } from '../../../src/api/v2/projects.ts';
import type { User } from '../../../src/api/v2/team/users.ts';
import { noChromium } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { branchSelector, launchBrowser, openPage, typeSql, visitPage } from './console-browser.ts';
import { testWrites } from './console-writes.ts';

describe('the console beside another client', { skip: noChromium }, () => {
  let platform: TestPlatform;
  let browser: Browser;
  let page: Page;
  const problems: string[] = [];
  const button = (name: string) => page.getByRole('button', { name, exact: true });
  const editFirstRow = () => page.getByRole('button', { name: 'Edit row 1' }).click();
  const dialog = () => page.getByRole('dialog');
  const confirm = (name: string) => dialog().getByRole('button', { name, exact: true }).click();
  const save = async () => {
    await confirm('Save');
    await dialog().waitFor({ state: 'detached' });
  };

  before(async () => {
    platform = await TestPlatform.start();
    browser = await launchBrowser();
    page = await openPage(browser, problems);
    await page.goto((await platform.cli(['console'])).stdout.trim());
  });
  after(async () => {
    await browser?.close();
    await platform?.destroy();
    assert.deepEqual(problems, []);
  });

  test('the row editor finds its row after a column was dropped', async () => {
    await visitPage(page, 'Tables');
    await page.getByText('No tables yet.').waitFor();
    await visitPage(page, 'Operations');
    await platform.psql(`CREATE TABLE notes (legacy int, id int PRIMARY KEY, owner int, note text,
        twice int GENERATED ALWAYS AS (id * 2) STORED);
      INSERT INTO notes VALUES (0, 1, 2, NULL), (0, 2, 1, NULL)`);
    await visitPage(page, 'Tables');
    await button('notes').click();
    await page.getByText('2 rows', { exact: true }).waitFor();
    await platform.psql('ALTER TABLE notes DROP legacy');
    await page.getByLabel('Sort by').selectOption('id');
    await page.getByRole('columnheader', { name: 'legacy' }).waitFor({ state: 'detached' });
    await editFirstRow();
    await dialog().getByRole('textbox', { name: /^note/ }).fill('first');
    assert.equal(
      await dialog()
        .getByRole('textbox', { name: /^twice/ })
        .count(),
      0,
    );
    await save();
    assert.equal(await platform.psql('SELECT id FROM notes WHERE note IS NOT NULL'), '1');
  });

  test('the row editor changes values whose cast to text differs from their output, and keeps CRLF', async () => {
    await visitPage(page, 'Operations');
    await platform.psql(String.raw`CREATE TABLE kinds (id int PRIMARY KEY, flag bool, code char(4), host inet, body text);
      INSERT INTO kinds VALUES (1, true, 'a', '10.0.0.1', E'one\r\ntwo')`);
    await visitPage(page, 'Tables');
    await button('kinds').click();
    await editFirstRow();
    for (const [name, value] of Object.entries({ flag: 'f', code: 'b', host: '10.0.0.2' })) {
      await dialog()
        .getByRole('textbox', { name: new RegExp(`^${name}`) })
        .fill(value);
    }
    await dialog().getByRole('textbox', { name: /^body/ }).press('ControlOrMeta+Home');
    await page.keyboard.type('ab');
    await save();
    assert.equal(
      await platform.psql('SELECT flag, code, host, to_json(body) FROM kinds'),
      'f|b   |10.0.0.2|"abone\\r\\ntwo"',
    );
  });

  test('the dialog for a new row omits generated columns, and shows why Postgres has inserted nothing', async () => {
    await visitPage(page, 'Operations');
    await platform.psql(`CREATE TABLE wide (id int GENERATED ALWAYS AS IDENTITY, a int, twice int GENERATED ALWAYS AS (2 * a) STORED,
        b int, c int, d int, e int, f int, g int, h int, i int, j int, k int, z int NOT NULL);
      CREATE FUNCTION skip() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
      CREATE TRIGGER skip BEFORE INSERT ON wide FOR EACH ROW EXECUTE FUNCTION skip()`);
    await visitPage(page, 'Tables');
    await button('wide').click();
    await button('Insert row…').click();
    await dialog().getByPlaceholder('Required').waitFor();
    assert.equal(await dialog().getByRole('textbox').count(), 12);
    await dialog().getByRole('textbox').first().press('Enter');
    const alert = dialog().getByText('Postgres reports no inserted row');
    await waitUntil(async () => (await alert.boundingBox())!.y < page.viewportSize()!.height, 'the error is in view');
    await confirm('Cancel');
    await button('kinds').click();
  });

  test('an action that fails in the background is reported', async () => {
    const other = await platform.connect();
    await other.query('BEGIN; UPDATE kinds SET flag = true');
    await page.getByRole('cell', { name: '10.0.0.2' }).waitFor();
    await editFirstRow();
    await dialog().getByRole('textbox', { name: /^flag/ }).fill('yes');
    await confirm('Save');
    await confirm('Run in background');
    await other.query('COMMIT').finally(() => other.end());
    await page.getByRole('alert').getByText('“Edit row in kinds” failed: Could not save').waitFor();
    await button('Dismiss').click();
  });

  testWrites(() => ({ platform, page }));

  test('saving the settings keeps what another client has changed', async () => {
    await visitPage(page, 'Settings');
    const form = page.getByRole('form', { name: 'Project' });
    await form.getByLabel('Name').fill('renamed');
    await platform.cli(['projects', 'update', 'first', '--retention', '300h', '--allowed-ips', '127.0.0.1']);
    await form.getByRole('button', { name: 'Save' }).click();
    await form.getByText('Saved.').waitFor();
    const [project] = await platform.cliJson<Project[]>(['projects', 'list']);
    const { name, history_retention_seconds: seconds, settings } = project!;
    assert.deepEqual([name, seconds, settings.allowed_ips?.ips], ['renamed', 300 * 3600, ['127.0.0.1']]);
  });

  test('saving the settings of an endpoint keeps a setting that another client has added', async () => {
    await visitPage(page, 'Branches');
    await button('main').click();
    await page.getByRole('button', { name: /^Settings…/ }).click();
    await dialog()
      .getByRole('textbox', { name: /^Postgres settings/ })
      .fill('work_mem = 8MB');
    const seen = page.waitForResponse(
      async (each) => each.url().includes('/endpoints') && (await each.text()).includes('lock_timeout'),
    );
    await platform.cli(['endpoints', 'update', 'main', 'lock_timeout=90s']);
    await seen;
    await dialog()
      .getByRole('textbox', { name: /^Postgres settings/ })
      .fill('work_mem = 9MB');
    await save();
    const [endpoint] = await platform.cliJson<Endpoint[]>(['endpoints', 'list']);
    assert.deepEqual(endpoint!.settings.pg_settings, { work_mem: '9MB', lock_timeout: '90s' });
  });

  test('restoring rows stops if more rows differ than the dialog has counted', async () => {
    await platform.cli(['branches', 'create', 'before']);
    await platform.psql('INSERT INTO notes (id) VALUES (3)');
    await visitPage(page, 'Compare');
    await branchSelector(page).selectOption('main');
    await page.getByRole('combobox', { name: 'Compare with' }).selectOption('before');
    await button('Compare rows').click();
    await page.getByRole('button', { name: 'Restore rows… of notes' }).click();
    await dialog().getByLabel('Delete added rows: 1').check();
    await platform.psql('INSERT INTO notes (id) VALUES (4), (5)');
    await confirm('Restore rows');
    await dialog().getByText('would now change 3 rows instead of 1').waitFor();
    await confirm('Cancel');
    assert.equal(await platform.psql('SELECT count(*) FROM notes'), '5');
  });

  test('a child that appears while the dialog is open is not deleted without agreement', async () => {
    await visitPage(page, 'Branches');
    await button('before').click();
    await button('Delete…').click();
    await platform.cli(['branches', 'create', 'late', '--parent', 'before']);
    await confirm('Delete 2 branches');
    await dialog().getByText('Select the checkbox').waitFor();
    assert.equal((await platform.cliJson<unknown[]>(['branches', 'list'])).length, 3);
    await confirm('Cancel');
  });

  test('the selection follows the name of a branch that a snapshot replaces', async () => {
    await platform.cli(['snapshots', 'create', '--name', 'good', '--branch', 'late']);
    await platform.cli(['snapshots', 'restore', 'good', '--name', 'restored']);
    await visitPage(page, 'Snapshots');
    await branchSelector(page).selectOption('late');
    await page.getByRole('button', { name: /^Replace late…/ }).click();
    await confirm('Replace');
    await dialog().waitFor({ state: 'detached' });
    await branchSelector(page)
      .getByRole('option', { name: /^late_old/ })
      .waitFor({ state: 'attached' });
    assert.equal(await branchSelector(page).locator('option:checked').textContent(), 'late');
  });

  test('a snapshot restore by another client closes the dialog, and a banner leads to the restored branch', async () => {
    await page.getByRole('button', { name: /^Schedule…/ }).click();
    await dialog().waitFor();
    await platform.cli(['snapshots', 'restore', 'good', '--finalize']);
    await dialog().waitFor({ state: 'detached' });
    await page.getByRole('link', { name: 'Go to late', exact: true }).click();
    await page.getByText('Automatic snapshots of late:').waitFor();
  });

  test('adding an existing user takes no rights from them', slow(), async () => {
    await platform.cli(['users', 'invite', 'ada', '--role', 'admin']);
    await platform.cli(['users', 'invite', 'max', '--role', 'maintainer']);
    await visitPage(page, 'Members');
    await button('Add existing user').click();
    await dialog().getByLabel('Name').fill('max');
    await confirm('Set role');
    await dialog().getByText('max is already a member').waitFor();
    await dialog().getByLabel('Name').fill('ada');
    await confirm('Set role');
    await dialog().waitFor({ state: 'detached' });
    const { users } = (await platform.api('GET', '/users')).body as { users: User[] };
    assert.deepEqual(
      users.map((user) => [user.name, user.is_admin, ...Object.values(user.projects)]),
      [
        ['ada', true, 'developer'],
        ['max', false, 'maintainer'],
      ],
    );
  });

  test('a command names its project by ID once another project has the same name', slow(), async () => {
    const { id, name } = (await platform.cliJson<Project[]>(['projects', 'list']))[0]!;
    await visitPage(page, 'Settings');
    await page.getByText(`strata projects update ${name} --name`).waitFor();
    assert.equal((await platform.api('POST', '/projects', { project: { name } })).status, 201);
    await page.getByText(`strata projects update ${id} --name ${name}`).waitFor();
  });

  test('the SQL history ends with a session whose key was revoked', slow(), async () => {
    await visitPage(page, 'SQL');
    await typeSql(page, "SELECT 'a secret'");
    await page.waitForFunction("JSON.stringify({ ...localStorage }).includes('a secret')");
    const key = String(await page.evaluate("localStorage.getItem('strata-key')"));
    const { principal } = (await platform.api('GET', '/users/me/access', undefined, key)).body as {
      principal: { key_id: number };
    };
    await platform.cli(['api-keys', 'revoke', '--yes', '--accept-known-passwords', String(principal.key_id)]);
    await page.reload();
    await page.waitForFunction("!JSON.stringify([{ ...localStorage }, { ...sessionStorage }]).includes('a secret')");
  });
});
