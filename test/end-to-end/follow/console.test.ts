/** Starts following in the web console, with a real browser. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { noChromium } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { assertReadable, launchBrowser, openPage, visitPage } from '../platform/console-browser.ts';
import { onOneMachine, PhysicalFollow } from './physical-follow.ts';

test(
  'the console checks a source, follows it, shows the lag, and ends following',
  slow(noChromium),
  async (context) => {
    const [platform, browser] = await Promise.all([TestPlatform.start(), launchBrowser()]);
    context.after(() => browser.close().then(() => platform.destroy()));
    await using source = await FollowedSource.create();
    await source.sql('ALTER SYSTEM SET max_slot_wal_keep_size = -1', 'postgres');
    await source.sql('SELECT pg_reload_conf()', 'postgres');
    await source.sql('CREATE TABLE orders (id int PRIMARY KEY); CREATE TABLE log (line text)');
    await source.sql('CREATE SCHEMA auth; CREATE TABLE auth.users (id int PRIMARY KEY)', 'postgres');
    const problems: string[] = [];
    const page = await openPage(browser, problems);
    page.setDefaultTimeout(30_000);
    const button = (name: string) => page.getByRole('button', { name, exact: true });
    await page.goto((await platform.cli(['console'])).stdout.trim());
    await page.getByRole('link', { name: 'Strata' }).click();

    await button('Follow a database').click();
    await page.getByLabel('Connection string').fill(source.url());
    await page.getByLabel('Project name').fill('prod');
    await page.getByLabel('Method').selectOption('logical');
    await button('Check the source').click();
    await page.getByText('role app may not read auth.users').waitFor();
    await page.getByText('Leave out objects').click();
    await page.getByLabel('Excluded schemas').fill('auth');
    await assertReadable(page, 'Follow check');
    await button('Check the source').click();
    await page.getByText('max_slot_wal_keep_size is unlimited').waitFor();
    await button('Follow').click();
    await page.getByRole('checkbox', { name: /can fill its disk/ }).check();
    assert.deepEqual(await source.replicationObjects(), []);
    await button('Accept and continue').click();
    await page
      .getByRole('region', { name: 'Health' })
      .getByText(/^prod: Following, .* behind/)
      .waitFor();
    await visitPage(page, 'Branches');

    const status = page.getByRole('region', { name: 'Following' });
    await status.filter({ hasText: /Lag\d+ ms.*Retained WAL.*public\.log/ }).waitFor();
    await assertReadable(page, 'Follow status');
    assert.match(JSON.stringify((await platform.api('GET', '/projects')).body), /"strict_restriction":true/);
    await source.postgres.stop();
    await status.getByText('Interrupted; retrying').waitFor();
    await button('Stop following…').click();
    await button('Stop following').click();
    await page.getByText(/Could not clean up in .*pg_drop_replication_slot/).waitFor();
    await status.waitFor({ state: 'detached' });

    await source.start({ max_slot_wal_keep_size: '20GB' });
    await source.sql('DROP ROLE rds_superuser', 'postgres');
    const follow = await PhysicalFollow.start(onOneMachine(platform), source.url(), 'moved');
    await follow.catchUp(source);
    await page.getByRole('link', { name: 'Strata' }).click();
    await page.getByRole('link', { name: 'moved' }).click();
    await visitPage(page, 'Branches');
    const writer = await source.connect();
    await writer.query('BEGIN; INSERT INTO orders VALUES (1)');
    await button('Cut over…').click();
    await page.getByLabel('checksums of all tables').uncheck();
    await page.getByLabel('Present passwords').fill('app=present');
    await page.getByText('--no-checksums --passwords FILE').waitFor();
    await button('Cut over').click();
    await page.getByRole('dialog').getByText('stop the application now').waitFor();
    await assertReadable(page, 'Cutover');
    await writer.query('COMMIT');
    await page.getByRole('dialog').getByText('waiting for the sessions of role app').waitFor();
    await writer.end();
    await page.getByRole('dialog').waitFor({ state: 'detached' });
    assert.equal(await platform.psql('DELETE FROM orders RETURNING id', await follow.ownerUri(follow.branchId)), '1');
    const logins = page.getByRole('region', { name: 'Connection strings of the roles' });
    const shown = await logins.getByText('postgresql://app:').innerText();
    assert.equal(await platform.psql('SELECT user', shown.replace(/•+/, 'present')), 'app');
    await assertReadable(page, 'Connection strings');
    await source.sql('INSERT INTO orders VALUES (77)');
    await page.getByRole('link', { name: 'Strata' }).click();
    await page.getByRole('link', { name: 'moved' }).click();
    await page
      .getByRole('region', { name: 'After the cutover' })
      .getByText('insert shop.public.orders {"id":"77"}')
      .waitFor();
    await assertReadable(page, 'Late writes');
    assert.deepEqual(problems, []);
  },
);
