/** Drafts rules, masks a branch and keeps it current, as a user does. The tests depend on their order. */
import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { after, before, describe, test } from 'node:test';
import { waitUntil } from '../../harness/platform.ts';
import { ALL_USERS, JOINED, MARKER, MaskedShop, newUser } from './masked-shop.ts';

void describe('a masked branch for each developer', () => {
  let shop: MaskedShop;
  before(async () => (shop = await MaskedShop.start()));
  after(() => shop?.destroy());

  test('suggested rules contain no values, and give a read-only copy without personal data', async () => {
    assert.match(await shop.cli('masks suggest --file RULES'), /added 9 rules/);
    const rules = readFileSync(shop.rulesPath, 'utf8');
    assert.match(rules, /email: email\n +full_name: name\n +plan: keep .*\n +profile: scramble/);
    assert(!rules.includes(MARKER));
    writeFileSync(shop.rulesPath, rules.replace('user_email: email', 'user_email: keep'));
    assert.match(await shop.failure('masks check RULES'), /masks\.yaml:\d+: .*user_email .*cannot be kept/);
    writeFileSync(shop.rulesPath, rules.replace('user_email: email', 'user_email: keep').replace(': name', ': nmae'));
    assert.match(await shop.failure('masks check RULES'), /has 2 problems.*\n.*"nmae".*\n.*cannot be kept/);
    await shop.platform.psql(`ALTER TABLE users ADD CONSTRAINT named CHECK (full_name <> '')`);
    writeFileSync(shop.rulesPath, rules.replace('full_name: name', `full_name: {constant: ''}`));
    for (const command of ['masks check RULES', 'branches create safe --masked RULES']) {
      assert.match(await shop.failure(command), /masks\.yaml:\d+: .*full_name .*on a sample.*constraint named/);
    }
    writeFileSync(shop.rulesPath, rules);
    assert.match(
      await shop.cli('masks preview RULES users.email --rule hash --rows 1'),
      /^email \(hash\)\n(?!zqxj)\S+$/,
    );
    assert.match(await shop.cli('branches create safe --masked RULES'), /40 copied/);
    assert.equal((await shop.branch('main')).restricted, true);
    await shop.cli('branches create dev --parent safe');
    assert.equal(await shop.sql('dev', JOINED), '20');
    assert(!(await shop.sql('dev', ALL_USERS)).includes(MARKER));
    await assert.rejects(shop.sql('safe', 'DELETE FROM orders'), /read-only/);
    const withSourcePassword = new URL(await shop.cli('connection-string dev'));
    withSourcePassword.password = new URL(shop.platform.connectionString).password;
    await assert.rejects(shop.platform.psql('SELECT 1', withSourcePassword.href), /password authentication failed/);
  });

  test('a masked refresh reaches connected readers, and reaches a child branch only when that is reset', async () => {
    const reader = await shop.platform.connect(await shop.cli('connection-string safe'));
    await shop.platform.psql(newUser(21));
    assert.match(await shop.cli('branches refresh safe'), /2 written, 0 removed/);
    await waitUntil(async () => (await reader.query('SELECT FROM orders')).rowCount === 21, 'the reader has the row');
    await reader.end();
    assert.equal(await shop.sql('dev', JOINED), '20');
    await shop.cli('branches reset dev --parent');
    const lsn = await shop.sql('dev', 'SELECT pg_current_wal_flush_lsn()');
    await shop.sql('dev', 'DELETE FROM orders');
    await shop.cli(`branches restore dev dev@${lsn}`);
    assert.equal(await shop.sql('dev', JOINED), '21');
  });

  test('a new column makes a masked refresh fail visibly, until a rule is suggested and applied', async () => {
    await shop.platform.psql(`ALTER TABLE users ADD ssn text; UPDATE users SET ssn = '${MARKER}'`);
    assert.match(
      await shop.failure('branches refresh safe'),
      /ssn[^]*dropped or renamed columns[^]*masks suggest main --file/,
    );
    assert.match(await shop.cli('status'), /safe: data from .*FAILED/);
    assert.match(await shop.cli('masks status dev'), /rules for 1 column: stratadb\.public\.users\.ssn\n/);
    assert.match(await shop.failure('doctor'), /masked branch safe/);
    assert.match(await shop.failure('masks check RULES'), /masks\.yaml:\d+: .*ssn/);
    assert.match(await shop.cli('masks suggest --file RULES'), /added 1 rule[^]*users\.ssn: hash/);
    assert.doesNotMatch(await shop.cli('branches refresh safe --rules RULES'), /full copy/);
    await shop.cli('branches reset dev --parent');
    assert.equal(await shop.sql('dev', `SELECT count(ssn) FROM users WHERE ssn <> '${MARKER}'`), '21');
    assert.match(await shop.cli('masks schedule safe --every 90m'), /refreshed every 90 minutes$/);
  });

  test("a full copy stops if a masked column takes an unmasked one's name, and omits secret settings", async () => {
    await shop.platform.psql(`ALTER TABLE users RENAME plan TO x; ALTER TABLE users RENAME ssn TO plan;
      ALTER TABLE users RENAME x TO ssn; ALTER TABLE users ALTER ssn TYPE text`);
    assert.match(
      await shop.failure('branches refresh safe --full'),
      /users\.plan .*not the column[^]*--accept-replaced/,
    );
    await shop.platform.psql(`ALTER TABLE users DROP plan; ALTER DATABASE stratadb SET work_mem = '5MB';
      ALTER DATABASE stratadb SET application_name = 'password=${MARKER}';
      ALTER ROLE CURRENT_USER SET application_name = 'postgres://u:${MARKER}@h'`);
    const output = await shop.cli('branches refresh safe --full --accept-replaced');
    assert.match(output, /setting application_name is omitted/);
    const settings = await shop.sql('safe', 'SELECT setconfig FROM pg_db_role_setting');
    assert(settings.includes('work_mem=5MB') && !settings.includes(MARKER), settings);
  });
});
