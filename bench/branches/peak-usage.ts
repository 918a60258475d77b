/** Measures a server's peak memory and disk usage while a workload runs. */
import { execFile } from 'node:child_process';
import { readFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { proportionalBytes } from '../compute/idle-memory.ts';

export interface PeakUsage {
  /** Proportional set size of the process and its descendants. The page cache is not included. */
  readonly memoryBytes: number;
  readonly diskBytes: number;
}

/**
 * Limits the overhead of sampling memory and disk usage to a twentieth of the time. After each sample, the sampler
 * pauses for this multiple of the time that the sample took.
 */
const PAUSE_FACTOR = 20;
const PAUSE_MS_MIN = 2_000;

export async function withPeakUsage<T>(
  server: { readonly pid: number; readonly directory: string },
  work: () => Promise<T>,
  diskBytesOf: (directory: string) => Promise<number> = allocatedBytes,
): Promise<T & PeakUsage> {
  const peak = { memoryBytes: 0, diskBytes: 0 };
  const sample = async (): Promise<void> => {
    peak.memoryBytes = Math.max(peak.memoryBytes, treeMemory(server.pid));
    peak.diskBytes = Math.max(peak.diskBytes, await diskBytesOf(server.directory));
  };
  const done = new AbortController();
  const sampling = (async () => {
    for (let pauseMs = PAUSE_MS_MIN; await sleep(pauseMs, true, { signal: done.signal }).catch(() => false);) {
      const startMs = performance.now();
      await sample();
      pauseMs = Math.max(PAUSE_MS_MIN, (performance.now() - startMs) * PAUSE_FACTOR);
    }
  })();
  const result = await work().finally(() => done.abort());
  await sampling;
  await sample();
  return { ...result, ...peak };
}

function treeMemory(pid: number): number {
  try {
    const children = readFileSync(`/proc/${pid}/task/${pid}/children`, 'latin1').split(' ').filter(Boolean);
    return children.reduce((sum, child) => sum + treeMemory(Number(child)), proportionalBytes(pid));
  } catch {
    return 0;
  }
}

/** Returns a directory's allocated bytes. `du` fails if a file disappears, but still prints the total. */
function allocatedBytes(directory: string): Promise<number> {
  return new Promise((resolve) => {
    execFile('du', ['-sk', directory], (_error, stdout) => resolve(Number.parseInt(stdout, 10) * 1024));
  });
}
