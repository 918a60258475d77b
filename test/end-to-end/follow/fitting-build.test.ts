/** Follows and imports a source with LZ4 and en_US.UTF-8, on a platform whose host may lack that locale. */
import assert from 'node:assert/strict';
import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { compileLocale } from '../../../src/compute/process/provided-locale.ts';
import { DEBIAN_BIN_DIR, noDebianPostgres } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { amcheck } from '../../harness/vanilla.ts';
import { onOneMachine, PhysicalFollow } from './physical-follow.ts';

const PAGES = `CREATE COLLATION english (LOCALE = 'en_US.UTF-8');
  CREATE TABLE pages (title text PRIMARY KEY, name text COLLATE english UNIQUE, body text COMPRESSION lz4);
  INSERT INTO pages SELECT title, title, repeat('long ', 5000) FROM unnest('{Zebra,apple,éclair}'::text[]) AS title;
  INSERT INTO pages SELECT 'zz' || chr(65 + n % 58) || n, md5(n::text) FROM generate_series(1, 5000) AS n`;
const READ = `SELECT string_agg(title || ' ' || length(body) || ' ' || pg_column_compression(body), ',' ORDER BY title)
  FROM pages`;
const EXPECTED = 'apple 25000 lz4,éclair 25000 lz4,Zebra 25000 lz4';

void describe('a source with LZ4 and en_US.UTF-8 gets a build that fits', slow(noDebianPostgres), () => {
  let directory: string;
  let platform: TestPlatform;
  let source: FollowedSource;

  before(async () => {
    directory = mkdtempSync(join(tmpdir(), 'strata-fitting-'));
    chmodSync(directory, 0o755);
    const env = { STRATA_PG_BUILDS: '', STRATA_PROVIDE_LOCALE: '', STRATA_EXTENSIONS_DIR: join(directory, 'packages') };
    platform = await TestPlatform.start({ args: ['--pg-version', '17'], env });
    // Only the source gets LOCPATH.
    await compileLocale(join(directory, 'locales'), false);
    process.env['LOCPATH'] = join(directory, 'locales');
    const initdbArgs = ['--encoding=UTF8', '--locale=en_US.UTF-8'];
    const settings = { default_toast_compression: 'lz4' };
    source = await FollowedSource.create({ version: 15, pgBinDir: DEBIAN_BIN_DIR, initdbArgs, settings }).finally(
      () => delete process.env['LOCPATH'],
    );
    await source.sql(PAGES);
    // With this role, the check would take the source for Amazon RDS.
    await source.sql('ALTER ROLE rds_superuser RENAME TO monitors', 'postgres');
  });
  after(async () => {
    await platform?.destroy();
    await source?.[Symbol.asyncDispose]();
    rmSync(directory, { recursive: true, force: true });
  });

  test('the check of a build without LZ4 names the command that provides one', async () => {
    const args = ['--check', '--method', 'physical', '--pg-build', 'npm'];
    await assert.rejects(platform.cli(['follow', '--yes', '--from', source.url(), ...args]), {
      stdout: /obstacle: .*LZ4.*\n.*apt-get install postgresql-15/,
    });
  });

  test('a child of a physical copy reads the values, sorts as the source does, and passes amcheck', async () => {
    const follow = await PhysicalFollow.start(onOneMachine(platform), source.url(), 'prod');
    await follow.catchUp(source);
    await using child = await follow.child();
    assert.equal(await child.value(READ), EXPECTED);
    const admin = await platform.connectAdmin(child.endpointId, 'shop');
    assert.deepEqual(await amcheck(admin), []);
    await admin.end();
  });

  test('an import keeps the compression and the locale, and has the predefined collation', async () => {
    const imported = await platform.cliJson<{ connection_uri: string }>(['import', '--from', source.url()]);
    assert.equal(await platform.psql(READ, imported.connection_uri), EXPECTED);
    const locale = `SELECT datcollate, 'a' < 'Z' COLLATE "en_US" FROM pg_database WHERE datname = current_database()`;
    assert.equal(await platform.psql(locale, imported.connection_uri), 'en_US.UTF-8|t');
  });
});
