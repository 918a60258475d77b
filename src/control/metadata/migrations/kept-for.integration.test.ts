import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import { VanillaPostgres } from '../../../../test/harness/vanilla.ts';
import { makeSchemas, openPostgres } from '../../../../test/open-metadata.ts';
import { copyMetadata } from '../metadata-copy.ts';
import type { MetadataDatabase } from '../metadata-database.ts';
import { Metadata } from '../metadata.ts';
import { MIGRATIONS } from './schema.ts';
import { rawSql } from '../../../../test/raw-sql.ts';
import { SqliteDatabase } from '../sqlite-database.ts';
import { ORDINARY } from '../branch-kinds.ts';

const SCHEMAS = { '0.7.1': 44, '0.8.0': 48 };
/** The schemas of earlier releases, which never share a database with this one. 0.1.0 had no internal branches. */
const OLDER_SCHEMAS = { '0.2.0': 29, '0.3.0 and 0.4.0': 35 };
const HOME = 'a'.repeat(32);
const KINDS = [
  { kind: 'branch', holder: null, kept_for: null },
  { kind: 'merge_base', holder: null, kept_for: 'merge' },
  { kind: 'schema_source', holder: 'br-a-b-1', kept_for: 'br-a-b-1' },
  { kind: 'shard', holder: HOME, kept_for: `shard:${HOME}` },
  { kind: 'snapshot', holder: 'snap-a-b-1', kept_for: 'snap-a-b-1' },
  { kind: 'temporary', holder: null, kept_for: 'past' },
] as const;

const directory = mkdtempSync(join(tmpdir(), 'strata-kinds-'));
const server = new VanillaPostgres(17);
const urlOf = (socketDir: string): string => `postgres://postgres@/postgres?host=${encodeURIComponent(socketDir)}`;
let schemas: string[];

before(async () => {
  await server.initdb();
  await server.start();
  schemas = await makeSchemas(urlOf(server.socketDir), 4);
});
after(async () => {
  await server[Symbol.asyncDispose]();
  rmSync(directory, { recursive: true });
});

function insertProject(database: MetadataDatabase): void {
  const sql = `INSERT INTO projects (id, tenant_id, name, pg_version, settings, default_endpoint_settings,
    store_passwords, history_retention_seconds, created_at, updated_at)
    VALUES ('p', 't', 'p', 17, '{}', '{}', 1, 0, 0, 0)`;
  database.run(sql, []);
}

/** Inserts a branch of each kind as an earlier release does. */
function insertEach(database: MetadataDatabase, prefix: string): void {
  const sql = `INSERT INTO branches (id, name, timeline_id, kept_for, project_id, ancestor_timeline_id, ancestor_lsn,
    state, is_default, protected, creation_source, state_changed_at, created_at, updated_at)
    VALUES (?, ?, ?, ?, 'p', '', 0, 'ready', 0, 0, '', 0, 0, 0)`;
  for (const { kind, kept_for } of KINDS) database.run(sql, [...Array<string>(3).fill(`${prefix} ${kind}`), kept_for]);
}

function kindsOf(metadata: Metadata, prefix: string): object[] {
  const sql = 'SELECT kind, holder, kept_for FROM branches WHERE id LIKE ? ORDER BY id';
  return metadata.all(rawSql<object>(sql, `${prefix} %`)).map((row) => ({ ...row }));
}

for (const [releases, version] of Object.entries(OLDER_SCHEMAS)) {
  test(`the branches of ${releases} get their kinds`, () => {
    const path = join(directory, `version-${version}`);
    const database = new SqliteDatabase(path);
    database.migrate(MIGRATIONS.slice(0, version));
    insertProject(database);
    insertEach(database, 'old');
    const metadata = new Metadata(database, path);
    assert.deepEqual(kindsOf(metadata, 'old'), KINDS);
    metadata.close();
  });
}

for (const backend of ['SQLite', 'Postgres']) {
  for (const [release, version] of Object.entries(SCHEMAS)) {
    test(`${release} and this release take turns with the kinds of branches in ${backend}`, async () => {
      const schema = schemas.pop()!;
      const path = join(directory, schema);
      const open = () =>
        backend === 'SQLite' ? new SqliteDatabase(path) : openPostgres(urlOf(server.socketDir), schema);
      const asEarlier = (work: (database: MetadataDatabase) => void): void => {
        const database = open();
        database.migrate(MIGRATIONS.slice(0, version));
        work(database);
        database.close();
      };
      asEarlier((database) => {
        insertProject(database);
        insertEach(database, 'first');
      });

      let metadata = new Metadata(open(), path);
      assert.deepEqual(kindsOf(metadata, 'first'), KINDS);
      for (const { kind, holder } of KINDS) {
        const [id, model] = [`own ${kind}`, metadata.byId('branches', 'first temporary')!];
        metadata.insert('branches', { ...model, id, name: id, timeline_id: id, kind, holder });
      }
      metadata.close();

      asEarlier((database) => {
        insertEach(database, 'second');
        const clear = 'UPDATE branches SET kept_for = NULL, name = ? WHERE id = ?';
        for (const { kind } of KINDS) database.run(clear, [`${kind} of main`, `first ${kind}`]);
        database.copyTo(`${path}.earlier`, MIGRATIONS.slice(0, version));
      });

      metadata = new Metadata(open(), path);
      await copyMetadata(metadata, `${path}.backup`);
      for (const each of [metadata, Metadata.open(`${path}.earlier`), Metadata.open(`${path}.backup`)]) {
        assert.deepEqual(kindsOf(each, 'first'), Array(KINDS.length).fill(KINDS[0]));
        assert.deepEqual(kindsOf(each, 'second'), KINDS);
        assert.deepEqual(kindsOf(each, 'own'), KINDS);
        for (const { kind } of KINDS) each.update('branches', `own ${kind}`, ORDINARY);
        assert.deepEqual(kindsOf(each, 'own'), kindsOf(each, 'first'));
        each.close();
      }
    });
  }
}
