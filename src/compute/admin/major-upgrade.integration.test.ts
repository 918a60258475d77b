import assert from 'node:assert/strict';
import { test } from 'node:test';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { ADMIN_ROLE } from '../process/settings.ts';
import { analyzeMissing } from './major-upgrade.ts';

/** Creates test tables that use the type `shape`. Like PostGIS' geometry, that type has a custom ANALYZE function. */
const TABLES = `
  CREATE TYPE shape;
  CREATE FUNCTION shape_in(cstring) RETURNS shape LANGUAGE internal IMMUTABLE STRICT AS 'tsvectorin';
  CREATE FUNCTION shape_out(shape) RETURNS cstring LANGUAGE internal IMMUTABLE STRICT AS 'tsvectorout';
  CREATE FUNCTION shape_analyze(internal) RETURNS boolean LANGUAGE internal STRICT AS 'ts_typanalyze';
  CREATE TYPE shape (INPUT = shape_in, OUTPUT = shape_out, ANALYZE = shape_analyze, LIKE = tsvector);
  CREATE DOMAIN outline AS shape;
  CREATE TABLE plain AS SELECT 1 AS n;
  CREATE TABLE with_column AS SELECT 1 AS n, 'a'::shape;
  CREATE TABLE with_domain AS SELECT 1 AS n, 'a'::outline;
  CREATE TABLE with_expression AS SELECT 1 AS n; CREATE INDEX ON with_expression ((n + 1));
  ANALYZE plain, with_column, with_domain, with_expression;
  CREATE TABLE without_statistics AS SELECT 1 AS n;
  DO $$ DECLARE name text; BEGIN
    FOR name IN SELECT tablename FROM pg_tables WHERE schemaname = 'public' LOOP
      EXECUTE format('INSERT INTO %1$I TABLE %1$I', name);
    END LOOP;
  END $$`;

test('ANALYZE after an upgrade covers the tables whose statistics pg_upgrade cannot keep', async () => {
  await using server = new VanillaPostgres(18);
  await server.initdb();
  await server.start({ fsync: 'off', autovacuum: 'off' });
  const client = await server.connect();
  await client.query(`CREATE ROLE ${ADMIN_ROLE} LOGIN SUPERUSER; ${TABLES}`);
  assert.deepEqual(await analyzeMissing({ socketDir: server.socketDir, password: '' }), []);
  const { rows } = await client.query<{ relname: string }>(
    `SELECT relname FROM pg_class WHERE relnamespace = 'public'::regnamespace AND relkind = 'r' AND reltuples = 2`,
  );
  assert.deepEqual(rows.map(({ relname }) => relname).sort(), [
    'with_column',
    'with_domain',
    'with_expression',
    'without_statistics',
  ]);
});
