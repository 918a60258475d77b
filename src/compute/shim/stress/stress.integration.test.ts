import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import {
  closeSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readFileSync,
  readSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { basename, join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { slow } from '../../../../test/extent.ts';
import type { PageRange } from '../../../api/pages.ts';
import { BLOCKS_PER_SEGMENT, type Forks } from '../../../postgres/relation.ts';
import { BLOCK_SIZE } from '../../../postgres/page-size.ts';
import {
  allocatedBaseBytes,
  BASE_HEADER_BYTES,
  closeBase,
  createBaseFiles,
  limitBase,
  shareForks,
} from '../../pgdata/base-files.ts';
import { writeChecksums } from '../../pgdata/page-checksums.ts';
import {
  createPageMap,
  createRelationDirectories,
  createSparseRelationFiles,
  readCacheUse,
  type RelationFork,
  reusePageMap,
} from '../../pgdata/page-map.ts';
import { buildNativeLibrary } from '../../../base/native-library.ts';
import { buildShim, SHIM_SOURCES } from '../build.ts';
import { shimEnvironment, TEST_TIMELINE, TEST_TOKEN } from '../../../../test/harness/shim-cluster.ts';
import { waitUntil } from '../../../../test/harness/platform.ts';
import { type Fault, TestPageServer } from '../../../../test/harness/shim-page-server.ts';

const PATH = 'base/5/16384';
const RELATION = { spc: 1663, db: 5, rel: 16384, fork: 0 };
const ROUND_MS = 300;
const BASE_LSN = 50;
const root = mkdtempSync(join(tmpdir(), 'strata-stress-'));
let shim: string;
let program: string;
let lateReads: string;
let tornWrites: string;

before(async () => {
  shim = await buildShim(root);
  program = join(root, 'stress');
  const source = join(import.meta.dirname, 'stress.c');
  const flags = ['-std=gnu11', '-O1', '-Wall', '-Wextra', '-Werror'];
  await promisify(execFile)('cc', [...flags, '-o', program, source, '-lpthread']);
  lateReads = join(root, 'late-reads.so');
  tornWrites = join(root, 'torn-writes.so');
  for (const library of [lateReads, tornWrites]) {
    const input = join(import.meta.dirname, `${basename(library, '.so')}.c`);
    await promisify(execFile)('cc', [...flags, '-fPIC', '-shared', '-o', library, input]);
  }
});

after(() => rmSync(root, { recursive: true, force: true }));

/** Returns the contents that the requested pages have before any write, in the pattern that stress.c verifies. */
function originalPages(range: PageRange): Buffer {
  assert.deepEqual(
    { spc: range.spc, db: range.db, rel: range.rel, fork: range.fork, lsn: range.lsn },
    { ...RELATION, lsn: 100 },
  );
  const words = new Uint32Array((range.count * BLOCK_SIZE) / 4);
  for (let page = 0; page < range.count; page++) {
    const block = Math.imul(range.blk + page, 2654435761);
    const at = (page * BLOCK_SIZE) / 4;
    words[at + 1] = 1;
    for (let i = 2; i < BLOCK_SIZE / 4; i++) words[at + i] = block ^ i;
  }
  return Buffer.from(words.buffer);
}

/** Whether the block changed between the base's LSN and the LSN at which the computes under test start. */
const isChanged = (block: number): boolean => block % 41 < 2 || block % 1000 > 500;

/**
 * Makes the test pageserver serve two versions of the file. A request at `BASE_LSN` gets an older version, which
 * differs in the blocks that `isChanged` selects. Any other request is passed to `atStart`.
 */
function withBasePages(atStart: (range: PageRange) => Buffer): (range: PageRange) => Buffer {
  return (range) => {
    if (range.lsn !== BASE_LSN) return atStart(range);
    const pages = originalPages({ ...range, lsn: 100 });
    for (let page = 0; page < range.count; page++) {
      if (isChanged(range.blk + page)) pages.fill(0xee, page * BLOCK_SIZE + 8, (page + 1) * BLOCK_SIZE);
    }
    return pages;
  };
}

interface TestBase {
  readonly directory: string;
  /**
   * The lists of relation forks from which a test compute's page map is built. Use `unchanged` for a compute that
   * starts at the LSN of the base (the shared page cache). Use `changed` for a compute that starts at a later LSN.
   */
  readonly unchanged: Forks<RelationFork>;
  readonly changed: Forks<RelationFork>;
}

/**
 * Creates a base (a shared page cache) for the test. The base contains a small unrelated relation, followed by the
 * test's relation file. Its copy of that file is ten blocks shorter than `blocks`.
 */
function createBase(blocks: number): TestBase {
  const directory = join(root, randomBytes(16).toString('hex'));
  const point = { timelineId: TEST_TIMELINE, lsn: BASE_LSN, stamp: '' };
  const forks = [
    { ...RELATION, rel: 1, blocks: 5 },
    { ...RELATION, blocks: blocks - 10 },
  ];
  const description = createBaseFiles(directory, { projectId: 'project', point }, forks);
  const share = (changed: readonly number[]): Forks<RelationFork> => {
    const words = changed.flatMap((block) => [...Object.values(RELATION), block, block + 1]);
    return shareForks(directory, description, [{ ...RELATION, blocks }], Uint32Array.from(words));
  };
  const all = Array.from({ length: blocks }, (_, block) => block);
  return { directory, unchanged: share([]), changed: share(all.filter(isChanged)) };
}

let readerCount = 0;

function createReader(baseDir: string, relations: Forks<RelationFork>, port: number, extra = {}) {
  const dataDir = join(root, `reader-${readerCount++}`);
  const pageMap = `${dataDir}.map`;
  const baseId = basename(baseDir);
  createPageMap(pageMap, { startLsn: 100, timelineId: TEST_TIMELINE, relations, baseId, filesOnFirstUse: true });
  createRelationDirectories(dataDir, 17, relations);
  const env = shimEnvironment({ shim, dataDir, pageMap, port, extra: { STRATA_BASE: baseDir, ...extra } });
  return { dataDir, pageMap, env: { PATH: '/usr/bin:/bin', ...env } };
}

/**
 * Reads the test's relation file through the shim in a child process, which stands in for a separate compute. `output`
 * resolves to the bytes that were read.
 */
function startReader(base: TestBase, relations: Forks<RelationFork>, port: number, extra = {}) {
  const { dataDir, pageMap, env } = createReader(base.directory, relations, port, extra);
  // dd's block size is not a multiple of the page size, so that reads begin and end in the middle of pages.
  const child = spawn('dd', [`if=${PATH}`, 'bs=50000'], { cwd: dataDir, env, stdio: ['ignore', 'pipe', 'ignore'] });
  const chunks: Buffer[] = [];
  child.stdout.on('data', (chunk: Buffer) => chunks.push(chunk));
  const output = new Promise<Buffer>((resolve) => child.once('close', () => resolve(Buffer.concat(chunks))));
  return { child, output, dataDir, pageMap };
}

/**
 * Starts four extra computes, one after another, and kills each at a random time while it stores pages in the base (the
 * shared page cache). These computes run at the base's LSN, so the pages that they store include old versions of blocks
 * that changed after that LSN.
 */
async function killFillers(base: TestBase, port: number): Promise<void> {
  for (let count = 0; count < 4; count++) {
    const { child, output, dataDir } = startReader(base, base.unchanged, port);
    await sleep(Math.random() * 100);
    child.kill('SIGKILL');
    await output;
    rmSync(dataDir, { recursive: true });
  }
}

function seededRandom(seed: number): () => number {
  let state = seed;
  return () => {
    state = (Math.imul(state, 1664525) + 1013904223) >>> 0;
    return state / 2 ** 32;
  };
}

interface StressOptions {
  readonly name: string;
  readonly blocks: number;
  readonly rounds: number;
  readonly fault: () => Fault;
  readonly restartEveryMs?: number;
  /**
   * The limit of the compute's page cache, in pages. If it is set, written pages are also copied to the test
   * pageserver, so that they can be evicted too.
   */
  readonly limit?: number;
  /**
   * If true, the relation file starts smaller than the cache limit and grows during the test. In half of the test's
   * rounds, the page map also has no entry for the file at first.
   */
  readonly grows?: boolean;
  /** The base's limit in pages, or 0 for unlimited. If undefined, there is no base. */
  readonly baseLimit?: number;
  /** The libraries to preload instead of the ordinary shim. */
  readonly preload?: string;
}

/**
 * Runs short rounds, each on a file whose pages are all absent, because the races only occur while pages are absent.
 */
async function stress(options: StressOptions): Promise<string> {
  const storage = join(root, `${options.name}.storage`);
  const storedPages = (range: PageRange): Buffer => {
    const pages = Buffer.alloc(range.count * BLOCK_SIZE);
    const file = openSync(storage, 'r');
    readSync(file, pages, 0, pages.length, range.blk * BLOCK_SIZE);
    closeSync(file);
    return pages;
  };
  const server = new TestPageServer(withBasePages(options.limit === undefined ? originalPages : storedPages), {
    token: TEST_TOKEN,
    fault: options.fault,
  });
  await server.start();
  let running = true;
  const restarts = (async () => {
    while (running && options.restartEveryMs !== undefined) {
      await sleep(options.restartEveryMs);
      await server.stop();
      await server.start();
    }
  })();
  const reports: string[] = [];
  let evictions = 0;
  try {
    for (let round = 0; round < options.rounds; round++) {
      const dataDir = join(root, `${options.name}-${round}`);
      mkdirSync(dataDir);
      const { grows = false, preload = shim } = options;
      const blocks = grows ? 20 : options.blocks;
      const isNew = grows && round % 4 < 2;
      const base = options.baseLimit === undefined ? undefined : createBase(blocks);
      if (base !== undefined) limitBase(base.directory, options.baseLimit);
      const baseId = base && basename(base.directory);
      const relations = base?.changed ?? [{ ...RELATION, rel: RELATION.rel + Number(isNew), blocks }];
      const pages = (): Buffer => originalPages({ ...RELATION, lsn: 100, blk: 0, count: blocks });
      const pageMap = `${dataDir}.map`;
      const filesOnFirstUse = round % 2 === 1;
      createPageMap(pageMap, { startLsn: 100, timelineId: TEST_TIMELINE, relations, baseId, filesOnFirstUse, grows });
      (filesOnFirstUse ? createRelationDirectories : createSparseRelationFiles)(dataDir, 17, relations);
      if (isNew) {
        writeFileSync(join(dataDir, PATH), pages());
        await writeChecksums(pageMap, { ...RELATION, segment: 0 }, join(dataDir, PATH));
      }
      const env = shimEnvironment({
        shim: options.limit === undefined ? preload : `${preload} ${lateReads}`,
        dataDir,
        pageMap,
        port: server.port,
        extra: {
          // Turn off leak detection, because the stress program does not free its buffers.
          ASAN_OPTIONS: 'detect_leaks=0',
          ...(options.limit === undefined ? {} : { STRATA_CACHE_SIZE: String(options.limit * BLOCK_SIZE) }),
          ...(base === undefined ? {} : { STRATA_BASE: base.directory }),
        },
      });
      const args = [PATH, String(options.blocks), '6', String(ROUND_MS), String(seed + round)];
      if (options.limit !== undefined) {
        writeFileSync(storage, pages());
        args.push(storage);
      }
      const [report] = await Promise.all([run(args, dataDir, env), base && killFillers(base, server.port)]);
      reports.push(report);
      if (base !== undefined) rmSync(base.directory, { recursive: true });
      evictions += readCacheUse(pageMap)!.evictions;
      assert.equal(reusePageMap(pageMap, { timelineId: TEST_TIMELINE, grows }).kind, 'ready');
      rmSync(dataDir, { recursive: true });
    }
  } finally {
    running = false;
    await restarts;
    await server.stop();
  }
  assert.equal(evictions > 0, options.limit !== undefined);
  return `${reports.join('; ')}; ${server.requestCount} requests for ${server.pageCount} pages, ${evictions} evicted`;
}

async function run(args: readonly string[], cwd: string, env: Record<string, string>): Promise<string> {
  const child = spawn(program, args, { cwd, env: { PATH: '/usr/bin:/bin', ...env } });
  const timeout = setTimeout(() => child.pid && process.kill(-child.pid, 'SIGKILL'), 120_000);
  let output = '';
  child.stdout.on('data', (chunk: Buffer) => (output += chunk.toString()));
  child.stderr.on('data', (chunk: Buffer) => (output += chunk.toString()));
  const code = await new Promise<number | null>((resolve) => child.once('close', resolve));
  clearTimeout(timeout);
  assert.equal(code, 0, `arguments ${args.join(' ')}: ${output.slice(0, 2000)}`);
  // Check the output even after a successful exit, because a worker that was killed may have reported a sanitizer
  // error.
  assert.doesNotMatch(output, /Sanitizer|runtime error/);
  assert.doesNotMatch(output, /corrupt/, 'no concurrent write or eviction is taken for corruption');
  return output.trim().split('\n').at(-1) ?? '';
}

const seed = Number(process.env['STRATA_TEST_SEED'] ?? Date.now() % 1_000_000);

test(`a fetched page never overwrites a written page or undoes a truncation (seed ${seed})`, async (t) => {
  t.diagnostic(await stress({ name: 'plain', blocks: 6000, rounds: 7, fault: () => 'none' }));
});

test(`pages stay correct while the shim constantly evicts cached pages (seed ${seed})`, async (t) => {
  t.diagnostic(await stress({ name: 'limit', blocks: 3000, rounds: 4, fault: () => 'none', limit: 1000 }));
});

test(`pages stay correct while a relation file and the page map grow (seed ${seed})`, async (t) => {
  t.diagnostic(await stress({ name: 'grows', blocks: 3000, rounds: 8, fault: () => 'none', limit: 100, grows: true }));
});

test(`pages stay correct when computes that fill a shared base are killed (seed ${seed})`, async (t) => {
  t.diagnostic(await stress({ name: 'base', blocks: 3000, rounds: 2, fault: () => 'none', baseLimit: 0 }));
});

test(`pages stay correct while the base and the compute's own cache evict (seed ${seed})`, async (t) => {
  const limits = { limit: 100, baseLimit: 300 };
  t.diagnostic(await stress({ name: 'base-limit', blocks: 3000, rounds: 2, fault: () => 'none', ...limits }));
});

test(`pages stay correct when the pageserver sends bad responses, stalls or disconnects (seed ${seed})`, async (t) => {
  const random = seededRandom(seed);
  const faults: Fault[] = ['disconnect', 'short', 'wrong-id', 'wrong-length', 'error', 'slow'];
  const fault = (): Fault => (random() < 0.2 ? faults[Math.floor(random() * faults.length)]! : 'none');
  t.diagnostic(await stress({ name: 'faults', blocks: 6000, rounds: 4, fault }));
});

test(`pages stay correct when the pageserver is killed and restarted (seed ${seed})`, async (t) => {
  t.diagnostic(await stress({ name: 'restarts', blocks: 20_000, rounds: 4, fault: () => 'none', restartEveryMs: 60 }));
});

test(`AddressSanitizer and UBSan find no error in the shim under stress (seed ${seed})`, slow(), async (t) => {
  const runtime = (await promisify(execFile)('cc', ['-print-file-name=libasan.so'])).stdout.trim();
  if (!existsSync(runtime)) return t.skip('there is no libasan');
  const flags = [...SHIM_SOURCES.flags!, '-O1', '-g', '-fsanitize=address,undefined', '-fno-sanitize-recover=all'];
  const preload = `${runtime} ${await buildNativeLibrary({ ...SHIM_SOURCES, flags }, root)}`;
  const random = seededRandom(seed);
  const faults: Fault[] = ['disconnect', 'short', 'wrong-id', 'wrong-length', 'error'];
  const fault = (): Fault => (random() < 0.1 ? faults[Math.floor(random() * faults.length)]! : 'none');
  const common = { preload, blocks: 3000, rounds: 2, fault };
  t.diagnostic(await stress({ ...common, name: 'sanitized' }));
  t.diagnostic(await stress({ ...common, name: 'sanitized-grows', rounds: 4, limit: 100, grows: true }));
  t.diagnostic(await stress({ ...common, name: 'sanitized-base', limit: 100, baseLimit: 300 }));
});

describe('computes that share a base of cached pages each read correct pages', () => {
  const blocks = 600;
  const expected = originalPages({ ...RELATION, lsn: 100, blk: 0, count: blocks });
  const privateBlocks = Array.from({ length: blocks }, (_, at) => at).filter(
    (at) => isChanged(at) || at >= blocks - 10,
  );
  let isBaseGone = false;
  const server = new TestPageServer(
    (range) => {
      if (isBaseGone && range.lsn === BASE_LSN) throw new Error('no longer kept');
      return withBasePages(originalPages)(range);
    },
    { token: TEST_TOKEN },
  );
  before(() => server.start());
  after(() => server.stop());

  /**
   * Reads the whole relation file in a new compute. Returns how many pages that compute stored in its own cache instead
   * of the shared base.
   */
  async function readAll(base: TestBase, extra = {}): Promise<number> {
    const { output, pageMap } = startReader(base, base.changed, server.port, extra);
    assert((await output).equals(expected), 'the file has the pages of the start LSN');
    return readCacheUse(pageMap)!.pages;
  }

  test('once the shared base is filled, a compute fetches only the pages changed since its LSN', async () => {
    const base = createBase(blocks);
    await startReader(base, base.unchanged, server.port).output;
    const fetched = server.pageCount;
    assert.equal(await readAll(base), privateBlocks.length);
    assert.equal(server.pageCount - fetched, privateBlocks.length);
  });

  test('the first scan of a large file stores few of its pages in the base, and the second stores the others', async () => {
    const base = createBase(BLOCKS_PER_SEGMENT);
    const count = 1600;
    const pages = originalPages({ ...RELATION, lsn: 100, blk: 0, count });
    const scan = async (used: TestBase, start: 'changed' | 'unchanged'): Promise<Buffer> => {
      const { dataDir: cwd, env } = createReader(used.directory, used[start], server.port);
      const args = [`if=${PATH}`, `bs=${5 * BLOCK_SIZE}`, `count=${count / 5}`];
      return (await promisify(execFile)('dd', args, { cwd, env, encoding: 'buffer', maxBuffer: Infinity })).stdout;
    };
    const storedCount = (): number => readFileSync(join(base.directory, 'states')).readUInt32LE(64);
    const fetched = server.pageCount;
    const atBase = withBasePages(originalPages)({ ...RELATION, lsn: BASE_LSN, blk: 0, count });
    assert((await scan(base, 'unchanged')).equals(atBase));
    assert(storedCount() < 128, `${storedCount()} pages were stored`);
    assert(server.pageCount - fetched <= count + 3 * 128, 'only the pages of read-ahead are fetched in vain');
    assert((await scan(base, 'unchanged')).equals(atBase));
    assert(storedCount() >= count);
    // A page that has changed since the base must not pass at the base's LSN.
    assert((await scan(createBase(BLOCKS_PER_SEGMENT), 'changed')).equals(pages));
  });

  test("fetching blocks past a file's size in the shared base corrupts no other file there", async () => {
    const baseBlocks = 450;
    const directory = join(root, randomBytes(16).toString('hex'));
    const point = { timelineId: TEST_TIMELINE, lsn: BASE_LSN, stamp: '' };
    const forks = [
      { ...RELATION, blocks: baseBlocks },
      { ...RELATION, rel: RELATION.rel + 1, blocks: 100 },
    ];
    const description = createBaseFiles(directory, { projectId: 'project', point }, forks);
    const relations = shareForks(directory, description, [{ ...RELATION, blocks }], new Uint32Array());
    const compute = createReader(directory, relations, server.port);
    for (const block of [440, 435, 430, 425, 420, 415, 410]) {
      const args = [`if=${PATH}`, 'of=/dev/null', `bs=${BLOCK_SIZE}`, `skip=${block}`, 'count=1'];
      await promisify(execFile)('dd', args, { cwd: compute.dataDir, env: compute.env });
    }
    const states = readFileSync(join(directory, 'states')).subarray(
      BASE_HEADER_BYTES,
      BASE_HEADER_BYTES + baseBlocks + 100,
    );
    const filled = [...states].flatMap((state, page) => (state === 0 ? [] : page));
    assert.deepEqual([filled[0], filled.at(-1), filled.length], [384, baseBlocks - 1, baseBlocks - 384]);
  });

  test('a kill or a full disk while filling the base leaves no torn page', async () => {
    const base = createBase(blocks);
    const LD_PRELOAD = `${shim} ${tornWrites}`;
    const killed = startReader(base, base.changed, server.port, { LD_PRELOAD, TORN_WRITE: 'kill' });
    await killed.output;
    assert.equal(killed.child.signalCode, 'SIGKILL');
    assert.equal(await readAll(base, { LD_PRELOAD, TORN_WRITE: 'full' }), blocks);
    assert.equal(await readAll(base), privateBlocks.length);
  });

  test('a compute does not wait for another that stalls while writing pages to their base', async () => {
    const base = createBase(blocks);
    const extra = { LD_PRELOAD: `${shim} ${tornWrites}`, TORN_WRITE: 'stop' };
    const { child, output } = startReader(base, base.changed, server.port, extra);
    try {
      await waitUntil(() => readFileSync(`/proc/${child.pid}/stat`, 'latin1').includes(') T '), 'it has stopped');
      assert((await readAll(base)) > privateBlocks.length);
    } finally {
      child.kill('SIGKILL');
      await output;
    }
  });

  test("a compute can read more pages than fit within its base's size limit", async () => {
    const base = createBase(blocks);
    limitBase(base.directory, 100);
    assert.equal(await readAll(base), privateBlocks.length);
    assert(allocatedBaseBytes(base.directory) < 300 * BLOCK_SIZE);
  });

  test('a compute uses its own files if the base is unusable or has expired', async () => {
    const closed = createBase(blocks);
    closeBase(closed.directory);
    assert.equal(await readAll(closed), blocks);

    const cut = createBase(blocks);
    await readAll(cut);
    assert.equal(await readAll(createBase(blocks), { STRATA_BASE: cut.directory }), blocks);
    writeFileSync(join(cut.directory, 'pages'), '');
    assert.equal(await readAll(cut), blocks);
    rmSync(cut.directory, { recursive: true });
    assert.equal(await readAll(cut), blocks);

    isBaseGone = true;
    assert.equal(await readAll(createBase(blocks)), blocks);
  });
});
