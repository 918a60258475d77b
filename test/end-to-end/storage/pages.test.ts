/**
 * Checks that the pageserver serves the same pages as Postgres produces.
 *
 * With `wal_consistency_checking = all`, each WAL record carries images of its pages after the change. The test reads
 * the records from a safekeeper, and requests each page from the pageserver as of the end of its record. The two must
 * be equal under the masks that Postgres uses for the same comparison. Finally, the pages of the running Postgres are
 * compared with those of the pageserver.
 */
import assert from 'node:assert/strict';
import { after, before, describe, test } from 'node:test';
import type { Client } from 'pg';
import { PageClient } from '../../../src/api/pages.ts';
import { type ListedTimeline, PageserverClient } from '../../../src/api/pageserver.ts';
import { signToken } from '../../../src/base/trust/identity.test-data.ts';
import { findInstallation } from '../../../src/compute/process/installation.ts';
import { formatLsn, type Lsn, parseLsn } from '../../../src/postgres/lsn.ts';
import { pageLsn } from '../../../src/postgres/page.ts';
import { BLOCK_SIZE } from '../../../src/postgres/page-size.ts';
import {
  FORK_MAIN,
  FORK_VM,
  forkName,
  GLOBAL_TABLESPACE,
  type RelationForkKey,
} from '../../../src/postgres/relation.ts';
import {
  RM_BRIN,
  RM_BTREE,
  RM_GIN,
  RM_GIST,
  RM_HASH,
  RM_HEAP,
  RM_HEAP2,
  RM_SEQ,
  RM_SPGIST,
} from '../../../src/postgres/rmgr.ts';
import type { PgVersion } from '../../../src/postgres/version.ts';
import { templateTimelineId } from '../../../src/orchestration/storage/template.ts';
import { slow } from '../../extent.ts';
import { TestPlatform } from '../../harness/platform.ts';
import { differenceOf, type Image, imagesOf, nameOf, PAGE_HEADER_BYTES, readRecords } from '../../redo/page-images.ts';

const HOST = '127.0.0.1';
const PG_VERSION: PgVersion = 17;
const SCALE = Number(process.env['STRATA_TEST_PAGES_SCALE'] ?? 1);
const TRANSACTIONS = Number(process.env['STRATA_TEST_PAGES_TRANSACTIONS'] ?? 150);
/**
 * The sampling interval for checking reads at past LSNs. The WAL has many images of each page. The test compares the
 * newest image with the pageserver's page, and also one in every `PAST_EVERY` older images.
 */
const PAST_EVERY = 20;
const SPGIST_METAPAGE = 0;
/**
 * Byte offset of the list of pages with free space in an SP-GiST metapage. The list follows the magic number in
 * SpGistMetaPageData (src/include/access/spgist_private.h). Page comparisons ignore the list, because Postgres does not
 * write it to the WAL.
 */
const SPGIST_LAST_USED_AT = PAGE_HEADER_BYTES + 4;
const SPGIST_LAST_USED_END = SPGIST_LAST_USED_AT + 8 * 8;
/** Number of blocks at each end of a relation that the final comparison reads. */
const SAMPLE_BLOCKS = 40;

/** For each access method, the WAL resource manager that defines which page bytes a comparison ignores. */
const RMGR_OF_METHOD: Readonly<Record<string, number>> = {
  heap: RM_HEAP,
  btree: RM_BTREE,
  hash: RM_HASH,
  gin: RM_GIN,
  gist: RM_GIST,
  spgist: RM_SPGIST,
  brin: RM_BRIN,
};

describe("after a pgbench run, the pageserver's pages equal those of Postgres", slow(), () => {
  let platform: TestPlatform;
  let admin: Client;
  let pageserver: PageserverClient;
  let pages: PageClient;
  let timeline: { readonly tenantId: string; readonly timelineId: string; readonly startLsn: Lsn };
  let endLsn: Lsn;

  before(async () => {
    platform = await TestPlatform.start();
    const [{ id: endpointId }] = await platform.cliJson<[{ id: string }]>(['endpoints', 'list']);
    await platform.psql('SELECT 1');
    admin = await platform.connectAdmin(endpointId);
    await admin.query("ALTER SYSTEM SET wal_consistency_checking = 'all'");
    // Turn autovacuum off, so that no page changes during the comparison.
    await admin.query('ALTER SYSTEM SET autovacuum = off');
    await admin.query('SELECT pg_reload_conf()');
    await admin.query('CREATE EXTENSION pageinspect');

    await platform.fillPgbench(SCALE);
    await platform.psql(`
      CREATE INDEX ON pgbench_history USING brin (mtime);
      CREATE TABLE words (id bigserial PRIMARY KEY, body text, tags int[], area point);
      CREATE INDEX ON words USING hash (body);
      CREATE INDEX ON words USING gin (tags);
      CREATE INDEX ON words USING gist (area);
      CREATE INDEX ON words USING spgist (body);
      INSERT INTO words (body, tags, area)
        SELECT md5(i::text), ARRAY[i % 7, i % 11, i], point(i % 97, i % 89) FROM generate_series(1, 3000) AS i;
      DELETE FROM words WHERE id % 3 = 0;
      UPDATE words SET body = body || 'x' WHERE id % 5 = 0;`);
    await platform.psql('VACUUM words');
    await platform.psql('UPDATE words SET tags = tags || 5 WHERE id % 4 = 0');
    const load = platform.pgbench({ clients: 4, transactions: TRANSACTIONS });
    await platform.psql('VACUUM pgbench_accounts');
    await load;
    await platform.psql('VACUUM (FREEZE) pgbench_tellers');

    const token = await signToken(platform.platformSecret, { scope: 'control' });
    [pageserver, pages, timeline] = await connectStorage(platform, token);
    await admin.query('CHECKPOINT');
    await admin.query('BEGIN; CREATE TEMPORARY TABLE last (n int) ON COMMIT DROP; COMMIT');
    const { rows } = await admin.query<{ lsn: string }>('SELECT pg_current_wal_flush_lsn()::text AS lsn');
    endLsn = parseLsn(rows[0]?.lsn ?? '');
    await pageserver.waitLsn(timeline.timelineId, endLsn, 60_000);
  });
  after(async () => {
    pages?.close();
    await pageserver?.close();
    await admin?.end().catch(() => {});
    await platform?.destroy();
  });

  test('served pages equal the images of wal_consistency_checking, also at past LSNs', async (t) => {
    const [port] = platform.listeningPorts('safekeeper 1');
    assert(port !== undefined);
    const token = await signToken(platform.platformSecret, { scope: 'control' });
    const last = new Map<string, Image>();
    let imageCount = 0;
    let pastCount = 0;
    const differences: string[] = [];
    const rmids = new Set<number>();
    const compareOne = async (image: Image): Promise<void> => {
      const found = await pages.getPages({ ...image.fork, lsn: image.lsn, blk: image.blk, count: 1 });
      const difference = differenceOf(found, image.page, image.rmid, image.fork.fork, image.blk, PG_VERSION);
      if (difference === undefined) return;
      differences.push(`${nameOf(image.fork)} ${image.blk} at ${formatLsn(image.lsn)}: ${difference}`);
    };
    for await (const records of readRecords({ port, token, ...timeline, pgVersion: PG_VERSION, endLsn })) {
      const past: Promise<void>[] = [];
      for (const record of records) {
        for (const image of imagesOf(record)) {
          const key = `${nameOf(image.fork)} ${image.blk}`;
          const before = last.get(key);
          last.set(key, image);
          rmids.add(image.rmid);
          if (before !== undefined && imageCount++ % PAST_EVERY === 0) {
            pastCount++;
            past.push(compareOne(before));
          }
        }
      }
      await Promise.all(past);
    }
    const all = [...last.values()];
    for (let from = 0; from < all.length; from += 64) await Promise.all(all.slice(from, from + 64).map(compareOne));
    t.diagnostic(
      `${all.length} last images, ${pastCount} earlier ones, ` +
        `of resource managers ${[...rmids].sort((a, b) => a - b).join(' ')}`,
    );
    assert.deepEqual(differences.slice(0, 10), [], `${differences.length} pages differ`);
    assert(all.length > 500, `only ${all.length} pages were compared`);
    for (const rmid of [RM_HEAP, RM_HEAP2, RM_BTREE, RM_HASH, RM_GIN, RM_GIST, RM_SPGIST, RM_BRIN, RM_SEQ]) {
      assert(rmids.has(rmid), `no image of resource manager ${rmid}`);
    }
  });

  test('served table, index, catalog and visibility map pages equal those of Postgres', async (t) => {
    const differences: string[] = [];
    let count = 0;
    for (const relation of await storedRelations(admin)) {
      for (const fork of [FORK_MAIN, FORK_VM]) {
        const blocks = fork === FORK_MAIN ? relation.blocks : relation.mapBlocks;
        const picked = Array.from({ length: blocks }, (_, blk) => blk).filter(
          (blk) => blk < SAMPLE_BLOCKS || blk >= blocks - SAMPLE_BLOCKS,
        );
        for (const blk of picked) {
          const { rows } = await admin.query<{ page: Buffer }>('SELECT get_raw_page($1, $2, $3) AS page', [
            relation.name,
            fork === FORK_MAIN ? 'main' : forkName(fork).replace(/^_/, ''),
            blk,
          ]);
          const theirs = rows[0]!.page;
          const { spc, db, rel } = relation;
          // A query can have pruned the page in Postgres after `endLsn`. In that case, request the page from the
          // pageserver at the later LSN in its header, so that the same versions are compared.
          const lsn = Math.max(endLsn, pageLsn(theirs));
          const ours = await pageserver.getPages(timeline.timelineId, { spc, db, rel, fork }, blk, 1, lsn);
          if (relation.rmid === RM_SPGIST && blk === SPGIST_METAPAGE) forgetLastUsedPages(ours, theirs);
          const difference = differenceOf(ours, theirs, relation.rmid, fork, blk, PG_VERSION, true);
          if (difference !== undefined) differences.push(`${relation.name}.${fork} ${blk}: ${difference}`);
          count++;
        }
      }
    }
    t.diagnostic(`${count} pages`);
    assert.deepEqual(differences.slice(0, 10), [], `${differences.length} of ${count} pages differ`);
    assert(count > 500, `only ${count} pages were compared`);
  });
});

/** Connects to the pageserver's RPC service and page service. Returns both clients and the only project's timeline. */
async function connectStorage(
  platform: TestPlatform,
  token: string,
): Promise<[PageserverClient, PageClient, Extract<ListedTimeline, { kind: 'loaded' }>]> {
  const ports = platform.listeningPorts('pageserver');
  const pgBinDir = process.env['STRATA_TEST_PG_BIN_DIR'];
  const { build } = findInstallation(pgBinDir ? { pgBinDir } : {});
  for (const port of ports) {
    const [rpcPort] = ports.filter((other) => other !== port);
    assert(rpcPort !== undefined, `the pageserver listens on ${ports.join(' ')}`);
    const platformToken = { host: HOST, token };
    const probe = { ...platformToken, port, timelineId: templateTimelineId(PG_VERSION, build) };
    const isPagePort = await PageClient.connect(probe).then(
      (client) => (client.close(), true),
      () => false,
    );
    if (!isPagePort) continue;
    const pageserver = new PageserverClient({ ...platformToken, port: rpcPort });
    const loaded = (await pageserver.listTimelines()).filter((listed) => listed.kind === 'loaded');
    const own = loaded.find((listed) => listed.ancestorTimelineId !== undefined);
    assert(own !== undefined, 'the project has a timeline');
    const { timelineId } = own;
    return [pageserver, await PageClient.connect({ ...platformToken, port, timelineId }), own];
  }
  throw new Error(`none of the ports ${ports.join(' ')} serves pages`);
}

function forgetLastUsedPages(...metapages: readonly Buffer[]): void {
  for (const page of metapages) page.fill(0, SPGIST_LAST_USED_AT, SPGIST_LAST_USED_END);
}

interface StoredRelation extends Omit<RelationForkKey, 'fork'> {
  readonly name: string;
  readonly rmid: number;
  readonly blocks: number;
  readonly mapBlocks: number;
}

/**
 * Lists the relations of this database and of the shared catalogs whose pages are compared. Omits sequences, because a
 * sequence's WAL record has a higher value than its page in Postgres.
 */
async function storedRelations(client: Client): Promise<StoredRelation[]> {
  const { rows } = await client.query<{
    name: string;
    method: string | null;
    rel: number;
    db: number;
    spc: number;
    blocks: number;
    map: number;
  }>(`
    SELECT c.oid::regclass::text AS name, a.amname AS method, pg_relation_filenode(c.oid)::int AS rel,
           CASE WHEN c.relisshared THEN 0 ELSE d.oid END::int AS db,
           CASE WHEN c.relisshared THEN ${GLOBAL_TABLESPACE} ELSE d.dattablespace END::int AS spc,
           (pg_relation_size(c.oid) / ${BLOCK_SIZE})::int AS blocks, (pg_relation_size(c.oid,
             'vm') / ${BLOCK_SIZE})::int AS map
      FROM pg_class AS c JOIN pg_database AS d ON d.datname = current_database() LEFT JOIN pg_am AS a ON a.oid = c.relam
     WHERE c.relkind IN ('r', 'i', 't') AND c.relpersistence = 'p' AND pg_relation_filenode(c.oid) IS NOT NULL`);
  return rows.map(({ name, method, rel, db, spc, blocks, map }) => {
    const rmid = RMGR_OF_METHOD[method ?? ''];
    assert(rmid !== undefined, `${name} has access method ${method}`);
    return { name, rmid, rel, db, spc, blocks, mapBlocks: map };
  });
}
