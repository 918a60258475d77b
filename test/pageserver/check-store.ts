/**
 * After crash-writer.ts has been killed, checks the pageserver files that it left on disk against an in-memory copy of
 * the expected contents.
 */

import assert from 'node:assert/strict';
import { readdirSync } from 'node:fs';
import { createLog } from '../../src/base/log.ts';
import { ALL_KEYS, KEY_KIND } from '../../src/pageserver/key.ts';
import type { Key } from '../../src/pageserver/key.ts';
import { layerFileName } from '../../src/pageserver/layers/layer-format.ts';
import type { Timeline } from '../../src/pageserver/timeline/timeline.ts';
import { Timelines } from '../../src/pageserver/store/timelines.ts';
import { encodeImage } from '../../src/pageserver/value.ts';
import { IMPORTED, putsOf, RECORD_BYTES, ROOT, START_LSN } from './crash-writer.ts';
import { ModelTimeline, replayPoke } from './history-model.ts';

export function newModel(): ModelTimeline {
  const model = new ModelTimeline(START_LSN);
  for (const [key, image] of IMPORTED) model.puts.push({ key, lsn: START_LSN, value: encodeImage(image) });
  return model;
}

/**
 * Brings `model`, the in-memory timeline with the expected contents, up to `lsn`. It appends the records that the crash
 * test's writer process generates from `seed`.
 */
export function advanceModel(model: ModelTimeline, seed: number, lsn: number): void {
  while (model.lastRecordLsn < lsn) {
    model.lastRecordLsn += RECORD_BYTES;
    for (const [key, value] of putsOf(seed, model.lastRecordLsn)) {
      model.puts.push({ key, lsn: model.lastRecordLsn, value });
    }
  }
}

/**
 * Returns the LSNs at which a test compares the page store with the expected contents. They are the timeline's oldest
 * LSN, one in between, and its newest LSN.
 */
export function sampledLsns({ oldestLsn, lastRecordLsn }: Timeline): number[] {
  return [oldestLsn, oldestLsn + Math.floor((lastRecordLsn - oldestLsn) / 3), lastRecordLsn];
}

export interface LeftStore {
  readonly seed: number;
  /** The last LSN that the page store confirmed as durable to the crash test's writer process. */
  readonly confirmedLsn: number;
  /**
   * An in-memory timeline with the expected contents. `checkStore` advances it to the last record in the page store.
   */
  readonly model: ModelTimeline;
  readonly what: string;
}

/**
 * Asserts that the page store in `directory` has every record up to `confirmedLsn`, and that its contents equal those
 * of `model`, the in-memory reference timeline. Also asserts that it has no files that its layer indexes do not list.
 */
export async function checkStore(directory: string, { seed, confirmedLsn, model, what }: LeftStore): Promise<void> {
  const log = createLog({ name: 'test', level: 'error' });
  const timelines = await Timelines.open(directory, { replay: replayPoke, log });
  assert.equal(timelines.broken.size, 0);
  for (const { directory, index } of timelines.all()) {
    const named = index.layers.map((layer) => layerFileName(layer));
    assert.deepEqual(readdirSync(directory).sort(), [...named, 'index'].sort());
  }
  const root = timelines.find(ROOT);
  if (root === undefined) {
    assert.equal(confirmedLsn, START_LSN, 'the import did not end');
    return timelines.close();
  }
  const lsn = root.lastRecordLsn;
  assert(lsn >= confirmedLsn, `${what}: ${lsn} is there, ${confirmedLsn} was confirmed`);
  advanceModel(model, seed, lsn);
  for (const at of sampledLsns(root)) {
    assert.deepEqual(
      readable(root.scan(ALL_KEYS, at)),
      readable(model.scan(ALL_KEYS, at)),
      `${what}: the state at ${at}`,
    );
  }
  for (const branch of timelines.all()) {
    if (branch !== root) assert.equal(branch.ancestor, root);
  }
  // Check that a child timeline, read at its branch point, equals the test's in-memory model of the parent at that LSN.
  const branch = [...timelines.all()].find(
    (timeline) => timeline !== root && timeline.isVisible(timeline.index.startLsn),
  );
  if (branch !== undefined) {
    const at = branch.index.startLsn;
    assert.deepEqual(readable(branch.scan(ALL_KEYS, at)), readable(model.scan(ALL_KEYS, at)), what);
  }
  await timelines.close();
}

/**
 * Filters out the relation blocks that lie past the end of their fork. A comparison must ignore such blocks, because
 * they are never read and garbage collection can remove them.
 */
function readable(entries: [Key, Buffer][]): [Key, Buffer][] {
  const sizes = new Map(entries.map(([key, image]) => [key.kind * 2 ** 32 + key.rel, image]));
  return entries.filter(([{ kind, rel, blk }]) => {
    const size = sizes.get(KEY_KIND.relationSize * 2 ** 32 + rel)?.readUInt32LE(0) ?? 0;
    return kind !== KEY_KIND.relationBlock || blk < size;
  });
}
