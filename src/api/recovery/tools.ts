/** The requests and results of `strata recover --drill`, `--backup` and `--list`. */
import type { RecoveredBranch, RecoveryReport, RecoveryRequest } from './report.ts';

export interface DrillRequest extends Pick<RecoveryRequest, 'objectStore' | 'recoveryKey' | 'progress'> {
  readonly signal: AbortSignal;
}

export interface CheckedBranch extends RecoveredBranch {
  /** The number of tables that were read, summed over databases and shards. Null if the branch was not read. */
  readonly table_count: number | null;
  readonly error: string | null;
}

export interface DrillReport extends Omit<RecoveryReport, 'data_directory' | 'owner_epoch'> {
  readonly is_passed: boolean;
  readonly branches: readonly CheckedBranch[];
}

export interface ListedBackup {
  readonly id: string;
  readonly started_at: string;
}

export interface UnpackRequest extends Pick<RecoveryRequest, 'recoveryKey' | 'dataDirectory' | 'progress'> {
  readonly location: string;
  /** Undefined selects the newest backup. */
  readonly id: string | undefined;
}
