/** A platform with customers and orders, and shorthands for merging its branches with the CLI. */
import { after } from 'node:test';
import type { MergeAnswer } from '../../../src/api/v2/merges.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { MergedBranches } from './merged-branches.ts';

const SCHEMA = `
  CREATE TABLE customers (id int PRIMARY KEY, name text, email text UNIQUE, visits int DEFAULT 0,
    updated_at timestamptz);
  CREATE TABLE orders (id serial PRIMARY KEY, customer int NOT NULL REFERENCES customers ON DELETE CASCADE,
    total numeric CHECK (total >= 0));
  CREATE TABLE log (line text);
  INSERT INTO customers SELECT i, 'name ' || i, i || '@example.com', 10, '2026-01-01' FROM generate_series(1,
    1000) AS i;
  INSERT INTO orders (customer, total) SELECT i % 100 + 1, i FROM generate_series(1, 300) AS i;
  INSERT INTO log SELECT 'line' FROM generate_series(1, 3);
  CREATE FUNCTION noted() RETURNS trigger
    LANGUAGE plpgsql AS $$ BEGIN INSERT INTO log VALUES ('by a trigger'); RETURN NEW; END $$;
  CREATE TRIGGER noted AFTER INSERT ON customers FOR EACH ROW EXECUTE FUNCTION noted();`;

/** Starts the platform, which runs until the tests of the calling file have ended. */
export async function startShop() {
  const platform = await TestPlatform.start();
  after(() => platform.destroy());
  await platform.psql(SCHEMA);
  const uriOf = async (name: string): Promise<string> =>
    (await platform.cli(['connection-string', name])).stdout.trim();
  const create = async (name: string): Promise<string> => {
    await platform.cli(['branches', 'create', '--name', name]);
    return uriOf(name);
  };
  const merge = (...args: string[]) => platform.cliJson<MergeAnswer>(['branches', 'merge', ...args]);
  /** Merges, and accepts each conflict of the kind `unproven`. */
  const mergeAccepting = async (source: string, into = 'main') =>
    (await MergedBranches.of(platform)).mergeAccepting(source, { into });
  return { platform, uriOf, create, merge, mergeAccepting };
}

export const counts = ({ tables }: MergeAnswer) =>
  Object.fromEntries(tables.map((each) => [each.name, [each.inserted_rows, each.updated_rows, each.deleted_rows]]));

export const kinds = ({ conflicts }: MergeAnswer) =>
  conflicts
    .map(({ kind, table_name: table, column }) => [kind, table, ...(column === undefined ? [] : [column])].join(' '))
    .sort();
