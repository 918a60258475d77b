/** How long each test file took in a full run, in seconds. The longest files start first. */
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

const FILE = join(import.meta.dirname, 'durations.json');
/** Durations below this are not saved, because the order of short files makes no difference. */
const SAVED_SECONDS_MIN = 5;

export function readDurations(): Map<string, number> {
  return new Map(Object.entries(JSON.parse(readFileSync(FILE, 'utf8')) as Record<string, number>));
}

/** Saves the measured durations. Files that did not run keep their entries. */
export function saveDurations(measured: ReadonlyMap<string, number>): void {
  const rows = [...new Map([...readDurations(), ...measured])]
    .filter(([file, seconds]) => seconds >= SAVED_SECONDS_MIN && existsSync(file))
    .map(([file, seconds]) => [file, Math.round(seconds)] as const)
    .sort(([a], [b]) => a.localeCompare(b));
  writeFileSync(FILE, `${JSON.stringify(Object.fromEntries(rows), undefined, 2)}\n`);
}
