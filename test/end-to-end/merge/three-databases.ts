/** A platform whose databases `stratadb`, `billing` and `old` have the same table. */
import { after } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { TestPlatform } from '../../harness/platform.ts';
import { MergedBranches } from './merged-branches.ts';

/** The databases that the tests change. */
export const DATABASES = ['stratadb', 'billing'];

/** Starts the platform, which runs until the tests of the calling file have ended. */
export async function startThreeDatabases() {
  const platform = await TestPlatform.start();
  after(() => platform.destroy());
  const branches = await MergedBranches.of(platform);
  for (const name of ['billing', 'old']) await platform.psql(`CREATE DATABASE ${name}`);
  const rows = "CREATE TABLE items (id int PRIMARY KEY, name text); INSERT INTO items VALUES (1, 'one'), (2, 'two')";
  for (const name of ['stratadb', 'billing', 'old']) await branches.run('main', rows, name);
  await branches.run('main', 'CREATE MATERIALIZED VIEW seen AS SELECT name FROM items WHERE id = 1');
  return { platform, branches };
}

export const count = async (client: Client, sql: string): Promise<number> => (await client.query(sql)).rowCount!;

export const until = async (isReached: () => Promise<boolean> | boolean): Promise<void> => {
  while (!(await isReached())) await sleep(1);
};
