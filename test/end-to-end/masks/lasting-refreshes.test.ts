/** Runs migrations on a followed source, and changes the rules of its masked branch. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import type { Follow } from '../../../src/api/v2/follow/follows.ts';
import type { MaskPurge, MaskRun } from '../../../src/api/v2/masks/masks.ts';
import { slow } from '../../extent.ts';
import { FollowedSource, SOURCE_PASSWORD } from '../../harness/follow/followed-source.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { FollowedProject } from '../follow/followed-platform.ts';

let platform: TestPlatform;
let source: FollowedSource;
let prod: FollowedProject;

void describe('a masked branch of a followed source that is migrated', slow(), () => {
  before(async () => {
    [platform, source] = await Promise.all([TestPlatform.start(), FollowedSource.create({})]);
    await source.sql(
      `ALTER ROLE postgres PASSWORD '${SOURCE_PASSWORD}';
    CREATE TABLE people (gone int, id int PRIMARY KEY, email text, city text); ALTER TABLE people DROP gone;
    CREATE TABLE visits (id int PRIMARY KEY, ip text) PARTITION BY RANGE (id);
    CREATE TABLE visits1 PARTITION OF visits DEFAULT;
    INSERT INTO people VALUES (1, 'kim@corp.test', 'Oslo'); INSERT INTO visits VALUES (1, '10.0.0.1')`,
      'postgres',
    );
    const command = [
      'follow',
      '--yes',
      '--from',
      source.url('shop', 'postgres'),
      '--name',
      'prod',
      '--method',
      'logical',
    ];
    prod = new FollowedProject(platform, await platform.cliJson<Follow>(command));
    await cli('branches', 'create', 'safe', '--masked', rules('city: keep'));
  });
  after(async () => {
    await platform?.destroy();
    await source?.[Symbol.asyncDispose]();
  });

  function rules(columns: string, option = 'stop'): string {
    const path = join(platform.dataDir, 'masks.yaml');
    const tables = `{people: {id: keep, email: email, ${columns}}, visits: {id: keep, ip: ip}}`;
    writeFileSync(path, `databases: {shop: {new_columns: ${option}, tables: ${tables}}}`);
    return path;
  }

  async function cli(...args: string[]): Promise<string> {
    return (await platform.cli([...args, '--project', prod.id])).stdout;
  }

  async function refresh(...args: string[]): Promise<MaskRun> {
    return (JSON.parse(await cli('branches', 'refresh', 'safe', ...args, '-o', 'json')) as { run: MaskRun }).run;
  }

  async function migrate(sql: string): Promise<void> {
    await source.sql(sql, 'postgres');
    await prod.applied(await source.sql('SELECT pg_current_wal_lsn()'));
  }

  test('columns keep their identity when following creates their table again, and a swap is still caught', async () => {
    await migrate(`ALTER TABLE people ALTER id TYPE bigint; ALTER TABLE visits ALTER ip TYPE varchar(60)`);
    assert.equal((await refresh()).method, 'changes');
    const swap = 'ALTER TABLE people RENAME email TO x; ALTER TABLE people RENAME city TO email;';
    const swapped = `${swap} ALTER TABLE people RENAME x TO city`;
    await migrate(`${swapped}; ALTER TABLE people ALTER id TYPE int`);
    await assert.rejects(refresh(), /people\.city of database shop is not the column for which its rule was written/);
    await migrate(swapped);
  });

  test('a new column waits for its rule, arrives blank, and is purged if its rule was wrong', async () => {
    await cli('branches', 'create', 'early', '--parent', 'safe');
    await migrate(`ALTER TABLE people ADD note text; UPDATE people SET note = 'private'`);
    await assert.rejects(refresh(), /has no rule/);
    assert.match(
      await cli('masks', 'status', 'early'),
      /rules for 1 column: shop\.public\.people\.note\n.*no schedule/s,
    );
    assert.match((await refresh('--rules', rules('city: keep', 'blank'))).notes.join(), /blank.*people\.note/);
    assert.match(await cli('masks', 'status'), /no data for 1 new column without a rule: shop\.public\.people\.note/);
    const relaxed = await refresh('--rules', rules('city: keep, note: keep'));
    assert.deepEqual([relaxed.method, relaxed.written_rows], ['changes', 1]);
    await cli('branches', 'create', 'exposed', '--parent', 'safe');
    assert.equal((await refresh('--rules', rules('city: keep, note: text'))).method, 'copy');
    const { destroyed } = JSON.parse(await cli('masks', 'purge', 'safe', '--preview', '-o', 'json')) as MaskPurge;
    assert.deepEqual(
      destroyed.map(({ name }) => name),
      ['exposed'],
    );
  });
});
