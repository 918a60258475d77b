import assert from 'node:assert/strict';
import {
  copyFileSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  truncateSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, mock, test } from 'node:test';
import { crc32 } from 'node:zlib';
import * as fc from 'fast-check';
import { encodePoke, replayPoke } from '../../../test/pageserver/history-model.ts';
import { createLog } from '../../base/log.ts';
import { noMinio } from '../../../test/clients/programs.ts';
import { startMinio } from '../../../test/object-store/s3-servers.ts';
import { FileSystemStore } from '../../object-store/file-system-store.ts';
import type { ObjectStore } from '../../object-store/object-store.ts';
import { S3Store } from '../../object-store/s3-store.ts';
import { relationBlockKey, relationSizeKey } from '../key.ts';
import { layerFileName } from '../layers/layer-format.ts';
import { indexObjectName, layerObjectName } from '../remote/object-names.ts';
import { encodeRemoteIndex } from '../remote/remote-index.ts';
import { ORPHAN_AGE_MS } from '../remote/timeline-objects.ts';
import { scrubStore } from './scrub.ts';
import type { StoreScrub } from './scrub.ts';
import type { Timeline } from '../timeline/timeline.ts';
import { decodeTimelineIndex, encodeTimelineIndex } from '../timeline/timeline-index.ts';
import { Timelines } from '../store/timelines.ts';
import { encodeCountImage, encodeImage } from '../value.ts';

const TENANT = 'a'.repeat(32);
const LSN = 0x1000000;
const ID = '1'.padStart(32, '0');
const log = createLog({ name: 'test', level: 'silent' });

const PLACES = {
  'a directory': async (directory: string): Promise<Place> => ({
    store: await FileSystemStore.open(join(directory, 'store')),
    stop: async () => {},
  }),
  S3: async (): Promise<Place> => {
    const server = await startMinio();
    const { endpoint, bucket, credentials } = server;
    const store = new S3Store({ endpoint, bucket, credentials, prefix: 'scrub', supportsIfAbsent: false });
    const stop = async (): Promise<void> => {
      store.close();
      await server.stop();
    };
    return { store, stop };
  },
};

interface Place {
  readonly store: ObjectStore;
  readonly stop: () => Promise<void>;
}

for (const [kind, open] of Object.entries(PLACES))
  describe(`scrub finds corrupt and missing data (store: ${kind})`, { skip: kind === 'S3' && noMinio }, () => {
    let directory: string;
    let timelines: Timelines;
    let timeline: Timeline;
    let store: ObjectStore;
    let place: Place;

    beforeEach(async () => {
      directory = mkdtempSync(join(tmpdir(), 'strata-scrub-test-'));
      mkdirSync(join(directory, 'scratch'));
      place = await open(directory);
      ({ store } = place);
      timelines = await Timelines.open(directory, { replay: replayPoke, log });
      timeline = await timelines.import(
        { tenantId: TENANT, timelineId: ID, pgVersion: 17, lsn: LSN, recordLsn: LSN - 8 },
        async (target) => {
          for (let blk = 0; blk < 10; blk++)
            target.put(relationBlockKey(1663, 5, 100, 0, blk), Buffer.alloc(8192, blk));
          await target.drain();
        },
      );
      for (let round = 0; round < 2; round++) {
        const lsn = timeline.lastRecordLsn + 8;
        timeline.put(relationSizeKey(1663, 5, 100, 0), lsn, encodeCountImage(3000));
        for (let blk = 0; blk < 3000; blk++) {
          const value = blk % 10 === 0 ? encodeImage(Buffer.alloc(8192, blk)) : encodePoke('record', blk % 100, 7);
          timeline.put(relationBlockKey(1663, 5, 100, 0, blk), lsn, value);
        }
        timeline.advance(lsn, lsn - 8);
        await timeline.flush();
      }
    });
    afterEach(async () => {
      await timelines.close();
      await place.stop();
      rmSync(directory, { recursive: true });
    });

    /**
     * Registers a test that does not use the object store. The suite runs once per kind of object store, and such a
     * test needs to run only once, so the S3 run omits it.
     */
    const testOnce = kind === 'S3' ? (): void => {} : test;
    const layerNames = (): string[] => timeline.index.layers.map(layerFileName);
    const pathOf = (name: string): string => join(directory, 'timelines', ID, name);
    const objectOf = (name: string, generation = 1): string =>
      layerObjectName({ tenantId: TENANT, timelineId: ID, fileName: name, generation });

    function scrub(
      options: {
        withStore?: boolean;
        deleteOrphans?: boolean;

        known?: readonly string[];
        isFenced?: boolean;
      } = {},
    ): Promise<StoreScrub> {
      return scrubStore({
        directory: join(directory, 'timelines'),
        ...(options.withStore === true ? { store, generation: { generation: 2, since: 1 } } : {}),
        scratchDirectory: join(directory, 'scratch'),
        isWanted: () => true,
        known: new Set(options.known),
        deleteOrphans: options.deleteOrphans ?? false,
        confirmDeletion: async () => assert(options.isFenced !== true, 'fenced'),

        onProgress: () => {},
      });
    }

    async function upload(sequence = 1, names = layerNames()): Promise<void> {
      for (const name of names) await store.put(objectOf(name), readFileSync(pathOf(name)));
      const index = encodeRemoteIndex({
        generation: 1,
        sequence,
        timeline: timeline.index,
        layers: timeline.index.layers
          .filter((layer) => names.includes(layerFileName(layer)))
          .map((description) => ({
            description,
            crc32: crc32(readFileSync(pathOf(layerFileName(description)))),
            generation: 1,
          })),
      });
      await store.put(
        indexObjectName({ tenantId: TENANT, timelineId: ID, generation: 1, sequence, isDeleted: false }),
        index,
      );
    }

    test('scrub reports no problem for intact layers, on disk or in the object store', async () => {
      await upload();
      const { findings, orphans, local, remote, timelines: count } = await scrub({ withStore: true });
      assert.deepEqual({ findings, orphans, count }, { findings: [], orphans: [], count: 1 });
      assert.equal(local.layers, 3);
      assert.equal(remote.layers, 3);
      assert.equal(
        local.bytes,
        timeline.index.layers.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0),
      );
      assert.deepEqual(readdirSync(join(directory, 'scratch')), []);
    });

    testOnce('scrub detects a flipped byte anywhere in a layer, and names the file', async () => {
      await fc.assert(
        fc.property(fc.nat(2), fc.nat(), fc.integer({ min: 1, max: 255 }), async (which, at, bits) => {
          const path = pathOf(layerNames()[which]!);
          const bytes = readFileSync(path);
          const damaged = Buffer.from(bytes);
          damaged[at % bytes.length]! ^= bits;
          writeFileSync(path, damaged);
          const { findings } = await scrub();
          writeFileSync(path, bytes);
          assert(findings.length > 0, `byte ${at % bytes.length} of ${bytes.length}`);
          assert(findings.every(({ name, where }) => name === path && where === 'local'));
        }),
        { numRuns: 60 },
      );
    });

    testOnce('scrub reports the offset of a corrupt block, and checks the rest of the file', async () => {
      const path = pathOf(layerNames()[1]!);
      const bytes = readFileSync(path);
      bytes[100]! ^= 1;
      const middle = Math.floor(bytes.length / 2);
      bytes[middle]! ^= 1;
      writeFileSync(path, bytes);
      const { findings } = await scrub();
      assert(
        findings.some(({ offset, reason }) => offset === 16 && /checksum/.test(reason)),
        JSON.stringify(findings),
      );
      assert(findings.some(({ offset }) => offset > 16 && offset <= middle));
    });

    testOnce('scrub detects missing, truncated, misnamed and wrongly sized layers', async () => {
      const [first, second, third] = layerNames() as [string, string, string];
      const saved = [first, second, third].map((name) => [pathOf(name), readFileSync(pathOf(name))] as const);
      const reset = (): void => saved.forEach(([path, bytes]) => writeFileSync(path, bytes));
      const finds = async (name: string, words: RegExp): Promise<void> => {
        const { findings } = await scrub();
        assert(
          findings.some((finding) => finding.name === pathOf(name) && words.test(finding.reason)),
          JSON.stringify(findings),
        );
        reset();
      };
      rmSync(pathOf(second));
      await finds(second, /is missing/);
      truncateSync(pathOf(second), 1000);
      await finds(second, /it has 1000 bytes, but the timeline's index specifies \d+/);
      truncateSync(pathOf(second), 20);
      await finds(second, /too short/);
      copyFileSync(pathOf(third), pathOf(second));
      await finds(second, /kind or range in its footer does not match its name/);
      const indexPath = pathOf('index');
      const index = decodeTimelineIndex(readFileSync(indexPath), indexPath);
      const layers = index.layers.map((layer, i) => (i === 1 ? { ...layer, sizeBytes: layer.sizeBytes + 1 } : layer));
      const wholeIndex = readFileSync(indexPath);
      writeFileSync(indexPath, encodeTimelineIndex({ ...index, layers }));
      await finds(second, /the timeline's index specifies/);
      const broken = Buffer.from(wholeIndex);
      broken[200]! ^= 1;
      writeFileSync(indexPath, broken);
      await finds('index', /is corrupt/);
      writeFileSync(indexPath, wholeIndex);
      assert.deepEqual((await scrub()).findings, []);
    });

    test('scrub reports exactly the corrupt, truncated, missing and mislisted objects', async () => {
      await upload();
      const [first, second, third] = layerNames() as [string, string, string];
      const flipped = await store.get(objectOf(second));
      flipped[3000]! ^= 4;
      await store.put(objectOf(second), flipped);
      await store.put(objectOf(third), (await store.get(objectOf(third))).subarray(0, 500));
      await store.delete(objectOf(first));
      const { findings, remote } = await scrub({ withStore: true });
      const of = (name: string): string[] =>
        findings.filter((each) => each.name === objectOf(name)).map(({ reason }) => reason);
      assert.match(of(second).join(), /its checksum is [0-9a-f]{8}, but the index specifies.*checksum is/);
      assert.match(of(third).join(), /it has 500 bytes, but the index specifies \d+/);
      assert.deepEqual(of(first), ['the object is missing']);
      assert(findings.every(({ where }) => where === 'object store'));
      assert(remote.layers > 0);
    });

    test('scrub ignores an evicted layer, but reports one missing from both disk and store', async () => {
      await upload();
      const [, second, third] = layerNames() as [string, string, string];
      rmSync(pathOf(second));
      const evicted = await scrub({ withStore: true });
      assert.deepEqual(evicted.findings, []);
      assert.equal(evicted.evictedLayers, 1);
      await upload(
        2,
        layerNames().filter((name) => name !== second && name !== third),
      );
      const { findings } = await scrub({ withStore: true });
      assert.deepEqual(
        findings.map(({ name }) => name),
        [pathOf(second)],
      );
    });

    test('scrub finds unreferenced objects as orphans, and deletes them on request', async () => {
      await upload(1);
      await upload(2);
      const older = layerNames()[0]!;
      await store.put(objectOf(older, 2), readFileSync(pathOf(older)));
      await store.put(objectOf(`${older}.7`, 1), Buffer.from('left behind'));
      const other = layerObjectName({ tenantId: TENANT, timelineId: 'f'.repeat(32), fileName: older, generation: 1 });
      await store.put(other, Buffer.from('of a timeline without an index'));
      const oldIndex = indexObjectName({
        tenantId: TENANT,
        timelineId: ID,
        generation: 1,
        sequence: 1,
        isDeleted: false,
      });
      const expected = [objectOf(`${older}.7`, 1), oldIndex, other].sort();
      const found = await scrub({ withStore: true });
      assert.deepEqual(found.orphans.map(({ name }) => name).sort(), expected);
      assert.equal(found.orphansDeleted, 0);
      assert.deepEqual(found.findings, []);
      await assert.rejects(scrub({ withStore: true, deleteOrphans: true, isFenced: true }), /fenced/);
      const deleted = await scrub({ withStore: true, deleteOrphans: true });
      assert.equal(deleted.orphansDeleted, 3);
      const after = await scrub({ withStore: true });
      assert.deepEqual([after.orphans, after.findings], [[], []]);
      // A layer object that no index references, but that the latest pageserver generation uploaded, becomes an orphan
      // only after a day on the store's clock.
      const head = mock.method(store, 'head', async () => ({ modifiedMs: Date.now() + ORPHAN_AGE_MS + 60_000 }));
      const later = await scrub({ withStore: true }).finally(() => head.mock.restore());
      assert.deepEqual(
        later.orphans.map(({ name }) => name),
        [objectOf(older, 2)],
      );
    });

    test('a corrupt newest index is reported, and its layers are not treated as orphans', async () => {
      await upload(1);
      await upload(2);
      const name = indexObjectName({ tenantId: TENANT, timelineId: ID, generation: 1, sequence: 2, isDeleted: false });
      const bytes = await store.get(name);
      bytes[100]! ^= 1;
      await store.put(name, bytes);
      const { findings, orphans } = await scrub({ withStore: true, deleteOrphans: true });
      assert.deepEqual(
        findings.map((finding) => finding.name),
        [name],
      );
      assert.deepEqual(orphans, []);
    });

    test('scrub does not delete the layers of a known timeline that has lost its index', async () => {
      const [retained, gone] = ['e'.repeat(32), 'f'.repeat(32)];
      const [fileName] = layerNames();
      const layer = layerObjectName({ tenantId: TENANT, timelineId: retained, fileName: fileName!, generation: 1 });
      await store.put(layer, Buffer.from('of a branch'));
      const { findings, orphans } = await scrub({ withStore: true, deleteOrphans: true, known: [ID, retained, gone] });
      assert.deepEqual(orphans, []);
      assert.equal(String(await store.get(layer)), 'of a branch');
      assert.deepEqual(
        findings.map(({ timelineId, reason }) => [timelineId, reason]),
        [gone, retained].map((id) => [id, 'its index is neither on the local disk nor in the object store']),
      );
    });

    testOnce('scrub reports no false positives during flushes and compaction', async () => {
      let isOver = false;
      const writing = (async () => {
        while (!isOver) {
          for (let i = 0; i < 4; i++) {
            const lsn = timeline.lastRecordLsn + 8;
            timeline.put(relationBlockKey(1663, 5, 100, 0, i), lsn, encodeImage(Buffer.alloc(8192, lsn)));
            timeline.advance(lsn, lsn - 8);
            await timeline.flush();
          }
          await timelines.compaction.settled();
        }
      })();
      for (let i = 0; i < 20; i++) {
        const { findings, local } = await scrub();
        assert.deepEqual(findings, []);
        assert(local.layers > 0);
      }
      isOver = true;
      await writing;
    });
  });
