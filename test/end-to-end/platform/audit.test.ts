/** Checks that the audit log of a platform on one machine survives rejected requests, a crash and a restore. */
import assert from 'node:assert/strict';
import { chmodSync, mkdtempSync, rmSync } from 'node:fs';
import { connect } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import type { AuditLogEntry } from '../../../src/api/v2/accounts.ts';
import { FLOOD_SIZE, floodWithRejections } from '../../clients/request-flood.ts';
import { slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';

test('audit entries survive many rejected requests and a kill, and are in a backup', slow(), async (context) => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-audit-'));
  chmodSync(directory, 0o711);
  const platform = await TestPlatform.start();
  let restored: TestPlatform | undefined;
  context.after(async () => {
    await platform.destroy();
    await restored?.destroy();
    rmSync(directory, { recursive: true, force: true });
  });
  const logOf = async (each: TestPlatform) =>
    ((await each.api('GET', '/audit_log?limit=1000')).body as { audit_log: AuditLogEntry[] }).audit_log;
  const { body } = await platform.api('POST', '/api_keys', { key_name: 'monitor', scope: 'metrics' });
  await platform.cli(['branches', 'create', 'dev']);
  await platform.cli(['export', 'dev', '--pgdata', join(directory, 'export')]);
  await platform.cli(['wal', 'dump', 'main', '--limit', '1']);
  await platform.cli(['connection-string', 'main']);
  const earlier = await platform.cliJson<AuditLogEntry[]>(['audit', '--limit', '1000']);
  assert.deepEqual(
    earlier.slice(0, 3).map(({ kind, path, entity }) => `${kind} ${path.split('/').at(-1)} ${entity['branch_name']}`),
    ['read connection_uri main', 'read wal-dump main', 'read export dev'],
  );

  const keys = [(body as { key: string }).key, platform.apiKey, 'wrong'];
  await floodWithRejections(connect(platform.httpPort, '127.0.0.1'), keys);
  const all = await logOf(platform);
  const added = all.slice(0, -earlier.length);
  assert.deepEqual(all.slice(added.length), earlier);
  // The audit log must combine the rejected requests into few entries. Per hour, it has 11 entries for each of the two
  // valid API keys, and one for all requests without a valid key. The test's requests can span two clock hours.
  assert(added.length <= 2 * 23, `${added.length} entries`);
  assert.equal(
    added.reduce((sum, { count = 1 }) => sum + count, 0),
    FLOOD_SIZE,
  );

  await platform.killEverything();
  await platform.start();
  assert.deepEqual(await logOf(platform), all);
  await platform.cli(['backup', '--no-encrypt', join(directory, 'backup')]);
  await platform.stop();
  restored = await TestPlatform.start({ dataDir: join(directory, 'backup') });
  const [backup, ...others] = await logOf(restored);
  assert.deepEqual([backup!.path, others], ['/api/v2/backups', all]);
});
