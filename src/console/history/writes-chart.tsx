/** A bar chart of the rows that a branch's commits have changed over time. Each bar zooms into its interval. */
import type { WriteCounts } from '../../api/v2/history/commits.ts';
import { formatCount } from '../../base/format.ts';
import { formatMoment } from '../format.ts';

type Interval = WriteCounts['intervals'][number];

interface WritesChartProps {
  /** Undefined while they are loading. */
  readonly intervals: readonly Interval[] | undefined;
  readonly onZoom: (interval: Interval) => void;
}

export function WritesChart({ intervals = [], onZoom }: WritesChartProps) {
  const sum = (field: 'commits' | 'rows') => intervals.reduce((total, each) => total + each[field], 0);
  const top = Math.max(1, ...intervals.map(({ rows }) => rows));
  const ends = intervals.length === 0 ? [] : [intervals[0]!.since, intervals.at(-1)!.until];
  return (
    <figure class="chart writes">
      <figcaption>
        <h2>Writes over time</h2>
        <span role="status">{intervals.length === 0 ? 'Counting…' : countsText(sum('rows'), sum('commits'))}</span>
      </figcaption>
      <small>{formatCount(top, 'row')}</small>
      <div class="plot">
        {intervals.map((interval) => {
          const { since, rows, commits } = interval;
          if (commits === 0) return <span key={since} />;
          const label = `${formatMoment(Date.parse(since))}: ${countsText(rows, commits)}`;
          return (
            <button key={since} type="button" aria-label={label} title={label} onClick={() => onZoom(interval)}>
              <span style={{ height: `${(100 * rows) / top}%` }} />
            </button>
          );
        })}
      </div>
      <div class="ticks">
        {ends.map((time) => (
          <span key={time}>{formatMoment(Date.parse(time))}</span>
        ))}
      </div>
    </figure>
  );
}

function countsText(rows: number, commits: number): string {
  return `${formatCount(rows, 'row')} in ${formatCount(commits, 'commit')}`;
}
