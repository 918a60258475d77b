import assert from 'node:assert/strict';
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { PageClient } from '../../api/pages.ts';
import { createLog } from '../../base/log.ts';
import { identityOf, signToken } from '../../base/trust/identity.test-data.ts';
import { relationBlockKey, relationSizeKey } from '../key.ts';
import { Timelines } from '../store/timelines.ts';
import { replayValue } from '../timeline/replay.ts';
import type { Timeline } from '../timeline/timeline.ts';
import { encodeCountImage, encodeImage, encodeRecord } from '../value.ts';
import { PageService } from './page-service.ts';
import { PageThreads } from './page-threads.ts';

const ID = '1'.repeat(32);
const LSN = 0x1000000;
const FORK = { spc: 1663, db: 5, rel: 100, fork: 0 };
const BLOCKS = 200;
const host = '127.0.0.1';
const secret = Buffer.alloc(32, 7);
const log = createLog({ name: 'test', level: 'silent' });

class ObservedThreads extends PageThreads {
  /** For each page request, whether a worker thread built its pages. */
  outcomes: boolean[] = [];
  onRead: (() => void) | undefined;

  override async read(...args: Parameters<PageThreads['read']>): Promise<Buffer | undefined> {
    const reading = super.read(...args);
    this.onRead?.();
    const response = await reading;
    this.outcomes.push(response !== undefined);
    return response;
  }
}

describe('a pageserver serves correct pages when worker threads build them', () => {
  const directory = mkdtempSync(join(tmpdir(), 'strata-page-threads-'));
  const threads = new ObservedThreads(log, 2);
  let timelines: Timelines;
  let timeline: Timeline;
  let service: PageService;
  let client: PageClient;
  let repair = (): void => assert.fail('no layer is corrupt');

  /**
   * Returns a block's expected contents. Every seventh block has a newer version in the in-memory layer, and blocks
   * past the end are zeros.
   */
  const pageOf = (blk: number): Buffer =>
    Buffer.alloc(8192, blk >= BLOCKS ? 0 : `${blk % 7 === 0 ? 'new' : 'old'} ${blk}`);
  const get = (blk: number, count: number): Promise<Buffer> =>
    client.getPages({ ...FORK, blk, count, lsn: timeline.lastRecordLsn });
  const check = async (blk: number, count: number): Promise<void> => {
    const expected = Buffer.concat(Array.from({ length: count }, (_, i) => pageOf(blk + i)));
    assert((await get(blk, count)).equals(expected), `${count} pages from ${blk}`);
  };
  const restartThreads = async (): Promise<void> => {
    await service.rest();
    while (!threads.prepare()) await sleep(10);
    threads.outcomes = [];
  };

  before(async () => {
    const limits = { pageCacheBytes: 0, blockCacheBytes: 100_000 };
    timelines = await Timelines.open(directory, { replay: replayValue, log, limits });
    const ids = { tenantId: ID, timelineId: ID, pgVersion: 17 as const, lsn: LSN, recordLsn: LSN - 8 };
    timeline = await timelines.import(ids, async (target) => {
      for (let blk = 0; blk < BLOCKS; blk++) {
        target.put(relationBlockKey(1663, 5, 100, 0, blk), Buffer.alloc(8192, `old ${blk}`));
      }
      await target.drain();
    });
    timeline.put(relationSizeKey(1663, 5, 100, 0), LSN + 8, encodeCountImage(BLOCKS));
    for (let blk = 0; blk < BLOCKS; blk += 7) {
      timeline.put(relationBlockKey(1663, 5, 100, 0, blk), LSN + 8, encodeImage(pageOf(blk)));
    }
    timeline.advance(LSN + 8, LSN);
    const options = { host, port: 0, identity: await identityOf(secret, 'pageserver'), timelines, log, threads };
    service = await PageService.start({ ...options, repair: () => Promise.resolve(repair()) });
    const token = await signToken(secret, { scope: 'control' });
    client = await PageClient.connect({ host, port: service.port, token, timelineId: ID });
  });
  after(async () => {
    client.close();
    await service.close();
    await timelines.close();
    rmSync(directory, { recursive: true });
  });

  test('large sequential reads and single-page requests are answered in order', async () => {
    await restartThreads();
    const counts = [64, 128, 17, 256, 40, 33, 1, 64, 1, 1, 128, 16];
    await Promise.all(counts.map((count, i) => check(i * 13, count)));
    assert(threads.outcomes.length >= 6 && threads.outcomes.every(Boolean));
  });

  test('a large page request is answered even if its worker thread exits while building it', async () => {
    threads.onRead = () => void threads.stop();
    await check(5, 100);
    threads.onRead = undefined;
    assert.equal(threads.outcomes.at(-1), false);
  });

  test('if a worker thread reads a corrupt layer, it is repaired and the read succeeds', async () => {
    await restartThreads();
    const { path } = [...timeline.layerMap.all()][0]!;
    const intact = readFileSync(path);
    const corrupt = Buffer.from(intact);
    // Corrupt the checksum of the layer block that holds the last pages, which has not been read since the worker
    // threads started.
    let lastValues = 0;
    for (let at = 16; corrupt[at + 4] === 1; at += 16 + corrupt.readUInt32LE(at + 12)) lastValues = at;
    corrupt[lastValues]! ^= 1;
    writeFileSync(path, corrupt);
    timelines.layerCache.clear();
    let repairCount = 0;
    repair = () => {
      repairCount++;
      writeFileSync(path, intact);
    };
    await check(BLOCKS - 30, 30);
    assert.deepEqual([threads.outcomes, repairCount], [[false], 1]);
  });

  test('a WAL record that fails redo fails its page request, but not the next one', async () => {
    const lsn = timeline.lastRecordLsn + 8;
    timeline.put(relationBlockKey(1663, 5, 100, 0, 150), lsn, encodeRecord(Buffer.alloc(3), lsn - 8, 0, false));
    timeline.advance(lsn, lsn - 8);
    threads.outcomes = [];
    await assert.rejects(get(140, 32), /shorter than its header/);
    await check(0, 32);
    assert.deepEqual(threads.outcomes, [false, true]);
  });
});
