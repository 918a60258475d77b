/** Withdraws access to rows that a wrong masking rule exposed, and to the passwords that a key has seen. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { after, before, test } from 'node:test';
import { Client } from 'pg';
import type { MaskPurge } from '../../../src/api/v2/masks/masks.ts';
import { withoutVerification } from '../../harness/platform.ts';
import { atPoint } from '../branches/restricted-project.ts';
import { ALL_USERS, MARKER, MaskedShop, SHOP_RULES } from './masked-shop.ts';

let shop: MaskedShop;

before(async () => {
  shop = await MaskedShop.start();
  await shop.cli('branches restrict main');
  await shop.mask();
});
after(() => shop?.destroy());

function refreshWith(rule: string): Promise<string> {
  writeFileSync(shop.rulesPath, SHOP_RULES.replace('profile: null', `profile: null, ssn: ${rule}`));
  return shop.cli('branches refresh safe --rules RULES');
}

test('a purge destroys every holder of exposed rows, and nothing from before or after the wrong rule', async () => {
  for (const name of ['early', 'merged']) await shop.cli(`branches create ${name} --parent safe`);
  await shop.platform.psql(`ALTER TABLE users ADD ssn text; UPDATE users SET ssn = '${MARKER}'`);
  await refreshWith('keep');
  for (const name of ['deleted', 'reset', 'carrier']) await shop.cli(`branches create ${name} --parent safe`);
  await shop.cli('snapshots create saved --branch safe');
  await shop.cli('branches merge carrier --into merged');
  await shop.cli('branches delete carrier --yes --now');
  await shop.cli('branches delete deleted --yes');
  const url = await shop.cli('connection-string reset');
  await shop.platform.psql('DELETE FROM orders', url);
  const past = atPoint(url, 'timestamp', new Date().toISOString());
  assert.match(await shop.cli('masks purge safe --yes'), /if a rule is still wrong/);

  assert.match(await refreshWith('hash'), /strata masks purge safe/);
  await shop.cli('branches reset reset');
  const sessions = [past, await shop.cli('connection-string merged')].map((each) =>
    new Client(withoutVerification(each)).on('error', () => {}),
  );
  for (const each of sessions) assert(JSON.stringify(await (await each.connect()).query(ALL_USERS)).includes(MARKER));
  assert.match(await shop.failure('masks purge safe'), /users\.ssn\n.*deleted +deleted branch.*add --yes/s);
  const { destroyed } = JSON.parse(await shop.cli('masks purge safe --yes -o json')) as MaskPurge;
  assert.deepEqual(
    destroyed.map(({ kind, name }) => `${kind} ${name.split('_')[0]}`),
    ['branch merged', 'deleted_branch deleted', 'snapshot saved', 'backup reset'],
  );

  for (const each of sessions) await assert.rejects(each.query(ALL_USERS));
  await assert.rejects(shop.platform.psql(ALL_USERS, past), /was replaced by the restore/);
  await shop.failure('branches recover deleted');
  for (const name of ['early', 'reset', 'safe']) assert(!(await shop.sql(name, ALL_USERS)).includes(MARKER));
});

test('a refresh rejects rules that remove a mask, also with --yes', async () => {
  writeFileSync(shop.rulesPath, SHOP_RULES.replace('profile: null', 'profile: null, ssn: keep'));
  const output = await shop.failure('branches refresh safe --rules RULES --yes');
  assert.match(output, /users\.ssn: from hash to keep\n.*--accept-exposed stratadb\.public\.users\.ssn/);
});

test('masked values in a kept column fail the check and stop refreshes, until the column is accepted', async () => {
  await refreshWith('hash');
  await shop.platform.psql('UPDATE orders SET status = user_email');
  const flag = '--accept-exposed stratadb.public.orders.status';
  for (const command of ['masks check RULES', 'branches refresh safe', 'branches create other --masked RULES']) {
    assert.match(await shop.failure(command), new RegExp(`orders.status .*masked elsewhere[^]*${flag}`));
  }
  assert(!(await shop.sql('safe', 'TABLE orders')).includes(MARKER));
  await shop.cli(`branches refresh safe ${flag}`);
  await shop.platform.psql('UPDATE orders SET status = upper(user_email)');
  for (const command of ['masks check RULES', 'branches refresh safe']) await shop.cli(command);
});

test('revoking a key replaces the passwords that it has seen', async () => {
  const { id, key } = JSON.parse(await shop.cli('api-keys create deploy -o json')) as { id: number; key: string };
  const urls = [await shop.cli('connection-string main', key), await shop.cli('connection-string safe', key)];
  for (const url of urls) await shop.platform.psql('SELECT', url);
  assert.match(await shop.cli(`api-keys revoke --yes ${id} --rotate-passwords`), / main .* safe .*reset 2 passwords/s);
  for (const url of urls) await assert.rejects(shop.platform.psql('SELECT', url), /password authentication/);
  assert.equal(await shop.cli(`api-keys rotate-passwords ${id}`), 'no password was reset');
});
