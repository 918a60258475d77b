/** Named test cases for scatter reads, on the schema of scatter.test-data.ts. */
import type { RejectionCode } from '../rejection.ts';

export type Read = string | readonly [text: string, ...parameters: (string | null)[]];

const where = (...conditions: readonly string[]): string[] =>
  conditions.map((each) => `SELECT id FROM a WHERE ${each}`);

export const ACCEPTED: Readonly<Record<string, readonly Read[]>> = {
  'a scatter read sorts NULLs as a single Postgres does': ['', 'DESC', 'NULLS FIRST', 'DESC NULLS LAST'].map(
    (order) => `SELECT x, id FROM a ORDER BY x ${order}, id LIMIT 15`,
  ),
  'the conditions of a scatter read do not fail on rows that await cleanup': [
    ...where('100 / (id - 70) < -2', 'x = 1 OR NOT (id - 70) ^ -1 IN (0, x)', 'sqrt(69 - id) > 4'),
    'SELECT count(*) FROM a JOIN r ON r.x = a.x AND 100 / (id - 70) BETWEEN -3 AND 0',
    'SELECT id, label FROM r, a WHERE r.x = 1 AND r.x = 100 / (70 - id) ORDER BY id',
  ],
  'the rows of a set-returning function are expanded once, and keep their order': [
    'SELECT DISTINCT ON (k) unnest(list) FROM a ORDER BY k, id DESC',
    'SELECT DISTINCT ON (x) id, generate_series(1, id % 3) FROM a ORDER BY x, id LIMIT 4 OFFSET 1',
    'SELECT DISTINCT ON (x) (list).unnest FROM a ORDER BY x, id',
    'SELECT DISTINCT ON (1) unnest(list), id FROM a ORDER BY 1, 2',
    'SELECT DISTINCT ON (x) unnest(ARRAY[min(id), max(id)]) FROM a GROUP BY x, m ORDER BY x, m',
    'SELECT DISTINCT ON (k) unnest(array_agg(id ORDER BY id)) FROM a GROUP BY k, m ORDER BY k, m',
    'SELECT DISTINCT x, unnest(list) FROM a ORDER BY 1, 2 LIMIT 9',
    'SELECT id, generate_series(9, 1, -1) FROM a ORDER BY id DESC',
    'SELECT id, generate_series(1, x * 5) FROM a ORDER BY id DESC LIMIT 13 OFFSET 7',
    'SELECT id, generate_series(1, 9) FROM a ORDER BY id OFFSET 3 FETCH FIRST 10 ROWS WITH TIES',
    'SELECT id FROM a ORDER BY generate_series(1, x) DESC, id LIMIT 20',
    'SELECT k, generate_series(1, count(*) * 3) FROM a GROUP BY k ORDER BY k LIMIT 30',
    'SELECT generate_series(1, 9), rank() OVER (PARTITION BY k ORDER BY id) FROM a ORDER BY id DESC LIMIT 30',
    'SELECT unnest(list), count(*) OVER () FROM a ORDER BY id',
    'SELECT unnest(list), count(*), sum(count(*)) OVER () FROM a GROUP BY 1',
    'SELECT unnest(list), count(*) FROM a GROUP BY list',
    'SELECT unnest(a.list), generate_series(1, 2), count(*) FROM a GROUP BY unnest(list)',
    'SELECT generate_series(1, 2) + 1, count(*) FROM a GROUP BY generate_series(1, 2)',
    'SELECT count(*) FROM (SELECT DISTINCT ON (k) k, unnest(list) FROM a ORDER BY k, id) s',
    'SELECT id FROM (SELECT * FROM a ORDER BY id DESC) s LIMIT 3',
  ],
  'volatile functions are called as often as on one Postgres, and in its order': [
    'SELECT avg(7) FILTER (WHERE random() < 0.5) FROM a',
    'SELECT sum(random()) = sum(random()) FROM a',
    'SELECT count(DISTINCT n) FROM (SELECT 1 + floor(random() * 9) AS n FROM a, parts GROUP BY floor(random() * 9)) s',
    'SELECT count(*) FROM (SELECT id FROM a ORDER BY id OFFSET random() * 50 LIMIT 5) s',
    `SELECT array_agg(id ORDER BY time, id DESC)
     FROM (SELECT id, clock_timestamp() AS time FROM a ORDER BY id DESC LIMIT 20) s`,
  ],
  'empty input gives a count of zero, NULL aggregates and no groups': [
    'SELECT count(*), sum(x), avg(x), min(x), max(x) FROM ONLY empty',
    'SELECT x, count(*) FROM ONLY empty GROUP BY x',
    'SELECT * FROM ONLY empty ORDER BY x LIMIT 1',
    'SELECT avg(span), avg(n), count(*) FROM a WHERE id = 3',
  ],
  'a scatter read applies the collations of columns, domains and expressions': [
    ...['t', 'tc', 'ti', 'tn', 'nm', 'd', 'words', 'nm COLLATE "default"', 'tc COLLATE "und-x-icu"'].map(
      (key) => `SELECT id FROM a ORDER BY ${key}, id`,
    ),
    'SELECT min(ti), max(ti), max(tc), max(d), max(words), max(t COLLATE "und-x-icu") FROM a',
    'SELECT count(*) FROM a GROUP BY tn ORDER BY tn',
    'SELECT ti FROM a GROUP BY ti ORDER BY ti COLLATE "C"',
    ...['nm', 'ti::name', 'ARRAY[nm]', 'd', 'tn'].map(
      (value) => `SELECT count(DISTINCT ${value}) FILTER (WHERE x > 0) FROM a`,
    ),
    'SELECT m, array_agg(DISTINCT a.nm ORDER BY nm) FILTER (WHERE x > 0) FROM a GROUP BY m',
  ],
  'sums and averages of a scatter read have the same type and scale as in Postgres': [
    'SELECT avg(x), avg(id), avg(big), avg(n), avg(span), avg(n / 1e20), avg(n * 1e20), avg(f::numeric) FROM a',
    'SELECT sum(x), sum(id), sum(big), sum(n), sum(span), sum(cash), min(f), max(f4) FROM a',
    `SELECT avg(CASE id WHEN 3 THEN 'NaN' ELSE n END), sum(CASE id WHEN 3 THEN 'Infinity' ELSE n END) FROM a`,
    'SELECT round(avg(n), 2), coalesce(sum(x), 0), max(id) - min(id), count(*) > 0 FROM a',
  ],
  'a scatter read returns values of all types unchanged': [
    'SELECT * FROM a',
    'SELECT * FROM a ORDER BY m, ch, bits, list, span, id',
    `SELECT a, ARRAY[m], ARRAY[d], ARRAY[ch], 'x', NULL, 'c'::"char" FROM a ORDER BY id LIMIT 9`,
    'SELECT * FROM a JOIN r USING (x) ORDER BY 3, label',
    'SELECT r.*, a.* FROM a LEFT JOIN r ON r.x = a.x ORDER BY -id, label LIMIT 20',
  ],
  'a scatter read resolves names as Postgres does': [
    'SELECT -id AS id FROM a ORDER BY id LIMIT 5',
    'SELECT -id AS id FROM a ORDER BY a.id LIMIT 5',
    'SELECT -id AS id FROM a ORDER BY id + 0 LIMIT 5',
    'SELECT id::text FROM a ORDER BY id LIMIT 5',
    'SELECT CASE WHEN id > 9 THEN -id ELSE id END FROM a ORDER BY id LIMIT 5',
    'SELECT id AS c1, x AS c0, k AS m FROM a ORDER BY c0, -id',
    'SELECT min(id) AS x FROM a GROUP BY x ORDER BY x',
    'SELECT x AS y, count(*) FROM a GROUP BY y ORDER BY count DESC, y',
    'SELECT a.x, count(*) AS c0 FROM public.a GROUP BY x, 1 ORDER BY max(id)',
    `SELECT id, 1::int8, nullif(x, 1), list[1], trim(t), greatest(x, 2), EXISTS (SELECT), x IN (SELECT 1), user,
      (CASE WHEN true THEN 1 END)::text, CASE WHEN true THEN 1 END, t COLLATE "C", ('{1}'::int[])[1],
      at AT TIME ZONE 'utc', (SELECT count(*) FROM r WHERE r.x = a.x) AS "a""b" FROM a ORDER BY 1`,
  ],
  'LIMIT and OFFSET take constants, NULL and parameters': [
    ...['LIMIT NULL', 'LIMIT ALL OFFSET 50', 'LIMIT 3 OFFSET NULL', 'LIMIT 2.5 OFFSET 1.5', `LIMIT '2'`].map(
      (limits) => `SELECT id FROM a ORDER BY id ${limits}`,
    ),
    'SELECT id FROM a ORDER BY id LIMIT 9223372036854775807 OFFSET 55',
    'SELECT id FROM a ORDER BY id OFFSET 2 ROWS FETCH FIRST ROW ONLY',
    'SELECT 1 FROM a LIMIT 4',
    'SELECT id, unnest(list) FROM a ORDER BY 1, 2 LIMIT 5 OFFSET 2',
    ['SELECT id FROM a ORDER BY id LIMIT $1 OFFSET $2', '3', '10'],
    ['SELECT id FROM a ORDER BY id LIMIT $1::int OFFSET $2', null, null],
    ['SELECT count(*) + $1, $2::text FROM a WHERE k = ANY ($3) HAVING min(id) < $4', '1', 'x', '{1,5,9}', '9'],
  ],
  'an invalid scatter read fails with the same error as in Postgres': [
    'SELECT id FROM a ORDER BY id LIMIT -1',
    'SELECT id FROM a ORDER BY id LIMIT 5 OFFSET -1',
    'SELECT id AS y, x AS y FROM a ORDER BY y',
    'SELECT avg(cash) FROM a',
    'SELECT id FROM a ORDER BY j',
    'SELECT missing FROM a',
  ],
  'a scatter read reads partitions, child tables, views and lateral items exactly once': [
    'SELECT count(*) FROM parts',
    'SELECT count(*) FROM empty',
    'SELECT FROM part',
    'SELECT id, total FROM a JOIN of_r USING (x)',
    'SELECT count(*), sum(e) FROM a, unnest(list) e',
    'SELECT id, s.top FROM a, LATERAL (SELECT max(label) AS top FROM r WHERE r.x <= a.x) s',
  ],
  'the conditions of a scatter read select the same rows as in Postgres': where(
    `t LIKE 'b%' OR t = E'\\\\N\\t\\n' OR t = 'it''s'`,
    'id - (x - 1) > (k + 1) * 2',
    '(x = 1) IS NOT TRUE AND (x > 1 OR k > 3) IS NOT NULL',
    '(x IS NULL) = (k < 5)',
    '(k, id) > (3, 20)',
    `k = ANY ('{1,2}'::int[])`,
    `(j ->> 'a')::int % 2 = 0 AND j::jsonb ? 'a'`,
    `extract(month FROM at) = 2 OR at < date '2020-01-01' + interval '20' day`,
    `ch = 'a'::char(4) OR bits = B'101' OR t::varchar(1) = 'b'`,
  ),
  'joins and subqueries work with and without the key': [
    ...[
      'a, a b',
      'a JOIN parts USING (k)',
      'r LEFT JOIN a USING (x)',
      'a FULL JOIN r USING (x)',
      'of_a',
      'linked',
      'timed',
    ]
      .concat(
        '(SELECT * FROM a) s',
        'a s (id, k)',
        '(a JOIN r USING (x)) s',
        'a JOIN u USING (x)',
        'a NATURAL JOIN parts',
        'top_guarded',
      )
      .map((from) => `SELECT count(*) FROM ${from}`),
    'SELECT a.id, p.k FROM a JOIN parts p ON p.id = a.id + 1 WHERE a.x = 2',
    'SELECT a.id, p.k FROM a LEFT JOIN parts p ON p.id = a.x AND p.k > 1 WHERE a.k IN (1, 2)',
    'SELECT public.a.id, to_json(p)::text FROM public.a JOIN parts p ON public.a.x = p.id',
    'SELECT a.ti, b.id FROM a JOIN a b ON b.id = a.x ORDER BY a.ti, a.id',
    'SELECT a.id, a.t, count(p.id) FROM a LEFT JOIN parts p ON p.k = a.x GROUP BY a.id',
    'SELECT id, (SELECT count(*) FROM parts p WHERE p.id = a.x) FROM a WHERE k = 3',
    'SELECT id, s.* FROM a, LATERAL (SELECT p.id AS top FROM parts p WHERE p.k = a.k ORDER BY 1 DESC LIMIT 1) s',
    'SELECT (SELECT max(a.x)) AS y FROM a',
    'SELECT (SELECT count(*) FROM a), EXISTS (SELECT FROM parts), ARRAY(SELECT id FROM a ORDER BY ti, id)',
    ...where(
      'x IN (SELECT id FROM parts)',
      'x NOT IN (SELECT k FROM parts WHERE id < 3)',
      'n > (SELECT avg(n) FROM a)',
    ),
    ...where('(k, id) IN (SELECT k, id FROM parts)', 'x = (SELECT x FROM r ORDER BY x LIMIT 1)', 'at < now()'),
    'WITH a AS (SELECT k, id FROM a WHERE id < 9) SELECT * FROM a, parts WHERE parts.id = a.id',
    'WITH RECURSIVE c AS (SELECT id, x FROM a WHERE id = 8 UNION SELECT a.id, a.x FROM a JOIN c ON a.id = c.x) TABLE c',
    `SELECT m FROM a UNION SELECT 'ok' FROM parts UNION ALL SELECT NULL FROM a ORDER BY 1 LIMIT 9`,
    'SELECT k FROM a EXCEPT SELECT id FROM parts WHERE id > 4',
  ],
  'reports group, remove duplicates and use windows': [
    'SELECT DISTINCT x, m FROM a ORDER BY a.x DESC, m LIMIT 7',
    'SELECT DISTINCT ON (x) x, id FROM a ORDER BY x, id DESC',
    'SELECT count(DISTINCT x), count(DISTINCT tn), sum(DISTINCT x), count(*), avg(id) FROM a',
    'SELECT count(DISTINCT x), count(*), sum(x) FROM a WHERE id < 0',
    `SELECT m, count(DISTINCT 10 / x) FILTER (WHERE x > 0), string_agg(DISTINCT ti, ',' ORDER BY ti) FROM a GROUP BY m`,
    `SELECT date_trunc('month', at)::date, x + 1, count(*), bool_or(id > 50) FROM a GROUP BY 1, a.x + 1 ORDER BY 1, 2`,
    'SELECT x, sum(count(*)) OVER w FROM a GROUP BY x WINDOW w AS (ORDER BY x)',
    'SELECT x, m, count(*), grouping(x) FROM a GROUP BY ROLLUP (x, m)',
    `SELECT string_agg(t, '' ORDER BY id), total(id), percentile_disc(0.5) WITHIN GROUP (ORDER BY n), stddev(id) FROM a`,
    'SELECT json_agg(id)::text FROM (SELECT id FROM a ORDER BY id DESC) s',
    'SELECT id, rank() OVER (PARTITION BY k ORDER BY id), count(*) OVER () FROM a',
    'SELECT * FROM (SELECT id, row_number() OVER w AS n FROM a WINDOW w AS (PARTITION BY k ORDER BY id)) s WHERE n = 2',
    'SELECT round(sum(f)::numeric, 9), round(avg(f4)::numeric, 9), avg(x::real), sum(x::real) FROM a',
    'SELECT count(*) FROM (SELECT DISTINCT x FROM a) s',
    'SELECT a.count FROM a',
    'SELECT x, sum(id / x) FROM a GROUP BY x HAVING x <> 0 AND count(*) > 1',
    'SELECT 1 FROM a GROUP BY ()',
    'SELECT 1 FROM a HAVING true',
    'SELECT id FROM a ORDER BY (x, id) LIMIT (SELECT 3)',
    'SELECT id FROM a ORDER BY id USING > LIMIT 3',
    'SELECT ROW(k, id), initcap(id) FROM a ORDER BY id',
  ],
  'a subquery does not fail on values that a single Postgres never computes': [
    'SELECT CASE WHEN x < 0 THEN (SELECT min(id / x) FROM a) END FROM r',
    'SELECT coalesce(id, (SELECT id FROM a)) FROM parts',
    'SELECT ratio FROM (SELECT id / x AS ratio, x, id FROM a) s JOIN parts p ON p.k = s.id WHERE x <> 0',
    'SELECT ratio FROM ratios JOIN parts p ON p.k = ratios.id WHERE abs(x) > 0',
    'SELECT count(*) FROM (SELECT id / x FROM a ORDER BY id LIMIT 20) s',
    'WITH s AS (SELECT x, sum(id / x) FROM a GROUP BY x) SELECT * FROM s WHERE x > 0',
    'SELECT x, sum(id / x) FROM a GROUP BY x HAVING abs(x) > 0',
    'SELECT * FROM (SELECT x, id / x FROM a UNION SELECT x, id FROM a) s WHERE x <> 0',
    'SELECT s.* FROM parts JOIN (SELECT k, x, sum(id / x) FROM a GROUP BY k, x) s USING (k) WHERE abs(x) > 0',
  ],
  'an invalid value in a subquery still fails if a single Postgres computes it': [
    'SELECT CASE WHEN x > 0 THEN (SELECT min(id / x) FROM a) END FROM r',
    'SELECT * FROM (SELECT x, sum(id / x) FROM a GROUP BY x) s',
  ],
  'LIMIT with row locks returns the same rows as in Postgres': [
    'SELECT id FROM a WHERE id = 7 LIMIT 21 FOR UPDATE',
    'SELECT 1 FROM a LIMIT 20 OFFSET 3 FOR UPDATE SKIP LOCKED',
    'SELECT FROM a ORDER BY tn LIMIT 20 FOR SHARE',
    ['SELECT * FROM a ORDER BY ti DESC NULLS LAST, -id LIMIT $1 OFFSET $2 FOR UPDATE NOWAIT', '4', '9'],
    'SELECT id FROM a WHERE k IN (1, 2) ORDER BY id LIMIT NULL FOR UPDATE',
    'SELECT 1 FROM a ORDER BY random() LIMIT 1 FOR UPDATE',
    'SELECT 1 FROM a ORDER BY x FETCH FIRST ROW WITH TIES FOR UPDATE',
    'WITH s AS (SELECT id FROM a FOR UPDATE) SELECT 1 FROM s LIMIT 1',
    'SELECT * FROM (SELECT id FROM a FOR UPDATE) s WHERE id = 1',
  ],
  'functions behind aggregates, operators, casts and domains do not affect statements that cannot call them': [
    'SELECT * FROM typed WHERE k + 1 = 2',
    `SELECT t.level, t.place FROM typed t WHERE email = 'a' ORDER BY k::text`,
    'SELECT count(*) FROM typed WHERE place IS NULL',
  ],
  'queries that Django generates work as scatter reads': [
    'SELECT COUNT(*) AS "__count" FROM "a"',
    `SELECT 1 AS "a" FROM "a" WHERE UPPER("a"."t"::text) LIKE UPPER('%b%') LIMIT 1`,
    `SELECT "a"."id", "a"."t" FROM "a" INNER JOIN "r" ON ("a"."x" = "r"."x") WHERE ("r"."label" = 'B' AND NOT
      ("a"."n" > 1 AND "a"."n" IS NOT NULL)) ORDER BY "a"."at" DESC, "a"."id" ASC LIMIT 21 OFFSET 1`,
    'SELECT "a"."m" AS "m", COUNT("a"."id") AS "total" FROM "a" GROUP BY 1 ORDER BY 2 DESC, 1 ASC',
    `SELECT "a"."id" FROM "a" WHERE EXISTS(SELECT 1 AS "a" FROM "r" U0 WHERE U0."x" = ("a"."x") LIMIT 1)
      AND ("a"."at" AT TIME ZONE 'UTC')::date > '2020-02-01'::date`,
  ],
  'queries that Drizzle and Prisma generate work as scatter reads': [
    'select cast(count(*) as integer) from "a"',
    [
      'select "id", "t" from "a" where ("a"."k" in ($1, $2) and ("a"."id" > $3 and "a"."x" is not null)) ' +
        'order by "a"."id" desc limit $4',
      ...['1', '2', '3', '4'],
    ],
    [
      'SELECT "public"."a"."id", "public"."a"."m"::text FROM "public"."a" WHERE 1=1 ' +
        'ORDER BY "public"."a"."id" OFFSET $1',
      '0',
    ],
  ],
};

export const COPIES: readonly string[] = [
  'COPY public.a (k, id, t, j) TO stdout',
  'COPY a TO STDOUT',
  'COPY empty TO STDOUT (HEADER)',
  "COPY part TO STDOUT (HEADER false, NULL '', DELIMITER '|')",
  `COPY a (id, t) TO STDOUT WITH CSV HEADER QUOTE '''' ESCAPE '\\' FORCE QUOTE t`,
  `COPY a (id, t) TO STDOUT (FORMAT csv, HEADER 1, FORCE_QUOTE *, ENCODING 'UTF8')`,
  `COPY (SELECT id, label FROM a JOIN r USING (x) WHERE id > 9) TO STDOUT (FORMAT csv, HEADER 'ON')`,
];

/** Patterns for the queries that the shards run. */
export const STEPS: Readonly<Record<string, RegExp>> = {
  'SELECT x, count(*) FROM a JOIN parts USING (k) GROUP BY x': /^SELECT x, [\w.]*count\(\*\) FROM a JOIN parts [^;]+$/,
  'SELECT rank() OVER (PARTITION BY k) FROM a': /^SELECT rank[^;]+$/,
  'SELECT id FROM a ORDER BY x LIMIT 3': /LIMIT 3$/,
  'SELECT a.x FROM a JOIN parts p ON p.id = a.id WHERE p.k = 1':
    /FROM parts AS p WHERE p.k = 1 .*; SELECT a.id, a.x FROM a WHERE a.id IN/,
  'SELECT count(*) FROM a WHERE id IN (SELECT id FROM parts)': /; SELECT [\w.]*count\(\*\) FROM a WHERE id IN/,
};

export const REJECTED: Readonly<Partial<Record<RejectionCode, readonly string[]>>> = {
  'ST-S007': ['DELETE FROM r USING a'],
  'ST-S011': ['SELECT * INTO b FROM a', `COPY a TO 'file'`],
  'ST-S013': ['SELECT * FROM missing', 'COPY a (twice) TO STDOUT', 'COPY a (k, k) TO STDOUT'],
  'ST-S017': [
    ...['confirmed(id)', 'ctid', 'a.xmin'].map((targets) => `SELECT ${targets} FROM a`),
    'SELECT 1 FROM a TABLESAMPLE SYSTEM (5)',
    'SELECT pg_typeof(d) FROM a, parts',
    'SELECT 1 FROM a JOIN parts USING (id) FOR UPDATE',
    'SELECT 1 FROM a ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED',
    ...['stable_total(id)', 'id <+> 1', 't::email', 'abs(t::grade)'].map((value) => `SELECT ${value} FROM a`),
    ...['abs(level)', 'abs(levels[1])', 'place IN (place)', 'abs((typed).level)'].map(
      (value) => `SELECT ${value} FROM typed`,
    ),
    'SELECT 1 FROM typed a JOIN typed b USING (place)',
    'SELECT level FROM typed UNION SELECT id FROM a',
    'UPDATE typed SET k = k WHERE level > 0',
    'TABLE added',
    'UPDATE a SET x = pg_backend_pid()',
    'DELETE FROM a WHERE ctid IN (SELECT ctid FROM a LIMIT 1)',
    'WITH d AS (DELETE FROM a RETURNING k, id) INSERT INTO parts TABLE d',
    'EXPLAIN SELECT * FROM a',
    'COPY parts TO STDOUT',
    'COPY a TO STDOUT (FORMAT binary)',
    'COPY (DELETE FROM a RETURNING id) TO STDOUT',
  ],
};
