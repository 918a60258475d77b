/** Chart geometry and number formatting. */
import { formatBytes } from '../../base/format.ts';
import { formatDuration } from '../format.ts';

export type Point = readonly [atMs: number, value: number | null];

export interface Line {
  readonly name: string;
  /** Data points, sorted by time. */
  readonly points: readonly Point[];
}

export interface TimeSpan {
  readonly fromMs: number;
  readonly toMs: number;
  /** Expected interval between two points. A much longer interval is drawn as a gap. */
  readonly stepMs: number;
}

/** Size of the SVG viewBox, independent of the chart's size on the page. */
export const WIDTH = 1000;
export const HEIGHT = 100;

const number = new Intl.NumberFormat(undefined, { maximumFractionDigits: 2 });

/**
 * For each chart unit, `format` formats a value, and `top` rounds the largest value up to give the maximum of the y
 * axis.
 */
export const UNITS = {
  count: { format: (value: number) => number.format(value), top: decimalTop },
  perSecond: { format: (value: number) => `${number.format(value)}/s`, top: decimalTop },
  seconds: { format: (value: number) => formatDuration(value * 1000), top: decimalTop },
  ratio: { format: (value: number) => `${(100 * value).toFixed(1)}%`, top: () => 1 },
  bytes: { format: formatBytes, top: binaryTop },
  bytesPerSecond: { format: (value: number) => `${formatBytes(value)}/s`, top: binaryTop },
} as const;
export type Unit = keyof typeof UNITS;

/** Builds the SVG path of a line. An isolated point is drawn as a dot. */
export function pathOf(points: readonly Point[], { fromMs, toMs, stepMs }: TimeSpan, top: number): string {
  let path = '';
  let lastMs = -Infinity;
  for (const [atMs, value] of points) {
    if (value === null || atMs < fromMs) continue;
    const x = ((atMs - fromMs) / (toMs - fromMs)) * WIDTH;
    const y = HEIGHT - (value / top) * HEIGHT;
    const place = `${x.toFixed(1)} ${y.toFixed(1)}`;
    path += isGap(lastMs, atMs, stepMs) ? `M${place}h0` : `L${place}`;
    lastMs = atMs;
  }
  return path;
}

/** Draws each sample as a level line over its step, but only within the span. */
export function levelPoints(samples: readonly Point[], { fromMs, toMs, stepMs }: TimeSpan): Point[] {
  return samples.flatMap(([atMs, value]): Point[] => {
    const [startMs, endMs] = [Math.max(atMs, fromMs), Math.min(atMs + stepMs - 1, toMs)];
    return endMs < startMs ? [] : [startMs, endMs].map((ms) => [ms, value]);
  });
}

/** Returns the latest value at or before `momentMs`, or undefined if that time falls in a gap. */
export function valueAt(points: readonly Point[], momentMs: number, stepMs: number): number | undefined {
  const last = points.findLast(([atMs, value]) => atMs <= momentMs && value !== null);
  return last === undefined || isGap(last[0], momentMs, stepMs) ? undefined : last[1]!;
}

function isGap(fromMs: number, toMs: number, stepMs: number): boolean {
  return toMs - fromMs > 2.5 * stepMs;
}

/** Rounds up to 1, 2 or 5 times a power of ten, and to at least 0.01, the precision of the labels. */
function decimalTop(value: number): number {
  if (value <= 0) return 1;
  const unit = 10 ** Math.max(-2, Math.floor(Math.log10(value)));
  return unit * ([1, 2, 5].find((factor) => factor * unit >= value) ?? 10);
}

function binaryTop(value: number): number {
  return 2 ** Math.max(10, Math.ceil(Math.log2(Math.max(1, value))));
}
