/** Requests migrations from children of a masked branch. src/merge/rowless/ tests each kind of data step. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { after, before, test } from 'node:test';
import type { ReviewAnswer } from '../../../src/api/v2/merges.ts';
import { slow } from '../../extent.ts';
import { MaskedShop, SHOP_RULES } from './masked-shop.ts';

let shop: MaskedShop;
before(async () => {
  shop = await MaskedShop.start();
  await shop.platform.psql(`CREATE TABLE schema_migrations (version varchar PRIMARY KEY);
    CREATE FUNCTION token() RETURNS text LANGUAGE sql AS $$SELECT 'Bearer s3cr3t12345'$$`);
  await shop.cli('branches restrict main');
  await shop.mask(`${SHOP_RULES}      schema_migrations: {version: keep}\n`);
});
after(() => shop?.destroy());

/** Runs each SQL text in a transaction of a new branch, requests its merge, and returns the request's number. */
async function request(name: string, ...transactions: string[]): Promise<number> {
  await shop.cli(`branches create ${name} --parent safe`);
  for (const sql of transactions) await shop.sql(name, sql);
  const created = await shop.cli(`merge-requests create ${name} --title ${name} -o json`);
  return (JSON.parse(created) as { number: number }).number;
}

test('the rows of an application are no conflict, and only a migration without its script needs a confirmation', async () => {
  const migration = `ALTER TABLE orders ADD gift bool; INSERT INTO schema_migrations VALUES ('1')`;
  const use = `INSERT INTO orders (gift) VALUES (true); UPDATE orders SET gift = true WHERE id < 4;
    DELETE FROM orders WHERE id = 5`;
  const number = await request('plain', `UPDATE users SET plan = 'free'`, migration, use);
  writeFileSync(`${shop.rulesPath}.sql`, migration);
  await shop.cli(`merge-requests update ${number} --script ${shop.rulesPath}.sql`);
  const scripted = JSON.parse(await shop.cli(`merge-requests review ${number} -o json`)) as ReviewAnswer;
  assert.deepEqual([scripted.warnings, scripted.needs_confirmation], [[], undefined]);
  assert.match(scripted.notes.join(), /the application changed .*public.orders/);
  await shop.cli(`merge-requests update ${number} --no-script`);
  const review = JSON.parse(await shop.cli(`merge-requests review ${number} -o json`)) as ReviewAnswer;
  assert.deepEqual([review.conflicts, review.needs_confirmation], [[], true]);
  const approve = `merge-requests approve ${number} --review ${review.review_id}`;
  assert.match(await shop.failure(approve), /migration 1 .*--confirm-unverified/s);
  await shop.cli(`${approve} --confirm-unverified`);
  assert.equal(
    await shop.platform.psql('SELECT count(*), count(gift), (TABLE schema_migrations) FROM orders'),
    '20|0|1',
  );
});

test('seed rows from a subtransaction, a redacted secret and a masked value are conflicts', async () => {
  const email = await shop.sql('safe', 'SELECT min(email) FROM users');
  const number = await request(
    'seeds',
    `BEGIN; CREATE TABLE plans (id int, owner text DEFAULT '${email}'); ALTER FUNCTION token STABLE;
     SAVEPOINT s; INSERT INTO plans VALUES (1); RELEASE s; INSERT INTO schema_migrations VALUES ('2'); COMMIT`,
  );
  for (const command of [`review ${number} --theirs`, `preview ${number}`]) {
    const text = await shop.cli(`merge-requests ${command}`);
    assert.match(text, /public.plans .*1 inserted.* migration 2 .*--script/);
    assert.match(text, /which masking invented for public.(users.email|orders.user_email)/);
    assert.match(text, /public.token.* in place of a secret/);
    assert.doesNotMatch(text, /to approve/);
  }
});

test('a script that quotes a masked value needs a resolution', slow(), async () => {
  const sql = `UPDATE users SET plan = 'free' WHERE email = '${await shop.sql('safe', 'SELECT min(email) FROM users')}'`;
  const number = await request('quoted', sql);
  writeFileSync(`${shop.rulesPath}.sql`, sql);
  await shop.cli(`merge-requests update ${number} --script ${shop.rulesPath}.sql`);
  assert.match(await shop.cli('merge-requests preview quoted'), /^UPDATE users .*masking invented.*did not run/ms);
  const text = await shop.cli(`merge-requests review ${number}`);
  assert.doesNotMatch(text, /to approve/);
  const [, resolution] =
    /the script contains .* masking invented .*\((--resolve \w+=theirs)\)/.exec(text) ?? assert.fail(text);
  assert.match(await shop.cli(`merge-requests review ${number} ${resolution}`), /to approve/);
});
