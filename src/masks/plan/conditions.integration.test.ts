/** Tests conditional rules, masked SQL results and row filters between two plain servers. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { SECRET, Servers } from '../../../test/harness/masks/masked-copies.ts';
import { DISABLE_MD5 } from '../../../test/harness/vanilla.ts';
import { RulesFile } from '../../api/client/rules-file.ts';
import { parseRules, writeRule } from '../../api/masks/rules-document.ts';
import { digestOf } from '../../postgres/sql-text.ts';
import { listedDigest } from './cases.ts';

const DAY_MS = 86_400_000;
const fileOf = (options: string) => new RulesFile('masks.yaml', `databases:\n  app:\n${options.replace(/^\n/, '')}`);
const rules = (options: string) => parseRules(fileOf(options).document);

const servers = new Servers();
before(() => servers.start());
after(() => servers.stop());

test('each row gets the first rule whose condition is true, also after a refresh', async () => {
  const copy = await servers.create(String.raw`
    CREATE TABLE users (id int PRIMARY KEY, login text NOT NULL UNIQUE, plain text, ip inet, tags text[]);
    CREATE TABLE logins (login text REFERENCES users (login));
    CREATE TABLE settings (who int REFERENCES users, kind text, value text DEFAULT 'Marker default');
    INSERT INTO users VALUES (1, 'Marker', 'marker', '10.0.0.1', '{"a b",NULL}'), (2, 'Bob', 'bob', '10.0.0.2', '{Marker}');
    INSERT INTO logins VALUES ('Marker');
    INSERT INTO settings VALUES (1, 'theme', E'1:é\t\\N'), (1, 'theme', '\N'), (1, 'theme', ''), (1, 'theme', NULL),
      (2, NULL, '0:Marker'), (2, 'token', 'Marker'), (2, 'data', '{"a": 1, "b": "Marker"}'), (2, 'size', 'Marker'),
      (1, 'password', 'Marker'), (1, 'document', '{"a": "Marker", "b": "\t"}')`);
  const given = rules(`
    tables:
      users:
        id: hash
        login: {sql: lower(login), mask: hash}
        plain: hash
        ip: [{when: id = 1, then: keep}, ip]
        tags: [{when: id = 1, then: keep}, hash]
      logins: {}
      settings:
        who: [{when: kind = 'token', then: null}, hash]
        kind: keep
        value:
          - {when: kind = 'theme' -- a comment, then: keep}
          - {when: "kind IN ('theme', 'token')", then: {constant: hidden}}
          - {when: kind = 'password', then: {password: development}}
          - {when: kind = 'document', then: {json: {a: scramble, b: keep}}}
          - when: who = 2 AND kind IS NOT NULL
            then: [{when: kind = 'size', then: {sql: length(value)}}, {sql: "value::jsonb ->> 'b'", mask: hash}]
          - text`);
  await copy.fill(given);
  const kept = `SELECT value FROM settings WHERE kind = 'theme' ORDER BY 1`;
  assert.deepEqual(await copy.inCopy(kept), await copy.inSource(kept));
  const others = `SELECT who IS NULL, value FROM settings WHERE kind IN ('size', 'token') ORDER BY kind`;
  assert.deepEqual((await copy.inCopy(others)).flat(), [false, '6', true, 'hidden']);
  assert.deepEqual(await copy.inCopy(`SELECT value::json ->> 'b' FROM settings WHERE kind = 'document'`), [['\t']]);
  const joined = `SELECT login = plain, ip, tags FROM users JOIN logins USING (login)`;
  assert.deepEqual(await copy.inCopy(joined), [[true, '10.0.0.1', ['a b', null]]]);
  assert.match((await servers.target.dump(copy.database)).join('\n'), /value text DEFAULT '\w/);

  await copy.inSource(`UPDATE settings SET kind = NULL WHERE value = '\\N'; UPDATE users SET plain = 'Marker'`);
  assert.deepEqual((await copy.refresh()).copiedTables, []);
  await copy.assertFresh();
  assert.doesNotMatch((await servers.target.dump(copy.database)).join('\n'), new RegExp(`marker|${SECRET}`, 'i'));

  const { rule } = given.databases[0]!.tables[2]!.columns[2]!;
  const written = parseRules({ databases: { app: { tables: { t: { c: writeRule(rule) } } } } });
  assert.deepEqual(written.databases[0]!.tables[0]!.columns[0]!.rule, rule);
});

test('a refresh copies a table again if a condition now reads another column', async () => {
  const copy = await servers.create(`
    CREATE TABLE notes (id int PRIMARY KEY, is_public bool, body text); INSERT INTO notes VALUES (1, true, 'Marker')`);
  await copy.fill(
    rules(`    tables: {notes: {id: keep, is_public: keep, body: [{when: is_public, then: keep}, null]}}`),
  );
  await copy.inSource('ALTER TABLE notes DROP is_public, ADD is_public bool DEFAULT false');
  await copy.refresh({ acceptsReplaced: true });
  assert.deepEqual(await copy.inCopy('SELECT body FROM notes'), [[null]]);
});

test('a conditional rule that cannot work is rejected with its column', async () => {
  const copy = await servers.create(`
    CREATE TABLE users (id int PRIMARY KEY, at timestamptz, name text NOT NULL);
    CREATE TABLE posts (who int REFERENCES users)`);
  const problemsOf = async (changes: object, who: unknown = 'keep') => {
    const tables = { users: { id: 'keep', at: 'keep', name: 'name', ...changes }, posts: { who } };
    const { problems } = await copy.inspect(parseRules({ databases: { app: { tables } } }));
    return problems.map(({ message }) => message).join('\n');
  };
  const cases = (when: string, rule: unknown = 'keep') =>
    JSON.parse(`[{"when": "${when}", "then": ${JSON.stringify(rule)}}, "hash"]`) as unknown;
  assert.equal(await problemsOf({ name: cases(`at::date > '2020-01-01' AND concat(id, name) <> name || id`) }), '');
  for (const [rule, pattern] of [
    [cases('random() < 0.5'), /calls a volatile function/],
    [cases('id IN (SELECT 1)'), /has a subquery/],
    [cases('at > now()'), /does not depend on its row alone/],
    [cases('at > current_date'), /does not depend on its row alone/],
    [cases(`at > 'yesterday'`), /does not depend on its row alone/],
    [cases('id'), /is invalid: .* must be type boolean/],
    [cases('true) OR (true'), /is invalid: syntax error/],
    [cases('count(*) > 0'), /is invalid: aggregate/],
    [cases('id = 1', null), /cannot have the rule null, because it is NOT NULL/],
    [cases('id = 1', { sql: 'random()' }), /does not depend on its row alone/],
    [{ sql: 'name', mask: 'shift' }, /cannot have the rule shift/],
  ] as const) {
    assert.match(await problemsOf({ name: rule }), new RegExp(`^column public.users.name .*${pattern.source}`));
  }
  assert.match(await problemsOf({ id: cases('id = 1') }), /posts.who .* references public.users.id, which has a cond/);
  assert.equal(await problemsOf({ id: cases('id = 1') }, null), '');
  assert.match(await problemsOf({ id: 'hash' }, cases('who = 1')), /posts.who .* give each case that rule, or null/);
  for (const [rule, pattern] of [
    [
      '\n          - {when: a, then: keep}\n          - {when: b, then: nope}\n          - text',
      /:7: unknown rule "nope"/,
    ],
    ['[{when: a, then: keep}]', /:5: invalid list of rules .* last the rule for all other rows/],
    ['{when: a, then: keep}', /:5: a condition must be in a list/],
    ['[{when: a}, text]', /:5: then has no rule/],
    ['{sql: a, mask: keep}', /:5: the rule keep cannot mask the result/],
  ] as const) {
    assert.throws(() => fileOf(`    tables:\n      t:\n        c: ${rule}`), pattern);
  }
});

test('the SQL rule of a referenced key may read only that key', async () => {
  const copy = await servers.create(`
    CREATE TABLE users (id int PRIMARY KEY, tenant int, email text UNIQUE, login text, UNIQUE (tenant, login));
    CREATE TABLE orders (id int REFERENCES users, buyer text REFERENCES users (email), tenant int, login text,
      FOREIGN KEY (tenant, login) REFERENCES users (tenant, login))`);
  const problemsOf = async (changes: object) => {
    const kept = { id: 'keep', tenant: 'keep' };
    const tables = { users: { ...kept, email: 'email', login: 'hash', ...changes }, orders: kept };
    const { problems } = await copy.inspect(parseRules({ databases: { app: { tables } } }));
    return problems.map(({ message }) => message).join('\n');
  };
  assert.equal(await problemsOf({ email: { sql: 'md5(email)' }, login: { sql: 'md5(tenant || login)' } }), '');
  for (const sql of [`'user' || id`, 'md5(tenant || email)', 'md5(users.email)']) {
    assert.match(await problemsOf({ email: { sql } }), /^column public.orders.buyer .* reads more than the key/);
  }
});

test("in FIPS mode, a rule that calls md5() is rejected with that cause, and a draft's digests work", async () => {
  const copy = await servers.create(`CREATE TABLE t (id int PRIMARY KEY, code text); INSERT INTO t VALUES (1, 'é')`);
  await copy.inSource(DISABLE_MD5, 'postgres');
  const rulesOf = (code: unknown) => parseRules({ databases: { app: { tables: { t: { id: 'keep', code } } } } });
  const keeping = (when: string): unknown => JSON.parse(`[{"when": "${when}", "then": "keep"}, "hash"]`);
  for (const code of [{ sql: 'md5(code)' }, keeping(`md5(code) = ''`)]) {
    const { problems } = await copy.inspect(rulesOf(code));
    assert.match(problems[0]!.message, /calls md5\(\), which fails in FIPS mode/);
  }
  const when = `${listedDigest('code')} IN ('${digestOf('é')}')`;
  assert.deepEqual((await copy.inspect(rulesOf(keeping(when)))).problems, []);
  assert.deepEqual(await copy.inSource(`SELECT ${when} FROM t`), [[true]]);
});

test('a refresh writes only the rows that time has moved into or out of a filter', async () => {
  const copy = await servers.create(`
    CREATE TABLE events (id int PRIMARY KEY, at timestamptz, note text);
    INSERT INTO events SELECT n, now() + (n - 0.5) * interval '24 hours', 'now()' FROM generate_series(-20, 20) AS n;
    INSERT INTO events VALUES (99, NULL, 'now()')`);
  const filtered = (condition: string) =>
    rules(`    tables: {events: {id: keep, at: keep, note: hash}}\n    filters: {events: "${condition}"}`);
  const range = async () => (await copy.inCopy('SELECT min(id), max(id), count(*)::int FROM events'))[0];
  const recent = `at BETWEEN NOW() - interval '10 days' AND current_timestamp AND note = 'now()' -- it's recent`;
  await copy.fill(filtered(recent));
  assert.deepEqual(await range(), [-9, 0, 10]);

  copy.nowMs += 2 * DAY_MS;
  const moved = await copy.refresh({
    comparison: { changed: { files: new Set(), blocks: () => [], rows: () => assert.fail() }, isBase: true },
  });
  assert.deepEqual([moved.deletedRowCount, moved.writtenRowCount, await range()], [2, 2, [-7, 2, 10]]);

  copy.nowMs += DAY_MS;
  await copy.inSource(`UPDATE events SET at = at + interval '1 s' WHERE id IN (-7, 0, 3, 9); DELETE FROM events WHERE id = 1;
    UPDATE events SET at = now() WHERE id = -20; CREATE INDEX ON events (at)`);
  assert.deepEqual((await copy.refresh()).copiedTables, []);
  await copy.assertFresh();

  const stricter = await copy.tryRefresh({ rules: filtered('id > 0') });
  assert.deepEqual(stricter, { needsCopy: 'the filter of table public.events has changed' });
  await copy.fill(filtered('id > 0'));
  assert.equal((await copy.refresh()).writtenRowCount, 0);
  await copy.refresh({ rules: rules('    tables: {events: {id: keep, at: keep, note: hash}}') });
  assert.deepEqual(await range(), [-20, 99, 41]);
});

test("a filter that calls a user's stable function is evaluated again for all rows", async () => {
  const copy = await servers.create(`
    CREATE TABLE items (id int PRIMARY KEY); INSERT INTO items SELECT generate_series(1, 9);
    CREATE TABLE bound AS SELECT 3 AS n; CREATE FUNCTION bound() RETURNS int STABLE LANGUAGE sql AS 'TABLE bound'`);
  await copy.fill(rules(`    tables: {items: {id: keep}, bound: empty}\n    filters: {items: id > bound()}`));
  await copy.inSource('UPDATE bound SET n = 7');
  await copy.refresh();
  assert.deepEqual(await copy.inCopy('SELECT id FROM items ORDER BY 1'), [[8], [9]]);
});

test('a filter that could break a foreign key or miss its rows is rejected by name', async () => {
  const copy = await servers.create(`
    CREATE TABLE events (id int PRIMARY KEY) PARTITION BY RANGE (id); CREATE TABLE rest PARTITION OF events DEFAULT;
    CREATE TABLE tags (event int CONSTRAINT tagged REFERENCES rest);
    CREATE TABLE posts (id int PRIMARY KEY, parent int CONSTRAINT thread REFERENCES posts);
    CREATE TABLE log (id int); CREATE TABLE old_log () INHERITS (log)`);
  const problemsOf = async (filters: string, tags = '{event: keep}', parent = 'keep') => {
    const file = fileOf(`
    tables: {events: {id: keep}, tags: ${tags}, posts: {id: keep, parent: ${parent}}, log: {id: keep}, old_log: {id: keep}}
    filters: {${filters}}`);
    const { problems } = await copy.inspect(parseRules(file.document));
    return problems.map((each) => file.describe(each)).join('\n');
  };
  for (const [filters, pattern] of [
    ['events: id > 0', /:3: column public.tags.event .* foreign key tagged, which the filter of public.events would/],
    ['posts: id > 0', /:3: column public.posts.parent .* foreign key thread, which the filter of public.posts would/],
    ['log: id > 0', /:3: table public.old_log .* inherits from public.log/],
    ['rest: id > 0', /:4: table public.rest .* move its filter to public.events/],
    ['event: id > 0', /:4: table public.event .* has a filter, but does not exist/],
    ['tags: random() > 0.5', /:4: table public.tags .* calls a volatile function/],
    ['tags: event IN (TABLE log)', /:4: table public.tags .* has a subquery/],
    ['tags: xmin = 1', /:4: table public.tags .* "xmin" does not exist/],
  ] as const) {
    assert.match(await problemsOf(filters), pattern);
  }
  assert.equal(await problemsOf('events: id > 0, posts: id > 0, log: id > 0, old_log: true', 'empty', 'null'), '');
  await copy.inSource('CREATE TABLE older_log () INHERITS (old_log)');
  for (const log of ['{id: keep}', 'empty']) {
    const { document } = fileOf(`
    tables: {log: ${log}, old_log: empty, older_log: {id: keep}}
    filters: {log: id > 0}`);
    const { problems } = await copy.inspect(parseRules(document));
    const isRejected = problems.some(({ message }) =>
      /table public.older_log .* inherits from public.log/.test(message),
    );
    assert.equal(isRejected, log !== 'empty');
  }
  await assert.rejects(copy.fill(rules('    filters: {event: id > 0}')), /has a filter, but does not exist/);
});
