/**
 * Measures the memory per active endpoint when many are active. Each has its own branch, and has served a client that
 * read and wrote.
 */
import { readFileSync } from 'node:fs';
import type { Contenders } from '../harness/contenders.ts';
import { proportionalBytes } from './idle-memory.ts';
import { median, type Row } from '../harness/measure.ts';

const ENDPOINTS = 50;
/**
 * The SQL that a client runs on each endpoint before memory is measured. It updates and reads rows of a pgbench table.
 */
const WORK =
  `UPDATE pgbench_accounts SET abalance = abalance + 1 WHERE aid % 500 = 0; ` +
  `SELECT count(*) FROM pgbench_accounts WHERE aid < 10000`;

export async function awakeEndpoints({ strata }: Contenders): Promise<Row[]> {
  const own = (): number[] =>
    strata
      .processes()
      .filter(({ command }) => !/(^|\/)postgres[: ]/.test(command))
      .map(({ pid }) => pid);
  const before = sumOf(own());
  const known = new Set(strata.postmasters());
  for (let n = 0; n < ENDPOINTS; n++) {
    const connectionString = await strata.createEndpoint(`awake-${n}`);
    await strata.timedQuery(connectionString, WORK);
  }
  const each = strata
    .postmasters()
    .filter((pid) => !known.has(pid))
    .map((pid) => sumOf([pid, ...childrenOf(pid)]) / 1e6);
  if (each.length !== ENDPOINTS) throw new Error(`${each.length} of ${ENDPOINTS} endpoints are awake`);
  const common = { vanilla: undefined, unit: 'MB', isRate: false } as const;
  return [
    {
      ...common,
      question: `memory of an endpoint that is awake, ${ENDPOINTS} at once, p50`,
      strata: median(each),
      note: `from ${Math.min(...each).toFixed(0)} to ${Math.max(...each).toFixed(0)} MB`,
    },
    {
      ...common,
      question: "the platform's own processes for each of them",
      strata: (sumOf(own()) - before) / 1e6 / ENDPOINTS,
    },
  ];
}

function sumOf(pids: readonly number[]): number {
  return pids.reduce((sum, pid) => sum + proportionalBytes(pid), 0);
}

function childrenOf(pid: number): number[] {
  return readFileSync(`/proc/${pid}/task/${pid}/children`, 'utf8').split(' ').filter(Boolean).map(Number);
}
