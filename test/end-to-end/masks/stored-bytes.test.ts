/** Runs the masking engine on real computes, and then searches everything that the masked branch has stored. */
import assert from 'node:assert/strict';
import { readdirSync, readFileSync, rmSync, statSync } from 'node:fs';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { after, before, describe, test } from 'node:test';
import { zstdDecompressSync } from 'node:zlib';
import type { MaskRun } from '../../../src/api/v2/masks/masks.ts';
import { waitUntil } from '../../harness/platform.ts';
import { directoryForExports } from '../../harness/vanilla.ts';
import { MaskedShop } from './masked-shop.ts';

const PLACES = ['live', 'dead', 'toast', 'packed', 'object', 'comment', 'default', 'later', 'failed'];
const ZSTD_MAGIC = Buffer.from([0x28, 0xb5, 0x2f, 0xfd]);
/**
 * Returns SQL for a marker, a text that stands for personal data. It is concatenated, so that no logged statement
 * contains it.
 */
const marker = (place: string): string => `('Zq7' || 'Xv${place}')`;

const SCHEMA = `
  CREATE EXTENSION citext;
  CREATE FUNCTION is_confined() RETURNS bool IMMUTABLE LANGUAGE plpgsql AS $$ BEGIN
    BEGIN PERFORM set_config('role', 'none', true); EXCEPTION WHEN insufficient_privilege THEN NULL; END;
    RETURN NOT (SELECT rolsuper FROM pg_roles WHERE rolname = current_user); END $$;
  CREATE FUNCTION slow(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(n); RETURN n; END';
  CREATE TABLE people (id serial PRIMARY KEY CHECK (is_confined()), email citext UNIQUE, notes text, code text,
    name text DEFAULT 'Zq7Xvdefault', is_confined bool, seconds smallint);
  COMMENT ON TABLE people IS 'Zq7Xvcomment';
  INSERT INTO people (email, name, code) SELECT ${marker('live')} || n || '@corp.com', ${marker('dead')}, n
    FROM generate_series(1, 2000) AS n;
  UPDATE people SET name = ${marker('live')};
  UPDATE people SET notes = ${marker('packed')} || repeat('compressible ', 5000) WHERE id = 1;
  UPDATE people SET notes = ${marker('toast')} || (SELECT string_agg(md5(n::text), '') FROM generate_series(1, 500) n)
    WHERE id = 2;
  CREATE MATERIALIZED VIEW names AS SELECT id, name, is_confined() FROM people; CREATE UNIQUE INDEX ON names (id);
  SELECT lo_from_bytea(0, ${marker('object')}::bytea); ANALYZE people, names;
  CREATE FUNCTION no_ddl() RETURNS event_trigger LANGUAGE plpgsql AS $$ BEGIN
    IF session_user <> 'stratadb_owner' THEN RAISE 'fired'; END IF; END $$;
  CREATE EVENT TRIGGER no_ddl ON ddl_command_start EXECUTE FUNCTION no_ddl();
  ALTER EVENT TRIGGER no_ddl ENABLE ALWAYS`;

const RULES = `
databases:
  stratadb:
    tables:
      users: empty
      orders: empty
      people:
        id: keep
        email: email
        notes: text
        name: name
        code: {sql: "code::int + 1"}
        is_confined: {sql: "is_confined()"}
        seconds: {sql: "slow(coalesce(seconds, 0))"}
`;

/** Returns the markers in the files, and in the zstd frames of layers and offloaded WAL. */
function markersIn(directory: string, isWanted: (path: string) => boolean = () => true): string[] {
  // pglz stores the first occurrence of a text as it is, with a control byte after every eight bytes.
  // Catalogs store the constants of expressions as decimal bytes.
  const patterns = PLACES.map((place) => `Zq7Xv${place}`).map(
    (text) => new RegExp(`${text.split('').join('[^]?')}|${Buffer.from(text).join(' ')}`),
  );
  const found = new Set<string>();
  const search = (bytes: Buffer): void => {
    const text = bytes.toString('latin1');
    for (const [at, pattern] of patterns.entries()) if (pattern.test(text)) found.add(PLACES[at]!);
  };
  const paths = readdirSync(directory, { recursive: true, encoding: 'utf8' }).filter(isWanted);
  assert(paths.length > 0, `${directory} has files to search`);
  for (const path of paths.map((each) => join(directory, each))) {
    if (statSync(path, { throwIfNoEntry: false })?.isFile() !== true) continue;
    const bytes = readFileSync(path);
    search(bytes);
    for (let at = bytes.indexOf(ZSTD_MAGIC); at >= 0; at = bytes.indexOf(ZSTD_MAGIC, at + 1)) {
      try {
        search(zstdDecompressSync(bytes.subarray(at)));
      } catch {
        // These four bytes did not begin a frame.
      }
    }
  }
  return PLACES.filter((place) => found.has(place));
}

void describe('masking between real computes', () => {
  let shop: MaskedShop;
  const exports = directoryForExports();
  before(async () => {
    shop = await MaskedShop.start();
    await shop.platform.psql(SCHEMA);
    await shop.mask(RULES);
  });
  after(async () => {
    await shop?.destroy();
    rmSync(exports, { recursive: true });
  });
  const refresh = async (): Promise<MaskRun> =>
    (await shop.platform.cliJson<{ run: MaskRun }>(['branches', 'refresh', 'safe'])).run;
  const IDS = `SELECT count(*), sum(id), sum(code::int)`;

  test('a masked refresh handles VACUUM, DDL and a transaction that was open at the last refresh', async () => {
    const open = await shop.platform.connect();
    await open.query(`BEGIN; DELETE FROM people WHERE id BETWEEN 100 AND 400`);
    await shop.platform.psql(`UPDATE people SET name = ${marker('later')} WHERE id % 50 = 0 AND id > 400`);
    assert.equal((await refresh()).method, 'changes');
    await open.query('COMMIT');
    await open.end();
    await shop.platform.psql(`DELETE FROM people WHERE id > 1900; CREATE EXTENSION pg_trgm;
      CREATE INDEX ON people USING gin (name gin_trgm_ops); ALTER TABLE people ADD CHECK (id > 0)`);
    await shop.platform.psql('VACUUM people');
    const run = await refresh();
    assert(run.method === 'changes' && run.written_rows < 200, JSON.stringify(run));
    assert.equal(await shop.sql('safe', `${IDS} - count(*) FROM people`), await shop.sql('main', `${IDS} FROM people`));
  });

  test('during masking, expressions, checks and views cannot become the superuser', async () => {
    const joined = 'FROM people AS p JOIN names AS n USING (id, name) WHERE p.is_confined AND n.is_confined';
    assert.equal(await shop.sql('safe', `SELECT count(*) ${joined}`), '1599');
  });

  test('a killed masking worker or a failed rule expression changes nothing, and leaks no value', async () => {
    const before = await shop.sql('safe', `${IDS} FROM people`);
    await shop.platform.psql(`DELETE FROM people WHERE id = 3; UPDATE people SET seconds = 60 WHERE id = 4`);
    const killed = shop.failure('branches refresh safe');
    const { platform } = shop;
    // The search for exposed values reads rows too, before that step. It ignores a smallint, so it does not sleep.
    const isCopying = async () =>
      JSON.stringify((await platform.api('GET', '/operations')).body).includes('"step":"copy"');
    await waitUntil(isCopying, 'the refresh writes', 90_000);
    await waitUntil(async () => platform.descendants().some(({ command }) => / COPY$/.test(command)), 'the rows');
    process.kill(platform.descendants().find(({ command }) => command.includes('mask-worker'))!.pid, 'SIGKILL');
    assert.match(await killed, /mask worker ended unexpectedly/);
    await shop.platform.psql(`UPDATE people SET seconds = 0, code = ${marker('failed')} WHERE id = 4`);
    const failure = await shop.failure('branches refresh safe');
    assert.match(failure, /SQLSTATE 22P02/);
    assert.doesNotMatch(failure, /Zq7/);
    assert.equal(await shop.sql('safe', `${IDS} FROM people`), before);
    await shop.platform.psql(`UPDATE people SET code = 4 WHERE id = 4`);
    await refresh();
    assert.equal(await shop.sql('safe', `${IDS} - count(*) FROM people`), await shop.sql('main', `${IDS} FROM people`));
  });

  test('no page, WAL record, layer or log of the masked branch contains an original value', async () => {
    const { dataDir } = shop.platform;
    await shop.cli(`export safe --pgdata ${exports}/safe`);
    await shop.platform.stop();
    using metadata = new DatabaseSync(join(dataDir, 'state.db'), { readOnly: true });
    const storedBy = (branch: string): string[] => {
      const select = 'SELECT timeline_id, e.id FROM branches AS b JOIN endpoints AS e ON branch_id = b.id';
      const ids = metadata.prepare(`${select} WHERE b.name = ?`).all(branch).flatMap(Object.values) as string[];
      return markersIn(dataDir, (path) => ids.some((id) => path.includes(id)));
    };
    assert.deepEqual(storedBy('main'), PLACES);
    assert.deepEqual(markersIn(join(dataDir, 'object-store')), PLACES);
    assert.deepEqual(storedBy('safe'), []);
    assert.deepEqual(markersIn(join(exports, 'safe')), []);
    assert.deepEqual(markersIn(join(dataDir, 'logs')), []);
    assert.deepEqual(
      markersIn(dataDir, (path) => path.startsWith('state.db')),
      [],
    );
  });
});
