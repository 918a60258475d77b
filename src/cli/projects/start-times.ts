/**
 * `strata endpoints start --timing`: shows the duration of each startup phase, which the platform logs for every start.
 */
import { join } from 'node:path';
import { lastLines } from '../../base/disk/last-lines.ts';

const LINES = 1_000;

/** Describes the phases of the endpoint's last start. Returns undefined if the recent log has no entry for it. */
export async function startTimes(dataDirectory: string, endpointId: string): Promise<string | undefined> {
  let last: Record<string, unknown> | undefined;
  for await (const line of lastLines(join(dataDirectory, 'logs', 'platform.log'), LINES)) {
    if (!line.includes('"totalMs"') || !line.includes(endpointId)) continue;
    const entry = JSON.parse(line) as Record<string, unknown>;
    if (entry['endpoint'] === endpointId) last = entry;
  }
  if (last === undefined) return undefined;
  const { totalMs, ...rest } = last;
  const parts = Object.entries(rest).flatMap(([name, ms]) =>
    name.endsWith('Ms') ? `${wordsOf(name.slice(0, -2))} ${String(ms)}` : [],
  );
  return `started in ${String(totalMs)} ms; phases in ms (some overlap): ${parts.join(', ')}`;
}

/** Splits a camelCase name into words: `walPush` becomes `wal push`. */
function wordsOf(name: string): string {
  return name.replaceAll(/[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`);
}
