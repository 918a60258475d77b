/** What developers and sandbox keys can do with a masked branch whose source is restricted. */
import assert from 'node:assert/strict';
import { readFileSync, rmSync } from 'node:fs';
import { after, before, describe, test } from 'node:test';
import type { Branch } from '../../../src/api/v2/branches.ts';
import { atPoint, passwordOf } from '../branches/restricted-project.ts';
import { ALL_USERS, MARKER, MaskedShop, newUser, SHOP_RULES } from './masked-shop.ts';

/** A rule can quote personal data too. */
const RULES = SHOP_RULES.replace('full_name: name', `full_name: {sql: "(full_name = 'Ann ${MARKER}1')::text"}`);

void describe('a masked branch of a restricted source', () => {
  let shop: MaskedShop;
  let main: Branch;
  let safe: Branch;
  let beforeMasking: string;
  const keys = { ci: '', ada: '' };
  const send = async (path: string, key: string, body?: object): Promise<string> => {
    const headers = { authorization: `Bearer ${key}`, 'content-type': 'application/json' };
    const init = body === undefined ? { headers } : { headers, method: 'POST', body: JSON.stringify(body) };
    return (await fetch(`http://127.0.0.1:${shop.platform.httpPort}${path}`, init)).text();
  };
  const mergeInto = async (number: number): Promise<string> => {
    const review = JSON.parse(await shop.cli(`merge-requests review ${number} -o json`)) as { review_id?: string };
    assert(review.review_id !== undefined, JSON.stringify(review));
    return shop.cli(`merge-requests approve ${number} --review ${review.review_id}`);
  };

  before(async () => {
    shop = await MaskedShop.start();
    await shop.cli('branches restrict main');
    beforeMasking = new Date().toISOString();
    await shop.mask(RULES);
    [main, safe] = [await shop.branch('main'), await shop.branch('safe')];
    keys.ci = (JSON.parse(await shop.cli('api-keys create ci --sandbox safe -o json')) as { key: string }).key;
    const { body } = await shop.platform.api('POST', `/projects/${main.project_id}/members`, {
      name: 'ada',
      role: 'developer',
    });
    const [, code] = /invitation=([\w-]+)/.exec(JSON.stringify(body))!;
    keys.ada = (JSON.parse(await send('/console/invitation/accept', '', { code })) as { key: string }).key;
    for (const [name, key] of Object.entries(keys)) await shop.cli(`branches create ${name} --parent safe`, key);
  });
  after(() => shop?.destroy());

  test('no command, connection, function, error or log of a masked branch exposes its source', async () => {
    await shop.platform.psql(`ALTER TABLE users ADD note text DEFAULT '${MARKER}'`);
    await shop.failure('branches refresh safe');
    const at = `/api/v2/projects/${main.project_id}`;
    for (const [own, key] of Object.entries(keys)) {
      const denied = [
        ...['connection-string main', 'connection-string safe', 'branches create copy --parent main'],
        ...[`branches diff ${own} main`, `branches restore ${own} main`, 'branches reset safe --parent'],
        'masks rules safe',
        ...[`branches merge main --into ${own}`, 'masks suggest main', 'branches refresh safe --rules RULES'],
      ];
      const seen = [];
      for (const command of denied) seen.push(await shop.failure(command, key));
      const url = await shop.cli(`connection-string ${own}`, key);
      for (const call of [`branch_diff(base => 'main')`, `branch_diff_rows('${main.id}', 'public.users')`]) {
        await assert.rejects(
          shop.platform.psql(`SELECT * FROM neon_local_pg.${call}`, url),
          /restricted|does not exist in/,
        );
      }
      const withOwnPassword = Object.assign(new URL(shop.platform.connectionString), { password: passwordOf(url) });
      await assert.rejects(shop.platform.psql('SELECT 1', withOwnPassword.href), /password authentication failed/);
      seen.push(await shop.platform.psql(ALL_USERS, atPoint(url, 'timestamp', beforeMasking)).catch(String));
      seen.push(
        await shop
          .cli(`branches create old-${own} --parent safe --at ${beforeMasking}`, key)
          .then(() => shop.sql(`old-${own}`, ALL_USERS, key), String),
      );
      const { endpoints } = (await shop.platform.api('GET', `/projects/${main.project_id}/endpoints`)).body as {
        endpoints: { id: string }[];
      };
      for (const path of [
        ...['operations', 'masked_branches', `branches/${main.id}/masks`, `branches/${main.id}/masks/suggestions`].map(
          (each) => `${at}/${each}`,
        ),
        ...['masking_rules', 'anonymized_status', 'schema?db_name=stratadb'].map(
          (each) => `${at}/branches/${safe.id}/${each}`,
        ),
        ...['platform', ...endpoints.map(({ id }) => id)].map((log) => `/api/v2/logs/${log}`),
        ...['/api/v2/audit_log', '/api/v2/doctor', '/metrics'],
      ]) {
        seen.push(await send(path, key));
      }
      const sample = await send(`${at}/branches/${safe.id}/masks`, key);
      assert.match(sample, /"rule":"email","sample":\["[^"]+@[^"]*example\.com"/);
      assert.match(sample, /"rule":"sql"/);
      for (const text of [...seen, sample])
        assert(!text.includes(MARKER) && !text.includes(passwordOf(shop.platform.connectionString)), text);
    }
    await shop.platform.psql('ALTER TABLE users DROP note');
  });

  test("a masked branch's child can merge schema changes into the source, but never rows", async () => {
    await shop.platform.psql(`${newUser(21)}; CREATE INDEX by_total ON orders (total)`);
    await shop.cli('branches refresh safe');
    await shop.platform.psql('DROP INDEX by_total');
    const users = await shop.platform.psql(ALL_USERS);
    await shop.cli('branches reset ci --parent', keys.ci);
    const changes = `UPDATE users SET plan = 'free'; DELETE FROM orders; ${newUser(22)}`;
    await shop.sql('ci', `ALTER TABLE orders ADD gift boolean; ${changes}`, keys.ci);
    const coupons = 'coupons (id int PRIMARY KEY, owner text REFERENCES users (email), sale int REFERENCES orders)';
    await shop.sql('ada', `CREATE TABLE ${coupons}; INSERT INTO coupons VALUES (1); ${changes}`, keys.ada);
    for (const [name, key] of Object.entries(keys)) {
      rmSync(shop.rulesPath);
      await shop.cli(`masks suggest ${name} --file RULES`, key);
      const drafted = readFileSync(shop.rulesPath, 'utf8').match(/(?<=^ {8})\w+/gm);
      assert.deepEqual(drafted, name === 'ci' ? ['gift'] : ['id', 'sale']);
      await shop.cli(`merge-requests create ${name} --title ${name} --masking-rules RULES`, key);
    }
    assert.match(await mergeInto(1), /its rows are not merged/);
    await mergeInto(2);
    assert.equal(await shop.platform.psql(ALL_USERS), users);
    const state = `SELECT count(*), count(gift), (SELECT count(*) FROM coupons), to_regclass('by_total') FROM orders`;
    assert.equal(await shop.platform.psql(state), '21|0|0|');
    await shop.cli('branches refresh safe');
    assert.match(await shop.failure('masks rules safe --file RULES'), /exists/);
    rmSync(shop.rulesPath);
    await shop.cli('masks rules safe --file RULES');
    assert.match(readFileSync(shop.rulesPath, 'utf8'), /profile: null\n.*gift: .*public.coupons:/s);
    assert.match(await shop.cli('branches refresh safe --rules RULES'), /no changes/);

    assert.match(await shop.failure('branches cherry-pick ci --into main --table users'), /rows are masked/);
    assert.match(await shop.failure('branches merge ci --into main --fast-forward'), /rows are masked/);
    assert.match(await shop.failure('branches merge main --into ci'), /must have only masked rows/);
    assert.match(await shop.failure('branches merge ci'), /only refreshes write/);
  });
});
