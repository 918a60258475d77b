/**
 * Keeps a follow's slot usable for a platform that is recovered from the object store. An outage of the store suspends
 * this protection, because the source must not keep WAL for it.
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { FollowSpec } from '../../api/follow/follower.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { ControlContext } from '../core/context.ts';
import type { SlotWatch } from './slot-watch.ts';

/** Longer than the delay between two attempts of another platform's engine (retries.ts). */
const UNUSED_MS = 20_000;
/** Uploads count as failing if they make no progress for this much longer than their interval. */
const STALLED_MS = 10_000;
const POLL_MS = 250;

/** Throws unless this platform may open the slot. Without the store, it may resume a slot that no platform reads. */
export async function assertMayOpen(context: ControlContext, watch: SlotWatch, isCopied: boolean): Promise<void> {
  const { ownership, storage } = context;
  if (ownership?.isStoreDown && isCopied && watch.unusedMs >= UNUSED_MS) return;
  // A recovered platform would never drop a slot whose follow it does not know.
  if (!isCopied) await storage.storeMetadata?.(STALLED_MS);
  await ownership?.verify();
}

/** Implements `FollowObserver.uploaded`. */
export async function awaitUpload(
  context: ControlContext,
  spec: FollowSpec,
  sourceLsn: Lsn,
  signal: AbortSignal,
): Promise<boolean> {
  const ownership = context.ownership!;
  // Only a physical copy has the LSNs of its source.
  const remainingBytes = await context.storage.trackUpload!(spec, spec.method === 'physical' ? sourceLsn : undefined);
  let best = { bytes: Infinity, atMs: performance.now() };
  while (!ownership.isStoreDown && performance.now() - best.atMs < ownership.uploadIntervalMs + STALLED_MS) {
    const bytes = await remainingBytes();
    if (bytes === 0) break;
    if (bytes < best.bytes) best = { bytes, atMs: performance.now() };
    await sleep(POLL_MS, undefined, { signal });
  }
  // A recovery ignores what was uploaded after its claim.
  if (!ownership.isStoreDown) await ownership.verify().catch(() => {});
  return ownership.replaced === undefined;
}
