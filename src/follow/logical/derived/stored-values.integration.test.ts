/** Tests that the branch stores the source's values, where computing or checking them again would give others. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { slow } from '../../../../test/extent.ts';
import { EnginePair } from '../../../../test/harness/follow/engine-pair.ts';
import { dropFollowState, ROW_INDEXES } from '../../../compute/admin/follow-state.ts';
import { TargetSession } from '../target/session.ts';
import { writeViewRows } from './materialized-views.ts';

let pair: EnginePair;

before(async () => {
  pair = await EnginePair.create();
});
after(() => pair?.[Symbol.asyncDispose]());

const rate = (percent: number): string =>
  `CREATE OR REPLACE FUNCTION vat(net int) RETURNS int IMMUTABLE RETURN net * ${percent} / 100`;

test('rows keep their generated values, and arrive although their checks have changed', async () => {
  await using followed = await pair.database(
    'stored',
    `${rate(19)}; CREATE DOMAIN cheap AS int CHECK (vat(VALUE) < 20); CREATE TYPE offer AS (prices cheap[]);
     CREATE TABLE bills (id int PRIMARY KEY, net int, tax int GENERATED ALWAYS AS (vat(net)) STORED, price cheap);
     CREATE TABLE offers (net int CHECK (vat(net) < 20) CHECK (net > 0), offer offer);
     INSERT INTO bills (id, net, price) VALUES (1, 100, 100); INSERT INTO offers VALUES (100, '({100})'), (1, NULL);
     ALTER TABLE offers ADD CHECK (net < 50) NOT VALID; ${rate(21)}`,
  );
  followed.start();
  await followed.settle();
  await followed.inSource(`UPDATE bills SET id = 2; INSERT INTO bills VALUES (3, 100); ${rate(25)}`);
  await followed.settle();
  await followed.inSource('INSERT INTO bills VALUES (4, 100); DELETE FROM offers WHERE net = 1');
  await followed.cutover();
  assert.equal(await followed.inTarget('SELECT array_agg(tax ORDER BY id) FROM bills'), '19,21,25');
  await followed.assertSame();
  assert.deepEqual([followed.log, followed.errors], [[], []]);
  await assert.rejects(followed.inTarget('INSERT INTO offers VALUES (60)'), /violates check/);
  await assert.rejects(followed.inTarget('SELECT 100::cheap'), /violates check/);

  // Version 2 of the state could have computed values.
  await followed.stop();
  await followed.inTarget(`UPDATE bills SET net = net;
    UPDATE strata_follow.state SET value = value::jsonb || '{"version": 2}' WHERE key = 'summary'`);
  await followed.inSource('INSERT INTO offers VALUES (2)');
  followed.start();
  await followed.settle();
  assert.equal(await followed.inTarget('SELECT array_agg(tax ORDER BY id) FROM bills'), '19,21,25');
});

test('a materialized view takes given rows, and keeps its definition', async () => {
  const client = await pair.target.connect();
  await client.query('CREATE MATERIALIZED VIEW v AS SELECT 1 AS n WITH NO DATA; CREATE UNIQUE INDEX ON v (n)');
  const stay = async (): Promise<void> => {};
  const address = { database: '', ownerName: '', connect: () => pair.target.connect(), actAs: stay };
  const target = await TargetSession.open({ ...address, actAsPlatform: stay }, '', new AbortController().signal);
  for (const n of [2, 3]) {
    await target.begin();
    await writeViewRows(target, 'public.v', `SELECT ${n}`);
    await target.run(['COMMIT']);
    assert.deepEqual((await client.query('TABLE v')).rows, [{ n }]);
  }
  await client.query('REFRESH MATERIALIZED VIEW CONCURRENTLY v');
  assert.deepEqual((await client.query('TABLE v')).rows, [{ n: 1 }]);
});

test('changes to a table without a key read few rows, by an index that dumps and children lack', slow(), async () => {
  await using followed = await pair.database(
    'keyless',
    `CREATE TYPE mood AS ENUM ('ok'); CREATE TYPE two AS (a int, b json);
     CREATE TABLE hits (n int, body json, seen bool, page varchar(9) COLLATE "POSIX" DEFAULT 'a', m mood DEFAULT 'ok',
       p point DEFAULT '1,2', c money DEFAULT 1, t two, tags text[] DEFAULT '{a}', r int4range, x xml, b bit(1));
     CREATE INDEX ON hits (seen); ALTER TABLE hits REPLICA IDENTITY FULL;
     INSERT INTO hits SELECT NULL, to_json(i), false FROM generate_series(1, 10000) AS i;
     INSERT INTO hits SELECT i % 3 FROM generate_series(1, 10000) AS i`,
  );
  followed.start();
  await followed.settle();
  for (const sql of [
    `UPDATE hits SET seen = true WHERE body::text LIKE '%0'`,
    'UPDATE hits SET n = n + 1 WHERE n >= 0; DELETE FROM hits WHERE n = 2',
    ...Array.from({ length: 30 }, (_, i) => `DELETE FROM hits WHERE body::text = '${9000 + i}'`),
    `UPDATE hits SET seen = true WHERE n = 1; ALTER TABLE hits ADD more int DEFAULT 1;
     UPDATE hits SET seen = NULL, more = 2 WHERE n = 1`,
  ]) {
    await followed.inSource(sql);
    await followed.settle();
  }
  await followed.stop();
  const counter = async (sum: string): Promise<number> =>
    Number(await followed.inTarget(`SELECT ${sum} FROM pg_stat_user_tables WHERE relname = 'hits'`));
  await followed.until('the counters are current', async () => (await counter('n_tup_del')) > 20_000);
  assert((await counter('seq_tup_read + idx_tup_fetch')) < 150_000);
  assert((await counter('idx_scan')) < 2_000);
  await followed.assertSame();
  assert.deepEqual([followed.log, followed.errors], [[], []]);
  await dropFollowState(await pair.target.connect(), (name) => pair.target.connect(name));
  assert.equal(await followed.inTarget(ROW_INDEXES), '');
});
