/**
 * The main workflow in a real browser, by keyboard and without a terminal: an admin follows and masks a production
 * database, and a developer branches from the masked copy and requests a change. The order of the tests matters.
 */
import assert from 'node:assert/strict';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, afterEach, before, describe, test, type TestOptions } from 'node:test';
import type { Browser, Page } from 'playwright-core';
import type { Branch } from '../../../src/api/v2/branches.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import {
  assertReadable,
  branchSelector,
  launchBrowser,
  openPage,
  saveScreenshot,
  visitPage,
} from '../platform/console-browser.ts';
import { activate, enter, pick } from '../platform/console-keyboard.ts';
import { MARKER } from './masked-shop.ts';

const SCHEMA = `
  CREATE TABLE users (id serial PRIMARY KEY, email text NOT NULL UNIQUE, full_name text, city text, team text,
    grade char(1) DEFAULT 'q');
  CREATE TABLE orders (id serial PRIMARY KEY, user_id int REFERENCES users, total int);
  INSERT INTO users (email, full_name, city, team)
    SELECT '${MARKER}' || n || '@shop.test', 'Ann ${MARKER}' || n, '${MARKER}ville', 'vrx_' || n % 3
    FROM generate_series(1, 60) n;
  INSERT INTO orders (user_id, total) SELECT id, id FROM users`;
const MIGRATION = 'ALTER TABLE users ADD phone text';
const STEP_TIMEOUT_MS = 300_000;

/**
 * Where the workflow ends. With `every page`, a last test visits all pages as both users. `first request` omits the
 * checks of accessibility.
 */
type Extent = 'first request' | 'all steps' | 'every page';

/** The source has `tableCount` tables. */
export function describeWorkflow(tableCount: number, extent: Extent, options: TestOptions): void {
  void describe(`the console carries the workflow with ${tableCount} tables`, options, () => {
    let platform: TestPlatform;
    let source: FollowedSource;
    let browser: Browser;
    let admin: Page;
    let developer: Page;
    let directory: string;
    let hasFailed = false;
    const problems: string[] = [];

    before(async () => {
      directory = mkdtempSync(join(tmpdir(), 'strata-console-'));
      const env = { STRATA_TEST_PAUSE: join(directory, 'pause') };
      [platform, source, browser] = await Promise.all([
        TestPlatform.start({ env }),
        FollowedSource.create(),
        launchBrowser(),
      ]);
      await source.sql(SCHEMA);
      await source.sql(`DO $$ BEGIN FOR n IN 3..${tableCount} LOOP
        EXECUTE format('CREATE TABLE contacts_%s (id int PRIMARY KEY, email varchar(80))', n);
        EXECUTE format('INSERT INTO contacts_%s VALUES (1, %L)', n, '${MARKER}@shop.test');
        COMMIT;
      END LOOP; END $$`);
      [admin, developer] = await Promise.all([openPage(browser, problems), openPage(browser, problems)]);
      if (tableCount > 100) for (const page of [admin, developer]) page.setDefaultTimeout(STEP_TIMEOUT_MS);
      await admin.goto((await platform.cli(['console'])).stdout.trim());
    });
    afterEach(() => assert.deepEqual(problems, []));
    after(async () => {
      await browser?.close();
      rmSync(directory, { recursive: true });
      await platform?.destroy();
      await source?.[Symbol.asyncDispose]();
    });

    const press = (name: string, page = admin) => activate(page.getByRole('button', { name, exact: true }).first());
    const follow = (name: string, page = admin) => activate(page.getByRole('main').getByRole('link', { name }));
    const goTo = (name: string, page = admin) => activate(page.getByRole('navigation').getByRole('link', { name }));
    const type = (name: string, text: string, page = admin) => enter(page.getByRole('textbox', { name }), text);
    const shows = (text: string | RegExp, page = admin) => page.getByText(text).first().waitFor();
    const cli = async (...words: string[]) => (await platform.cli([...words, '--project', 'prod'])).stdout.trim();
    const sql = async (branch: string, text: string) => platform.psql(text, await cli('connection-string', branch));
    const names = async () =>
      (JSON.parse(await cli('branches', 'list', '-o', 'json')) as Branch[]).map(({ name }) => name);
    const audit = async (name: string): Promise<void> => {
      if (extent !== 'first request') await assertReadable(admin, name);
    };
    const rulesPath = () => join(directory, 'masks.yaml');

    /** Each step needs the earlier ones, so it would only wait for its timeout after one of them has failed. */
    function step(name: string, run: () => Promise<void>): void {
      void test(name, async (context) => {
        if (hasFailed) return context.skip('an earlier step has failed');
        await run().catch(async (error: unknown) => {
          hasFailed = true;
          await saveScreenshot(admin, 'Failure admin');
          if (developer.url().startsWith('http')) await saveScreenshot(developer, 'Failure developer');
          throw error;
        });
      });
    }

    async function openColumn(path: string): Promise<void> {
      await pick(admin.getByRole('combobox', { name: 'Show' }), 'All');
      await type('Search columns', path);
      await admin.getByRole('heading', { name: path }).waitFor();
    }

    step('an admin follows production, and the overview then suggests masking it', async () => {
      await admin.getByRole('heading', { name: 'Overview of first' }).waitFor();
      await goTo('Projects');
      await press('Follow a database');
      await type('Connection string', source.url());
      await type('Project name', 'prod');
      await press('Check the source');
      await shows(`${tableCount} tables`);
      await press('Follow');
      await follow('Mask prod');
      await shows('strata masks suggest prod --file masks.yaml --project prod');
      await audit('Rules start');
    });

    step('the admin reviews the draft column by column, with previews, and a reload keeps it', async () => {
      await press('Draft the rules');
      await shows(/\d+ rules? to review/);
      const preview = admin.getByRole('region', { name: 'Preview' });
      await preview.getByRole('cell').first().waitFor();
      await audit('Rules review');
      const markedCount = Number(/\d+/.exec(await admin.getByText(/\d+ rules? to review/).innerText())![0]);
      await press('Accept and continue');
      for (let count = 1; count < markedCount; count++) await admin.keyboard.press('Enter');
      await shows('No marked rule is left.');

      await openColumn('public.users.email');
      await preview
        .getByRole('cell', { name: /@.*example/ })
        .first()
        .waitFor();
      assert(!(await admin.getByRole('main').innerText()).includes(MARKER));
      await activate(admin.getByLabel('Show original values'), 'Space');
      await preview.getByRole('cell', { name: MARKER }).first().waitFor();
      await activate(admin.getByLabel('Show original values'), 'Space');

      await openColumn('public.users.city');
      await pick(admin.getByRole('combobox', { name: 'Rule' }), 'constant');
      await type('As written in the file', '{constnt: Oslo}');
      await admin.getByRole('alert').getByText('unknown rule').waitFor();
      await type('As written in the file', '{constant: Oslo}');
      await preview.getByRole('cell', { name: 'Oslo' }).first().waitFor();
      await admin.reload();
      await shows('You are continuing a draft');
      await shows('No marked rule is left.');
      await openColumn('public.users.city');
      await preview.getByRole('cell', { name: 'Oslo' }).first().waitFor();
    });

    step('the check leads to a column whose rule cannot work, and the CLI accepts the download', async () => {
      await openColumn('public.users.email');
      await pick(admin.getByRole('combobox', { name: 'Rule' }), 'null');
      await openColumn('public.orders.total');
      await press('Check the rules');
      await shows('The check found 1 problem');
      await press('Show email');
      await admin.getByRole('heading', { name: 'public.users.email' }).waitFor();
      await audit('Rules check');
      await pick(admin.getByRole('combobox', { name: 'Rule' }), 'email');
      const [download] = await Promise.all([admin.waitForEvent('download'), press('Download masks.yaml')]);
      await download.saveAs(rulesPath());
      assert.doesNotMatch(readFileSync(rulesPath(), 'utf8'), new RegExp(`# REVIEW|\\{ REVIEW|${MARKER}`));
      assert.match(await cli('masks', 'check', rulesPath()), /has a usable rule for every column/);
    });

    step('the admin cancels the masked copy while it runs, and then creates it', async () => {
      const pauseFile = join(directory, 'pause');
      writeFileSync(pauseFile, 'mask_copy:copy');
      await press('Create masked branch…');
      await shows('strata branches create safe --parent prod --masked masks.yaml --refresh-every 1h');
      await press('Create masked branch');
      await shows('mask copy of safe: running (copy)');
      await audit('Rules copying');
      await press('Cancel job');
      await shows('mask copy of safe: cancelling');
      rmSync(pauseFile);
      await admin.getByRole('alert').getByText('cancelled').waitFor();
      assert.deepEqual(await names(), ['prod']);

      await press('Create masked branch…');
      await press('Create masked branch');
      await shows('Created safe.');
      assert.deepEqual(await admin.evaluate("Object.keys(localStorage).filter((key) => key.includes('rules'))"), []);
      await audit('Rules done');
      const query = `SELECT count(*), min(city), bool_or(users::text ~ '${MARKER}') FROM users`;
      assert.equal(await sql('safe', query), '60|Oslo|f');
    });

    step('an invited developer branches from the masked copy, and requests a change', async () => {
      await follow('Invite developers');
      await press('Invite');
      await type('Name', 'ada');
      await press('Create link');
      await developer.goto(await admin.getByText(/^http.*#invitation=/).innerText());
      await press('Accept invitation', developer);
      await press('New branch', developer);
      await type('Name', 'ada-dev', developer);
      await shows('strata branches create --name ada-dev --parent safe', developer);
      await press('Create branch', developer);
      await developer.getByRole('region', { name: 'Branch ada-dev' }).waitFor();
      await follow('Run SQL', developer);
      await type('SQL', `${MIGRATION}; SELECT min(city) FROM users`, developer);
      await activate(developer.getByRole('button', { name: /^Run/, disabled: false }));
      await developer.getByRole('cell', { name: 'Oslo' }).waitFor();
      await goTo('Overview', developer);
      await follow('Request merge…', developer);
      await type('Title', 'Add phones', developer);
      await type('Migration script', MIGRATION, developer);
      await press('Request merge', developer);
      await shows('A maintainer of the project must review this request.', developer);
    });

    step('the admin finds the request on the overview, rehearses it and approves it', async () => {
      await goTo('Overview');
      await admin.getByRole('link', { name: 'Review #1 Add phones' }).waitFor();
      await audit('Overview with a task');
      await follow('Review #1 Add phones');
      await press('Rehearse');
      await shows('The rehearsal passed.');
      await press('Approve…');
      await press('Approve');
      await shows('Apply this script there.', developer);
    });

    if (extent === 'first request') return;
    step('a new column stops the refresh, until the admin completes the downloaded rules', async () => {
      await source.sql(`${MIGRATION}; UPDATE users SET phone = '+47 5555 0100'`);
      const hasArrived = async () => (await sql('prod', 'SELECT count(phone) FROM users').catch(String)) === '60';
      await waitUntil(hasArrived, 'prod has the column', STEP_TIMEOUT_MS);
      await goTo('Masking');
      await follow('safe');
      await press('Refresh');
      await admin.getByRole('alert').getByText('phone').first().waitFor();
      await goTo('Overview');
      await follow('Repair the refresh of safe');
      await follow('Change the rules…');
      await admin.getByLabel('for Rules file').setInputFiles(rulesPath());
      await waitUntil(
        async () => (await admin.getByRole('textbox', { name: 'Rules file' }).inputValue()) !== '',
        'the file is read',
      );
      await press('Draft the rules');
      await openColumn('public.users.phone');
      await press('Accept and continue');
      await press('Refresh safe…');
      await press('Refresh safe');
      await shows('Refreshed safe.');
      assert.equal(
        await sql('safe', `SELECT count(*), min(city) FROM users WHERE phone <> '+47 5555 0100'`),
        '60|Oslo',
      );
    });

    step('a rule that would show masked values needs an agreement that names the column', async () => {
      await openColumn('public.users.city');
      await pick(admin.getByRole('combobox', { name: 'Rule' }), 'keep');
      await press('Refresh safe…');
      await press('Refresh safe');
      await shows('public.users.city: from constant to keep');
      await audit('Rules unmasking');
      assert.equal(await sql('safe', 'SELECT count(DISTINCT city) FROM users'), '1');
      if (extent === 'all steps') return press('Cancel');
      await activate(admin.getByLabel('from constant to keep'), 'Space');
      await activate(admin.getByRole('dialog').getByRole('button', { name: 'Accept and continue' }), 'Enter');
      await waitUntil(
        async () => (await sql('safe', 'SELECT min(city) FROM users').catch(String)).endsWith('ville'),
        'the city is kept',
      );
    });

    step('a new sandbox key starts from the masked branch, and the followed branch charts its lag', async () => {
      await goTo('Keys', developer);
      await press('New API key', developer);
      await activate(developer.getByRole('checkbox', { name: 'Sandbox' }), 'Space');
      await shows('--sandbox safe', developer);
      await press('Cancel', developer);

      await branchSelector(admin).selectOption('prod');
      await goTo('Monitoring');
      const lag = admin.getByRole('slider', { name: 'Lag behind the source' });
      await waitUntil(async () => /\d (ms|s)$/.test((await lag.getAttribute('aria-valuetext'))!), 'there is a lag');
      assert.equal(await admin.getByText('suspended').count(), 0);
      const storage = admin.getByRole('slider', { name: 'History storage' });
      // A slider has one step for each sample of the time range.
      assert.deepEqual([await lag.getAttribute('max'), await storage.getAttribute('max')], ['360', '1']);
      await pick(admin.getByRole('combobox', { name: 'Time range' }), 'Last day');
      await lag.and(admin.locator('[max="288"]')).waitFor();
      assert.equal(await storage.getAttribute('max'), '24');
    });

    step('the admin creates a schema-only branch, and restores it from a snapshot', async () => {
      await goTo('Overview');
      await press('New branch');
      await activate(admin.getByRole('radio', { name: 'Schema and rows' }), 'ArrowDown');
      await type('Name', 'bare');
      await audit('New branch');
      await press('Create schema-only branch');
      await admin.getByRole('region', { name: 'Branch bare' }).waitFor();
      await goTo('Snapshots');
      await press('New snapshot');
      await type('Name', 'v1');
      await press('Create snapshot');
      await shows('bare as of');
      assert.equal(await sql('bare', `INSERT INTO users (email) VALUES ('late'); SELECT count(*) FROM users`), '1');
      await press('Schedule… for bare');
      await type('Days to keep', '7');
      await press('Save');
      await shows('Automatic snapshots of bare: daily at 3:00 UTC, kept for 7 d.');
      await press('Restore… v1');
      await press('Restore');
      await admin.getByRole('dialog').waitFor({ state: 'detached' });
      await audit('Snapshots restored');
      await press('Replace bare… with v1-restored');
      await press('Replace');
      await admin.getByRole('dialog').waitFor({ state: 'detached' });
      assert.equal(await sql('bare', 'SELECT count(*) FROM users'), '0');
      await press('Delete… v1');
      await press('Delete snapshot');
      await shows('No snapshots yet.');
    });

    step("the development base becomes the parent of a developer's new branch", async () => {
      await cli('branches', 'create', 'base', '--parent', 'safe');
      await goTo('Settings');
      const form = admin.getByRole('form', { name: 'Development base' });
      await form.getByRole('option', { name: 'base' }).waitFor({ state: 'attached' });
      await pick(form.getByRole('combobox'), 'base');
      await activate(form.getByRole('button', { name: 'Save' }));
      await form.getByText('Saved.').waitFor();
      await goTo('Overview', developer);
      await shows('development base', developer);
      await press('New branch', developer);
      await shows('strata branches create --parent base', developer);
      await press('Cancel', developer);
    });

    step('the admin backs up the platform', async () => {
      const keyFile = join(directory, 'strata.key');
      writeFileSync(keyFile, (await platform.cli(['recovery-key', 'show'])).stdout);
      await platform.cli(['recovery-key', 'confirm', '--key-file', keyFile]);
      await goTo('Backups');
      await press('Back up now…');
      await type('Directory', 'backup');
      await press('Start backup');
      await shows('Enter an absolute path');
      await type('Directory', join(directory, 'backup'));
      await press('Start backup');
      await shows(/Backed up \d+ branches/);
      assert(existsSync(join(directory, 'backup', 'keyring')));
    });

    if (extent === 'all steps') return;
    step('every page of both users is accessible in light and dark, and fits a narrow window', async () => {
      await branchSelector(admin).selectOption('prod');
      for (const [role, page] of Object.entries({ admin, developer })) {
        for (const name of await page.getByRole('navigation').getByRole('link').allTextContents()) {
          await visitPage(page, name);
          await page.getByRole('navigation').locator('[aria-current=page]', { hasText: name }).waitFor();
          await page.getByText('Loading…').first().waitFor({ state: 'detached' });
          await assertReadable(page, `${role} ${name}`);
        }
      }
    });
  });
}
