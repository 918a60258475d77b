/**
 * Measures the memory of an idle platform with its endpoint suspended, as the proportional set size of all its
 * processes.
 */
import { readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Row } from '../harness/measure.ts';
import type { Contenders } from '../harness/contenders.ts';

const IDLE_MS = 60_000;

export async function idleMemory({ strata }: Contenders): Promise<Row[]> {
  await strata.suspend();
  const processes = strata.processes();
  const megabytes = (): number => processes.reduce((sum, { pid }) => sum + proportionalBytes(pid), 0) / 1e6;
  const atOnce = megabytes();
  await sleep(IDLE_MS);
  return [
    {
      question: `memory of the idle platform, ${processes.length} processes`,
      unit: 'MB',
      vanilla: undefined,
      strata: megabytes(),
      isRate: false,
      note: `a minute after its last work; ${atOnce.toFixed(0)} MB at once`,
    },
  ];
}

/** Returns a process's proportional set size, which divides shared pages among the processes that map them. */
export function proportionalBytes(pid: number): number {
  const match = /^Pss:\s+(\d+) kB/m.exec(readFileSync(`/proc/${pid}/smaps_rollup`, 'utf8'));
  return Number(match?.[1] ?? 0) * 1024;
}
