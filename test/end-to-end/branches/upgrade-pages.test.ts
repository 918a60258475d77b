/**
 * Tests that after a major upgrade, the pageserver can build one page from WAL records of both Postgres versions.
 *
 * The expected pages are the images that `wal_consistency_checking` adds to each record. They are an independent check,
 * because the pageserver's redo does not use them.
 */
import assert from 'node:assert/strict';
import { readFileSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { PageserverClient } from '../../../src/api/pageserver.ts';
import { signToken } from '../../../src/base/trust/identity.test-data.ts';
import { decodeTimelineIndex, TIMELINE_INDEX_NAME } from '../../../src/pageserver/timeline/timeline-index.ts';
import { deltaRuns, planMerge, RUNS_TO_MERGE } from '../../../src/pageserver/upkeep/compaction-plan.ts';
import { formatLsn, type Lsn, parseLsn } from '../../../src/postgres/lsn.ts';
import { FORK_MAIN } from '../../../src/postgres/relation.ts';
import {
  RM_BRIN,
  RM_BTREE,
  RM_GIN,
  RM_GIST,
  RM_HASH,
  RM_HEAP,
  RM_HEAP2,
  RM_SPGIST,
} from '../../../src/postgres/rmgr.ts';
import type { PgVersion } from '../../../src/postgres/version.ts';
import { slow } from '../../extent.ts';
import { TestPlatform, waitUntil } from '../../harness/platform.ts';
import { differenceOf, type Image, imagesOf, nameOf, readRecords } from '../../redo/page-images.ts';
import { assertIntact, type Connect, runAll } from './upgrade-oracles.ts';

const SCHEMA = `
  CREATE TABLE words (id int PRIMARY KEY, n int, body text, tags int[], place point, hits int)
    WITH (autovacuum_enabled = off, fillfactor = 80);
  CREATE INDEX ON words (n); CREATE INDEX ON words USING hash (body); CREATE INDEX ON words USING gin (tags);
  CREATE INDEX ON words USING gist (place); CREATE INDEX ON words USING spgist (body);
  CREATE INDEX ON words USING brin (id) WITH (pages_per_range = 1)`;
const FILES = `SELECT relfilenode FROM pg_class WHERE relname LIKE 'words%'`;
const ROWS = `SELECT md5(string_agg(concat(ctid, words), '' ORDER BY id)) FROM words`;

/**
 * A workload that prunes, freezes and deletes index entries. The WAL records for these operations changed format in
 * Postgres 16 and 17.
 */
function workload(round: number): string[] {
  return [
    `INSERT INTO words SELECT i, i % 40, md5(i::text), ARRAY[i % 7, i], point(i % 97, i % 89), 0
       FROM generate_series(1, ${1000 + 30 * round}) AS i ON CONFLICT DO NOTHING`,
    `UPDATE words SET hits = hits + 1 WHERE id % 5 = ${round % 5}`,
    `UPDATE words SET n = n + 1 WHERE id % 4 = ${round % 4}`,
    `DELETE FROM words WHERE id % 7 = ${round % 7}`,
    'BEGIN; SELECT FROM words WHERE id % 20 = 0 FOR KEY SHARE; SAVEPOINT s; UPDATE words SET hits = 0 ' +
      'WHERE id % 20 = 0; COMMIT',
    'VACUUM (FREEZE, INDEX_CLEANUP ON) words',
    `UPDATE words SET hits = hits + 1 WHERE id % 50 = ${round}`,
  ];
}

interface ScrubReport {
  readonly branches: readonly { readonly branch: string; readonly compared: number; readonly refused: number }[];
}

/**
 * Stops the platform, deletes the given subdirectories of its data directory, and starts it again. The test uses this
 * to discard cached pages.
 */
async function restartWithout(platform: TestPlatform, ...directories: readonly string[]): Promise<void> {
  await platform.stop();
  for (const name of directories) rmSync(join(platform.dataDir, name), { recursive: true });
  await platform.start();
}

function describePages(from: PgVersion, to: PgVersion): void {
  describe(`the pageserver replays WAL of Postgres ${from} and ${to} on one page`, slow(), () => {
    let platform: TestPlatform;
    let token: string;
    let endpointId: string;
    let timelineId: string;
    let files: ReadonlySet<unknown>;
    let rows: unknown;
    /** The page images that the upgraded timeline must return. */
    const expected: Image[] = [];

    const admin: Connect = async () => {
      await platform.psql('SELECT'); // this query wakes the compute, which `connectAdmin` needs
      return platform.connectAdmin(endpointId);
    };

    async function withPageserver<T>(use: (pageserver: PageserverClient) => Promise<T>): Promise<T> {
      const file = readFileSync(join(platform.dataDir, 'platform.json'), 'utf8');
      const { pageserver: address } = JSON.parse(file) as { pageserver: { host: string; port: number } };
      const pageserver = new PageserverClient({ ...address, token });
      return use(pageserver).finally(() => pageserver.close());
    }

    async function timelineOfMain(): Promise<string> {
      const branches = await platform.cliJson<{ name: string; timeline_id: string }[]>(['branches', 'list']);
      return branches.find(({ name }) => name === 'main')!.timeline_id;
    }

    function layers() {
      const path = join(platform.dataDir, 'pageserver', 'timelines', timelineId, TIMELINE_INDEX_NAME);
      return decodeTimelineIndex(readFileSync(path), path).layers;
    }

    /**
     * Runs one round of the workload, and makes the pageserver flush it to a layer. Returns the page images that
     * Postgres wrote to the WAL for the test's table and its indexes, grouped by page.
     */
    async function write(round: number): Promise<Map<string, Image[]>> {
      const lsnOf = async (name: string): Promise<Lsn> => parseLsn(await platform.psql(`SELECT ${name}()`));
      const startLsn = await lsnOf('pg_current_wal_insert_lsn');
      rows = await runAll(admin, ['SET wal_consistency_checking = "all"', ...workload(round), ROWS]);
      const endLsn = await lsnOf('pg_current_wal_flush_lsn');
      const identity = await withPageserver(async (pageserver) => {
        await pageserver.waitLsn(timelineId, endLsn, 120_000);
        await pageserver.flush(timelineId, { isStored: true });
        return pageserver.timelineIdentity(timelineId);
      });
      const port = platform.listeningPorts('safekeeper 1')[0]!;
      const pages = new Map<string, Image[]>();
      for await (const records of readRecords({ ...identity, port, token, startLsn, endLsn })) {
        for (const image of records.flatMap(imagesOf)) {
          if (!files.has(image.fork.rel) || image.fork.fork !== FORK_MAIN) continue;
          const name = `${nameOf(image.fork)} ${image.blk}`;
          pages.set(name, [...(pages.get(name) ?? []), image]);
        }
      }
      return pages;
    }

    function expectFirstAndLast(pages: ReadonlyMap<string, readonly Image[]>): void {
      for (const images of pages.values()) expected.push(images[0]!, images.at(-1)!);
    }

    async function assertRight(): Promise<void> {
      const differences: string[] = [];
      await withPageserver(async (pageserver) => {
        // Read the page versions from newest to oldest, so that the pageserver cannot build one from a cached earlier
        // version.
        for (const { fork, blk, lsn, rmid, page } of expected.toSorted((a, b) => b.lsn - a.lsn)) {
          const found = await pageserver.getPages(timelineId, fork, blk, 1, lsn);
          const difference = differenceOf(found, page, rmid, fork.fork, blk, to);
          if (difference !== undefined) differences.push(`${nameOf(fork)} ${blk} at ${formatLsn(lsn)}: ${difference}`);
        }
      });
      assert.deepEqual(differences.slice(0, 10), []);
      assert.deepEqual(await runAll(admin, [ROWS]), rows);
      await assertIntact(admin);
      // Scrub exits with an error if it finds anything.
      const { branches } = await platform.cliJson<ScrubReport>(['scrub', '--sample', '2000']);
      const main = branches.find(({ branch }) => branch === 'main')!;
      assert(main.compared > 50 && main.refused === 0, JSON.stringify(branches));
    }

    before(async () => {
      platform = await TestPlatform.start({ args: ['--pg-version', String(from)] });
      token = await signToken(platform.platformSecret, { scope: 'control' });
      [{ id: endpointId }] = await platform.cliJson<[{ id: string }]>(['endpoints', 'list']);
      await platform.psql(SCHEMA);
      files = new Set((await runAll(admin, [FILES])).flat());
      timelineId = await timelineOfMain();
      const oldPages = await write(0);

      await platform.cli(['branches', 'upgrade', 'main', '--to', String(to), '--upgrade-method', 'pg_upgrade']);
      timelineId = await timelineOfMain();
      const { startLsn } = await withPageserver((pageserver) => pageserver.timelineStatus(timelineId));
      for (const images of oldPages.values()) expected.push({ ...images.at(-1)!, lsn: startLsn });
      const newPages = await write(1);
      expectFirstAndLast(newPages);

      for (const rmid of [RM_HEAP, RM_HEAP2, RM_BTREE, RM_HASH, RM_GIN, RM_GIST, RM_SPGIST, RM_BRIN]) {
        const has = (images: readonly Image[] = []) => images.some((image) => image.rmid === rmid);
        const isMixed = [...oldPages].some(([name, images]) => has(images) && has(newPages.get(name)));
        assert(isMixed, `no page has records of resource manager ${rmid} from both majors`);
      }
    });
    after(() => platform?.destroy());

    test('pages with WAL of both versions are correct when the compute has no cache', async () => {
      await restartWithout(platform, 'computes');
      await assertRight();
    });

    test('compaction correctly replays WAL from before and after a major upgrade', async () => {
      const { lsnEnd } = deltaRuns(layers()).at(-1)!;
      const isMerged = () => deltaRuns(layers()).some((run) => run.lsnStart < lsnEnd && run.lsnEnd > lsnEnd);
      // Keep writing until a compaction has included the first WAL records of the new major version. The compaction
      // must then replay those records on pages that the old version wrote.
      for (let round = 2; !isMerged(); round++) {
        assert(round < 4 * RUNS_TO_MERGE, 'the first layers of the new major were not merged');
        expectFirstAndLast(await write(round));
        await waitUntil(() => planMerge(deltaRuns(layers())) === undefined, 'compaction is done', 120_000);
      }
      await restartWithout(platform, 'computes');
      await assertRight();
    });

    test('pages with WAL of both versions are correct after a reload from the object store', async () => {
      await withPageserver((pageserver) => pageserver.flush(timelineId, { isStored: true }));
      await restartWithout(platform, 'computes', 'pageserver');
      await assertRight();
    });
  });
}

describePages(15, 17);
describePages(16, 18);
