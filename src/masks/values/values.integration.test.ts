/** Lets Postgres judge whether masked values are valid, equal and distinct. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { rulesOf, Servers } from '../../../test/harness/masks/masked-copies.ts';

const servers = new Servers();
before(() => servers.start());
after(() => servers.stop());

const paths = [
  { path: ['theme'], rule: { kind: 'keep' } },
  { path: ['*'], rule: { kind: 'scramble' } },
] as const;
const [JSON_RULE, YAML_RULE] = [
  { kind: 'json', paths, others: 'remove' },
  { kind: 'yaml', paths, others: 'remove' },
] as const;

test('documents in text and hstore columns stay valid, and agree with the columns that they repeat', async () => {
  const copy = await servers.create(String.raw`CREATE EXTENSION hstore;
    CREATE TABLE t (id int, email text, born date, pay money, j text, short varchar(20), y text, h hstore, hs hstore[]);
    CREATE INDEX ON t (id) WHERE born >= '1990-02-28';
    INSERT INTO t VALUES (1, 'Zqxj@corp.test', '1990-02-28', 1234.5,
      '{"theme": "dunkel\tö", "to": "Zqxj@corp.test", "born": "1990-02-28", "pay": 1234.500}', '{"to":"zqxj@a.de"}',
      E'---\n:theme: dark # zqxj\n:to: Zqxj@corp.test\n', 'theme => "a\"\\b", to => Zqxj@corp.test, none => NULL',
      ARRAY['born => 1990-02-28, zqxj@corp.test => true'::hstore])`);
  const documents = { j: JSON_RULE, short: JSON_RULE, y: YAML_RULE, h: JSON_RULE, hs: JSON_RULE };
  await copy.fill(rulesOf({ t: { id: 'keep', email: 'email', born: 'scramble', pay: 'scramble', ...documents } }));
  const checks = [
    `j::jsonb = jsonb_build_object('theme', E'dunkel\\tö', 'to', email, 'born', born, 'pay', pay::numeric)`,
    `born <> '1990-02-28' AND pay <> 1234.5::money AND short::json ->> 'to' LIKE '%@%'`,
    `y = E'---\\n:theme: dark\\n:to: ' || email || E'\\n'`,
    `h = hstore(ARRAY['theme', 'a"\\b', 'to', email, 'none', NULL])`,
    `hs[1] = hstore(ARRAY['born', born::text, lower(email), 'true'])`,
  ];
  assert.deepEqual(await copy.inCopy(`SELECT ${checks.join(', ')} FROM t`), [checks.map(() => true)]);
  await copy.inSource(`UPDATE t SET id = 2;
    INSERT INTO t (j, y, h) VALUES ('', '', ''), ('{"to": "zqxj', E'---\\nto: "zqxj', NULL), ('zqxj', 'zqxj', NULL)`);
  assert.deepEqual((await copy.refresh()).copiedTables, []);
  await copy.assertFresh();
  assert.deepEqual(await copy.inCopy(`SELECT count(*), bool_or(t::text ~* 'zqxj') FROM t`), [['4', false]]);
});

test('case variants of a key stay equal, and only a job with the same mask version refreshes them', async () => {
  const copy = await servers.create(`CREATE EXTENSION citext;
    CREATE TABLE users (email text PRIMARY KEY, visits int); CREATE TABLE invitations (ci citext, padded char(60));
    INSERT INTO users VALUES ('Ann@corp.test', 0), ('ann@corp.test', 0), ('ANN@CORP.TEST', 0);
    INSERT INTO invitations VALUES ('Ann@corp.test', 'Ann@corp.test')`);
  const rules = rulesOf({ users: { email: 'email', visits: 'keep' }, invitations: { ci: 'email', padded: 'email' } });
  const joins = `SELECT count(*) FILTER (WHERE email::citext = ci),
    count(*) FILTER (WHERE lower(email) = lower(padded)),
    count(*) FILTER (WHERE email = ci AND email = padded) FROM users, invitations`;
  await copy.fill(rules);
  const emails = await copy.inCopy('SELECT email FROM users ORDER BY 1');
  await copy.inSource('UPDATE users SET visits = visits + 1');
  const { copiedTables, deletedRowCount } = await copy.refresh();
  assert.deepEqual([copiedTables, deletedRowCount], [[], 3]);
  assert.deepEqual(await copy.inCopy(`SELECT email FROM users WHERE visits = 1 ORDER BY 1`), emails);
  assert.deepEqual(await copy.inCopy(joins), await copy.inSource(joins));
  await assert.rejects(copy.refresh({ maskVersion: 3 }), /needs mask version 3/);
});
