/** Tests that rows written by an extension's script do not count as user changes. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DEBIAN_BIN_DIR, noDebianPostgis } from '../../../test/clients/programs.ts';
import { slow } from '../../../test/extent.ts';
import { VanillaPostgres } from '../../../test/harness/vanilla.ts';
import { OWN_PATH } from '../core/owners-path.ts';
import { readCells } from '../core/tables.ts';
import { mergeDatabases } from '../merge-databases.ts';
import { compareDatabases } from '../diff/compare-databases.ts';

const COMPARISON = { changed: 'unknown', isBase: true };
const EDIT = `UPDATE public.spatial_ref_sys SET auth_name = 'edited' WHERE srid = 4326`;
const insert = (srid: number): string => `INSERT INTO public.spatial_ref_sys (srid) VALUES (${srid})`;

test(
  "a diff and a merge ignore PostGIS' own rows in spatial_ref_sys, but not users' rows",
  slow(noDebianPostgis),
  async () => {
    await using postgres = new VanillaPostgres(15, undefined, DEBIAN_BIN_DIR);
    await postgres.initdb();
    await postgres.start({ fsync: 'off', jit: 'off' });
    const side = (database: string) => ({
      databases: ['all'],
      open: async () => {
        const client = await postgres.connect(database);
        await client.query(OWN_PATH);
        return client;
      },
    });
    const run = async (database: string, ...statements: string[]) => {
      const client = await side(database).open();
      const results = [];
      for (const text of statements) results.push(await readCells(client, text));
      await client.end();
      return results.at(-1)!.flat();
    };
    const branch = async (name: string, parent: string, ...statements: string[]) => {
      await run('postgres', `CREATE DATABASE ${name} TEMPLATE ${parent}`);
      await run(name, ...statements, 'ANALYZE pg_proc, pg_depend, pg_type');
    };
    const diff = async (before: string, after: string) => {
      const changes: string[] = [];
      const ignore = async () => {};
      await compareDatabases(side(before), side(after), COMPARISON, {
        ...{ database: ignore, table: ignore, sequence: ignore },
        change: async (change) =>
          void changes.push(`${change.kind} ${('after' in change ? change.after : change.before)[0]}`),
      });
      return changes;
    };

    await branch('base', 'template0');
    await branch('created', 'base', 'CREATE EXTENSION postgis SCHEMA public', insert(990_000));
    assert.deepEqual(await diff('base', 'created'), ['insert 990000']);

    // Merge into a target that has also created the PostGIS extension, and has edited one row of its table
    // `spatial_ref_sys`.
    await branch('target', 'created', 'DELETE FROM public.spatial_ref_sys WHERE srid = 990000', EDIT);
    const merge = {
      ...{ database: 'all', comparison: COMPARISON, isTargetOfBase: true, settled: new Map(), rules: new Map() },
      ...{ base: side('base'), theirs: side('created') },
    };
    const [outcome] = await mergeDatabases(side('target'), [merge], { isPreview: false, willCommit: () => {} });
    assert.deepEqual(outcome!.conflicts, []);
    assert.deepEqual(outcome!.tables, [
      { schema: 'public', name: 'spatial_ref_sys', inserted: 1, updated: 0, deleted: 0 },
    ]);

    // No extension script ran between the test databases `created` and `target`, so the diff must report the edited
    // PostGIS row as a user's change.
    assert.deepEqual(await diff('created', 'target'), ['update 4326']);

    // A row and a column that need a new row of `spatial_ref_sys`.
    const places = `CREATE TABLE public.places (id int PRIMARY KEY, g public.geometry,
      wgs public.geometry GENERATED ALWAYS AS (public.ST_Transform(g, 4326)) STORED)`;
    const own = `INSERT INTO public.spatial_ref_sys
      SELECT 990002, 'own', 990002, srtext, proj4text FROM public.spatial_ref_sys WHERE srid = 4326`;
    await branch('places', 'created', places);
    await branch('used', 'places', own, `INSERT INTO public.places VALUES (1, 'SRID=990002;POINT(1 1)')`);
    await branch('typed', 'places', own, 'CREATE TABLE public.sites (g public.geography(Point, 990002))');
    await branch('main', 'places');
    const mergeFrom = async (source: string) => {
      const asked = { ...merge, base: side('places'), theirs: side(source) };
      return (await mergeDatabases(side('main'), [asked], { isPreview: false, willCommit: () => {} }))[0]!;
    };
    assert.match((await mergeFrom('typed')).notes.join(), /public\.spatial_ref_sys: .* cherry-pick the table first/);
    assert.deepEqual((await mergeFrom('used')).conflicts, []);
    assert.deepEqual(await run('main', 'SELECT public.ST_AsText(wgs) FROM public.places'), ['POINT(1 1)']);
    assert.deepEqual((await mergeFrom('typed')).conflicts, []);

    // Simulate an extension update, because Debian has only one version of PostGIS.
    await branch(
      'updated',
      'created',
      `UPDATE pg_extension SET extversion = 'next' WHERE extname = 'postgis'`,
      EDIT,
      insert(990_001),
    );
    assert.deepEqual(await diff('created', 'updated'), ['insert 990001']);
  },
);
