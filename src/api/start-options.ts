/** The checked options of `strata start`, which the command line passes to the platform. */

/** On a `test` platform, commits are not flushed and owners can be superusers. A data directory never changes its kind. */
export type PlatformKind = 'standard' | 'test';

export interface StartOptions {
  /** Undefined: `standard`. No option of `strata start` sets it. */
  readonly kind?: PlatformKind;
  readonly dataDir: string;
  readonly pgPort: number;
  /** Undefined: the one after pgPort, if it is free. */
  readonly pooledPort?: number;
  readonly httpPort: number;
  /** An address or name of this machine by which others may come in too; undefined: nobody else does. */
  readonly host?: string;
  /** The certificate to show, with its key; undefined: one of the platform's own. */
  readonly tls?: { readonly certFile: string; readonly keyFile: string };
  /** Undefined: as many as there are, 1 at the first start. */
  readonly safekeeperCount?: number;
  /** Of new projects; undefined: that of pgBinDir, else the platform's default. */
  readonly pgVersion: number | undefined;
  readonly pgBinDir: string | undefined;
  /** That owners of projects may create besides those that any platform lets them. */
  readonly allowedExtensions?: readonly string[];
  /** -1: never. */
  readonly suspendTimeoutSeconds: number;
  /** Path or URL; undefined: the one that was used before, else in the data directory. */
  readonly objectStore?: string;
  /** An empty object store takes the place of one whose content is lost. */
  readonly refillObjectStore: boolean;
  /** Where the state is kept: a connection string of a Postgres, or `file`; undefined: where it was before. */
  readonly state?: string;
  /** How much of the object store the pageserver keeps on the local disk; undefined: its default. */
  readonly cacheBytes?: number;
  /** How much WAL of one branch may wait on safekeepers' disks before its commits do; undefined: the default. */
  readonly walLimitBytes?: number;
  /** Of each compute. */
  readonly computeCacheBytes?: number;
  /** Of all computes together; undefined: the default for this host. */
  readonly computeMemoryBytes?: number;
  /** Of all compute caches together; undefined: the default for this host. */
  readonly computeDiskBytes?: number;
  /** What is printed when it is ready is one line of JSON. */
  readonly printsJson?: true;
}
