import assert from 'node:assert/strict';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { DatabaseSync } from 'node:sqlite';
import { test, type TestContext } from 'node:test';
import { openMetadata } from '../../../test/open-metadata.ts';
import { rawSql } from '../../../test/raw-sql.ts';
import { isEndpointAddress } from '../../api/wake.ts';
import { MIGRATIONS } from '../metadata/migrations/schema.ts';
import { newEndpointAddress } from './endpoint-addresses.ts';
import { Metadata } from '../metadata/metadata.ts';

const VERSION_WITHOUT_ADDRESSES = 6;

function statePath(context: TestContext): string {
  const directory = mkdtempSync(join(tmpdir(), 'strata-state-'));
  context.after(() => rmSync(directory, { recursive: true }));
  return join(directory, 'state');
}

test('endpoint addresses are allocated in sequence until the range is exhausted', (context) => {
  const metadata = openMetadata(statePath(context));
  const after = (number: number): string | null => {
    metadata.run(rawSql("UPDATE settings SET value = ? WHERE name = 'last-endpoint-number'", String(number)));
    return newEndpointAddress(metadata);
  };
  assert.deepEqual([newEndpointAddress(metadata), newEndpointAddress(metadata)], ['127.16.0.1', '127.16.0.2']);
  assert.equal(after(255), '127.16.1.0');
  assert.equal(after(2 ** 20 - 1), '127.32.0.0');
  assert.equal(after(0xef_ff_fd), '127.255.255.254');
  assert.deepEqual([newEndpointAddress(metadata), newEndpointAddress(metadata)], [null, null]);
  metadata.close();
});

test('loopback addresses that operating systems use are not endpoint addresses', () => {
  for (const address of ['127.0.0.1', '127.0.1.1', '127.0.0.53', '::1', '10.16.0.1', ''])
    assert(!isEndpointAddress(address));
  for (const address of ['127.16.0.1', '127.255.255.254']) assert(isEndpointAddress(address));
});

test('migration assigns addresses to existing endpoints, oldest first', (context) => {
  const path = statePath(context);
  const database = new DatabaseSync(path);
  for (const migration of MIGRATIONS.slice(0, VERSION_WITHOUT_ADDRESSES)) database.exec(migration);
  database.exec(`
    PRAGMA foreign_keys = OFF;
    PRAGMA user_version = ${VERSION_WITHOUT_ADDRESSES};
    WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 300)
    INSERT INTO endpoints (id, project_id, branch_id, type, state, settings, autoscaling_limit_min_cu,
      autoscaling_limit_max_cu, suspend_timeout_seconds,
                           pooler_enabled, disabled, passwordless_access, creation_source, created_at, updated_at)
      SELECT 'ep-' || n, 'p', 'br-' || n, 'read_write', 'idle', '{}', 1, 1, 0, 0, 0, 0, 'console', 1000 - n, 0
        FROM numbers`);
  database.close();
  const metadata = Metadata.open(path);
  const addressOf = (id: string) =>
    metadata.get(rawSql<{ address: string }>('SELECT address FROM endpoints WHERE id = ?', id))?.address;
  assert.deepEqual([addressOf('ep-300'), addressOf('ep-1')], ['127.16.0.1', '127.16.1.44']);
  assert.equal(newEndpointAddress(metadata), '127.16.1.45');
  metadata.close();
});
