/**
 * Configures `output_plugin_libraries`. Since Postgres 15.19, 16.15, 17.11 and 18.6, logical decoding loads only the
 * plugins that this setting lists.
 */
import { execFileSync } from 'node:child_process';
import { statSync } from 'node:fs';
import { join } from 'node:path';
import { installationEnvironment, type PostgresInstallation } from '../process/installation.ts';
import type { Settings } from '../process/settings.ts';

const SETTING = 'output_plugin_libraries';
/** The default value of `output_plugin_libraries`. */
const BUILT_IN = ['pgoutput', 'test_decoding'];

/**
 * Caches whether each Postgres binary has `output_plugin_libraries`. The key includes the file's change time, because a
 * package update can replace the binary while the platform runs.
 */
const knowsSetting = new Map<string, boolean>();

/**
 * Returns the `output_plugin_libraries` setting, extended with the libraries that the operator allows. Returns no
 * settings for a Postgres release that predates this setting, because it would fail to start with it.
 */
export function outputPluginSettings(installation: PostgresInstallation, allowed: readonly string[] = []): Settings {
  if (allowed.length === 0 || !hasSetting(installation)) return {};
  return { [SETTING]: [...new Set([...BUILT_IN, ...allowed])].join(', ') };
}

/**
 * Asks the Postgres binary whether it has the setting `output_plugin_libraries`. The version number does not tell,
 * because distributions backport security fixes without changing it.
 */
function hasSetting(installation: PostgresInstallation): boolean {
  const program = join(installation.binDir, 'postgres');
  const key = `${program} ${statSync(program).ctimeMs}`;
  let isKnown = knowsSetting.get(key);
  if (isKnown === undefined) {
    const env = installationEnvironment(installation);
    isKnown = execFileSync(program, ['--describe-config'], { env, encoding: 'utf8' }).includes(`\n${SETTING}\t`);
    knowsSetting.set(key, isKnown);
  }
  return isKnown;
}
