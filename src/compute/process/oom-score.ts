/**
 * Raises the OOM score of Postgres' processes. The kernel then kills a non-production compute first, production next,
 * and last a storage process, on which all computes depend. Each child of the postmaster applies the value when it is
 * forked ("Linux Memory Overcommit" in the Postgres manual).
 */
import { readFileSync, writeFileSync } from 'node:fs';
import { childrenOf } from '../../base/busy-process.ts';

const OWN_FILE = '/proc/self/oom_score_adj';
const OWN_SCORE = ownScore();

export function oomEnvironment(isProduction: boolean): Record<string, string> {
  return { PG_OOM_ADJUST_FILE: OWN_FILE, PG_OOM_ADJUST_VALUE: scoreOf(isProduction) };
}

/** Changes the OOM score of the postmaster's current children. */
export function setOomScores(postmaster: number, isProduction: boolean): void {
  for (const pid of childrenOf(postmaster)) {
    try {
      writeFileSync(`/proc/${pid}/oom_score_adj`, scoreOf(isProduction));
    } catch {
      // The process has exited, or the host forbids the change.
    }
  }
}

function scoreOf(isProduction: boolean): string {
  return String(Math.min(1000, OWN_SCORE + (isProduction ? 500 : 1000)));
}

function ownScore(): number {
  try {
    return Number(readFileSync(OWN_FILE, 'utf8'));
  } catch {
    return 0;
  }
}
