/** Tells the control plane whether its platform still owns the object store (docs/internals/recovery/ownership.md). */
import type { StrataError } from '../../base/errors.ts';

export interface StoreOwnership {
  readonly epoch: number;
  /** Set once a recovery has replaced this platform. It is the error for everything that is then rejected. */
  readonly replaced: StrataError | undefined;
  /** True if the store has been unreachable for some time. */
  readonly isStoreDown: boolean;
  readonly uploadIntervalMs: number;
  /** The name of the newest metadata object in the store, which the uploader sets for the heartbeat. */
  lastMetadata?: string;
  /** Asks the store. Throws `replaced`, or `unavailable` if the store does not respond. */
  verify(): Promise<void>;
  /** Calls `stopWork` when the platform is found to be replaced, and every few seconds from then on. */
  whileReplaced(stopWork: () => void): void;
}
