/** Runs the commands of the GitHub and GitLab workflows in deploy/, in a small project, with a sandbox key. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join, resolve } from 'node:path';
import { after, before, test } from 'node:test';
import { parseEnv, promisify } from 'node:util';
import { parse } from 'yaml';
import type { Branch } from '../../../src/api/v2/branches.ts';
import type { Invitation } from '../../../src/api/v2/team/users.ts';
import { ACTIONLINT, noActionlint, noPsql } from '../../clients/programs.ts';
import { provideClient } from '../client/laptop.ts';
import { cli, type Deployment, startDeployment } from '../platform/deployment.ts';
import { startForge, STRANGER, TOKEN } from './forge.ts';

type Variables = Record<string, string>;

interface GithubWorkflow {
  readonly on: object;
  readonly env: Variables;
  readonly jobs: Record<string, { if: string; steps: { run?: string; if?: string; env?: Variables }[] }>;
}

type GitlabJob = Partial<Record<'before_script' | 'script' | 'after_script', string[]>> & {
  readonly variables: Variables;
  readonly rules: readonly { readonly if: string }[];
};

const GITHUB_FILE = resolve(import.meta.dirname, '../../../deploy/pull-request.yaml');
const github = parse(readFileSync(GITHUB_FILE, 'utf8')) as GithubWorkflow;
const gitlab = parse(readFileSync(join(dirname(GITHUB_FILE), 'merge-request.gitlab-ci.yaml'), 'utf8')) as Record<
  string,
  GitlabJob
>;

const project = mkdtempSync(join(tmpdir(), 'strata-pull-request-'));
let deployment: Deployment;
let key: string;
/** The runners reach the platform with TLS, and know its root certificate. */
let origin: string;
let root: string;

before(async () => {
  await provideClient();
  deployment = await startDeployment();
  origin = deployment.origin.replace('http:', 'https:');
  const invited = JSON.parse(await cli(deployment, 'users', 'invite', 'ada', '-o', 'json')) as {
    invitation: Invitation;
  };
  root = invited.invitation.root_certificate!;
  writeFileSync(join(project, 'root.pem'), root);
  await deployment.psql("CREATE TABLE orders AS SELECT 1 AS id, 'private-value' AS note");
  ({ key } = JSON.parse(
    await cli(deployment, 'api-keys', 'create', 'ci', '--sandbox', 'main', '--max-branches', '1', '-o', 'json'),
  ) as { key: string });
  // The project has no dependencies, so `npm ci` needs no network.
  const scripts = {
    migrate: 'echo "connecting to $DATABASE_URL" && psql "$DATABASE_URL" -v ON_ERROR_STOP=1 -f migration.sql',
  };
  writeFileSync(join(project, 'package.json'), JSON.stringify({ scripts }));
  writeFileSync(join(project, 'package-lock.json'), JSON.stringify({ lockfileVersion: 3, packages: { '': {} } }));
  mkdirSync(join(project, 'temp'));
});
after(async () => {
  rmSync(project, { recursive: true });
  await deployment.destroy();
});

/** Runs a script as the runners do, and returns its output with both streams in order. */
function shell(script: string, variables: Variables): Promise<{ isFailed: boolean; log: string }> {
  const prefix = join(project, 'temp/global');
  const npm = { npm_config_prefix: prefix, npm_config_audit: 'false', npm_config_update_notifier: 'false' };
  const env = {
    PATH: `${prefix}/bin:${process.env['PATH']}`,
    HOME: join(project, 'temp'),
    ...npm,
    ...variables,
  };
  return new Promise((done) => {
    execFile('bash', ['-e', '-c', `exec 2>&1\n${script}`], { cwd: project, env }, (error, log) =>
      done({ isFailed: error !== null, log }),
    );
  });
}

/** Runs a job's commands. The returned log is masked as GitHub masks it. */
async function runGithubJob(name: string, forgeOrigin: string) {
  const values: Variables = {
    'github.event.number': '7',
    'github.token': TOKEN,
    'vars.STRATA_API_URL': origin,
    'vars.STRATA_CA': root,
    'secrets.STRATA_API_KEY': key,
  };
  const expand = (variables: Variables) =>
    Object.entries(variables).map(([variable, text]) => [
      variable,
      text.replaceAll(/\$\{\{ (.*?) \}\}/g, (_, path: string) => values[path]!),
    ]);
  const runner = {
    GITHUB_ACTIONS: 'true',
    GITHUB_API_URL: `${forgeOrigin}/github`,
    GITHUB_REPOSITORY: 'acme/shop',
    GITHUB_EVENT_PATH: join(project, 'temp/event.json'),
    GITHUB_ENV: join(project, 'temp/env'),
    RUNNER_TEMP: join(project, 'temp'),
  };
  writeFileSync(runner.GITHUB_EVENT_PATH, JSON.stringify({ pull_request: { number: 7, head: { sha: 'abc1234' } } }));
  writeFileSync(runner.GITHUB_ENV, '');
  rmSync(join(project, 'temp/global'), { recursive: true, force: true });
  const job = { isFailed: false, log: '' };
  const secrets: string[] = [];
  for (const step of github.jobs[name]!.steps) {
    if (step.run === undefined || (job.isFailed && !step.if?.includes('!cancelled()'))) continue;
    const { isFailed, log } = await shell(step.run, {
      ...runner,
      ...parseEnv(readFileSync(runner.GITHUB_ENV, 'utf8')),
      ...Object.fromEntries(expand({ ...github.env, ...step.env })),
    });
    job.isFailed ||= isFailed;
    for (const line of log.split('\n')) {
      if (line.startsWith('::add-mask::')) secrets.push(line.slice('::add-mask::'.length).replaceAll('%25', '%'));
      else job.log += `${secrets.reduce((text, secret) => text.replaceAll(secret, '***'), line)}\n`;
    }
  }
  return { ...job, secrets, url: /^DATABASE_URL=(.*)/m.exec(readFileSync(runner.GITHUB_ENV, 'utf8'))?.[1] };
}

async function runGitlabJob(name: string, forgeOrigin: string) {
  const {
    before_script: setup = [],
    script = [],
    after_script: cleanup = [],
  } = { ...gitlab['.database']!, ...gitlab[name] };
  const variables = { ...gitlab['.database']!.variables, ...gitlab[name]!.variables };
  const environment = {
    STRATA_API_URL: `${origin}/`,
    NODE_EXTRA_CA_CERTS: join(project, 'root.pem'),
    STRATA_API_KEY: key,
    GITLAB_TOKEN: TOKEN,
    CI_API_V4_URL: `${forgeOrigin}/gitlab`,
    CI_MERGE_REQUEST_PROJECT_ID: '5',
    CI_MERGE_REQUEST_IID: '7',
    BRANCH: variables['BRANCH']!.replace('$CI_MERGE_REQUEST_IID', '7'),
  };
  for (const lines of [[...setup, ...script], cleanup]) {
    const { isFailed, log } = await shell(lines.join('\n'), environment);
    assert(!isFailed, log);
  }
}

async function branchNames(): Promise<string[]> {
  return (JSON.parse(await cli(deployment, 'branches', 'list', '-o', 'json')) as Branch[]).map(({ name }) => name);
}

function push(migration: string): void {
  writeFileSync(join(project, 'migration.sql'), migration);
}

test(
  'the GitHub workflow resets one branch, hides its password, updates one comment and cleans up',
  { skip: noPsql },
  async () => {
    await using forge = await startForge();
    for (let id = 0; id < 100; id++) forge.comments.push({ id, body: 'Looks good', user: STRANGER });
    push('ALTER TABLE orders ADD COLUMN total int; CREATE INDEX ON orders (id);');
    const opened = await runGithubJob('preview', forge.origin);
    assert(!opened.isFailed, opened.log);
    assert(opened.log.includes(':***@') && !opened.log.includes(new URL(opened.url!).password), opened.log);
    assert(opened.secrets.includes(opened.url!));
    assert.equal(await deployment.psql('SELECT count(total) FROM orders', opened.url), '0');
    const comment = forge.comments[100]!;
    assert.match(
      comment.body,
      /passed[^]*blocks writes of `public\.orders`[^]*added +column +public\.orders\.total[^]*abc1234$/,
    );

    // Another user's copy of the comment must not be updated in its place.
    forge.comments[0]!.body = comment.body;
    push('ALTER TABLE orders ADD COLUMN total int; ALTER TABLE orders ALTER note TYPE int USING note::int;');
    const failed = await runGithubJob('preview', forge.origin);
    assert(failed.isFailed && failed.url === undefined, failed.log);
    assert.match(comment.body, /rehearsal failed[^]*SQLSTATE `22P02`/);
    assert.doesNotMatch(comment.body, /private-value/);
    assert.equal(await deployment.psql("SELECT count(*) FROM pg_indexes WHERE tablename = 'orders'", opened.url), '0');
    assert.deepEqual([forge.comments.length, await branchNames()], [101, ['main', 'pr-7']]);

    const closed = await runGithubJob('delete', forge.origin);
    assert(!closed.isFailed, closed.log);
    assert.deepEqual(await branchNames(), ['main']);
    assert.match(await cli(deployment, 'branches', 'delete', 'pr-7', '--if-exists', '--now', '--yes'), /no branch/);
  },
);

test('the GitLab jobs keep a branch, update one comment and clean up', { skip: noPsql }, async () => {
  await using forge = await startForge();
  push('CREATE INDEX ON orders (id);');
  await runGitlabJob('preview-database', forge.origin);
  assert.match(forge.comments[0]!.body, /blocks writes of `public\.orders`/);
  forge.comments[0]!.body = forge.comments[0]!.body.replace('passed', 'is outdated');
  gitlab['comment-again'] = { ...gitlab['preview-database']!, before_script: [], script: [] };
  await runGitlabJob('comment-again', forge.origin);
  assert.deepEqual(
    [forge.comments.map(({ body }) => body.includes('passed')), await branchNames()],
    [[true], ['main', 'mr-7']],
  );
  await runGitlabJob('delete-database', forge.origin);
  assert.deepEqual(await branchNames(), ['main']);
});

test('the CI jobs skip forks, and interpolate no pull request text into shell commands', () => {
  assert.deepEqual(Object.keys(github.on), ['pull_request']);
  for (const job of Object.values(github.jobs)) {
    assert.match(job.if, /&&\s+github\.event\.pull_request\.head\.repo\.full_name == github\.repository &&/);
    for (const { run = '' } of job.steps) assert.doesNotMatch(run, /\$\{\{/);
  }
  for (const name of ['preview-database', 'delete-database']) {
    for (const rule of gitlab[name]!.rules)
      assert.match(rule.if, /&& \$CI_MERGE_REQUEST_SOURCE_PROJECT_ID == \$CI_MERGE_REQUEST_PROJECT_ID$/);
  }
  assert.doesNotMatch(JSON.stringify([github, gitlab]), /title|head[._]ref|_BRANCH_NAME|_REF_NAME/i);
});

test('actionlint accepts the GitHub workflow', { skip: noActionlint }, async () => {
  await promisify(execFile)(ACTIONLINT, ['-shellcheck', join(dirname(ACTIONLINT), 'shellcheck'), GITHUB_FILE]);
});
