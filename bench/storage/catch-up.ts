/**
 * Measures how fast the pageserver catches up with recorded WAL, on one timeline and on two at once, until their layers
 * are durable. The WAL comes from memory, so safekeepers and the network do not count. The baseline uses no worker
 * threads. The main thread's CPU time is the serial part, which limits the rate on a machine with enough cores.
 */
import { createLog } from '../../src/base/log.ts';
import type { TimelinesOptions } from '../../src/pageserver/store/timelines.ts';
import { threadCount } from '../../src/pageserver/thread-count.ts';
import { ThreadFlusher } from '../../src/pageserver/upkeep/flusher.ts';
import { elapsedMs, median, type Row } from '../harness/measure.ts';
import { branchOf } from './ingest.ts';
import { ingestAll, type RecordedCluster, withRecordedCluster } from './page-store.ts';

interface Round {
  readonly megabytesPerSecond: number;
  readonly mainMsPerMegabyte: number;
  readonly allMsPerMegabyte: number;
}

export async function catchUp({ quick }: { readonly quick: boolean }): Promise<Row[]> {
  const log = createLog({ name: 'bench', level: 'warn' });
  const flusher = new ThreadFlusher(log, threadCount());
  const inThreads: TimelinesOptions['flush'] = (layer, options) => flusher.flush(layer, options);
  const rows: Row[] = [];
  let branchCount = 0;
  await withRecordedCluster({ rows: quick ? 150_000 : 700_000 }, async (recorded) => {
    const measure = async (timelineCount: number, isThreaded: boolean): Promise<Round> => {
      // The quick run has little WAL, so it uses small layers, whose flushes can still overlap with ingest.
      const reopened = await recorded.reopen(
        quick ? { flushBytes: 20 * 1024 * 1024 } : {},
        isThreaded ? inThreads : undefined,
      );
      const numbers = Array.from({ length: timelineCount }, () => branchCount++);
      return ingestInto({ ...recorded, ...reopened }, numbers);
    };
    // Warm up the JIT in all threads.
    await measure(1, false);
    await measure(2, true);
    for (const timelineCount of [1, 2]) {
      const [inline, ours]: [Round[], Round[]] = [[], []];
      for (let round = 0; round < (quick ? 3 : 5); round++) {
        inline.push(await measure(timelineCount, false));
        ours.push(await measure(timelineCount, true));
      }
      const both = (field: keyof Round): { vanilla: number; strata: number } => ({
        vanilla: median(inline.map((round) => round[field])),
        strata: median(ours.map((round) => round[field])),
      });
      const what = `catch-up of ${timelineCount === 1 ? 'one timeline' : 'two timelines'}`;
      const all = both('allMsPerMegabyte');
      rows.push(
        {
          question: what,
          unit: 'MB/s',
          ...both('megabytesPerSecond'),
          isRate: true,
          note: 'compared with the main thread alone',
        },
        {
          question: `${what}: CPU time of the main thread`,
          unit: 'ms/MB',
          ...both('mainMsPerMegabyte'),
          isRate: false,
          note: `all threads: ${all.vanilla.toFixed(1)} and ${all.strata.toFixed(1)} ms/MB`,
        },
      );
    }
  }).finally(() => flusher.rest());
  return rows;
}

/** Ingests the recorded WAL concurrently into one new branch for each of the numbers. */
async function ingestInto(recorded: RecordedCluster, numbers: readonly number[]): Promise<Round> {
  const timelines = await Promise.all(numbers.map((number) => branchOf(recorded, number)));
  const [mainBefore, allBefore] = [process.threadCpuUsage(), process.cpuUsage()];
  const ms = await elapsedMs(() =>
    Promise.all(timelines.map((timeline) => ingestAll({ ...recorded, timeline }).then(() => timeline.flush()))),
  );
  const [main, all] = [process.threadCpuUsage(mainBefore), process.cpuUsage(allBefore)];
  for (const { timelineId } of timelines) await recorded.store.delete(timelineId);
  const megabytes = (recorded.wal.length * timelines.length) / 1e6;
  return {
    megabytesPerSecond: (megabytes / ms) * 1000,
    mainMsPerMegabyte: (main.user + main.system) / 1000 / megabytes,
    allMsPerMegabyte: (all.user + all.system) / 1000 / megabytes,
  };
}
