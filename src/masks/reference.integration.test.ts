import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { slow } from '../../test/extent.ts';
import { type MaskedCopy, rulesOf, Servers, type ShortRules } from '../../test/harness/masks/masked-copies.ts';
import { type MaskRules, unlessSeed } from '../api/masks/rules.ts';

const servers = new Servers();
before(() => servers.start());
after(() => servers.stop());

/** Masks a source that has the schema and `rows`, with a reference that has the schema and `seeds`. */
async function masked(
  schema: string,
  seeds: string,
  rows: string,
  short: ShortRules,
): Promise<[MaskedCopy, MaskRules]> {
  const reference = await servers.create(`${schema}; ${seeds}`);
  const copy = await servers.create(`${schema}; ${rows}`);
  const rules = await copy.withReference(rulesOf(short), reference);
  await copy.fill(rules);
  return [copy, rules];
}

/** Returns the rows of a table, with `*` for each cell that differs from the source's. `id` must be kept. */
async function keptIn(copy: MaskedCopy, table: string): Promise<string[]> {
  const query = `SELECT * FROM ${table} ORDER BY id`;
  const [theirs, ours] = await Promise.all([copy.inSource(query), copy.inCopy(query)]);
  const shown = (cell: unknown, original: unknown): string => (String(cell) === String(original) ? String(cell) : '*');
  return ours.map((row, at) => row.map((cell, column) => shown(cell, theirs[at]![column])).join(' '));
}

test('seed rows stay, but not people who have the name or the ID of a seed', async () => {
  const seeds = `INSERT INTO users VALUES (1, 'admin', 'Ada', 'admin@seed.test', 'Admin'),
      (2, 'bot', 'Bob', 'bot@seed.test', 'Bot'), (3, 'demo', 'Dana', 'demo@seed.test', 'User'),
      (4, 'john', 'John', 'john@seed.test', 'User');
    INSERT INTO people VALUES (1, 'admin', 'Ada', 'Root'), (2, '', 'Anonymous', 'Guest'), (3, 'demo', 'Dana', 'Doe')`;
  const [copy] = await masked(
    `CREATE TABLE users (id int PRIMARY KEY, login text UNIQUE, name text, email text, type text);
    CREATE TABLE people (id int PRIMARY KEY, login text, first text, last text)`,
    seeds,
    `INSERT INTO users VALUES (1, 'admin', 'Ada', 'real@real.test', 'Admin'), (3, 'dana', 'Dana', 'd@real.test', 'User'),
      (7, 'bot', 'Bob', 'bot@seed.test', 'Bot'), (8, 'ada', 'Ada', 'a@real.test', 'Admin'),
      (9, 'john', 'John', 'j@real.test', 'Guest');
    INSERT INTO people VALUES (1, 'admin', 'Ada', 'Real'), (2, '', 'Anonymous', 'Guest'), (3, 'dd', 'Dana', 'Doe'),
      (4, '', 'Anonymous', 'Guest')`,
    {
      users: { id: 'keep', login: 'username', name: 'first_name', email: 'email', type: 'text' },
      people: { id: 'keep', login: 'username', first: 'first_name', last: 'last_name' },
    },
  );
  const users = ['1 admin Ada * Admin', '3 * * * User', '7 bot Bob bot@seed.test Bot', '8 * * * *', '9 * * * *'];
  assert.deepEqual(await keptIn(copy, 'users'), users);
  assert.deepEqual(await keptIn(copy, 'people'), ['1 admin Ada *', '2  Anonymous Guest', '3 * * *', '4  * *']);
});

test('seeds are found by natural keys, through foreign keys to other IDs, and without any key', async () => {
  const [copy] = await masked(
    `CREATE TABLE types (id int PRIMARY KEY, app text, model text, UNIQUE (app, model));
    CREATE TABLE permissions (id int PRIMARY KEY, name text, type_id int REFERENCES types, code text, UNIQUE (type_id, code));
    CREATE TABLE settings (id int PRIMARY KEY, name text, value text);
    CREATE TABLE loose (id int, label text, at timestamptz DEFAULT clock_timestamp())`,
    `INSERT INTO types VALUES (1, 'auth', 'user'), (2, 'auth', 'token');
    INSERT INTO permissions VALUES (1, 'Can add user', 1, 'add_user'), (2, 'Can add token', 2, 'add_token');
    INSERT INTO settings VALUES (1, 'theme', E'a\\tb\\\\ü\\n'), (2, 'title', 'Demo');
    INSERT INTO loose VALUES (1, 'first'), (2, 'second')`,
    `INSERT INTO types VALUES (1, 'shop', 'order'), (5, 'auth', 'token'), (6, 'auth', 'user');
    INSERT INTO permissions VALUES (7, 'Can add user', 6, 'add_user'), (8, 'Can add token', 5, 'add_token'),
      (9, 'Can add user', 1, 'add_user');
    INSERT INTO settings VALUES (1, 'title', 'Our shop'), (2, 'theme', E'a\\tb\\\\ü\\n');
    INSERT INTO loose VALUES (1, 'first'), (3, 'second')`,
    {
      types: { id: 'keep', app: 'hash', model: 'hash' },
      permissions: { id: 'keep', name: 'text', type_id: 'keep', code: 'hash' },
      settings: { id: 'keep', name: 'text', value: 'text' },
      loose: { id: 'keep', label: 'text', at: 'null' },
    },
  );
  assert.deepEqual(await keptIn(copy, 'types'), ['1 * *', '5 auth token', '6 auth user']);
  const permissions = ['7 Can add user 6 add_user', '8 Can add token 5 add_token', '9 * 1 *'];
  assert.deepEqual(await keptIn(copy, 'permissions'), permissions);
  assert.deepEqual(await keptIn(copy, 'settings'), ['1 title *', '2 theme a\tb\\ü\n']);
  assert.deepEqual(await keptIn(copy, 'loose'), ['1 first *', '3 * *']);
});

test('credentials are masked although production never changed them, and stated results always apply', async () => {
  const settings = [
    ['smtp_password', 'changeme', false],
    ['stripe.apiKey', 'sesame', false],
    ['secret_key_base', 'my_secret', false],
    ['mailer', '{"host": "localhost", "password": "hunter"}', false],
    ['ldap', 'bind: admin\nbind_pw: hunter', false],
    ['queue', 'amqp://guest:guest@localhost', false],
    ['instance', '3f786850e387550fdab836ed7e6dc881', false],
    ['signer', 'Zk9xT2bQw7LmA4vR8sYc', false],
    ['digest_of_admin', '$2a$10$abcdefghijklmnopqrstuv', false],
    ['host', 'localhost', false],
    ['password_min_length', '812', true],
    ['adapter', 'Auth::OAuth2AccessTokenProvider', true],
    ['permissions', '---\n- :add_issues\n- :view_tokens\n', true],
  ] as const;
  const rows = `INSERT INTO settings VALUES ${settings.map(([key, value], at) => `(${at}, '${key}', '${value}')`).join()};
    INSERT INTO users VALUES (1, 'admin', 'admin', 'pepper', 'Hello', 'Hello'); INSERT INTO api_tokens VALUES (1, 'letmein');
    INSERT INTO logs VALUES (1)`;
  const [copy, rules] = await masked(
    `CREATE TABLE settings (id int PRIMARY KEY, key text UNIQUE, value text); CREATE TABLE logs (id int);
    CREATE TABLE users (id int PRIMARY KEY, login text, "hashedPassword" text, salt text, a text, b text);
    CREATE TABLE api_tokens (id int PRIMARY KEY, key text)`,
    rows,
    rows,
    {
      settings: {
        id: 'keep',
        key: { kind: 'sql', expression: 'lower(key)', mask: { kind: 'hash' } },
        value: {
          kind: 'cases',
          cases: [{ when: `key = 'host'`, rule: { kind: 'null' } }],
          otherwise: { kind: 'hash' },
        },
      },
      users: {
        id: 'keep',
        login: 'hash',
        hashedPassword: 'hash',
        salt: 'hash',
        a: 'null',
        b: { kind: 'constant', value: 'x' },
      },
      api_tokens: { id: 'keep', key: 'hash' },
      logs: 'empty',
    },
  );
  const expected = settings.map(([key, value, isKept], at) => `${at} ${key} ${isKept ? value : '*'}`);
  assert.deepEqual(await keptIn(copy, 'settings'), expected);
  assert.deepEqual(await keptIn(copy, 'users'), ['1 admin * * * *']);
  assert.deepEqual(await keptIn(copy, 'api_tokens'), ['1 *']);
  assert.deepEqual(await keptIn(copy, 'logs'), []);
  assert.doesNotMatch(JSON.stringify(rules), /changeme|Hello|add_issues/);
});

test('unless_seed keeps the switches of seed rows, but not those of a row that only has the same ID', async () => {
  const both = `INSERT INTO users VALUES (1, 'admin', true, 'sesame');
    INSERT INTO lang VALUES (1, 1, 'en', true, '%d.%m'), (2, 1, 'de', true, NULL)`;
  const [off, gone] = [unlessSeed({ kind: 'constant', value: 'false' }), unlessSeed({ kind: 'null' })];
  const [copy] = await masked(
    `CREATE TABLE users (id int PRIMARY KEY, login text UNIQUE, koscher bool, wort text);
    CREATE TABLE lang (id int PRIMARY KEY, created_by int, code text UNIQUE, translatable bool, format text);
    CREATE TABLE meals (id int PRIMARY KEY, user_id int, koscher bool)`,
    `${both}; INSERT INTO users VALUES (2, 'demo', true); INSERT INTO meals VALUES (1, 1, true), (2, 2, true)`,
    `${both}; INSERT INTO users VALUES (2, 'ann', true); INSERT INTO meals VALUES (1, 1, true), (2, 7, true);
    INSERT INTO lang VALUES (3, 2, 'fr', true, 'a b'); UPDATE lang SET format = 'd m y'`,
    {
      users: { id: 'keep', login: 'username', koscher: off, wort: gone },
      lang: { id: 'keep', created_by: 'keep', code: 'keep', translatable: off, format: gone },
      meals: { id: 'keep', user_id: 'keep', koscher: off },
    },
  );
  assert.deepEqual(await keptIn(copy, 'users'), ['1 admin true *', '2 * * null']);
  assert.deepEqual(await keptIn(copy, 'meals'), ['1 1 true', '2 7 *']);
  await copy.inSource(`UPDATE lang SET format = '%d.%m', created_by = NULL WHERE id = 1`);
  assert.deepEqual((await copy.refresh()).copiedTables, []);
  assert.deepEqual(await keptIn(copy, 'lang'), ['1 null en true %d.%m', '2 1 de true *', '3 2 fr * *']);
});

test('keys stay unique and foreign keys match, even if every possible value is in use', async () => {
  const letters = (last: number): string => `SELECT chr(n) AS c, n FROM generate_series(97, ${last}) n`;
  const rows = (last: number): string => `INSERT INTO codes SELECT n, c FROM (${letters(last)}) l;
    INSERT INTO tags SELECT n, c FROM (${letters(last)}) l;
    INSERT INTO pairs SELECT a.n * 1000 + b.n, a.c, b.c FROM (${letters(last)}) a, (${letters(last)}) b`;
  const [copy] = await masked(
    `CREATE TABLE codes (id int, code varchar(1) PRIMARY KEY); CREATE TABLE tags (id int PRIMARY KEY, tag varchar(1));
    CREATE UNIQUE INDEX ON tags (lower(tag));
    CREATE TABLE pairs (id int PRIMARY KEY, a varchar(1), b varchar(1), UNIQUE (a, b));
    CREATE TABLE uses (id int PRIMARY KEY, code text REFERENCES codes)`,
    rows(109),
    `${rows(122)}; INSERT INTO uses SELECT * FROM codes`,
    {
      ...{ codes: { id: 'keep', code: 'hash' }, tags: { id: 'keep', tag: 'hash' } },
      ...{ pairs: { id: 'keep', a: 'hash', b: 'hash' }, uses: { id: 'keep' } },
    },
  );
  const counts = `SELECT (SELECT count(*)::int FROM uses JOIN codes USING (id, code)),
    (SELECT count(*)::int FROM codes WHERE id <= 109 AND code = chr(id)),
    (SELECT count(*)::int FROM tags WHERE id <= 109 AND tag = chr(id)),
    (SELECT count(*)::int FROM pairs WHERE a <= 'm' AND b <= 'm' AND id = ascii(a) * 1000 + ascii(b))`;
  assert.deepEqual(await copy.inCopy(counts), [[26, 13, 13, 169]]);
  await copy.inSource(
    `DELETE FROM uses WHERE id % 2 = 0; UPDATE codes SET id = -id; DELETE FROM pairs WHERE id % 3 = 0`,
  );
  assert.deepEqual((await copy.refresh()).copiedTables, []);
  await copy.assertFresh();
});

test('refreshes equal a new copy while production edits its seeds, and another reference needs a full copy', async () => {
  const schema = `CREATE TABLE states (name text PRIMARY KEY, label text CHECK (label <> 'Reserved'), note text);
    CREATE TABLE users (login text NOT NULL UNIQUE, id int, full_name text, state text DEFAULT 'pending' REFERENCES states);
    CREATE TABLE loose (label text)`;
  const seeds = `INSERT INTO states VALUES ('pending', 'Pending'), ('closed', 'Closed');
    INSERT INTO users VALUES ('admin', 1, 'Administrator', 'pending'); INSERT INTO loose VALUES ('one'), ('two');
    CREATE VIEW closed AS SELECT name FROM states WHERE label = 'Closed'`;
  const short: ShortRules = {
    states: { name: 'hash', label: 'text', note: 'text', color: 'hash' },
    users: { login: 'username', id: 'keep', full_name: 'name' },
    loose: { label: 'text' },
  };
  const ahead = `${seeds}; ALTER TABLE states ADD color text DEFAULT 'red'`;
  const [copy] = await masked(schema, ahead, `${seeds}; INSERT INTO users VALUES ('ann', 2, 'Ann', 'closed')`, short);
  assert.deepEqual(await copy.inCopy('TABLE closed'), [['closed']]);
  for (const change of [
    `UPDATE users SET full_name = 'Real Person' WHERE id = 1; UPDATE states SET label = 'Waiting' WHERE name = 'pending'`,
    `UPDATE users SET login = 'root' WHERE id = 1; DELETE FROM loose WHERE label = 'one'`,
    `UPDATE users SET login = 'admin', full_name = 'Administrator' WHERE id = 1; INSERT INTO loose VALUES ('two')`,
  ]) {
    await copy.inSource(change);
    assert.deepEqual((await copy.refresh()).copiedTables, []);
    await copy.assertFresh(change);
  }
  await copy.inSource(`ALTER TABLE states ADD color text DEFAULT 'red'`);
  await copy.refresh({ acceptsReplaced: true });
  await copy.assertFresh();
  assert.deepEqual(await copy.inCopy('SELECT DISTINCT color FROM states'), [['red']]);
  assert.deepEqual(await keptIn(copy, 'users'), ['admin 1 Administrator pending', '* 2 * closed']);
  assert.deepEqual(await copy.inCopy(`INSERT INTO users (login) VALUES ('new') RETURNING state`), [['pending']]);
  const other = await copy.withReference(rulesOf(short), await servers.create(`${schema}; ${seeds}`));
  for (const rules of [other, rulesOf(short)]) {
    assert.deepEqual(await copy.tryRefresh({ rules }), { needsCopy: 'the reference has changed' });
  }
});

test('a blank address or a NULL key identifies nobody, and padding does not break a foreign key', async () => {
  const common = `INSERT INTO codes VALUES ('eur'); INSERT INTO prices VALUES (1, 'eur');
    INSERT INTO config VALUES (1, 'smtp_password', 'changeme'), (2, 'ldap_bindpw', 'sesame'), (3, 'theme', 'plain')`;
  const [copy, rules] = await masked(
    `CREATE TABLE users (id int PRIMARY KEY, email text, first_name text, city text);
    CREATE TABLE staff (id int PRIMARY KEY, team int, badge text, first_name text, city text, UNIQUE (team, badge));
    CREATE TABLE codes (code char(8) PRIMARY KEY); CREATE TABLE prices (id int, code varchar(8) REFERENCES codes);
    CREATE TABLE config (id int PRIMARY KEY, name text UNIQUE, setting text)`,
    `${common}; INSERT INTO users VALUES (1, '', 'Dana', 'Demo');
    INSERT INTO staff VALUES (1, 1, NULL, 'Dana', 'Demo')`,
    `${common}; INSERT INTO users VALUES (1, '', 'Dana', 'Real');
    INSERT INTO staff VALUES (1, 1, NULL, 'Dana', 'Real')`,
    {
      users: { id: 'keep', email: 'email', first_name: 'first_name', city: 'city' },
      staff: { id: 'keep', team: 'keep', badge: 'hash', first_name: 'first_name', city: 'city' },
      ...{ codes: { code: 'hash' }, prices: { id: 'keep' }, config: { id: 'keep', name: 'hash', setting: 'hash' } },
    },
  );
  assert.deepEqual(await keptIn(copy, 'users'), ['1  * *']);
  assert.deepEqual(await keptIn(copy, 'staff'), ['1 1 null * *']);
  assert.deepEqual(await keptIn(copy, 'prices'), ['1 eur']);
  assert.deepEqual(await keptIn(copy, 'config'), ['1 smtp_password *', '2 ldap_bindpw *', '3 theme plain']);

  const invalid = { kind: 'sql', expression: 'no_such_column', mask: { kind: 'hash' } } as const;
  const { databases } = rulesOf({ config: { id: 'keep', name: 'hash', setting: invalid } });
  const { preview } = await copy.inspect(
    { databases: [{ ...databases[0]!, seeds: rules.databases[0]!.seeds! }] },
    { preview: { database: undefined, name: ['config', 'name'], rule: undefined, rowCount: 3 } },
  );
  assert.deepEqual(preview!.columns[0]!.values, ['smtp_password', 'ldap_bindpw', 'theme']);
});

test("a person's seed row keeps only the cells that are known to be no credentials", async () => {
  const rows = `INSERT INTO benutzer VALUES (1, 'chef', 'ganz geheim', 4711, 'Leitung');
    INSERT INTO konten VALUES (1, 'admin', 'geheim'); INSERT INTO zugaenge VALUES (1, 1, 'geheim');
    INSERT INTO dienste VALUES (1, 'post', 'Sommer2024!')`;
  const [copy] = await masked(
    `CREATE TABLE benutzer (id int PRIMARY KEY, login text UNIQUE, kennwort text, zahl int, role text);
    CREATE TABLE konten (id int PRIMARY KEY, kennung text UNIQUE, kennwort text);
    CREATE TABLE zugaenge (id int PRIMARY KEY, user_id int, kennwort text);
    CREATE TABLE dienste (id int PRIMARY KEY, art text, kennwort text)`,
    rows,
    rows,
    {
      benutzer: { id: 'keep', login: 'hash', kennwort: 'hash', zahl: 'hash', role: 'hash' },
      konten: { id: 'keep', kennung: 'hash', kennwort: 'hash' },
      zugaenge: { id: 'keep', user_id: 'keep', kennwort: 'hash' },
      dienste: { id: 'keep', art: 'hash', kennwort: 'hash' },
    },
  );
  const kept = await Promise.all(['benutzer', 'konten', 'zugaenge', 'dienste'].map((table) => keptIn(copy, table)));
  assert.deepEqual(kept.flat(), ['1 chef * * Leitung', '1 admin *', '1 1 *', '1 post *']);
});

test('a plain word stays only with evidence that it is no password, also in a row without a person', async () => {
  const rows = `INSERT INTO relays VALUES (1, 'Ausgang', 'changeme', 'sesame', 'guest', 'starttls', 'pending'),
      (2, 'Eingang', 'hunter', 'sesame', 'guest', 'starttls', 'pending');
    INSERT INTO settings VALUES (1, 'smtp_auth', 'changeme'), (2, 'mot_de_passe', 'open'), (3, 'ui_theme', 'solarized');
    INSERT INTO tresor VALUES (1, 'geheim')`;
  const [copy] = await masked(
    `CREATE TABLE relays (id int PRIMARY KEY, titel text, auth text, losung text, zugang text, mode text, lage text);
    CREATE TABLE settings (id int PRIMARY KEY, name text, value text); CREATE TABLE tresor (id int PRIMARY KEY, wort text);
    CREATE TABLE leute (id int PRIMARY KEY, vorname text, nachname text)`,
    `${rows}; INSERT INTO leute VALUES (1, 'Dana', 'Muster'), (2, 'Ada', 'Muster')`,
    `${rows}; INSERT INTO leute VALUES (1, 'Dana', 'Echt')`,
    {
      relays: { id: 'keep', titel: 'hash', auth: 'hash', losung: 'hash', zugang: 'hash', mode: 'hash', lage: 'hash' },
      settings: { id: 'keep', name: 'hash', value: 'hash' },
      tresor: { id: 'keep', wort: 'hash' },
      leute: { id: 'keep', vorname: 'first_name', nachname: 'last_name' },
    },
  );
  assert.deepEqual(await keptIn(copy, 'relays'), [
    '1 Ausgang * * * starttls pending',
    '2 Eingang * * * starttls pending',
  ]);
  assert.deepEqual(await keptIn(copy, 'settings'), ['1 smtp_auth *', '2 mot_de_passe *', '3 ui_theme solarized']);
  assert.deepEqual([await keptIn(copy, 'tresor'), await keptIn(copy, 'leute')], [['1 *'], ['1 * *']]);
});

test('a reference that shares many people with the source is rejected, but not one with people of its own', async () => {
  const filled = (table: string, column: string, value: string, from: number, to: number) =>
    servers.create(`CREATE TABLE ${table} AS SELECT id, ${value} AS ${column} FROM generate_series(${from}, ${to}) id`);
  const [address, name] = [`'zqxj' || id || '@shop.test'`, `'Zqxj ' || id`];
  for (const [table, column, value, sourceCount, from, to, shared] of [
    ['kunden', 'post', address, 500, 481, 500, 20],
    ['customers', 'name', name, 8, 1, 6, 6],
    ['customers', 'name', name, 500, 1, 6, 0],
    ['kunden', 'post', address, 500, 498, 600, 0],
    ['accounts', 'name', name, 50, 1, 50, 0],
    ['vorlagen', 'body', `'Write to ' || ${address}`, 12, 1, 12, 0],
    ['departments', 'email', address, 12, 1, 12, 0],
    ['notes', 'body', `'Write to ada@zqxj' || id || '.test'`, 12, 1, 12, 12],
  ] as const) {
    const source = await filled(table, column, value, 1, sourceCount);
    const taken = source.withReference(rulesOf({}), await filled(table, column, value, from, to));
    if (shared === 0) assert.doesNotMatch(JSON.stringify(await taken), /"people"/);
    else await assert.rejects(taken, new RegExp(`shares ${shared} people with the source in column public.${table}.`));
  }
});

test('an interrupted copy resumes with its reference, and not with another one', slow(), async () => {
  const schema =
    'CREATE TABLE labels (id int PRIMARY KEY, name text UNIQUE); CREATE TABLE tags (LIKE labels INCLUDING ALL)';
  const rowsOf = (values: string) => `${schema}; INSERT INTO labels VALUES ${values}; INSERT INTO tags TABLE labels`;
  const copy = await servers.create(rowsOf(`(1, 'In work'), (2, 'Zqxj')`));
  const short = rulesOf({ labels: { id: 'keep', name: 'hash' }, tags: { id: 'keep', name: 'hash' } });
  const rules = await copy.withReference(short, await servers.create(rowsOf(`(1, 'In work')`)));
  const other = await copy.withReference(short, await servers.create(rowsOf(`(2, 'Zqxj')`)));
  assert.equal(await copy.fillUntil(rules, 3, false), undefined);
  await assert.rejects(copy.fillUntil(other, Infinity, true), /cannot resume/);
  // The control plane resumes with the rules that it has stored.
  const stored = JSON.parse(JSON.stringify(rules)) as MaskRules;
  for (let commitCount = 2; (await copy.fillUntil(stored, commitCount, true)) === undefined;) commitCount++;
  for (const table of ['labels', 'tags']) assert.deepEqual(await keptIn(copy, table), ['1 In work', '2 *']);
  await copy.assertFresh();
});
