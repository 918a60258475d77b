/** The three sessions of a merge, and a merge whose transaction is still open. */
import type { Client } from 'pg';
import type { MergeOutcome } from '../../api/row-comparison.ts';

export interface MergedSides {
  readonly base: Client;
  readonly theirs: Client;
  readonly ours: Client;
}

/** What has changed: rows that a relation reads, or the definition of an object that it uses. */
export type StaleReason = 'rows' | 'definition';

export interface OpenMerge {
  readonly outcome: MergeOutcome;
  /** That name nothing here. Undefined: rows were not looked at. */
  readonly idleRules?: readonly string[] | undefined;
  /** `SchemaStep.emptyViews` */
  readonly emptyViews: readonly string[];
  /** The OIDs of the target's relations whose contents, or the results of whose queries, may have changed. */
  readonly staleRelations: ReadonlyMap<number, StaleReason>;
  /** The last before the commit: no rollback takes a sequence back. */
  complete(): Promise<void>;
}
