/** Describes and changes the schedule of a branch's automatic snapshots. */
import { useState } from 'preact/hooks';
import type { Branch } from '../../api/v2/branches.ts';
import { branchParams } from '../../api/v2/client-helpers.ts';
import type { ScheduleItem } from '../../api/v2/snapshots.ts';
import { api } from '../api.ts';
import { Dialog } from '../parts/dialog.tsx';
import { Choice, TextField } from '../parts/field.tsx';
import { formOf, itemOf, optionsOf, type ScheduleForm } from './schedule-form.ts';

const DAY_SECONDS = 86_400;
const WEEKDAYS = ['Sunday', 'Monday', 'Tuesday', 'Wednesday', 'Thursday', 'Friday', 'Saturday'];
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
  const [before] = schedule;
  const [form, setForm] = useState(() => formOf(before));
  const item = itemOf(form, before);
  const save = async () => {
    if (Number.isNaN(item?.retention_seconds)) {
      throw new Error(`Enter whole days such as 7, or hours such as 36h, not “${form.kept.trim()}”.`);
    }
    const body = { schedule: item === undefined ? [] : [item] };
    await api.request('PUT /projects/:project/branches/:branch/backup_schedule', { ...branchParams(branch), body });
  };
  const [weekly, monthly, yearly] = (['weekly', 'monthly', 'yearly'] as const).map((frequency) =>
    itemOf({ ...form, frequency }, before)!,
  );
  const frequencies: Record<ScheduleForm['frequency'], string> = {
    never: 'Never',
    hourly: 'Every hour',
    daily: 'Every day',
    weekly: `Every ${WEEKDAYS[weekly!.day! % WEEKDAYS.length]}`,
    monthly: `Monthly, on day ${monthly!.day}`,
    yearly: `Yearly, on day ${yearly!.day} of month ${yearly!.month}`,
  };
  return (
    <Dialog
      title={`Automatic snapshots of ${branch.name}`}
      verb="Save"
      command={['snapshots', 'schedule', '--branch', branch.name, ...optionsOf(item)]}
      onConfirm={save}
      onClose={onClose}
    >
      {schedule.length > 0 && <p>This replaces the current schedule: {describeSchedule(schedule)}.</p>}
      <div class="toolbar">
        <Choice
          label="Frequency"
          value={form.frequency}
          options={Object.entries(frequencies)}
          onChange={(value) => setForm({ ...form, frequency: value as ScheduleForm['frequency'] })}
        />
        {item?.hour !== undefined && (
          <Choice
            label="Time (UTC)"
            value={String(form.hour)}
            options={HOURS}
            onChange={(hour) => setForm({ ...form, hour: Number(hour) })}
          />
        )}
      </div>
      {item !== undefined && (
        <TextField
          label="Days to keep each snapshot"
          value={form.kept}
          onChange={(kept) => setForm({ ...form, kept })}
          placeholder="Until deleted"
          hint="Or hours, such as 36h."
        />
      )}
    </Dialog>
  );
}
