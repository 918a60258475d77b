/** A platform whose databases `stratadb` and `billing` have the same table. */
import { after } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import { TestPlatform } from '../../harness/platform.ts';
import { MergedBranches } from './merged-branches.ts';

export const DATABASES = ['stratadb', 'billing'];

/** Starts the platform, which runs until the tests of the calling file have ended. */
export async function startTwoDatabases() {
  const platform = await TestPlatform.start();
  after(() => platform.destroy());
  const branches = await MergedBranches.of(platform);
  await platform.psql('CREATE DATABASE billing');
  const rows = "CREATE TABLE items (id int PRIMARY KEY, name text); INSERT INTO items VALUES (1, 'one'), (2, 'two')";
  for (const name of DATABASES) await branches.run('main', rows, name);
  await branches.run('main', 'CREATE MATERIALIZED VIEW seen AS SELECT name FROM items WHERE id = 1');
  return { platform, branches };
}

export const count = async (client: Client, sql: string): Promise<number> => (await client.query(sql)).rowCount!;

export const until = async (isReached: () => Promise<boolean> | boolean): Promise<void> => {
  while (!(await isReached())) await sleep(10);
};
