/** The choice of how often a masked branch is refreshed. An interval of null means no schedule. */
import { Choice } from '../parts/field.tsx';

const INTERVALS = new Map([
  [900, 'Every 15 minutes'],
  [3600, 'Every hour'],
  [21_600, 'Every 6 hours'],
  [86_400, 'Every day'],
]);

interface IntervalChoiceProps {
  readonly seconds: number | null;
  readonly onChange: (seconds: number | null) => void;
}

export function IntervalChoice({ seconds, onChange }: IntervalChoiceProps) {
  const offered = new Map(INTERVALS);
  if (seconds !== null && !offered.has(seconds)) offered.set(seconds, `Every ${intervalWord(seconds)}`);
  return (
    <p>
      <Choice
        label="Refresh"
        value={String(seconds ?? '')}
        options={[['', 'Only on request'], ...[...offered].map(([each, text]) => [String(each), text] as const)]}
        onChange={(value) => onChange(value === '' ? null : Number(value))}
      />
    </p>
  );
}

/** Formats an interval as the CLI takes it. */
export function intervalWord(seconds: number): string {
  return seconds % 3600 === 0 ? `${seconds / 3600}h` : `${Math.ceil(seconds / 60)}m`;
}
