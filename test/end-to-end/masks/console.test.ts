/** Tests the web console's page for a masked branch, with a real browser. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { noChromium } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { assertReadable, launchBrowser, openPage, visitPage } from '../platform/console-browser.ts';
import { MARKER, MaskedShop } from './masked-shop.ts';

test(
  'the console shows each column with its rule and a sample, and a stopped refresh, and cancels a job',
  slow(noChromium),
  async (context) => {
    const [shop, browser] = await Promise.all([MaskedShop.start(), launchBrowser()]);
    context.after(() => Promise.all([browser.close(), shop.destroy()]));
    await shop.mask();
    const problems: string[] = [];
    const page = await openPage(browser, problems);
    await page.goto(await shop.cli('console'));
    await visitPage(page, 'Branches');
    await page.getByRole('button', { name: 'safe', exact: true }).click();
    await page.getByRole('link', { name: 'Rules and samples' }).click();
    const orders = page.getByRole('region', { name: 'stratadb: public.orders' });
    await orders
      .getByRole('row')
      .filter({ hasText: /^user_emailtextemail.*example\.com/ })
      .waitFor();
    assert(!(await page.getByRole('main').innerText()).includes(MARKER));
    await assertReadable(page, 'Masks');
    await page.getByLabel('Table or column').fill('full_');
    await orders.waitFor({ state: 'detached' });
    assert.deepEqual(problems, []);

    await shop.platform.psql('ALTER TABLE users ADD ssn text');
    await page.getByRole('button', { name: 'Refresh', exact: true }).click();
    await page.getByRole('alert').filter({ hasText: 'ssn' }).waitFor();
    await page.getByText('The last refresh failed.').waitFor();

    const [branch] = JSON.parse(await shop.cli('branches list -o json')) as { id: string; project_id: string }[];
    await shop.platform.api('POST', '/operations', { kind: 'dump_import', branch_id: branch!.id });
    await page.evaluate(`location.hash = '/${branch!.project_id}/operations'`);
    const job = page.getByRole('row').filter({ hasText: 'dump import' });
    await job.getByRole('button', { name: 'Cancel' }).click();
    await job.getByText('cancelling').waitFor();
  },
);
