import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import {
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterEach, beforeEach, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { waitUntil } from '../../../test/harness/platform.ts';
import { encodePoke, ModelTimeline } from '../../../test/pageserver/history-model.ts';
import { remoteStore, silent, TestGenerations, TestNode } from '../../../test/pageserver/node.ts';
import type { NodeOptions } from '../../../test/pageserver/node.ts';
import { FaultyStore } from '../../object-store/faulty-store.ts';
import { FileSystemStore } from '../../object-store/file-system-store.ts';
import { listAll } from '../../object-store/object-store.ts';
import type { ObjectStore, PutOptions } from '../../object-store/object-store.ts';
import { ALL_KEYS, relationBlockKey, relationSizeKey } from '../key.ts';
import type { LayerFile } from '../layers/layer-file.ts';
import { layerFileName, layerPath } from '../layers/layer-format.ts';
import { LEASE_MS } from '../timeline/retention.ts';
import { encodeCountImage, encodeImage } from '../value.ts';
import { readWithRepair } from '../timeline/repairing-reads.ts';
import { restoreTimeline } from './restore.ts';
import { listIndexes, listTimelineObjects, newestIndex, orphansOf, readIndex } from './timeline-objects.ts';

const TENANT = 'a'.repeat(32);
const LSN = 0x1000000;
const RECORD = 8;

function id(n: number): string {
  return n.toString(16).padStart(32, '0');
}

describe('a pageserver uploads its timelines to the object store and can recover from it', () => {
  let root: string;
  let plain: FileSystemStore;
  let store: FaultyStore;
  let generations: TestGenerations;
  let node: TestNode;
  let model: ModelTimeline;
  const nodes: TestNode[] = [];

  async function start(name: string, options: Partial<NodeOptions> = {}): Promise<TestNode> {
    node = await TestNode.open({ directory: join(root, name), store, generations, storedWaitMs: 200, ...options });
    nodes.push(node);
    return node;
  }

  beforeEach(async () => {
    root = mkdtempSync(join(tmpdir(), 'strata-remote-'));
    plain = await FileSystemStore.open(join(root, 'store'));
    store = new FaultyStore(remoteStore(plain));
    generations = new TestGenerations();
    model = new ModelTimeline(LSN);
    await start('a');
    const request = { tenantId: TENANT, timelineId: id(1), pgVersion: 17, lsn: LSN, recordLsn: LSN - RECORD } as const;
    const size = Buffer.from([40, 0, 0, 0]);
    await node.timelines.import(request, async (target) => {
      target.put(relationSizeKey(1663, 5, 1, 0), size);
      await target.drain();
    });
    model.puts.push({ key: relationSizeKey(1663, 5, 1, 0), lsn: LSN, value: encodeImage(size) });
  });

  afterEach(async () => {
    store.plan = () => undefined;
    generations.isReachable = true;
    for (const each of nodes.splice(0)) await each.abandon();
    rmSync(root, { recursive: true, force: true, maxRetries: 5 });
  });

  /** Writes `count` records to the pageserver, and adds the new ones to the test's reference model. */
  function write(to: TestNode, count: number, timelineId = id(1)): void {
    const timeline = to.timelines.get(timelineId);
    for (let i = 0; i < count; i++) {
      const lsn = timeline.lastRecordLsn + RECORD;
      const n = (lsn / RECORD) * 7919;
      const key = relationBlockKey(1663, 5, 1, 0, n % 40);
      const value = n % 11 === 0 ? encodeImage(Buffer.alloc(8192, n)) : encodePoke('record', n % 8000, n % 250);
      timeline.put(key, lsn, value);
      timeline.advance(lsn, lsn - RECORD);
      if (timelineId !== id(1) || lsn <= model.lastRecordLsn) continue;
      model.puts.push({ key, lsn, value });
      model.lastRecordLsn = lsn;
    }
  }

  /** Writes again the test's records that the pageserver's timeline lacks, as WAL ingest would after a restart. */
  function catchUp(to: TestNode): void {
    write(to, (model.lastRecordLsn - to.timelines.get(id(1)).lastRecordLsn) / RECORD);
  }

  async function assertRight(of: TestNode): Promise<void> {
    const end = of.timelines.get(id(1)).lastRecordLsn;
    for (const lsn of [LSN, LSN + RECORD * 10, LSN + Math.floor((end - LSN) / RECORD / 2) * RECORD, end]) {
      if (lsn <= end) assert.deepEqual(await of.scan(id(1), ALL_KEYS, lsn), model.scan(ALL_KEYS, lsn), `at ${lsn}`);
    }
  }

  async function names(prefix: string, of: ObjectStore = plain): Promise<string[]> {
    const found: string[] = [];
    for await (const { name } of listAll(of, prefix)) found.push(name);
    return found;
  }

  function branch(of: TestNode, n: number, lsn: number): Promise<unknown> {
    const at = { ancestorTimelineId: id(1), ancestorLsn: lsn, ancestorRecordLsn: lsn - RECORD };
    return of.timelines.create({ tenantId: TENANT, timelineId: id(n), ...at });
  }

  /**
   * Asserts that every object in the object store is either its timeline's newest index or referenced by that index.
   */
  async function assertNoOrphans(): Promise<void> {
    for (const [timelineId, indexes] of await listIndexes(plain)) {
      const objects = await listTimelineObjects(plain, TENANT, timelineId);
      const newest = await readIndex(plain, newestIndex(indexes)!);
      assert.deepEqual(orphansOf(objects, newest, { generation: Infinity, since: 0 }, Date.now()), []);
      for (const layer of newest.layers) {
        const found = objects.layers.find(({ fileName }) => fileName === layerFileName(layer.description));
        assert.equal(found?.sizeBytes, layer.description.sizeBytes);
      }
    }
  }

  test('a pageserver with an empty disk serves all flushed history and resumes ingest', async () => {
    write(node, 300);
    await node.timelines.get(id(1)).flush();
    await branch(node, 2, LSN + 800);
    write(node, 200);
    await node.timelines.get(id(1)).flush();
    assert(await node.remote.settled());
    assert.equal(node.timelines.get(id(1)).remoteConsistentLsn, model.lastRecordLsn);
    write(node, 50); // The last 50 records are never flushed, so the next pageserver must ingest them again.
    await node.abandon();
    const empty = await start('b');
    assert.equal(empty.timelines.get(id(1)).lastRecordLsn, LSN + 500 * RECORD);
    assert.equal(empty.timelines.get(id(2)).ancestor, empty.timelines.get(id(1)));
    assert.deepEqual(readdirSync(join(root, 'b/timelines', id(1))).sort(), ['index', 'remote']);
    catchUp(empty);
    await assertRight(empty);
    assert.deepEqual(await empty.scan(id(2), ALL_KEYS, LSN + 800), model.scan(ALL_KEYS, LSN + 800));
    await empty.timelines.get(id(1)).flush();
    assert(await empty.remote.settled());
    await assertNoOrphans();
    assert.equal(empty.timelines.get(id(1)).remoteConsistentLsn, model.lastRecordLsn);
  });

  test('a pageserver restarted on the same disk makes no object store calls', async () => {
    write(node, 300);
    await node.timelines.get(id(1)).flush();
    await node.close();
    const before = store.calls.length;
    await start('a');
    assert(await node.remote.settled());
    assert.equal(store.calls.length, before);
    assert.equal(node.timelines.get(id(1)).remoteConsistentLsn, model.lastRecordLsn);
    await assertRight(node);
  });

  test('a pageserver uploads but deletes nothing while the control plane is unreachable', async () => {
    await node.remote.settled();
    generations.isReachable = false;
    for (let i = 0; i < 12; i++) {
      write(node, 100);
      await node.timelines.get(id(1)).flush();
      await node.timelines.compaction.settled();
      await node.timelines.stored(node.timelines.get(id(1)));
    }
    assert(node.timelines.get(id(1)).index.layers.length < 8, 'it was compacted');
    assert.equal(node.timelines.get(id(1)).remoteConsistentLsn, LSN);
    assert((await names('layers/')).length > 12, 'nothing was deleted');
    assert((await names('indexes/')).length > 12);
    const other = await start('b');
    assert.equal(other.timelines.get(id(1)).lastRecordLsn, model.lastRecordLsn);
    await assertRight(other);
    await other.abandon();
    for (const name of await names('indexes/')) if (/-00000002-/.test(name)) await plain.delete(name);
    generations.isReachable = true;
    // Reset the fake control plane's latest generation to 1, as if the second pageserver had never started. The first
    // pageserver's generation can then be confirmed.
    generations.latest = 1;
    assert(await nodes[0]!.remote.settled());
    assert.equal(nodes[0]!.timelines.get(id(1)).remoteConsistentLsn, model.lastRecordLsn);
    await assertNoOrphans();
  });

  test('creating a branch succeeds only once its index is in the store', async () => {
    write(node, 10);
    await branch(node, 2, LSN + 16);
    assert.equal((await names(`indexes/${TENANT}/${id(2)}`)).length, 1);
    store.plan = () => ({ kind: 'error', errorKind: 'transient' });
    await assert.rejects(branch(node, 3, LSN + 16), {
      code: 'unavailable',
      message: /could not write to the object store .*: /,
    });
    await assert.rejects(branch(node, 3, LSN + 16), { code: 'unavailable' });
    assert.equal((await names(`indexes/${TENANT}/${id(3)}`)).length, 0);
    assert(node.remote.status.failure !== undefined);
    store.plan = () => undefined;
    await branch(node, 3, LSN + 16);
    assert.equal((await names(`indexes/${TENANT}/${id(3)}`)).length, 1);
    assert.equal(node.remote.status.failure, undefined);
  });

  test("if one layer's upload fails, another that is still uploading is not deleted", async () => {
    store.plan = ({ operation }) => (operation === 'putFile' ? { kind: 'error', errorKind: 'transient' } : undefined);
    for (let i = 0; i < 2; i++) {
      write(node, 20);
      await node.timelines.get(id(1)).flush();
    }
    const layers = node.timelines.get(id(1)).index.layers.filter(({ kind }) => kind === 'delta');
    const [failing, slow] = layers.map((layer) => layerFileName(layer));
    assert(failing !== undefined && slow !== undefined && layers.length === 2);
    const attempts = new Map<string, number>();
    let indexCount = 0;
    store.plan = ({ operation, name }) => {
      // Make object deletions fail until two timeline indexes have been uploaded. The deletions are retried, and so run
      // after both uploads.
      if (operation === 'deleteMany' && indexCount < 2) return { kind: 'error', errorKind: 'transient' };
      if (operation === 'put') {
        indexCount++;
        return { kind: 'slow', delayMs: 300 };
      }
      const which = [failing, slow].find((fileName) => operation === 'putFile' && name.includes(fileName));
      if (which === undefined) return undefined;
      const attempt = attempts.get(which) ?? 0;
      attempts.set(which, attempt + 1);
      if (attempt > 0) return undefined;
      return which === slow ? { kind: 'slow', delayMs: 200 } : { kind: 'error', errorKind: 'transient' };
    };
    while (attempts.get(slow) !== undefined && indexCount === 0) await sleep(5);
    await sleep(700);
    write(node, 20);
    await node.timelines.get(id(1)).flush();
    assert(await node.remote.settled());
    await assertNoOrphans();
    await assertRight(await start('b'));
  });

  test('an import cannot reuse the ID of a lost timeline that other timelines branch from', async () => {
    await branch(node, 2, LSN);
    assert(await node.remote.settled());
    await node.abandon();
    const isOfAncestor = (name: string): boolean => name.includes(`/${id(1)}-`);
    const lost = new Map<string, Buffer>();
    for (const name of (await names('indexes/')).filter(isOfAncestor)) lost.set(name, await plain.get(name));
    await plain.deleteMany([...lost.keys()]);
    const empty = await start('b');
    const request = { tenantId: TENANT, timelineId: id(1), pgVersion: 17, lsn: LSN, recordLsn: LSN - RECORD } as const;
    const missing = {
      code: 'internal',
      message: /missing from both the local disk and the object store, but other timelines branch from it/,
    };
    await assert.rejects(
      empty.timelines.import(request, async () => {}),
      missing,
    );
    assert.throws(() => empty.timelines.get(id(1)), missing);
    await empty.abandon();
    for (const [name, bytes] of lost) await plain.put(name, bytes);
    const whole = await start('b');
    assert.equal(whole.timelines.get(id(2)).ancestor, whole.timelines.get(id(1)));
    await assertRight(whole);
  });

  test('a deleted timeline leaves a tombstone and stays deleted', async () => {
    write(node, 100);
    await branch(node, 2, LSN + 80);
    write(node, 100, id(2));
    await node.timelines.get(id(2)).flush();
    assert(await node.remote.settled());
    assert.equal((await names(`layers/${TENANT}/${id(2)}`)).length, 1);
    store.plan = ({ operation }) => (operation === 'put' ? { kind: 'error', errorKind: 'transient' } : undefined);
    await assert.rejects(node.timelines.delete(id(2)), { code: 'unavailable' });
    assert(node.timelines.find(id(2)) !== undefined);
    store.plan = () => undefined;
    await node.timelines.delete(id(2));
    assert.match((await names(`indexes/${TENANT}/${id(2)}`)).at(-1)!, /-deleted$/);
    assert(await node.remote.settled());
    assert.equal((await names(`layers/${TENANT}/${id(2)}`)).length, 0);
    assert.equal((await names(`indexes/${TENANT}/${id(2)}`)).length, 1);
    const empty = await start('b');
    assert.equal(empty.timelines.find(id(2)), undefined);
    await assertRight(empty);
  });

  test('if creating a timeline fails on disk, a tombstone is uploaded so its ID is not reused', async () => {
    writeFileSync(join(root, 'a/timelines', id(2)), 'a file where its folder should be');
    await assert.rejects(branch(node, 2, LSN), { code: 'EEXIST' });
    assert.match((await names(`indexes/${TENANT}/${id(2)}`)).at(-1)!, /-deleted$/);
    await assert.rejects(branch(node, 2, LSN), { code: 'conflict' });
    // The failed creation of timeline 2 must not prevent the deletion of its ancestor, timeline 1.
    await node.timelines.delete(id(1));
  });

  test('a timeline that is in the object store but not on disk can be recreated or deleted', async () => {
    await branch(node, 2, LSN);
    await branch(node, 3, LSN);
    await node.close();
    for (const n of [2, 3]) rmSync(join(root, 'a/timelines', id(n)), { recursive: true });
    const again = await start('a');
    assert.equal(again.timelines.find(id(2)), undefined);
    await branch(again, 2, LSN);
    await again.timelines.delete(id(3), TENANT);
    await again.timelines.delete(id(3), TENANT);
    assert(await again.remote.settled());
    await again.close();
    const empty = await start('b');
    assert(empty.timelines.find(id(2)) !== undefined);
    assert.equal(empty.timelines.find(id(3)), undefined);
  });

  test('startup updates an outdated disk from the object store, and reuses matching layers', async () => {
    write(node, 300);
    await node.timelines.get(id(1)).flush();
    await branch(node, 2, LSN + 80);
    await node.close();
    const other = await start('b');
    catchUp(other);
    write(other, 300);
    await other.timelines.get(id(1)).flush();
    await other.timelines.delete(id(2));
    await branch(other, 3, LSN + 80);
    await other.close();
    const retained = node.timelines
      .get(id(1))
      .index.layers.filter((layer) => existsSync(layerPath(join(root, 'a/timelines', id(1)), layer)));
    assert.equal(retained.length, 2, 'the import and the first flush');
    // Corrupt a local layer file without changing its length. The pageserver must delete the file at startup instead of
    // reusing it.
    const path = layerPath(join(root, 'a/timelines', id(1)), retained.at(-1)!);
    const bytes = readFileSync(path);
    bytes[100]! ^= 1;
    writeFileSync(path, bytes);
    const again = await start('a');
    assert.equal(existsSync(path), false);
    assert.equal(again.remote.generation, 3);
    assert.equal(again.timelines.get(id(1)).lastRecordLsn, model.lastRecordLsn);
    assert.equal(again.timelines.find(id(2)), undefined);
    assert(again.timelines.find(id(3)) !== undefined);
    await assertRight(again);
  });

  test("a stale pageserver's writes do not affect the newer pageserver", async () => {
    write(node, 300);
    await node.timelines.get(id(1)).flush();
    assert(await node.remote.settled());
    const stale = node;
    const newer = await start('b');
    for (let i = 0; i < 6; i++) {
      write(stale, 100);
      await stale.timelines.get(id(1)).flush();
      await stale.timelines.compaction.settled();
    }
    await stale.remote.settled();
    assert(stale.remote.status.isStale);
    assert.equal(stale.timelines.get(id(1)).remoteConsistentLsn, LSN + 300 * RECORD);
    await assert.rejects(stale.timelines.delete(id(1)), { code: 'unavailable' });
    await assert.rejects(branch(stale, 7, LSN + 80), { code: 'unavailable', message: /newer pageserver/ });
    catchUp(newer);
    for (let i = 0; i < 6; i++) {
      write(newer, 100);
      await newer.timelines.get(id(1)).flush();
      await newer.timelines.compaction.settled();
    }
    assert(await newer.remote.settled());
    await assertRight(newer);
    await assertRight(stale);
    const third = await start('c');
    assert.equal(third.timelines.get(id(1)).lastRecordLsn, model.lastRecordLsn);
    await assertRight(third);
  });

  test("garbage collection by a replaced pageserver does not break its successor's branch", async () => {
    await node.close();
    let nowMs = Date.now();
    const stale = await start('a', {
      limits: { collectBytesMin: 1 },
      now: () => nowMs,
      lsnAt: ({ diskConsistentLsn }) => diskConsistentLsn,
    });
    nowMs += LEASE_MS;
    write(stale, 300);
    await stale.timelines.get(id(1)).flush();
    assert(await stale.remote.settled());
    const newer = await start('b');
    const branchLsn = LSN + 100 * RECORD;
    await branch(newer, 2, branchLsn);
    // The replaced pageserver does not know of the new branch. It garbage-collects the history at the branch point, and
    // uploads an index under its old generation.
    await stale.timelines.garbage.run([stale.timelines.get(id(1))], true);
    await assert.rejects(stale.scan(id(1), ALL_KEYS, branchLsn), { code: 'history-gone' });
    await stale.remote.settled();
    assert(stale.remote.status.isStale);
    const objects = await listTimelineObjects(plain, TENANT, id(1));
    assert(objects.indexes.some(({ generation }) => generation === stale.remote.generation));
    const newest = await readIndex(plain, newestIndex(objects.indexes)!);
    const { generation, since } = newer.remote.status;
    await plain.deleteMany(orphansOf(objects, newest, { generation, since }, Date.now()).map((orphan) => orphan.name));
    await newer.abandon();
    const third = await start('c');
    assert.deepEqual(await third.scan(id(2), ALL_KEYS, branchLsn), model.scan(ALL_KEYS, branchLsn));
  });

  test('after a move to a new disk, no object counts as an orphan until a new index is uploaded', async () => {
    write(node, 300);
    await node.timelines.get(id(1)).flush();
    assert(await node.remote.settled());
    const stale = node;
    generations.isReachable = false;
    const newer = await TestNode.open({
      directory: join(root, 'b'),
      store,
      generations,
      onStep: (step) => {
        if (step === 'generation written') throw new Error('dead');
      },
    }).catch((error: unknown) => error);
    assert.match(String(newer), /dead/);
    await stale.timelines.get(id(1)).flush();
    const objects = await listTimelineObjects(plain, TENANT, id(1));
    const newest = await readIndex(plain, newestIndex(objects.indexes)!);
    const forged = {
      ...objects,
      layers: [...objects.layers, { ...objects.layers[0]!, name: `${objects.layers[0]!.name}0` }],
    };
    assert.deepEqual(orphansOf(forged, newest, { generation: 2, since: 2 }, Date.now()), []);
    assert.equal(orphansOf(forged, newest, { generation: 2, since: 1 }, Date.now()).length, 1);
    generations.isReachable = true;
    const again = await start('b');
    assert.deepEqual([again.remote.status.generation, again.remote.status.since], [3, 2]);
    assert(await again.remote.settled());
    const { indexes } = await listTimelineObjects(plain, TENANT, id(1));
    assert.deepEqual(
      indexes.map(({ generation }) => generation),
      [3],
    );
  });

  test('a pageserver stops writing when it finds that another shares its generation', async () => {
    await node.remote.settled();
    await node.close();
    generations.latest = 0;
    // Simulate a control plane that has lost its generation counter. The newest index in the object store has
    // generation 1, so both of the pageservers started below end up with generation 2.
    const one = await start('b');
    await one.remote.settled();
    const other = await start('c', { generations: { next: async () => 2, isLatest: async () => true } });
    assert.equal(one.remote.generation, 2);
    assert.equal(other.remote.generation, 2);
    write(one, 100);
    await one.timelines.get(id(1)).flush();
    assert(await one.remote.settled());
    write(other, 60);
    await other.timelines.get(id(1)).flush();
    await other.remote.settled(2_000);
    assert(other.remote.status.isStale);
    assert(!one.remote.status.isStale);
    const third = await start('d');
    assert.equal(third.timelines.get(id(1)).lastRecordLsn, LSN + 100 * RECORD);
  });

  test('a corrupt local layer is replaced from the object store, unless that copy is corrupt', async () => {
    write(node, 300);
    await node.timelines.get(id(1)).flush();
    assert(await node.remote.settled());
    const timeline = node.timelines.get(id(1));
    const layer = timeline.index.layers.find(({ kind }) => kind === 'delta')!;
    const path = layerPath(timeline.directory, layer);
    const good = readFileSync(path);
    await node.close();
    const damaged = Buffer.from(good);
    for (let at = 8; at < damaged.length; at += 50) damaged[at]! ^= 0x55;
    writeFileSync(path, damaged);
    await start('a');
    await assertRight(node);
    assert(readFileSync(path).equals(good));
    await node.close();
    writeFileSync(path, damaged);
    const [object] = (await names('layers/')).filter((name) => name.includes(layerFileName(layer)));
    await plain.put(object!, damaged);
    await start('a');
    await assert.rejects(node.scan(id(1), ALL_KEYS, model.lastRecordLsn), { name: 'LayerDamagedError' });
  });

  test('a corrupt newest index disables only its timeline, with no fallback to an older one', async () => {
    write(node, 100);
    await branch(node, 2, LSN + 80);
    await branch(node, 3, LSN + 80);
    await node.close();
    const [name] = await names(`indexes/${TENANT}/${id(2)}`);
    await plain.put(name!, Buffer.from('nonsense'));
    const empty = await start('b');
    assert.match(empty.timelines.broken.get(id(2))!, /is corrupt/);
    assert.throws(() => empty.timelines.get(id(2)), { code: 'internal' });
    assert(empty.timelines.find(id(3)) !== undefined);
  });

  for (const what of ['intact', 'empty', 'unavailable'] as const) {
    test(`a pageserver recovers from a corrupt local index (object store: ${what})`, async () => {
      write(node, 100);
      await node.timelines.get(id(1)).flush();
      await branch(node, 2, model.lastRecordLsn);
      assert(await node.remote.settled());
      const uploadedLsn = node.timelines.get(id(1)).remoteConsistentLsn;
      write(node, 100);
      await node.close();
      const path = join(root, 'a/timelines', id(1), 'index');
      const index = readFileSync(path);
      index[100]! ^= 1;
      writeFileSync(path, index);
      if (what === 'empty') await plain.deleteMany(await names(''));
      if (what === 'unavailable') store.plan = () => ({ kind: 'error', errorKind: 'transient' });
      await start('a');
      if (what === 'unavailable') {
        assert.throws(() => node.timelines.get(id(1)), { code: 'internal', message: /is corrupt/ });
        await node.abandon();
        store.plan = () => undefined;
        await start('a');
      }
      assert(node.timelines.get(id(1)).lastRecordLsn >= uploadedLsn, 'what is not in the store comes from WAL');
      catchUp(node);
      await assertRight(node);
      assert.equal(node.timelines.get(id(2)).ancestor, node.timelines.get(id(1)));
      await node.timelines.get(id(1)).flush();
      assert(await node.remote.settled());
    });
  }

  test('an upload takes effect even if the local copy of its index cannot be written', async () => {
    const timeline = node.timelines.get(id(1));
    const place = join(timeline.directory, 'remote.partial');
    // A directory now occupies the path of the temporary file for the index's local copy. Writing that copy therefore
    // fails, as it would on a full disk.
    mkdirSync(place);
    write(node, 300);
    await timeline.flush();
    assert(await node.remote.settled());
    assert.equal(timeline.remoteConsistentLsn, timeline.diskConsistentLsn);
    await assertNoOrphans();
    rmSync(place, { recursive: true });
    await node.close();
    await start('a');
    write(node, 300);
    await node.timelines.get(id(1)).flush();
    assert(await node.remote.settled());
    await assertNoOrphans();
    await assertRight(node);
  });

  test('a deletion queued just as the control plane confirms the generation still runs', async () => {
    await node.close();
    let gate = Promise.withResolvers<void>();
    class HeldStore extends FaultyStore {
      override async put(name: string, bytes: Uint8Array, options?: PutOptions): Promise<void> {
        await super.put(name, bytes, options);
        if (name.endsWith('-deleted')) await gate.promise;
      }
    }
    await start('a', { store: new HeldStore(remoteStore(plain)) });
    for (let steps = 0; steps < 24; steps++) {
      gate = Promise.withResolvers<void>();
      generations.isLatest = () => Promise.resolve(true);
      await branch(node, 100 + steps, LSN);
      assert(await node.remote.settled());
      const deletion = node.timelines.delete(id(100 + steps));
      generations.isLatest = () => {
        let comes = Promise.resolve();
        for (let step = 0; step < steps; step++) comes = comes.then(() => {});
        void comes.then(() => gate.resolve());
        return Promise.resolve(true);
      };
      write(node, 10);
      await node.timelines.get(id(1)).flush();
      await deletion;
      assert(await node.remote.settled(5_000), `after ${steps} steps`);
    }
  });

  test('local layers stay within the cache limit, and evicted layers are fetched on demand', async () => {
    await node.close();
    await start('a', { cacheBytes: 10_000 });
    for (let i = 0; i < 3; i++) {
      write(node, 1000);
      await node.timelines.get(id(1)).flush();
    }
    assert(await node.remote.settled());
    const localBytes = (): number => {
      const directory = join(root, 'a/timelines', id(1));
      return readdirSync(directory)
        .filter((name) => name.includes('__'))
        .reduce((sum, name) => sum + statSync(join(directory, name)).size, 0);
    };
    assert(localBytes() > 15_000, String(localBytes()));
    await node.eviction.run();
    await node.eviction.run();
    assert(localBytes() <= 10_000, String(localBytes()));
    await assertRight(node);
    assert(localBytes() > 15_000);
    await node.eviction.run();
    await node.eviction.run();
    assert(localBytes() <= 10_000);
    // During a store outage, reads of evicted layers fail, and layers that are not uploaded stay on disk.
    store.plan = () => ({ kind: 'error', errorKind: 'transient' });
    await assert.rejects(node.scan(id(1), ALL_KEYS, model.lastRecordLsn), { code: 'unavailable' });
    write(node, 1000);
    await node.timelines.get(id(1)).flush();
    await sleep(20);
    await node.eviction.run();
    await node.eviction.run();
    assert(localBytes() > 5_000, 'what is not in the store stays');
    store.plan = () => undefined;
    await sleep(1_100); // Wait out the delay before a failed layer download is retried.
    await assertRight(node);
    assert(await node.remote.settled());
  });

  const fork = { spc: 1663, db: 5, rel: 9, fork: 0 };
  const page = (blk: number): Promise<Buffer> =>
    readWithRepair(() => node.timelines.get(id(9)).getPages(fork, blk, 1, LSN), node.timelines.repair);
  const largeLayer = (): LayerFile => [...node.timelines.get(id(9)).layerMap.all()][0]!;

  /** Imports timeline 9 as one layer of 5 MB, uploads it, and stops the pageserver. Returns the pages of `fork`. */
  async function uploadLargeLayer(): Promise<Buffer[]> {
    const request = { tenantId: TENANT, timelineId: id(9), pgVersion: 17, lsn: LSN, recordLsn: LSN - RECORD } as const;
    const blocks = Array.from({ length: 600 }, () => randomBytes(8192));
    await node.timelines.import(request, async (target) => {
      target.put(relationSizeKey(1663, 5, 9, 0), Buffer.from([600 & 255, 600 >> 8, 0, 0]));
      for (const [blk, image] of blocks.entries()) {
        target.put(relationBlockKey(1663, 5, 9, 0, blk), image);
        await target.drain();
      }
    });
    await node.close();
    return blocks;
  }

  test('read-ahead starts the downloads of all layers that a page may need, and changes no result', async () => {
    for (let layer = 0; layer < 4; layer++) {
      write(node, 50);
      await node.timelines.get(id(1)).flush();
    }
    await node.close();
    await start('b');
    const timeline = node.timelines.get(id(1));
    const layers = [...timeline.layerMap.all()].filter(({ description }) => description.lsnStart > LSN);
    assert.deepEqual(
      layers.map(({ isLocal }) => isLocal),
      [false, false, false, false],
    );
    timeline.readAhead({ ...fork, rel: 1 }, 7, 1, timeline.lastRecordLsn);
    await waitUntil(() => layers.every(({ isLocal }) => isLocal), 'the layers are downloaded', 10_000);
    await assertRight(node);
  });

  test('a large layer is downloaded in parts at first, and completely after many reads', async ({ mock }) => {
    const blocks = await uploadLargeLayer();
    await start('b', { piecesFromBytes: 1_000_000, cacheBytes: 500_000 });
    assert(await node.remote.settled());
    store.calls.length = 0;
    assert.deepEqual(await page(300), blocks[300]);
    assert(store.calls.every(({ operation }) => operation === 'getRange'));
    assert(store.calls.length <= 4, `${store.calls.length} pieces`);
    const callCount = store.calls.length;
    assert.deepEqual(await page(301), blocks[301]);
    assert.equal(store.calls.length, callCount);
    const files = (): string[] => readdirSync(join(root, 'b/timelines', id(9))).filter((name) => name.includes('__'));
    assert.match(files().join(), /^[^,]*\.pieces$/);
    await node.eviction.run();
    await node.eviction.run();
    assert.deepEqual(files(), [], 'pieces are evicted as layers are');
    const getRange = mock.method(plain, 'getRange');
    for (let blk = 100; blk < 400; blk += 7) assert.deepEqual(await page(blk), blocks[blk]);
    await waitUntil(() => largeLayer().isLocal, 'the whole layer is downloaded');
    const downloadedBytes = getRange.mock.calls.reduce((sum, { arguments: [, from, to] }) => sum + to - from, 0);
    assert.equal(downloadedBytes, largeLayer().description.sizeBytes, 'each byte is downloaded once');
    assert(store.calls.every(({ operation }) => operation !== 'getToFile'));
    for (let blk = 0; blk < 600; blk++) assert.deepEqual(await page(blk), blocks[blk]);
    assert.match(files().join(), /^[^,.]*$/);
    // Check that read-ahead downloads the pieces of several pages at once, and each piece only once.
    await start('d', { piecesFromBytes: 1_000_000 });
    assert.deepEqual(await page(599), blocks[599]);
    store.calls.length = 0;
    const scattered = [45, 46, 140, 270, 400];
    for (const blk of [...scattered, ...scattered]) node.timelines.get(id(9)).readAhead(fork, blk, 1, LSN);
    const rangeCount = (): number => store.calls.filter(({ operation }) => operation === 'getRange').length;
    await waitUntil(() => rangeCount() >= 4, 'the pieces are requested before any read waits for them');
    assert.deepEqual(
      await Promise.all(scattered.map(page)),
      scattered.map((blk) => blocks[blk]),
    );
    assert.equal(rangeCount(), 4);
    // Check that a restart after a crash discards a partly downloaded layer.
    await start('c', { piecesFromBytes: 1_000_000 });
    assert.deepEqual(await page(5), blocks[5]);
    await node.abandon();
    await start('c', { piecesFromBytes: 1_000_000 });
    assert.deepEqual(readdirSync(join(root, 'c/timelines', id(9))).sort(), ['index', 'remote']);
    assert.deepEqual(await page(5), blocks[5]);
  });

  for (const damage of ['missing', 'corrupt']) {
    test(`a ${damage} object is not reported as restored when only pieces of its layer are on the disk`, async () => {
      const blocks = await uploadLargeLayer();
      const { name } = (await listTimelineObjects(plain, TENANT, id(9))).layers[0]!;
      await start('b', { piecesFromBytes: 1_000_000 });
      assert.deepEqual(await page(300), blocks[300]);
      assert(await node.remote.settled());
      if (damage === 'missing') await plain.delete(name);
      else await plain.put(name, (await plain.get(name)).fill(0, 1000, 2000));
      const restoring = { remote: node.remote, repair: node.timelines.repair, log: silent };
      const lost = await restoreTimeline(restoring, node.timelines.get(id(9)), new Set([name]));
      assert.partialDeepStrictEqual(lost, [{ name }]);
    });
  }

  test('a directory as the object store hard-links a large layer after a few reads', async () => {
    const blocks = await uploadLargeLayer();
    await start('b', { store: plain, piecesFromBytes: 1_000_000 });
    for (let blk = 100; blk < 400; blk += 7) assert.deepEqual(await page(blk), blocks[blk]);
    await waitUntil(() => largeLayer().isLocal, 'the whole layer is on the disk');
    assert.equal(statSync(largeLayer().path).nlink, 2);
  });

  test('compaction downloads input layers that are not on the local disk', async () => {
    for (let i = 0; i < 3; i++) {
      write(node, 200);
      await node.timelines.get(id(1)).flush();
    }
    await node.timelines.compaction.settled();
    await node.close();
    const empty = await start('b');
    for (let i = 0; i < 12; i++) {
      write(empty, 100);
      await empty.timelines.get(id(1)).flush();
    }
    await empty.timelines.compaction.settled();
    assert(empty.timelines.get(id(1)).index.layers.length < 8, 'it was compacted');
    assert(await empty.remote.settled());
    await assertRight(empty);
    await assertNoOrphans();
  });

  test('a pageserver that starts with an empty disk finds all 1,000 uploaded branches', async () => {
    write(node, 100);
    for (let n = 2; n < 1002; n += 50) {
      await Promise.all(Array.from({ length: 50 }, (_, i) => branch(node, n + i, LSN + 80)));
    }
    await node.close();
    const empty = await start('b');
    assert.equal([...empty.timelines.all()].length, 1001);
    assert.deepEqual(await empty.scan(id(777), ALL_KEYS, LSN + 80), model.scan(ALL_KEYS, LSN + 80));
  });

  test('an object store on the same file system hard-links layers instead of copying them', async () => {
    await node.close();
    rmSync(root, { recursive: true });
    plain = await FileSystemStore.open(join(root, 'store'));
    await start('a', { store: plain });
    const request = { tenantId: TENANT, timelineId: id(1), pgVersion: 17, lsn: LSN, recordLsn: LSN - RECORD } as const;
    await node.timelines.import(request, async (target) => {
      target.put(relationSizeKey(1663, 5, 1, 0), encodeCountImage(40).subarray(1));
      await target.drain();
    });
    const timeline = node.timelines.get(id(1));
    const path = layerPath(timeline.directory, timeline.index.layers[0]!);
    assert.equal(statSync(path).nlink, 2);
    await node.close();
    const empty = await start('b', { store: plain });
    assert.equal((await empty.scan(id(1), ALL_KEYS, LSN)).length, 1);
    assert.equal(statSync(path).nlink, 3);
  });
});
