/** Tests that after random changes of rows and schema, a refreshed masked copy has the same dump as a new one. */
import assert from 'node:assert/strict';
import { after, before, test } from 'node:test';
import { rounds, slow } from '../../test/extent.ts';
import type { MaskRule } from '../api/masks/rules.ts';
import { rulesOf, Servers, type ShortRules } from '../../test/harness/masks/masked-copies.ts';

const SEED = Number(process.env['STRATA_TEST_SEED'] ?? Math.floor(Math.random() * 1e6));
/** Each schema gets its own random changes, so that one refresh tests many combinations. */
const SCHEMAS = ['a', 'b', 'c', 'd', 'e', 'f'];

const SCHEMA = `
  CREATE TYPE mood AS ENUM ('up', 'down');
  CREATE FUNCTION twice(int) RETURNS int IMMUTABLE LANGUAGE sql RETURN $1 * 2;
  CREATE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END';
  CREATE TABLE users (id serial PRIMARY KEY, email varchar(60) NOT NULL UNIQUE, name text, mood mood DEFAULT 'up',
    twice int GENERATED ALWAYS AS (id * 2) STORED, CHECK (name::varchar IN ('x', 'y') OR true));
  CREATE TABLE events (id int, day int, who int REFERENCES users ON DELETE CASCADE, note text, PRIMARY KEY (id, day))
    PARTITION BY RANGE (day);
  CREATE TABLE events_0 PARTITION OF events FOR VALUES FROM (0) TO (10) PARTITION BY HASH (id);
  CREATE TABLE events_0a PARTITION OF events_0 FOR VALUES WITH (MODULUS 2, REMAINDER 0);
  CREATE TABLE events_0b PARTITION OF events_0 FOR VALUES WITH (MODULUS 2, REMAINDER 1);
  CREATE TABLE events_rest PARTITION OF events DEFAULT;
  CREATE INDEX ON events (who);
  CREATE TRIGGER nothing BEFORE INSERT ON events FOR EACH ROW EXECUTE FUNCTION nothing();
  CREATE TABLE moved (id int PRIMARY KEY, n int) PARTITION BY HASH (id);
  CREATE TABLE moved_0 PARTITION OF moved FOR VALUES WITH (MODULUS 2, REMAINDER 0);
  CREATE TABLE moved_1 PARTITION OF moved FOR VALUES WITH (MODULUS 2, REMAINDER 1);
  CREATE TABLE log (n int NOT NULL, line text, spot point); CREATE TABLE old_log () INHERITS (log);
  CREATE VIEW happy AS SELECT id, email FROM users WHERE mood = 'up';
  CREATE MATERIALIZED VIEW counts AS SELECT happy.id, count(*) FROM happy JOIN events ON who = happy.id GROUP BY 1;
  CREATE UNIQUE INDEX ON counts (id);
  CREATE MATERIALIZED VIEW lines AS SELECT count(*) FROM log;
  INSERT INTO users (email, name) SELECT 'u' || n || '@corp.com', 'Name ' || n FROM generate_series(1, 300) AS n;
  INSERT INTO events SELECT n, n % 40, n % 300 + 1, E'a\\tb\\\\' || n FROM generate_series(1, 600) AS n;
  INSERT INTO moved SELECT n, 0 FROM generate_series(1, 300) AS n;
  INSERT INTO log SELECT n % 9, 'é' || n % 5, point(n % 2, 0.1) FROM generate_series(1, 500) AS n;
  INSERT INTO old_log SELECT * FROM log LIMIT 20`;

/** `#` stands for a number that is used only once, and `?` for a random number below 7. */
const ROW_CHANGES = [
  `INSERT INTO users (email, name) SELECT 'n#.' || n || '@corp.com', NULL FROM generate_series(0, ?) AS n`,
  `UPDATE users SET name = 'Renamed #', mood = 'down' WHERE id % 23 = ?`,
  `DELETE FROM users WHERE id % 61 = ?`,
  `UPDATE users SET email = '-' || email WHERE id IN (10, 11);
   UPDATE users AS u SET email = substr(o.email, 2) FROM users AS o WHERE u.id IN (10, 11) AND o.id = 21 - u.id`,
  `UPDATE events SET day = (day + 7) % 40 WHERE id % 17 = ?`,
  `UPDATE moved SET id = id + 1000 * #, n = # WHERE id % 19 = ?`,
  `DELETE FROM ONLY log WHERE ctid IN (SELECT ctid FROM ONLY log WHERE n = ? LIMIT 7)`,
  `INSERT INTO log VALUES (?, NULL, NULL), (?, '', NULL), (?, '', NULL)`,
  `UPDATE log SET line = NULL WHERE n = ?`,
  `TRUNCATE old_log`,
  `CLUSTER users USING users_pkey`,
  `SELECT lo_from_bytea(0, 'object #')`,
  `SELECT lo_put(min(oid), ?, '#') FROM pg_largeobject_metadata`,
  `SELECT lo_unlink(max(oid)) FROM pg_largeobject_metadata`,
];

const SCHEMA_CHANGES = [
  `ALTER TABLE users ADD extra_# text; UPDATE users SET extra_# = 'extra' WHERE id % 7 = ?`,
  `ALTER TABLE events ADD extra_# text NOT NULL DEFAULT 'the default'`,
  `ALTER TABLE log ADD kept_# int DEFAULT ?`,
  `ALTER TABLE users ADD kept_# timestamptz NOT NULL DEFAULT now()`,
  `ALTER TABLE users ADD kept_# text COLLATE "C" DEFAULT 'a, b'; ALTER TABLE users ALTER kept_# SET DEFAULT 'c'`,
  `ALTER TABLE moved ADD kept_# serial`,
  `ALTER TABLE events ADD extra_# int[] NOT NULL DEFAULT '{1,#}'; ALTER TABLE events ALTER extra_# DROP DEFAULT`,
  `ALTER TABLE ONLY events ALTER who SET DEFAULT ?`,
  `ALTER TABLE events ALTER who SET DEFAULT ?, ADD CHECK (day <> -#)`,
  `ALTER TABLE users ALTER email DROP NOT NULL, ALTER mood DROP DEFAULT`,
  `ALTER TABLE events DROP note`,
  `ALTER TABLE users DROP name`,
  `ALTER TABLE moved ALTER n TYPE bigint USING n + #`,
  `ALTER TABLE moved RENAME n TO kept_#`,
  `ALTER TABLE log ALTER n SET DEFAULT #`,
  `ALTER TABLE users ALTER mood SET NOT NULL`,
  `ALTER TABLE users ADD CHECK (id <> -#)`,
  `ALTER TYPE mood ADD VALUE 'm#'`,
  `CREATE TABLE events_# (LIKE events); WITH old AS (DELETE FROM events WHERE day = 1? RETURNING *)
   INSERT INTO events_# TABLE old; ALTER TABLE events ATTACH PARTITION events_# FOR VALUES FROM (10) TO (20)`,
  `CREATE TABLE events_# PARTITION OF events FOR VALUES FROM (#00) TO (#01); INSERT INTO events VALUES (1, #00)`,
  `DROP TABLE events_0`,
  `ALTER TABLE moved DETACH PARTITION moved_1;
   CREATE TABLE moved_1a PARTITION OF moved FOR VALUES WITH (MODULUS 4, REMAINDER 1);
   CREATE TABLE moved_1b PARTITION OF moved FOR VALUES WITH (MODULUS 4, REMAINDER 3);
   INSERT INTO moved TABLE moved_1; DROP TABLE moved_1`,
  `ALTER TABLE events DETACH PARTITION events_rest; DROP TABLE events_rest`,
  `CREATE INDEX ON events (twice(day))`,
  `DROP INDEX events_who_idx`,
  `CREATE INDEX ON log (n)`,
  `CREATE UNIQUE INDEX ON users (name, id)`,
  `CREATE OR REPLACE FUNCTION twice(int) RETURNS int IMMUTABLE COST # LANGUAGE sql RETURN $1 * 2`,
  `CREATE OR REPLACE FUNCTION nothing() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; /* # */ END'`,
  `CREATE OR REPLACE VIEW happy AS SELECT id, email FROM users WHERE id > ?`,
  `CREATE TABLE new_# (kept_# int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, extra_# int REFERENCES users);
   INSERT INTO new_# (extra_#) SELECT min(id) FROM users`,
  `DROP TABLE old_log`,
  `GRANT SELECT (email), UPDATE ON users TO "the reader"`,
  `REVOKE UPDATE ON users FROM "the reader"; REVOKE EXECUTE ON FUNCTION twice FROM PUBLIC`,
  `GRANT SELECT ON ALL TABLES IN SCHEMA @ TO "the reader" WITH GRANT OPTION; GRANT USAGE ON SCHEMA @ TO PUBLIC`,
  `ALTER DEFAULT PRIVILEGES IN SCHEMA @ GRANT SELECT ON TABLES TO "the reader"`,
  `COMMENT ON TABLE users IS 'it''s #'; COMMENT ON COLUMN users.email IS NULL`,
  `COMMENT ON COLUMN users.email IS E'\\\\ #'`,
  `ALTER TABLE users ENABLE ROW LEVEL SECURITY; CREATE POLICY p# ON users USING (id > ?)`,
  `ALTER SEQUENCE users_id_seq INCREMENT 1?`,
  `REFRESH MATERIALIZED VIEW lines WITH NO DATA`,
];

/** The schemas that have conditional rules and filters. Each round moves the time by a day. */
const CONDITIONAL = ['d', 'e', 'f'];
const DAY = `(current_date - date '2000-01-01')`;
const FILTERS = { events: `(day + ${DAY}) % 5 < 3`, moved: 'id % 3 <> 0', log: `n <> ${DAY} % 9`, old_log: 'true' };
const either = (when: string, rule: MaskRule, otherwise: MaskRule): MaskRule => ({
  ...{ kind: 'cases', cases: [{ when, rule }], otherwise },
});
const CONDITIONAL_RULES: Readonly<Record<string, MaskRule>> = {
  email: either(`mood = 'up'`, { kind: 'keep' }, { kind: 'sql', expression: 'upper(email)', mask: { kind: 'email' } }),
  note: either('day % 2 = 0', { kind: 'keep' }, { kind: 'hash' }),
  line: either('n > 5', { kind: 'constant', value: 'a\tb' }, { kind: 'text' }),
  who: either('id % 4 = 0', { kind: 'null' }, { kind: 'hash' }),
};

const servers = new Servers();
before(() => servers.start());
after(() => servers.stop());

test(`after random changes, a refreshed masked copy equals a new one (seed ${SEED})`, slow(), async (t) => {
  let state = SEED;
  const below = (count: number): number =>
    (((state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0) / 2 ** 32) * count) | 0;
  const inSchema = (schema: string, sql: string): string =>
    `SET search_path = ${schema}; ${sql.replaceAll(' @ ', ` ${schema} `)}`;
  const copy = await servers.create(
    SCHEMAS.map((name) => `CREATE SCHEMA ${name}; ${inSchema(name, SCHEMA)}`).join(';'),
  );
  const rules = async () => {
    const short: Record<string, Record<string, (ShortRules[string] & object)[string]>> = {};
    for (const { schema, name, columns } of (await copy.inspect({ databases: [] })).tables) {
      const known = {
        id: name === 'events' ? 'keep' : 'hash',
        email: 'email',
        name: 'name',
        note: 'hash',
        line: 'text',
      } as const;
      const isConditional = CONDITIONAL.includes(schema);
      const extra = isConditional && name === 'users' ? either('id > 99', { kind: 'keep' }, { kind: 'hash' }) : 'hash';
      const ruleOf = (column: string) =>
        (isConditional ? CONDITIONAL_RULES[column] : undefined) ??
        (column.startsWith('extra') ? extra : (known[column as 'id'] ?? 'keep'));
      short[`${schema}.${name}`] = Object.fromEntries(columns.map((column) => [column.name, ruleOf(column.name)]));
    }
    const filters = CONDITIONAL.flatMap((schema) =>
      Object.entries(FILTERS).flatMap(([name, condition]) =>
        short[`${schema}.${name}`] ? { schema, name, condition } : [],
      ),
    );
    return rulesOf(short, { filters, largeObjects: 'keep', comments: 'keep' });
  };
  await copy.fill(await rules());
  let number = 0;
  for (let round = 0; round < rounds(0, 30); round++) {
    const applied: string[] = [];
    for (const schema of SCHEMAS) {
      for (let step = 0; step < 8; step++) {
        const changes = round > 0 && step % 3 === 1 ? SCHEMA_CHANGES : ROW_CHANGES;
        const chosen = changes[below(changes.length)]!.replaceAll('#', String(++number));
        const sql = inSchema(
          schema,
          chosen.replaceAll('?', () => String(below(7))),
        );
        // A change fails if an earlier one has removed its object.
        await copy.inSource(sql).then(
          () => applied.push(sql),
          () => {},
        );
      }
    }
    assert(applied.length > SCHEMAS.length * 3, 'most changes apply');
    const script = applied.join('\n');
    copy.nowMs += 86_400_000;
    const result = await copy
      .tryRefresh({ rules: await rules() })
      .catch((error: Error) => assert.fail(`${error.stack}\n${script}`));
    assert(!('needsCopy' in result), `${JSON.stringify(result)}\n${script}`);
    t.diagnostic(`${result.writtenRowCount} rows written, ${result.copiedTables.length} tables copied`);
    await copy.assertFresh(script);
  }
});
