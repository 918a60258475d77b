/** Tests that no kind of branch that is made from a restricted branch has its credentials or its history. */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import type { Branch } from '../../../src/api/v2/branches.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { atPoint, MARKER, OWNER, passwordOf, RestrictedProject, withLogin } from './restricted-project.ts';

void describe('branches of a restricted branch get neither its credentials nor its history', () => {
  let platform: TestPlatform;
  let shop: RestrictedProject;

  before(async () => {
    platform = await TestPlatform.start();
    shop = await RestrictedProject.create(platform);
    await shop.restrict();
  });
  after(() => platform?.destroy());

  const now = (): Promise<string> => platform.psql(`SELECT to_json(clock_timestamp()) #>> '{}'`, shop.mainUrl);

  test('schema-only, replica-only and grandchild branches get their own passwords', async () => {
    const empty = await shop.branch({ init_source: 'schema-only' });
    await shop.assertSeparate(empty.url);
    assert.equal(await platform.psql('SELECT umoptions FROM pg_user_mapping LIMIT 1', empty.url), '{user=billing}');
    await shop.assertSeparate((await shop.branch({}, ['read_only'])).url);

    const child = await shop.branch({}, []);
    const grandchild = await shop.branch({ parent_id: child.id });
    await shop.assertSeparate(grandchild.url);
    const path = `/branches/${child.id}/roles/${OWNER}/reveal_password`;
    const { password } = await shop.call<{ password: string }>('GET', path);
    assert.equal(password, child.roles.find(({ name }) => name === OWNER)!.password);
  });

  test("a restricted branch's child can read its own first state, but no earlier one", async () => {
    await platform.psql('INSERT INTO orders VALUES (1)', shop.mainUrl);
    const [timestamp, lsn] = [await now(), await platform.psql('SELECT pg_current_wal_flush_lsn()', shop.mainUrl)];
    await platform.psql('DELETE FROM orders', shop.mainUrl);
    await platform.psql('CHECKPOINT', shop.mainUrl);
    const { id, url, branch } = await shop.branch();
    await platform.psql('INSERT INTO orders VALUES (2)', url);
    const { branch: reset, backup } = await shop.call<Record<'branch' | 'backup', Branch>>(
      'POST',
      `/branches/${id}/restore`,
      { source_branch_id: shop.main.id },
    );

    const denial = /belongs to the restricted branch main/;
    for (const [kind, value] of [
      ['lsn', lsn],
      ['timestamp', timestamp],
    ] as const) {
      await assert.rejects(platform.psql('SELECT 1', atPoint(url, kind, value)), denial);
      for (const each of [id, backup.id]) {
        const query = `${kind}=${encodeURIComponent(value)}`;
        for (const [method, path, body] of [
          ['POST', '/branches', { branch: { parent_id: each, [`parent_${kind}`]: value } }],
          ['POST', `/branches/${each}/restore`, { source_branch_id: each, [`source_${kind}`]: value }],
          ['POST', `/branches/${each}/snapshot?${query}`],
          ['GET', `/branches/${each}/compare_rows?base_${query}`],
          ['GET', `/branches/${each}/compare_rows?${query}`],
        ] as const) {
          const answer = await platform.api(method, `${shop.path}${path}`, body);
          assert.match(`${answer.status} ${JSON.stringify(answer.body)}`, new RegExp(`^403 .*${denial.source}`), path);
        }
      }
    }
    assert.equal(await platform.psql('SELECT * FROM orders', atPoint(shop.mainUrl, 'lsn', lsn)), '1');
    for (const past of [atPoint(url, 'lsn', reset.parent_lsn!), atPoint(url, 'timestamp', branch.created_at)]) {
      assert.equal(await platform.psql('SELECT count(*) FROM orders', past), '0');
      await shop.assertSeparate(past);
    }
    const rows = await shop.call<object>('GET', `/branches/${backup.id}/compare_rows`);
    assert.match(JSON.stringify(rows), /"inserted_rows":1,/);
    for (const path of [
      `/branches/${shop.main.id}/schema?db_name=stratadb`,
      `/branches/${id}/schema?db_name=stratadb&lsn=${lsn}`,
      `/branches/${id}/compare_schema?db_name=stratadb`,
      `/branches/${id}/compare_objects?base_branch_id=${shop.main.id}&base_lsn=${lsn}`,
    ]) {
      assert.deepEqual(shop.secretsOf(JSON.stringify(await shop.call('GET', path))), [], path);
    }
  });

  test('a merge copies no password, and may not fast-forward if the target would lose one', async () => {
    const { url } = await shop.branch({ name: 'feature' });
    await platform.psql('CREATE TABLE notes (id int PRIMARY KEY); INSERT INTO notes VALUES (1)', url);
    await assert.rejects(
      shop.cli('branches', 'merge', 'feature', '--into', 'main', '--fast-forward'),
      /would lose its stored passwords/,
    );
    await shop.cli('branches', 'merge', 'feature', '--into', 'main', '--preserve-under-name', 'before');
    assert.equal(await platform.psql('SELECT * FROM notes', shop.mainUrl), '1');
    const kept = `SELECT count(*) FROM pg_user_mapping WHERE umoptions::text ~ '${MARKER}'`;
    assert.equal(await platform.psql(kept, shop.mainUrl), '2');
    assert.match(await shop.cli('branches', 'list'), /before \(restricted\)/);

    const idle = await shop.branch({ name: 'idle' });
    await platform.psql(
      `CREATE USER MAPPING FOR dormant SERVER billing OPTIONS (user 'd', password '${MARKER}');
       CREATE ROLE late LOGIN PASSWORD 'late-password'`,
      shop.mainUrl,
    );
    await shop.cli('branches', 'merge', 'main', '--into', 'feature');
    await shop.cli('branches', 'merge', 'main', '--into', 'idle', '--fast-forward');
    for (const each of [url, idle.url]) {
      assert.equal(await platform.psql('SELECT count(*) FROM pg_user_mapping', each), '3');
      await shop.assertSeparate(each);
    }
    await shop.assertRejected(withLogin(idle.url, 'late', 'late-password'));
  });

  test('a restored snapshot has new passwords until it replaces the restricted branch', async () => {
    const { snapshot } = await shop.call<{ snapshot: { id: string } }>('POST', `/branches/${shop.main.id}/snapshot`);
    const { branch } = await shop.call<{ branch: Branch }>('POST', `/snapshots/${snapshot.id}/restore`, {});
    const url = await shop.urlOf(branch.id);
    assert.deepEqual(await shop.secretsIn(url), [MARKER]);
    await shop.assertRejected(withLogin(url, OWNER, passwordOf(shop.mainUrl)));
    await shop.call('POST', `/branches/${branch.id}/finalize_restore`, {});
    assert((await shop.secretsIn(shop.mainUrl)).includes(MARKER));
    await shop.assertRejected(withLogin(shop.mainUrl, OWNER, passwordOf(url)));
  });

  test("without stored passwords, a child's new password is returned only at creation", async () => {
    const other = await RestrictedProject.create(platform, { store_passwords: false });
    await other.restrict();
    const { id, url } = await other.branch();
    await other.assertSeparate(url);
    const path = `${other.path}/branches/${id}/roles/${OWNER}/reveal_password`;
    assert.equal((await platform.api('GET', path)).status, 409);
  });
});
