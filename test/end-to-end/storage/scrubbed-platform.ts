/**
 * Helpers for the tests of `strata scrub`. They start a platform with three safekeepers, write a little data, flush all
 * of it to layer files, and run the command.
 */
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after } from 'node:test';
import { PageserverClient } from '../../../src/api/pageserver.ts';
import { SafekeeperClient } from '../../../src/api/safekeeper.ts';
import type { PlatformFile } from '../../../src/api/control.ts';
import { signToken } from '../../../src/base/trust/identity.test-data.ts';
import { QUORUM, TestPlatform } from '../../harness/platform.ts';

interface Finding {
  readonly where: string;
  readonly name: string;
  readonly offset: number;
  readonly reason: string;
}

interface Report {
  readonly seed: number;
  readonly local_layers: number;
  readonly object_layers: number;
  readonly wal_objects: number;
  readonly findings: readonly Finding[];
  readonly repaired: readonly Finding[];
  readonly orphans: readonly { readonly name: string }[];
  readonly orphans_deleted: number;
  readonly branches: readonly {
    readonly branch: string;
    readonly compared: number;
    readonly from_wal_alone: number;
    readonly refused: number;
    readonly files: number;
    readonly skipped: string | null;
  }[];
  readonly differences: readonly { readonly branch: string; readonly block: number; readonly reason: string }[];
  readonly file_differences: readonly { readonly file: string; readonly offset: number; readonly reason: string }[];
}

/** Starts the platform, which runs until the tests of the calling file have ended. */
export async function startScrubbedPlatform() {
  const platform = await TestPlatform.start({ args: QUORUM, env: { STRATA_TEST_OFFLOAD_SECONDS: '1' } });
  const file = JSON.parse(readFileSync(join(platform.dataDir, 'platform.json'), 'utf8')) as PlatformFile;
  const token = await signToken(platform.platformSecret, { scope: 'control' });
  const pageserver = new PageserverClient({ ...file.pageserver, token });
  after(async () => {
    await pageserver.close();
    await platform.destroy();
  });
  const branches = await platform.cliJson<{ name: string; timeline_id: string }[]>(['branches', 'list']);
  const timelineId = branches.find(({ name }) => name === 'main')!.timeline_id;
  const directory = join(platform.dataDir, 'pageserver', 'timelines', timelineId);
  await platform.psql(`
      CREATE TABLE items (id int PRIMARY KEY, note text);
      INSERT INTO items SELECT i, 'note ' || i FROM generate_series(1, 20000) AS i;
      UPDATE items SET note = note || ' again' WHERE id % 7 = 0;
      DELETE FROM items WHERE id % 11 = 0;
      CREATE INDEX ON items (note);
      CREATE TABLE gone AS SELECT generate_series(1, 5000) AS id;
      INSERT INTO items VALUES (100001, 'a MARKER of one page')`);
  await platform.psql('VACUUM items');
  await platform.psql('TRUNCATE gone');
  await platform.psql('INSERT INTO gone SELECT generate_series(1, 100)');
  await stored();
  return { platform, pageserver, timelineId, folder: directory, stored, isOffloaded, scrub };

  /** Until this is true, a safekeeper whose turn comes later uploads a missing object again. */
  async function isOffloaded(): Promise<boolean> {
    for (const address of file.safekeepers) {
      const client = new SafekeeperClient({ address, token });
      const statuses = await client.walStatus().finally(() => client.close());
      if (statuses.some((each) => each.timelineId === timelineId && each.offloadedLsn < each.commitLsn)) return false;
    }
    return true;
  }

  /** Flushes all WAL into layers, and waits until they are in the object store. */
  async function stored(): Promise<void> {
    const head = await platform.psql('SELECT pg_current_wal_flush_lsn()');
    await platform.cli(['branches', 'at', head]);
    await pageserver.flush(timelineId);
    for (let i = 0; i < 1200; i++) {
      const status = await pageserver.objectStoreStatus();
      if (status === undefined || status.pendingTimelines === 0) return;
      await new Promise((done) => setTimeout(done, 50));
    }
    throw new Error('uploads do not end');
  }

  async function scrub(...args: string[]): Promise<{ code: number; report: Report; error: string }> {
    const found = await platform.cli(['scrub', '--output', 'json', ...args]).then(
      ({ stdout, stderr }) => ({ code: 0, stdout, stderr }),
      (error: { code: number; stdout: string; stderr: string }) => error,
    );
    assert(found.stdout !== '', `exit code ${found.code}: ${found.stderr}`);
    return { code: found.code, report: JSON.parse(found.stdout) as Report, error: found.stderr };
  }
}
