/**
 * Helpers for repeated measurements. The systems alternate, so that background load affects both, and medians are
 * reported.
 */
import { readFileSync } from 'node:fs';

/** The clock ticks per second in which /proc reports CPU time, which is sysconf(_SC_CLK_TCK) on Linux. */
const TICKS_PER_SECOND = 100;

export interface Row {
  readonly question: string;
  readonly unit: string;
  /** The same measurement for plain Postgres in the same run, or undefined if plain Postgres has no equivalent. */
  readonly vanilla: number | undefined;
  readonly strata: number;
  /** True if a larger value of the measurement is better. */
  readonly isRate: boolean;
  readonly note?: string;
}

export function median(values: readonly number[]): number {
  const sorted = [...values].sort((a, b) => a - b);
  const middle = sorted.length >> 1;
  const upper = sorted[middle] ?? Number.NaN;
  return sorted.length % 2 === 1 ? upper : ((sorted[middle - 1] ?? Number.NaN) + upper) / 2;
}

export function percentile(values: readonly number[], fraction: number): number {
  const sorted = [...values].sort((a, b) => a - b);
  return sorted[Math.min(sorted.length - 1, Math.floor(sorted.length * fraction))] ?? Number.NaN;
}

/**
 * Compares measurements by running the functions `contenders` in turn, `rounds` times each. Returns one result per
 * function.
 *
 * A shared machine's speed can double from one minute to the next. To cancel that out, each value is divided by the
 * first function's value in the same round. A function's result is the median of these ratios, times the first
 * function's median value.
 */
export async function inTurns(rounds: number, ...contenders: readonly (() => Promise<number>)[]): Promise<number[]> {
  const results: number[][] = contenders.map(() => []);
  for (let round = 0; round < rounds; round++) {
    for (const [index, contender] of contenders.entries()) results[index]?.push(await contender());
  }
  const [first = []] = results;
  const base = median(first);
  return results.map((result) => base * median(result.map((value, round) => value / first[round]!)));
}

export async function elapsedMs(work: () => Promise<unknown>): Promise<number> {
  const start = performance.now();
  await work();
  return performance.now() - start;
}

/** Returns the CPU seconds that this process used, on all threads, while `work` ran. */
export function cpuSeconds(work: () => void): number {
  const before = process.cpuUsage();
  work();
  const { user, system } = process.cpuUsage(before);
  return (user + system) / 1e6;
}

/** Returns the total CPU seconds of a process and its descendants, including those that have exited. */
export function processTreeCpuSeconds(pid: number): number {
  return sumOverTree(pid, 'stat', (stat) => {
    const fields = stat.slice(stat.lastIndexOf(')') + 2).split(' ');
    // utime, stime, cutime and cstime are fields 14 to 17 in proc(5). `fields` starts at field 3.
    return fields.slice(11, 15).reduce((sum, field) => sum + Number(field), 0) / TICKS_PER_SECOND;
  });
}

/**
 * Returns the bytes that a process and its descendants have caused to be written to disk. A page counts each time that
 * it becomes dirty, unless its file is deleted before writeback.
 */
export function processTreeWrittenBytes(pid: number): number {
  return sumOverTree(pid, 'io', (io) => {
    const field = (name: string): number => Number(new RegExp(`^${name}: (\\d+)`, 'm').exec(io)?.[1]);
    return field('write_bytes') - field('cancelled_write_bytes');
  });
}

function sumOverTree(pid: number, file: string, valueOf: (text: string) => number): number {
  let text: string;
  let children: string;
  try {
    text = readFileSync(`/proc/${pid}/${file}`, 'latin1');
    children = readFileSync(`/proc/${pid}/task/${pid}/children`, 'latin1');
  } catch {
    return 0; // The process has just exited. Its figures are now included in those of its parent.
  }
  const below = children.split(' ').filter((child) => child !== '');
  return below.reduce((sum, child) => sum + sumOverTree(Number(child), file, valueOf), valueOf(text));
}

export function formatTable(rows: readonly Row[]): string {
  const head = ['question', 'vanilla', 'strata', 'unit', 'ratio', 'note'];
  const cells = rows.map((row) => [
    row.question,
    row.vanilla === undefined ? '–' : formatFigure(row.vanilla),
    formatFigure(row.strata),
    row.unit,
    row.vanilla === undefined ? '–' : `${(row.strata / row.vanilla).toFixed(2)} ×`,
    row.note ?? '',
  ]);
  const widths = head.map((title, column) => Math.max(title.length, ...cells.map((cell) => cell[column]?.length ?? 0)));
  const line = (cell: readonly string[]): string =>
    `| ${cell.map((text, i) => text.padEnd(widths[i] ?? 0)).join(' | ')} |`;
  return [line(head), line(widths.map((width) => '-'.repeat(width))), ...cells.map(line)].join('\n');
}

function formatFigure(value: number): string {
  if (value >= 1000) return Math.round(value).toLocaleString('en-US');
  return value >= 100 ? value.toFixed(0) : value.toFixed(1);
}
