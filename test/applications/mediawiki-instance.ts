/** Runs Debian's MediaWiki in PHP's own web server, without any connection to other hosts. */
import { execFileSync } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { database, directory, isSeeding, origin, port, startServer } from './instance.ts';

const ROOT = '/opt/mediawiki';

const config = join(directory, 'LocalSettings.php');
const options = { cwd: ROOT, env: { ...process.env, MW_CONFIG_FILE: config } };

if (isSeeding) {
  const flags = {
    ...{ dbtype: 'postgres', dbserver: database.host, dbport: database.port, dbname: database.name },
    ...{ dbschema: 'public', dbuser: database.user, dbpass: database.password },
    ...{ confpath: directory, server: origin, pass: 'first-password' },
  };
  const args = Object.entries(flags).map(([name, value]) => `--${name}=${value}`);
  execFileSync('php', ['maintenance/install.php', ...args, 'Wiki', 'Admin'], options);
} else {
  const settings = {
    ...{ DBtype: 'postgres', DBserver: database.host, DBport: database.port, DBname: database.name },
    ...{ DBmwschema: 'public', DBuser: database.user, DBpassword: database.password },
    ...{ Server: origin, ScriptPath: '', UsePathInfo: false, SecretKey: randomBytes(32).toString('hex') },
    ...{ CacheDirectory: directory, UploadDirectory: directory, ShowExceptionDetails: true, RateLimits: [] },
    ...{ Pingback: false, UseInstantCommons: false, EmailAuthentication: false, EnableUserEmail: false },
  };
  const lines = Object.entries(settings).map(([name, value]) => `$wg${name} = ${JSON.stringify(value)};`);
  const noMail = "$wgHooks['AlternateUserMailer'][] = fn() => false;";
  writeFileSync(config, ['<?php', ...lines, noMail, "wfLoadSkin('Vector');"].join('\n'));
  await startServer('php', ['-q', '-d', 'opcache.enable_cli=1', '-S', `127.0.0.1:${port}`], options, '/api.php');
}
