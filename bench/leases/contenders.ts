/**
 * The alternatives that the lease benchmark compares: Strata, plain Postgres and PGlite. Each gives a test its own copy
 * of a seeded database. This file also has the simulated test that runs on each copy.
 */
import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { createRequire } from 'node:module';
import { Client } from 'pg';
import { startStrata } from '../../src/library/strata.ts';
import { CLONING_VERSION } from '../harness/cloning.ts';

export type Contender = { readonly megabytes: number } & (
  | { readonly kind: 'strata'; readonly dataDir: string; readonly poolSize?: number }
  | { readonly kind: 'postgres'; readonly url: string; readonly strategy: string }
  | { readonly kind: 'pglite'; readonly installDir: string }
);

/** A copy of the database with an open connection. Disposing of it deletes the database. */
export interface Copy extends AsyncDisposable {
  query(sql: string): Promise<{ rows: unknown[] }>;
}

export interface Source extends AsyncDisposable {
  copy(): Promise<Copy>;
}

interface PGlite extends Copy {
  exec(sql: string): Promise<unknown>;
  clone(): Promise<PGlite>;
}

/** A row and its index entry take about 1 kB. */
const ROWS_PER_MB = 1000;

export async function openSource(contender: Contender): Promise<Source> {
  const seed = seedSql(contender.megabytes);
  if (contender.kind === 'strata') {
    const strata = await startStrata({ dataDir: contender.dataDir, pgVersion: CLONING_VERSION });
    const setup = (url: string) => execute(url, ...seed);
    const template = await strata.template({ key: seed.join(), setup, poolSize: contender.poolSize });
    const copy = () => template.lease().then((lease) => connect(lease.url, () => lease.release()));
    return { copy, [Symbol.asyncDispose]: () => strata.close() };
  }
  if (contender.kind === 'pglite') {
    const load = createRequire(`${contender.installDir}/`);
    const template = await (load('@electric-sql/pglite') as { PGlite: { create(): Promise<PGlite> } }).PGlite.create();
    for (const sql of seed) await template.exec(sql);
    return { copy: () => template.clone(), [Symbol.asyncDispose]: () => template[Symbol.asyncDispose]() };
  }
  const admin = await connect(contender.url);
  const template = `seed_${contender.megabytes}`;
  if ((await admin.query(`SELECT FROM pg_database WHERE datname = '${template}'`)).rows.length === 0) {
    await admin.query(`CREATE DATABASE ${template}`);
    await execute(new URL(template, contender.url).href, ...seed);
  }
  const copy = async (): Promise<Copy> => {
    const name = randomUUID();
    await admin.query(`CREATE DATABASE "${name}" TEMPLATE ${template} STRATEGY ${contender.strategy}`);
    return connect(new URL(name, contender.url).href, () => admin.query(`DROP DATABASE "${name}"`));
  };
  return { copy, [Symbol.asyncDispose]: () => admin[Symbol.asyncDispose]() };
}

export async function readFirstRow(copy: Copy): Promise<void> {
  assert.deepEqual((await copy.query('SELECT stock FROM items WHERE id = 1')).rows, [{ stock: 0 }]);
}

async function execute(url: string, ...statements: string[]): Promise<void> {
  await using client = await connect(url);
  for (const sql of statements) await client.query(sql);
}

function seedSql(megabytes: number): string[] {
  return [
    'CREATE TABLE items (id int PRIMARY KEY, stock int, description text)',
    `INSERT INTO items SELECT i, 0, repeat(md5(i::text), 30) FROM generate_series(1, ${megabytes * ROWS_PER_MB + 1}) i`,
    'VACUUM ANALYZE items',
    'CHECKPOINT',
  ];
}

async function connect(url: string, afterwards?: () => Promise<unknown>): Promise<Copy> {
  const client = new Client(url);
  await client.connect();
  return {
    query: (sql) => client.query(sql),
    [Symbol.asyncDispose]: async () => void (await client.end().then(afterwards)),
  };
}
