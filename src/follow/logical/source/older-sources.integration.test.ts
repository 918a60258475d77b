/** Tests the check, the logical method and its cutover with sources that are older than any branch. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { noOlderPostgres, OLDER_VERSIONS } from '../../../../test/clients/programs.ts';
import { scaled, slow } from '../../../../test/extent.ts';
import { EnginePair } from '../../../../test/harness/follow/engine-pair.ts';
import { checkSource, type PlatformFacts } from '../../check/check.ts';
import { readSourceConnection } from '../../source/source-connection.ts';

const PLATFORM: PlatformFacts = {
  ...{ pgVersions: [15], builds: [], extensions: async () => [], preloadLibraries: async () => [] },
  ...{ hasLz4: async () => true, icuCollations: async () => ({}) },
};

const SETUP = `CREATE TABLE secrets (id int PRIMARY KEY); CREATE TABLE log (line text);
  CREATE TABLE orders (id serial PRIMARY KEY, n int, twice int GENERATED ALWAYS AS (2 * n) STORED);
  CREATE FUNCTION peek() RETURNS int8 LANGUAGE sql AS 'SELECT count(*) FROM public.secrets';
  CREATE MATERIALIZED VIEW exposing AS SELECT peek(); CREATE MATERIALIZED VIEW totals AS SELECT sum(n) FROM orders;
  INSERT INTO orders (n) VALUES (1); INSERT INTO log VALUES ('a'), ('b'); SELECT lo_from_bytea(20000, 'x')`;

for (const version of OLDER_VERSIONS) {
  const options = (version === 13 ? scaled : slow)(noOlderPostgres(version));
  test(`Postgres ${version} is checked, followed with an exclusion, and cut over`, options, async () => {
    await using pair = await EnginePair.create({ version, settings: { extra_float_digits: '-3' } });
    await using followed = await pair.database('older', SETUP);
    const request = {
      ...{ source: readSourceConnection(pair.source.url('older')), slot: { name: followed.slot, ownerEpoch: 0 } },
      ...{ method: undefined, pgVersion: undefined, exclusions: { tables: ['secrets'] } },
    };
    const { report, exclusions } = await checkSource(request, PLATFORM);
    assert.equal(report.method, 'logical', JSON.stringify(report));
    followed.exclusions = exclusions;
    followed.start();
    await followed.settle();
    await followed.inSource(`ALTER TABLE orders ADD note text DEFAULT 'new'; INSERT INTO orders (n) VALUES (2);
      DELETE FROM log WHERE line = 'a'; REFRESH MATERIALIZED VIEW totals; SELECT lo_put(20000, 1, 'y')`);
    await followed.cutover();
    const contents = `SELECT twice, note FROM orders ORDER BY id; TABLE log; TABLE totals;
      SELECT encode(lo_get(20000), 'escape'), count(*) FROM pg_class WHERE relname IN ('secrets', 'exposing')`;
    assert.equal(await followed.inTarget(contents), '2|new\n4|new\nb\n3\nxy|0');
    assert.deepEqual(followed.errors, []);
  });
}
