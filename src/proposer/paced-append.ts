/** Appends WAL that does not come from Postgres, at a rate that the safekeepers and storage can follow. */
import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { delayMs } from './backpressure.ts';
import type { Proposer } from './proposer.ts';

const POLL_MS = 100;
/** How long storage may stay at its limit of lag. */
const LAG_TIMEOUT_MS = 30_000;

/** Rejects if the safekeepers accept nothing for `stallMs`. The bytes are appended in any case. */
export async function appendPaced(proposer: Proposer, bytes: Buffer, stallMs: number): Promise<void> {
  if (!proposer.append(proposer.endLsn, bytes)) await once(proposer, 'drain', { signal: AbortSignal.timeout(stallMs) });
  if (proposer.allowedRate === Infinity) return;
  await sleep(delayMs(bytes.length, proposer.allowedRate));
  const signal = AbortSignal.timeout(LAG_TIMEOUT_MS);
  while (proposer.allowedRate === 0) await sleep(POLL_MS, undefined, { signal });
}
