/** Uses conditional rules and a row filter on a real platform. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { slow } from '../../extent.ts';
import { ALL_USERS, JOINED, MARKER, MaskedShop } from './masked-shop.ts';

const RULES = `
databases:
  stratadb:
    filters:
      events: at > now() - interval '60 s' AND at <= now()
    tables:
      users:
        id: keep
        email: {sql: lower(email), mask: email}
        full_name: [{when: id = 1, then: {constant: Admin}}, name]
        plan: keep
        profile: null
      orders: {id: keep, status: keep, total: keep}
      events: {id: keep, at: keep}
`;

test('a refresh moves a filter with the time, although the source has not changed', slow(), async (t) => {
  const shop = await MaskedShop.start();
  t.after(() => shop.destroy());
  await shop.platform.psql(`CREATE TABLE events (id int PRIMARY KEY, at timestamptz);
    INSERT INTO events SELECT n, now() + n * interval '0.1 s' FROM generate_series(-1000, 9000) AS n`);
  await shop.mask(RULES);
  await shop.cli('masks check RULES');
  assert.match(
    await shop.cli('masks preview RULES users.full_name --rule [{"when":id>0,"then":{"constant":X}},null]'),
    /^X$/m,
  );
  await shop.cli('branches create before --parent safe');
  const run = await shop.cli('branches refresh safe');
  await shop.cli('branches create after --parent safe');
  const [was, is] = await Promise.all(['before', 'after'].map((name) => shop.sql(name, 'SELECT min(id) FROM events')));
  const moved = Math.min(600, Number(is) - Number(was));
  assert(moved > 0);
  assert.match(run, new RegExp(`${moved} written, ${moved} removed`));
  assert.equal(await shop.sql('after', 'SELECT count(*) FROM events'), '600');
  assert.equal(await shop.sql('after', JOINED), '20');
  assert.match(await shop.sql('after', ALL_USERS), new RegExp(`^(?!.*${MARKER}).*Admin`));
});
