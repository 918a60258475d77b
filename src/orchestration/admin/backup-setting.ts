/** Remembers the backup schedule in the metadata, so that a start without its options does not end the backups. */
import type { BackupSchedule } from '../../api/start-options.ts';
import type { Settings } from '../../control/metadata/settings.ts';
import { isSameLocation } from '../../object-store/open-object-store.ts';

const DEFAULTS = { intervalMs: 86_400_000, keptCount: 7 };

interface Stored extends Required<BackupSchedule> {
  /** The platform's object store when the operator last gave the schedule. */
  readonly objectStoreUrl: string;
  readonly hasBackups: boolean;
}

export interface BackupSetting extends Required<BackupSchedule> {
  /**
   * True if the object store has changed since the operator gave the schedule. This platform may then be a copy, whose
   * backups would displace those of the original.
   */
  readonly isPaused: boolean;
  /** True once a backup to this location was complete. */
  hasBackups(): boolean;
  noteBackup(): void;
}

export function pauseNotes(schedule: BackupSetting | undefined): string[] {
  if (schedule?.isPaused !== true) return [];
  const problem = `the scheduled backups to ${schedule.location} are paused, because the object store has changed`;
  return [`${problem}: start with --backup-to; if this platform is a copy, specify another location or none`];
}

/** Stores the `given` schedule, or returns the stored one. The location `none` ends the backups. */
export function chooseBackups(
  given: BackupSchedule | undefined,
  settings: Pick<Settings, 'get' | 'set'>,
  objectStoreUrl: string,
): BackupSetting | undefined {
  const read = () => JSON.parse(settings.get('backup-schedule') ?? 'null') as Stored | null;
  const write = (stored: Stored) => settings.set('backup-schedule', JSON.stringify(stored));
  if (given !== undefined) {
    const before = read();
    const previous = before ?? DEFAULTS;
    const { location, intervalMs = previous.intervalMs, keptCount = previous.keptCount } = given;
    const hasBackups = before?.hasBackups === true && isSameLocation(before.location, location);
    write({ location, intervalMs, keptCount, objectStoreUrl, hasBackups });
  }
  const stored = read();
  if (stored === null || stored.location === 'none') return undefined;
  return {
    ...stored,
    isPaused: !isSameLocation(stored.objectStoreUrl, objectStoreUrl),
    hasBackups: () => read()!.hasBackups,
    noteBackup: () => write({ ...read()!, hasBackups: true }),
  };
}
