/**
 * Runs typical application code through real drivers with default settings, using the printed connection string of a
 * suspended endpoint. It covers migrations, transactions, prepared statements, pipelines, COPY, LISTEN, cancellation
 * and errors. Each driver's tests are in drivers/.
 */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { after, before, describe, test, type TestContext } from 'node:test';
import { promisify } from 'node:util';
import { DEBIAN_PYTHON, noPgjdbc, noPsycopg, PGJDBC } from '../../clients/programs.ts';
import { slowIf } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const driversDir = join(import.meta.dirname, '../drivers');
const MODULES = ['pg', 'postgres', 'drizzle', 'kysely', 'knex', 'typeorm', 'sequelize', 'prisma'];
/** The Java program is too short-lived to benefit from full JIT compilation. */
const JAVA_OPTIONS = ['-XX:TieredStopAtLevel=1', '-XX:+UseSerialGC'];
const PROGRAMS = [
  { name: 'psycopg', skip: noPsycopg, command: [DEBIAN_PYTHON, 'psycopg3.py'] },
  { name: 'pgjdbc', skip: noPgjdbc, command: ['java', ...JAVA_OPTIONS, '-cp', PGJDBC, 'Pgjdbc.java'] },
] as const;
/** The connection modes, each with the API query that returns its connection string. */
const WAYS = { directly: 'pooled=false', pooled: 'pooled=true' };

/**
 * The combinations of the default suite, which include the ORMs of docs/guides/orms.md. The other Node.js libraries
 * send their statements through `pg`, and a direct session is that of Postgres once it has logged in.
 */
const ALWAYS_RUN = new Set(['pg directly', 'pg pooled', 'postgres pooled', 'prisma directly', 'drizzle pooled']);

/** Timeout per test, which also ends a test whose query is never cancelled. */
const TIMEOUT_MS = 60_000;

interface Created {
  readonly branch: { readonly id: string };
  readonly endpoints: readonly { readonly id: string }[];
}
type DriverTests = Readonly<Record<string, (uri: string) => Promise<void>>>;

describe('common Postgres drivers work on direct and pooled connections', () => {
  let platform: TestPlatform;
  let project: string;
  const api = async <T>(method: string, path: string, body?: unknown): Promise<T> => {
    const answer = await platform.api(method, `/projects/${project}${path}`, body);
    assert.ok(answer.status < 300, JSON.stringify(answer.body));
    return answer.body as T;
  };

  before(async () => {
    platform = await TestPlatform.start();
    project = (await platform.cliJson<{ id: string }[]>(['projects', 'list']))[0]!.id;
  });
  after(() => platform?.destroy());

  /** Runs `use` on a new branch whose endpoint is suspended. */
  const withBranch = async (name: string, way: string, use: (uri: string) => Promise<unknown>): Promise<void> => {
    const endpoint = { type: 'read_write' };
    const made = await api<Created>('POST', '/branches', { branch: { name }, endpoints: [endpoint] });
    const [branchId, endpointId] = [made.branch.id, made.endpoints[0]!.id];
    const parts = `branch_id=${branchId}&database_name=stratadb&role_name=stratadb_owner&${way}`;
    const { uri } = await api<{ uri: string }>('GET', `/connection_uri?${parts}`);
    await api('POST', `/endpoints/${endpointId}/suspend`);
    await waitUntil(async () => {
      const path = `/endpoints/${endpointId}`;
      return (await api<{ endpoint: { current_state: string } }>('GET', path)).endpoint.current_state === 'idle';
    }, 'the endpoint sleeps');
    await use(uri);
    await api('DELETE', `/branches/${branchId}`);
  };

  for (const [way, query] of Object.entries(WAYS)) {
    const optionsOf = (name: string, skip?: string | false) => slowIf(!ALWAYS_RUN.has(`${name} ${way}`), skip);
    for (const name of MODULES) {
      test(`the ${name} driver works ${way}`, optionsOf(name), async (context: TestContext) => {
        const { tests } = (await import(join(driversDir, `${name}.js`))) as { tests: DriverTests };
        await withBranch(`${name}-${way}`, query, async (uri) => {
          for (const [what, run] of Object.entries(tests))
            await context.test(what, { timeout: TIMEOUT_MS }, () => run(uri));
        });
      });
    }
    for (const { name, skip, command } of PROGRAMS) {
      test(`the ${name} driver works ${way}`, optionsOf(name, skip), async () => {
        const [file, ...args] = command;
        await withBranch(`${name}-${way}`, query, (uri) =>
          promisify(execFile)(file, args, { cwd: driversDir, env: { ...process.env, DATABASE_URL: uri } }),
        );
      });
    }
  }
});
