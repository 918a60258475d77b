import type { ComputeLoad } from '../../api/settings/compute-sizes.ts';

/** The load sample of a compute that has just started and has one idle session. */
export const IDLE: ComputeLoad = {
  atMs: 0,
  cpuSeconds: 0,
  cpuWaitSeconds: 0,
  memoryWaitSeconds: 0,
  workingSetBytes: 100 * 2 ** 20,
  sessionCount: 1,
};
