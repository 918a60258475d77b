/**
 * The thread of memory-guard.ts. It samples the host's available memory, and sends the signals that
 * shortage-decision.ts chooses. It measures processes only during a shortage, and sleeps while it guards no compute.
 */
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { parentPort } from 'node:worker_threads';
import { childrenOf } from '../../base/busy-process.ts';
import { writeEndedSessions } from '../../compute/cgroups/shim-files.ts';
import type { GuardRequest, StopReport, Watched } from './memory-guard.ts';
import { excessBytesOf } from './memory-meter.ts';
import { memoryOfProcess, totalMemory } from './process-usage.ts';
import { kindOf } from './query-priority.ts';
import { decideStop, GRACE_MS, type GuardedCompute, isShort, sampleDelayMs } from './shortage-decision.ts';
import { type MemoryReading, SystemMemory } from './system-memory.ts';

/** The time that the kernel gets to free the memory of a killed compute, before another may be stopped. */
const AFTER_KILL_MS = 300;
/** The pause after measuring the processes is this many times as long as that took, which bounds the CPU use. */
const PAUSE_FACTOR = 5;
const PAUSE_MS_MAX = 500;

const port = parentPort!;
const system = new SystemMemory();
/** The non-production computes, by the PID of their postmaster. */
const computes = new Map<number, Watched>();
/** The sessions that were told to end, by PID, with their size at that time. */
const endings = new Map<number, { readonly sinceMs: number; readonly privateBytes: number }>();

port.on('message', ({ postmaster, watched }: GuardRequest) => {
  if (watched === undefined) computes.delete(postmaster);
  else computes.set(postmaster, watched);
});
for (;;) {
  while (computes.size === 0) await once(port, 'message');
  const memory = system.read();
  await sleep(Math.max(sampleDelayMs(memory), isShort(memory) ? relieve(memory) : 0));
}

/** Stops what causes the shortage, if anything. Returns the least time until the next sample. */
function relieve(memory: MemoryReading): number {
  const nowMs = performance.now();
  for (const [pid, { sinceMs }] of endings) if (nowMs - sinceMs > 2 * GRACE_MS) endings.delete(pid);
  // A postmaster may have exited before the agent has said so, and its PID must not be taken for another process.
  const postmasters = childrenOf(process.pid).filter((pid) => computes.has(pid));
  const stop = decideStop(memory, postmasters.map(measure), nowMs);
  if (stop === undefined) return Math.min(PAUSE_MS_MAX, (performance.now() - nowMs) * PAUSE_FACTOR);
  const { kind, compute, pids } = stop;
  const { postmaster, extraBuffersBytes = 0, processes } = compute;
  const excessBytes = compute.excessBytes + extraBuffersBytes;
  const { availableBytes } = memory;
  port.postMessage({ kind, postmaster, processCount: pids.length, excessBytes, availableBytes } satisfies StopReport);
  if (kind === 'compute') {
    for (const pid of pids) signal(pid, 'SIGKILL');
    return AFTER_KILL_MS;
  }
  for (const { pid, privateBytes } of processes) {
    if (pids.includes(pid)) endings.set(pid, { sinceMs: nowMs, privateBytes });
  }
  writeEndedSessions(computes.get(postmaster)!.memoryLimitFile, [...endings.keys()]);
  for (const pid of pids) signal(pid, 'SIGTERM');
  return 0;
}

/**
 * An ending session counts with its earlier size until it has exited. /proc stops reporting the memory of an exiting
 * process before that memory is available, and the shortage would otherwise be blamed on another session.
 */
function measure(postmaster: number): GuardedCompute & { readonly postmaster: number } {
  const measured = [postmaster, ...childrenOf(postmaster)].flatMap((pid) => {
    const [memory, earlier] = [memoryOfProcess(pid), endings.get(pid)];
    if (memory === undefined) return [];
    const ending = earlier && { sinceMs: earlier.sinceMs, isFreeing: memory.privateBytes < earlier.privateBytes };
    return { ...memory, pid, ending, privateBytes: Math.max(memory.privateBytes, earlier?.privateBytes ?? 0) };
  });
  const total = totalMemory(measured);
  const excessBytes = excessBytesOf(total, computes.get(postmaster)!.buffersBytes);
  const extraBuffersBytes = excessBytesOf(total, 0) - excessBytes;
  const isSession = (pid: number): boolean => endings.has(pid) || (kindOf(pid) ?? 'platform') !== 'platform';
  const processes =
    excessBytes + extraBuffersBytes === 0 ? [] : measured.map((each) => ({ ...each, isSession: isSession(each.pid) }));
  return { postmaster, excessBytes, extraBuffersBytes, processes };
}

function signal(pid: number, name: NodeJS.Signals): void {
  try {
    process.kill(pid, name);
  } catch {
    // The process has already exited.
  }
}
