/** Reads the CPU and memory use of a process and its children from /proc (proc(5)). */
import { readFileSync } from 'node:fs';

export interface ProcessUsage {
  /** CPU time, including that of children that have exited. */
  readonly cpuSeconds: number;
  /** Resident memory of the process and its children. The memory that they share is counted only once. */
  readonly memoryBytes: number;
}

export interface ProcessMemory {
  readonly privateBytes: number;
  readonly sharedBytes: number;
}

export interface Scheduling {
  /** True if the process is running or waiting for a CPU. */
  readonly isRunnable: boolean;
  /** The ID of the process's Unix session (setsid(2)). */
  readonly sessionId: number;
}

/** USER_HZ, which is 100 on every Linux platform that runs Node. */
const TICKS_PER_SECOND = 100;

/** Returns the CPU and memory use of a process and its children, or undefined if the process does not exist. */
export function usageWithChildren(pid: number): ProcessUsage | undefined {
  const [ticks, memory] = [readWithChildren(pid, cpuTicks), memoryWithChildren(pid)];
  if (ticks === undefined || memory === undefined) return undefined;
  return {
    cpuSeconds: ticks.reduce((sum, { own }) => sum + own, ticks[0]!.ofEnded) / TICKS_PER_SECOND,
    memoryBytes: memory.privateBytes + memory.sharedBytes,
  };
}

/** Returns the memory use of a process and its children, or undefined if the process does not exist. */
export function memoryWithChildren(pid: number): ProcessMemory | undefined {
  const processes = readWithChildren(pid, memoryOf);
  return processes && totalMemory(processes);
}

/** Returns undefined if the process does not exist. */
export function memoryOfProcess(pid: number): ProcessMemory | undefined {
  try {
    return memoryOf(pid);
  } catch {
    return undefined;
  }
}

/** Adds up the processes of one Postgres. The memory that they share is counted only once. */
export function totalMemory(processes: readonly ProcessMemory[]): ProcessMemory {
  return {
    privateBytes: processes.reduce((sum, { privateBytes }) => sum + privateBytes, 0),
    sharedBytes: processes.reduce((most, { sharedBytes }) => Math.max(most, sharedBytes), 0),
  };
}

/** Returns undefined if the process does not exist. */
export function readScheduling(pid: number): Scheduling | undefined {
  try {
    const [state, , , sessionId] = statFields(pid);
    return { isRunnable: state === 'R', sessionId: Number(sessionId) };
  } catch {
    return undefined;
  }
}

/** Applies `read` to the process and to each of its children. The process itself comes first. */
function readWithChildren<T>(pid: number, read: (pid: number) => T): T[] | undefined {
  try {
    const results = [read(pid)];
    for (const child of readFileSync(`/proc/${pid}/task/${pid}/children`, 'latin1').split(' ').filter(Boolean)) {
      try {
        results.push(read(Number(child)));
      } catch {
        // Skip a child process that has just exited.
      }
    }
    return results;
  } catch {
    return undefined;
  }
}

/** Returns the fields of /proc/PID/stat from field 3 on. They follow the name, which may contain any character. */
function statFields(pid: number): string[] {
  const text = readFileSync(`/proc/${pid}/stat`, 'latin1');
  return text.slice(text.lastIndexOf(')') + 2).split(' ');
}

/** In /proc/PID/stat, utime is field 14, followed by stime, cutime and cstime. */
function cpuTicks(pid: number): { own: number; ofEnded: number } {
  const [user = 0, system = 0, endedUser = 0, endedSystem = 0] = statFields(pid).slice(11, 15).map(Number);
  return { own: user + system, ofEnded: endedUser + endedSystem };
}

/** Page tables count as private memory. Each backend needs 2 MB of them for a gigabyte of buffers that it has used. */
function memoryOf(pid: number): ProcessMemory {
  const text = readFileSync(`/proc/${pid}/status`, 'utf8');
  const [, anonymous = 0, shared = 0] = /^RssAnon:\s+(\d+)[^]*?^RssShmem:\s+(\d+)/m.exec(text) ?? [];
  const [, tables = 0] = /^VmPTE:\s+(\d+)/m.exec(text) ?? [];
  return { privateBytes: 1024 * (Number(anonymous) + Number(tables)), sharedBytes: 1024 * Number(shared) };
}
