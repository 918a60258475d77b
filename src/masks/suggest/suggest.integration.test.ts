/** Drafts rules for real databases, and copies them with the unedited draft. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { rulesOf, Servers } from '../../../test/harness/masks/masked-copies.ts';
import { joinName, parseRules } from '../../api/masks/rules-document.ts';
import { byImportance } from '../../api/masks/suggestions.ts';

const servers = new Servers();
before(() => servers.start());
after(() => servers.stop());

/** With `hasReference`, the rows of `script` are the seeds, and those of `later` are not. */
async function drafted(script: string, hasReference = false, later = 'SELECT') {
  const copy = await servers.create(script);
  const seeded = hasReference ? await copy.withReference(rulesOf({}), copy) : undefined;
  await copy.inSource(later);
  const suggested = await copy.suggest(seeded);
  assert.doesNotMatch(JSON.stringify(suggested), /zqxj/i);
  const tables = suggested.map(({ schema, name, columns, is_empty: isEmpty }) => [
    joinName([schema, name]),
    isEmpty === true ? 'empty' : Object.fromEntries(columns.map((column) => [column.name, column.rule])),
  ]);
  const rules = parseRules({ databases: { app: { tables: Object.fromEntries(tables) } } });
  const columns = suggested.flatMap((table) =>
    table.columns.map((each) => ({ ...each, name: `${table.name}.${each.name}` })),
  );
  return {
    copy,
    fill: () => copy.fill({ databases: [{ ...seeded?.databases[0], ...rules.databases[0]! }] }),
    decisions: byImportance(columns).map(({ name, risk }) => `${name} ${risk}`),
    /** Returns the columns of a table in which the copy has the values of the source. */
    unchanged: async (table: string): Promise<string[]> => {
      const names = suggested.find(({ name }) => name === table)!.columns.map(({ name }) => name);
      const text = `SELECT ${names.map((name) => `array_agg("${name}"::text ORDER BY id)`).join()} FROM ${table}`;
      const [[source], [masked]] = await Promise.all([copy.inSource(text), copy.inCopy(text)]);
      return names.filter((_, at) => JSON.stringify(source![at]) === JSON.stringify(masked![at]));
    },
  };
}

test('the draft masks personal values of every type, also behind booleans, enums and checks', async () => {
  const { fill, unchanged } = await drafted(`
    CREATE TYPE finding AS ENUM ('none', 'asthma', 'diabetes');
    CREATE TYPE plan AS ENUM ('free', 'pro');
    CREATE TABLE staff (id int PRIMARY KEY, date_of_birth bigint, birthday int NOT NULL, telephone bigint,
      ip_address bigint, salary money NOT NULL, salary_cents int, phones bigint[], salary_range int4range NOT NULL,
      home point NOT NULL, area polygon NOT NULL, mac macaddr NOT NULL, latitude float8, c1 bigint, c2 date, c3 finding
      NOT NULL, c4 text CHECK (c4 IN ('male', 'female')), is_pregnant bool NOT NULL, c5 text, category text,
      age int NOT NULL CHECK (age BETWEEN 18 AND 120), photo bytea, contacts jsonb, scores jsonb,
      is_active bool, plan plan, login_count int, created_at timestamptz);
    INSERT INTO staff SELECT n, 315532800, 19800101, 447700900123, 3221225985, 50000, 5000000, '{447700900123}',
      '[50000,60000)', '(48.7,9.1)', '((1,1),(2,2),(3,1))', '08:00:2b:01:02:03', 48.7316295, 7391552846, '1957-03-23',
      'asthma', 'female', true, 'zqxj' || n % 2, 'zqxj', 44, 'zqxj', '{"zqxj@shop.test": 1}',
      jsonb_build_object('zqxj' || chr(96 + n), true), true, 'pro', n, now() FROM generate_series(1, 20) AS n;
    CREATE TABLE visits (id int PRIMARY KEY, patient_id int, day date, positive bool, reading numeric, type text);
    INSERT INTO visits VALUES (1, 1, '2024-02-03', true, 181.5, 'biopsy')`);
  await fill();
  assert.deepEqual(await unchanged('staff'), ['id', 'is_active', 'plan', 'login_count', 'created_at']);
  assert.deepEqual(await unchanged('visits'), ['id', 'patient_id']);
});

test('the draft removes telephone numbers that the rule phone does not fit, or asks if they must be unique', async () => {
  const { copy, fill, decisions } = await drafted(`
    CREATE TABLE people (id int PRIMARY KEY, mobile bigint, tel text NOT NULL CHECK (tel ~ '^[0-9]{10}$'),
      phone text NOT NULL UNIQUE CHECK (phone ~ '^[0-9]{10}$'));
    INSERT INTO people SELECT n, 2125560000 + n, 2125570000 + n, 2125580000 + n FROM generate_series(1, 30) n`);
  await fill();
  assert.deepEqual(await copy.inCopy('SELECT DISTINCT mobile, tel FROM people'), [[null, '0000000000']]);
  assert(decisions.includes('people.phone exposure'));
});

test('the draft satisfies checks and domains', async () => {
  const { fill, unchanged, decisions } = await drafted(`
    CREATE DOMAIN channel AS varchar(9) CHECK (VALUE IN ('web', 'shop'));
    CREATE DOMAIN badge AS text NOT NULL CHECK (VALUE ~ '^[0-9a-f]{8}$');
    CREATE TABLE sale (id int PRIMARY KEY, via text CHECK (via IN ('web', 'shop')), origin channel, badge badge,
      zip text NOT NULL CHECK (zip ~ '^[0-9]{5}$'), born date, joined timestamp, died date, wage int CHECK (wage > 0),
      CHECK (born <= joined), CHECK (joined <= died));
    INSERT INTO sale SELECT n, 'web', 'shop', left(md5(n::text), 8), 70000 + n, date '2010-01-01' + n,
      date '2010-01-02' + n, date '2010-01-03' + n, 1000 + n FROM generate_series(1, 200) AS n`);
  await fill();
  assert.deepEqual(await unchanged('sale'), ['id', 'via', 'origin']);
  assert.deepEqual(decisions, ['sale.badge application']);
});

test('the draft keeps codes and class names, and masks a later value', async () => {
  const { copy, fill, unchanged, decisions } = await drafted(`
    CREATE TABLE blog_posts (id int PRIMARY KEY);
    CREATE TABLE notes (id int PRIMARY KEY, status text, notable_type text, notable_id text, locale text, zone_tz text,
      content_type text, currency char(3), audience text DEFAULT 'project_members', grants text, meta text, created_by text);
    CREATE INDEX ON notes (id) WHERE status = 'pending_blog_review';
    INSERT INTO notes SELECT n, 'pending_blog_review', 'BlogPost', n, 'pt-BR', 'Europe/Berlin', 'image/png', 'EUR', 'members',
      E'---\\n- :edit_notes\\n', '{"by": "zqxj", "size": 12}', 'admin' FROM generate_series(1, 20) AS n;
    CREATE TABLE sessions (id int, session_id text, data text); INSERT INTO sessions VALUES (1, 'zqxj', 'zqxj');
    CREATE TABLE schema_migrations (version text PRIMARY KEY); INSERT INTO schema_migrations VALUES ('20240101120000');
    CREATE TABLE unused (id int, name text, data jsonb, kind text, blob bytea)`);
  await fill();
  const codes = 'id status notable_type notable_id locale zone_tz content_type currency audience grants';
  assert.deepEqual(await unchanged('notes'), codes.split(' '));
  assert.deepEqual(decisions, []);
  assert.match((await servers.target.dump(copy.database)).join('\n'), /DEFAULT 'project_members'/);
  await copy.inSource(
    `INSERT INTO notes (id, status, locale, notable_id) VALUES (0, 'ask Zqxj', 'zqxj', 'zqxj@a.test')`,
  );
  await copy.refresh();
  const text = `SELECT (SELECT count(*)::int FROM sessions), (SELECT version FROM schema_migrations),
    count(meta::json -> 'size')::int, bool_or(notes::text ~* 'zqxj') FROM notes`;
  assert.deepEqual(await copy.inCopy(text), [[0, '20240101120000', 20, false]]);
});

test('a draft keeps only the codes that it has seen, and asks if it cannot list them', async () => {
  const { copy, fill, unchanged, decisions } = await drafted(`
    CREATE TABLE states (id int, code text PRIMARY KEY); INSERT INTO states VALUES (1, 'active'), (2, 'closed');
    CREATE TABLE jobs (id int, status char(11), actions varchar[], grants text, scopes jsonb, kind text, locale text,
      state text REFERENCES states);
    INSERT INTO jobs SELECT n, 'pending', '{edit,view}', E'---\\n- :edit_jobs\\n', '["read", "write"]', NULL, 'zh-hans',
      'active' FROM generate_series(1, 20) AS n;
    CREATE TABLE permissions (id int, codename text UNIQUE);
    INSERT INTO permissions VALUES (1, 'add_job'), (2, 'view_job'), (3, 'delete_job'), (4, 'zqxj_job');
    CREATE TABLE settings (id int, name text, value text); INSERT INTO settings VALUES (1, 'ui_theme', 'zqxj')`);
  await fill();
  assert.deepEqual(await unchanged('jobs'), 'id status actions grants scopes kind locale state'.split(' '));
  assert.deepEqual(await unchanged('permissions'), ['id', 'codename']);
  assert.deepEqual(await copy.inCopy('SELECT value FROM settings'), [['zqxj']]);
  assert.deepEqual(
    decisions.filter((each) => each.endsWith('exposure')),
    ['permissions.codename exposure', 'states.code exposure'],
  );
  await copy.inSource(`INSERT INTO jobs VALUES (0, 'maria_lopez', '{edit,maria_lopez}', E'---\\n- :maria_lopez\\n',
      '["maria_lopez"]', 'maria_lopez', 'ann_lee');
    INSERT INTO permissions VALUES (0, 'maria_lopez'); UPDATE settings SET value = 'maria_lopez'`);
  await copy.refresh();
  assert.doesNotMatch((await servers.target.dump(copy.database)).join('\n'), /maria|ann_lee/);
});

test('columns that are joined without a foreign key stay joined', async () => {
  const { copy, fill } = await drafted(`
    CREATE TABLE users (id int PRIMARY KEY, login varchar(30) UNIQUE, email text UNIQUE, phone bigint UNIQUE);
    CREATE TABLE events (id int, who text, user_email varchar(200), caller_id bigint, owner text REFERENCES users (login));
    INSERT INTO users SELECT n, 'zqxj' || n, 'zqxj' || n || '@shop.test', 4477009000 + n FROM generate_series(1, 30) n;
    INSERT INTO events SELECT id, login, email, phone, login FROM users`);
  await fill();
  const text = `SELECT count(*)::int, bool_or(events::text ~ 'zqxj|44770090') FROM events JOIN users
    ON (who, user_email, caller_id, owner) = (login, email, phone, login)`;
  assert.deepEqual(await copy.inCopy(text), [[30, false]]);
});

test('the sample reaches the middle of a large table, and decisions are ordered by importance', async () => {
  const script = `CREATE TABLE roles (id int, name text); INSERT INTO roles VALUES (1, 'Project manager');
    CREATE TABLE log (id int, c1 bigint, status text)`;
  const rows = `; INSERT INTO log SELECT n, CASE WHEN n BETWEEN 9000 AND 11000 THEN 7391552846 END, 'bezahlt'
    FROM generate_series(1, 20000) AS n`;
  assert.deepEqual((await drafted(script + rows)).decisions, [
    ...['log.c1 application', 'log.status application', 'roles.name application'],
  ]);
  assert.deepEqual((await drafted(script, true)).decisions, []);
});

const USERS = `CREATE TABLE users (id int PRIMARY KEY, email text);
  INSERT INTO users SELECT n, n || '@shop.test' FROM generate_series(1, 60) AS n`;

test('in tables that are linked to people, only structural numbers, ranges and booleans are kept', async () => {
  const { fill, unchanged, decisions } = await drafted(`${USERS};
    CREATE TABLE vitals (id int PRIMARY KEY, user_id int REFERENCES users, systolic int, glucose_level numeric,
      value numeric, viral_load int, band numrange, route float8[], fasting bool, stufe int, is_hidden bool,
      position int, lock_version int, filesize bigint, status int, sent_at bigint, created_at timestamptz);
    INSERT INTO vitals SELECT n, n, 120 + n, 5.5 + n, 70 + n, 4000 + n, numrange(n, 99), ARRAY[52.52001, 13.40495],
      true, n % 3, true, n, n, 123456789, 10, 1700000000 + n, now() FROM generate_series(1, 60) AS n;
    CREATE TABLE proben (id int, vital_id int, wert int); INSERT INTO proben SELECT id, id, systolic FROM vitals;
    CREATE TABLE kunden (id int PRIMARY KEY, post text, nummer text UNIQUE, gehalt int, schwanger bool,
      leben daterange);
    INSERT INTO kunden SELECT id, 'k' || email, 'K-' || id, 54000 + id, id % 2 = 0,
      daterange(date '2012-03-01' + id, NULL) FROM users;
    CREATE TABLE akten (id int, bezug text, wert int); INSERT INTO akten SELECT id, nummer, 100 + id FROM kunden;
    CREATE TABLE orte (id int, breite float8, hoehe int, offen bool);
    INSERT INTO orte SELECT id, 52.52001 + id / 1e4, 100 + id, true FROM users`);
  await fill();
  const structural = 'id user_id is_hidden position lock_version filesize status sent_at created_at';
  assert.deepEqual(await unchanged('vitals'), structural.split(' '));
  assert.deepEqual(await unchanged('proben'), ['id', 'vital_id']);
  assert.deepEqual(await unchanged('kunden'), ['id']);
  assert.deepEqual(await unchanged('akten'), ['id']);
  assert.deepEqual(await unchanged('orte'), ['id']);
  const exposed = decisions.filter((each) => each.endsWith('exposure'));
  assert.deepEqual(exposed, []);
});

test('long numbers and UUIDs are kept only if they fit a key', async () => {
  const { fill, unchanged } = await drafted(`${USERS};
    CREATE TABLE posts (id bigint PRIMARY KEY, uuid uuid UNIQUE); CREATE TABLE cards (id int PRIMARY KEY);
    INSERT INTO posts SELECT 1500000000000000000 + id, gen_random_uuid() FROM users;
    CREATE TABLE calls (id int PRIMARY KEY, caller_id bigint, sms_to bigint, card_id bigint, total bigint,
      post_id bigint);
    INSERT INTO calls SELECT id, 447700900100 + id, 2125550100 + id, 4111111111111000 + id,
      (ARRAY[4111111111111111, 5555555555554444, 378282246310005])[id % 3 + 1], 1500000000000000000 + id FROM users;
    CREATE TABLE staff (id int, session_uuid uuid, magic_link uuid, einladung_key text, beitrag uuid);
    INSERT INTO staff SELECT id % 100, gen_random_uuid(), gen_random_uuid(), gen_random_uuid(), uuid FROM posts`);
  await fill();
  assert.deepEqual(await unchanged('calls'), ['id', 'post_id']);
  assert.deepEqual(await unchanged('staff'), ['id', 'beitrag']);
});

test('names and diagnoses pass neither as keys and booleans of documents, nor among codes', async () => {
  const { copy, fill, decisions } = await drafted(`CREATE EXTENSION hstore;
    CREATE TABLE customers (id int PRIMARY KEY, history jsonb, flags jsonb, tags hstore, facts hstore);
    INSERT INTO customers SELECT n, jsonb_build_object(d, '{"since": 2019}'::jsonb),
        jsonb_build_object('zqxj', n % 2 = 0, 'is_public', true), hstore(d, 'x'), hstore('zqxj', 'true')
      FROM generate_series(1, 60) AS n, LATERAL (SELECT (ARRAY['zqxja', 'zqxjb'])[n % 2 + 1] AS d) AS x;
    CREATE TABLE tickets (id int PRIMARY KEY, source text, votes jsonb, extra jsonb);
    INSERT INTO tickets SELECT n,
      CASE n WHEN 8 THEN 'zqxj' ELSE (ARRAY['web', 'api', 'email', 'import'])[n % 4 + 1] END,
      jsonb_build_object((ARRAY['hans.zqxj', 'jo.zqxj'])[n % 2 + 1], 1), '{"type": "bob"}'
      FROM generate_series(1, 60) n;
    CREATE TABLE settings (id int, name text, value text);
    INSERT INTO settings VALUES (1, 'list_default', E'---\\n- source\\n- votes\\n'),
      (2, 'owner', E'---\\n- source\\n- zqxj\\n')`);
  await fill();
  assert.doesNotMatch((await servers.target.dump(copy.database)).join('\n'), /zqxj|"bob"/);
  const text = `SELECT (SELECT flags FROM customers WHERE id = 8), (SELECT source FROM tickets WHERE id = 4),
    (SELECT value FROM settings WHERE id = 1)`;
  assert.deepEqual(await copy.inCopy(text), [[{ is_public: true }, 'web', '---\n- source\n- votes\n']]);
  assert(decisions.includes('tickets.source application') && decisions.includes('customers.flags application'));
});

test('the draft leaves rows in their partitions, and does not keep a personal partition key', async () => {
  const { fill, unchanged, decisions } = await drafted(`
    CREATE TABLE visits (id int, patient_id int, day date NOT NULL) PARTITION BY RANGE (day);
    CREATE TABLE visits_24 PARTITION OF visits FOR VALUES FROM ('2024-01-01') TO ('2025-01-01');
    INSERT INTO visits SELECT n, n, date '2024-01-01' + n FROM generate_series(0, 300) AS n;
    CREATE TABLE sales (id int, region text NOT NULL) PARTITION BY LIST (region);
    CREATE TABLE sales_1 PARTITION OF sales FOR VALUES IN ('nord', 'sued');
    INSERT INTO sales SELECT n, (ARRAY['nord', 'sued'])[n % 2 + 1] FROM generate_series(1, 60) AS n;
    CREATE TABLE leads (id int, email text) PARTITION BY RANGE (email);
    CREATE TABLE leads_1 PARTITION OF leads FOR VALUES FROM ('a') TO ('m')`);
  await fill();
  assert.deepEqual(await unchanged('visits'), ['id', 'patient_id']);
  assert.deepEqual(decisions, ['sales.region exposure', 'visits.day exposure', 'leads.email copy']);
});

test('unknown states in linked tables become values that the application can read', async () => {
  const { copy, fill, unchanged, decisions } = await drafted(`${USERS};
    CREATE TYPE art AS ENUM ('keine', 'krebs');
    CREATE TABLE orders (id int PRIMARY KEY, user_id int REFERENCES users, koscher bool, aktiv bool DEFAULT true,
      pflege smallint CHECK (pflege BETWEEN 1 AND 5), source text, status text DEFAULT 'neu', gruppe char(1),
      befund art NOT NULL, termin timestamptz, extra jsonb, actions text[], is_paid bool, deleted smallint, level int);
    CREATE INDEX ON orders (id) WHERE status = 'offen';
    INSERT INTO orders SELECT id, id, id % 9 = 0, id % 2 = 0, greatest(id % 5, 3),
      (ARRAY['web', 'web', 'api', 'zqxj'])[id % 4 + 1], (ARRAY['neu', 'offen', 'zqxj'])[id % 3 + 1], chr(65 + id % 2),
      'krebs', now(), jsonb_build_object('zqxj', id % 2 = 0), '{edit,view,zqxj}', id % 2 = 0, id % 2, id % 3
      FROM users`);
  await fill();
  assert.deepEqual(await unchanged('orders'), ['id', 'user_id', 'is_paid', 'deleted', 'level']);
  const lists = ['koscher', 'aktiv', 'pflege', 'source', 'status'].map((name) => `array_agg(DISTINCT ${name})`);
  assert.deepEqual(await copy.inCopy(`SELECT ${lists.join()}, bool_or(orders::text ~ 'zqxj') FROM orders`), [
    [[false], [true], [3], ['api', 'web'], ['neu'], false],
  ]);
  assert.deepEqual(
    decisions.filter((each) => each.endsWith('exposure')),
    ['orders.level exposure'],
  );
});

test("neither a word in the schema, a table's name nor a prefix keeps a value", async () => {
  const { copy, fill, unchanged, decisions } = await drafted(`${USERS};
    CREATE TABLE tickets (id int PRIMARY KEY, user_id int REFERENCES users, queue text DEFAULT 'anna',
      status text DEFAULT 'gesund', source text CHECK (source IN ('web', 'api', 'bob')));
    CREATE INDEX ON tickets (id) WHERE status = 'krebs';
    INSERT INTO tickets SELECT id, id, (ARRAY['support', 'sales', 'billing', 'anna'])[id % 4 + 1],
      (ARRAY['gesund', 'krebs'])[id % 2 + 1], 'bob' FROM users;
    CREATE TABLE site_migrations (id int, name text, author text, comments text);
    INSERT INTO site_migrations SELECT id, 'Hans Zqxj', 'zqxj', 'call +49 171 2345678' FROM users;
    CREATE TABLE migrations (id int, version text, name text, author text);
    INSERT INTO migrations SELECT id, '1.' || id, 'Hans Zqxj', 'zqxj' FROM users;
    CREATE TABLE screenings (std_id int, std_user_id int REFERENCES users, std_confirmed bool);
    CREATE TABLE ivf_cycles (ivf_id int, ivf_user_id int REFERENCES users, ivf_active bool);
    CREATE TABLE devices (otp_id int, otp_user_id int REFERENCES users, otp_uuid uuid);
    INSERT INTO screenings SELECT id, id, id = 1 FROM users; INSERT INTO ivf_cycles TABLE screenings;
    INSERT INTO devices VALUES (1, 1, md5('1')::uuid)`);
  await fill();
  const text = `SELECT bool_or(tickets::text ~ 'anna|krebs'), (SELECT bool_or(std_confirmed) FROM screenings),
    (SELECT bool_or(ivf_active) FROM ivf_cycles), (SELECT otp_uuid = md5('1')::uuid FROM devices) FROM tickets`;
  assert.deepEqual(await copy.inCopy(text), [[false, false, false, false]]);
  assert.deepEqual([await unchanged('site_migrations'), await unchanged('migrations')], [['id'], ['id', 'version']]);
  assert(decisions.includes('tickets.source exposure'));
});

test('the draft satisfies partial unique indexes', async () => {
  const { fill, unchanged, decisions } = await drafted(`${USERS};
    CREATE TABLE carts (id int, user_id int REFERENCES users, status text DEFAULT 'neu', aktuell bool DEFAULT true);
    CREATE UNIQUE INDEX ON carts (user_id) WHERE status = 'neu'; CREATE UNIQUE INDEX ON carts (user_id) WHERE aktuell;
    INSERT INTO carts SELECT id, id % 10 + 1, CASE WHEN id <= 10 THEN 'neu' ELSE 'bezahlt' END, id <= 10 FROM users`);
  await fill();
  assert.deepEqual(await unchanged('carts'), ['id', 'user_id', 'aktuell']);
  assert(decisions.includes('carts.aktuell exposure'));
});

test('a UUID that may be a token is masked, although it is a primary key', async () => {
  const { copy, fill } = await drafted(`${USERS};
    CREATE TABLE invitations (id uuid PRIMARY KEY, user_id int);
    CREATE TABLE mails (id int, invitation_id uuid REFERENCES invitations);
    CREATE TABLE downloads (id uuid PRIMARY KEY, user_id int, expires_at timestamptz);
    CREATE TABLE sitzungen (id uuid PRIMARY KEY); CREATE TABLE posts (id uuid PRIMARY KEY, user_id int);
    INSERT INTO invitations VALUES (md5('1')::uuid); INSERT INTO mails VALUES (1, md5('1')::uuid);
    INSERT INTO downloads VALUES (md5('2')::uuid); INSERT INTO sitzungen VALUES (md5('3')::uuid);
    INSERT INTO posts VALUES (md5('4')::uuid)`);
  await fill();
  const text = `SELECT i.id = md5('1')::uuid, d.id = md5('2')::uuid, s.id = md5('3')::uuid, p.id = md5('4')::uuid
    FROM invitations AS i JOIN mails ON invitation_id = i.id, downloads AS d, sitzungen AS s, posts AS p`;
  assert.deepEqual(await copy.inCopy(text), [[false, false, false, true]]);
});

test('the draft keeps the conventions of other frameworks working', async () => {
  const { copy, fill, unchanged } = await drafted(`
    CREATE TABLE accounts (id text PRIMARY KEY, name text, lower_name text UNIQUE, email text, normalized_email text,
      created_unix bigint, lastviewedat bigint, num_followers int, isadmin bool);
    INSERT INTO accounts SELECT md5(n::text)::uuid, 'Zqxj' || n, 'zqxj' || n, 'Zqxj' || n || '@shop.test',
      'ZQXJ' || n || '@SHOP.TEST', 1700000000 + n, 1700000000000 + n, 10 + n, n = 1 FROM generate_series(1, 30) AS n;
    CREATE TABLE pages (id int PRIMARY KEY, reviewer text, owner int);
    INSERT INTO pages SELECT n, md5(n::text)::uuid, n FROM generate_series(1, 30) AS n;
    CREATE TABLE revisions (rev_id int, rev_page int, rev_len int); INSERT INTO revisions VALUES (1, 17, 250);
    CREATE TABLE oc_migrations (id text PRIMARY KEY); INSERT INTO oc_migrations VALUES ('0001_zebra.sql');
    CREATE TABLE meta (id int, key text, value text); INSERT INTO meta VALUES (1, 'schema_version', '10.2.1')`);
  await fill();
  assert.deepEqual(await unchanged('accounts'), ['id', 'created_unix', 'lastviewedat', 'num_followers', 'isadmin']);
  assert.deepEqual(await unchanged('pages'), ['id', 'reviewer', 'owner']);
  assert.deepEqual(await unchanged('oc_migrations'), ['id']);
  assert.deepEqual(await unchanged('meta'), ['id', 'key', 'value']);
  const text = `SELECT bool_and(lower(name) = lower_name AND upper(email) = normalized_email),
    (SELECT revisions::text FROM revisions) FROM accounts`;
  assert.deepEqual(await copy.inCopy(text), [[true, '(1,17,250)']]);
});

test('the draft finds keys without foreign keys, but keeps no attribute that is named like one', async () => {
  const { fill, unchanged, decisions } = await drafted(`${USERS};
    CREATE TABLE documents (id int, shop int, uid int, owner_uid bigint, latest int, origin int, "to" int, card int);
    CREATE TABLE folders (id int, user_id int, shop int, "from" int, value int, rating int);
    CREATE TABLE labels (lab_id int, lab_shop int, lab_value int, lab_rating int);
    CREATE TABLE staff (id int, origin int, value int, rating int);
    CREATE INDEX ON documents (shop, card); CREATE INDEX ON folders (shop, "from", value, rating);
    CREATE UNIQUE INDEX ON labels (lab_shop, lab_value, lab_rating); CREATE INDEX ON staff (origin, value, rating);
    INSERT INTO documents SELECT id, 40 + id % 3, id, 7391552846, 100 + id, 276 + id % 2, 5000 + id, 4242 FROM users;
    INSERT INTO folders SELECT id, id, 40, 100 + id % 2, 8675319, 77 FROM users;
    INSERT INTO staff SELECT id, 100 + id, 8675319, 77 FROM users`);
  await fill();
  assert.deepEqual(await unchanged('documents'), ['id', 'shop', 'uid', 'latest']);
  assert.deepEqual(await unchanged('folders'), ['id', 'user_id', 'shop', 'from']);
  assert.deepEqual(await unchanged('staff'), ['id']);
  assert(decisions.includes('documents.latest exposure') && decisions.includes('folders.from exposure'));
});

test('the draft leaves serialized values, login names and hash algorithms readable', async () => {
  const { copy, fill } = await drafted(`
    CREATE TABLE users (login text UNIQUE, hash_algo text, options text, files text, tags text,
      stamp varchar(17) NOT NULL DEFAULT '00000000000000000');
    INSERT INTO users VALUES ('Ada Zqxj', 'pbkdf2$50000$50', 'a:1:{i:0;s:4:"zqxj";}', 'null', '["zqxj"]'),
      ('Jon Zqxj', 'zqxj', 'a:0:{}', 'null', 'null');
    CREATE TABLE pagecache (keyname text, value bytea); INSERT INTO pagecache VALUES ('zqxj', 'zqxj')`);
  await fill();
  assert.doesNotMatch((await servers.target.dump(copy.database)).join('\n'), /zqxj/i);
  const text = `SELECT login ~ '^[A-Z][a-z]{2} [A-Z][a-z]{3}$', hash_algo, options, files, json_typeof(tags::json),
    (SELECT count(*)::int FROM pagecache) FROM users WHERE tags <> 'null'`;
  assert.deepEqual(await copy.inCopy(text), [[true, 'pbkdf2$50000$50', 'a:0:{}', 'null', 'array', 0]]);
});

test('with a reference, every drafted rule leaves seeds alone, and other rows still need a review', async () => {
  const { copy, fill, unchanged, decisions } = await drafted(
    `CREATE TABLE users (id int PRIMARY KEY, email text); CREATE TYPE art AS ENUM ('eins', 'zwei');
    CREATE TABLE lang (id int PRIMARY KEY, created_by int REFERENCES users, code text UNIQUE, translatable bool,
      stufe int, sorte art NOT NULL, pause interval, extra jsonb);
    INSERT INTO users VALUES (1); INSERT INTO lang VALUES (1, 1, 'en', true, 3, 'zwei', '1 day', '{"aktiv": true}');
    CREATE TABLE jobs (id int PRIMARY KEY, handler text, run_at date); INSERT INTO jobs VALUES (1, 'Daily Report');
    CREATE TABLE gateways (id int PRIMARY KEY, driver text); INSERT INTO gateways VALUES (1, 'bogus')`,
    true,
    `INSERT INTO gateways VALUES (2, 'adyen')`,
  );
  await fill();
  assert.deepEqual(await unchanged('lang'), 'id created_by code translatable stufe sorte pause extra'.split(' '));
  assert.deepEqual(await copy.inCopy('SELECT handler FROM jobs'), [['Daily Report']]);
  assert(decisions.includes('gateways.driver application'));
});

test('a text that selects behaviour is kept or marked for review', async () => {
  const { copy, fill, unchanged, decisions } = await drafted(`${USERS};
    CREATE TABLE sale_order (id int PRIMARY KEY);
    CREATE TABLE links (id int, user_id int REFERENCES users, provider text, type text, handler text, psp text,
      origin text, record text, ziel text, status text, config jsonb, token_source text, note text, city text);
    INSERT INTO links SELECT n, n, 'keycloak' || n, 'Typ ' || n, 'a.b:' || n, (ARRAY['stripe', 'paypal', 'x'])[n],
      'sale.order,' || n, 'gid://zqxj/User/' || n, 'Beleg#' || n, (ARRAY['open', 'closed', '3-D Secure'])[n],
      '{"provider": "okta"}', 'vault', 'Zqxj called', 'Zqxj' FROM generate_series(1, 3) AS n`);
  await fill();
  const marked = 'config handler origin provider psp record status token_source type ziel'.split(' ');
  assert.deepEqual(decisions.map((each) => each.split(/[. ]/)[1]!).sort(), marked);
  assert(decisions.includes('links.origin exposure') && decisions.includes('links.record exposure'));
  assert.deepEqual(await unchanged('links'), ['id', 'user_id', 'origin', 'record']);
  await copy.inSource(`INSERT INTO links (id, origin, record) VALUES (4, 'sale.order,77', 'maria.lopez,1')`);
  await copy.refresh();
  assert.deepEqual(await copy.inCopy(`SELECT origin, record ~ 'maria' FROM links WHERE id = 4`), [
    ['sale.order,77', false],
  ]);
});

test('the draft keeps schedules and time zones, and marks routing keys, but keeps no look-alike', async () => {
  const { copy, fill, unchanged, decisions } = await drafted(`${USERS};
    CREATE TABLE beat_crontabschedule (id int PRIMARY KEY, minute varchar(240) NOT NULL, hour varchar(96) NOT NULL,
      day_of_week varchar(64), day_of_month varchar(124), month_of_year varchar(64), timezone varchar(63) NOT NULL);
    INSERT INTO beat_crontabschedule VALUES (1, '0', '4', '*', '*', '*', 'UTC'),
      (2, '30', '9-17', 'mon-fri', '1,15', '*/3', 'Europe/Berlin'), (3, '15', '22', 'sunday', '28', '12', 'CET');
    CREATE TABLE plaene (id int, user_id int REFERENCES users, takt text, gebiet text, routing_key text, exchange text,
      muster text, regel text, pause text, sprache text, time_zone text, draht text, monat text, herkunft text);
    INSERT INTO plaene SELECT n, n, (ARRAY['*/5 * * * *', '0 30 9 ? * MON#2', '@daily'])[n],
      (ARRAY['Asia/Tokyo', 'America/Argentina/Salta', 'Etc/GMT+3'])[n], 'zqxj.werk' || n, 'zqxj' || n,
      'zqxj' || n || '.#', 'FREQ=YEARLY;BYMONTH=' || n, 'PT' || n || 'M', (ARRAY['pt-BR', 'en_US', 'de-AT'])[n],
      'Zqxj Time ' || n, '06 12 34 56 1' || n, '1' || n, 'Europe/Zqxj' || n FROM generate_series(1, 3) AS n;
    CREATE TABLE prescriptions (id int, takt text); INSERT INTO prescriptions VALUES (1, '0 8,20 * * *')`);
  await fill();
  const fields = 'id minute hour day_of_week day_of_month month_of_year timezone';
  assert.deepEqual(await unchanged('beat_crontabschedule'), fields.split(' '));
  assert.deepEqual(await unchanged('plaene'), ['id', 'user_id', 'takt', 'gebiet']);
  assert.deepEqual(await unchanged('prescriptions'), ['id']);
  const marked = `plaene.exchange plaene.muster plaene.pause plaene.regel plaene.routing_key plaene.sprache
    plaene.time_zone prescriptions.takt`;
  assert.deepEqual(
    decisions.toSorted(),
    marked.split(/\s+/).map((name) => `${name} application`),
  );
  await copy.inSource(`INSERT INTO plaene (id, takt) VALUES (4, '06 12 34 56 14'), (5, 'ask ann * or bob');
    UPDATE beat_crontabschedule SET minute = '7391552846' WHERE id = 1`);
  await copy.refresh();
  assert.doesNotMatch((await servers.target.dump(copy.database)).join('\n'), /06 12 34|ask ann|7391552846/);
});

test('the draft marks the names by which an application finds rows, but no copy of a personal value', async () => {
  const { fill, unchanged, decisions } = await drafted(`
    CREATE TABLE users (id int PRIMARY KEY, login text UNIQUE, name text);
    INSERT INTO users SELECT n, 'zqxj' || n, 'Jo Zqxj' FROM generate_series(1, 4) AS n;
    CREATE TABLE pumps (id int PRIMARY KEY, name text, name_hash text, description text);
    INSERT INTO pumps SELECT n, 'Pumpe ' || n, md5(n::text), 'Ask Zqxj' FROM generate_series(1, 3) AS n;
    CREATE TABLE silos (id int, name text UNIQUE, pump_id int); INSERT INTO silos VALUES (1, 'nord'), (2, 'ost');
    CREATE TABLE alarms (id int, place text); INSERT INTO alarms VALUES (1, 'nord'), (2, 'ost');
    CREATE TABLE runs (id int, pump_id int REFERENCES pumps, name text, lane text, plant text, remote text, who text,
      run_hash text UNIQUE, token_hash text UNIQUE, revision text, file text);
    INSERT INTO runs SELECT n, 1, 'Stufe ' || n % 2, CASE WHEN n > 5 THEN 'main' ELSE 'zqxj/' || n END, 'werk' || n % 4,
      'git@shop.test:werk.git', 'zqxj' || n % 4 + 1, md5('r' || n), md5('t' || n), md5('v' || n % 3), 'akte' || n
      FROM generate_series(1, 12) AS n;
    CREATE TABLE run_options (run_id int, name text, value text); INSERT INTO run_options VALUES (1, 'mode', 'eilig')`);
  await fill();
  const marked = `alarms.place pumps.name pumps.name_hash run_options.value runs.lane runs.name runs.plant runs.remote
    runs.run_hash silos.name`;
  assert.deepEqual(
    decisions.toSorted(),
    marked.split(/\s+/).map((name) => `${name} application`),
  );
  assert.deepEqual(await unchanged('runs'), ['id', 'pump_id']);
});

test('the draft keeps domains and the names of properties apart, and marks the digest of a column', async () => {
  const { copy, fill, decisions } = await drafted(`${USERS};
    CREATE TABLE domains (domain text PRIMARY KEY, domain_hash text, transport text);
    INSERT INTO domains SELECT 'zqxj' || n || '.test', md5(n::text), 'virtual' FROM generate_series(1, 3) AS n;
    CREATE TABLE log (data text);
    INSERT INTO log SELECT domain FROM domains UNION SELECT 'zqxj' || id || '@zqxj1.test' FROM users;
    CREATE TABLE properties (user_id int REFERENCES users, name text, value text);
    INSERT INTO properties SELECT id, name, 'zqxj' FROM users, unnest('{theme,locale,status,zqxj}'::text[]) AS name`);
  await fill();
  assert(decisions.includes('domains.domain_hash application') && decisions.includes('domains.transport application'));
  const text = `SELECT (SELECT count(*)::int FROM domains WHERE domain ~ '@'), count(DISTINCT name)::int,
    count(*) FILTER (WHERE name = 'theme')::int, bool_or(name ~ 'zqxj') FROM properties`;
  assert.deepEqual(await copy.inCopy(text), [[0, 4, 60, false]]);
});

test('codes that the application numbers are masked into a format that its next numbers do not have', async () => {
  const { copy, fill, unchanged, decisions } = await drafted(`${USERS}; CREATE SEQUENCE next_code START 61;
    CREATE TABLE parties (id int, user_id int, code text UNIQUE, beleg int UNIQUE, ref char(3) UNIQUE, serie text UNIQUE);
    CREATE TABLE notes (id int, party text REFERENCES parties (code), bezug text);
    INSERT INTO parties SELECT id, id, id, id, lpad(id::text, 3, '0'), 'S' || 100 + id FROM users;
    INSERT INTO notes SELECT id, code, serie FROM parties`);
  await fill();
  assert.deepEqual(await unchanged('parties'), ['id', 'user_id', 'ref']);
  assert(decisions.includes('parties.ref exposure'));
  const text = `INSERT INTO parties SELECT n, n, n, n, lpad(n::text, 3, '0'), 'S' || 100 + n
      FROM (SELECT nextval('next_code') AS n FROM generate_series(1, 800)) AS numbers;
    SELECT count(*)::int FROM notes JOIN parties ON (party, bezug) = (code, serie)`;
  assert.deepEqual(await copy.inCopy(text), [[60]]);
});

test('the draft masks the values of hstore, and keeps its known keys', async () => {
  const { copy, fill } = await drafted(`CREATE EXTENSION hstore; CREATE TABLE users (id int, details hstore);
    INSERT INTO users VALUES (1, 'title => Zqxj, phone => 7391552846, note => NULL')`);
  await fill();
  const text = `SELECT ARRAY(SELECT skeys(details) ORDER BY 1), details::text ~* 'zqxj|7391552846' FROM users`;
  assert.deepEqual(await copy.inCopy(text), [[['note', 'phone', 'title'], false]]);
});
