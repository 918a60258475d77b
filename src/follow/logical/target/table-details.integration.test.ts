/** Tests the properties of tables that a restored dump would lose. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { slowIf } from '../../../../test/extent.ts';
import { EnginePair } from '../../../../test/harness/follow/engine-pair.ts';

for (const version of [15, 18]) {
  test(`Postgres ${version}`, slowIf(version === 15), async (t) => {
    await using pair = await EnginePair.create({ version });

    await t.test('a table that inherits keeps the order of its generated columns', async () => {
      await using followed = await pair.database(
        'generated',
        `CREATE FUNCTION twice(int) RETURNS int IMMUTABLE RETURN 2 * $1; CREATE TABLE parent (id int PRIMARY KEY);
         CREATE TABLE heir (own int GENERATED ALWAYS AS (3 * id) ${version < 18 ? 'STORED' : 'VIRTUAL'}) INHERITS (parent);
         CREATE TABLE second (note text) INHERITS (heir); ALTER TABLE parent ADD n int DEFAULT 5;
         ALTER TABLE parent ADD late int GENERATED ALWAYS AS (twice(n)) STORED; INSERT INTO second VALUES (1)`,
      );
      followed.start();
      await followed.settle();
      await followed.stop();
      // Leave the branch as release 0.8 would.
      await followed.inTarget(`ALTER TABLE second DROP note, ADD note text;
        UPDATE strata_follow.state SET value = value::jsonb - 'deviations' WHERE key = 'summary'`);
      followed.start();
      await followed.inSource('COMMENT ON TABLE parent IS $$later$$');
      await followed.settle();
      await followed.assertSame();
      await followed.inTarget('INSERT INTO second VALUES (2)');
      assert.equal(await followed.inTarget('TABLE second'), '1|3||5|10\n2|6||5|10');
      assert.deepEqual([followed.progress!.notes, followed.errors], [[], []]);
    });

    await t.test('the triggers of foreign keys are disabled as in the source, also with orphans', async () => {
      await using followed = await pair.database(
        'triggers',
        `CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE "it's" (id int PRIMARY KEY REFERENCES parent);
         CREATE TABLE tree (id int REFERENCES parent ON DELETE CASCADE) PARTITION BY LIST (id);
         CREATE TABLE leaf (id int CONSTRAINT own REFERENCES parent ON DELETE CASCADE);
         ALTER TABLE tree ATTACH PARTITION leaf DEFAULT`,
      );
      const disabled = `SELECT tgrelid::regclass::text, tgfoid FROM pg_trigger WHERE tgenabled = 'D' ORDER BY 1, 2`;
      const changes = [
        `ALTER TABLE "it's" DISABLE TRIGGER ALL; INSERT INTO "it's" VALUES (1)`,
        `ALTER TABLE leaf DISABLE TRIGGER ALL; ALTER TABLE parent DISABLE TRIGGER ALL; ALTER TABLE "it's" RENAME TO heir`,
        'ALTER TABLE parent ENABLE TRIGGER ALL',
      ];
      for (const [i, change] of changes.entries()) {
        await followed.inSource(change, 'postgres');
        if (i === 0) followed.start();
        await followed.settle();
        assert.equal(await followed.inTarget(disabled), await followed.inSource(disabled));
      }
      await followed.assertSame(['--exclude-table=leaf']); // Its dump has the triggers' OIDs.
      await followed.inTarget('INSERT INTO heir VALUES (2); INSERT INTO tree VALUES (2)');
      assert.deepEqual([followed.progress!.notes, followed.errors], [[], []]);
    });
  });
}
