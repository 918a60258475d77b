/** Follows sources whose extensions need preloaded libraries. */
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DEBIAN_BIN_DIR, noDebianCron, noDebianExtensions } from '../../clients/programs.ts';
import { slow } from '../../extent.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { onOneMachine, PhysicalFollow } from './physical-follow.ts';

const JOBS = 'SELECT count(*), bool_or(active), (SELECT count(*) FROM cron.job_run_details) FROM cron.job';

test("the source's pg_cron jobs run after the cutover, but not in a child", slow(noDebianCron), async (context) => {
  const platform = await TestPlatform.start({ args: ['--pg-version', '15', '--pg-bin-dir', DEBIAN_BIN_DIR] });
  context.after(() => platform.destroy());
  const settings = { shared_preload_libraries: 'pg_cron' };
  await using source = await FollowedSource.create({ version: 15, pgBinDir: DEBIAN_BIN_DIR, settings });
  await source.sql('CREATE EXTENSION pg_cron; GRANT USAGE ON SCHEMA cron TO app', 'postgres', 'postgres');
  // Without its scheduler, the source itself never runs the job.
  await source.sql(`SELECT cron.schedule('@reboot', 'SELECT 1')`, 'app', 'postgres');
  await source.postgres.stop();
  await source.start({ shared_preload_libraries: '' });
  await source.sql('DELETE FROM cron.job_run_details', 'postgres', 'postgres');
  const follow = await PhysicalFollow.start(onOneMachine(platform), source.url(), 'prod');
  await platform.cli(['projects', 'update', 'prod', '--preload', 'pg_cron']);
  await follow.catchUp(source);
  await using child = await follow.child();
  assert.equal(await child.value(JOBS, 'postgres'), '1|f|0');
  const cutover = () => platform.cli(['follow', 'cutover', 'prod', '--yes', '--accept-notes']);
  // The first attempt finds the note on the jobs.
  await cutover().catch(cutover);
  const { stdout } = await platform.cli(['connection-string', 'prod', '--project', 'prod', '--database', 'postgres']);
  await waitUntil(async () => (await platform.psql(JOBS, stdout.trim())) === '1|t|1', 'the job has run');
});

test('a physical copy preloads the libraries of its extensions', slow(noDebianExtensions), async (context) => {
  const args = ['--pg-version', '15', '--pg-bin-dir', DEBIAN_BIN_DIR, '--allow-extensions', 'pgaudit'];
  const platform = await TestPlatform.start({ args });
  context.after(() => platform.destroy());
  const settings = { shared_preload_libraries: 'pg_cron,pgaudit' };
  await using source = await FollowedSource.create({ version: 15, pgBinDir: DEBIAN_BIN_DIR, settings });
  // The extensions are not in the database that the connection string names.
  await source.sql('CREATE EXTENSION pgaudit; CREATE EXTENSION pg_cron', 'postgres', 'postgres');
  const follow = await PhysicalFollow.start(onOneMachine(platform), source.url(), 'prod');
  await follow.catchUp(source);
  const libraries = 'SHOW shared_preload_libraries';
  await using child = await follow.child();
  assert.equal(await child.value(libraries, 'postgres'), 'pgaudit');
  const cutover = () => platform.cli(['follow', 'cutover', 'prod', '--yes', '--accept-notes']);
  await cutover().catch(cutover);
  const { stdout } = await platform.cli(['connection-string', 'prod', '--project', 'prod']);
  assert.equal(await platform.psql(libraries, stdout.trim()), 'pgaudit,pg_cron');
});
