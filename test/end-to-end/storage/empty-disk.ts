/** Checks that a platform serves every branch after its pageserver's disk is lost. */
import assert from 'node:assert/strict';
import { readdirSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';

export interface StoreStatus {
  /** The object store's status. Absent while the pageserver does not respond. */
  readonly object_store?: { readonly location: string; readonly pending_branches: number; readonly failure?: string };
}

export const SUM = "SELECT count(*) || ' ' || coalesce(sum(hashtext(id || note)::bigint), 0) FROM orders";

export async function connectionString(platform: TestPlatform, branch: string): Promise<string> {
  return (await platform.cli(['connection-string', branch])).stdout.trim();
}

export async function isUploaded(platform: TestPlatform): Promise<boolean> {
  const { object_store: store } = await platform.cliJson<StoreStatus>(['status']);
  return store?.pending_branches === 0 && store.failure === undefined;
}

export function layerFiles(platform: TestPlatform): string[] {
  const found = readdirSync(join(platform.dataDir, 'pageserver/timelines'), { recursive: true, encoding: 'utf8' });
  return found.filter((name) => name.includes('__'));
}

/** Writes to several branches, wipes the pageserver's disk, and checks that every branch has its data. */
export async function survivesEmptyDisk(platform: TestPlatform): Promise<void> {
  await platform.psql(
    "CREATE TABLE orders AS SELECT i AS id, 'order ' || i AS note FROM generate_series(1, 30000) AS i",
  );
  const oldLsn = await platform.psql('SELECT pg_current_wal_insert_lsn()');
  const oldSum = await platform.psql(SUM);
  await platform.cli(['branches', 'create', '--name', 'dev']);
  await platform.psql('UPDATE orders SET note = note || $$!$$ WHERE id % 7 = 0');
  const dev = await connectionString(platform, 'dev');
  await platform.psql("INSERT INTO orders SELECT i, 'dev' FROM generate_series(1, 5000) AS i", dev);
  await platform.cli(['branches', 'create', '--name', 'dev2', '--parent', 'dev']);
  const dev2 = await connectionString(platform, 'dev2');
  await platform.psql('DELETE FROM orders WHERE id > 20000', dev2);
  const sums = [await platform.psql(SUM), await platform.psql(SUM, dev), await platform.psql(SUM, dev2)];
  await platform.stop();
  rmSync(join(platform.dataDir, 'pageserver'), { recursive: true });
  rmSync(join(platform.dataDir, 'computes'), { recursive: true, force: true });
  await platform.start();
  assert.deepEqual(layerFiles(platform).length < 5, true, 'layers are fetched when they are read');
  assert.deepEqual([await platform.psql(SUM), await platform.psql(SUM, dev), await platform.psql(SUM, dev2)], sums);
  await platform.cli(['branches', 'create', '--name', 'before', '--at', oldLsn]);
  assert.equal(await platform.psql(SUM, await connectionString(platform, 'before')), oldSum);
  // Check that the platform accepts new writes, and that they survive when the pageserver's disk is lost a second time.
  await platform.psql("INSERT INTO orders VALUES (0, 'after')");
  const sum = await platform.psql(SUM);
  await waitUntil(() => isUploaded(platform), 'all is uploaded');
  await platform.killEverything();
  rmSync(join(platform.dataDir, 'pageserver'), { recursive: true });
  rmSync(join(platform.dataDir, 'computes'), { recursive: true, force: true });
  await platform.start();
  assert.equal(await platform.psql(SUM), sum);
  assert.equal(await platform.psql(SUM, dev2), sums[2]);
}
