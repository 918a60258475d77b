/** Describes and changes the schedule of a branch's automatic snapshots. */
import { useState } from 'preact/hooks';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import type { ScheduleItem } from '../../api/v2/snapshots.ts';
import { api } from '../api.ts';
import { Dialog } from '../parts/dialog.tsx';
import { Choice, TextField } from '../parts/field.tsx';

const DAY_SECONDS = 86_400;
const FREQUENCIES = { never: 'Never', hourly: 'Every hour', daily: 'Every day', weekly: 'Every Monday' } as const;
const HOURS = Array.from({ length: 24 }, (_, hour) => [String(hour), `${hour}:00`] as const);

export function describeSchedule(schedule: readonly ScheduleItem[]): string {
  const describe = ({ frequency, hour, day, retention_seconds: seconds }: ScheduleItem): string =>
    [
      frequency,
      day === undefined ? '' : ` on day ${day}`,
      hour === undefined ? '' : ` at ${hour}:00 UTC`,
      seconds === undefined
        ? ''
        : `, kept for ${seconds % DAY_SECONDS === 0 ? `${seconds / DAY_SECONDS} d` : `${seconds / 3600} h`}`,
    ].join('');
  return schedule.map(describe).join('; ') || 'none';
}

interface ScheduleDialogProps {
  readonly branch: Branch;
  readonly schedule: readonly ScheduleItem[];
  readonly onClose: () => void;
}

export function ScheduleDialog({ branch, schedule, onClose }: ScheduleDialogProps) {
  const [frequency, setFrequency] = useState<keyof typeof FREQUENCIES>('daily');
  const [hour, setHour] = useState(String(schedule[0]?.hour ?? 3));
  const [days, setDays] = useState(String(Math.ceil((schedule[0]?.retention_seconds ?? 0) / DAY_SECONDS) || ''));
  const hasHour = frequency === 'daily' || frequency === 'weekly';
  const kept = days.trim();
  const save = async () => {
    if (frequency !== 'never' && !/^([1-9]\d{0,4})?$/.test(kept)) {
      throw new Error(`The number of days must be a whole number such as 7, not “${kept}”.`);
    }
    const timing = {
      ...(hasHour && { hour: Number(hour) }),
      ...(frequency === 'weekly' && { day: 1 }),
      ...(kept !== '' && { retention_seconds: Number(kept) * DAY_SECONDS }),
    };
    const body = { schedule: frequency === 'never' ? [] : [{ frequency, ...timing }] };
    await api.request('PUT /projects/:project/branches/:branch/backup_schedule', { ...branchParams(branch), body });
  };
  const words = [
    ...['--every', frequency, ...(frequency === 'weekly' ? ['--day', '1'] : [])],
    ...(hasHour ? ['--hour', hour] : []),
    ...(kept === '' ? [] : ['--keep', `${kept}d`]),
  ];
  return (
    <Dialog
      title={`Automatic snapshots of ${branch.name}`}
      verb="Save"
      command={['snapshots', 'schedule', '--branch', branch.name, ...(frequency === 'never' ? ['--never'] : words)]}
      onConfirm={save}
      onClose={onClose}
    >
      {schedule.length > 0 && <p>This replaces the current schedule: {describeSchedule(schedule)}.</p>}
      <div class="toolbar">
        <Choice
          label="Frequency"
          value={frequency}
          options={Object.entries(FREQUENCIES)}
          onChange={(value) => setFrequency(value as typeof frequency)}
        />
        {hasHour && <Choice label="Time (UTC)" value={hour} options={HOURS} onChange={setHour} />}
      </div>
      {frequency !== 'never' && (
        <TextField label="Days to keep each snapshot" value={days} onChange={setDays} placeholder="Until deleted" />
      )}
    </Dialog>
  );
}
