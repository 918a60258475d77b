/**
 * What the control plane and the router ask of the agent about a running compute of a sharded branch
 * (docs/internals/sharding.md). A call with a `version` fails with `conflict` unless the compute has that layout.
 */
import type { BucketRange, Declaration, ShardSpec, ShardState } from './layout.ts';

/** The cluster version that allows `finishStart` and `referenceCopies`. */
export const SHARD_GUARDS_VERSION = 7;

export interface ComputeShards {
  /**
   * Checks the schema against the declaration, and stores both in the database. Repeatable, and replaces an earlier
   * declaration. Throws `bad-request` with the problems of the schema. Resolves to the OID of the database.
   */
  install(endpointId: string, database: string, declaration: Declaration): Promise<number>;
  /** Removes what `install` has stored. Repeatable. */
  uninstall(endpointId: string, database: string): Promise<void>;
  /** On a shard: the lowest shard number whose sequence values are above the existing IDs. */
  firstFreeNumber(endpointId: string, database: string): Promise<number>;
  /**
   * On a primary without prepared transactions, before its first client: upgrades what an earlier release has
   * installed, and completes an undo into this shard.
   */
  finishStart(endpointId: string): Promise<void>;
  /** On a primary: reads all reference tables, after the commits that the home shard has decided. */
  referenceCopies(endpointId: string): Promise<ReferenceCopies>;
  /**
   * Gives a primary or a replica its current layout, and opens all its buckets. This ends a `drain`, and rolls back a
   * transaction that `run` has left open. A compute that is not running is success.
   */
  assign(endpointId: string, spec: ShardSpec): Promise<void>;
  /**
   * Stops admitting transactions to the buckets from `first` on, and waits until the running ones and all prepared
   * transactions have ended. Every commit for these buckets is then flushed. Single reads continue if `allowsReads`.
   * Resolves to an empty list, or after the timeout to descriptions of what it has waited for. The buckets stay closed
   * in both cases, until `assign` or a restart.
   */
  drain(endpointId: string, version: number, drain: Drain): Promise<readonly string[]>;
  /** Runs a step in the compute's one work session. Steps of one compute must not overlap. */
  run<Name extends keyof ShardSteps>(
    endpointId: string,
    version: number,
    step: Name,
    ...args: Parameters<ShardSteps[Name]>
  ): Promise<ReturnType<ShardSteps[Name]>>;
  /** The names of the router's prepared transactions that are at least this old. It does not count as activity. */
  prepared(endpointId: string, olderThanMs: number): Promise<readonly string[]>;
  /** On the home shard: how the transaction with this name has ended. */
  decision(endpointId: string, name: string): Promise<'commit' | 'rollback' | 'undecided'>;
  /** A prepared transaction that has ended meanwhile is success. It waits until the shard's clock is past `afterUs`. */
  finish(endpointId: string, name: string, decision: 'commit' | 'rollback', afterUs?: number): Promise<void>;
  /**
   * On the home shard: makes the change in the transaction that decides the commit `name`. `prepareOthers` resolves to
   * the latest result of `prepareChange`. Resolves to the shard's clock after the commit, in microseconds.
   */
  commitChange(
    endpointId: string,
    name: string,
    change: SharedChange,
    prepareOthers: () => Promise<number>,
  ): Promise<number>;
  /** On another shard: makes the change in a prepared transaction. Resolves to the shard's clock afterwards. */
  prepareChange(endpointId: string, name: string, change: SharedChange): Promise<number>;
  /** On the home shard: no two-phase commit is decided while `work` runs. */
  holdingCommits(endpointId: string, work: () => Promise<void>): Promise<void>;
  /** Of a primary or a replica. It does not count as activity. */
  usage(endpointId: string): Promise<ShardUsage>;
  /** For the router. `knownSchemaId` is that of the stored schema that it has from this shard: 0 for none, and null if it wants only the layout. */
  state(endpointId: string, knownSchemaId: number | null): Promise<ShardState>;
}

/** The catalog changes (api/control.ts) that all shards make. Each can run in a transaction block. */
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
  /** Changes with each transaction that may have written a reference table. It is read before the tables. */
  readonly turn: string;
  /** By the qualified name of the table. */
  readonly checksums: Readonly<Record<string, string>>;
}

export interface ShardUsage {
  /** The shard has no rows of other buckets. */
  readonly isClean: boolean;
  /** Since the statistics of the database were reset. */
  readonly transactions: number;
}

/** Rows that `readMoved` has returned, for `writeMoved`. Opaque to the control plane. */
export interface MovedRows {
  readonly rows: string;
  /** Nothing more was there at that moment. */
  readonly isLast: boolean;
}

/** Each takes at most about a second, except for `beginMove` and `endMove`, which wait briefly for table locks. */
export interface ShardSteps {
  /** On a new shard, before it serves: moves its sequences to the block of this shard number (2 for `s2`). */
  adopt(number: number): void;
  /** Deletes a batch of rows that the shard does not own, and ends an abandoned move. True when none are left. */
  clean(): boolean;
  /** On a clean target: it will get rows of these buckets, which follow its own. Returns the move's token. */
  expectMove(buckets: BucketRange): string;
  /** On the source: begins to record changes, and takes the snapshot that `readMoved` copies. */
  beginMove(): void;
  /** On the source: the next rows of the snapshot and, after those, the next recorded changes. */
  readMoved(): MovedRows;
  /** On the target. Throws `conflict` if DDL or a cleanup has interrupted the move. */
  writeMoved(token: string, rows: string): void;
  /** On the source, after a move that has failed: stops recording changes. Repeatable, and cheap without a move. */
  endMove(): void;
  /** On a primary or a replica: whether a statement of a client is running. */
  hasStatements(): boolean;
  /** On the home shard: a batch of the names of committed transactions. Empty while there are few. */
  listDecisions(): readonly string[];
  /** On another shard: its prepared transactions. The end of all earlier ones is durable, and precedes `clockUs`. */
  listUnfinished(): { readonly names: readonly string[]; readonly clockUs: number };
  /** On the home shard, once its clock is past `afterUs`. Does nothing during `holdingCommits`. */
  deleteDecisions(names: readonly string[], afterUs: number): void;
}
