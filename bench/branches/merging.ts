/** Measures the latency of diffs and merges, and whether it depends on the table's size. */
import { randomInt, randomUUID } from 'node:crypto';
import { setTimeout as pause } from 'node:timers/promises';
import { TestPlatform } from '../../test/harness/platform.ts';
import { elapsedMs, inTurns, percentile, type Row } from '../harness/measure.ts';
import { type Vanilla, withVanilla } from '../harness/vanilla.ts';

const CHANGED = 1000;

export function merging({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  return withVanilla((vanilla) => measure(vanilla, quick));
}

async function measure(vanilla: Vanilla, quick: boolean): Promise<Row[]> {
  const platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1'] });
  const rounds = quick ? 3 : 7;
  const call = async <T>(method: string, path: string, body?: unknown): Promise<T> => {
    const answer = await platform.api(method, path, body);
    if (answer.status >= 300) throw new Error(`${method} ${path}: ${answer.status} ${JSON.stringify(answer.body)}`);
    return answer.body as T;
  };
  try {
    const { projects } = await call<{ projects: { id: string }[] }>('GET', '/projects');
    const branches = `/projects/${projects[0]!.id}/branches`;
    const main = (await call<{ branches: { id: string }[] }>('GET', branches)).branches[0]!.id;
    /** Creates a branch with a running compute, and applies `sql` to it. */
    const changed = async (name: string, sql: string): Promise<{ readonly id: string; readonly uri: string }> => {
      const created = await call<{ branch: { id: string }; connection_uris: { connection_uri: string }[] }>(
        'POST',
        branches,
        { branch: { name }, endpoints: [{ type: 'read_write' }] },
      );
      const uri = created.connection_uris[0]!.connection_uri;
      await platform.psql(sql, uri);
      return { id: created.branch.id, uri };
    };
    const rows: Row[] = [];
    const tell = (question: string, ms: number, note: string): void => {
      rows.push({ question, unit: 'ms', vanilla: undefined, strata: ms, isRate: false, note });
    };
    const merge = (source: string, preview: boolean): Promise<unknown> =>
      call('POST', `${branches}/${main}/merge`, { merge: { source_branch_id: source, preview } });
    const suspendAll = async (): Promise<void> => {
      const endpoints = await platform.cliJson<{ id: string }[]>(['endpoints', 'list']);
      for (const { id } of endpoints) await platform.cli(['endpoints', 'suspend', id]);
    };
    const compare = (source: string): Promise<unknown> => call('GET', `${branches}/${source}/compare_rows`);

    const onBoth = async (sql: string): Promise<void> => {
      for (const uri of [vanilla.connectionString, platform.connectionString]) await platform.psql(sql, uri);
    };
    await platform.psql('CREATE TABLE moves (at timestamptz DEFAULT now())');
    const sizes = quick ? [200_000, 2_000_000] : [1_000_000, 10_000_000];
    // Load both tables before measuring, because storage does background work for a while after a bulk load.
    for (const size of sizes) {
      await onBoth(
        `CREATE TABLE of_${size} (id int PRIMARY KEY, name text, price int);
         INSERT INTO of_${size} SELECT i, 'item ' || i, i FROM generate_series(1, ${size}) AS i;
         CREATE INDEX ON of_${size} (price)`,
      );
      await onBoth(`VACUUM of_${size}`);
    }
    /**
     * Times `ask`, a diff or merge, on newly created branches, alternating between the table sizes. No run should reuse
     * a compute that an earlier run started. To prevent that, `main` gets a write before and after each branch is
     * created.
     */
    const ofNewBranches = async (question: string, ask: (source: string) => Promise<number>): Promise<void> => {
      const ofSize = (size: number) => async (): Promise<number> => {
        const step = size / CHANGED;
        await platform.psql('INSERT INTO moves DEFAULT VALUES');
        const { id } = await changed(
          `few-${randomUUID()}`,
          `UPDATE of_${size} SET price = price + 1
           WHERE id = ANY (ARRAY(SELECT generate_series(${step}, ${size}, ${step})))`,
        );
        await platform.psql('INSERT INTO moves DEFAULT VALUES');
        const ms = await ask(id);
        await call('DELETE', `${branches}/${id}`);
        return ms;
      };
      const times = await inTurns(rounds, ...sizes.map(ofSize));
      sizes.forEach((size, at) => tell(question, times[at]!, `${CHANGED} of ${size} rows, each on a page of its own`));
    };
    const again = async (work: () => Promise<unknown>): Promise<number> => {
      await work();
      return (await inTurns(3, () => elapsedMs(work)))[0]!;
    };
    await ofNewBranches('rows that differ, its computes awake', (id) => again(() => compare(id)));
    await ofNewBranches('rows that differ, for the first time', (id) => elapsedMs(() => compare(id)));
    await ofNewBranches('preview of a merge, its computes awake', (id) => again(() => merge(id, true)));
    await ofNewBranches('preview of a merge, no compute awake', async (id) => {
      await suspendAll();
      return elapsedMs(() => merge(id, true));
    });
    const [table, count] = quick ? ['of_2000000', 20_000] : ['of_10000000', 100_000];
    /**
     * Measures how `work` delays a concurrent writer. Repeatedly updates rows from another session until `work` is
     * done, and returns the latency of each update.
     */
    const whileWriting = async (idOf: (turn: number) => number, pauseMs: number, work: () => Promise<unknown>) => {
      const other = await platform.connect();
      const waits: number[] = [];
      let isDone = false;
      const writing = (async () => {
        for (let turn = 0; !isDone; turn++) {
          waits.push(await elapsedMs(() => other.query(`UPDATE ${table} SET price = 0 WHERE id = ${idOf(turn)}`)));
          if (pauseMs > 0) await pause(pauseMs);
        }
      })();
      await work();
      isDone = true;
      await writing;
      await other.end();
      return waits;
    };
    const rename = (last: number): string => `UPDATE ${table} SET name = name || '+' WHERE id <= ${last}`;
    const many = await changed('many', 'SELECT');
    const note = `${count} rows, with a second index`;
    /** Times a merge against a baseline of running the original statement on plain Postgres. */
    const beside = async (what: string, sql: string, source = many, times = 1): Promise<void> => {
      const [theirs, ours] = await inTurns(
        times,
        () => elapsedMs(() => platform.psql(sql, vanilla.connectionString)),
        async () => {
          await platform.psql(sql, source.uri);
          return elapsedMs(() => merge(source.id, false));
        },
      );
      const question = 'merge, beside the statement that made the change';
      rows.push({ question, unit: 'ms', vanilla: theirs!, strata: ours!, isRate: false, note: what });
    };
    await beside(note, rename(count), many, 3);
    await platform.psql(rename(count), many.uri);
    const waits = await whileWriting(
      (turn) => count + 1 + turn,
      0,
      async () => tell('merge', await elapsedMs(() => merge(many.id, false)), `${note}: beside a client that writes`),
    );
    tell('a write of other rows meanwhile, 99th percentile', percentile(waits, 0.99), note);
    const size = count * 100;
    for (const [what, sql] of Object.entries({
      new: `INSERT INTO ${table} SELECT i, 'item ' || i, i FROM generate_series(${size + 1}, ${size + count}) AS i`,
      deleted: `DELETE FROM ${table} WHERE id > ${size}`,
      'each tenth, in the indexed column': `UPDATE ${table} SET price = price + 1
        WHERE id BETWEEN ${size - count * 10 + 1} AND ${size} AND id % 10 = 1`,
    })) {
      await beside(`${note}: ${what}`, sql);
    }
    await onBoth(
      `CREATE TABLE log AS SELECT i, 'line ' || i AS line FROM generate_series(1, ${count * 10}) AS i;
       CREATE TABLE pairs AS SELECT i / 10 AS a, 'k' || i % 10 AS b, i AS n FROM generate_series(1, ${count * 10}) AS i;
       ALTER TABLE pairs ADD PRIMARY KEY (a, b)`,
    );
    const shapes = await changed('shapes', 'SELECT');
    await beside(`${count} rows without a key: each tenth deleted`, 'DELETE FROM log WHERE i % 10 = 0', shapes);
    await beside(`${count} rows with a key of two columns`, `UPDATE pairs SET n = -n WHERE a < ${count / 10}`, shapes);
    const longest = async (last: number, pauseMs: number, work: () => Promise<unknown>): Promise<number> => {
      await platform.psql(rename(last), many.uri);
      return Math.max(...(await whileWriting(() => 1 + randomInt(last), pauseMs, work)));
    };
    const question = 'the longest write of rows that are being merged';
    for (const last of [100, CHANGED, count]) {
      const [ms] = await inTurns(3, () => longest(last, 2, () => merge(many.id, false)));
      tell(question, ms!, `${last} rows, which are written all the time`);
    }
    const statuses: number[] = [];
    const strictly = async (): Promise<void> => {
      const body = { merge: { source_branch_id: many.id, max_wait_ms: 100 } };
      statuses.push((await platform.api('POST', `${branches}/${main}/merge`, body)).status);
    };
    const strict: number[] = [];
    for (let round = 0; round < 3; round++) strict.push(await longest(count, 2, strictly));
    tell(question, Math.max(...strict), `the same with --max-wait 100ms; answers: ${statuses.join(', ')}`);
    /**
     * Measures how long a merge blocks a writer: waits until the merge has locked the table's first row, and then times
     * an UPDATE of that row.
     */
    const once = async (): Promise<number> => {
      await platform.psql(rename(count), many.uri);
      const other = await platform.connect();
      const merged = merge(many.id, false);
      while ((await other.query(`SELECT FROM ${table} WHERE id = 1 FOR UPDATE SKIP LOCKED`)).rowCount === 1)
        await pause(20);
      const ms = await elapsedMs(() => other.query(`UPDATE ${table} SET price = 1 WHERE id = 1`));
      await Promise.all([merged, other.end()]);
      return ms;
    };
    tell(question, (await inTurns(3, once))[0]!, `${count} rows, one of which is written once`);
    return rows;
  } finally {
    await platform.destroy();
  }
}
