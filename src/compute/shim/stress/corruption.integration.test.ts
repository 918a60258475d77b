/** Corrupts a base or a compute's own files, and reads them through the shim in each of the ways that it supports. */
import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { mkdtempSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { after, before, test } from 'node:test';
import { promisify } from 'node:util';
import { shimEnvironment, TEST_TIMELINE, TEST_TOKEN } from '../../../../test/harness/shim-cluster.ts';
import { TestPageServer } from '../../../../test/harness/shim-page-server.ts';
import { BLOCK_SIZE } from '../../../postgres/page-size.ts';
import { BASE_HEADER_BYTES, createBaseFiles, isBaseOpen, shareForks } from '../../pgdata/base-files.ts';
import { checksumFileOf, pageChecksum } from '../../pgdata/page-checksums.ts';
import { createPageMap, createRelationDirectories, reusePageMap } from '../../pgdata/page-map.ts';
import { buildShim } from '../build.ts';

const PATH = 'base/5/16384';
const FILE = { spc: 1663, db: 5, rel: 16384, fork: 0, segment: 0 };
const BLOCKS = 64;
const [START_LSN, KEPT_LSN] = [100, 200];
const READERS = ['pages', 'unaligned', 'vectors', 'prefetched', 'copy_file_range', 'sendfile', 'stdio'];

const root = mkdtempSync(join(tmpdir(), 'strata-corruption-'));
const program = join(root, 'read-file');
const run = promisify(execFile);
const contents = new Map([START_LSN, KEPT_LSN].map((lsn) => [lsn, randomPages(lsn)]));
const [original, changed] = [contents.get(START_LSN)!, contents.get(KEPT_LSN)!];
const server = new TestPageServer(({ lsn, blk, count }) => blocksOf(contents.get(lsn)!, blk, count), {
  token: TEST_TOKEN,
});
let shim: string;

before(async () => {
  shim = await buildShim(root);
  await run('cc', ['-Wall', '-Wextra', '-Werror', '-o', program, join(import.meta.dirname, 'read-file.c')]);
  await server.start();
});

after(async () => {
  await server.stop();
  rmSync(root, { recursive: true, force: true });
});

const CORRUPTIONS: Record<string, (bytes: Buffer) => Buffer> = {
  zeroed: (bytes) => bytes.fill(0, 3 * BLOCK_SIZE, 13 * BLOCK_SIZE),
  torn: (bytes) => bytes.fill(0, 5.5 * BLOCK_SIZE, 6 * BLOCK_SIZE),
  flipped: (bytes) => bytes.fill(bytes.at(-1)! ^ 0x80, bytes.length - 1),
  garbage: (bytes) => randomBytes(bytes.length),
  swapped: (bytes) => Buffer.concat([blocksOf(bytes, 1, 1), blocksOf(bytes, 0, 1), blocksOf(bytes, 2, BLOCKS)]),
  outdated: (bytes) => bytes.fill(blocksOf(randomPages(1), 0, 1), 7 * BLOCK_SIZE, 8 * BLOCK_SIZE),
  'cut within a page': (bytes) => bytes.subarray(0, -100),
};

for (const reader of READERS) {
  test(`corrupt pages in a base are refetched from the pageserver (${reader})`, async () => {
    for (const [name, corruption] of Object.entries(CORRUPTIONS)) {
      const base = await filledBase();
      change(join(base.directory, 'pages'), corruption);
      assert((await createCompute(base).read(reader)).equals(original), name);
      // Skip this check for the stdio reader, for which the shim fetches all of a file's pages up front.
      if (reader !== 'stdio') assert.equal(isBaseOpen(base.directory), false, name);
    }
  });

  test(`a corrupt page in a kept cache is refetched with its latest contents (${reader})`, async () => {
    const compute = createCompute();
    await compute.write(changed);
    compute.restart();
    for (const [name, corruption] of Object.entries(CORRUPTIONS)) {
      change(compute.path, corruption);
      assert((await compute.read(reader)).equals(changed), name);
      assert(readFileSync(compute.path).equals(changed), `${name}: the file is repaired`);
    }
  });
}

test('the shim returns no wrong page from a base whose header or page metadata is corrupt', async () => {
  const checksums = BASE_HEADER_BYTES + BLOCKS;
  const unfilled = createBase();
  change(join(unfilled.directory, 'states'), (bytes) => bytes.fill(2, BASE_HEADER_BYTES, checksums));
  const otherLsn = createBase();
  contents.set(START_LSN - 8, randomPages(1));
  change(join(otherLsn.directory, 'states'), (bytes) => bytes.fill(START_LSN - 8, 16, 17));
  const zeroed = await filledBase();
  change(join(zeroed.directory, 'states'), (bytes) => bytes.fill(0, checksums));
  change(join(zeroed.directory, 'pages'), (bytes) => bytes.fill(0));
  const swapped = await filledBase();
  change(join(swapped.directory, 'states'), (bytes) => {
    bytes.writeBigUInt64BE(bytes.readBigUInt64LE(checksums), checksums);
    bytes.subarray(checksums, checksums + 8).swap32();
    return bytes;
  });
  change(join(swapped.directory, 'pages'), CORRUPTIONS['swapped']!);
  for (const [name, base] of Object.entries({ unfilled, otherLsn, zeroed, swapped })) {
    assert((await createCompute(base).read()).equals(original), name);
  }
});

test('a running compute fetches its corrupt pages again, and not its intact pages', async () => {
  const compute = createCompute();
  await compute.read();
  const fetched = server.pageCount;
  change(compute.path, CORRUPTIONS['zeroed']!);
  assert((await compute.read()).equals(original));
  assert.equal(server.pageCount - fetched, 10);
});

test('reads of a locally modified page that is corrupt fail until the compute restarts', async () => {
  const compute = createCompute();
  await compute.write(changed);
  change(compute.path, CORRUPTIONS['zeroed']!);
  for (const reader of READERS) await assert.rejects(compute.read(reader), /changed since the start/, reader);
  compute.restart();
  assert((await compute.read()).equals(changed));
});

test('a corrupt checksum never makes the shim replace a modified page with an older version', async () => {
  const corruptions = [(bytes: Buffer) => bytes.fill(0), CORRUPTIONS['garbage']!, () => Buffer.alloc(0)];
  for (const corruption of corruptions) {
    const compute = createCompute();
    await compute.write(changed);
    change(compute.checksums, corruption);
    await assert.rejects(compute.read(), /changed since the start/);
    compute.restart();
    change(compute.path, CORRUPTIONS['zeroed']!);
    assert((await compute.read()).equals(changed));
  }
});

test('a corrupt page of an unlogged relation fails its read', async () => {
  const compute = createCompute();
  writeFileSync(`${compute.path}_init`, '');
  await compute.write(changed);
  compute.restart();
  assert((await compute.read()).equals(changed));
  truncateSync(compute.path, BLOCK_SIZE);
  truncateSync(compute.path, changed.length);
  await assert.rejects(compute.read(), /unlogged relation/);
});

test("zero pages left by a write past the end of a file pass the shim's checksum check", async () => {
  const compute = createCompute();
  const page = blocksOf(changed, 0, 1);
  await compute.write(page, BLOCKS + 600);
  assert((await compute.read()).equals(Buffer.concat([original, Buffer.alloc(600 * BLOCK_SIZE), page])));
});

test("the agent and the shim's fast and portable code compute the same page checksums", async () => {
  const pages = [Buffer.alloc(BLOCK_SIZE), Buffer.alloc(BLOCK_SIZE, 0xff), randomBytes(BLOCK_SIZE)];
  writeFileSync(join(root, 'samples'), Buffer.concat(pages));
  const { stdout } = await run(program, ['checksums', join(root, 'samples')]);
  assert.equal(stdout, pages.map((page) => `${pageChecksum(page)} ${pageChecksum(page)}\n`).join(''));
});

function randomPages(lsn: number): Buffer {
  const bytes = randomBytes(BLOCKS * BLOCK_SIZE);
  for (let at = 0; at < bytes.length; at += BLOCK_SIZE) bytes.fill(0, at, at + 8).writeUInt32LE(lsn, at + 4);
  return bytes;
}

function blocksOf(bytes: Buffer, first: number, count: number): Buffer {
  return bytes.subarray(first * BLOCK_SIZE, (first + count) * BLOCK_SIZE);
}

function change(path: string, corruption: (bytes: Buffer) => Buffer): void {
  writeFileSync(path, corruption(readFileSync(path)));
}

type TestBase = ReturnType<typeof createBase>;

function createBase() {
  const directory = join(root, randomBytes(16).toString('hex'));
  const point = { timelineId: TEST_TIMELINE, lsn: START_LSN, stamp: '' };
  const forks = [{ ...FILE, blocks: BLOCKS }];
  const description = createBaseFiles(directory, { projectId: 'project', point }, forks);
  return { directory, relations: shareForks(directory, description, forks, new Uint32Array()) };
}

async function filledBase(): Promise<TestBase> {
  const base = createBase();
  await createCompute(base).read();
  assert(isBaseOpen(base.directory));
  return base;
}

function createCompute(base?: TestBase) {
  const dataDir = mkdtempSync(join(root, 'compute-'));
  const pageMap = `${dataDir}.map`;
  const relations = base?.relations ?? [{ ...FILE, blocks: BLOCKS }];
  const baseId = base && basename(base.directory);
  createPageMap(pageMap, { startLsn: START_LSN, timelineId: TEST_TIMELINE, relations, baseId, filesOnFirstUse: true });
  createRelationDirectories(dataDir, 17, relations);
  const extra = { PATH: '/usr/bin:/bin', ...(base && { STRATA_BASE: base.directory }) };
  const options = { cwd: dataDir, env: shimEnvironment({ shim, dataDir, pageMap, port: server.port, extra }) };
  const copy = `${dataDir}.copy`;
  return {
    path: join(dataDir, PATH),
    checksums: checksumFileOf(pageMap, FILE),
    async read(reader = 'pages'): Promise<Buffer> {
      await run(program, [reader, PATH, copy], options);
      return readFileSync(copy);
    },
    async write(bytes: Buffer, block = 0): Promise<void> {
      writeFileSync(copy, bytes);
      await run('dd', [`if=${copy}`, `of=${PATH}`, `bs=${BLOCK_SIZE}`, `seek=${block}`, 'conv=notrunc'], options);
    },
    restart(): void {
      assert.equal(reusePageMap(pageMap, { timelineId: TEST_TIMELINE, lsn: KEPT_LSN }).kind, 'ready');
    },
  };
}
