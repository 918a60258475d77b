/**
 * Kills a pageserver (kill -9) at each step of upload, index switch, deletion, fetch and startup, and before randomly
 * chosen writes to the disk or the store. The next pageserver starts with the same disk, an empty disk or a stale disk.
 * All acknowledged data must survive, and every page must match an independent replay.
 */

import assert from 'node:assert/strict';
import { cpSync, existsSync, mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, before, describe, test } from 'node:test';
import { rounds, scaled } from '../../../test/extent.ts';
import { advanceModel, newModel, sampledLsns } from '../../../test/pageserver/check-store.ts';
import { RECORD_BYTES, ROOT, START_LSN } from '../../../test/pageserver/crash-writer.ts';
import { FaultyDisk } from '../../../test/pageserver/faulty-disk.ts';
import { remoteStore, TestNode } from '../../../test/pageserver/node.ts';
import { runUntilKilled } from '../../../test/pageserver/run-until-killed.ts';
import { Settings } from '../../control/metadata/settings.ts';
import { Metadata, STATE_FILE_NAME } from '../../control/metadata/metadata.ts';
import { FileSystemStore } from '../../object-store/file-system-store.ts';
import { ALL_KEYS, KEY_KIND } from '../key.ts';
import type { KeyImage } from '../timeline/read.ts';
import { REMOTE_STEPS } from '../step.ts';
import type { Step } from '../step.ts';

const WRITER = join(import.meta.dirname, '../../../test/pageserver/remote-crash-writer.ts');
const seed = Number(process.env['STRATA_TEST_SEED'] ?? Date.now() % 1_000_000);
const randomRounds = rounds(2, 4);
const REACH_MS = 60_000;
/**
 * The approximate number of writes, to the disk and to the object store, in one cycle of the test workload. A cycle
 * flushes, uploads and compacts layers, and creates and deletes a branch.
 */
const CHANGES = 1500;
/**
 * Crash points that involve only the local disk, and that store/crash.integration.test.ts also covers. They are
 * repeated here to check that a crash at them leaves the object store consistent too.
 */
const LOCAL: readonly Step[] = [
  'index written',
  'compacted index written',
  'compacted layer removed',
  'timeline deleted',
];
/** Crash points that are reached only when a pageserver starts with an empty disk. */
const OF_EMPTY_DISKS: readonly Step[] = ['other layers removed', 'index taken', 'layer fetched'];

describe(`uploaded data survives a pageserver crash or the loss of its disk (seed ${seed})`, scaled(), () => {
  const model = newModel();
  /**
   * What the pageservers acknowledged before they were killed, and so must not lose. WAL up to `flushedLsn` is durable
   * on the current disk. WAL up to `confirmedLsn`, and the creation and deletion of timelines, are durable in the
   * object store.
   */
  let flushedLsn = START_LSN;
  let confirmedLsn = START_LSN;
  const made = new Set<string>();
  const deleted = new Set<string>();
  let scratch: string;
  let directory: string;
  let faulty: FaultyDisk | undefined;
  /** The pageserver data directories that the test used most recently. The last is the current one. */
  let disks: string[] = [];
  let diskCount = 0;

  before(() => {
    scratch = mkdtempSync(join(tmpdir(), 'strata-remote-crash-'));
    directory = join(scratch, 'all');
    faulty = FaultyDisk.make(directory, scratch);
    disks = [newDisk()];
  });
  after(() => rmSync(scratch, { recursive: true, force: true, maxRetries: 5 }));

  const newDisk = (): string => join(directory, `disk-${diskCount++}`);

  function use(disk: string): void {
    disks = [...disks.filter((each) => each !== disk), disk].slice(-3);
    // When the pageserver switches to another disk, only uploaded data is expected to survive. WAL that was flushed
    // only to the previous disk is ingested again.
    flushedLsn = confirmedLsn;
  }

  /**
   * Runs a pageserver that writes to the current data directory until it is killed at the chosen crash point. Returns
   * false if it never reached that point.
   */
  async function write(
    step: string,
    count: number,
    environment: Readonly<Record<string, string>> = {},
  ): Promise<boolean> {
    const args = [directory, disks.at(-1)!, seed, step, count];
    const { lines, wasItself } = await runUntilKilled(WRITER, args, REACH_MS, environment);
    for (const line of lines) {
      const [what, value] = line.split(' ') as [string, string];
      if (what === 'flushed') flushedLsn = Number(value);
      else if (what === 'confirmed') confirmedLsn = Math.max(confirmedLsn, Number(value));
      else if (what === 'made') {
        made.add(value);
        deleted.delete(value);
      } else {
        made.delete(value);
        if (what === 'deleted') deleted.add(value);
        else deleted.delete(value);
      }
    }
    return wasItself;
  }

  /** Opens a pageserver on `disk`, which becomes the current disk, and verifies all its data. */
  async function check(disk: string, what: string): Promise<void> {
    if (disk !== disks.at(-1)) use(disk);
    const state = Metadata.open(join(directory, STATE_FILE_NAME));
    const store = remoteStore(await FileSystemStore.open(join(directory, 'store')));
    const node = await TestNode.open({ directory: disk, store, generations: new Settings(state) });
    try {
      assert.equal(node.timelines.broken.size, 0);
      for (const timelineId of made) assert(node.timelines.find(timelineId) !== undefined, `${timelineId} was made`);
      for (const timelineId of deleted) assert.equal(node.timelines.find(timelineId), undefined);
      const root = node.timelines.find(ROOT);
      if (root === undefined) return;
      const lsn = root.lastRecordLsn;
      assert(lsn >= flushedLsn, `${what}: ${lsn} is there, ${flushedLsn} was acknowledged`);
      advanceModel(model, seed, lsn);
      for (const at of sampledLsns(root)) {
        const found = readable(await node.scan(ROOT, ALL_KEYS, at));
        assert.deepEqual(found, readable(model.scan(ALL_KEYS, at)), `${what}: the state at ${at}`);
      }
      const branch = [...node.timelines.all()].find(
        (timeline) => timeline !== root && timeline.isVisible(timeline.index.startLsn),
      );
      if (branch === undefined) return;
      const at = branch.index.startLsn;
      const found = readable(await node.scan(branch.timelineId, ALL_KEYS, at));
      assert.deepEqual(found, readable(model.scan(ALL_KEYS, at)), `${what}: the branch at ${at}`);
    } finally {
      await node.abandon();
      state.close();
    }
  }

  /** Picks the data directory for the next pageserver: the current one, an empty one or an outdated one. */
  const nextDisk = (number: number): string => {
    const choice = (seed + number) % 3;
    return choice === 0 ? disks.at(-1)! : choice === 1 ? newDisk() : disks[0]!;
  };

  /** Returns an outdated pageserver data directory that still has timelines that were deleted later. */
  async function diskOfBefore(): Promise<string> {
    // Run a pageserver until it crashes at its first timeline deletion. It has created three timelines by then. Copy
    // its disk, and then run more pageservers until they have deleted one of the timelines in the copy.
    assert(await write('timeline deleted', 1));
    const disk = newDisk();
    cpSync(disks.at(-1)!, disk, { recursive: true });
    const there = readdirSync(join(disk, 'timelines'));
    while (!there.some((id) => deleted.has(id))) assert(await write('timeline deleted', 2));
    return disk;
  }

  for (const [number, step] of [...REMOTE_STEPS, ...LOCAL].entries()) {
    const isOfStart = REMOTE_STEPS.indexOf(step as (typeof REMOTE_STEPS)[number]) < 5;
    const count = isOfStart ? 1 : 1 + ((seed + number) % 2);
    test(`a pageserver crash at "${step}" (occurrence ${count}) loses no data`, { timeout: 5 * REACH_MS }, async () => {
      if (!existsSync(join(directory, 'store'))) await write('index uploaded', 3);
      if (step === 'local timeline removed') use(await diskOfBefore());
      if (OF_EMPTY_DISKS.includes(step)) use(newDisk());
      assert(await write(step, count), `it never came to "${step}"`);
      await check(nextDisk(number), step);
    });
  }

  for (let round = 0; round < randomRounds; round++) {
    const changes = (seed * 31 + round * 677) % CHANGES;
    test(`a pageserver crash before write ${changes + 1} loses no data`, { timeout: 2 * REACH_MS }, async (context) => {
      if (faulty === undefined) return context.skip('there is no C compiler');
      faulty.killAfter(changes);
      assert(await write('', 0, faulty.environment));
      await check(nextDisk(round), `${changes} changes`);
    });
  }

  test('crash tests wrote over 400 WAL records', () => assert(model.lastRecordLsn > START_LSN + 400 * RECORD_BYTES));
});

/** Omits blocks beyond the end of their fork, which are unreadable and which garbage collection may drop. */
function readable(entries: readonly KeyImage[]): KeyImage[] {
  const sizes = new Map(entries.map(([key, image]) => [key.kind * 2 ** 32 + key.rel, image]));
  return entries.filter(([{ kind, rel, blk }]) => {
    const size = sizes.get(KEY_KIND.relationSize * 2 ** 32 + rel)?.readUInt32LE(0) ?? 0;
    return kind !== KEY_KIND.relationBlock || blk < size;
  });
}
