/**
 * Measures how much one project's slow disk reads delay another project. The first project's layers are not cached,
 * and each read of them takes 500 ms. The second project reads cached pages meanwhile, one at a time. The comparison is
 * the same pageserver without its addon for background reads.
 */
import { randomBytes } from 'node:crypto';
import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { createLog } from '../../src/base/log.ts';
import { relationBlockKey, relationSizeKey } from '../../src/pageserver/key.ts';
import { Timelines } from '../../src/pageserver/store/timelines.ts';
import { replayValue } from '../../src/pageserver/timeline/replay.ts';
import { BLOCK_SIZE } from '../../src/postgres/page-size.ts';
import { PageserverProcess } from '../../test/pageserver/pageserver-process.ts';
import { dropFromKernelCache, isInMemory, SlowDisk } from '../../test/pageserver/slow-disk.ts';
import { elapsedMs, percentile, type Row } from '../harness/measure.ts';

const [SLOW, OTHER] = ['a'.repeat(32), 'b'.repeat(32)];
const DELAY_MS = 500;
const BLOCKS = 1024;
const PAGE = { spc: 1663, db: 5, rel: 16384, fork: 0, count: 1, lsn: 0x1000000 };

export async function slowReads({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  if (isInMemory(tmpdir())) throw new Error(`slow-reads needs a disk, but ${tmpdir()} is in memory: set TMPDIR`);
  const directory = mkdtempSync(join(tmpdir(), 'strata-bench-slow-reads-'));
  try {
    const dataDir = join(directory, 'pageserver');
    await importTables(dataDir);
    const disk = new SlowDisk(join(dataDir, 'timelines', SLOW), directory);
    const measure = async (libraryDirs: readonly string[]): Promise<number[]> => {
      dropFromKernelCache(dataDir);
      disk.setDelay(DELAY_MS);
      await using pageserver = await PageserverProcess.start(
        { dataDir, safekeepers: [], libraryDirs },
        disk.environment,
      );
      return await readBesideSlowProject(pageserver, quick ? 3 : 16);
    };
    const [blocking, background] = [await measure([]), await measure([directory])];
    return [
      {
        question: `longest page read of one project while another's disk reads take ${DELAY_MS} ms`,
        unit: 'ms',
        vanilla: undefined,
        strata: percentile(background, 1),
        isRate: false,
        note:
          `p99.9 ${percentile(background, 0.999).toFixed(1)} ms of ${background.length} reads; ` +
          `longest without background reads ${percentile(blocking, 1).toFixed(0)} ms`,
      },
    ];
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}

/** Returns the duration of each page read of the unaffected project, in milliseconds. */
async function readBesideSlowProject(pageserver: PageserverProcess, slowPageCount: number): Promise<number[]> {
  const [slow, other] = [await pageserver.connectPages(SLOW), await pageserver.connectPages(OTHER)];
  for (let blk = 0; blk < BLOCKS; blk++) await other.getPages({ ...PAGE, blk });
  const progress = { isDone: false };
  const readSlowly = async (): Promise<void> => {
    for (let i = 0; i < slowPageCount; i++) await slow.getPages({ ...PAGE, blk: 1 + i * 61 });
  };
  const done = readSlowly().finally(() => (progress.isDone = true));
  const timesMs: number[] = [];
  while (!progress.isDone)
    timesMs.push(await elapsedMs(() => other.getPages({ ...PAGE, blk: timesMs.length % BLOCKS })));
  await done;
  for (const client of [slow, other]) client.close();
  return timesMs;
}

async function importTables(dataDir: string): Promise<void> {
  const { spc, db, rel, fork, lsn } = PAGE;
  const log = createLog({ name: 'bench', level: 'error' });
  const timelines = await Timelines.open(dataDir, { replay: replayValue, log });
  for (const id of [SLOW, OTHER]) {
    await timelines.import({ tenantId: id, timelineId: id, pgVersion: 17, lsn, recordLsn: lsn - 8 }, async (target) => {
      target.put(relationSizeKey(spc, db, rel, fork), Buffer.from(Uint32Array.of(BLOCKS).buffer));
      for (let blk = 0; blk < BLOCKS; blk++)
        target.put(relationBlockKey(spc, db, rel, fork, blk), randomBytes(BLOCK_SIZE));
      await target.drain();
    });
  }
  await timelines.close();
}
