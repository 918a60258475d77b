/** Tests the first copy and single refreshes of a masked database, between unmodified Postgres servers. */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { slow } from '../../test/extent.ts';
import { rulesOf, SECRET, type Server, Servers, type ShortRules } from '../../test/harness/masks/masked-copies.ts';

const servers = new Servers();
before(() => servers.start());
after(() => servers.stop());

const PLACES = ['live', 'dead', 'toast', 'packed', 'json', 'array', 'object', 'comment', 'default', 'empty', 'later'];
const marker = (place: string): string => `Zq7Xv${place}`;

/**
 * Searches all files of a server, including its WAL and its log, for the marker texts that stand for personal data.
 * Returns the names of the markers found.
 */
async function markersIn(server: Server, others: readonly string[] = []): Promise<string[]> {
  await server.run('postgres', 'CHECKPOINT');
  const directory = server.postgres.socketDir;
  const texts = [...PLACES.map(marker), ...others];
  // pglz stores the first occurrence of a text as it is, with a control byte after every eight bytes. Catalogs
  // store the constants of expressions as decimal bytes.
  const patterns = texts.map((text) => new RegExp(`${text.split('').join('[^]?')}|${Buffer.from(text).join(' ')}`));
  const found = new Set<string>();
  for (const name of readdirSync(directory, { recursive: true, encoding: 'utf8' })) {
    if (!statSync(join(directory, name)).isFile()) continue;
    const bytes = readFileSync(join(directory, name), 'latin1');
    for (const [at, pattern] of patterns.entries()) if (pattern.test(bytes)) found.add(texts[at]!);
  }
  return texts.filter((text) => found.has(text));
}

test('no file of a masked copy has an original value or the secret, even after refreshes and failures', async () => {
  // The statements build each marker from two parts, so that the source's log has none unless the engine leaks it.
  const m = (place: string): string => `('Zq7' || 'Xv${place}')`;
  const copy = await servers.create(`
    CREATE TABLE people (id int PRIMARY KEY, email text UNIQUE, name text DEFAULT '${marker('default')}', notes text,
      data jsonb, tags text[], code text, lowered text GENERATED ALWAYS AS (lower(email) || name) STORED);
    CREATE INDEX ON people (name) WHERE code IS NOT NULL;
    COMMENT ON COLUMN people.name IS '${marker('comment')}';
    INSERT INTO people SELECT n, ${m('live')} || n || '@corp.com', ${m('live')}, NULL,
      jsonb_build_object('phone', ${m('json')}, 'unlisted', ${m('json')}), ARRAY[${m('array')}], ${m('live')}
      FROM generate_series(1, 200) AS n;
    INSERT INTO people (id, email) VALUES (0, ${m('dead')});
    UPDATE people SET email = NULL WHERE id = 0;
    UPDATE people SET notes = ${m('packed')} || repeat('compressible ', 5000) WHERE id = 1;
    UPDATE people SET notes = ${m('toast')} || (SELECT string_agg(md5(n::text), '') FROM generate_series(1, 500) AS n)
      WHERE id = 2;
    CREATE MATERIALIZED VIEW names AS SELECT id, name FROM people; CREATE UNIQUE INDEX ON names (id);
    CREATE TABLE log AS SELECT ${m('empty')} AS line;
    SELECT lo_from_bytea(0, ${m('object')}::bytea); ANALYZE`);
  const people = {
    ...({ id: 'keep', email: 'email', name: 'name', notes: 'text', tags: 'hash' } as const),
    data: { kind: 'json', paths: [{ path: ['phone'], rule: { kind: 'phone' } }], others: 'remove' },
    code: { kind: 'sql', expression: `CASE WHEN id < 1000 THEN 'x' ELSE code::int::text END` },
  } as const;
  const result = await copy.fill(rulesOf({ people, log: 'empty' }));
  assert.equal(result.writtenRowCount, 201);
  assert.deepEqual(await copy.inCopy(`SELECT count(*)::int FROM names JOIN people USING (id, name)`), [[201]]);
  assert.deepEqual(await copy.inCopy(`SELECT count(*)::int FROM pg_stats WHERE tablename = 'people'`), [[8]]);
  await copy.inSource(`UPDATE people SET name = ${m('later')} WHERE id < 50; DELETE FROM people WHERE id > 150`);
  await copy.refresh();
  await copy.assertFresh();

  await copy.inSource(`INSERT INTO people (id, code) VALUES (1000, ${m('later')})`);
  await assert.rejects(copy.refresh(), (error: Error) => {
    assert.match(error.message, /SQLSTATE 22P02.*check the SQL expression of code/);
    return !`${error.stack} ${JSON.stringify(error)} ${String(error.cause)}`.includes('Zq7');
  });
  await copy.inSource(`DELETE FROM people WHERE id = 1000; ALTER TABLE people ADD extra text DEFAULT ${m('later')}`);
  await assert.rejects(copy.refresh(), /column public\.people\.extra of database app has no rule/);

  assert.deepEqual(await markersIn(servers.source, [SECRET]), PLACES.map(marker));
  assert.doesNotMatch(readFileSync(join(servers.source.postgres.socketDir, 'log'), 'utf8'), /Zq7Xvlater/);
  assert.deepEqual(await markersIn(servers.target, [SECRET]), []);
});

test('masking stops at a definition that quotes a masked value, until it is marked reviewed', async () => {
  const value = 'ceo@corp.com';
  const copy = await servers.create(`
    CREATE TYPE illness AS ENUM ('rare disease');
    CREATE TABLE t (email text CHECK (email <> 'nobody@corp.com' OR email = '${value}'), has illness);
    INSERT INTO t VALUES ('${value}', 'rare disease');
    CREATE INDEX partial ON t (has) WHERE email = '${value}';
    CREATE VIEW staff AS SELECT * FROM t WHERE email = ANY ('{${value},other}');
    CREATE VIEW harmless AS SELECT * FROM t WHERE email = 'no such value';
    CREATE FUNCTION f() RETURNS int LANGUAGE sql AS $$ SELECT 1 -- don't mail ${value}\n $$;
    CREATE TABLE p (email text) PARTITION BY LIST (email); CREATE TABLE p1 PARTITION OF p FOR VALUES IN ('${value}')`);
  const rules: ShortRules = { t: { email: 'email', has: 'null' }, p: { email: 'email' } };
  let reviewedObjects: string[] = [];
  await assert.rejects(copy.fill(rulesOf(rules)), ({ message }: Error) => {
    reviewedObjects = Array.from(message.matchAll(/"(.*?)"/g), ([, label]) => label!).sort();
    return !message.includes(value);
  });
  assert.deepEqual(reviewedObjects, [
    ...['FUNCTION public.f()', 'INDEX public.partial', 'TABLE ATTACH public.p1', 'TABLE public.t'],
    ...['TYPE public.illness', 'VIEW public.staff'],
  ]);
  assert.deepEqual(await copy.inCopy(`SELECT to_regtype('illness'), to_regclass('t')`), [[null, null]]);
  await copy.fill(rulesOf(rules, { reviewedObjects }));
  await copy.inSource(`CREATE VIEW later AS SELECT '${value}' AS email`);
  await assert.rejects(copy.refresh(), /"VIEW public\.later" in database app quotes a value of public\.t\.email/);
});

test('masked keys stay unique, foreign keys get the same masks, and joins return as many rows', async () => {
  const copy = await servers.create(`
    CREATE EXTENSION citext; CREATE DOMAIN code AS char(6) CHECK (VALUE ~ '^[A-Z]-\\d{3} *$');
    CREATE TABLE users (id smallint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, email citext NOT NULL UNIQUE,
      login varchar(5), name varchar(20) UNIQUE, code code UNIQUE, token uuid UNIQUE, born date UNIQUE, ip inet UNIQUE,
      boss int REFERENCES users, salary numeric(7, 2), aliases citext[], handle text UNIQUE, favourite int);
    CREATE UNIQUE INDEX ON users (lower(login));
    INSERT INTO users (email, login, name, code, token, born, ip, boss, salary, aliases, handle)
      SELECT 'User' || n || '@corp.com', 'U' || n, 'Näme\t' || n, 'A-' || lpad(n::text, 3, '0'), gen_random_uuid(),
        '1990-01-01'::date + n, '10.0.0.0'::inet + n, nullif(n / 2, 0), n * 99.9, '{"a b",NULL}', 'h' || n
      FROM generate_series(1, 999) AS n;
    CREATE TABLE "Orders" (id serial PRIMARY KEY, "user" bigint REFERENCES users, email citext REFERENCES users (email),
      code varchar(9) REFERENCES users (code), token uuid REFERENCES users (token), by text REFERENCES users (handle));
    INSERT INTO "Orders" ("user", email, code, token, by) SELECT id, upper(email), code, token, handle FROM users;
    ALTER TABLE users ADD FOREIGN KEY (favourite) REFERENCES "Orders"; UPDATE users SET favourite = id;
    CREATE TABLE nothing (); INSERT INTO nothing DEFAULT VALUES`);
  await copy.fill(
    rulesOf({
      users: {
        ...{ id: 'hash', email: 'email', login: 'username', name: 'name', code: 'hash', token: 'hash', ip: 'ip' },
        ...{ born: { kind: 'shift', days: 30 }, boss: 'keep', salary: 'hash', aliases: 'first_name' },
        ...{ handle: { kind: 'sql', expression: 'md5(handle)' }, favourite: 'keep' },
      },
      Orders: { id: 'keep', user: 'keep', email: 'email' },
    }),
  );
  const joins = `SELECT count(*)::int FROM users AS u JOIN users AS b ON b.id = u.boss JOIN "Orders" AS o
    ON (o."user", o.email, o.code, o.token, o.by, o.id) = (u.id, u.email, u.code::text, u.token, u.handle, u.favourite)`;
  assert.deepEqual([await copy.inSource(joins), await copy.inCopy(joins)], [[[998]], [[998]]]);
  const columns = 'id, email, login, name, code, token, born, ip, salary, aliases, handle';
  const select = `SELECT ${columns.replace(/\w+/g, '$&::text')} FROM users ORDER BY favourite`;
  const [originals, masked] = [await copy.inSource(select), await copy.inCopy(select)];
  assert(masked.every((row, at) => row.every((cell, column) => cell !== originals[at]![column])));
  assert.deepEqual(await copy.inCopy('INSERT INTO users (email) VALUES (1) RETURNING id'), [[1000]]);
  assert.deepEqual(await copy.inCopy('SELECT count(*)::int FROM nothing'), [[1]]);
  await copy.inSource(`CREATE TABLE by_email (k citext PRIMARY KEY); CREATE TABLE by_code (k code PRIMARY KEY);
    INSERT INTO by_email SELECT email FROM users; INSERT INTO by_code SELECT code FROM users`);
  await copy.fill(rulesOf({ users: 'empty', Orders: 'empty', by_email: { k: 'email' }, by_code: { k: 'hash' } }));
  await copy.inSource(`DELETE FROM by_email WHERE k LIKE 'user1%'; DELETE FROM by_code WHERE k < 'A-100'`);
  const { deletedRowCount, copiedTables } = await copy.refresh();
  assert.deepEqual([deletedRowCount, copiedTables], [111 + 99, []]);
});

test('if masked rows violate a constraint, the error names the rule, in a first copy and in a refresh', async () => {
  const copy = await servers.create(`CREATE DOMAIN work AS text CHECK (VALUE LIKE '%@corp.com');
    CREATE TABLE t (a text CHECK (a LIKE '%@corp.com'), b work, c text UNIQUE, other text);
    INSERT INTO t VALUES ('ann@corp.com', 'ann@corp.com', 'first', 'x'), (NULL, NULL, 'second', 'y')`);
  const keep = { a: 'keep', b: 'keep', c: 'keep', other: 'hash' } as const;
  const fails = async (rules: ShortRules[string] & object, pattern: RegExp): Promise<void> =>
    assert.rejects(copy.fill(rulesOf({ t: { ...keep, ...rules } })), ({ message }: Error) => {
      assert.match(message, pattern);
      return !/ann|first/.test(message);
    });
  await fails({ a: 'email' }, /"t_a_check".*: change the rule of public\.t\.a \(email\)$/);
  await fails({ b: 'email' }, /"work_check".*: change the rule of public\.t\.b \(email\)$/);
  await fails({ c: { kind: 'constant', value: 'c' } }, /"t_c_key".*: change the rule of public\.t\.c \(constant\)$/);
  await copy.inSource('UPDATE t SET a = NULL');
  await copy.fill(rulesOf({ t: { ...keep, a: 'email' } }));
  await copy.inSource(`UPDATE t SET a = 'bob@corp.com'`);
  await assert.rejects(copy.refresh(), /change the rule of public\.t\.a \(email\)$/);
});

test('inspecting a source reports all unusable masking rules, and returns masked samples', async () => {
  const copy = await servers.create(`CREATE TABLE gone (id int PRIMARY KEY); CREATE TABLE k (id int PRIMARY KEY);
    CREATE TABLE t (missing int, required text NOT NULL, number int, short varchar(5), constant int, random text,
      subquery text, syntax text, escape text, orphan int REFERENCES gone, differs int REFERENCES k, fine text, who text,
      doubled int GENERATED ALWAYS AS (orphan * 2) STORED);
    INSERT INTO t (required, fine) VALUES ('a', 'ann@corp.com')`);
  const sql = (expression: string) => ({ kind: 'sql', expression }) as const;
  const t = {
    ...({ required: 'null', number: 'email', short: 'email', constant: { kind: 'constant', value: 'x' } } as const),
    ...{ random: sql('random()'), subquery: sql('(SELECT min(required) FROM t)'), syntax: sql('nothing') },
    escape: sql(`1) AS text)) TABLE masked; COMMIT; WITH masked AS (SELECT CAST((1`),
    ...({ orphan: 'keep', differs: 'hash', doubled: 'hash', typo: 'keep', fine: 'email' } as const),
    who: sql(`current_user || ' ' || current_setting('is_superuser')`),
  };
  const { problems, tables } = await copy.inspect(rulesOf({ gone: 'empty', k: { id: 'keep' }, t }), {
    sampleRowCount: 5,
  });
  const invalid = 'constant differs doubled escape number orphan random required short subquery syntax'.split(' ');
  assert.deepEqual(problems.map(({ kind, column }) => `${kind} ${column}`).sort(), [
    ...invalid.map((column) => `invalid ${column}`),
    ...['missing missing', 'unknown typo'],
  ]);
  const sampled = tables.at(-1)!.columns.filter(({ sample }) => sample.length > 0);
  assert.match(sampled.map(({ sample }) => sample[0]).join(), /^[a-z.]+\.\w{12}@example\.com,owner off$/);
});

test('a new, renamed or re-created column stops the refresh of a masked branch', async () => {
  const copy = await servers.create(`CREATE TABLE t (id int PRIMARY KEY, secret text, note text);
    INSERT INTO t VALUES (1, 'hidden', 'plain')`);
  const t = { id: 'keep', secret: 'null', note: 'keep' } as const;
  await copy.fill(rulesOf({ t }));
  const replaced = /column public\.t\.note of database app is not the column for which its rule was written/;
  await copy.inSource('CREATE TABLE u (a int); ALTER TABLE t RENAME secret TO moved');
  await assert.rejects(copy.refresh(), /t\.moved of database app has no rule.*\n.*u\.a of database app has no rule/);
  await copy.inSource('DROP TABLE u; ALTER TABLE t RENAME note TO secret; ALTER TABLE t RENAME moved TO note');
  await assert.rejects(copy.refresh(), replaced);
  await copy.inSource('ALTER TABLE t DROP secret; ALTER TABLE t RENAME note TO secret');
  await copy.refresh();
  await copy.inSource(`ALTER TABLE t ADD note text; UPDATE t SET note = 'new'`);
  await assert.rejects(copy.refresh(), replaced);
  assert.deepEqual(await copy.inCopy('TABLE t'), [[1, null]]);
  await copy.refresh({ acceptsReplaced: true });
  assert.deepEqual(await copy.inCopy('TABLE t'), [[1, null, 'new']]);
  assert.deepEqual(await copy.tryRefresh({ rules: rulesOf({ t: { ...t, note: 'hash' } }) }), {
    needsCopy: 'the rule of column public.t.note has changed',
  });
});

for (const [change, rules, pattern] of [
  [
    'ALTER TABLE t RENAME secret TO x; ALTER TABLE t RENAME note TO secret; ALTER TABLE t RENAME x TO note',
    {},
    /t\.note .* is not the column for which its rule was written/,
  ],
  ['ALTER TABLE t RENAME TO x; ALTER TABLE u RENAME TO t; ALTER TABLE x RENAME TO u', {}, /u\.secret .* is not the/],
  ['ALTER TABLE t RENAME secret TO code', { t: { code: 'keep', note: 'keep' } }, /was hidden as public\.t\.secret/],
  ['ALTER TABLE log RENAME TO events', { events: { line: 'keep' } }, /was hidden as public\.log\.line/],
  [
    'ALTER TABLE log RENAME TO p1; ALTER TABLE p ATTACH PARTITION p1 DEFAULT',
    {},
    /p\.line .* rules of public\.log hid/,
  ],
  ['ALTER TABLE t ALTER lowered DROP EXPRESSION', {}, /t\.lowered .* no longer takes a mask/],
] satisfies [string, ShortRules, RegExp][]) {
  test(`a refresh and a full copy stop after: ${change}`, async () => {
    const copy = await servers.create(`
      CREATE TABLE t (secret text, note text, lowered text GENERATED ALWAYS AS (lower(secret)) STORED);
      CREATE TABLE u (LIKE t); CREATE TABLE log (line text); CREATE TABLE p (line text) PARTITION BY LIST (line)`);
    const u = { secret: 'keep', note: 'keep', lowered: 'keep' } as const;
    const reviewed: ShortRules = { t: { ...u, secret: 'hash' }, u, log: 'empty', p: { line: 'keep' } };
    await copy.fill(rulesOf(reviewed));
    await copy.inSource(change);
    await assert.rejects(copy.refresh({ rules: rulesOf({ ...reviewed, ...rules }) }), pattern);
    await assert.rejects(copy.fill(rulesOf({ ...reviewed, ...rules }), false), pattern);
  });
}

test('masking redacts credentials in triggers, foreign servers and code, unless they are marked reviewed', async () => {
  const secret = marker('hook');
  const hook = (name: string): string => `CREATE TRIGGER ${name} AFTER INSERT ON t FOR EACH ROW
    EXECUTE FUNCTION request('https://shop.test/${secret}', 'POST', '{"Authorization":"${secret}"}', '{}', '1000')`;
  const copy = await servers.create(`CREATE TABLE t (body text, words tsvector);
    CREATE FUNCTION request() RETURNS trigger LANGUAGE plpgsql AS $$
      DECLARE api_key text := '${secret}'; BEGIN PERFORM TG_ARGV[2]::json; RETURN NULL; END $$;
    CREATE VIEW v AS SELECT 'postgres://app:${secret}@db/shop' AS url; ${hook('hook')};
    CREATE TRIGGER words BEFORE INSERT ON t FOR EACH ROW
      EXECUTE FUNCTION tsvector_update_trigger(words, 'pg_catalog.simple', body)`);
  await copy.inSource(
    `CREATE FOREIGN DATA WRAPPER w; GRANT USAGE ON FOREIGN DATA WRAPPER w TO PUBLIC;
    CREATE SERVER s FOREIGN DATA WRAPPER w OPTIONS (host 'db', auth '${secret}', keep_connections 'off')`,
    'postgres',
  );
  const rules: ShortRules = { t: { body: 'keep', words: 'keep' } };
  const labelsIn = ({ notes }: { notes: readonly string[] }) => notes.map((note) => /"(.*)"/.exec(note)![1]!).sort();
  const labels = ['FUNCTION public.request()', 'SERVER s', 'TRIGGER public.t hook', 'VIEW public.v'];
  assert.deepEqual(labelsIn(await copy.fill(rulesOf(rules))), labels);
  await copy.inSource(hook('later'));
  assert.deepEqual(labelsIn(await copy.refresh()), ['TRIGGER public.t later']);
  await copy.assertFresh();
  assert(!(await markersIn(servers.target, [secret])).includes(secret));
  assert.deepEqual(await copy.inCopy(`INSERT INTO t VALUES ('a') RETURNING words`), [[`'a':1`]]);
  await copy.refresh({ rules: rulesOf(rules, { reviewedObjects: ['TRIGGER public.t hook'] }) });
  const verbatim = `SELECT tgname FROM pg_trigger WHERE pg_get_triggerdef(oid) LIKE '%${secret}%'`;
  assert.deepEqual(await copy.inCopy(verbatim), [['hook']]);
});

test('a masked refresh commits synchronously, and functions in indexes can use the search path', async () => {
  const copy = await servers.create(`CREATE FUNCTION inner_call(n int) RETURNS int IMMUTABLE RETURN n;
    CREATE FUNCTION is_durable() RETURNS bool RETURN current_setting('synchronous_commit') = 'on';
    CREATE FUNCTION outer_call(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN inner_call(n); END';
    CREATE TABLE t (n int CHECK (is_durable())); INSERT INTO t VALUES (1)`);
  // From version 17, Postgres builds indexes with a fixed search path, in the source too.
  await copy.inSource(`DO $$ BEGIN IF current_setting('server_version_num')::int < 170000 THEN
    CREATE INDEX ON t (outer_call(n)); END IF; END $$`);
  await copy.fill(rulesOf({ t: { n: 'keep' } }));
  await copy.inCopy(`ALTER DATABASE ${copy.database} SET synchronous_commit = off`);
  await copy.inSource('INSERT INTO t VALUES (2)');
  assert.equal((await copy.refresh()).writtenRowCount, 1);
});

test('a masked refresh fails if a column was masked only through a foreign key that is now dropped', async () => {
  const copy = await servers.create(
    `CREATE TABLE a (email text PRIMARY KEY); CREATE TABLE b (email text REFERENCES a)`,
  );
  await copy.fill(rulesOf({ a: { email: 'email' }, b: { email: 'keep' } }));
  await copy.inSource('ALTER TABLE b DROP CONSTRAINT b_email_fkey');
  await assert.rejects(copy.refresh(), /public\.b\.email of database app no longer takes a mask/);
  await copy.refresh({ rules: rulesOf({ a: { email: 'email' }, b: { email: 'email' } }) });
});

test('a masked refresh adds and drops columns, checks, indexes and partitions without recopying', async () => {
  const copy = await servers.create(`CREATE TABLE t (id int PRIMARY KEY, old text) PARTITION BY RANGE (id);
    CREATE TABLE t1 PARTITION OF t FOR VALUES FROM (0) TO (10); CREATE TABLE t2 PARTITION OF t FOR VALUES FROM (10) TO (20);
    CREATE TABLE keyless (n int, old text); CREATE TABLE stamped (n int);
    INSERT INTO t SELECT n, 'x' FROM generate_series(1, 19) AS n; INSERT INTO keyless TABLE t; INSERT INTO stamped VALUES (1)`);
  await copy.fill(
    rulesOf({ t: { id: 'keep', old: 'hash' }, keyless: { n: 'hash', old: 'hash' }, stamped: { n: 'keep' } }),
  );
  await copy.inSource(`DROP TABLE t1; CREATE TABLE t3 PARTITION OF t FOR VALUES FROM (20) TO (30);
    ALTER TABLE t DROP old, ADD "e, mail" text, ADD flag bool NOT NULL DEFAULT true, ADD CHECK (id IN (id, 0));
    UPDATE t SET "e, mail" = 'a@corp.com' WHERE id = 11; CREATE INDEX ON t (flag);
    ALTER TABLE keyless DROP old, ADD new text NOT NULL DEFAULT 'personal', ALTER n SET NOT NULL;
    ALTER TABLE keyless ALTER new DROP DEFAULT, ALTER n SET DEFAULT 7; UPDATE keyless SET new = 'y' WHERE n = 1;
    ALTER TABLE stamped ADD at timestamptz DEFAULT now()`);
  const t = { id: 'keep', 'e, mail': 'email', flag: 'keep' } as const;
  const rules = rulesOf({ t, keyless: { n: 'hash', new: 'hash' }, stamped: { n: 'keep', at: 'keep' } });
  const { writtenRowCount, copiedTables } = await copy.refresh({ rules });
  assert.deepEqual([writtenRowCount, copiedTables], [2, ['app.public.t3']]);
  await copy.assertFresh();
});

test('readers see nothing of a masked refresh until it commits, and nothing if it is interrupted', async () => {
  const copy = await servers.create(`CREATE TABLE t (id serial PRIMARY KEY, name text); CREATE TABLE keyless (n int);
    INSERT INTO t (name) VALUES ('a'), ('b'); INSERT INTO keyless VALUES (1), (1);
    CREATE MATERIALIZED VIEW v AS SELECT id FROM t; CREATE UNIQUE INDEX ON v (id)`);
  await copy.fill(rulesOf({ t: { id: 'keep', name: 'name' }, keyless: { n: 'hash' } }));
  const state = `SET lock_timeout = '5s'; SELECT (SELECT count(*) FROM t), (SELECT count(*) FROM keyless),
    (SELECT count(*) FROM v), (SELECT last_value FROM t_id_seq), to_regclass('w')`;
  const old = await copy.inCopy(state);
  await copy.inSource(`INSERT INTO t (name) VALUES ('c'); TRUNCATE keyless; CREATE VIEW w AS SELECT 1 AS one`);
  const cut = `SELECT count(pg_terminate_backend(pid, 5000))::int FROM pg_stat_activity
    WHERE datname = current_database() AND state = 'idle in transaction'`;
  const willCommit = async (): Promise<void> => {
    assert.deepEqual(await copy.inCopy(state), old);
    assert.deepEqual(await copy.inCopy(cut, 'postgres'), [[1]]);
  };
  await assert.rejects(copy.refresh({ willCommit }), /terminat|not queryable/i);
  const abort = new AbortController();
  const onProgress = ({ step }: { step: string }): void => void (step === 'indexes' && abort.abort());
  await assert.rejects(copy.tryRefresh({}, { signal: abort.signal, onProgress }), { name: 'AbortError' });
  assert.deepEqual(await copy.inCopy(state), old);
  await copy.refresh();
  assert.equal((await copy.refresh()).writtenRowCount, 0);
  assert.deepEqual(await copy.inCopy(state), [['3', '0', '3', '3', 'w']]);
  assert.deepEqual(await copy.inCopy(`SELECT FROM pg_roles WHERE rolname LIKE 'strata_merge%'`), []);
});

test('a masked refresh streams many rows, fires no trigger, and runs checks as a non-superuser', slow(), async () => {
  const copy = await servers.create(`
    CREATE FUNCTION is_user() RETURNS bool LANGUAGE sql AS $$ SELECT current_setting('is_superuser') = 'off' $$;
    CREATE TABLE t (id int PRIMARY KEY CHECK (is_user()), n int); CREATE TABLE keyless (n int, doc json);
    INSERT INTO t SELECT n, 0 FROM generate_series(1, 25000) AS n; INSERT INTO keyless SELECT id % 7, '{}' FROM t;
    CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
      IF current_user <> 'owner' THEN RAISE 'fired'; END IF; RETURN NULL; END $$;
    CREATE TRIGGER always AFTER INSERT OR DELETE ON t EXECUTE FUNCTION fail(); ALTER TABLE t ENABLE ALWAYS TRIGGER always;
    ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
    CREATE TABLE old (n int); INSERT INTO old VALUES (-1); ALTER TABLE old ADD CHECK (n > 0) NOT VALID`);
  await copy.fill(rulesOf({ t: { id: 'hash', n: 'keep' }, keyless: { n: 'hash', doc: 'keep' }, old: { n: 'keep' } }));
  await copy.inSource(`UPDATE t SET n = id; DELETE FROM keyless WHERE ctid < '(3,0)'`);
  const { writtenRowCount, copiedTables } = await copy.refresh();
  assert.deepEqual([writtenRowCount, copiedTables], [25_000, []]);
  await copy.assertFresh();
  await copy.inSource('VACUUM FULL old');
  assert.match(JSON.stringify(await copy.tryRefresh()), /needsCopy.*old_n_check/);
});

test('the sample for masking rules has the first and the last rows of a table', async () => {
  const copy = await servers.create('CREATE TABLE t AS SELECT generate_series(1, 50000) AS n');
  const { tables } = await copy.inspect(rulesOf({}), { sampleRowCount: 4, withOriginals: true });
  assert.deepEqual(tables[0]!.columns[0]!.sample, ['1', '2', '49999', '50000']);
});

test('a changed masking rule needs a full copy, even for a re-created column or an emptied table', async () => {
  const copy = await servers.create('CREATE TABLE t (id int, a text); CREATE TABLE log (line text)');
  const t = { id: 'keep', a: 'keep' } as const;
  await copy.fill(rulesOf({ t, log: 'empty' }));
  assert.deepEqual(await copy.tryRefresh({ rules: rulesOf({ t: 'empty', log: 'empty' }) }), {
    needsCopy: 'table public.t is now left empty',
  });
  await copy.inSource('ALTER TABLE t DROP a, ADD a text');
  assert.deepEqual(await copy.tryRefresh({ rules: rulesOf({ t: { ...t, a: 'hash' }, log: 'empty' }) }), {
    needsCopy: 'the rule of column public.t.a has changed',
  });
});

test('a table with more than 100 masked columns is copied', async () => {
  const names = Array.from({ length: 101 }, (_, n) => `c${n}`);
  const copy = await servers.create(`CREATE TABLE t (${names.map((name) => `${name} text`).join()});
    CREATE VIEW v AS SELECT 'a long literal' AS text; INSERT INTO t (c0) VALUES ('a')`);
  const t = Object.fromEntries(names.map((name) => [name, 'hash' as const]));
  assert.equal((await copy.fill(rulesOf({ t }))).writtenRowCount, 1);
});
