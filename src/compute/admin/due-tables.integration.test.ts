/** The tables reported as due for autovacuum must be exactly those that a real autovacuum then processes. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { scaled } from '../../../test/extent.ts';
import { waitUntil } from '../../../test/harness/platform.ts';
import { testsVersion, VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { PG_VERSIONS } from '../../postgres/version.ts';
import { findDueTables } from './due-tables.ts';

const NO_ANALYZE = 'autovacuum_analyze_threshold = 1000000';
const NO_INSERTS = 'autovacuum_vacuum_insert_threshold = -1';
const ONLY_DEAD = `${NO_ANALYZE}, ${NO_INSERTS}`;

/** Each case has storage parameters, the number of rows to insert, and the number of rows to delete. */
const TABLES: Readonly<Record<string, readonly [string, number, number]>> = {
  few_changes: ['fillfactor = 100', 50, 0],
  changed: ['fillfactor = 100', 51, 0],
  few_inserts: [NO_ANALYZE, 1000, 0],
  inserted: [NO_ANALYZE, 1001, 0],
  inserts_ignored: [ONLY_DEAD, 1001, 0],
  few_dead: [ONLY_DEAD, 100, 50],
  dead: [ONLY_DEAD, 100, 51],
  own_threshold: [`${ONLY_DEAD}, autovacuum_vacuum_threshold = 5`, 100, 6],
  disabled: ['autovacuum_enabled = off', 2000, 1000],
  old: ['autovacuum_enabled = off, autovacuum_freeze_max_age = 100000', 1, 0],
};

const OTHER_TABLES = `
  CREATE TABLE toasted (body text) WITH (autovacuum_enabled = off, toast.autovacuum_vacuum_threshold = 0);
  CREATE TABLE toasted_disabled (body text) WITH (autovacuum_enabled = off);
  ALTER TABLE toasted ALTER body SET STORAGE EXTERNAL;
  ALTER TABLE toasted_disabled ALTER body SET STORAGE EXTERNAL;
  INSERT INTO toasted VALUES (repeat('x', 200000));
  INSERT INTO toasted_disabled VALUES (repeat('x', 200000));
  DELETE FROM toasted;
  DELETE FROM toasted_disabled;
  CREATE MATERIALIZED VIEW materialized AS SELECT generate_series(1, 100);
  CREATE TEMPORARY TABLE private AS SELECT generate_series(1, 100);
  CREATE TABLE large WITH (${ONLY_DEAD}) AS SELECT generate_series(1, 1000) AS n;
  ANALYZE large;
  DELETE FROM large WHERE n <= 200`;

const NAMES = `
  SELECT array_agg(coalesce(main.relname || ' toast', c.relname::text) ORDER BY c.oid) AS names
    FROM pg_class AS c LEFT JOIN pg_class AS main ON main.reltoastrelid = c.oid WHERE c.oid >= 16384 AND`;

for (const version of PG_VERSIONS) {
  if (!testsVersion(version, 18)) continue;
  test(`findDueTables lists the tables that autovacuum then processes (Postgres ${version})`, scaled(), async () => {
    await using server = new VanillaPostgres(version);
    await server.initdb();
    await server.start({ fsync: 'off', autovacuum_naptime: '1s' });
    const client = await server.connect();
    const setAutovacuum = async (value: string) => {
      await client.query(`ALTER SYSTEM SET autovacuum = ${value}`);
      await client.query('SELECT pg_reload_conf()');
    };
    const isRunning = async () =>
      (await client.query("SELECT FROM pg_stat_activity WHERE backend_type LIKE 'autovacuum%'")).rowCount !== 0;
    await setAutovacuum('off');
    await waitUntil(async () => !(await isRunning()), 'autovacuum has stopped');
    for (const [name, [parameters, inserted, deleted]] of Object.entries(TABLES)) {
      await client.query(`CREATE TABLE ${name} WITH (${parameters}) AS SELECT generate_series(1, ${inserted}) AS n`);
      await client.query(`DELETE FROM ${name} WHERE n <= ${deleted}`);
    }
    await client.query(OTHER_TABLES);
    await client.query('DO $$ BEGIN FOR i IN 1 .. 100000 LOOP PERFORM pg_current_xact_id(); COMMIT; END LOOP; END $$');
    await client.query('SELECT pg_stat_force_next_flush()');
    const names = async (condition: string, values: unknown[] = []) =>
      (await client.query<{ names: string[] }>(`${NAMES} ${condition}`, values)).rows[0]!.names;

    const since = new Date();
    const due = await names('c.oid = ANY ($1)', [await findDueTables(client, version, since)]);
    assert.deepEqual(due, ['changed', 'inserted', 'dead', 'own_threshold', 'old', 'toasted toast', 'materialized']);
    await setAutovacuum('on');
    await waitUntil(async () => (await findDueTables(client, version, since)).length === 0, 'nothing is due');
    assert.deepEqual(
      await names('pg_stat_get_autovacuum_count(c.oid) + pg_stat_get_autoanalyze_count(c.oid) > 0'),
      due,
    );
  });
}
