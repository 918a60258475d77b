/**
 * What the control plane and the router ask of the agent about a running compute of a sharded branch
 * (docs/internals/sharding.md). A call with a `version` fails with `conflict` unless the compute has that layout.
 */
import type { BucketRange, Declaration, ShardSpec, ShardState } from './layout.ts';

export interface ComputeShards {
  /**
   * Checks the database's schema against the declaration of how its tables are sharded, and stores both in the
   * database. Idempotent, and replaces an earlier declaration. Throws `bad-request` with the problems of the schema.
   * Resolves to the OID of the database.
   */
  install(endpointId: string, database: string, declaration: Declaration): Promise<number>;
  /** Removes the sharding declaration and the schema description that `install` stored in the database. Idempotent. */
  uninstall(endpointId: string, database: string): Promise<void>;
  /**
   * Returns the lowest shard number that a new shard can get. Each shard number has its own range of sequence values.
   * The result is higher than all shard numbers that the database has ever used, so no sequence value is generated
   * twice.
   */
  firstFreeNumber(endpointId: string, database: string): Promise<number>;
  /**
   * Prepares a shard's primary for clients after it has started. Call it before the first client connects, and only
   * when the primary has no prepared transactions.
   *
   * It brings the sharding SQL objects to the current revision. If a split was undone, this shard has
   * absorbed a removed shard. Its sequences are then also advanced to the values that the removed shard had reached.
   *
   * It first waits until the shard's clock is past `lastCommitUs`. The previous primary may have run on a host whose
   * clock is ahead, and a copy at a time needs the shard's commit timestamps in order.
   *
   * Rejects if the wait fails, or if the sequences were not advanced and another start could succeed. Resolves to the
   * message of any other failure, because a user may have to repair it. The shard's IDs stay unique meanwhile.
   */
  finishStart(endpointId: string, lastCommitUs?: number): Promise<string | undefined>;
  /**
   * Reads the checksums of the reference tables on a shard's primary. First waits for the two-phase commits in progress
   * to finish.
   */
  referenceCopies(endpointId: string): Promise<ReferenceCopies>;
  /**
   * Sends the current shard layout to a shard's primary or replica. The compute then admits transactions for all
   * buckets that it owns, including any that `drain` had blocked. Also rolls back any transaction that a shard
   * maintenance step (`run`) has left open. Succeeds if the compute is not running.
   */
  assign(endpointId: string, spec: ShardSpec): Promise<void>;
  /**
   * Stops admitting transactions to the buckets numbered `first` or higher. Then waits until the running transactions
   * on them, and all prepared transactions, have ended. Every commit for these buckets is then flushed. With
   * `allowsReads`, single read statements are still admitted.
   *
   * Resolves to an empty list on success. On timeout, resolves to descriptions of the blocking transactions. In both
   * cases, the buckets stay closed until `assign` is called or the compute restarts.
   */
  drain(endpointId: string, version: number, drain: Drain): Promise<readonly string[]>;
  /**
   * Runs one step of a bucket move or of shard maintenance, in the compute's single session for such work. Steps of one
   * compute must not overlap.
   */
  run<Name extends keyof ShardSteps>(
    endpointId: string,
    version: number,
    step: Name,
    ...args: Parameters<ShardSteps[Name]>
  ): Promise<ReturnType<ShardSteps[Name]>>;
  /**
   * Lists the router's prepared transactions that are older than `olderThanMs`. The call does not count as compute
   * activity.
   */
  prepared(endpointId: string, olderThanMs: number): Promise<readonly string[]>;
  /** On the home shard: returns the outcome of the two-phase commit `name`. */
  decision(endpointId: string, name: string): Promise<'commit' | 'rollback' | 'undecided'>;
  /**
   * Commits or rolls back a prepared transaction, and succeeds if it has already ended. First waits until the shard's
   * clock is past `afterUs`, so that the commit timestamp is later than that time.
   */
  finish(endpointId: string, name: string, decision: 'commit' | 'rollback', afterUs?: number): Promise<void>;
  /**
   * Applies a change to roles or databases atomically on all shards, as the two-phase commit `name`. Call it for the
   * home shard, whose commit decides the outcome for all shards. The callback `prepareOthers` must prepare the same
   * change on the other shards, and resolve to the latest time on their clocks. This method resolves to the time on the
   * home shard's clock after the commit. Times are in microseconds.
   */
  commitChange(
    endpointId: string,
    name: string,
    change: SharedChange,
    prepareOthers: () => Promise<number>,
  ): Promise<number>;
  /**
   * On a shard other than the home shard: makes a catalog change in a transaction, and prepares it for the two-phase
   * commit `name`. Resolves to the time on the shard's clock after the PREPARE.
   */
  prepareChange(endpointId: string, name: string, change: SharedChange): Promise<number>;
  /** On the home shard: runs `work` while all two-phase commits are blocked from reaching their commit decision. */
  holdingCommits(endpointId: string, work: () => Promise<void>): Promise<void>;
  /** Returns the usage statistics of a shard's primary or replica. The call does not count as compute activity. */
  usage(endpointId: string): Promise<ShardUsage>;
  /**
   * Returns the shard layout and the description of the sharded database's schema, for the router. `knownSchemaId` is
   * the ID of the description that the router has cached from this shard, or 0 if it has none. Pass null to request
   * only the layout.
   */
  state(endpointId: string, knownSchemaId: number | null): Promise<ShardState>;
}

/**
 * The changes to roles and databases (api/control.ts) that must be applied on every shard. Each can run in a
 * transaction block.
 */
export type SharedChange =
  | {
      readonly kind: 'create-role';
      readonly role: { readonly name: string; readonly scramVerifier: string; readonly cannotLogIn?: true };
    }
  | { readonly kind: 'drop-role'; readonly name: string }
  | { readonly kind: 'change-database'; readonly name: string; readonly ownerName?: string | undefined };

export interface Drain {
  readonly first: number;
  readonly allowsReads: boolean;
  readonly timeoutMs: number;
}

export interface ReferenceCopies {
  /**
   * Detects writes to reference tables during the computation of their checksums. The value is read before the
   * checksums, and changes with each transaction that may have written to a reference table. If a later read returns
   * the same value, no write happened in between.
   */
  readonly turn: string;
  /** The checksum of each reference table, by qualified name. */
  readonly checksums: Readonly<Record<string, string>>;
}

/** A backend's wait for a lock. The name of a router's client is the same on all shards. */
export interface LockWait {
  readonly processId: number;
  /** The start of the wait in seconds since 1970, as a decimal. It distinguishes the waits of one backend. */
  readonly since: string;
  readonly isOfClient: boolean;
  readonly waiter: string;
  readonly blockers: readonly string[];
}

export interface ShardUsage {
  /** True if the shard has no rows in buckets that it does not own. */
  readonly isClean: boolean;
  /** The number of transactions in the shard's database since its Postgres statistics were last reset. */
  readonly transactions: number;
}

/**
 * Rows in transit between two shards: `readMoved` returns them on the source shard, and `writeMoved` writes them on the
 * target shard. The control plane passes them on without decoding them.
 */
export interface MovedRows {
  readonly rows: string;
  /** True if the source shard had no further rows to send when it returned this batch. */
  readonly isLast: boolean;
}

/**
 * The steps that an agent runs on one shard, to move buckets between shards or for routine cleanup. Each step takes at
 * most about a second, except for `beginMove` and `endMove`, which wait briefly for table locks.
 */
export interface ShardSteps {
  /**
   * Gives a new shard its own range of sequence values, selected by the shard's `number` (2 for the shard `s2`). Runs
   * before the shard serves clients.
   */
  adopt(number: number): void;
  /**
   * Deletes a batch of rows that the shard does not own, and ends any abandoned bucket move. Returns true when no such
   * rows are left.
   */
  clean(): boolean;
  /**
   * On the target shard of a bucket move: prepares to receive the rows of `buckets`, which must directly follow the
   * shard's own bucket range. The shard must have no leftover rows outside its own range. Returns a token that
   * identifies the move to `writeMoved`.
   */
  expectMove(buckets: BucketRange): string;
  /**
   * On the source shard of a bucket move: begins to record row changes, and takes the snapshot that `readMoved` copies.
   */
  beginMove(): void;
  /**
   * On the source shard of a bucket move: returns the next rows of the move's snapshot and, after those, the row
   * changes recorded since.
   */
  readMoved(): MovedRows;
  /**
   * On the target shard of a bucket move: writes the rows that `readMoved` returned on the source shard. Throws
   * `conflict` if DDL or a shard cleanup has interrupted the move.
   */
  writeMoved(token: string, rows: string): void;
  /**
   * Cleans up the source shard after a failed move of rows to another shard: stops recording row changes for the move.
   * Idempotent, and cheap if no move is in progress.
   */
  endMove(): void;
  /** Returns true if any client's statement is running on the shard's compute, which may be a primary or a replica. */
  hasStatements(): boolean;
  /** Returns the lock waits that have lasted longer than `deadlock_timeout`. Can overlap with other steps. */
  listWaits(): readonly LockWait[];
  /** Fails a statement with `40P01`, if it is still in this wait. Can overlap with other steps. */
  endWait(wait: LockWait): void;
  /**
   * On the home shard: returns the names of some two-phase commits whose stored commit decisions may no longer be
   * needed. Returns an empty list until enough decisions have accumulated to make a cleanup worthwhile.
   */
  listDecisions(): readonly string[];
  /**
   * On a shard other than the home shard: lists its prepared transactions, and returns its current time as `clockUs`. A
   * transaction that was prepared before this call and is not listed had durably ended by `clockUs`.
   */
  listUnfinished(): { readonly names: readonly string[]; readonly clockUs: number };
  /**
   * On the home shard: waits until the shard's clock is past `afterUs`, and deletes the recorded outcomes of the
   * two-phase commits `names`. Does nothing while a `holdingCommits` call is in progress.
   */
  deleteDecisions(names: readonly string[], afterUs: number): void;
}
