/** Measures the CPU time of a test file, with all the servers and programs that it starts. */
import { readdirSync, readFileSync } from 'node:fs';

/** Precedes the seconds in a line of a test file's output. The report reads these lines instead of printing them. */
export const CPU_PREFIX = { file: 'CPU seconds of the file: ', test: 'CPU seconds of the test: ' };
const TICKS_PER_SECOND = 100;

/** Returns the CPU time of a process and its descendants, living or ended. It lacks those whose parent was killed. */
export function cpuSeconds(pid = String(process.pid)): number {
  try {
    const status = readFileSync(`/proc/${pid}/stat`, 'utf8');
    // The fields utime, stime, cutime and cstime of proc_pid_stat(5).
    const ticks = status.slice(status.lastIndexOf(')')).split(' ').slice(12, 16).map(Number);
    const children = readdirSync(`/proc/${pid}/task`).flatMap(
      (thread) => readFileSync(`/proc/${pid}/task/${thread}/children`, 'utf8').match(/\d+/g) ?? [],
    );
    return [...ticks.map((each) => each / TICKS_PER_SECOND), ...children.map(cpuSeconds)].reduce((a, b) => a + b);
  } catch {
    return 0; // The process has just ended.
  }
}
