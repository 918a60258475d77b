/** Migrations as Django, Rails, Prisma, Knex, Drizzle and Alembic write them. Each runs in a schema of its own. */
export interface ToolMigration {
  /** SQL that sets up the test case's merge base, after the shared setup `TABLES`. */
  readonly base?: string;
  readonly theirs: string;
  /**
   * The SQL that the merge's target runs, by default `OURS`. To get the expected merge result, the test runs this SQL
   * and then `theirs` in a separate database.
   */
  readonly ours?: string;
  /** A table that the merge is expected to rewrite, although running the migration directly does not rewrite it. */
  readonly rewrites?: string;
}

export const TABLES = `
  CREATE TABLE users (id serial PRIMARY KEY, email varchar(50) NOT NULL UNIQUE, name varchar(10),
    state varchar(10) NOT NULL DEFAULT 'new', price numeric(6, 2), seen timestamp(3), flags varbit(4));
  CREATE TABLE posts (id serial PRIMARY KEY, author int NOT NULL REFERENCES users, title text);
  INSERT INTO users (email, name, state, price, seen) VALUES ('a@x', 'a', 'new', 1.5, '2026-01-01'), ('b@x', 'b',
    'done', 2, NULL);
  INSERT INTO posts (author, title) VALUES (1, 'first'), (2, 'second')`;
export const OURS = `UPDATE posts SET title = 'ours' WHERE id = 1; INSERT INTO users (id, email) VALUES (100, 'c@x')`;

const ENUM = `CREATE TYPE status AS ENUM ('new', 'done')`;
const TO_ENUM =
  'ALTER TABLE users ALTER state DROP DEFAULT, ALTER state TYPE status USING state::status, ALTER state ' +
  `SET DEFAULT 'new'`;
const AS_ENUM = `${ENUM}; ${TO_ENUM}`;
const LINK = 'CREATE TABLE link (a int NOT NULL, b int NOT NULL, note text';
const LINK_ROWS = 'INSERT INTO link (a, b) VALUES (1, 1), (1, 2), (2, 1)';
const BY_CONSTRAINT = `${LINK}, CONSTRAINT link_key UNIQUE (a, b)); ${LINK_ROWS}`;
const BY_INDEX = `${LINK}); CREATE UNIQUE INDEX link_key ON link (a, b); ${LINK_ROWS}`;
const LINK_WRITES =
  `INSERT INTO link (a, b) VALUES (2, 2); DELETE FROM link WHERE (a, b) = (1, 2); UPDATE link SET note = 'x' ` +
  'WHERE (a, b) = (2, 1)';
const OTHER_LINK = 'INSERT INTO link (a, b) VALUES (9, 9)';

const TYPES: Readonly<Record<string, ToolMigration>> = {
  'a varchar is widened': { theirs: 'ALTER TABLE users ALTER name TYPE varchar(20)' },
  'a varchar with a default is widened': { theirs: 'ALTER TABLE users ALTER state TYPE varchar(20)' },
  'an indexed varchar is widened': { theirs: 'ALTER TABLE users ALTER email TYPE varchar(254)' },
  'a varchar with a collation is widened': { theirs: 'ALTER TABLE users ALTER name TYPE varchar(20) COLLATE "C"' },
  'varchar to text': { theirs: 'ALTER TABLE users ALTER name TYPE text' },
  'a numeric, a timestamp and a varbit gain precision': {
    theirs:
      'ALTER TABLE users ALTER price TYPE numeric(10, 2), ALTER seen TYPE timestamp(5), ALTER flags TYPE varbit(8)',
  },
  'a varchar becomes a domain over a longer varchar': {
    theirs: 'CREATE DOMAIN label AS varchar(20); ALTER TABLE users ALTER name TYPE label',
  },
  'a new column loses its default, and a varchar is widened': {
    theirs: `ALTER TABLE users ADD stock int DEFAULT 5 NOT NULL; ALTER TABLE users ALTER stock DROP DEFAULT;
      ALTER TABLE users ALTER name TYPE varchar(20)`,
  },
  'a varchar is narrowed': { theirs: 'ALTER TABLE users ALTER name TYPE varchar(5)' },
  'a varchar with a default is narrowed': { theirs: 'ALTER TABLE users ALTER state TYPE varchar(5)' },
  'int keys to bigint': {
    theirs:
      'ALTER TABLE users ALTER id TYPE bigint; ALTER SEQUENCE users_id_seq AS bigint; ' +
      'ALTER TABLE posts ALTER author TYPE bigint',
  },
  'text with a default to a new enum': { theirs: AS_ENUM },
  'text to a new enum in a new default': { theirs: `${AS_ENUM}; ALTER TABLE users ALTER state SET DEFAULT 'done'` },
  'text to a new enum, with a default from a new function': {
    theirs: `${AS_ENUM}; CREATE FUNCTION first() RETURNS status LANGUAGE sql RETURN 'new'::status;
      ALTER TABLE users ALTER state SET DEFAULT first()`,
  },
  'text with a check to a new enum': {
    base: `ALTER TABLE users ADD CONSTRAINT known CHECK (state IN ('new', 'done'))`,
    theirs: `ALTER TABLE users DROP CONSTRAINT known; ${AS_ENUM}`,
  },
  'text to a new enum, with its check rewritten': {
    base: `ALTER TABLE users ADD CONSTRAINT named CHECK (state = 'new' OR name IS NOT NULL)`,
    theirs:
      `ALTER TABLE users DROP CONSTRAINT named; ${AS_ENUM}; ` +
      `ALTER TABLE users ADD CONSTRAINT named CHECK (state = 'new' OR name IS NOT NULL)`,
  },
  'text to a new enum, with its partial index rewritten': {
    base: `CREATE INDEX open ON users (id) WHERE state = 'new'`,
    theirs: `DROP INDEX open; ${AS_ENUM}; CREATE INDEX open ON users (id) WHERE state = 'new'`,
  },
  'text to a new enum, under a view and a policy': {
    base:
      `CREATE VIEW open AS SELECT id FROM users WHERE state = 'new'; CREATE POLICY open ON users ` +
      `USING (state = 'new')`,
    theirs: `DROP VIEW open; DROP POLICY open ON users; ${AS_ENUM};
      CREATE VIEW open AS SELECT id FROM users WHERE state = 'new'; CREATE POLICY open ON users USING (state = 'new')`,
  },
  'text to a new enum, with a new view and trigger': {
    theirs: `${AS_ENUM}; CREATE VIEW open AS SELECT id FROM users WHERE state = 'new'::status;
      CREATE TRIGGER quiet BEFORE UPDATE ON users FOR EACH ROW WHEN (old.state = 'new')
        EXECUTE FUNCTION suppress_redundant_updates_trigger()`,
  },
  'a column that a trigger uses changes its type': {
    base:
      'CREATE TRIGGER quiet BEFORE UPDATE OF name ON users FOR EACH ROW ' +
      'EXECUTE FUNCTION suppress_redundant_updates_trigger()',
    theirs: `DROP TRIGGER quiet ON users; ALTER TABLE users ALTER name TYPE text;
      CREATE TRIGGER quiet BEFORE UPDATE OF name ON users FOR EACH ROW
        EXECUTE FUNCTION suppress_redundant_updates_trigger()`,
  },
  'text to a new domain': {
    theirs: `CREATE DOMAIN word AS text CHECK (VALUE <> ''); ALTER TABLE users ALTER state TYPE word`,
  },
  'an array of text to an array of a new enum': {
    base: `ALTER TABLE users ADD states text[] DEFAULT '{new}'`,
    theirs:
      `${ENUM}; ALTER TABLE users ALTER states DROP DEFAULT, ALTER states TYPE status[] USING states::status[], ` +
      `ALTER states SET DEFAULT '{new}'`,
  },
  'an enum to text': {
    base: AS_ENUM,
    theirs:
      `ALTER TABLE users ALTER state DROP DEFAULT, ALTER state TYPE text, ALTER state SET DEFAULT 'new'; ` +
      'DROP TYPE status',
  },
  'an enum to another enum': {
    base: AS_ENUM,
    theirs: `CREATE TYPE phase AS ENUM ('new', 'done', 'gone');
      ALTER TABLE users ALTER state DROP DEFAULT, ALTER state TYPE phase USING state::text::phase, ALTER state
        SET DEFAULT 'new'; DROP TYPE status`,
  },
  'an enum is replaced to remove an unused label': {
    base: `CREATE TYPE status AS ENUM ('new', 'unused', 'done'); ${TO_ENUM}`,
    theirs: `CREATE TYPE status_new AS ENUM ('new', 'done'); ALTER TABLE users ALTER state DROP DEFAULT;
      ALTER TABLE users ALTER state TYPE status_new USING state::text::status_new;
        ALTER TYPE status RENAME TO status_old;
      ALTER TYPE status_new RENAME TO status; DROP TYPE status_old; ALTER TABLE users ALTER state SET DEFAULT 'new'`,
  },
  'a new column of a new enum': { theirs: `${ENUM}; ALTER TABLE users ADD phase status NOT NULL DEFAULT 'new'` },
  'text to jsonb': {
    base: `ALTER TABLE users ADD data text DEFAULT '{}'`,
    theirs:
      'ALTER TABLE users ALTER data DROP DEFAULT, ALTER data TYPE jsonb USING data::jsonb, ALTER data ' +
      `SET DEFAULT '{}'`,
  },
  'text to int, with its pattern index dropped': {
    base:
      `ALTER TABLE users ADD code varchar(5) DEFAULT '1'; ` +
      'CREATE INDEX code_like ON users (code varchar_pattern_ops)',
    theirs:
      'DROP INDEX code_like; ALTER TABLE users ALTER code DROP DEFAULT, ALTER code TYPE int USING code::int, ' +
      'ALTER code SET DEFAULT 1',
  },
  'varchar to text, with its pattern index replaced': {
    base: 'CREATE INDEX name_like ON users (name varchar_pattern_ops)',
    theirs:
      'DROP INDEX name_like; ALTER TABLE users ALTER name TYPE text; ' +
      'CREATE INDEX name_like ON users (name text_pattern_ops)',
  },
};

const KEYS: Readonly<Record<string, ToolMigration>> = {
  'a new join table with a unique constraint': { theirs: BY_CONSTRAINT },
  'a new join table with a unique index and foreign keys': {
    theirs:
      `${BY_INDEX}; CREATE INDEX ON link (b); ALTER TABLE link ADD FOREIGN KEY (a) REFERENCES users, ` +
      'ADD FOREIGN KEY (b) REFERENCES posts',
  },
  'a new table with two unique constraints': {
    theirs: `${LINK}, CONSTRAINT z UNIQUE (a), CONSTRAINT y UNIQUE (b)); INSERT INTO link VALUES (1, 2), (2, 1)`,
  },
  'a new partitioned table with a unique constraint': {
    theirs: `${LINK}, UNIQUE (a, b)) PARTITION BY HASH (a);
      CREATE TABLE link_0 PARTITION OF link FOR VALUES WITH (MODULUS 1, REMAINDER 0); ${LINK_ROWS}`,
  },
  'a unique index becomes the primary key': {
    base: BY_INDEX,
    theirs: `ALTER TABLE link ADD CONSTRAINT link_pkey PRIMARY KEY (a, b); DROP INDEX link_key; ${LINK_WRITES}`,
    ours: OTHER_LINK,
  },
  'a unique index becomes a constraint': {
    base: BY_INDEX,
    theirs: `ALTER TABLE link ADD CONSTRAINT link_key UNIQUE USING INDEX link_key; ${LINK_WRITES}`,
    ours: OTHER_LINK,
  },
  'a unique constraint is replaced under another name and order': {
    base: BY_CONSTRAINT,
    theirs: `ALTER TABLE link DROP CONSTRAINT link_key, ADD CONSTRAINT link_uniq UNIQUE (b, a); ${LINK_WRITES}`,
    ours: OTHER_LINK,
  },
  'a unique constraint is dropped': {
    base: BY_CONSTRAINT,
    theirs: `ALTER TABLE link DROP CONSTRAINT link_key; ${LINK_WRITES}; INSERT INTO link VALUES (1, 1)`,
    ours: OTHER_LINK,
  },
  'a unique constraint gains a column': {
    base: BY_CONSTRAINT,
    theirs: `ALTER TABLE link ADD c int NOT NULL DEFAULT 0, DROP CONSTRAINT link_key, ADD CONSTRAINT link_key UNIQUE (a,
      b, c);
      ${LINK_WRITES}; INSERT INTO link VALUES (1, 1, NULL, 1)`,
    ours: OTHER_LINK,
  },
  'a column of a unique constraint becomes nullable': {
    base: BY_CONSTRAINT,
    theirs: `ALTER TABLE link ALTER b DROP NOT NULL; ${LINK_WRITES}; INSERT INTO link VALUES (1, NULL)`,
    ours: OTHER_LINK,
  },
  'a table without a key gains a unique constraint': {
    base: `${LINK}); ${LINK_ROWS}, (1, 2)`,
    theirs: `${LINK_WRITES}; ALTER TABLE link ADD UNIQUE (a, b)`,
    ours: OTHER_LINK,
  },
  'a join table gains an id': {
    base: BY_CONSTRAINT,
    theirs: `ALTER TABLE link ADD id bigserial PRIMARY KEY; ${LINK_WRITES}`,
  },
  'a join table gains a second unique constraint, and loses the first': {
    base:
      `${BY_CONSTRAINT}; ALTER TABLE link ADD token int; UPDATE link SET token = 10 * a + b; ` +
      'ALTER TABLE link ALTER token SET NOT NULL',
    theirs:
      `ALTER TABLE link ADD UNIQUE (token), DROP CONSTRAINT link_key; UPDATE link SET note = 'x' ` + 'WHERE token = 11',
    ours: 'INSERT INTO link VALUES (9, 9, NULL, 99)',
  },
  'the target makes a unique index the primary key': {
    base: BY_INDEX,
    theirs: LINK_WRITES,
    ours: 'ALTER TABLE link ADD PRIMARY KEY (a, b); DROP INDEX link_key',
  },
  'the target drops a unique constraint': {
    base: BY_CONSTRAINT,
    theirs: LINK_WRITES,
    ours: `ALTER TABLE link DROP CONSTRAINT link_key; ${OTHER_LINK}; ${OTHER_LINK}`,
  },
  'the target adds a primary key beside a unique constraint': {
    base: BY_CONSTRAINT,
    theirs: LINK_WRITES,
    ours: 'ALTER TABLE link ADD c int NOT NULL DEFAULT 0, ADD PRIMARY KEY (a, b, c)',
  },
  'the target adds a unique constraint to a table without a key': {
    base: `${LINK}); ${LINK_ROWS}`,
    theirs: LINK_WRITES,
    ours: 'ALTER TABLE link ADD UNIQUE (a, b)',
  },
};

const NEW_TABLES: Readonly<Record<string, ToolMigration>> = {
  'CREATE TABLE AS': { theirs: 'CREATE TABLE copy AS SELECT id, email FROM users WHERE id < 100' },
  'SELECT INTO, and then a key': {
    theirs: 'SELECT id, email INTO copy FROM users WHERE id < 100; ALTER TABLE copy ADD PRIMARY KEY (id)',
  },
  'LIKE INCLUDING ALL': {
    theirs: 'CREATE TABLE copy (LIKE users INCLUDING ALL); INSERT INTO copy SELECT * FROM users WHERE id < 100',
  },
  'a table of a new type': {
    theirs:
      'CREATE TYPE pair AS (a int, b text); CREATE TABLE pairs OF pair (PRIMARY KEY (a)); INSERT INTO pairs ' +
      `VALUES (1, 'x')`,
  },
  'a table that inherits': {
    theirs: `CREATE TABLE drafts (due date) INHERITS (posts); INSERT INTO drafts VALUES (50, 1, 'draft', '2026-01-01')`,
  },
  'a table with an identity and a generated column': {
    theirs: `CREATE TABLE sums (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, twice int GENERATED ALWAYS
      AS (n * 2) STORED, n int);
      INSERT INTO sums (n) VALUES (1), (2)`,
  },
  'a table with a deferrable key': {
    theirs:
      'CREATE TABLE places (n int PRIMARY KEY DEFERRABLE, m int NOT NULL UNIQUE); INSERT INTO places VALUES (1, 1)',
  },
  'tables that refer to each other': {
    theirs: `CREATE TABLE a (id int PRIMARY KEY, b int); CREATE TABLE b (code int NOT NULL UNIQUE, a int REFERENCES a);
      INSERT INTO a VALUES (1, 2); INSERT INTO b VALUES (2, 1); ALTER TABLE a ADD FOREIGN KEY (b) REFERENCES b (code)`,
  },
  'a table with two levels of partitions': {
    theirs: `CREATE TABLE events (id int, day int, PRIMARY KEY (id, day)) PARTITION BY RANGE (day);
      CREATE TABLE early PARTITION OF events FOR VALUES FROM (0) TO (10) PARTITION BY HASH (id);
      CREATE TABLE early_0 PARTITION OF early FOR VALUES WITH (MODULUS 1, REMAINDER 0);
      CREATE TABLE late PARTITION OF events DEFAULT; CREATE INDEX ON events (day); INSERT INTO events VALUES (1, 1),
        (2, 20)`,
  },
  'a table that is filled, and then attached': {
    theirs: `CREATE TABLE events (id int NOT NULL, day int NOT NULL, UNIQUE (id, day)) PARTITION BY RANGE (day);
      CREATE TABLE early (day int NOT NULL, id int NOT NULL); INSERT INTO early VALUES (1, 2);
      ALTER TABLE events ATTACH PARTITION early FOR VALUES FROM (0) TO (10)`,
  },
  'a table with an exclusion constraint and options': {
    theirs:
      'CREATE TABLE slots (during int4range, EXCLUDE USING gist (during WITH &&)) WITH (fillfactor = 70); ' +
      `INSERT INTO slots VALUES ('[1,2)')`,
  },
  'an unlogged table that is set logged': {
    theirs:
      'CREATE UNLOGGED TABLE loaded (n int NOT NULL UNIQUE); INSERT INTO loaded VALUES (1); ' +
      'ALTER TABLE loaded SET LOGGED',
  },
};

/** Target changes that touch none of the columns that the cases in `CONVERSIONS` change. */
const OTHER_CELLS = `UPDATE users SET name = 'ours' WHERE id = 1; UPDATE posts SET title = 'ours' WHERE id = 1`;
const TOTAL = 'ALTER TABLE users ADD total numeric GENERATED ALWAYS AS (price * 2) STORED';
const ENUM_PROPERTIES = `COMMENT ON TYPE status IS 'of a user'; REVOKE ALL ON TYPE status FROM PUBLIC`;
const replacedEnum = (labels: string, using: string): string => `ALTER TYPE status RENAME TO status_old;
  CREATE TYPE status AS ENUM (${labels}); ALTER TABLE users ALTER state DROP DEFAULT;
  ALTER TABLE users ALTER state TYPE status USING (${using})::status, ALTER state SET DEFAULT 'new';
    DROP TYPE status_old`;

export const CONVERSIONS: Readonly<Record<string, ToolMigration>> = {
  'an enum loses a label that rows used': {
    base: `${AS_ENUM}; CREATE VIEW states AS SELECT id FROM users`,
    theirs: `UPDATE users SET state = 'new'; ${replacedEnum(`'new'`, 'state::text')}`,
  },
  'an enum is replaced, and rows move to a new label': {
    base: AS_ENUM,
    theirs: replacedEnum(`'closed', 'new'`, `replace(state::text, 'done', 'closed')`),
  },
  'an enum is replaced by one with a new label in place of the last': {
    base: AS_ENUM,
    theirs: replacedEnum(`'new', 'closed'`, `replace(state::text, 'done', 'closed')`),
  },
  'an enum with a comment and without public usage is replaced': {
    base: `${AS_ENUM}; ${ENUM_PROPERTIES}`,
    theirs: `${replacedEnum(`'done', 'new'`, 'state::text')}; ${ENUM_PROPERTIES}`,
  },
  'numbers become a new enum': {
    base: 'ALTER TABLE users ADD level int NOT NULL DEFAULT 0; UPDATE users SET level = id - 1',
    theirs:
      `${ENUM}; ALTER TABLE users ALTER level DROP DEFAULT, ALTER level TYPE status ` +
      'USING (enum_range(NULL::status))[level + 1]',
    ours: OTHER_CELLS,
  },
  'text becomes a new enum with other labels': {
    theirs: `CREATE TYPE status AS ENUM ('NEW', 'DONE');
      ALTER TABLE users ALTER state DROP DEFAULT, ALTER state TYPE status USING upper(state)::status`,
    ours: OTHER_CELLS,
  },
  'a number becomes jsonb': {
    theirs: 'ALTER TABLE users ALTER price TYPE jsonb USING to_jsonb(price)',
    ours: OTHER_CELLS,
  },
  'a column is dropped and added with another type': {
    theirs: `ALTER TABLE users DROP seen, ADD seen boolean NOT NULL DEFAULT false`,
    rewrites: 'users',
    ours: OTHER_CELLS,
  },
  'a column of a table without a key is converted': {
    base: `CREATE TABLE log (line text, n int); INSERT INTO log VALUES ('a', 1), ('a', 1), ('b', 2)`,
    theirs: 'ALTER TABLE log ALTER line TYPE int USING ascii(line)',
  },
  'int keys become text': {
    theirs: `ALTER TABLE posts DROP CONSTRAINT posts_author_fkey, ALTER author TYPE text;
      ALTER TABLE users ALTER id DROP DEFAULT, ALTER id TYPE text; DROP SEQUENCE users_id_seq;
      ALTER TABLE posts ADD FOREIGN KEY (author) REFERENCES users`,
  },
  'int keys become uuid': {
    theirs: `ALTER TABLE posts DROP CONSTRAINT posts_author_fkey, ALTER author TYPE uuid USING md5(author::text)::uuid;
      ALTER TABLE users ALTER id DROP DEFAULT, ALTER id TYPE uuid USING md5(id::text)::uuid;
      ALTER TABLE posts ADD FOREIGN KEY (author) REFERENCES users`,
    ours: `UPDATE posts SET title = 'ours' WHERE id = 1`,
  },
  'a generated column gets another expression': {
    base: `${TOTAL}; CREATE INDEX ON users (total); CREATE VIEW totals AS SELECT total FROM users`,
    theirs: `DROP VIEW totals; ALTER TABLE users DROP total; ${TOTAL.replace('* 2', '* 3')};
      CREATE INDEX ON users (total); CREATE VIEW totals AS SELECT total FROM users`,
  },
  'a generated column loses its expression': {
    base: TOTAL,
    theirs:
      'UPDATE users SET price = 7 WHERE id = 1; ALTER TABLE users ALTER total DROP EXPRESSION; ' +
      'UPDATE users SET total = 0 WHERE id = 2',
    ours: `INSERT INTO users (id, email, price) VALUES (100, 'c@x', 5)`,
  },
  'a column becomes generated': {
    base: 'ALTER TABLE users ADD total numeric; UPDATE users SET total = 1',
    theirs: `ALTER TABLE users DROP total; ${TOTAL}`,
  },
  'a column that a generated column reads gets another type': {
    base: TOTAL,
    theirs: `ALTER TABLE users DROP total; ALTER TABLE users ALTER price TYPE numeric(9, 3); ${TOTAL}`,
  },
  'a table becomes partitioned': {
    theirs: `CREATE TABLE posts_new (LIKE posts INCLUDING DEFAULTS) PARTITION BY RANGE (id);
      CREATE TABLE posts_all PARTITION OF posts_new DEFAULT; INSERT INTO posts_new TABLE posts;
      ALTER SEQUENCE posts_id_seq OWNED BY posts_new.id; DROP TABLE posts; ALTER TABLE posts_new RENAME TO posts;
      ALTER TABLE posts ADD PRIMARY KEY (id), ADD FOREIGN KEY (author) REFERENCES users`,
    ours: `INSERT INTO users (id, email) VALUES (100, 'c@x')`,
  },
  'a table with two parents': {
    theirs:
      'CREATE TABLE z (day date); CREATE TABLE a (n int) INHERITS (posts, z); ' +
      `INSERT INTO a VALUES (50, 1, 'x', '2026-01-01', 1)`,
  },
  'a unique constraint is dropped while the target adds a column': {
    base: BY_CONSTRAINT,
    theirs: `ALTER TABLE link DROP CONSTRAINT link_key; ${LINK_WRITES}`,
    ours: 'ALTER TABLE link ADD weight int; UPDATE link SET weight = 1 WHERE (a, b) = (2, 1)',
  },
  'the target replaces a unique constraint with an id': {
    base: BY_CONSTRAINT,
    theirs: LINK_WRITES,
    ours: 'ALTER TABLE link DROP CONSTRAINT link_key, ADD id serial PRIMARY KEY',
  },
};

const WITHOUT_ENUM = 'ALTER TABLE users ALTER state DROP DEFAULT, ALTER state TYPE text; DROP TYPE status';
const COPY_OF_POSTS =
  'INSERT INTO copy SELECT id, author, title FROM posts; DROP TABLE posts; ALTER TABLE copy RENAME TO posts';

/** Migrations in which the order of the statements matters. */
const STEPS: Readonly<Record<string, ToolMigration>> = {
  'a check gets stricter after an update': {
    base: 'ALTER TABLE users ADD CONSTRAINT dear CHECK (price > 0)',
    theirs:
      'UPDATE users SET price = 5 WHERE id < 9; ALTER TABLE users DROP CONSTRAINT dear, ' +
      'ADD CONSTRAINT dear CHECK (price > 2)',
  },
  'a check is validated after an update': {
    base: 'ALTER TABLE users ADD CONSTRAINT dear CHECK (price > 2) NOT VALID',
    theirs: 'UPDATE users SET price = 5 WHERE id < 9; ALTER TABLE users VALIDATE CONSTRAINT dear',
  },
  'a unique constraint loses a column after a delete': {
    base: BY_CONSTRAINT,
    theirs:
      'DELETE FROM link WHERE b = 2; ALTER TABLE link DROP CONSTRAINT link_key, ADD CONSTRAINT link_key UNIQUE (a)',
    ours: `UPDATE link SET note = 'ours' WHERE a = 2`,
  },
  'a primary key gains a column that an update fills': {
    theirs: `ALTER TABLE posts ADD tenant int; UPDATE posts SET tenant = 1;
      ALTER TABLE posts DROP CONSTRAINT posts_pkey, ADD PRIMARY KEY (tenant, id)`,
  },
  'a table gains its first key, and both sides update a row': {
    base: `${LINK}, weight int); ${LINK_ROWS}`,
    theirs: `${LINK_WRITES}; ALTER TABLE link ADD UNIQUE (a, b)`,
    ours: 'UPDATE link SET weight = 1 WHERE a = 2',
  },
  'the primary key is dropped with its column, and both sides update a row': {
    theirs: 'UPDATE users SET price = 9 WHERE id = 1; ALTER TABLE users DROP id CASCADE',
    ours: OTHER_CELLS,
  },
  'a domain becomes NOT NULL after an update': {
    base: 'CREATE DOMAIN rank AS int; ALTER TABLE posts ADD rank rank',
    theirs: 'UPDATE posts SET rank = 1; ALTER DOMAIN rank SET NOT NULL',
  },
  'a new domain has a default of a new enum': {
    theirs: `${ENUM}; CREATE DOMAIN phase AS status DEFAULT 'new'; ALTER TABLE users ADD phase phase`,
  },
  'a new domain with a check is used in an array and a composite': {
    theirs: `CREATE DOMAIN rank AS int CHECK (VALUE > 0); CREATE TYPE ranked AS (rank rank);
      ALTER TABLE users ADD ranks rank[] DEFAULT '{1}'; CREATE TABLE best (one ranked)`,
  },
  'an enum becomes a lookup table of the same name': {
    base: AS_ENUM,
    theirs: `${WITHOUT_ENUM}; CREATE TABLE status (name text PRIMARY KEY); INSERT INTO status VALUES ('new'), ('done');
      ALTER TABLE users ADD FOREIGN KEY (state) REFERENCES status`,
  },
  'an enum becomes a domain of the same name': {
    base: AS_ENUM,
    theirs: `${WITHOUT_ENUM}; CREATE DOMAIN status AS text; ALTER TABLE users ALTER state TYPE status`,
  },
  'a domain is replaced by one over another type': {
    base: 'CREATE DOMAIN label AS varchar(10); ALTER TABLE users ALTER name TYPE label',
    theirs:
      'ALTER DOMAIN label RENAME TO old; CREATE DOMAIN label AS text; ALTER TABLE users ALTER name TYPE label; ' +
      'DROP DOMAIN old',
  },
  'a key becomes bigint, and both sides insert and delete rows': {
    base: 'INSERT INTO posts (author) SELECT 1 FROM generate_series(1, 5)',
    theirs: 'ALTER TABLE posts ALTER id TYPE bigint; DELETE FROM posts WHERE id = 3; INSERT INTO posts VALUES (50, 2)',
    ours: 'DELETE FROM posts WHERE id = 4; INSERT INTO posts VALUES (60, 1)',
  },
  'the index of a replica identity is dropped': {
    theirs:
      'ALTER TABLE posts REPLICA IDENTITY USING INDEX posts_pkey; ALTER TABLE posts DROP CONSTRAINT posts_pkey, ' +
      'ADD PRIMARY KEY (id)',
  },
  'a table is replaced by a copy': {
    theirs:
      'CREATE TABLE copy (LIKE posts INCLUDING ALL); ALTER SEQUENCE posts_id_seq OWNED BY copy.id; ' +
      `${COPY_OF_POSTS}`,
  },
  'a table is replaced by a copy without a key': {
    theirs: `CREATE TABLE copy AS TABLE posts WITH NO DATA; ${COPY_OF_POSTS}`,
  },
  'a table is dropped and created with other columns': {
    theirs:
      'DROP TABLE posts; CREATE TABLE posts (id uuid PRIMARY KEY, body jsonb NOT NULL); INSERT INTO posts ' +
      `VALUES (md5('a')::uuid, '{}')`,
    ours: `UPDATE users SET name = 'ours'`,
  },
  'a new table declares a column that it inherits': {
    theirs: `CREATE TABLE drafts (title text NOT NULL DEFAULT 'x', due date, PRIMARY KEY (id)) INHERITS (posts);
      INSERT INTO drafts (id, author) VALUES (50, 1)`,
  },
  'an inherited column gains an identity, and another loses one': {
    base: `CREATE TABLE parent (id int NOT NULL); CREATE TABLE gains () INHERITS (parent);
      CREATE TABLE loses () INHERITS (parent);
      ALTER TABLE loses ALTER id ADD GENERATED ALWAYS AS IDENTITY`,
    theirs: `ALTER TABLE gains ALTER id ADD GENERATED BY DEFAULT AS IDENTITY (START 51); INSERT INTO gains DEFAULT
      VALUES;
      ALTER TABLE loses ALTER id DROP IDENTITY`,
  },
  'a table gains a parent, and another loses one': {
    base: `CREATE TABLE titled (title text); CREATE TABLE drafts () INHERITS (titled); INSERT INTO drafts VALUES ('x')`,
    theirs: 'ALTER TABLE posts INHERIT titled; ALTER TABLE drafts NO INHERIT titled',
  },
  'rows move from the default partition to a new one': {
    base: `CREATE TABLE events (day int PRIMARY KEY, note text) PARTITION BY RANGE (day);
      CREATE TABLE rest PARTITION OF events DEFAULT; INSERT INTO events VALUES (1), (20)`,
    theirs: `CREATE TABLE early (LIKE events); WITH moved AS (DELETE FROM rest WHERE day < 10
      RETURNING *) INSERT INTO early TABLE moved;
      ALTER TABLE events ATTACH PARTITION early FOR VALUES FROM (0) TO (10)`,
    ours: `INSERT INTO events VALUES (30); UPDATE events SET note = 'ours' WHERE day = 20`,
  },
};

export const TOOL_MIGRATIONS = { ...TYPES, ...KEYS, ...NEW_TABLES, ...CONVERSIONS, ...STEPS };
