/** What a process needs, besides the URL, to use the platform's object store. It can hold a key: never log it. */
export interface StoreAccess {
  /** The number of recoveries that led to this platform. Undefined if continuous upload is off. */
  readonly ownerEpoch?: number | undefined;
  /** The time within which a commit must reach the store. Undefined if continuous upload is off. */
  readonly uploadIntervalMs?: number | undefined;
  /** The key that encrypts the objects, as 64 hex digits. Undefined if the store is not encrypted. */
  readonly dataKey?: string | undefined;
  /** In a drill, the directory that receives all writes instead of the store. */
  readonly overlayDirectory?: string | undefined;
}

/** Where a process finds the object store, which can move. While it is held, all writes wait. */
export interface StorePlace {
  readonly url: string;
  readonly access?: StoreAccess | undefined;
  readonly isHeld?: boolean | undefined;
}

export const DEFAULT_UPLOAD_INTERVAL_MS = 5_000;
