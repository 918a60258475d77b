/** Applies approved scripts to a stock Postgres, as its administrator would. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { VanillaPostgres } from '../../../../test/harness/vanilla.ts';
import { outsideScript } from './outside-script.ts';
import { planSteps, splitScript } from './script-text.ts';

const SCRIPT = `\\echo \`date\`
  CREATE TABLE seen (at serial, who text, zone text, timeout text);
  CREATE FUNCTION see() RETURNS int LANGUAGE sql AS $$ INSERT INTO seen (who, zone, timeout)
    VALUES (current_user, current_setting('TimeZone') || ' ' || '1/2/2020'::date,
      current_setting('lock_timeout')) RETURNING 1 $$;
  SELECT see(); RESET ROLE; RESET ALL; SELECT see();
  SET TIME ZONE 'UTC'; RESET DateStyle; SELECT see(); SET TIME ZONE DEFAULT;
  CREATE FUNCTION patient(int) RETURNS int IMMUTABLE RETURN 1 / (current_setting('lock_timeout') = '0')::int;
  SET lock_timeout = '1s'; CREATE INDEX CONCURRENTLY ON seen (patient(at)); DROP FUNCTION patient CASCADE;
  SELECT see()`;

test('a script for an outside server runs as its role, with its settings, transactions and lock timeout', async () => {
  await using postgres = new VanillaPostgres(Number(process.env['STRATA_TEST_PG_VERSION'] || 17));
  await postgres.initdb();
  await postgres.start({ fsync: 'off' });
  const admin = await postgres.connect('postgres');
  await admin.query(`CREATE ROLE app; CREATE SCHEMA shop AUTHORIZATION app; ALTER ROLE app SET search_path = shop;
    ALTER ROLE app SET TimeZone = 'Asia/Tokyo'; ALTER ROLE app SET log_statement = none;
    ALTER ROLE CURRENT_USER SET search_path = other; ALTER ROLE CURRENT_USER SET DateStyle = 'SQL, DMY'`);
  const statements = splitScript(SCRIPT);
  const settings = { datestyle: 'ISO, MDY', timezone: 'Asia/Tokyo', search_path: `"$$'"` };
  const text = outsideScript(statements, { role: 'app', settings, steps: planSteps(statements, new Map()) });
  assert.doesNotMatch(text, /\\echo/);
  const client = await postgres.connect('postgres');
  for (const { sql } of splitScript(text)) await client.query(sql);
  const { rows } = await admin.query({
    text: 'SELECT who, zone, timeout FROM shop.seen ORDER BY at',
    rowMode: 'array',
  });
  await Promise.all([client.end(), admin.end()]);
  const tokyo = 'app,Asia/Tokyo 2020-01-02';
  assert.deepEqual(rows.map(String), [`${tokyo},5s`, `${tokyo},5s`, 'app,UTC 2020-01-02,5s', `${tokyo},1s`]);
});

test("a script for an outside server states its transactions, and does not name the project's role", () => {
  const statements = splitScript('LOCK t -- first\n; COPY t FROM stdin;\n1\n\\.\nVACUUM t; BEGIN; SELECT; COMMIT');
  const text = outsideScript(statements, { role: 'stratadb_owner', steps: planSteps(statements, new Map()) });
  assert.doesNotMatch(text, /ROLE/);
  assert.equal(
    text.split('\n\n')[1],
    'BEGIN;\nLOCK t -- first\n;\nCOPY t FROM stdin;\n1\n\\.\nCOMMIT;\nVACUUM t;\nBEGIN;\nSELECT;\nCOMMIT;\n',
  );
});
