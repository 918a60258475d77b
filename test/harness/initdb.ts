/** initdb for tests. It runs once per test run for each build of Postgres and set of options; later calls copy. */
import { execFileSync } from 'node:child_process';
import { existsSync, renameSync, rmSync } from 'node:fs';
import { dirname, join } from 'node:path';
import {
  installationEnvironment,
  type PostgresInstallation,
  unprivilegedUser,
} from '../../src/compute/process/installation.ts';
import { cachePath } from './run-cache.ts';

/** Creates a cluster whose superuser is `postgres`, with trust authentication. Copies share a system identifier. */
export function initdb(installation: PostgresInstallation, dataDir: string, args: readonly string[]): void {
  const cached = cachePath(['initdb', installation.fullVersion, installation.binDir, args]);
  if (cached !== undefined && existsSync(cached)) return copy(cached, dataDir);
  execFileSync(
    join(installation.binDir, 'initdb'),
    ['-D', dataDir, '-U', 'postgres', '-A', 'trust', '--no-sync', ...args],
    {
      stdio: 'pipe',
      cwd: dirname(dataDir),
      env: { ...installationEnvironment(installation), LC_ALL: 'C.UTF-8' },
      ...unprivilegedUser(),
    },
  );
  if (cached === undefined) return;
  const partial = `${cached}.${process.pid}`;
  copy(dataDir, partial);
  try {
    renameSync(partial, cached);
  } catch {
    rmSync(partial, { recursive: true }); // Another test file has cached this initdb result first.
  }
}

function copy(from: string, to: string): void {
  execFileSync('cp', ['-aT', from, to]);
}
