/** Compares the trial of rules on a sample with what a real copy does. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { type MaskedCopy, rulesOf, Servers, type ShortRules } from '../../../test/harness/masks/masked-copies.ts';
import type { PreviewRequest } from '../../api/masker/masker.ts';

const servers = new Servers();
before(() => servers.start());
after(() => servers.stop());

const sql = (expression: string) => ({ kind: 'sql', expression }) as const;
const constant = (value: string) => ({ kind: 'constant', value }) as const;
const shift = { kind: 'shift', days: 180 } as const;
const rows = (table: string, cells: string, count = 200): string =>
  `INSERT INTO ${table} SELECT ${cells} FROM generate_series(1, ${count}) AS n;`;

async function check(copy: MaskedCopy, rules: ShortRules, stepMs = 60_000) {
  const { problems, warnings } = await copy.inspect(rulesOf(rules), { trial: { withSearches: true, stepMs } });
  assert.doesNotMatch(JSON.stringify([problems, warnings]), /zqxj/i);
  return { problems, warnings: warnings! };
}

function assertMessages(found: readonly { readonly message: string }[], expected: readonly RegExp[]): void {
  const all = found.map(({ message }) => message);
  for (const pattern of expected) assert.match(all.join('\n'), pattern);
  assert.equal(all.length, expected.length, all.join('\n'));
}

test('one check reports every problem that would stop a copy, without a value and without a write', async () => {
  const copy = await servers.create(`
    CREATE DOMAIN code AS text CONSTRAINT lettered CHECK (VALUE LIKE 'zqxj%');
    CREATE FUNCTION loud(v text) RETURNS bool LANGUAGE plpgsql
      AS $$ BEGIN IF v NOT LIKE 'zq%' THEN RAISE 'bad %', v; END IF; RETURN true; END $$;
    CREATE TABLE "a b" (channel text CONSTRAINT listed CHECK (channel IN ('web')), born date, died date,
      CONSTRAINT ordered CHECK (born <= died), code code, needed text NOT NULL, mail text, number text,
      parsed int GENERATED ALWAYS AS (number::int) STORED, during int4range, CONSTRAINT apart EXCLUDE USING gist
      (during WITH &&), broken text, raised text CONSTRAINT raising CHECK (loud(raised)), cast_me text, unruled text);
    CREATE UNIQUE INDEX "one mail" ON "a b" (lower(mail)) WHERE channel IS NOT NULL;
    CREATE INDEX as_number ON "a b" ((cast_me::int));
    INSERT INTO "a b" SELECT 'web', date '1950-01-01' + n, date '1950-01-02' + n, 'zqxj', 'x', 'zqxj' || n, n
      FROM generate_series(1, 200) AS n;
    UPDATE "a b" SET during = int4range(parsed, parsed + 1), broken = 'zqxj', raised = 'zqxj', cast_me = '1';
    CREATE TABLE sales (day date, tag text) PARTITION BY RANGE (day);
    CREATE TABLE january PARTITION OF sales (CONSTRAINT tagged CHECK (tag = 'a')) FOR VALUES FROM ('2022-12-01') TO ('2023-02-01');
    CREATE UNIQUE INDEX daily ON sales (day, tag);
    ${rows('sales', `date '2022-12-31' + n, 'a'`, 31)}
    CREATE TABLE staff (email text); INSERT INTO staff VALUES ('zqxj@shop.test');
    CREATE VIEW boss AS SELECT FROM staff WHERE email = 'zqxj@shop.test'`);
  const objects = 'SELECT (SELECT count(*) FROM pg_class), (SELECT count(*) FROM pg_roles)';
  const objectsBefore = await copy.inSource(objects);
  const { problems } = await check(copy, {
    'a b': {
      ...{ channel: 'text', born: shift, died: shift, code: 'text', needed: sql('NULL'), mail: sql(`'same'`) },
      ...{
        number: 'text',
        during: sql('int4range(1, 2)'),
        broken: sql('broken::int'),
        raised: 'text',
        cast_me: 'text',
      },
    } as const,
    sales: { day: sql(`CASE WHEN day < '2023-01-09' THEN date '2023-01-01' ELSE day + 99 END`), tag: constant('b') },
    staff: { email: 'email' },
  });
  assertMessages(problems, [
    /unruled .* has no rule/,
    /check constraint listed: change the rule of channel \(text\)/,
    /check constraint ordered: change the rule of born \(shift\) or died \(shift\), .*keep_order/,
    /check constraint lettered of type public.code/,
    /NOT NULL of column needed/,
    /unique index one mail: change the rule of channel \(text\) or mail \(sql\)/,
    /generated column parsed \(SQLSTATE 22P02\): change the rule of number/,
    /exclusion constraint apart/,
    /broken .* fails on a sample with its rule sql: .*22P02/,
    /check constraint raising \(SQLSTATE P0001\)/,
    /index as_number/,
    /fit no partition: change the rule of day/,
    /check constraint tagged/,
    /unique index daily/,
    /"VIEW public.boss" .* quotes a value of public.staff.email/,
  ]);
  assert.deepEqual(problems.find(({ constraint }) => constraint === 'ordered')?.columns, ['born', 'died']);
  assert.equal(problems.at(-1)!.column, 'email');
  assert.deepEqual(await copy.inSource(objects), objectsBefore);
});

test('a quoted value is only a warning if a masked branch may have accepted it', async () => {
  const copy = await servers.create(`CREATE TABLE staff (email text); INSERT INTO staff VALUES ('zqxj@shop.test');
    CREATE VIEW boss AS SELECT FROM staff WHERE email = 'zqxj@shop.test'`);
  const trial = { withSearches: true, stepMs: 60_000, isMasked: true };
  const { problems, warnings } = await copy.inspect(rulesOf({ staff: { email: 'email' } }), { trial });
  assert.deepEqual(problems, []);
  assertMessages(warnings!, [/a first copy would stop: .*"VIEW public.boss"/]);
});

test('rules that a copy accepts have no problems', async () => {
  const copy = await servers.create(`
    CREATE DOMAIN late AS text;
    CREATE TABLE known (name text); INSERT INTO known VALUES ('zqxj');
    CREATE FUNCTION is_known(v text) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
      IF NOT EXISTS (SELECT FROM known WHERE name = v) THEN RAISE 'only %', (SELECT name FROM known); END IF;
      RETURN true; END $$;
    CREATE TABLE people (old text, late late, friend text CHECK (is_known(friend)), note text);
    INSERT INTO people VALUES ('a', 'a', 'zqxj', E'tab\\t\\\\N\\né');
    ALTER TABLE people ADD CHECK (old = 'a') NOT VALID; ALTER DOMAIN late ADD CHECK (VALUE = 'a') NOT VALID;
    CREATE TABLE parts (side int, tag text) PARTITION BY LIST (side);
    CREATE TABLE one PARTITION OF parts (UNIQUE (tag)) FOR VALUES IN (1);
    CREATE TABLE rest PARTITION OF parts DEFAULT;
    INSERT INTO parts VALUES (1, 'a'), (2, 'a'), (NULL, 'a')`);
  const rules: ShortRules = {
    known: { name: 'hash' },
    people: { old: 'text', late: 'text', friend: 'hash', note: 'keep' },
    parts: { side: 'keep', tag: 'hash' },
  };
  const { problems, warnings } = await check(copy, rules);
  assert.deepEqual(problems, []);
  assertMessages(warnings, [/friend .* may fail on a sample/]);
  await copy.fill(rulesOf(rules));
});

test('the sample reaches the late rows of a large table, and a slow check ends with a warning', async () => {
  const copy = await servers.create(`
    CREATE TABLE big (id int, kind text CHECK (kind = 'a')); ${rows('big', `n, CASE WHEN n > 90000 THEN 'a' END`, 100_000)}
    CREATE FUNCTION slow(v text) RETURNS text IMMUTABLE RETURN CASE WHEN v IS NOT NULL THEN pg_sleep(4)::text END`);
  assertMessages((await check(copy, { big: { id: 'keep', kind: 'text' } })).problems, [/big_kind_check/]);
  const { problems, warnings } = await check(copy, { big: { id: 'keep', kind: sql('slow(kind)') } }, 300);
  assert.deepEqual(problems, []);
  assert.match(warnings[0]!.message, /trial of the constraints did not finish/);
});

test('kept columns with masked values cause warnings, and codes, small numbers and IDs do not', async () => {
  const mail = `'zqxj' || n || '@shop.test'`;
  const copy = await servers.create(`
    CREATE TABLE users (id bigint, email text, first text, last text, phone text, state text, age int);
    ${rows('users', `1e10 + n, ${mail}, 'Ann', 'Zqxj' || n, '+49 30 5550' || 100 + n, 'pending', n`)}
    CREATE TABLE log (user_id bigint, login text, body text, greeting text, data jsonb, safe jsonb, called text,
      state text, amount int, harmless text);
    ${rows(
      'log',
      `1e10 + n, upper(${mail}), 'sent to <' || ${mail} || '>.', 'Dear Ann Zqxj' || n || ',',
        jsonb_build_object('to', ${mail}), jsonb_build_object('to', ${mail}), '+49-30-5550' || 100 + n, 'pending', n,
        'Ann wrote order ' || n`,
      50,
    )}`);
  const { problems, warnings } = await check(copy, {
    users: {
      id: 'hash',
      email: 'email',
      first: 'first_name',
      last: 'last_name',
      phone: 'phone',
      state: 'text',
      age: 'hash',
    },
    log: {
      ...({ user_id: 'keep', login: 'keep', body: 'keep', greeting: 'keep', called: 'keep', state: 'keep' } as const),
      ...({ amount: 'keep', harmless: 'keep', data: { kind: 'json', paths: [], others: 'keep' } } as const),
      safe: { kind: 'json', paths: [{ path: ['to'], rule: { kind: 'email' } }], others: 'keep' },
    },
  });
  assert.deepEqual(problems, []);
  assertMessages(warnings, [
    /log.login .* 50 values of public.users.email/,
    /log.body .*users.email/,
    /log.greeting .*users.last/,
    /log.data .*keeps parts .*users.email/,
    /log.called .*users.phone/,
  ]);
});

test('the search before a refresh reads the changed blocks, and skips no slow table', async () => {
  const copy = await servers.create(`
    CREATE TABLE users (email text); INSERT INTO users VALUES ('zqxj@shop.test');
    CREATE TABLE big (body text); ${rows('big', `CASE n WHEN 50000 THEN 'zqxj@shop.test' ELSE 'note ' || n END`, 100_000)}
    CREATE TABLE old AS SELECT email AS body FROM users;
    CREATE FUNCTION slow(v text) RETURNS text IMMUTABLE RETURN v || pg_sleep(5.1)::text`);
  const [[file, block]] =
    (await copy.inSource(`SELECT oid || '/' || pg_relation_filenode('big'), (big.ctid::text::point)[0]
    FROM pg_database, big WHERE datname = current_database() AND body ~ '@'`)) as [[string, number]];
  const rules: ShortRules = { users: { email: 'email' }, big: { body: 'keep' }, old: { body: 'keep' } };
  const changedBlocks = { [file]: [[Number(block), Number(block) + 1] as const] };
  const changed = await copy.inspect(rulesOf(rules), { searchMs: 60_000, changedBlocks });
  assertMessages(changed.warnings!, [/big.body .*users.email/]);
  const slow = await copy.inspect(rulesOf({ ...rules, old: { body: sql('slow(body)') } }), { searchMs: 60_000 });
  assert.match(JSON.stringify(slow.warnings), /old.body .*users.email/);
});

test('kept columns with personal values of an empty table cause warnings', async () => {
  const copy = await servers.create(`
    CREATE TABLE users (email text, product text); ${rows('users', `'zqxj' || n || '@shop.test', 'product ' || n`)}
    CREATE TABLE notes AS SELECT email AS body, product FROM users`);
  const { warnings } = await check(copy, { users: 'empty', notes: { body: 'keep', product: 'keep' } });
  assertMessages(warnings, [/notes.body .*users.email/]);
});

test('the trial follows filters and conditions, and accepts a password hash', async () => {
  const copy = await servers.create(`
    CREATE TABLE events (id int, kind text CHECK (kind = 'a')); ${rows('events', `n, 'a'`, 100_000)}
    CREATE TABLE plain (id int); INSERT INTO plain VALUES (0);
    CREATE TABLE people (id int, name text, digest text UNIQUE);
    INSERT INTO people VALUES (1, 'System User', NULL), (2, 'Ann Zqxj', '$2a$10$' || repeat('z', 53));
    CREATE TABLE notes (body text); INSERT INTO notes VALUES ('by System User')`);
  const name = {
    kind: 'cases',
    cases: [{ when: 'id = 1', rule: { kind: 'keep' } }],
    otherwise: { kind: 'name' },
  } as const;
  const filters = [
    { schema: 'public', name: 'events', condition: 'id > 99990' },
    { schema: 'public', name: 'plain', condition: '1 / id > 0' },
  ];
  const rules = rulesOf(
    {
      ...({ events: { id: 'keep', kind: 'text' }, plain: { id: 'keep' }, notes: { body: 'keep' } } as const),
      people: { id: 'keep', name, digest: { kind: 'password', value: 'development' } },
    },
    { filters },
  );
  const { problems, warnings } = await copy.inspect(rules, { trial: { withSearches: true, stepMs: 60_000 } });
  assertMessages(problems, [/events_kind_check/, /plain .*22012.*filter/]);
  assert.deepEqual(warnings, []);
});

test('a preview shows what a copy has, and originals only on request', async () => {
  const copy = await servers.create(`CREATE TABLE users (email text, note text);
    ${rows('users', `'zqxj' || n || '@shop.test', CASE WHEN n = 7 THEN 'zqxj' END`, 20)}`);
  const rules = rulesOf({ users: { email: 'email', note: 'text' } });
  const preview = async (name: string, request: Partial<PreviewRequest> = {}, withOriginals = false) =>
    (await copy.inspect(rules, { preview: { name: name.split('.'), rowCount: 20, ...request }, withOriginals }))
      .preview!;
  await copy.fill(rules);
  const whole = await preview('public.users');
  assert.deepEqual(whole.columns[0]!.values, (await copy.inCopy('SELECT email FROM users')).flat());
  assert.doesNotMatch(JSON.stringify(whole), /zqxj/);
  assert.deepEqual((await preview('users.note', { rule: sql('length(note)') }, true)).columns, [
    { name: 'note', type: 'text', rule: 'sql', values: ['4'], originals: ['zqxj'] },
  ]);
  await assert.rejects(preview('users.note', { rule: sql('note::int') }), /^(?!.*zqxj).*22P02/);
  await assert.rejects(preview('users.note', { rule: shift }), /cannot have the rule shift/);
  await assert.rejects(preview('users', { rule: shift }), /name a column/);
  await assert.rejects(preview('users.gone'), /no table or column users.gone/);
});
