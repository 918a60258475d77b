/** Tests that refreshes continue through customers' data, harmless migrations, new columns and relaxed rules. */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { slow } from '../../test/extent.ts';
import { rulesOf, type Server, Servers, type ShortRules } from '../../test/harness/masks/masked-copies.ts';

const servers = new Servers();
before(() => servers.start());
after(() => servers.stop());

const logOf = ({ postgres }: Server): string => readFileSync(join(postgres.socketDir, 'log'), 'utf8');
const blank = (rules: ShortRules) => rulesOf(rules, { newColumns: 'blank' });

test('accepted definitions stay accepted, unless a column that has their value becomes masked', async () => {
  const copy = await servers.create(`CREATE TABLE t (login text, team text); INSERT INTO t VALUES ('a', 'Zq7Xv team');
    CREATE VIEW v AS SELECT * FROM t WHERE login = 'sysop42' OR team = 'Zq7Xv team'`);
  await copy.fill(rulesOf({ t: { login: 'hash', team: 'keep' } }));
  await copy.inSource(`INSERT INTO t VALUES ('sysop42')`);
  await copy.refresh();
  assert.equal((await copy.fill(undefined, false)).writtenRowCount, 2);
  await assert.rejects(copy.fill(rulesOf({ t: { login: 'hash', team: 'hash' } }), false), /value of public\.t\.team/);
});

test('a label that a customer has typed does not stop a migration, but a person in a definition does', async () => {
  const copy = await servers.create(`CREATE TABLE t (status text, login text, body text);
    INSERT INTO t VALUES (NULL, 'pending', 'backordered'), (NULL, 'jsmith', 'It is broken again'),
      (NULL, 'b', 'Please call me back'), (NULL, 'c', 'Jane Smith'), (NULL, 'd', 'mmiller'), (NULL, 'e', 'Where is it')`);
  await copy.fill(rulesOf({ t: { status: 'keep', login: 'username', body: 'text' } }));
  await copy.inSource(
    `ALTER TABLE t ALTER status SET DEFAULT 'pending', ADD CHECK (status IN ('pending', 'backordered'))`,
  );
  await copy.refresh();
  for (const condition of [`status = 'jsmith'`, `status = 'Jane Smith'`, `body = 'mmiller'`]) {
    await copy.inSource(`CREATE OR REPLACE VIEW v AS SELECT 1 FROM t WHERE ${condition}`);
    await assert.rejects(copy.refresh(), /"VIEW public\.v" in database app quotes a value/, condition);
  }
});

test('extreme values do not stop a refresh', async () => {
  const copy = await servers.create(`CREATE TABLE t (d date, at timestamptz, o timestamp, n numeric, f float4,
    a text[], ds date[], j jsonb, ip inet)`);
  const shift = { kind: 'shift', days: 180 } as const;
  const j = { kind: 'json', paths: [{ path: ['*'], rule: { kind: 'hash' } }], others: 'remove' } as const;
  const o = { ...shift, keepsOrder: true };
  await copy.fill(rulesOf({ t: { d: shift, at: shift, o, n: 'hash', f: 'hash', a: 'email', ds: shift, j, ip: 'ip' } }));
  await copy.inSource(`INSERT INTO t VALUES
    ('infinity', '-infinity', 'infinity', 'NaN', 'NaN', '[0:1][2:2]={{NULL},{"NULL"}}', '{infinity,0044-03-15 BC}', 'null', '::'),
    ('0001-01-01', '0044-03-15 12:00Z BC', '9999-12-31', '-Infinity', '1e-45', '{"",",","{\\"}"}', '{}', '1e999', '0.0.0.0/0');
    INSERT INTO t (d, at, o) SELECT date '4714-11-24 BC' + n, timestamptz '4714-11-24 00:00Z BC' + n * interval '1 day',
      timestamp '4714-11-24 BC' + n * interval '1 day' FROM generate_series(0, 200) n;
    INSERT INTO t (d, at, o) SELECT date '5874897-12-31' - n, timestamptz '294276-12-31 23:00Z' - n * interval '1 day',
      timestamp '294276-12-31' - n * interval '1 day' FROM generate_series(0, 200) n;
    INSERT INTO t (j) VALUES ((repeat('[', 9000) || '"Zq7Xv"' || repeat(']', 9000))::jsonb)`);
  assert.equal((await copy.refresh()).writtenRowCount, 405);
  assert.deepEqual(await copy.inCopy(`SELECT count(*)::int FROM t WHERE j::text ~ 'Zq7Xv'`), [[0]]);
});

test('the usual migrations need no new rules', slow(), async () => {
  const copy = await servers.create(`CREATE TABLE t (gone int, id int PRIMARY KEY, email varchar(80), at timestamp);
    INSERT INTO t VALUES (1, 1, 'kim@corp.test', now())`);
  await copy.fill(rulesOf({ t: { gone: 'keep', id: 'hash', email: 'email', at: 'keep' } }));
  for (const change of [
    'ALTER TABLE t DROP gone, ALTER id TYPE bigint, ALTER at TYPE timestamptz',
    'ALTER TABLE t ALTER email TYPE text, ALTER email SET NOT NULL, ADD UNIQUE (email); CLUSTER t USING t_pkey',
  ]) {
    await copy.inSource(change);
    await copy.refresh();
  }
  await copy.assertFresh();
});

test('relaxing a rule copies only the affected tables, reads no other, and equals a new copy', async () => {
  const copy = await servers.create(`
    CREATE TABLE kinds (id serial PRIMARY KEY, code text UNIQUE, label text DEFAULT 'no label yet', note text);
    CREATE TABLE uses (code text REFERENCES kinds (code)); CREATE TABLE log (line text DEFAULT 'some line');
    CREATE TABLE bystander (email text, kind text); INSERT INTO bystander VALUES ('kim@corp.test');
    INSERT INTO kinds (code) VALUES ('small'), ('large'); INSERT INTO uses VALUES ('small'); INSERT INTO log VALUES ('a');
    CREATE MATERIALIZED VIEW labels AS SELECT label FROM kinds`);
  const note = { kind: 'sql', expression: 'code' } as const;
  const rules = { uses: {}, log: 'empty', bystander: { email: 'email', kind: 'keep' } } as const;
  await copy.fill(rulesOf({ ...rules, kinds: { id: 'hash', code: 'hash', label: 'text', note } }));
  const oid = await copy.inCopy(`SELECT 'kinds'::regclass::oid`);
  const relax = (kinds: ShortRules[string], more: ShortRules = {}) =>
    copy.tryRefresh({ rules: rulesOf({ ...rules, kinds, ...more }) });
  assert.deepEqual(await relax({ id: 'hash', code: 'hash', label: 'text', note: 'keep' }), {
    needsCopy: 'the rule of column public.kinds.note has changed',
  });
  const start = logOf(servers.source).length;
  const kinds = { id: 'keep', code: 'keep', label: 'keep', note: 'keep' } as const;
  const relaxed = await copy.refresh({ rules: rulesOf({ ...rules, kinds, uses: { code: 'keep' } }) });
  assert.deepEqual(relaxed.copiedTables, ['app.public.kinds', 'app.public.uses']);
  assert.doesNotMatch(logOf(servers.source).slice(start), /FROM ONLY "public"\."bystander"/);
  assert.deepEqual(await copy.inCopy(`SELECT 'kinds'::regclass::oid`), oid);
  await copy.assertFresh();
  const more = { uses: { code: 'keep' }, log: { line: 'text' } } as const;
  const filled = await copy.refresh({ rules: rulesOf({ ...rules, kinds, ...more }) });
  assert.deepEqual(filled.copiedTables, ['app.public.log']);
  await copy.assertFresh();
  assert('needsCopy' in (await relax({ ...kinds, label: 'text' }, more)));
});

test('a masked code does not collide with the codes that its sequence numbers later', async () => {
  const defaults = {
    plain: `nextval('#')::text`,
    padded: `lpad(nextval('#')::text, 6, '0')`,
    prefixed: `'A-' || to_char(nextval('#'), 'FM00000')`,
    dated: `'2701' || lpad(nextval('#')::text, 4, '0')`,
    suffixed: `nextval('#') || '/27'`,
  };
  const tables = Object.entries(defaults).map(
    ([name, sql]) => `CREATE SEQUENCE ${name}_seq;
      CREATE TABLE ${name} (digits int, code varchar(9) UNIQUE DEFAULT ${sql.replace('#', `${name}_seq`)})`,
  );
  const insert = (count: number): string =>
    [...Object.keys(defaults), 'hidden', 'shown']
      .map((name) => `INSERT INTO ${name} SELECT generate_series(1, ${count})`)
      .join(';');
  const copy = await servers.create(`${tables.join(';')}; CREATE TABLE hidden (digits int, id serial UNIQUE);
    CREATE TABLE shown (digits int, id int UNIQUE DEFAULT nextval('hidden_id_seq')); ${insert(99)}`);
  const rules = Object.keys(defaults).map((name) => [name, { digits: 'keep', code: 'hash' }] as const);
  const shared = { hidden: { digits: 'keep', id: 'hash' }, shown: { digits: 'keep', id: 'keep' } } as const;
  await copy.fill(rulesOf({ ...Object.fromEntries(rules), ...shared }));
  await copy.inSource('INSERT INTO plain VALUES (100)');
  await copy.refresh();
  await copy.inCopy(insert(1000));
});

test('new columns and tables arrive blank, within their constraints, until they have rules', async () => {
  const copy = await servers.create(`CREATE TABLE t (id int PRIMARY KEY, email text); CREATE TABLE other (n int);
    INSERT INTO t VALUES (1, 'Bl4nk@corp.test'), (2, NULL); INSERT INTO other VALUES (1)`);
  const rules = { t: { id: 'keep', email: 'email' }, other: { n: 'keep' } } as const;
  await copy.fill(blank(rules));
  await copy.inSource(`CREATE TYPE mood AS ENUM ('cheerful', 'gloomy');
    CREATE TABLE plans (id int PRIMARY KEY, name text); INSERT INTO plans VALUES (7, 'Bl4nk plan');
    ALTER TABLE t ADD plan int DEFAULT 7 REFERENCES plans, ADD note text NOT NULL DEFAULT 'Bl4nk note',
      ADD stage text NOT NULL DEFAULT 'prospect' CHECK (stage IN ('churned', 'prospect')),
      ADD mood mood NOT NULL DEFAULT 'gloomy', ADD seats int NOT NULL DEFAULT 1234567 CHECK (seats > 0),
      ADD token uuid NOT NULL UNIQUE DEFAULT gen_random_uuid(), ADD at date NOT NULL DEFAULT now(),
      ADD data jsonb NOT NULL DEFAULT '{"a": "Bl4nk"}';
    UPDATE t SET stage = 'churned'`);
  assert.match((await copy.refresh()).notes.join(), /blank until they have a rule: .*public\.t\.note.*public\.plans/);
  const row = `SELECT plan, note, stage, mood, seats, token = md5(id::text)::uuid, at::text FROM t WHERE id = 1`;
  assert.deepEqual(await copy.inCopy(row), [[null, '', 'prospect', 'gloomy', 1, true, '1970-01-01']]);
  await copy.inSource(`ALTER TABLE t ADD later text DEFAULT 'Bl4nk later'`);
  assert.deepEqual((await copy.refresh()).copiedTables, []);
  await copy.assertFresh();
  assert.doesNotMatch(logOf(servers.target), /Bl4nk/);
  const ruled = blank({ ...rules, t: { ...rules.t, stage: 'keep', note: 'text' } });
  assert.deepEqual((await copy.refresh({ rules: ruled })).copiedTables, ['app.public.t']);
  assert.deepEqual(await copy.inCopy('SELECT DISTINCT stage FROM t'), [['churned']]);
  await copy.assertFresh();
  await copy.inSource('ALTER TABLE other ADD plan int NOT NULL DEFAULT 7 REFERENCES plans');
  await assert.rejects(copy.refresh(), /column public\.other\.plan of database app has no rule/);
});

test('a renamed column is blank, and cannot be kept without a confirmation', async () => {
  const copy = await servers.create(`CREATE TABLE t (email text); INSERT INTO t VALUES ('kim@corp.test')`);
  await copy.fill(blank({ t: { email: 'email' } }));
  await copy.inSource('ALTER TABLE t RENAME email TO contact');
  await copy.fill(undefined, false);
  await copy.refresh();
  assert.deepEqual(await copy.inCopy('TABLE t'), [[null]]);
  await assert.rejects(copy.refresh({ rules: blank({ t: { contact: 'keep' } }) }), /was hidden as public\.t\.email/);
});

test('a table that gets rules is searched for the texts that were accepted while it was empty', async () => {
  const copy = await servers.create(`CREATE TABLE t (email text DEFAULT 'kim@corp.test'); INSERT INTO t DEFAULT VALUES;
    CREATE TABLE u (email text); INSERT INTO u VALUES ('lee@corp.test');
    CREATE VIEW v AS SELECT FROM u WHERE email = 'lee@corp.test'`);
  await copy.fill(blank({ u: 'empty' }));
  const email = { email: 'email' } as const;
  assert.deepEqual(await copy.tryRefresh({ rules: rulesOf({ t: email, u: 'empty' }) }), {
    needsCopy: 'a definition in the masked branch quotes a value of public.t.email',
  });
  await copy.fill(rulesOf({ t: email, u: 'empty' }), false);
  const rules = rulesOf({ t: email, u: email });
  assert('needsCopy' in (await copy.tryRefresh({ rules })));
  await assert.rejects(copy.fill(rules, false), /"VIEW public\.v" in database app quotes a value/);
});

test('a text that the reference has made acceptable is searched again without that reference', async () => {
  const script = `CREATE TABLE t (id int PRIMARY KEY, email text); INSERT INTO t VALUES (1, 'kim@corp.test');
    CREATE VIEW v AS SELECT FROM t WHERE email = 'kim@corp.test'`;
  const [copy, rules] = [await servers.create(script), rulesOf({ t: { id: 'keep', email: 'email' } })];
  await copy.fill(await copy.withReference(rules, await servers.create(script)));
  await assert.rejects(copy.fill(rules, false), /"VIEW public\.v" in database app quotes a value/);
});

test('the bounds of partitions do not stop a copy if a conditional rule shifts their key', async () => {
  const copy = await servers.create(`CREATE TABLE t (day date) PARTITION BY RANGE (day);
    CREATE TABLE recent PARTITION OF t FOR VALUES FROM ('2020-01-01') TO (MAXVALUE);
    CREATE TABLE rest PARTITION OF t DEFAULT; INSERT INTO t VALUES ('2020-01-01')`);
  const cases = [{ when: `day < '2000-01-01'`, rule: { kind: 'keep' } }] as const;
  const day = { kind: 'cases', cases, otherwise: { kind: 'shift', days: 9 } } as const;
  assert.equal((await copy.fill(rulesOf({ t: { day } }))).writtenRowCount, 1);
});

test("a foreign key does not take a blank that is derived from another table's key", async () => {
  const copy = await servers.create(`CREATE TABLE teams (id int PRIMARY KEY, code text NOT NULL UNIQUE);
    CREATE TABLE people (id int PRIMARY KEY, team text NOT NULL REFERENCES teams (code));
    INSERT INTO teams VALUES (123456, 'a'); INSERT INTO people VALUES (123456, 'a')`);
  const rules = blank({ teams: { id: 'keep' }, people: { id: 'hash' } });
  await assert.rejects(copy.fill(rules), /column public\.teams\.code of database app has no rule/);
});

test('a detached partition is blank, and cannot be kept without a confirmation', async () => {
  const copy = await servers.create(`CREATE TABLE t (email text) PARTITION BY LIST (email);
    CREATE TABLE part PARTITION OF t DEFAULT; INSERT INTO t VALUES ('kim@corp.test')`);
  await copy.fill(blank({ t: { email: 'email' } }));
  await copy.inSource('ALTER TABLE t DETACH PARTITION part');
  await copy.fill(undefined, false);
  const rules = blank({ t: { email: 'email' }, part: { email: 'keep' } });
  await assert.rejects(copy.refresh({ rules }), /was hidden as public\.t\.email/);
});
