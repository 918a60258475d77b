/** Pins the literals of the SQL files to the constants that the router and the agent use. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { readSqlFile } from '../../postgres/sql-text.ts';
import { BUCKET_COUNT, SEQUENCE_BLOCK } from '../buckets.ts';
import { FORMAT_SETTINGS } from '../scatter/values.ts';
import { DECISION_LOCK, GLOBAL_LOCK } from './global-transactions.ts';
import { REVISION } from './revision.ts';

const read = (name: string): string => readSqlFile(import.meta.dirname, `${name}.sql`);

test("the literals in the shards' SQL files equal the constants in TypeScript", () => {
  const literals = {
    tables: [`int4range(0, ${BUCKET_COUNT})`],
    [`revision-${REVISION}`]: [`CREATE TABLE strata_shards.revision_${REVISION} ()`],
    'global-transactions': [`lock(${GLOBAL_LOCK})`, `shared(${GLOBAL_LOCK})`, `shared(${DECISION_LOCK})`],
    sequences: [`* ${SEQUENCE_BLOCK} AS`, `+ ${SEQUENCE_BLOCK - 1} ELSE ${Number.MAX_SAFE_INTEGER} END`],
    lookups: [`'sequence', ${SEQUENCE_BLOCK / 2})`],
    spools: FORMAT_SETTINGS.map((name, at) => `set_config('${name}', formats[${at + 1}], true)`),
  };
  for (const [name, texts] of Object.entries(literals))
    for (const text of texts) assert(read(name).includes(text), `${name}.sql lacks ${text}`);
});

test('a shard parses changed rows under the settings with which another shard prints them', () => {
  const [printing, parsing] = ['row-changes', 'table-access'].map((name) => /SET DateStyle[^$]+/.exec(read(name))![0]);
  assert.equal(printing, parsing);
});
