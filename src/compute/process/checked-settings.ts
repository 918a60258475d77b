/** Validates setting names and values against a Postgres build. */
import { execFile } from 'node:child_process';
import { promisify } from 'node:util';
import type { PgSettings } from '../../api/settings/endpoint-settings.ts';
import { StrataError } from '../../base/errors.ts';
import { installationEnvironment, type PostgresInstallation } from './installation.ts';

/** Validates the settings. Throws `bad-request` with Postgres' own message if Postgres rejects one. */
export async function checkSettings(installation: PostgresInstallation, settings: PgSettings): Promise<void> {
  for (const [name, value] of Object.entries(settings)) {
    // Let Postgres validate the value. With these arguments, it reads no configuration file, prints the setting and
    // exits.
    const args = ['-C', name, '-D', '/', '-c', 'config_file=/dev/null', '-c', `${name}=${value}`];
    try {
      await promisify(execFile)(`${installation.binDir}/postgres`, args, {
        env: { ...installationEnvironment(installation), LC_ALL: 'C' },
      });
    } catch (error) {
      const { stderr = '' } = error as { stderr?: string };
      const said = [...stderr.matchAll(/(?:FATAL|HINT): +(.*)/g)].map(([, words]) => words).join(' ');
      if (said === '') throw error;
      throw new StrataError('bad-request', `Postgres ${installation.fullVersion} rejects ${name} = ${value}: ${said}`);
    }
  }
}
