/** The sessions to a merge's base, source and target, and a merge whose transaction is still open. */
import type { Client } from 'pg';
import type { MergeOutcome, MergeWarning, ShardSchemaChange } from '../../api/row-comparison.ts';

export interface MergedSides {
  readonly base: Client;
  readonly theirs: Client;
  readonly ours: Client;
}

/** Why a relation is stale: the rows that it reads changed, or the definition of an object that it uses changed. */
export type StaleReason = 'rows' | 'definition';

export interface OpenMerge {
  readonly outcome: MergeOutcome;
  /** Notes on the rows that the merge repaired. They are reported only if no database has a conflict. */
  readonly repairNotes?: readonly string[];
  /** The merge rules that match nothing in this database. Undefined if rows were not merged. */
  readonly idleRules?: readonly string[] | undefined;
  /** The materialized views that had rows and that the schema merge recreated empty (`SchemaStep.emptyViews`). */
  readonly emptyViews: readonly string[];
  /** The OIDs of the target's relations whose contents, or the results of whose queries, may have changed. */
  readonly staleRelations: ReadonlyMap<number, StaleReason>;
  /** What the other shards must repeat. Undefined unless the merge has changed a sharded database. */
  readonly shardChange?: ShardSchemaChange | undefined;
  /** Returns the repair script (`RepairScript.finish`). Present if `RowMerge.writeScript` asks for one. */
  readonly script?: (views: readonly string[], warnings: readonly MergeWarning[]) => Promise<Iterable<string>>;
  /** Runs the merge's last step before the commit. It advances sequences, which a rollback cannot undo. */
  complete(): Promise<void>;
}
