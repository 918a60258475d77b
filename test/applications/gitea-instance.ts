/** Runs conda-forge's Gitea, without any connection to other hosts. */
import { execFileSync } from 'node:child_process';
import { chownSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { Client } from 'pg';
import { database, directory, isSeeding, origin, port, startServer } from './instance.ts';

const GITEA = '/opt/gitea/bin/gitea';
const NOBODY = 65534;
const FIRST_COMMIT = `commit refs/heads/main
committer Developer <developer@example.com> 1700000000 +0000
data 6
Start
M 644 inline README.md
data 6
Empty
`;

const config = join(directory, 'app.ini');
writeFileSync(
  config,
  `[database]
DB_TYPE = postgres
HOST = ${database.host}:${database.port}
NAME = ${database.name}
USER = ${database.user}
PASSWD = ${database.password}
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = ${port}
ROOT_URL = ${origin}/
DISABLE_SSH = true
OFFLINE_MODE = true
[security]
INSTALL_LOCK = true
DISABLE_WEBHOOKS = true
[picture]
DISABLE_GRAVATAR = true
ENABLE_FEDERATED_AVATAR = false
[cron.update_checker]
ENABLED = false
[log]
LEVEL = Error
`,
);
// Gitea does not run as root.
const user = process.getuid!() === 0 ? { uid: NOBODY, gid: NOBODY } : undefined;
if (user !== undefined) for (const path of [directory, config]) chownSync(path, user.uid, user.gid);
const options = { ...user, cwd: directory, env: { PATH: '/usr/bin:/bin', HOME: directory, USER: 'gitea' } };
const common = ['--work-path', directory, '--config', config];

if (isSeeding) {
  execFileSync(GITEA, [...common, 'migrate'], options);
  const account = ['--username', 'root', '--password', 'first-password', '--email', 'root@example.com'];
  execFileSync(GITEA, [...common, 'admin', 'user', 'create', '--admin', ...account], options);
} else {
  await createRepositories();
  await startServer(GITEA, [...common, 'web'], options, '/api/healthz');
}

/** Git repositories are files, which a branch does not have. Without them, Gitea shows no issues either. */
async function createRepositories(): Promise<void> {
  const client = new Client(process.env['DATABASE_URL']);
  await client.connect();
  const { rows } = await client.query<{ name: string }>(
    "SELECT lower(owner_name) || '/' || lower_name AS name FROM repository",
  );
  await client.end();
  for (const { name } of rows) {
    const path = join(directory, 'data/gitea-repositories', `${name}.git`);
    execFileSync('git', ['init', '--quiet', '--bare', '--initial-branch=main', path], options);
    execFileSync('git', ['-C', path, 'fast-import', '--quiet'], { ...options, input: FIRST_COMMIT });
  }
}
