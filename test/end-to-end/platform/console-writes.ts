/** Tests that what the console's editors say about a write is what the database has. They share another file's page. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Page } from 'playwright-core';
import { type TestPlatform, waitUntil } from '../../harness/platform.ts';
import { assertReadable, runInEditor, saveScreenshot, typeSql, visitPage } from './console-browser.ts';

/** The page must be on the default branch. */
export function testWrites(parts: () => { readonly platform: TestPlatform; readonly page: Page }): void {
  const psql = (sql: string) => parts().platform.psql(sql);
  const button = (name: string | RegExp) => parts().page.getByRole('button', { name, exact: true });
  const shows = (text: string) => parts().page.getByText(text).first().waitFor();
  const run = (sql: string) => runInEditor(parts().page, sql);
  const outputs = async () =>
    (await parts().page.locator('.runs section > :not(h3)').allTextContents()).map((text) => text.trim());
  const ids = () => psql("SELECT string_agg(id::text, ',' ORDER BY id) FROM log");
  const sessions = (where: string, what = 'count(*)') =>
    psql(`SELECT ${what} FROM pg_stat_activity WHERE application_name = 'strata console' AND ${where}`);

  void test('the SQL editor keeps a transaction open across runs, and commits it only when asked', async () => {
    const { page } = parts();
    await psql('CREATE TABLE log (id int); INSERT INTO log VALUES (1); CREATE SEQUENCE counter');
    await visitPage(page, 'SQL');
    await run('BEGIN; DELETE FROM log;');
    await shows('A transaction is open.');
    await assertReadable(page, 'Open transaction');
    await run('ROLLBACK');
    assert.equal(await ids(), '1');
    await run('BEGIN; INSERT INTO log VALUES (2)');
    await button('Commit').click();
    await button('Roll back').waitFor({ state: 'detached' });
    await run('BEGIN; DELETE FROM log; SELECT 1 / 0');
    await shows('The open transaction has failed.');
    await run('COMMIT');
    assert.deepEqual(await outputs(), ['ROLLBACK']);

    await run('BEGIN; DELETE FROM log');
    await sessions("state <> 'idle'", 'pg_terminate_backend(pid)');
    await shows('The session ended in a transaction');
    assert(await button(/^Run/).isDisabled());
    await button('Continue without the transaction').click();
    await run('BEGIN; DELETE FROM log WHERE true');
    await visitPage(page, 'Operations');
    await shows('open transaction on main was rolled back');
    await button('Dismiss').click();
    await waitUntil(async () => (await sessions("state <> 'idle'")) === '0', 'the transaction has ended');
    assert.equal(await ids(), '1,2');
  });

  void test('the SQL editor shows notices, and which statements before an error were committed', async () => {
    const { page } = parts();
    await visitPage(page, 'SQL');
    await run(`BEGIN; INSERT INTO log VALUES (3); COMMIT; DROP TABLE IF EXISTS nothing;
      INSERT INTO log VALUES (4); SELECT 1 / 0; INSERT INTO log VALUES (5)`);
    await saveScreenshot(page, 'Failed script');
    assert.deepEqual(await outputs(), [
      ...['BEGIN', 'INSERT 1', 'COMMIT', 'NOTICE: table "nothing" does not exist, skipping'],
      ...['DROP TABLErolled back', 'INSERT 1rolled back', 'division by zero 22012'],
    ]);
    await run('ROLLBACK');
    await shows('WARNING: there is no transaction in progress');
    await run("SET strata_test.kept = 'still set'");
    await run('SHOW strata_test.kept');
    await page.getByRole('cell', { name: 'still set' }).waitFor();
    await run('COPY log FROM STDIN');
    await shows('the console sends no data');
    await typeSql(page, 'DELETE FROM log');
    await button('Explain').click();
    await shows('of total cost');
    assert.equal(await ids(), '1,2,3');
  });

  void test('a double click or a held shortcut runs a write once, and a cancellation reports what happened', async () => {
    const { page } = parts();
    await psql('TRUNCATE log');
    for (const pauseMs of [0, 60, 150]) {
      await typeSql(page, `INSERT INTO log VALUES (${pauseMs})`);
      await button(/^Run/).evaluate(async (element: { click(): void }, ms) => {
        element.click();
        await new Promise((resolve) => setTimeout(resolve, ms));
        element.click();
      }, pauseMs);
      await button(/^Run/).click({ trial: true });
      assert.deepEqual(await outputs(), ['INSERT 1']);
    }
    await typeSql(page, 'INSERT INTO log VALUES (200)');
    for (const key of ['Control', 'Enter']) await page.keyboard.down(key);
    await button(/^Run/).click({ trial: true });
    await page.keyboard.down('Enter');
    for (const key of ['Control', 'Enter']) await page.keyboard.up(key);

    const cancel = async (sql: string) => {
      await typeSql(page, sql);
      await button(/^Run/).click();
      await waitUntil(async () => (await sessions("wait_event = 'PgSleep'")) === '1', 'the statement sleeps');
      await button('Cancel').click();
      await button(/^Run/).waitFor();
      return outputs();
    };
    assert.deepEqual(await cancel('INSERT INTO log VALUES (7); SELECT pg_sleep(60)'), [
      'INSERT 1rolled back',
      'canceling statement due to user request 57014',
    ]);
    const handler = 'EXCEPTION WHEN query_canceled THEN INSERT INTO log VALUES (300)';
    assert.deepEqual(await cancel(`DO $$ BEGIN PERFORM pg_sleep(60); ${handler}; END $$`), [
      'The run completed before it could be cancelled.',
      'DO',
    ]);
    assert.equal(await ids(), '0,60,150,200,300');
  });

  void test('a run at a past time changes nothing, also if it writes only where the data differs', async () => {
    const { page, platform } = parts();
    await psql('CREATE EXTENSION dblink');
    await page.goto(`${page.url()}/${Date.now()}`);
    await shows('Read-only: runs on current data and at');
    await run('SELECT 1');
    await psql('INSERT INTO log VALUES (400)');
    for (const sql of [
      'UPDATE log SET id = 0',
      'COMMIT; UPDATE log SET id = 0',
      'SET transaction_read_only = off; DELETE FROM log',
      "SELECT nextval('counter') FROM log WHERE id = 400",
      'DO $$ BEGIN IF EXISTS (SELECT FROM log WHERE id = 400) THEN DELETE FROM log; END IF; END $$',
    ]) {
      await run(sql);
      assert.match(await page.getByRole('alert').innerText(), /read-only transaction[^]*Nothing was changed/, sql);
    }
    await saveScreenshot(page, 'Write at a past time');
    const { stdout: own } = await platform.cli(['connection-string']);
    const remote = `dblink_exec('${own.trim()}', 'DELETE FROM log')`;
    await run(`SELECT ${remote}`);
    await page.getByRole('alert').waitFor();
    await run(`RESET ALL; SELECT ${remote} FROM log WHERE id = 400`);
    await shows('strata.outbound is off');
    assert.equal(await ids(), '0,60,150,200,300,400');
    assert.equal(await psql('SELECT is_called FROM counter'), 'f');
  });

  void test('the row editor changes one row or none, with inheritance, partitions and rules', async () => {
    const { page } = parts();
    await psql(`CREATE TABLE base (id int PRIMARY KEY, name text); CREATE TABLE heir () INHERITS (base);
      CREATE TABLE parted (id int PRIMARY KEY, name text) PARTITION BY LIST (id);
      CREATE TABLE part PARTITION OF parted DEFAULT; CREATE TABLE ruled (id int PRIMARY KEY, name text);
      CREATE RULE elsewhere AS ON UPDATE TO ruled DO INSTEAD DELETE FROM heir;
      CREATE VIEW counting AS SELECT nextval('counter');
      ${['base', 'heir', 'parted', 'ruled'].map((name) => `INSERT INTO ${name} VALUES (1, '${name}');`).join('')}`);
    await visitPage(page, 'Tables');
    const dialog = page.getByRole('dialog');
    for (const name of ['base', 'parted', 'ruled']) {
      await button(name).click();
      await page.getByRole('cell', { name, exact: true }).waitFor();
      await button(/Edit row 1/).click();
      await dialog.getByLabel('name').fill('new');
      await button('Save').click();
      if (name !== 'ruled') await dialog.waitFor({ state: 'detached' });
    }
    await shows('Could not save');
    await button('Cancel').click();
    await button('counting').click();
    await shows('read-only transaction');
    assert.equal(
      await psql(
        'SELECT b.name, h.name, p.name, r.name, is_called FROM ONLY base b, heir h, parted p, ruled r, counter',
      ),
      'new|heir|new|ruled|f',
    );
  });
}
