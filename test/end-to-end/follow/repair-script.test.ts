/** Runs repair scripts on a followed source, and compares it with a twin that never ran the mistakes. */
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, test } from 'node:test';
import type { Follow } from '../../../src/api/v2/follow/follows.ts';
import { noPsql } from '../../clients/programs.ts';
import { rounds, scaled } from '../../extent.ts';
import { FollowedSource } from '../../harness/follow/followed-source.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { lastCommitOf, LOSSES, ROW_MISTAKES, runRound, SCHEMA } from '../merge/mistakes.ts';
import { failure, FollowedProject } from './followed-platform.ts';

let platform: TestPlatform;
before(async () => void (platform = await TestPlatform.start()));
after(() => platform?.destroy());

for (const method of ['logical', 'physical'] as const) {
  test(
    `a repair script reverts a commit of a source that is followed by the ${method} method`,
    scaled(noPsql),
    async () => {
      await using source = await FollowedSource.create({ settings: { max_prepared_transactions: '2' } });
      await source.sql('GRANT SET ON PARAMETER session_replication_role TO rds_superuser', 'postgres');
      await source.sql('CREATE DATABASE twin');
      for (const database of ['shop', 'twin']) await source.sql(SCHEMA, 'app', database);
      const follow = ['follow', '--yes', '--from', source.url(), '--name', method, '--method', method];
      const prod = new FollowedProject(platform, await platform.cliJson<Follow>(follow));
      const caughtUp = async () => prod.applied(await source.sql('SELECT pg_current_wal_flush_lsn()'));
      const scope = ['--project', prod.id];
      // psql stops reading at the first error. A long script on its standard input would then fail with EPIPE.
      const file = join(platform.dataDir, 'repair.sql');
      const psql = (script: string) => {
        writeFileSync(file, script);
        execFileSync('psql', ['-X', '-q', '-f', file, source.url()], { stdio: 'pipe' });
      };

      for (let number = 0; number < rounds(2, 10); number++) {
        await runRound({
          ...{ number, mayPrepare: true, mistakes: [...ROW_MISTAKES, ...(method === 'physical' ? LOSSES : [])] },
          ...{ connect: () => source.connect(), connectTwin: () => source.connect('app', 'twin') },
          around: method === 'logical' ? caughtUp : undefined,
          revert: async () => {
            await caughtUp();
            const id = await lastCommitOf(platform, 'mistakes', scope);
            assert.match(await failure(platform.cli(['revert', id, ...scope])), /write a repair script/);
            const { stdout: script } = await platform.cli(['revert', id, ...scope, '--script']);
            psql(script);
            assert.throws(() => psql(script), /no longer as expected|already exists|violates/);
          },
        });
      }

      const asApp = (sql: string) => source.sql(sql, 'app');
      await asApp('CREATE TABLE counters (id int PRIMARY KEY, hits int); INSERT INTO counters VALUES (1, 10)');
      await caughtUp();
      await asApp('UPDATE counters SET hits = hits + 100');
      await caughtUp();
      const id = await lastCommitOf(platform, 'counters', scope);
      await asApp('UPDATE counters SET hits = hits + 1');
      await caughtUp();
      const selection = ['--table', 'counters', '--key', '1', '--rule', 'counters.hits=sum'];
      const write = (...flags: string[]) => platform.cli(['revert', id, ...scope, ...selection, '--script', ...flags]);
      const { stdout: stale } = await write();
      await asApp('UPDATE counters SET hits = hits + 1');
      await caughtUp();
      assert.throws(() => psql(stale), /no longer as expected/);
      assert.match(await failure(write()), /the rule sum could repeat the changes .* with --confirm-unreverted/s);
      const { stdout: script } = await write('--confirm-unreverted');
      psql(script);
      assert.throws(() => psql(script), /no longer as expected/);
      await caughtUp();
      assert.match(await failure(write()), /the rule sum could repeat the changes/);
      assert.equal(await asApp('SELECT hits FROM counters'), '12');
      await platform.cli(['unfollow', prod.id, '--yes']);
    },
  );
}
