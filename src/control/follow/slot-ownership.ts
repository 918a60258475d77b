/**
 * Keeps a follow's slot usable for a platform that is recovered from the object store. The source must not keep WAL
 * for an outage of the store, so the source then tells who owns the slot (follow/source/owner-marker.ts).
 */
import { setTimeout as sleep } from 'node:timers/promises';
import type { Client } from 'pg';
import type { FollowSpec } from '../../api/follow/follower.ts';
import { StrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { ControlContext } from '../core/context.ts';
import type { StoreOwnership } from '../core/store-ownership.ts';
import { loadSourceCode } from './source-code.ts';

/** What slot-watch.ts has seen in the source. */
export interface SlotView {
  readonly isCurrent: boolean;
  readonly unusedMs: number;
  readonly ownedAtMs: number;
  readonly isTakenOver: boolean;
}

export const TAKEN_OVER =
  'a platform that was recovered from the object store has taken over the slot: if that platform no longer exists, ' +
  'drop its marker in the source, which is the slot of the same name with the suffix _owner_N';

/** Longer than the delay between two attempts of another platform's engine (retries.ts). */
const UNUSED_MS = 20_000;
/** Uploads count as failing if they make no progress for this much longer than their interval. */
const STALLED_MS = 10_000;
const UPLOAD_TIMEOUT_MS = 5_000;
const POLL_MS = 250;

/** Throws unless this platform may open the slot. */
export async function assertMayOpen(context: ControlContext, watch: SlotView, isCopied: boolean): Promise<void> {
  const { ownership, storage } = context;
  if (watch.isTakenOver) throw new StrataError('conflict', TAKEN_OVER);
  // A reader may be a later owner that could not place its marker.
  const isUnused = (): boolean => watch.unusedMs >= UNUSED_MS;
  if (ownership?.isStoreDown && isUnused() && (await isOwnedInSource(watch)) && isUnused()) return;
  // A recovered platform would never drop a slot whose follow it does not know.
  if (!isCopied) await storage.storeMetadata?.(STALLED_MS);
  await ownership?.verify();
}

/** Throws if this platform is replaced. Returns the check that the source must pass before the slot is dropped. */
export async function prepareDrop({ ownership, storage }: ControlContext, name: string) {
  if (ownership === undefined) return undefined;
  // Otherwise a recovered platform could still expect to follow from this slot.
  if (!ownership.isStoreDown) await storage.storeMetadata?.(UPLOAD_TIMEOUT_MS);
  const isVerified = await isOwnedInStore(ownership);
  return async (client: Client): Promise<void> => {
    const { readOwner, readSlot } = await loadSourceCode();
    if ((await readOwner(client, name)) > ownership.epoch) throw new StrataError('conflict', TAKEN_OVER);
    if (isVerified || (await readSlot(client, name))?.isActive !== true) return;
    throw new StrataError('unavailable', 'the slot has a reader, and the object store, which names its owner, is down');
  };
}

/** Implements `FollowObserver.uploaded`. */
export async function awaitUpload(
  context: ControlContext,
  watch: SlotView,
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
  return (await isOwnedInStore(ownership)) || isOwnedInSource(watch);
}

/** Resolves to false if the store is down. Throws if this platform is replaced. */
async function isOwnedInStore(ownership: StoreOwnership): Promise<boolean> {
  const [check] = ownership.isStoreDown ? [] : await Promise.allSettled([ownership.verify()]);
  if (ownership.replaced !== undefined) throw ownership.replaced;
  return check?.status === 'fulfilled';
}

/** Waits for the watch's next poll, because this process may have been paused since the last one. */
async function isOwnedInSource(watch: SlotView): Promise<boolean> {
  const askedAtMs = performance.now();
  while (watch.ownedAtMs < askedAtMs && watch.isCurrent && !watch.isTakenOver) await sleep(POLL_MS);
  return watch.ownedAtMs >= askedAtMs;
}
