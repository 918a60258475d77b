/** Tests that each role behaves in masked and schema-only children of a followed branch as it does in the source. */
import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import type { Follow } from '../../../src/api/v2/follow/follows.ts';
import { slow } from '../../extent.ts';
import { FollowedSource, SOURCE_PASSWORD } from '../../harness/follow/followed-source.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { behaviourOf, TENANTS, TENANTS_SERVER } from '../../harness/masks/role-behaviour.ts';
import { failure, FollowedProject } from '../follow/followed-platform.ts';

const RULES = `
databases:
  shop:
    large_objects: keep
    tables:
      notes: {id: keep, tenant: keep, at: keep}
      audit: {n: hash}
      hr.pay: {n: hash}
`;

let platform: TestPlatform;
let source: FollowedSource;
let prod: FollowedProject;
let childCount = 0;

void describe('copies of a followed branch', slow(), () => {
  before(async () => {
    [platform, source] = await Promise.all([TestPlatform.start(), FollowedSource.create({ settings: TENANTS_SERVER })]);
    await source.sql(`${TENANTS}; ALTER ROLE postgres PASSWORD '${SOURCE_PASSWORD}'`, 'postgres');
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
  });
  after(async () => {
    await platform?.destroy();
    await source?.[Symbol.asyncDispose]();
  });

  async function branches(...args: string[]): Promise<string> {
    return (await platform.cli(['branches', ...args, '--project', prod.id])).stdout;
  }

  async function write(sql: string): Promise<void> {
    await source.sql(sql, 'postgres');
    await prod.applied(await source.sql('SELECT pg_current_wal_lsn()'));
  }

  /** Uses a child of the branch, because a masked branch is read-only. */
  async function assertLikeSource(branch: string, withRows = true): Promise<void> {
    const child = `child-${++childCount}`;
    await branches('create', child, '--parent', branch);
    const uri = await prod.connectionString(child, '--role', 'stratadb_owner');
    assert.match(
      await failure(platform.cli(['connection-string', child, '--project', prod.id])),
      /row-level security.*--role/,
    );
    assert.deepEqual(
      await behaviourOf(await platform.connect(uri), withRows),
      await behaviourOf(await source.connect('postgres'), withRows),
    );
    assert.equal(await platform.psql(`SELECT nspname FROM pg_namespace WHERE nspname ~ 'strata_follow'`, uri), '');
  }

  test('a masked branch has the rights and settings of the followed source, also after they change', async () => {
    const rules = join(platform.dataDir, 'masks.yaml');
    writeFileSync(rules, RULES);
    await branches('create', 'safe', '--masked', rules);
    await assertLikeSource('safe');
    await write(`ALTER TABLE audit OWNER TO lead; ALTER FUNCTION who OWNER TO auditor; REVOKE USAGE ON SCHEMA hr FROM lead;
    REVOKE SELECT (id) ON notes FROM readers; ALTER TABLE notes NO FORCE ROW LEVEL SECURITY;
    ALTER DEFAULT PRIVILEGES FOR ROLE app REVOKE ALL ON TABLES FROM service;
    INSERT INTO notes (tenant, at) VALUES ('lead', '2024-01-01 22:00Z'); REFRESH MATERIALIZED VIEW days`);
    assert.match(await branches('refresh', 'safe'), /1 written, 0 removed/);
    await assertLikeSource('safe');
    await write(
      `REVOKE readers FROM "Ténant"; ALTER ROLE service NOBYPASSRLS; ALTER ROLE gate RESET statement_timeout`,
    );
    await branches('refresh', 'safe');
    await assertLikeSource('safe');
  });

  test('a schema-only branch has the rights of the followed source, even those whose grantor lost access', async () => {
    await write('REVOKE USAGE ON SCHEMA hr FROM lead');
    await branches('create', 'empty', '--schema-only');
    await assertLikeSource('empty', false);
  });
});
