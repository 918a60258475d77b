/** Oracles for the major upgrade tests: a standard upgrade of a plain Postgres, pg_dump and amcheck. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { promisify } from 'node:util';
import type { Client } from 'pg';
import { hasPostgresTools, providePostgresTools } from '../../../src/compute/packages/postgres-tools.ts';
import { unprivilegedUser } from '../../../src/compute/process/installation.ts';
import { runPgDump } from '../../../src/pg-tools/pg-dump/pg-dump.ts';
import { BUNDLED } from '../../../src/pg-tools/pg-dump/programs.ts';
import { amcheck, VanillaPostgres } from '../../harness/vanilla.ts';

/** Opens a superuser's session. */
export type Connect = () => Promise<Client>;

export const DATABASE = 'stratadb';
export const OWNER = 'stratadb_owner';

const run = promisify(execFile);
const SETTINGS = { fsync: 'off', autovacuum: 'off', timezone: 'UTC' };

/** Starts a plain Postgres with the same database and owner as a new project. */
export async function startStock(major: number): Promise<VanillaPostgres> {
  const server = await initStock(major);
  await server.start(SETTINGS);
  await runAll(() => server.connect(), [`CREATE ROLE ${OWNER} LOGIN`, `CREATE DATABASE ${DATABASE} OWNER ${OWNER}`]);
  return server;
}

/**
 * Upgrades a copy of the stopped server `old`, and starts it. Uses dump and restore for a major version without
 * pg_upgrade.
 */
export async function upgradeStock(old: VanillaPostgres, major: number): Promise<VanillaPostgres> {
  if (!hasPostgresTools(major)) return restoreStock(old, major);
  const server = await initStock(major);
  const [from, to] = [old.installation.binDir, server.installation.binDir];
  const args = ['-b', from, '-B', to, '-d', old.dataDir, '-D', server.dataDir, '-U', 'postgres', '--no-sync'];
  await run(join(to, 'pg_upgrade'), args, { cwd: server.socketDir, env: { LC_ALL: 'C' }, ...unprivilegedUser() });
  await server.start(SETTINGS);
  return server;
}

/** Sends the SQL strings in one session, and returns the rows of the last. */
export async function runAll(connect: Connect, messages: readonly string[]): Promise<unknown[][]> {
  const client = await connect();
  try {
    let rows: unknown[][] = [];
    for (const message of messages) {
      rows = [await client.query({ text: message, rowMode: 'array' })].flat().flatMap((result) => result.rows);
    }
    return rows;
  } finally {
    await client.end();
  }
}

/**
 * Returns the lines of a dump with schema and data. Rows are sorted, because their order depends on the free space
 * maps.
 */
export async function dumpLines(connect: Connect, major: number): Promise<string[]> {
  return (await dump(connect, major))
    .replaceAll(/^(-- Dumped from|\\restrict|\\unrestrict) .*\n/gm, '')
    .replaceAll(/(?<=^COPY .* FROM stdin;\n)[^]*?(?=^\\\.$)/gm, (rows) => `${rows.split('\n').sort().join('\n')}\n`)
    .split('\n');
}

/** Reports only the first difference, because a dump is too long for a diff. */
export function assertSameLines(actual: readonly string[], expected: readonly string[]): void {
  const at = expected.findIndex((line, index) => line !== actual[index]);
  const around = (lines: readonly string[]) =>
    lines.slice(Math.max(0, at - 5), at + 10).map((line) => line.slice(0, 200));
  if (at >= 0) assert.deepEqual(around(actual), around(expected));
  assert.equal(at, -1, 'the dumps differ late in a long line');
  assert.deepEqual(actual.slice(expected.length), []);
}

/** Checks every heap, B-tree and visibility map, including those of the catalogs. Leaves no extension behind. */
export async function assertIntact(connect: Connect): Promise<void> {
  const client = await connect();
  try {
    assert.deepEqual(await amcheck(client), []);
    await client.query('CREATE EXTENSION pg_visibility');
    const { rows } = await client.query(`SELECT relname, t_ctid FROM pg_class, pg_check_frozen(oid)
      WHERE relkind IN ('r', 't', 'm')`);
    assert.deepEqual(rows, []);
    await client.query('DROP EXTENSION amcheck, pg_visibility');
  } finally {
    await client.end();
  }
}

async function initStock(major: number): Promise<VanillaPostgres> {
  const binDir = hasPostgresTools(major) ? await providePostgresTools(major, () => {}) : undefined;
  const server = new VanillaPostgres(major, undefined, binDir);
  await server.initdb(['--encoding=UTF8', '--locale=C', ...(major >= 18 ? ['--no-data-checksums'] : [])]);
  return server;
}

async function restoreStock(old: VanillaPostgres, major: number): Promise<VanillaPostgres> {
  await old.start(SETTINGS);
  const script = await dump(() => old.connect(DATABASE), major).finally(() => old.stop());
  const server = await startStock(major);
  server.write('dump.sql', script);
  const target = ['-h', server.socketDir, '-U', 'postgres', '-d', DATABASE];
  const args = [...target, '-X', '-v', 'ON_ERROR_STOP=1', '-f', join(server.dataDir, 'dump.sql')];
  await run(join(old.installation.binDir, 'psql'), args, { env: {} });
  return server;
}

async function dump(open: Connect, major: number): Promise<string> {
  const path = hasPostgresTools(major) ? join(await providePostgresTools(major, () => {}), 'pg_dump') : undefined;
  const session = { database: DATABASE, open, environment: {} };
  return text(runPgDump({ program: path === undefined ? BUNDLED : { major, path }, options: [], session }));
}
