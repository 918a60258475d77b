/** Measures reverts: small ones in tables of two sizes, and the time and memory of large ones. */
import { readFileSync } from 'node:fs';
import { type IncomingMessage, request } from 'node:http';
import { json } from 'node:stream/consumers';
import { setTimeout as pause } from 'node:timers/promises';
import { TestPlatform } from '../../test/harness/platform.ts';
import { elapsedMs, inTurns, type Row } from '../harness/measure.ts';

const CHANGED = 1000;

export async function revert({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const platform = await TestPlatform.start({ args: ['--suspend-timeout', '-1'] });
  try {
    return await measure(platform, quick ? [100_000, 1_000_000] : [1_000_000, 10_000_000]);
  } finally {
    await platform.destroy();
  }
}

async function measure(platform: TestPlatform, sizes: readonly [number, number]): Promise<Row[]> {
  const [branch] = await platform.cliJson<{ id: string; project_id: string }[]>(['branches', 'list']);
  /** Runs a statement and reverts it. Returns the duration of each. */
  const mistake = async (sql: string, rowCount: number): Promise<readonly [statementMs: number, revertMs: number]> => {
    const since = await pause(5).then(() => new Date().toISOString());
    const statementMs = await elapsedMs(() => platform.psql(sql));
    const revertMs = await elapsedMs(async () => {
      const path = `/projects/${branch!.project_id}/branches/${branch!.id}/revert`;
      const body = await post(platform, path, { revert: { since } });
      const { tables } = body as { tables?: { updated_rows: number }[] };
      if (tables?.[0]?.updated_rows !== rowCount) throw new Error(`the revert failed: ${JSON.stringify(body)}`);
    });
    return [statementMs, revertMs];
  };
  for (const size of sizes) {
    await platform.psql(
      `CREATE TABLE of_${size} (id int PRIMARY KEY, name text, price int);
       INSERT INTO of_${size} SELECT i, 'item ' || i, i FROM generate_series(1, ${size}) AS i`,
    );
    await platform.psql(`VACUUM ANALYZE of_${size}`);
  }
  const few = (size: number) => async (): Promise<number> => {
    const ids = `ARRAY(SELECT generate_series(1, ${size}, ${size / CHANGED}))`;
    return (await mistake(`UPDATE of_${size} SET price = 0 WHERE id = ANY (${ids})`, CHANGED))[1];
  };
  const common = { vanilla: undefined, isRate: false };
  const rows: Row[] = (await inTurns(5, ...sizes.map(few))).map((ms, at) => ({
    ...{ ...common, question: `revert of ${CHANGED} rows`, unit: 'ms', strata: ms },
    note: `of ${sizes[at]} rows; target 3000 ms`,
  }));
  const [, size] = sizes;
  for (const count of [size / 20, size / 2]) {
    const [statementMs, revertMs] = await mistake(`UPDATE of_${size} SET price = 0 WHERE id <= ${count}`, count);
    const question = `revert of ${count} rows`;
    const note = `${(revertMs / statementMs).toFixed(1)} × the statement on the same branch; target 6 ×`;
    rows.push({ ...common, question, unit: 'ms', strata: revertMs, note });
    rows.push({ ...common, question, unit: 'MB', strata: peakWorkerMb(platform), note: 'peak memory of the worker' });
  }
  const wrong = await platform.psql(`SELECT count(*) FROM of_${size} WHERE price <> id`);
  if (wrong !== '0') throw new Error(`${wrong} rows were not restored`);
  return rows;
}

/** Calls the API without `fetch`, which stops waiting for an answer after five minutes. */
async function post({ httpPort, apiKey }: TestPlatform, path: string, body: unknown): Promise<unknown> {
  const headers = { authorization: `Bearer ${apiKey}`, 'content-type': 'application/json' };
  const response = await new Promise<IncomingMessage>((resolve, reject) => {
    request(`http://127.0.0.1:${httpPort}/api/v2${path}`, { method: 'POST', headers, agent: false }, resolve)
      .on('error', reject)
      .end(JSON.stringify(body));
  });
  return json(response);
}

function peakWorkerMb(platform: TestPlatform): number {
  const workers = platform.descendants().filter(({ command }) => /merge-worker\.[jt]s$/.test(command));
  const peakKb = (pid: number) => Number(/^VmHWM:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/status`, 'utf8'))![1]);
  return Math.max(...workers.map(({ pid }) => peakKb(pid))) / 1024;
}
