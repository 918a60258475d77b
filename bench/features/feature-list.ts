/** The features that features.ts measures, each with the job on plain Postgres that it replaces. */
import assert from 'node:assert/strict';
import type { Agent } from '../../test/end-to-end/agents/agent.ts';
import { runCommand } from '../../test/harness/cli.ts';
import type { TestPlatform } from '../../test/harness/platform.ts';

export interface Subject {
  readonly platform: TestPlatform;
  readonly projectId: string;
  readonly agent: Agent;
  /** An empty directory for files. */
  readonly directory: string;
  /** A plain Postgres with the same data. */
  readonly plainUrl: string;
}

interface Feature {
  readonly name: string;
  readonly baseline: Baseline;
  readonly prepare?: ((subject: Subject) => Promise<unknown>) | undefined;
  readonly measure: (subject: Subject) => Promise<unknown>;
}

const WRITE = 'UPDATE documents SET price = price + 1 WHERE n % 100 = 0';
const MIGRATION = 'ALTER TABLE documents ADD note text';
const COPY = 'psql "$SERVER" -c "CREATE DATABASE copy TEMPLATE shop STRATEGY FILE_COPY"';
const CREATE = 'psql "$SERVER" -c "CREATE DATABASE copy"';
const RESTORE = 'psql -q "${SERVER%/*}/copy"';
const DROP = 'psql "$SERVER" -c "DROP DATABASE copy"';

/** Shell scripts. `$DB` is the database with the data, and `$SERVER` another one. */
export const BASELINES = {
  'psql -l': 'psql "$SERVER" -l >/dev/null',
  'psql \\dt': 'psql "$DB" -c "\\dt *.*" >/dev/null',
  'psql \\d': 'psql "$DB" -c "\\d documents" >/dev/null',
  'psql \\l+': 'psql "$SERVER" -c "\\l+" >/dev/null',
  'the statement': `psql "$DB" -c "${WRITE}"`,
  'CREATE DATABASE': `${CREATE}; ${DROP}`,
  'a template copy': `${COPY}; ${DROP}`,
  'pg_dump -s': 'pg_dump "$DB" -s >/dev/null',
  'pg_dump -s into psql': `${CREATE}; pg_dump "$DB" -s | ${RESTORE}; ${DROP}`,
  pg_dump: 'pg_dump "$DB" >/dev/null',
  'pg_dump into psql': `${CREATE}; pg_dump "$DB" | ${RESTORE}; ${DROP}`,
  'cp -a': 'cp -a "$(psql "$SERVER" -Atc "SHOW data_directory")" files; sync -f files; rm -r files',
} as const;

export type Baseline = keyof typeof BASELINES;

/** Runs a command line. `DIR` stands for the subject's directory, and `PLAIN` for its plain Postgres. */
function command({ platform, projectId, directory, plainUrl }: Subject, line: string, ...rest: string[]) {
  const args = line.split(' ').map((word) => word.replace('DIR', directory).replace('PLAIN', plainUrl));
  return runCommand([...args, ...rest], {
    ...process.env,
    STRATA_DATA_DIR: platform.dataDir,
    STRATA_PROJECT: projectId,
  });
}

function cli(line: string, baseline: Baseline, prepare?: Feature['prepare']): Feature {
  return { name: `strata ${line}`, baseline, prepare, measure: (subject) => command(subject, line) };
}

/** A request that the console sends. `P` stands for the project's path. */
function api(path: string, baseline: Baseline): Feature {
  const measure = async ({ platform, projectId }: Subject): Promise<void> =>
    assert.equal((await platform.api('GET', path.replace('P', `/projects/${projectId}`))).status, 200);
  return { name: `GET ${path}`, baseline, measure };
}

function tool(name: string, input: object, baseline: Baseline): Feature {
  return {
    name: `MCP ${name}`,
    baseline,
    measure: ({ agent, projectId }) => agent.call(name, { projectId, ...input }),
  };
}

/** Returns a function that creates a branch, and runs a statement in it. */
function changed(name: string, sql: string): Feature['prepare'] {
  return async (subject) => {
    await command(subject, `branches create ${name}`);
    await subject.platform.psql(sql, (await command(subject, `connection-string ${name}`)).stdout.trim());
  };
}

const LISTS = ['projects', 'branches', 'endpoints', 'databases', 'roles', 'snapshots', 'operations', 'quotas'];

export const FEATURES: readonly Feature[] = [
  ...LISTS.map((noun) => cli(`${noun} list`, 'psql -l')),
  ...['status', 'doctor', 'audit', 'connection-string main', 'endpoints show main'].map((line) => cli(line, 'psql -l')),
  ...['endpoints metrics main', 'extensions list', 'branches exposed'].map((line) => cli(line, 'psql -l')),
  cli('storage', 'psql \\l+'),
  ...['P', 'P/branches', 'P/endpoints', 'P/operations', '/doctor'].map((path) => api(path, 'psql -l')),
  ...['P/storage', 'P/storage/history'].map((path) => api(path, 'psql \\l+')),
  tool('describe_project', {}, 'psql -l'),
  tool('get_database_tables', {}, 'psql \\dt'),
  tool('describe_table_schema', { tableName: 'documents' }, 'psql \\d'),
  tool('create_branch', { branchName: 'agent' }, 'a template copy'),
  cli('roles create reader', 'psql -l'),
  cli('databases create other', 'CREATE DATABASE'),
  cli('databases delete other --yes', 'CREATE DATABASE'),
  cli('snapshots create --name kept', 'a template copy'),
  cli('snapshots restore kept restored', 'a template copy'),
  cli('branches changes rows', 'the statement', changed('rows', WRITE)),
  cli('branches diff rows --rows', 'the statement'),
  cli('branches merge rows', 'the statement'),
  cli('history', 'psql -l'),
  cli('history --table documents', 'psql -l'),
  cli('branches schema-diff altered', 'pg_dump -s', changed('altered', MIGRATION)),
  cli('branches diff altered', 'pg_dump -s'),
  cli('branches reset altered --parent --yes', 'a template copy'),
  cli('branches delete altered --yes', 'CREATE DATABASE'),
  {
    name: 'strata branches rehearse',
    baseline: 'a template copy',
    measure: (subject) => command(subject, 'branches rehearse -- sh -c', `psql "$DATABASE_URL" -c "${MIGRATION}"`),
  },
  {
    name: 'strata exec',
    baseline: 'a template copy',
    measure: (subject) => command(subject, 'exec -- sh -c', `psql "$DATABASE_URL" -c "${MIGRATION}"`),
  },
  cli('branches create empty --schema-only', 'pg_dump -s into psql'),
  cli('masks suggest', 'pg_dump'),
  cli('dump --file DIR/dump.sql', 'pg_dump'),
  cli('export --pgdata DIR/export', 'cp -a'),
  cli('backup DIR/backup --no-encrypt', 'cp -a'),
  cli('scrub', 'pg_dump'),
  cli('import --from PLAIN --name imported', 'pg_dump into psql'),
];
