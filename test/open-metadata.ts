/**
 * Opens the metadata database for the control plane's tests. It is a SQLite file by default. If STRATA_TEST_STATE is a
 * Postgres connection string, each path gets its own schema in that database.
 */
import assert from 'node:assert/strict';
import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { Client } from 'pg';
import { withDefaults } from '../src/pg-tools/source/connection-defaults.ts';
import { readConnectionString } from '../src/pg-tools/source/connection-string.ts';
import { Metadata } from '../src/control/metadata/metadata.ts';
import { PostgresDatabase } from '../src/control/metadata/postgres-database.ts';

const url = process.env['STRATA_TEST_STATE'];
const freeSchemas: string[] = [];
const schemas = new Map<string, string>();
let migrated: Buffer | undefined;

/**
 * Creates schemas in advance. The test runner calls this first, because opening the metadata database is synchronous
 * and creating a schema is not.
 */
export async function prepareSchemas(connectionString: string): Promise<void> {
  freeSchemas.push(...(await makeSchemas(connectionString, 1000)));
}

export function openMetadata(path: string): Metadata {
  if (url === undefined) return openFile(path);
  const schema = schemas.get(path) ?? freeSchemas.pop();
  assert(schema !== undefined, 'no schema is left: run the tests with test/run, which creates them');
  schemas.set(path, schema);
  return new Metadata(openPostgres(url, schema), path);
}

/** Copies the first new database of the process, because its migrations cost more than most tests. */
function openFile(path: string): Metadata {
  if (existsSync(path)) return Metadata.open(path);
  if (migrated === undefined) {
    Metadata.open(path).close();
    migrated = readFileSync(path);
  }
  writeFileSync(path, migrated, { mode: 0o600 });
  return Metadata.open(path);
}

export function openPostgres(connectionString: string, schema: string, onLost?: (reason: string) => void) {
  const parameters = withDefaults(readConnectionString(connectionString), {});
  const fail = (reason: string): never => assert.fail(`the state is lost: ${reason}`);
  return new PostgresDatabase({
    parameters: { ...parameters, options: `-c search_path=${schema}` },
    onLost: onLost ?? fail,
  });
}

/** Creates `count` schemas whose names are unique to this process. */
export async function makeSchemas(connectionString: string, count: number): Promise<string[]> {
  const client = new Client({ connectionString });
  await client.connect();
  const names = Array.from({ length: count }, (_, index) => `state_${process.pid}_${index}`);
  await client.query(names.map((name) => `CREATE SCHEMA ${name}`).join('; '));
  await client.end();
  return names;
}
