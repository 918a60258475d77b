/**
 * Tests `strata extensions install` on a running platform. The tests must run in order, and use this machine's cache of
 * downloaded packages.
 */
import assert from 'node:assert/strict';
import { chmodSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { findBuild } from '../../../src/compute/packages/catalog.ts';
import { packagesEnvironment } from '../../../src/compute/packages/server-environment.ts';
import { DEFAULT_PG_VERSION } from '../../../src/compute/process/installation.ts';
import { slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

const MAJOR = Number(process.env['STRATA_TEST_PG_VERSION'] || DEFAULT_PG_VERSION);
const METHODS = ['hnsw', 'ivfflat'];
const noBuild = (name: 'vector' | 'postgis') => findBuild(name, MAJOR) === undefined && `there is no build of ${name}`;

let platform: TestPlatform;
let directory: string;

before(async () => {
  directory = mkdtempSync(join(tmpdir(), 'strata-extensions-'));
  chmodSync(directory, 0o755);
  platform = await TestPlatform.start({
    args: ['--allow-extensions', 'postgis_raster,address_standardizer'],
    env: { STRATA_EXTENSIONS_DIR: directory },
  });
});

after(async () => {
  await platform.destroy();
  rmSync(directory, { recursive: true });
});

async function strata(...args: string[]): Promise<string> {
  return (await platform.cli(args)).stdout.trim();
}

async function createBranch(name: string): Promise<string> {
  await strata('branches', 'create', name);
  return strata('connection-string', name);
}

async function assertListMatchesPostgres(): Promise<void> {
  const listed = await platform.cliJson<{ name: string; version: string; refusal?: string }[]>(['extensions']);
  assert.equal(
    listed.map(({ name, version, refusal }) => `${name}|${version}|${refusal === undefined ? 't' : 'f'}`).join('\n'),
    await platform.psql(`SELECT name, version, trusted OR NOT superuser FROM pg_available_extension_versions
      JOIN pg_available_extensions USING (name) WHERE version = default_version ORDER BY name COLLATE "C"`),
  );
}

describe('installed pgvector works on all branches', { skip: noBuild('vector') }, () => {
  const hint = new RegExp(
    `vector is not installed on this host.*strata extensions install vector --pg-version ${MAJOR}$`,
  );
  const point = (n: string) => `ARRAY[sin(${n}), sin(${n} * 1.7), sin(${n} * 2.9)]::vector(3)`;

  async function insert(first: number, last: number, uri?: string): Promise<void> {
    const rows = `SELECT n, ${point('n')} FROM generate_series(${first}, ${last}) AS n`;
    await platform.psql(METHODS.map((table) => `INSERT INTO ${table} ${rows}`).join(';'), uri);
  }

  /**
   * Checks that searches through the HNSW and IVFFlat indexes match a sequential scan. The search parameters are high
   * enough for both indexes to be exact.
   */
  async function assertSearches(rowCount: number, uri?: string): Promise<void> {
    const indexed = 'SET enable_seqscan = off; SET hnsw.ef_search = 400; SET ivfflat.probes = 10';
    for (const table of METHODS) {
      const query =
        `SELECT ARRAY(SELECT id FROM ${table} ORDER BY v <-> ${point('n')} LIMIT 5) FROM generate_series(1, ` +
        '1500, 50) AS n';
      assert.equal(await platform.psql(`SELECT count(*) FROM ${table}`, uri), String(rowCount));
      assert.match(
        await platform.psql(`${indexed}; EXPLAIN ${query}`, uri),
        new RegExp(`Index Scan using ${table}_v_idx`),
      );
      assert.equal(
        await platform.psql(`${indexed}; ${query}`, uri),
        await platform.psql(`SET enable_indexscan = off; ${query}`, uri),
      );
    }
  }

  test("a missing extension's error says how to install it, and open sessions can then use it", async () => {
    const session = await platform.connect();
    await assert.rejects(session.query('CREATE EXTENSION vector'), { hint });
    await assert.rejects(session.query('CREATE EXTENSION vectorscale'), { hint: /"strata extensions" lists/ });
    await assert.rejects(session.query('CREATE EXTENSION pgvector'), { hint: /meant the extension "vector"/ });
    assert.match(await strata('extensions'), /^vector .*strata extensions install vector$/m);
    assert.match(await strata('extensions', 'install', 'vector'), /^installed vector \S+ for Postgres 15$/m);
    await session.query('BEGIN; CREATE EXTENSION vector; ROLLBACK');
    await session.end();
    assert.doesNotMatch(await strata('extensions'), /install vector/);
    await assertListMatchesPostgres();
  });

  test('a merge adds the pgvector extension and both kinds of vector index', async () => {
    const uri = await createBranch('feature');
    await platform.psql('CREATE EXTENSION vector', uri);
    for (const table of METHODS) await platform.psql(`CREATE TABLE ${table} (id int PRIMARY KEY, v vector(3))`, uri);
    await insert(1, 600, uri);
    await platform.psql(
      `CREATE INDEX ON hnsw USING hnsw (v vector_l2_ops) WITH (m = 12);
       CREATE INDEX ON ivfflat USING ivfflat (v vector_l2_ops) WITH (lists = 10)`,
      uri,
    );
    await strata('branches', 'merge', 'feature');
    await assertSearches(600);
  });

  test('no setting gives parallel workers to the HNSW build of a pgvector with CVE-2026-3172', async () => {
    const session = await platform.connect();
    const messages: string[] = [];
    session.on('notice', ({ message }) => messages.push(message ?? ''));
    await session.query(`BEGIN; SET LOCAL max_parallel_maintenance_workers = 2; SET LOCAL client_min_messages = debug1;
      ALTER TABLE hnsw SET (parallel_workers = 2)`);
    const isParallel = async (sql: string): Promise<boolean> => {
      messages.length = 0;
      await session.query(sql);
      return messages.some((text) => /^using \d+ parallel workers/.test(text));
    };
    const create = (method: string) => `CREATE INDEX ON hnsw USING ${method} (v vector_l2_ops)`;
    for (const sql of [create('hnsw'), 'REINDEX TABLE hnsw', 'CLUSTER hnsw USING hnsw_pkey']) {
      assert(!(await isParallel(sql)), sql);
    }
    assert(await isParallel(create('ivfflat')));
    await session.end();
  });

  test('a major upgrade is rejected if an extension has no build for the new version', async () => {
    const missing = /there is no build of vector for Postgres 19 \(only for 15, /;
    assert.match(await strata('extensions', '--pg-version', '19'), missing);
    assert.match(packagesEnvironment(19)['STRATA_PACKAGES']!, missing);
    await assert.rejects(strata('branches', 'upgrade', 'main', '--to', '19', '--yes'), missing);
  });

  test('a replica replays inserts and vacuum of vector indexes', async () => {
    const [uri] = /postgresql:\S+/.exec(await strata('endpoints', 'create', 'main', '--read-only'))!;
    await assertSearches(600, uri);
    for (const table of METHODS) await platform.psql(`DELETE FROM ${table} WHERE id % 6 = 0`);
    await platform.psql('VACUUM hnsw, ivfflat');
    await insert(601, 1100);
    await waitUntil(
      async () => (await platform.psql('SELECT max(id) FROM hnsw', uri)) === '1100',
      'the replica has caught up',
    );
    await assertSearches(1000, uri);
  });

  test('a branch inherits vector indexes, and a merge combines the rows of both sides', async () => {
    const uri = await createBranch('child');
    await assertSearches(1000, uri);
    await insert(1101, 1200, uri);
    for (const table of METHODS) await platform.psql(`UPDATE ${table} SET v = '[2,2,2]' WHERE id = 1`, uri);
    await insert(1201, 1300);
    await strata('branches', 'merge', 'child');
    await assertSearches(1200);
    assert.equal(await platform.psql('SELECT v FROM hnsw WHERE id = 1'), '[2,2,2]');
  });

  test('a restore returns vector indexes to an earlier state', async () => {
    const lsn = await platform.psql('SELECT pg_current_wal_flush_lsn()');
    await platform.psql('DELETE FROM hnsw WHERE id > 100; DROP INDEX ivfflat_v_idx');
    await strata('branches', 'restore', 'main', '--at', lsn);
    await assertSearches(1200);
  });

  test('a cold start after a crash reads vector indexes from storage', async () => {
    await insert(1301, 1500);
    await platform.killEverything();
    await platform.start();
    await assertSearches(1400);
  });

  test('errors name an extension whose files are missing, and an offline install fixes them', async () => {
    rmSync(join(directory, 'builds'), { recursive: true });
    await assert.rejects(platform.psql('SELECT v FROM hnsw'), { hint });
    await assert.rejects(
      strata('branches', 'upgrade', 'main', '--to', '19'),
      new RegExp(`vector --pg-version ${MAJOR}`),
    );
    const dump = join(directory, 'vector.sql');
    writeFileSync(dump, 'CREATE EXTENSION vector;\nCREATE TABLE t (v vector(3));\n');
    await strata('databases', 'create', 'empty');
    await assert.rejects(
      strata('import', '--from', dump, '--branch', 'main', '--database', 'empty'),
      /strata extensions install vector/,
    );
    const file = join(directory, 'vector.tar');
    await strata('extensions', 'download', 'vector', '--to', file);
    await strata('extensions', 'install', 'vector', '--from', file);
    await assertSearches(1400);
  });
});

describe('installed PostGIS works on branches', slow(noBuild('postgis')), () => {
  const search = 'SET enable_seqscan = off; SELECT count(*) FROM places WHERE at && ST_MakeEnvelope(0, 0, 9, 9, 4326)';

  test('one command installs PostGIS without changing the Postgres build or its ICU', async () => {
    const build =
      'SELECT version(), (SELECT pg_collation_actual_version(oid) FROM pg_collation ' + `WHERE collname = 'de-x-icu')`;
    const original = await platform.psql(build);
    await assert.rejects(platform.psql('CREATE EXTENSION postgis'), { hint: /strata extensions install postgis/ });
    assert.match(await strata('extensions', 'install', 'postgis'), /^restarted endpoint/m);
    await assert.rejects(platform.psql('CREATE EXTENSION postgis VERSION unpackaged'), /no installation script/);
    await platform.psql('CREATE EXTENSION postgis');
    await assert.rejects(platform.psql('CREATE EXTENSION postgis_topology'), { hint: /--allow-extensions/ });
    assert.equal(await platform.psql(build), original);
    const encoded = `(SELECT ST_AsFlatGeobuf(q) FROM (SELECT 'POINT(1 2)'::geometry AS g) AS q)`;
    for (const call of [
      `ST_FromFlatGeobufToTable('public', 't', ${encoded})`,
      `ST_FromFlatGeobuf(NULL::spatial_ref_sys, ${encoded})`,
    ]) {
      await assert.rejects(platform.psql(`SELECT ${call}`), /FlatGeobuf input is disabled/);
    }
    await assertListMatchesPostgres();
  });

  test("PostGIS's shared libraries do not conflict with those that Postgres loads", async () => {
    const uri = await createBranch('libraries');
    await platform.psql('CREATE EXTENSION postgis_raster; CREATE EXTENSION address_standardizer', uri);
    const expected = {
      "round(ST_X(ST_Transform('SRID=4326;POINT(180 0)'::geometry, 3857)))": '20037508',
      'ST_Area(ST_Union(ST_MakeEnvelope(0, 0, 2, 2), ST_MakeEnvelope(1, 1, 3, 3)))': '7',
      "ST_AsText(ST_GeomFromGML(ST_AsGML('POINT(1 2)'::geometry)))": 'POINT(1 2)',
      "ST_AsText(ST_GeomFromKML('<Point><coordinates>1,2</coordinates></Point>'))": 'POINT(1 2)',
      "ST_AsText(ST_GeomFromGeoJSON(ST_AsGeoJSON('POINT(1 2)'::geometry)))": 'POINT(1 2)',
      "ST_Width(ST_AsRaster(ST_MakeEnvelope(0, 0, 2, 2), 10, 10, '8BUI'))": '10',
      "(parse_address('1 Main St, Boston, MA 02109')).zip": '02109',
      "xpath('/a/text()', '<a>b</a>')": '{b}',
    };
    assert.equal(await platform.psql(`SELECT ${Object.keys(expected).join()}`, uri), Object.values(expected).join('|'));
    await assert.rejects(platform.psql("SELECT ST_GeomFromGML('<broken')", uri), /invalid GML/);
    // Check that C++ exceptions work in the libraries: GEOS throws one for an invalid pattern.
    await assert.rejects(platform.psql("SELECT ST_RelateMatch('FF', 'T')", uri), /IllegalArgumentException/);
  });

  test('geometries and their index survive a merge, and a dump and import', async () => {
    await platform.psql(
      `CREATE TABLE places (id int PRIMARY KEY, at geometry(Point, 4326)); CREATE INDEX ON places USING gist (at);
       INSERT INTO places SELECT n, ST_Point(n % 50, n / 50, 4326) FROM generate_series(0, 2499) AS n`,
      await createBranch('places'),
    );
    await strata('branches', 'merge', 'places');
    assert.equal(await platform.psql(search), '100');
    await platform.psql('INSERT INTO spatial_ref_sys (srid) VALUES (990000)');
    const file = join(directory, 'dump.sql');
    writeFileSync(file, `${await strata('dump', 'main')}\n`);
    await strata('databases', 'create', 'copy');
    await strata('import', '--from', file, '--branch', 'main', '--database', 'copy');
    const uri = await strata('connection-string', 'main', '--database', 'copy');
    assert.equal(await platform.psql(`${search}; SELECT max(srid) FROM spatial_ref_sys`, uri), '100\n990000');
  });

  test("an upgrade by dump copies the user's SRIDs before the tables that need them", async () => {
    const uri = await createBranch('own-srid');
    await platform.psql(
      `INSERT INTO spatial_ref_sys SELECT 990001, 'own', 1, srtext, proj4text FROM spatial_ref_sys WHERE srid = 4326`,
      uri,
    );
    await platform.psql(`CREATE TABLE a AS SELECT 'SRID=990001;POINT(1 2)'::geography(Point, 990001) AS at`, uri);
    await strata('extensions', 'install', 'postgis', '--pg-version', '18');
    await strata('branches', 'upgrade', 'own-srid', '--to', '18', '--upgrade-method', 'dump', '--yes');
    const query = 'SELECT auth_name FROM a JOIN spatial_ref_sys ON srid = ST_SRID(at)';
    assert.equal(await platform.psql(query, uri), 'own');
  });
});
