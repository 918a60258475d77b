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

export const REJECTED: Readonly<Partial<Record<RejectionCode, readonly string[]>>> = {
  'ST-S006': ['SELECT * FROM a, u', 'SELECT pg_backend_pid() FROM a'],
  'ST-S011': ['SELECT * INTO b FROM a', `COPY a TO 'file'`],
  'ST-S013': [
    'SELECT * FROM missing',
    'SELECT id FROM a ORDER BY 2, x',
    'COPY a (twice) TO STDOUT',
    'COPY a (k, k) TO STDOUT',
  ],
  'ST-S017': [
    ...[
      'a, a b',
      'a JOIN parts USING (k)',
      'r LEFT JOIN a USING (x)',
      'a FULL JOIN r USING (x)',
      'of_a',
      'linked',
      'timed',
    ]
      .concat('(SELECT * FROM a) s', 'a s (id, k)', '(a JOIN r USING (x)) s', 'a, some_r', 'a TABLESAMPLE SYSTEM (5)')
      .map((from) => `SELECT 1 FROM ${from}`),
    ...['DISTINCT x', 'count(DISTINCT x)', 'count(*) OVER ()', `string_agg(t, '')`, 'total(id)', 'a.count', '(a).count']
      .concat(
        'confirmed(id)',
        'initcap(id)',
        'random()',
        'now()',
        'current_date',
        `'now'::timestamptz`,
        'ctid',
        'a.xmin',
      )
      .concat(`'a'::regclass`, `current_setting('port')`, '(SELECT max(a.x)) AS y', 'json_arrayagg(id)', 'id, count(*)')
      .concat('ARRAY(SELECT x FROM r)', '(SELECT x FROM r LIMIT 1) AS y', 'sum(f)', 'avg(f4)', 'avg(id * f)')
      .map((targets) => `SELECT ${targets} FROM a`),
    ...['GROUP BY x + 1', 'GROUP BY ROLLUP (x)', 'GROUP BY ()', 'FOR UPDATE', 'UNION ALL SELECT 1', 'HAVING true']
      .concat('ORDER BY x USING <', 'ORDER BY x FETCH FIRST 2 ROWS WITH TIES', 'LIMIT (SELECT 1)', 'ORDER BY (x, id)')
      .concat('WHERE x IN (SELECT id FROM parts)', `WHERE at < 'now'`)
      .map((clause) => `SELECT 1 FROM a ${clause}`),
    'SELECT ROW(k, id) FROM a ORDER BY id',
    'WITH a AS (SELECT 1) SELECT * FROM a, parts',
    'WITH d AS (DELETE FROM a RETURNING *) SELECT * FROM d',
    'DELETE FROM a',
    'EXPLAIN SELECT * FROM a',
    'COPY a FROM STDIN',
    'COPY parts TO STDOUT',
    'COPY a TO STDOUT (FORMAT binary)',
    'COPY BINARY a TO STDOUT',
    'COPY (SELECT id FROM a ORDER BY id) TO STDOUT',
    'COPY (DELETE FROM a RETURNING id) TO STDOUT',
  ],
};
