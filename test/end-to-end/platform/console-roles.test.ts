/** Tests the console in a real browser as each role: it offers what the role allows, and sends no denied request. */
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
  visitPage,
} from './console-browser.ts';

const EVERY_PAGE = [
  ...['branches', 'merges', 'sql', 'tables', 'databases', 'activity', 'monitoring', 'operations', 'audit', 'keys'],
  ...['platform', 'members', 'settings', 'compare', 'shards', 'requests'],
  ...['overview', 'masking', 'rules', 'snapshots', 'backups', 'projects'],
];

describe('the console offers each role only what the role allows', { skip: noChromium }, () => {
  let platform: TestPlatform;
  let browser: Browser;
  let project: string;
  let main: string;
  let maintainer: Page;
  let developer: Page;
  /** Uncaught errors, and API responses that reject a request. */
  const problems: string[] = [];

  before(async () => {
    platform = await TestPlatform.start();
    browser = await launchBrowser();
    await platform.psql("CREATE TABLE orders AS SELECT 'secret' AS note");
    ({ project_id: project, id: main } = (await platform.cliJson<Branch[]>(['branches', 'list']))[0]!);
    maintainer = await signIn('maria', 'maintainer');
  });
  afterEach(() => assert.deepEqual(problems.splice(0), []));
  after(async () => {
    await browser?.close();
    await platform?.destroy();
  });

  async function signIn(name: string, role?: string): Promise<Page> {
    const origin = `http://127.0.0.1:${platform.httpPort}`;
    const { body } = await platform.api('POST', role ? `/projects/${project}/members` : '/users', { name, role });
    const code = /invitation=([^&]+)/.exec((body as { invitation: { path: string } }).invitation.path)![1];
    const page = await openPage(browser, problems);
    const accepted = await page.request.post(`${origin}/console/invitation/accept`, { data: { code } });
    const { key } = (await accepted.json()) as { key: string };
    await page.addInitScript(`localStorage.setItem('strata-key', '${key}')`);
    page.on('response', (response) => {
      const isRejected = response.url().includes('/api/') && [400, 401, 403, 404].includes(response.status());
      if (isRejected) problems.push(`${name}: ${response.status()} for ${response.url()}`);
    });
    await page.goto(origin);
    await page.getByRole('heading', { level: 1 }).waitFor();
    if (role !== undefined) await visitPage(page, 'Branches');
    return page;
  }

  /** Opens a page by its path, waits until it has loaded, and asserts that it shows no error. */
  async function visit(page: Page, path: string): Promise<void> {
    const frames = 'new Promise((done) => requestAnimationFrame(() => requestAnimationFrame(done)))';
    await page.evaluate(`location.hash = '${path}', ${frames}`);
    await page.getByText('Loading…').first().waitFor({ state: 'detached' });
    assert.deepEqual(await page.getByRole('alert').allTextContents(), [], path);
  }

  const pagesOf = (page: Page) => page.getByRole('navigation').getByRole('link').allTextContents();
  const button = (page: Page, name: string) => page.getByRole('button', { name, exact: true });
  const panel = (page: Page, name: string) => page.getByRole('region', { name: `Branch ${name}` });
  const actionsOn = (page: Page, name: string) => panel(page, name).locator('button, a.button').allTextContents();

  test(
    'a maintainer is advised to restrict the default branch once the project has a second member',
    scaled(),
    async () => {
      await button(maintainer, 'Restrict…').waitFor();
      assert.equal(await maintainer.getByRole('note').count(), 0);
      developer = await signIn('devi', 'developer');
      await maintainer.getByRole('note').getByText('restrict it').waitFor();
      await saveScreenshot(maintainer, 'Roles suggestion');
      await button(maintainer, 'Restrict…').click();
      await saveScreenshot(maintainer, 'Roles restrict');
      await button(maintainer, 'Restrict').click();
      await button(maintainer, 'Unrestrict…').waitFor();
      await maintainer.getByRole('note').waitFor({ state: 'detached' });
      await developer.getByText('Restricted to maintainers').waitFor();
      assert(!(await pagesOf(maintainer)).includes('Health'));
    },
  );

  test('a developer gets a schema-only branch of a restricted one, and can use only that branch', slow(), async () => {
    for (const name of EVERY_PAGE) await visit(developer, `/${project}/${name}`);
    await visit(developer, `/${project}/sql`);
    await developer.getByRole('link', { name: 'Create a branch' }).click();
    await developer.getByRole('heading', { name: 'Your branches' }).waitFor();
    await visit(developer, `/${project}/settings`);
    await developer.getByText('changing the settings of a project requires the role maintainer').waitFor();
    await visitPage(developer, 'Branches');
    await button(developer, 'New branch').waitFor();
    assert.deepEqual(await actionsOn(developer, 'main'), ['New branch', 'Compare']);
    await button(developer, 'New branch').click();
    await developer.getByRole('dialog').getByLabel('Name').fill('feature');
    await saveScreenshot(developer, 'Roles new branch');
    await button(developer, 'Create schema-only branch').click();
    await panel(developer, 'feature').getByRole('definition').getByText('devi').waitFor();
    await button(developer, 'Show password').waitFor();
    const actions = await actionsOn(developer, 'feature');
    assert.deepEqual(
      ['Run SQL', 'Delete…', 'Protect…', 'Restrict…', 'Set as default…', 'Import…'].filter((each) =>
        actions.includes(each),
      ),
      ['Run SQL', 'Delete…'],
    );
    await saveScreenshot(developer, 'Roles developer branch');
    const own = developer.url().split('/').at(-1)!;
    for (const name of ['sql', 'activity', 'databases']) {
      for (const branch of [main, own]) await visit(developer, `/${project}/${name}/${branch}`);
    }
    await visit(developer, `/${project}/tables/${main}`);
    await developer.getByText('only to your own branches, and not to main').waitFor();
    await branchSelector(developer).selectOption('feature');
    await visit(developer, `/${project}/tables`);
    await developer.getByRole('button', { name: 'orders' }).waitFor();
    assert.deepEqual(await branchSelector(developer).getByRole('option').allTextContents(), ['feature']);
  });

  test('a copy of a branch that the console restricted is restricted too, unless the maintainer opens it', async () => {
    for (const name of ['closed', 'opened']) {
      await visit(maintainer, `/${project}/branches/${main}`);
      await button(maintainer, 'New branch').click();
      await maintainer.getByRole('dialog').getByLabel('Name').fill(name);
      await maintainer.getByLabel('Open these rows to developers').setChecked(name === 'opened');
      await saveScreenshot(maintainer, 'Roles open rows');
      await button(maintainer, 'Create branch').click();
      await panel(maintainer, name).waitFor();
      assert.equal(await maintainer.getByText('Restricted to maintainers').isVisible(), name === 'closed');
    }
    await visit(maintainer, `/${project}/settings`);
    await maintainer.getByRole('region', { name: 'Open copies' }).getByRole('link', { name: 'opened' }).waitFor();
  });

  test('a developer can branch with rows once an admin allows that', scaled(), async () => {
    await visit(maintainer, `/${project}/settings`);
    const form = maintainer.getByRole('form', { name: 'Restricted branches' });
    await form.getByText('--strict').waitFor();
    assert.equal(await form.getByRole('option').count(), 1);
    const admin = await openPage(browser, problems);
    await admin.goto((await platform.cli(['console'])).stdout.trim());
    await visitPage(admin, 'Settings');
    const adminForm = admin.getByRole('form', { name: 'Restricted branches' });
    await adminForm.getByRole('combobox').selectOption('developers');
    await adminForm.getByRole('button', { name: 'Save' }).click();
    await adminForm.getByText('Saved.').waitFor();
    await admin.close();
    await saveScreenshot(maintainer, 'Roles settings');
    await visit(developer, `/${project}/branches/${main}`);
    await button(developer, 'New branch').click();
    await button(developer, 'Create branch').waitFor();
    await button(developer, 'Cancel').click();
    await visit(developer, `/${project}/keys`);
  });

  test('the Keys page shows the owner, expiry and sandbox of a key', slow(), async () => {
    await button(developer, 'New API key').click();
    const dialog = developer.getByRole('dialog');
    await dialog.getByLabel('Name').fill('agent');
    await dialog.getByLabel('Expires').selectOption('30');
    await dialog.getByLabel('Sandbox').check();
    await dialog.getByLabel('Maximum branches').fill('3');
    await saveScreenshot(developer, 'Roles new key');
    await button(developer, 'Create key').click();
    await developer.getByText('New API key (shown only once)').waitFor();
    await visit(maintainer, `/${project}/keys`);
    await maintainer.getByText(/^Owner: devi · Expires .* · Up to 3 branches of main, each for 7 days$/).waitFor();
    await assertReadable(maintainer, 'Roles keys');
  });

  test('the Audit page names the people who changed something or read a secret', slow(), async () => {
    await visit(maintainer, `/${project}/audit`);
    await maintainer.getByRole('row', { name: /maria.*PATCH.*branch\.restricted/ }).waitFor();
    await assertReadable(maintainer, 'Roles audit');
    await maintainer.getByRole('main').getByRole('combobox').selectOption('read');
    await maintainer
      .getByRole('row', { name: /devi.*connection_uri.*feature/ })
      .first()
      .waitFor();
    await button(maintainer, 'devi').first().click();
    await maintainer.getByRole('row', { name: /maria/ }).first().waitFor({ state: 'detached' });
  });

  test('a viewer is offered no action and no page with rows', slow(), async () => {
    const viewer = await signIn('victor', 'viewer');
    await panel(viewer, 'main').getByText('Primary').waitFor();
    assert.deepEqual(await actionsOn(viewer, 'main'), []);
    const offered = await pagesOf(viewer);
    const lacking = (await pagesOf(maintainer)).filter((name) => !offered.includes(name));
    assert.deepEqual(lacking, ['Members', 'Audit', 'Settings', 'SQL', 'Tables', 'History', 'Compare', 'Activity']);
    await saveScreenshot(viewer, 'Roles viewer');
    for (const name of [...EVERY_PAGE, `merge/${main}`]) await visit(viewer, `/${project}/${name}`);
    await visit(viewer, `/${project}/databases`);
    await viewer.getByText('owned by').first().waitFor();
    assert.deepEqual(await viewer.getByRole('main').getByRole('button', { name: /New|…/ }).allTextContents(), []);
  });

  test('a developer compares a branch with its restricted parent, without rows', slow(), async () => {
    await visit(developer, `/${project}/branches/${main}`);
    await button(developer, 'New branch').click();
    await developer.getByRole('dialog').getByLabel('Name').fill('copy');
    await button(developer, 'Create branch').click();
    await panel(developer, 'copy').waitFor();
    await visit(developer, `/${project}/compare/${developer.url().split('/').at(-1)!}`);
    await developer.getByText('No schema differences.').waitFor();
    await developer.getByRole('region', { name: 'Changed in copy' }).waitFor();
    assert.equal(await button(developer, 'Compare rows').count(), 0);
    await saveScreenshot(developer, 'Roles developer compare');
    assert.doesNotMatch((await platform.cli(['branches', 'changes', 'copy'])).stderr, /cannot be read/);
  });

  test('the copy for a past query of a restricted branch is restricted, even without strict mode', async () => {
    const findCopy = async () => {
      const { body } = await platform.api('GET', `/projects/${project}/branches`);
      return (body as { branches: Branch[] }).branches.find(({ name }) => name.endsWith('(console)'));
    };
    await visit(maintainer, `/${project}/sql/${main}/${Date.now()}`);
    await runInEditor(maintainer, 'TABLE orders');
    await maintainer.getByRole('cell', { name: 'secret' }).nth(1).waitFor();
    assert.equal((await findCopy())?.restricted, true);
    await visit(maintainer, `/${project}/operations`);
    await waitUntil(async () => (await findCopy()) === undefined, 'the copy is deleted');
  });

  test('a demotion names the passwords that still work', slow(), async () => {
    await developer.close();
    await visit(maintainer, `/${project}/members`);
    await button(maintainer, 'Change role devi').click();
    await maintainer.getByRole('dialog').getByRole('combobox').selectOption('viewer');
    await button(maintainer, 'Set role').click();
    await maintainer.getByText('stratadb_owner on branch feature').waitFor();
  });

  test('a user without a project sees an explanation and their keys', slow(), async () => {
    const outsider = await signIn('otto');
    await outsider.getByText('You are not a member of any project').waitFor();
    assert.equal(await button(outsider, 'New project').count(), 0);
    await saveScreenshot(outsider, 'Roles outsider');
    for (const path of [`/${project}/branches`, '/keys']) await visit(outsider, path);
    await outsider.getByText('Owner: otto').waitFor();
  });
});
