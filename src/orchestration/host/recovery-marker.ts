/**
 * The file `recovery-state` marks a data directory that `strata recover` has written, and from which no platform has
 * started yet. It contains `strata-recovery 1 running` or `strata-recovery 1 finished`, and a newline.
 */
import { existsSync, readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { fsyncDirectory, writeFileDurably } from '../../base/disk/durable-file.ts';
import { StrataError } from '../../base/errors.ts';

const FILE_NAME = 'recovery-state';

export function markRecovery(dataDirectory: string, state: 'running' | 'finished'): void {
  writeFileDurably(join(dataDirectory, FILE_NAME), `strata-recovery 1 ${state}\n`, 0o600);
}

export function hasRecoveryMarker(dataDirectory: string): boolean {
  return existsSync(join(dataDirectory, FILE_NAME));
}

export function assertRecoveryIsFinished(dataDirectory: string): void {
  if (!hasRecoveryMarker(dataDirectory)) return;
  if (readFileSync(join(dataDirectory, FILE_NAME), 'utf8') === 'strata-recovery 1 finished\n') return;
  throw new StrataError('conflict', `${dataDirectory} contains an unfinished recovery: run "strata recover" again`);
}

export function removeRecoveryMarker(dataDirectory: string): void {
  rmSync(join(dataDirectory, FILE_NAME), { force: true });
  fsyncDirectory(dataDirectory);
}
