/**
 * Tests that a followed branch gets the source's schema changes automatically, and that only the expected tables are
 * copied again.
 */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { test } from 'node:test';
import { noOlderPostgres, OLDER_VERSIONS } from '../../../test/clients/programs.ts';
import { scaled } from '../../../test/extent.ts';
import { EnginePair } from '../../../test/harness/follow/engine-pair.ts';
import type { SourceOptions } from '../../../test/harness/follow/followed-source.ts';
import { testsVersion } from '../../../test/harness/vanilla.ts';
import { PG_VERSIONS } from '../../postgres/version.ts';
import { COMMON_SETUP, SCHEMA_CASES } from './schema-cases.test-data.ts';

const sources: SourceOptions[] = [
  ...[...OLDER_VERSIONS.filter((version) => !noOlderPostgres(version)), ...PG_VERSIONS]
    .filter((version) => testsVersion(version, 18))
    .map((version) => ({ version })),
  ...(process.env['STRATA_TEST_PG_BIN_DIRS']?.split(':') ?? []).map((pgBinDir) => {
    const banner = execFileSync(`${pgBinDir}/postgres`, ['--version'], { encoding: 'utf8' });
    return { pgBinDir, version: Number(/\d+/.exec(banner)![0]) };
  }),
];

const SETUP = SCHEMA_CASES.map(
  ({ name, setup = '' }) => `CREATE SCHEMA ${name}; SET search_path = ${name}; ${COMMON_SETUP}; ${setup}`,
).join(';');

for (const options of sources) {
  test(
    `schema changes and the writes between them are replicated from Postgres ${options.version}`,
    scaled(),
    async () => {
      await using pair = await EnginePair.create(options);
      await using followed = await pair.database('cases', SETUP);
      // Postgres 15 has other default privileges on the schema public than its predecessors.
      const dumpOptions = options.version! < 15 ? ['--exclude-schema=public'] : [];
      followed.start();
      await followed.settle();
      await followed.assertSame(dumpOptions);
      await followed.stop();

      const client = await followed.connectSource();
      for (const { name, changes } of SCHEMA_CASES) {
        for (const sql of [`SET search_path = ${name}`, ...changes]) await client.query(sql);
      }
      followed.start();
      await followed.settle();
      const copies = SCHEMA_CASES.flatMap(({ name, copies = [] }) =>
        copies.map((each) => `copying table ${name}.${each}`),
      );
      // Ignore the log lines of attempts that were only repeated because more tables had to be copied.
      const lines = followed.log.filter((line) => !/^could not apply a change(?!.*strategy)/.test(line));
      const found = lines.map((line) => line.replace('"New ""Schema"', 'old_schema').replaceAll('"', ''));
      assert.deepEqual([...new Set(found)].sort(), copies.sort(), followed.log.join('\n'));
      assert.deepEqual([followed.errors, followed.progress!.notes], [[], []]);
      await followed.assertSame(dumpOptions);
    },
  );
}

test("if altering the branch's schema fails, following recreates the changed objects, then all objects", async () => {
  await using pair = await EnginePair.create();
  await using followed = await pair.database('fallbacks', SETUP);
  followed.start();
  await followed.settle();
  const strategies = () => followed.log.splice(0).flatMap((line) => /strategy "(.*)"/.exec(line)?.[1] ?? []);

  await followed.inTarget('ALTER TABLE views.t ADD d int');
  await followed.inSource('ALTER TABLE views.t ADD d text; ALTER TABLE new_partition.p ADD d text');
  await followed.settle();
  assert.deepEqual(strategies(), ['recreate changed']);

  await followed.inTarget('CREATE VIEW widen.unknown AS TABLE widen.t');
  await followed.inSource('ALTER TABLE widen.t DROP c; UPDATE widen.t SET b = 0');
  await followed.settle();
  assert.deepEqual(strategies(), ['recreate changed', 'recreate all']);
  assert.deepEqual([followed.errors, followed.progress!.notes], [[], []]);
  await followed.assertSame();
});
