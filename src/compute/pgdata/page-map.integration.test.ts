import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { closeSync, existsSync, mkdtempSync, openSync, readFileSync, rmSync, statSync, truncateSync } from 'node:fs';
import { writeFileSync, writeSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import * as fc from 'fast-check';
import {
  countPresentPages,
  createPageMap,
  createSparseRelationFiles,
  markLocalPages,
  pageMapCrc,
  readCacheUse,
  readPageMap,
  sealPageMap,
  type RelationFork,
  reusePageMap,
} from './page-map.ts';

const TIMELINE = '00112233445566778899aabbccddeeff';
const root = mkdtempSync(join(tmpdir(), 'strata-page-map-'));
const path = join(root, 'map');
after(() => rmSync(root, { recursive: true, force: true }));

const table: RelationFork = { spc: 1663, db: 5, rel: 16384, fork: 0, blocks: 131_072 + 3 };
const unlogged: RelationFork = { spc: 1663, db: 5, rel: 16390, fork: 0, blocks: 2, source: { rel: 16390, fork: 3 } };
const empty: RelationFork = { spc: 1664, db: 0, rel: 1262, fork: 2, blocks: 0 };

function create(relations: readonly RelationFork[]): void {
  createPageMap(path, { startLsn: 0x1_2345_6789, timelineId: TIMELINE, relations });
}

function damage(change: (bytes: Buffer) => void): void {
  const bytes = readFileSync(path);
  change(bytes);
  writeFileSync(path, bytes);
}

test("the page map's bytes match the documented format", () => {
  create([unlogged]);
  const bytes = readFileSync(path);
  const tableEnd = 128 + 48 + 16 * 4;
  assert.equal(bytes.toString('latin1', 0, 8), 'STRPGMAP');
  assert.equal(bytes.readUInt32LE(8), 1);
  assert.equal(bytes.readBigUInt64LE(16), 0x1_2345_6789n);
  assert.equal(bytes.readBigUInt64LE(24), BigInt(bytes.length));
  assert.deepEqual(
    [bytes.readUInt32LE(32), bytes.readUInt32LE(36), bytes.readUInt32LE(40), bytes.readUInt32LE(44)],
    [1, 16, 131_072, 8192],
  );
  // The page map's header, entries and index end at byte 240. The next section starts at the next multiple of 64.
  assert.equal(bytes.readBigUInt64LE(48), 256n);
  assert.equal(bytes.readBigUInt64LE(56), 448n);
  assert.equal(bytes.readBigUInt64LE(104), 320n);
  assert.equal(bytes.toString('hex', 80, 96), TIMELINE);
  const fields = Array.from({ length: 8 }, (_, i) => bytes.readUInt32LE(128 + i * 4));
  assert.deepEqual(fields, [1663, 5, 16390, 0, 0, 16390, 3, 2]);
  assert.equal(bytes.readBigUInt64LE(160), 448n);
  assert.equal(bytes.length, 512);
  assert.ok(bytes.subarray(tableEnd).every((byte) => byte === 0));
});

test('a page map has two entries for a relation fork over 1 GiB, and none for an empty fork', () => {
  create([table, unlogged, empty]);
  const map = readPageMap(path);
  assert.equal(map.startLsn, 0x1_2345_6789);
  assert.equal(map.timelineId, TIMELINE);
  assert.deepEqual(
    map.entries.map((entry) => [entry.rel, entry.segment, entry.blocks, entry.sourceRel, entry.sourceFork, entry.gone]),
    [
      [16384, 0, 131_072, 16384, 0, false],
      [16384, 1, 3, 16384, 0, false],
      [16390, 0, 2, 16390, 3, false],
    ],
  );
  assert.deepEqual(countPresentPages(path), { present: 0, total: 131_077 });
});

test('a page map for files that are created on first use has entries for empty forks too', () => {
  createPageMap(path, { startLsn: 1, timelineId: TIMELINE, relations: [table, empty], filesOnFirstUse: true });
  const map = readPageMap(path);
  assert.equal(map.filesOnFirstUse, true);
  assert.equal(readFileSync(path).readUInt32LE(96), 1);
  assert.deepEqual(
    map.entries.map((entry) => [entry.rel, entry.segment, entry.blocks]),
    [
      [16384, 0, 131_072],
      [16384, 1, 3],
      [1262, 0, 0],
    ],
  );
  damage((bytes) => [3, 2, 1].forEach((name, i) => bytes.writeUInt32LE(name, map.namesOffset + i * 4)));
  assert.equal(reusePageMap(path, { timelineId: TIMELINE }).kind, 'ready');
  assert.deepEqual(
    [0, 1, 2].map((i) => readFileSync(path).readUInt32LE(map.namesOffset + i * 4)),
    [0, 2, 1],
  );
  assert.deepEqual(
    readPageMap(path).entries.map((entry) => entry.gone),
    [false, false, true],
  );
});

test('any set of relation forks can be written to a page map and read back unchanged', async () => {
  const shape = {
    spc: fc.constantFrom(1663, 1664, 70_000),
    db: fc.integer({ min: 0, max: 0xffff_ffff }),
    rel: fc.integer({ min: 1, max: 0xffff_ffff }),
    fork: fc.integer({ min: 0, max: 3 }),
    blocks: fc.integer({ min: 1, max: 400 }),
  };
  const fork = fc.record(shape, { noNullPrototype: true });
  await fc.assert(
    fc.property(
      fc.uniqueArray(fork, { maxLength: 60, selector: (each) => `${each.spc}/${each.db}/${each.rel}/${each.fork}` }),
      (relations) => {
        create(relations);
        const { entries } = readPageMap(path);
        assert.deepEqual(
          entries.map(({ spc, db, rel, fork, blocks }) => ({ spc, db, rel, fork, blocks })),
          relations,
        );
        let end = 0;
        for (const entry of entries) {
          assert.ok(entry.statesOffset >= end && entry.statesOffset % 64 === 0);
          end = entry.statesOffset + entry.blocks;
        }
        assert.ok(end <= statSync(path).size);
      },
    ),
    { numRuns: 50 },
  );
});

test('reusing a page map resets pages with interrupted fetches to absent, and no others', () => {
  create([table, unlogged]);
  const [first, second] = readPageMap(path).entries;
  damage((bytes) => {
    bytes[first!.statesOffset] = 2;
    bytes[first!.statesOffset + 1] = 1;
    bytes[first!.statesOffset + 2] = 3;
    bytes[second!.statesOffset + 2] = 1;
  });
  assert.equal(reusePageMap(path, { timelineId: TIMELINE }).kind, 'ready');
  const bytes = readFileSync(path);
  assert.deepEqual([...bytes.subarray(first!.statesOffset, first!.statesOffset + 4)], [2, 0, 0, 0]);
  assert.equal(bytes[second!.statesOffset + 2], 0);
  assert.equal(countPresentPages(path).present, 1);
});

test('reusing a page map recounts the cached pages', () => {
  create([table]);
  const [entry] = readPageMap(path).entries;
  damage((bytes) => [2, 6, 14, 18, 1, 3].forEach((state, i) => (bytes[entry!.statesOffset + i] = state)));
  assert.equal(reusePageMap(path, { timelineId: TIMELINE }).kind, 'ready');
  assert.deepEqual(readCacheUse(path), { pages: 3, hits: 0, misses: 0, evictions: 0, borrowed: 0, writtenBeyond: 0 });
  assert.equal(countPresentPages(path).present, 4);
});

test('a reused page map still fetches absent pages at the LSN that the last Postgres used', () => {
  create([table]);
  damage((bytes) => bytes.writeBigUInt64LE(0x2_0000_0000n, Number(bytes.readBigUInt64LE(104)) + 16));
  for (let round = 0; round < 2; round++) {
    const reuse = reusePageMap(path, { timelineId: TIMELINE });
    assert.ok(reuse.kind === 'ready' && reuse.map.startLsn === 0x2_0000_0000);
  }
});

test('a growable page map reserves sparse space for each logged relation file to reach 1 GiB', () => {
  createPageMap(path, { startLsn: 1, timelineId: TIMELINE, relations: [table, unlogged], grows: true });
  const { entries, furtherEntries } = readPageMap(path);
  const [first, second, third] = entries.map((entry) => entry.statesOffset);
  assert.deepEqual([second! - first!, third! - second!], [131_072, 131_072]);
  assert.equal(statSync(path).size, third! + 64 + furtherEntries * 131_072);
  assert.ok(statSync(path).blocks * 512 < 2 * 1024 ** 2);
  for (const grows of [true, false]) assert.equal(reusePageMap(path, { timelineId: TIMELINE, grows }).kind, 'ready');
});

test('a compact page map reserves room to grow user tables and large objects, not catalogs', () => {
  const relations = [1259, 2613, 16_384].map((rel) => ({ ...table, rel, blocks: 10 }));
  createPageMap(path, { startLsn: 1, timelineId: TIMELINE, relations, grows: true, isCompact: true });
  const { entries, furtherEntries } = readPageMap(path);
  const [first, second, third] = entries.map((entry) => entry.statesOffset);
  assert.deepEqual([second! - first!, third! - second!, furtherEntries], [64, 131_072, 1024]);
  assert.equal(reusePageMap(path, { timelineId: TIMELINE }).kind, 'ready');
});

test('a wake verifies and resets all page states that are in use, in a page map with many entries', () => {
  const relations: RelationFork[] = Array.from({ length: 5000 }, (_, at) => ({
    ...table,
    rel: 20_000 + at,
    blocks: 4,
  }));
  relations[10] = { ...relations[10]!, shared: { firstPage: 0, blocks: 4, changed: [[1, 2]] } };
  const options = { startLsn: 1, timelineId: TIMELINE, baseId: 'b'.repeat(32), filesOnFirstUse: true, grows: true };
  createPageMap(path, { ...options, relations, isCompact: true });
  markLocalPages(path, new Set([20_020]), () => [[0, 4]]);
  const { entries, namesOffset, marksOffset } = readPageMap(path);
  const write = (offset: number, ...bytes: number[]): void => {
    const file = openSync(path, 'r+');
    writeSync(file, Buffer.from(bytes), 0, bytes.length, offset);
    closeSync(file);
  };
  // The shim has created two files. One has two present pages and an interrupted claim.
  for (const number of [30, 40]) write(namesOffset + number * 4, 2);
  write(entries[30]!.statesOffset, 2, 6, 1);
  sealPageMap(path);
  assert.equal(reusePageMap(path, { timelineId: TIMELINE }).kind, 'ready');
  assert.equal(readCacheUse(path)!.pages, 2);
  sealPageMap(path);
  const offsets = [entries[10]!.statesOffset + 1, entries[20]!.statesOffset, marksOffset! + 10];
  for (const offset of [...offsets, entries[30]!.statesOffset, entries[30]!.statesOffset + 2]) {
    const crc = pageMapCrc(path);
    write(offset, 0);
    assert.notEqual(pageMapCrc(path), crc, `byte ${offset}`);
  }
  const crc = pageMapCrc(path);
  for (const number of [40, 50]) write(entries[number]!.statesOffset, 2);
  assert.equal(pageMapCrc(path), crc, 'the states of unused entries are not read');
});

test('reusePageMap rejects a fixed-size page map if a growable one is required', () => {
  create([table]);
  assert.equal(reusePageMap(path, { timelineId: TIMELINE, grows: true }).kind, 'unusable');
});

test('reusePageMap reports a corrupt or unsupported page map as unusable, with the reason', () => {
  const refusals: [(bytes: Buffer) => void, RegExp][] = [
    [(bytes) => bytes.write('X', 0), /not a page map/],
    [(bytes) => bytes.writeUInt32LE(9, 8), /version 9/],
    [(bytes) => bytes.writeUInt32LE(77, 128 + 28), /checksum/],
    [(bytes) => (bytes[bytes.length - 64] = 9), /state 9/],
  ];
  for (const [change, reason] of refusals) {
    create([unlogged]);
    damage(change);
    const reuse = reusePageMap(path, { timelineId: TIMELINE });
    assert.ok(reuse.kind === 'unusable' && reason.test(reuse.reason), JSON.stringify(reuse));
  }
  create([unlogged]);
  assert.equal(reusePageMap(path, { timelineId: 'f'.repeat(32) }).kind, 'unusable');
  truncateSync(path, statSync(path).size - 1);
  assert.equal(reusePageMap(path, { timelineId: TIMELINE }).kind, 'unusable');
  assert.equal(reusePageMap(join(root, 'missing'), { timelineId: TIMELINE }).kind, 'unusable');
});

test('relation files are created sparse, at full length, and split into segments', () => {
  const dataDir = join(root, 'data');
  createSparseRelationFiles(dataDir, 17, [table, unlogged, empty]);
  assert.equal(statSync(join(dataDir, 'base/5/16384')).size, 2 ** 30);
  assert.equal(statSync(join(dataDir, 'base/5/16384.1')).size, 3 * 8192);
  assert.equal(statSync(join(dataDir, 'base/5/16390')).size, 2 * 8192);
  assert.equal(statSync(join(dataDir, 'global/1262_vm')).size, 0);
  assert.ok(!existsSync(join(dataDir, 'base/5/16384.2')));
  assert.ok(Number(execFileSync('du', ['-sk', dataDir], { encoding: 'utf8' }).split('\t')[0]) < 100);
});
