/**
 * Decides whether the measurements of a soak level off. The run is divided into quarters, and the last is compared with
 * the third. The first half is left for caches to fill and for garbage collection to begin.
 */
import { median } from '../harness/measure.ts';

export interface Measurement {
  readonly name: string;
  readonly value: number;
  /** True if a larger value is better. */
  readonly isRate?: boolean;
  /** True if the measurement only explains another one, and does not decide the result. */
  readonly isPart?: boolean;
}

/** The measurements at one time. All samples have the same measurements in the same order. */
export type Sample = readonly Measurement[];

export interface Trend {
  readonly name: string;
  readonly isPart: boolean;
  /** For each quarter of the run, the mean of a rate, or the median of another measurement. */
  readonly quarters: readonly number[];
  readonly isLevel: boolean;
}

/** How much worse than the third quarter the last may be. Compaction makes all measurements rise and fall. */
const TOLERANCE = 0.1;

export function trendsOf(samples: readonly Sample[]): Trend[] {
  return (samples[0] ?? []).map(({ name, isRate = false, isPart = false }, index) => {
    const values = samples.map((sample) => sample[index]!.value);
    const boundary = (quarter: number): number => Math.round((values.length * quarter) / 4);
    // A rate is low during each refresh and high between them, so its median would jump between the two.
    const middle = isRate ? mean : median;
    const quarters = [0, 1, 2, 3].map((quarter) => middle(values.slice(boundary(quarter), boundary(quarter + 1))));
    const [third, last] = [quarters[2]!, quarters[3]!];
    const isLevel = isRate ? last > 0 && last >= third * (1 - TOLERANCE) : last <= third * (1 + TOLERANCE);
    return { name, isPart, quarters, isLevel };
  });
}

export function formatTrends(trends: readonly Trend[]): string {
  const width = Math.max(...trends.map(({ name }) => name.length + 2));
  const line = (name: string, cells: readonly string[]): string =>
    name.padEnd(width) + cells.map((cell) => cell.padStart(12)).join('');
  const rows = trends.map(({ name, isPart, quarters, isLevel }) =>
    line(isPart ? `  ${name}` : name, [...quarters.map((value) => value.toFixed(0)), isLevel ? 'yes' : 'no']),
  );
  return [line('quarter', ['1', '2', '3', '4', 'levels off']), ...rows].join('\n');
}

function mean(values: readonly number[]): number {
  return values.reduce((sum, value) => sum + value, 0) / values.length;
}
