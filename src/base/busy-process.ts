/** Tells a program that is slow from one that hangs, by the states of its processes in /proc (proc(5)). */
import { readFileSync } from 'node:fs';

/** Whether the process or a descendant is running, or is waiting for a CPU or a disk. */
export function isBusy(pid: number | undefined): boolean {
  if (pid === undefined) return false;
  const status = readProc(`${pid}/stat`);
  const state = status[status.lastIndexOf(')') + 2]; // The name before it may contain anything.
  return state === 'R' || state === 'D' || childrenOf(pid).some(isBusy);
}

/** The children of the main thread. Empty if the process has ended. */
export function childrenOf(pid: number): readonly number[] {
  return readProc(`${pid}/task/${pid}/children`).split(/\s+/).filter(Boolean).map(Number);
}

function readProc(path: string): string {
  try {
    return readFileSync(`/proc/${path}`, 'latin1');
  } catch {
    return '';
  }
}
