/**
 * Generates random statements to test the shard planner, near the boundary between what it accepts and rejects. Most
 * conditions compare shard keys, and they can appear in any clause, join or kind of subquery. Each statement's result
 * is deterministic, apart from the row order.
 */
import type { Declaration } from '../../api/shards/layout.ts';

export const KEY_COUNT = 6;
export const SHARDED = { a: 'k', b: 'k', c: 'tenant' } as const;

export const SCHEMA = `
  CREATE TABLE a (k int NOT NULL, id int NOT NULL, x int, PRIMARY KEY (k, id));
  CREATE TABLE b (k bigint NOT NULL, id int NOT NULL, x int) PARTITION BY RANGE (id);
  CREATE TABLE b_low PARTITION OF b FOR VALUES FROM (MINVALUE) TO (3);
  CREATE TABLE b_high PARTITION OF b DEFAULT;
  CREATE TABLE c (x int, tenant smallint NOT NULL, id int NOT NULL);
  CREATE TABLE r (k int, id int, x int);
  CREATE TABLE u (k int, id int, x int);
  CREATE VIEW v_join AS SELECT k, a.id, b.x FROM a LEFT JOIN b USING (k, id);
  CREATE VIEW v_loose AS SELECT a.k, a.id, b.x FROM a JOIN b ON b.id = a.id;
  CREATE VIEW v_group AS SELECT k, count(*) AS id, max(x) AS x FROM b GROUP BY k;
  CREATE VIEW v_top AS SELECT * FROM a ORDER BY x, id, k LIMIT 9`;

export const DECLARATION: Declaration = {
  key: 'k',
  sharded: [{ table: 'c', key: 'tenant' }],
  reference: ['r'],
  unsharded: ['u'],
  functions: [],
};

/** Returns a random non-negative integer below `limit`. */
export type Random = (limit: number) => number;

export function seededRandom(seed: number): Random {
  let state = seed >>> 0;
  return (limit) => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return Math.floor((state / 2 ** 32) * limit);
  };
}

export interface RandomStatement {
  readonly text: string;
  readonly values: readonly string[];
}

/**
 * The names of the three integer columns of a table or subquery in a generated statement. The first usually holds the
 * shard key.
 */
type Columns = readonly [key: string, id: string, x: string];

interface Item {
  readonly sql: string;
  readonly tables: readonly Columns[];
}

export function randomStatement(random: Random): RandomStatement {
  const key = 1 + random(KEY_COUNT);
  const values: string[] = [];
  let aliases = 0;
  const chance = (percent: number): boolean => random(100) < percent;
  const pick = <T>(choices: readonly T[]): T => choices[random(choices.length)]!;
  const oneOf = <T>(...makers: (() => T)[]): T => pick(makers)();

  const value = (): string => {
    const number = chance(96) ? key : 1 + random(KEY_COUNT);
    if (chance(70))
      return pick([`${number}`, `${number}`, `${number}`, `'0${number}'::int8`, `CAST(${number} AS int2)`]);
    values.push(`${number}`);
    return `$${values.length}::int`;
  };
  // Occasionally omit a column's table qualifier, to test name resolution. The bare name is often ambiguous, or refers
  // to a column of another query level.
  const name = (column: string): string => (chance(4) ? column.split('.')[1]! : column);
  const keyOf = (tables: readonly Columns[]): string => name(pick(tables)[chance(95) ? 0 : 1]);
  const other = (tables: readonly Columns[]): string => name(pick(tables)[1 + random(2)]!);

  const binding = (table: Columns, visible: readonly Columns[]): string => {
    const others = visible.filter((each) => each !== table);
    const [left, right] = [name(table[0]), others.length > 0 && chance(55) ? keyOf(others) : value()];
    if (chance(90))
      return pick([`${left} = ${right}`, `${left} = ${right}`, `${right} = ${left}`, `${left} IN (${right})`]);
    return oneOf(
      () => `(${left}, ${table[1]}) = (${right}, 2)`,
      () => `(${left} = ${right} OR ${other(visible)} = 2)`,
      () => `${left} IN (${right}, 3)`,
      () => `NOT ${left} = ${right}`,
      () => `${left} IN (${right}, ${right})`,
      () => `${left} NOT IN (${right}, ${right})`,
      () => `${left} NOT IN (${right})`,
      () => `${left} ${pick(['<>', '>=', 'IS NOT DISTINCT FROM', 'IS DISTINCT FROM', '+ 1 ='])} ${right}`,
      () => `coalesce(${left}, ${key}) = ${right}`,
      () => `(${left} = ${right}) IS NOT FALSE`,
      () => `nullif(${left}, ${right}) IS NOT NULL`,
    );
  };

  const condition = (own: readonly Columns[], outer: readonly Columns[], percent: number, depth: number): string => {
    const visible = [...own, ...outer];
    const parts = own.filter(() => chance(percent)).map((table) => binding(table, visible));
    if (outer.length > 0 && chance(15)) parts.push(binding(pick(outer), visible));
    if (chance(25)) parts.push(`${other(own)} ${pick(['=', '<=', '<>'])} ${other(visible)}`);
    if (chance(6)) parts.push(`${other(own)} IS NULL`);
    if (depth > 0 && chance(18)) {
      const inner = query(visible, depth - 1);
      parts.push(
        oneOf(
          () => `${pick(['', 'NOT '])}EXISTS (${inner})`,
          () => `${other(own)} ${pick(['IN', 'NOT IN'])} (SELECT x FROM (${inner}) s)`,
          () => `${other(own)} < (SELECT count(*) FROM (${inner}) s)`,
        ),
      );
    }
    return parts.join(' AND ') || 'true';
  };

  const ctes: string[] = [];
  const single = (outer: readonly Columns[], before: readonly Columns[], depth: number): Item => {
    const alias = `t${++aliases}`;
    const item = (sql: string, ...[k = 'k', id = 'id']: string[]): Item => ({
      sql,
      tables: [[`${alias}.${k}`, `${alias}.${id}`, `${alias}.x`]],
    });
    if (depth > 0 && chance(30)) {
      const isLateral = before.length > 0 && chance(50);
      const inner = query(isLateral ? [...before, ...outer] : outer, depth - 1);
      return item(`${isLateral ? 'LATERAL ' : ''}(${inner}) ${alias}`);
    }
    if (chance(80)) {
      const table = pick(['a', 'a', 'a', 'b', 'b', 'b_low', 'c', 'r', ...ctes, ...ctes, ...ctes]);
      return table === 'c' ? item(`c ${alias}`, 'tenant') : item(`${table} ${alias}`);
    }
    return oneOf(
      () => item(`${pick(['v_join', 'v_group'])} ${alias}`),
      () => item(`${pick(['v_join', 'v_group', 'v_loose', 'v_top', 'u'])} ${alias}`),
      () =>
        item(
          `a ${alias}(id, k)`,
          ...pick([
            ['k', 'id'],
            ['id', 'k'],
          ]),
        ),
      () => item(`(VALUES (${value()}, 1, 2), (${value()}, 2, NULL)) ${alias}(k, id, x)`),
      () => item(`unnest(ARRAY[1, 2, 3], ARRAY[2, 1, 1], ARRAY[3, 2]) ${alias}(k, id, x)`),
      () => {
        const join = `a ${pick(JOINS)} (SELECT k, id FROM b) b`;
        return item(`(${chance(25) ? `${join.replace('a ', 'a NATURAL ')}` : `${join} USING (k, id)`}) ${alias}`);
      },
    );
  };

  const from = (outer: readonly Columns[], before: readonly Columns[], depth: number, size: number): Item => {
    if (size === 1) return single(outer, before, depth);
    const leftSize = 1 + random(size - 1);
    const join = pick(JOINS);
    const left = from(outer, before, depth, leftSize);
    const mayBeLateral = join === 'JOIN' || join === 'LEFT JOIN';
    const right = from(outer, mayBeLateral ? [...before, ...left.tables] : [], depth, size - leftSize);
    const tables = [...left.tables, ...right.tables];
    // Add an equality to a FULL JOIN, because Postgres rejects one that has no hashable condition.
    const hashable = join === 'FULL JOIN' ? `${pick(left.tables)[1]} = ${pick(right.tables)[1]} AND ` : '';
    return { sql: `(${left.sql} ${join} ${right.sql} ON ${hashable}${condition(tables, outer, 50, depth)})`, tables };
  };

  /** Generates a random query with three integer columns: `k` (usually the shard key), `id` and `x`. */
  const query = (outer: readonly Columns[], depth: number, isTop = false): string => {
    if (depth > 0 && chance(8)) {
      const [left, right] = [query(outer, depth - 1, isTop), query(outer, depth - 1, isTop)];
      return `(${left}) ${pick(['UNION', 'UNION ALL', 'INTERSECT', 'EXCEPT', 'EXCEPT ALL'])} (${right})${limit()}`;
    }
    if (depth > 0 && chance(10)) {
      const cte = `w${++aliases}`;
      const anchor = query(outer, depth - 1);
      const step = `SELECT a.* FROM a JOIN ${cte} w ON a.id = w.x AND a.k = ${chance(70) ? value() : 'w.k'}`;
      const head = chance(25)
        ? `RECURSIVE ${cte} AS (SELECT k::int8, id::int8, x::int8 FROM (${anchor}) s UNION ${step})`
        : `${cte} AS ${pick(['', 'MATERIALIZED '])}(${anchor})`;
      ctes.push(cte);
      const body = query(outer, depth - 1, isTop);
      ctes.pop();
      return `WITH ${head} SELECT * FROM (${body}) s`;
    }
    const { sql, tables } = from(outer, [], depth, pick([1, 1, 1, 2, 2, 3]));
    const rest = `FROM ${sql} WHERE ${condition(tables, outer, isTop ? 88 : 55, depth)}`;
    const k = chance(90) ? keyOf(tables) : outer.length > 0 && chance(70) ? keyOf(outer) : value();
    const [id, x] = [other(tables), other(tables)];
    const plain = `${k} AS k, ${id} AS id, ${x} AS x ${rest}`;
    if (chance(55)) return `SELECT ${chance(10) ? 'DISTINCT ' : ''}${plain}${limit()}`;
    return oneOf(
      () => `SELECT DISTINCT ON (2) ${plain} ORDER BY 2, 3, 1`,
      () => `SELECT ${k} AS k, count(*) AS id, max(${x}) AS x ${rest} GROUP BY ${pick(['1', '1', `ROLLUP (1)`])}`,
      () => `SELECT min(${k}) AS k, count(*) AS id, sum(${x})::int AS x ${rest}`,
      () => `SELECT ${k} AS k, ${id} AS id, count(*) OVER (${pick(['', `PARTITION BY ${x}`])}) AS x ${rest}`,
      () => `SELECT ${k} AS k, ${id} AS id, (SELECT count(*) FROM (${query([...tables, ...outer], 0)}) s) AS x ${rest}`,
    );
  };
  const limit = (): string => (chance(14) ? ` ORDER BY 3, 2, 1 ${pick(['LIMIT 3', 'OFFSET 2'])}` : '');

  const write = (): string => {
    const table = pick(['a', 'b']);
    const target: Columns = ['t.k', 't.id', 't.x'];
    const joined = chance(40) ? from([], [], 1, 1 + random(2)) : undefined;
    const tables = [target, ...(joined?.tables ?? [])];
    const using = (word: string): string =>
      `${joined ? `${word} ${joined.sql} ` : ''}WHERE ${condition(tables, [], 90, 1)}`;
    const conflict = (): string =>
      table === 'a'
        ? pick(['ON CONFLICT DO NOTHING', 'ON CONFLICT (k, id) DO UPDATE SET x = t.x + 1, k = excluded.k'])
        : '';
    const newKey = (): string => (chance(75) ? '' : `, k = ${pick([value, () => 't.k', () => 't.id + 10'])()}`);
    // The INSERT statements do not use the generated FROM item `joined`, but its parameters are still sent. Postgres
    // rejects parameters that a statement does not mention, so include `joined` in an unreferenced CTE.
    const unused = joined ? `WITH unused AS (SELECT FROM ${joined.sql}) ` : '';
    return `${oneOf(
      () => `UPDATE ${table} t SET x = t.x + 1${newKey()} ${using('FROM')}`,
      () => `DELETE FROM ${table} t ${using('USING')}`,
      () =>
        `${unused}INSERT INTO ${table} AS t (id, k) VALUES (1, ${value()}), (${7 + random(2)}, ${value()}) ${conflict()}`,
      () => `${unused}INSERT INTO b AS t SELECT k, id, x FROM (${query([], 1, true)}) s WHERE k > 0 AND id > 0`,
    )} RETURNING t.*`;
  };

  const text = chance(75)
    ? query([], 2, true)
    : chance(70)
      ? write()
      : (() => {
          const modifying = write();
          ctes.push('written');
          return `WITH written AS (${modifying}) SELECT * FROM (${query([], 1, true)}) s`;
        })();
  return { text, values };
}

const JOINS = ['JOIN', 'JOIN', 'JOIN', 'LEFT JOIN', 'LEFT JOIN', 'LEFT JOIN', 'RIGHT JOIN', 'FULL JOIN'];
