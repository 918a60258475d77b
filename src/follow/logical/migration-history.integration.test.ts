/**
 * Replays an application's migrations on a followed source, with rows in its tables. STRATA_TEST_MIGRATIONS names a
 * directory whose SQL files run in the order of their paths, such as Prisma's `migrations`.
 */
import assert from 'node:assert/strict';
import { globSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import type { DatabaseError } from 'pg';
import { EnginePair } from '../../../test/harness/follow/engine-pair.ts';
import { rounds, scaled } from '../../../test/extent.ts';

const directory = process.env['STRATA_TEST_MIGRATIONS'];

/** Tries to add a row to each table. A foreign key gets a value from the table that it references. */
const ADD_ROWS = `DO $$ DECLARE statement text; BEGIN
  FOR statement IN SELECT format('INSERT INTO %s (%s) VALUES (%s)', c.oid::regclass, string_agg(quote_ident(attname), ','),
      string_agg(coalesce(
        (SELECT format('(SELECT %I FROM %s ORDER BY random() LIMIT 1)', r.attname, confrelid::regclass)
          FROM pg_constraint JOIN pg_attribute r ON r.attrelid = confrelid AND r.attnum = confkey[1]
          WHERE conrelid = c.oid AND conkey[1] = a.attnum LIMIT 1),
        quote_literal(CASE typcategory WHEN 'S' THEN md5(random()::text) WHEN 'D' THEN now()::text WHEN 'A' THEN '{}'
          WHEN 'E' THEN (SELECT min(enumlabel::text) FROM pg_enum WHERE enumtypid = t.oid) ELSE '1' END)), ','))
    FROM pg_class c JOIN pg_attribute a ON attrelid = c.oid JOIN pg_type t ON t.oid = atttypid
    WHERE c.oid >= 16384 AND relkind = 'r' AND attnum > 0 AND attnotnull AND NOT atthasdef GROUP BY c.oid ORDER BY c.oid
  LOOP
    BEGIN EXECUTE statement; EXCEPTION WHEN OTHERS THEN NULL; END;
  END LOOP;
END $$`;
const EMPTY_TABLES = `DO $$ BEGIN
  EXECUTE (SELECT 'TRUNCATE ' || string_agg(oid::regclass::text, ',') FROM pg_class WHERE oid >= 16384 AND relkind = 'r');
END $$`;

const LOCK_FAILURES = ['55P03', '40P01'];
const INSUFFICIENT_PRIVILEGE = '42501';

const skip = directory === undefined && 'STRATA_TEST_MIGRATIONS is not set';

test("an application's migrations are replicated to a followed branch", scaled(skip), async (context) => {
  await using pair = await EnginePair.create({ settings: { lock_timeout: '1s', autovacuum: 'off' } });
  await using followed = await pair.database('application', '');
  followed.start();
  await followed.settle();
  const files = globSync('**/*.sql', { cwd: directory! }).sort();
  const filesPerCheck = Math.ceil(files.length / rounds(20, files.length));
  const migrate = (sql: string): Promise<string> =>
    followed.inSource(sql).catch((error: DatabaseError) => {
      if (error.code !== INSUFFICIENT_PRIVILEGE) throw error;
      const elevated = `ALTER ROLE app SUPERUSER; SET ROLE app; ${sql}\n; RESET ROLE; ALTER ROLE app NOSUPERUSER`;
      return followed.inSource(elevated, 'postgres');
    });
  for (const [i, file] of files.entries()) {
    const sql = readFileSync(join(directory!, file), 'utf8');
    await migrate(sql).catch(async (error: DatabaseError) => {
      assert(!LOCK_FAILURES.includes(error.code!), `${file}: ${error.message}`);
      // A migration can reject the made-up rows.
      context.diagnostic(`${file}: ${error.message}`);
      await followed.inSource(EMPTY_TABLES);
      await migrate(sql);
    });
    await followed.inSource(ADD_ROWS);
    if (i % filesPerCheck === 0) await followed.settle();
    else await sleep((i % 5) * 50); // Let the next migration meet different steps of a synchronization.
  }
  const { tableCount, notes } = await followed.cutover();
  assert.deepEqual([notes, followed.errors], [[], []]);
  await followed.assertSame();
  const [copies, fallbacks] = [true, false].map((is) =>
    followed.log.filter((line) => line.startsWith('copying') === is),
  );
  context.diagnostic(
    `${files.length} migrations, ${tableCount} tables, ${copies!.length} copies\n${fallbacks!.join('\n')}`,
  );
});
