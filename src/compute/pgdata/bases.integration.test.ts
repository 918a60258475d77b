import assert from 'node:assert/strict';
import {
  cpSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { crc32 } from 'node:zlib';
import { waitUntil } from '../../../test/harness/platform.ts';
import { StrataError } from '../../base/errors.ts';
import { createLog } from '../../base/log.ts';
import { BLOCKS_PER_SEGMENT } from '../../postgres/relation.ts';
import { isBaseOpen } from './base-files.ts';
import { Bases, type BaseUse, type BaseUser } from './bases.ts';
import { createPageMap, readPageMap, type RelationFork, reusePageMap } from './page-map.ts';

const root = mkdtempSync(join(tmpdir(), 'strata-bases-'));
after(() => rmSync(root, { recursive: true, force: true }));

const USER = userWith();
const { signal } = new AbortController();
const fork = (rel: number, blocks: number): RelationFork => ({ spc: 1663, db: 5, rel, fork: 0, blocks });

/**
 * Returns a test `BaseUser` with a mock pageserver. The mock chooses the first existing base that it is offered. If
 * there is none, it chooses a new base at the compute's start LSN.
 */
function userWith(changed: readonly number[] = [], pageserver: Partial<BaseUser['pageserver']> = {}): BaseUser {
  return {
    projectId: 'one',
    group: 'open',
    timelineId: 'a'.repeat(32),
    pageserver: {
      chooseBase: async ({ timelineId, lsn, candidates }) => ({
        point: candidates[0] ?? { timelineId, lsn, stamp: '' },
        obsolete: [],
        changed: Uint32Array.from(changed),
      }),
      leaseLsn: async () => ({ durationMs: 600_000 }),
      releaseLsn: async () => {},
      ...pageserver,
    },
  };
}

function open(name: string): Bases {
  return new Bases({ directory: join(root, name), user: undefined, log: createLog({ name: 'test', level: 'silent' }) });
}

test('computes that wake together share one base only if they belong to the same project', async () => {
  const bases = open('at-once');
  const wakes = Array.from({ length: 20 }, (_, n) => bases.attach(USER, 100 + n, [fork(1, 10)], signal));
  const ids = new Set((await Promise.all(wakes)).map(({ base }) => base!.id));
  assert.equal(ids.size, 1);
  const other = { ...USER, projectId: 'other' };
  assert(!ids.has((await bases.attach(other, 100, [fork(1, 10)], signal)).base!.id));
  assert.equal(bases.reattach(other, [...ids][0]!), undefined);
});

test('a compute gets bases only from the directory of its group, also after an agent restart', async () => {
  const bases = open('groups');
  const restricted = { ...USER, group: 'restricted' };
  const attached = [];
  for (const user of [USER, restricted]) {
    const directory = bases.ensureDirectory(user)!;
    const { base } = await bases.attach(user, 100, [fork(1, 10)], signal);
    assert.deepEqual(readdirSync(directory), [base!.id]);
    attached.push(base!.id);
  }
  for (const each of [bases, open('groups')]) {
    assert.equal(each.reattach(USER, attached[1]!), undefined);
    assert.equal(each.reattach(restricted, attached[0]!), undefined);
    assert.equal(each.reattach(restricted, attached[1]!)?.id, attached[1]);
  }
});

test("a deleted project's directory is removed only when no compute holds it", async () => {
  const bases = open('held');
  const release = bases.hold(USER);
  const directory = bases.ensureDirectory(USER)!;
  const other = bases.ensureDirectory({ projectId: 'other', group: 'open' })!;
  (await bases.attach(USER, 100, [fork(1, 10)], signal)).base!.release();
  bases.retainProjects(new Set(['other']));
  await waitUntil(() => readdirSync(directory).length === 0, 'the base is removed');
  release();
  await waitUntil(() => !existsSync(directory), 'the directory is removed');
  assert(existsSync(other));
});

test('a start deletes empty directories, and bases outside any group', async () => {
  const first = open('flat');
  const { base } = await first.attach(USER, 100, [fork(1, 10)], signal);
  base!.release();
  renameSync(base!.directory, join(root, 'flat', base!.id));
  assert.equal(open('flat').reattach(USER, base!.id), undefined);
  await waitUntil(() => readdirSync(join(root, 'flat')).length === 0, 'nothing is left');
});

test('a page map reads unchanged blocks from the base, in every segment of a relation', async () => {
  const size = BLOCKS_PER_SEGMENT;
  const unlogged = { ...fork(5, 1), source: { rel: 5, fork: 3 } };
  const bases = open('layout');
  const user = userWith([1663, 5, 2, 0, 0, 4, 1663, 5, 3, 0, size - 1, size + 2, 1663, 5, 3, 0, size + 9, size + 20]);
  await bases.attach(user, 100, [fork(1, 7), fork(3, size + 10), fork(4, 6), fork(5, 1)], signal);
  const { base, relations } = await bases.attach(
    user,
    200,
    [fork(2, 4), fork(3, size + 20), fork(4, 2), unlogged],
    signal,
  );
  const path = join(root, 'layout.map');
  createPageMap(path, { startLsn: 200, timelineId: user.timelineId, relations, baseId: base!.id });
  const { entries } = readPageMap(path);
  const bytes = readFileSync(path);
  const found = entries.map(({ rel, basePage, statesOffset, blocks }, number) => ({
    rel,
    basePage,
    baseBlocks: bytes.readUInt32LE(128 + number * 48 + 44),
    unshared: [...bytes.subarray(statesOffset, statesOffset + blocks)].flatMap((state, at) =>
      state === 4 ? [at] : [],
    ),
  }));
  assert.deepEqual(found, [
    { rel: 2, basePage: 0, baseBlocks: 0, unshared: [] },
    { rel: 3, basePage: 7, baseBlocks: size, unshared: [size - 1] },
    { rel: 3, basePage: 7 + size, baseBlocks: 10, unshared: [0, 1, 9] },
    { rel: 4, basePage: 17 + size, baseBlocks: 2, unshared: [] },
    { rel: 5, basePage: 0, baseBlocks: 0, unshared: [] },
  ]);

  // Simulate a shutdown in the middle of a page's fetch or eviction, by setting the page's state to 1 (claimed).
  // Reusing the page map must change the state to 4, which forbids reading the page from the base. The compute may have
  // modified the page, which would make the base's copy outdated.
  const claimed = entries[3]!.statesOffset;
  writeFileSync(path, bytes.fill(1, claimed, claimed + 1));
  assert.equal(reusePageMap(path, user).kind, 'ready');
  assert.equal(readFileSync(path)[claimed], 4);
});

test('a base is reused after an agent restart, but not after a reboot or if it was copied', async () => {
  const first = open('restart');
  const { base } = await first.attach(USER, 100, [fork(1, 10)], signal);
  assert.equal(await first.remove(base!.id), false);
  base!.release();
  assert.equal(open('restart').reattach(USER, base!.id)?.id, base!.id);

  cpSync(join(root, 'restart'), join(root, 'copy'), { recursive: true });
  assert.deepEqual(open('copy').list(), []);

  const file = join(base!.directory, 'base.json');
  const fields = { ...(JSON.parse(readFileSync(file, 'utf8')) as object), bootId: 'earlier', crc: undefined };
  writeFileSync(file, JSON.stringify({ ...fields, crc: crc32(JSON.stringify(fields)) }));
  assert.deepEqual(open('restart').list(), []);
  await waitUntil(() => !existsSync(base!.directory), 'the base is removed');
});

test('a base that was deleted externally is replaced by one with a new ID', async () => {
  const bases = open('deleted');
  const { base } = await bases.attach(USER, 100, [fork(1, 10)], signal);
  base!.release();
  rmSync(join(root, 'deleted'), { recursive: true });
  const next = await bases.attach(USER, 100, [fork(1, 10)], signal);
  assert.deepEqual(readdirSync(join(root, 'deleted', 'one.open')), [next.base!.id]);
  assert.equal(bases.reattach(USER, base!.id), undefined);
});

test('a base is not reused if its base.json or header is corrupt, or a file is truncated', async () => {
  const changes: [name: string, change: (bytes: Buffer) => Buffer | string][] = [
    ['base.json', (bytes) => bytes.toString().replace('"lsn":100', '"lsn":101')],
    ['states', (bytes) => bytes.fill(99, 16, 17)],
    ['states', (bytes) => bytes.subarray(0, -4)],
    ['pages', (bytes) => bytes.subarray(0, 8192)],
  ];
  for (const [name, change] of changes) {
    const { base } = await open('corrupt').attach(USER, 100, [fork(1, 10)], signal);
    base!.release();
    const path = join(base!.directory, name);
    writeFileSync(path, change(readFileSync(path)));
    assert.equal(open('corrupt').reattach(USER, base!.id), undefined, name);
    await waitUntil(() => !existsSync(base!.directory), 'the base is removed');
  }
});

test('a shared page cache (base) stops filling and is retired if its LSN cannot be leased', async () => {
  const bases = open('gone');
  const user = userWith([], { leaseLsn: () => Promise.reject(new StrataError('history-gone', 'gone')) });
  const { base } = await bases.attach(user, 100, [fork(1, 10)], signal);
  await waitUntil(() => !isBaseOpen(base!.directory), 'the base is closed');
  assert.equal(bases.reattach(user, base!.id), undefined);
  assert(existsSync(base!.directory));
  base!.release();
  await waitUntil(() => !existsSync(base!.directory), 'the base is removed');
});

test('a compute starts without a shared page cache (base) if the pageserver cannot choose one', async () => {
  const bases = open('failing');
  const user = userWith([], { chooseBase: () => Promise.reject(new StrataError('unavailable', 'down')) });
  assert.deepEqual(await bases.attach(user, 100, [fork(1, 10)], signal), { base: undefined, relations: [fork(1, 10)] });
});

/** Starts a compute that gets the base at exactly this point. */
async function attachAt(bases: Bases, lsn: number, changes: Partial<BaseUser> = {}): Promise<BaseUse> {
  const user = userWith([], {
    chooseBase: async ({ timelineId }) => ({
      point: { timelineId, lsn, stamp: '' },
      obsolete: [],
      changed: new Uint32Array(),
    }),
  });
  return (await bases.attach({ ...user, ...changes }, lsn, [fork(1, 10)], signal)).base!;
}

async function survivors(bases: Bases, all: Record<string, BaseUse>, laterMs = 0): Promise<string[]> {
  await bases.removeSuperseded(Date.now() + laterMs);
  return Object.keys(all).filter((name) => existsSync(all[name]!.directory));
}

test('a base is removed when a later one of its timeline and group exists, and nothing refers to it', async () => {
  const bases = open('superseded');
  const all = {
    otherTimeline: await attachAt(bases, 50, { timelineId: 'b'.repeat(32) }),
    otherGroup: await attachAt(bases, 50, { group: 'restricted' }),
    running: await attachAt(bases, 100),
    suspended: await attachAt(bases, 200),
    unused: await attachAt(bases, 300),
    newest: await attachAt(bases, 400),
  };
  const [cache, moved] = [join(root, 'cache'), join(root, 'moved')];
  mkdirSync(cache);
  all.suspended.keepFor(cache);
  for (let n = 0; n < 5; n++) all.suspended.keepFor(join(root, `removed-${n}`));
  for (const base of Object.values(all)) if (base !== all.running) base.release();
  assert.deepEqual(await survivors(bases, all), ['otherTimeline', 'otherGroup', 'running', 'suspended', 'newest']);

  all.running.release();
  renameSync(cache, moved);
  bases.noteMovedCache(cache, moved);
  assert.deepEqual(await survivors(bases, all), ['otherTimeline', 'otherGroup', 'suspended', 'newest']);

  rmSync(moved, { recursive: true });
  bases.supersedeAllOf('b'.repeat(32));
  assert.deepEqual(await survivors(bases, all), ['otherGroup', 'newest']);
});

test('a base at an earlier point to which computes return is kept for an hour after its last use', async () => {
  const bases = open('revisited');
  const all = { head: await attachAt(bases, 200), snapshot: await attachAt(bases, 100) };
  for (const base of Object.values(all)) base.release();
  assert.deepEqual(await survivors(bases, all, 59 * 60_000), ['head', 'snapshot']);
  assert.deepEqual(await survivors(bases, all, 61 * 60_000), ['head']);
});

test('a base at an earlier point is not kept for a compute without clients', async () => {
  const bases = open('refreshed');
  const all = { head: await attachAt(bases, 200), previous: await attachAt(bases, 100, { hasNoClients: true }) };
  for (const base of Object.values(all)) base.release();
  assert.deepEqual(await survivors(bases, all), ['head']);
});

test('a base from before an agent restart is kept, because unknown caches may refer to it', async () => {
  const earlier = await attachAt(open('inherited'), 100);
  earlier.release();
  const bases = open('inherited');
  assert.deepEqual(await survivors(bases, { earlier, later: await attachAt(bases, 200) }), ['earlier', 'later']);
});

test('many superseded bases that are still needed do not keep another from being removed', async () => {
  const bases = open('many');
  for (let lsn = 1; lsn <= 110; lsn++) await attachAt(bases, lsn);
  const unused = await attachAt(bases, 200);
  unused.release();
  await attachAt(bases, 300);
  await bases.removeSuperseded(Date.now());
  assert.deepEqual(await survivors(bases, { unused }), []);
});
