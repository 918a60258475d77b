/**
 * A test schema with column types that are hard to combine across shards, and random scatter reads whose results are
 * deterministic.
 */
import type { Random } from '../plan/random-statements.test-data.ts';

export const DECLARATION = {
  key: 'k',
  sharded: [],
  reference: ['r'],
  unsharded: ['u'],
  functions: ['confirmed', 'add_up', 'is_filled', 'is_alike', 'rank_of'],
};

export const SCHEMA = `
  CREATE TYPE mood AS ENUM ('sad', 'ok', 'happy');
  CREATE DOMAIN code AS varchar(9) COLLATE "und-x-icu" CHECK (VALUE <> 'none');
  CREATE COLLATION caseless (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
  CREATE TABLE a (
    k int NOT NULL, id int PRIMARY KEY, x int2, big int8, n numeric, f float8, f4 real, cash money, t text,
    tc text COLLATE "C", ti text COLLATE "und-x-icu", tn text COLLATE caseless, nm name COLLATE "und-x-icu",
    ch char(4), d code, bits bit(3), span interval, at timestamptz, list int[], words text[] COLLATE "und-x-icu",
    m mood, j json, bytes bytea, twice int GENERATED ALWAYS AS (id * 2) STORED);
  CREATE TABLE empty (k int NOT NULL, x int);
  CREATE TABLE child () INHERITS (empty);
  CREATE TABLE parts (k int8 NOT NULL, id int) PARTITION BY RANGE (id);
  CREATE TABLE part PARTITION OF parts DEFAULT;
  CREATE TABLE guarded (k int NOT NULL, id int);
  CREATE TABLE linked (k int NOT NULL, id int);
  CREATE TABLE timed (k int NOT NULL, at timestamptz);
  CREATE TABLE r (x int, label text COLLATE "und-x-icu");
  CREATE TABLE u (x int);
  INSERT INTO r VALUES (1, 'a'), (2, 'B'), (2, 'c'), (9, 'D'), (NULL, NULL);
  CREATE VIEW of_a AS SELECT k, id FROM a;
  CREATE VIEW of_r AS SELECT x, count(*) AS total FROM r GROUP BY x;
  CREATE VIEW ratios AS SELECT k, id, x, id / x AS ratio FROM a;
  CREATE VIEW some_r AS SELECT x FROM r WHERE random() < 0.5;
  CREATE FUNCTION confirmed(int) RETURNS int STABLE RETURN 1;
  CREATE FUNCTION initcap(int) RETURNS int IMMUTABLE RETURN 1;
  CREATE AGGREGATE total(int) (sfunc = int4pl, stype = int);
  CREATE FUNCTION add_up(int, int) RETURNS int STABLE RETURN $1 + $2;
  CREATE AGGREGATE stable_total(int) (sfunc = add_up, stype = int);
  CREATE OPERATOR <+> (leftarg = int, rightarg = int, function = add_up);
  CREATE VIEW added AS SELECT k, id <+> 1 AS id FROM a;
  CREATE FUNCTION is_filled(text) RETURNS boolean STABLE RETURN $1 <> '';
  CREATE DOMAIN email AS text CHECK (is_filled(VALUE));
  CREATE TYPE grade AS ENUM ('low', 'high');
  CREATE FUNCTION rank_of(grade) RETURNS int STABLE RETURN 1;
  CREATE CAST (grade AS int) WITH FUNCTION rank_of AS IMPLICIT;
  CREATE TYPE pair AS (one int, other int);
  CREATE FUNCTION is_alike(pair, pair) RETURNS boolean STABLE RETURN true;
  CREATE OPERATOR = (leftarg = pair, rightarg = pair, function = is_alike);
  CREATE TABLE typed (k int NOT NULL, email email, level grade, levels grade[], place pair);
  ALTER TABLE guarded ENABLE ROW LEVEL SECURITY;
  ALTER TABLE linked ENABLE ROW LEVEL SECURITY;
  ALTER TABLE timed ENABLE ROW LEVEL SECURITY;
  CREATE POLICY own ON guarded USING (id > 20 * current_setting('app.rest')::int);
  ALTER TABLE typed ENABLE ROW LEVEL SECURITY;
  CREATE POLICY other_role ON typed TO pg_monitor USING (confirmed(k) = 1);
  CREATE POLICY other_command ON typed FOR INSERT WITH CHECK (confirmed(k) = 1);
  CREATE POLICY own ON linked USING (id IN (SELECT id FROM a));
  CREATE POLICY own ON timed USING (at < now());
  CREATE VIEW top_guarded AS SELECT * FROM guarded ORDER BY id LIMIT 5;
  GRANT SELECT ON guarded, top_guarded, typed TO reader`;

/** Returns SQL that inserts the test rows whose key `k` satisfies `condition`. */
export function rowsSql(condition: string, firstId: number): string {
  const word = (step: number): string =>
    `(ARRAY['a', 'B', 'b c', 'Z', 'é', '', NULL, 'it''s', E'\\\\N\\t\\n', 'NULL', '_z'])[1 + id * ${step} % 11]`;
  const keys =
    `FROM generate_series(${firstId}, ${firstId + 59}) id, LATERAL (SELECT id % 17 AS k) s ` + `WHERE ${condition}`;
  return `
    INSERT INTO a SELECT k, id, nullif(id % 5, 4), 9223372036854775807 - nullif(id % 7, 0),
      round(nullif(id % 13, 0) / 7.0, 1 + id % 13), id / 7.0, id / 3.0, nullif(id % 6, 0) * 1.37,
      ${word(1)}, ${word(2)}, ${word(3)}, (ARRAY['a', 'A', 'b', 'B'])[1 + id % 4], ${word(4)}, ${word(5)}, ${word(6)},
      nullif(id % 9, 8)::bit(3), make_interval(months => id % 4, days => -(id % 3), secs => nullif(id % 8, 0) / 7.0),
      timestamptz '2020-01-01 00:00:00.123456' + nullif(id % 19, 0) * interval '11 days', ARRAY[id % 3, nullif(id % 2,
        0)],
      ARRAY[${word(7)}], (enum_range(NULL::mood))[id % 4], format('{"a":  %s}', id)::json, int4send(id % 6) ${keys};
    INSERT INTO child SELECT k, id ${keys};
    INSERT INTO parts SELECT k, id ${keys};
    INSERT INTO guarded SELECT k, id ${keys};`;
}

const SORTABLE = 'a.k a.x big n f f4 cash t tc ti nm ch d bits span at list words m bytes'.split(' ');
const EXPRESSIONS = [
  '-a.x',
  'lower(ti)',
  't COLLATE "und-x-icu"',
  'ti COLLATE "C"',
  'coalesce(n, 0)',
  'list[2]',
  'm::text',
];
const SUMMABLE = ['a.x', 'id', 'big', 'n', 'span', 'n * a.x', 'id::int8'];
const COMPARABLE = SORTABLE.filter((column) => !['bits', 'bytes'].includes(column));
const CONDITIONS = [
  'true',
  'false',
  'a.k IN (1, 2, 3)',
  'a.x = 1 OR id > 40',
  `ti < 'b' AND (n IS NULL OR NOT m = 'ok')`,
  'a.x IN (SELECT x FROM r)',
  'NOT EXISTS (SELECT FROM r s WHERE s.x = a.x)',
  'id BETWEEN 7 AND 9',
];
const JOINS = [
  'a JOIN r ON r.x = a.x',
  'a LEFT JOIN r ON r.x = a.x',
  'r RIGHT JOIN a USING (x)',
  'r, a',
  'r LEFT JOIN a USING (x)',
  'a JOIN r USING (x) JOIN (SELECT id AS other FROM parts) p ON other = a.x + 1',
];

export function randomRead(random: Random): string {
  const pick = <T>(choices: readonly T[]): T => choices[random(choices.length)]!;
  const some = (most: number, make: () => string): string[] => Array.from({ length: random(most + 1) }, make);
  const direction = (): string => pick(['', ' ASC', ' DESC']) + pick(['', '', ' NULLS FIRST', ' NULLS LAST']);
  const isJoin = random(3) === 0;
  const from = `FROM ${isJoin ? pick(JOINS) : 'a'} WHERE ${pick(CONDITIONS)}`;
  const limits =
    pick(['', ' LIMIT 1', ' LIMIT 7', ' LIMIT ALL', ' LIMIT 0']) + pick(['', '', ' OFFSET 2', ' OFFSET 20']);
  const value = (): string => pick(random(4) === 0 ? EXPRESSIONS : SORTABLE);
  if (random(2) === 0) {
    const targets = [
      `${value()} AS ${pick(['one', 't', 'n'])}_`,
      ...some(3, value),
      ...some(1, () => pick(['a.*', 'j'])),
    ];
    if (random(6) === 0) return `SELECT ${targets.join(', ')} ${from}`;
    const keys = [...some(2, () => pick([value(), value(), '1']) + direction()), 'a.id', ...(isJoin ? ['label'] : [])];
    return `SELECT ${targets.join(', ')} ${from} ORDER BY ${keys.join(', ')}${limits}`;
  }
  const filter = (): string => (random(4) === 0 ? ` FILTER (WHERE ${pick(CONDITIONS)})` : '');
  const aggregate = (): string =>
    pick([
      `count(${pick(['*', value(), `DISTINCT ${value()}`])})`,
      `${pick(['sum', 'avg'])}(${pick(SUMMABLE)})`,
      `${pick(['min', 'max'])}(${pick([...COMPARABLE, ...EXPRESSIONS])})`,
    ]) + filter();
  const groups = some(2, () => pick(isJoin ? [...SORTABLE, 'label'] : [...SORTABLE, ...EXPRESSIONS]));
  const targets = [aggregate(), ...groups.slice(random(2)), ...some(3, aggregate)];
  const groupBy = groups.length === 0 ? '' : ` GROUP BY ${groups.join(', ')}`;
  const having = pick(['', '', ' HAVING count(*) > 2', ' HAVING max(a.x) + 1 > avg(n)']);
  const keys = [...some(1, () => pick(['1', aggregate()])), ...groups].map((key) => key + direction());
  return `SELECT ${targets.join(', ')} ${from}${groupBy}${having} ORDER BY ${keys.join(', ') || 1}${limits}`;
}
