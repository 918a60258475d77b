/**
 * A child process of the crash test that writes history to a disk and an object store until it is killed.
 * crash-writer.ts does the same with a disk alone.
 *
 *   remote-crash-writer.ts <directory> <disk> <seed> <step> <count>
 *
 * The process kills itself the count-th time that it reaches the named step, or never if the step is ''. <directory>
 * holds `store/` and the metadata database that issues generations. <disk> is the pageserver's local directory, and may
 * be empty. Each line of output is an acknowledgement: `flushed <LSN>`, `confirmed <LSN>` (remoteConsistentLsn), `made
 * <timeline>` or `deleted <timeline>`.
 */

import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { Settings } from '../../src/control/metadata/settings.ts';
import { Metadata, STATE_FILE_NAME } from '../../src/control/metadata/metadata.ts';
import { FileSystemStore } from '../../src/object-store/file-system-store.ts';
import { ALL_KEYS } from '../../src/pageserver/key.ts';
import { LEASE_MS } from '../../src/pageserver/timeline/retention.ts';
import { BRANCHES_MAX, IMPORTED, RECORD_BYTES, ROOT, START_LSN, writeRecord } from './crash-writer.ts';
import { remoteStore, TestNode } from './node.ts';

/** The amount of history to retain, in bytes of WAL. */
const HISTORY_BYTES = 600 * RECORD_BYTES;

async function write(directory: string, disk: string, seed: number, dieAt: string, dieAtCount: number): Promise<never> {
  let stepCount = 0;
  let nowMs = Date.now();
  const say = (what: string): void => void process.stdout.write(`${what}\n`);
  const node = await TestNode.open({
    directory: disk,
    store: remoteStore(await FileSystemStore.open(join(directory, 'store'))),
    generations: new Settings(Metadata.open(join(directory, STATE_FILE_NAME))),
    limits: { flushBytes: 30_000, frozenLayersMax: 2, collectBytesMin: 20_000 },
    cacheBytes: 60_000,
    now: () => nowMs,
    lsnAt: ({ diskConsistentLsn }) => Math.max(START_LSN, diskConsistentLsn - HISTORY_BYTES),
    onStep: (step) => {
      if (step === dieAt && ++stepCount === dieAtCount) process.kill(process.pid, 'SIGKILL');
    },
  });
  const { timelines } = node;
  nowMs += LEASE_MS;
  let root = timelines.find(ROOT);
  root ??= await timelines.import(
    { tenantId: ROOT, timelineId: ROOT, pgVersion: 17, lsn: START_LSN, recordLsn: START_LSN - RECORD_BYTES },
    async (target) => {
      for (const [key, image] of IMPORTED) target.put(key, image);
      await target.drain();
    },
  );
  say(`made ${ROOT}`);
  for (;;) {
    // Scanning the timeline downloads the layers that were evicted or were never on this disk.
    await node.scan(ROOT, ALL_KEYS, root.lastRecordLsn);
    for (let i = 0; i < 400; i++) {
      await writeRecord(root, seed, root.lastRecordLsn + RECORD_BYTES);
    }
    await root.flush();
    say(`flushed ${root.diskConsistentLsn}`);
    await timelines.garbage.run([root]);
    await node.eviction.run();
    await sleep(20);
    say(`confirmed ${root.remoteConsistentLsn}`);
    const branches = [...timelines.all()].filter((timeline) => timeline !== root);
    if (branches.length < BRANCHES_MAX) {
      const lsn = root.lastRecordLsn;
      const timelineId = lsn.toString().padStart(32, 'b');
      const at = { ancestorTimelineId: ROOT, ancestorLsn: lsn, ancestorRecordLsn: lsn - RECORD_BYTES };
      say(`making ${timelineId}`);
      await timelines.create({ tenantId: ROOT, timelineId, ...at });
      say(`made ${timelineId}`);
    } else {
      const { timelineId } = branches[0]!;
      say(`deleting ${timelineId}`);
      await timelines.delete(timelineId);
      say(`deleted ${timelineId}`);
    }
  }
}

if (process.argv[1] === import.meta.filename) {
  const [directory, disk, seed, dieAt, dieAtCount] = process.argv.slice(2);
  await write(directory!, disk!, Number(seed), dieAt!, Number(dieAtCount));
}
