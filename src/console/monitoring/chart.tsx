/**
 * A time series chart. The pointer or the arrow keys select a time, which all charts on the page share. Screen readers
 * announce the values as those of a slider.
 */
import { useMemo } from 'preact/hooks';
import { formatMoment } from '../format.ts';
import { HEIGHT, type Line, pathOf, type TimeSpan, type Unit, UNITS, valueAt, WIDTH } from './plot.ts';

const DAY_MS = 24 * 3_600_000;
const clock = new Intl.DateTimeFormat(undefined, { timeStyle: 'short' });
const day = new Intl.DateTimeFormat(undefined, { weekday: 'short', day: 'numeric', month: 'short' });

export interface ChosenMoment {
  /** The selected time, or undefined for the latest sample. */
  readonly momentMs: number | undefined;
  readonly choose: (momentMs: number | undefined) => void;
}

interface ChartProps {
  readonly title: string;
  readonly unit: Unit;
  readonly lines: readonly Line[];
  readonly span: TimeSpan;
  readonly moment: ChosenMoment;
}

export function Chart({ title, unit, lines, span, moment: { momentMs, choose } }: ChartProps) {
  const { fromMs, toMs, stepMs } = span;
  const { format, top: topOf } = UNITS[unit];
  const { top, paths } = useMemo(() => {
    const highest = Math.max(0, ...lines.flatMap(({ points }) => points.map(([, value]) => value ?? 0)));
    const rounded = topOf(highest);
    return { top: rounded, paths: lines.map(({ points }) => pathOf(points, span, rounded)) };
  }, [lines, fromMs, toMs, stepMs, unit]);
  const isChosen = momentMs !== undefined && momentMs >= fromMs && momentMs <= toMs;
  const shownMs = isChosen ? momentMs : toMs;
  const values = lines.map(({ name, points }) => {
    const value = valueAt(points, shownMs, stepMs);
    return { name, text: value === undefined ? '–' : format(value) };
  });
  const spoken = values.map(({ name, text }) => (lines.length === 1 ? text : `${name} ${text}`)).join(', ');
  const steps = Math.round((toMs - fromMs) / stepMs);
  const momentAt = (part: number) => (part >= 1 ? undefined : fromMs + Math.max(0, part) * (toMs - fromMs));
  return (
    <figure class="chart">
      <figcaption>
        <h3>{title}</h3>
        <ul class="legend">
          {values.map(({ name, text }, index) => (
            <li key={name} class={`line-${index % 8}`}>
              {lines.length > 1 && <span>{name}</span>} <b>{text}</b>
            </li>
          ))}
        </ul>
      </figcaption>
      <small>{format(top)}</small>
      <div class="plot">
        <svg viewBox={`0 0 ${WIDTH} ${HEIGHT}`} preserveAspectRatio="none" aria-hidden="true">
          {paths.map((path, index) => (
            <path key={index} class={`line-${index % 8}`} d={path} />
          ))}
          {isChosen && <path class="cursor" d={`M${((shownMs - fromMs) / (toMs - fromMs)) * WIDTH} 0V${HEIGHT}`} />}
        </svg>
        <input
          type="range"
          aria-label={title}
          aria-valuetext={`${formatMoment(shownMs)}: ${spoken}`}
          min="0"
          max={steps}
          value={Math.round((shownMs - fromMs) / stepMs)}
          onInput={(event) => choose(momentAt(Number(event.currentTarget.value) / steps))}
          onPointerMove={(event) => {
            const { left, width } = event.currentTarget.getBoundingClientRect();
            choose(momentAt((event.clientX - left) / width));
          }}
          onPointerLeave={() => choose(undefined)}
        />
      </div>
      <div class="ticks">
        {isChosen && <span>{formatMoment(shownMs)}</span>}
        {!isChosen &&
          [0, 0.25, 0.5, 0.75, 1].map((part) => (
            <span key={part}>{(toMs - fromMs > DAY_MS ? day : clock).format(fromMs + part * (toMs - fromMs))}</span>
          ))}
      </div>
    </figure>
  );
}
