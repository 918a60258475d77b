/** The requests and results of `strata recover --drill`, `--backup` and `--list`. */
import type { RecoveredBranch, RecoveryReport, RecoveryRequest } from './report.ts';

export interface DrillRequest extends Pick<RecoveryRequest, 'objectStore' | 'recoveryKey' | 'keys' | 'progress'> {
  /** The temporary directory, which must not exist. The default is a new one in TMPDIR. */
  readonly directory?: string;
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

export interface UnpackRequest extends Pick<RecoveryRequest, 'dataDirectory' | 'progress'> {
  readonly recoveryKey: string;
  readonly location: string;
  /** Undefined selects the newest backup. */
  readonly id: string | undefined;
}

/** The first argument of the process that runs a scheduled drill. */
export const DRILL_ROLE = 'scheduled-drill';

/** The message that this process receives, and its response. */
export type DrillOrder = Pick<DrillRequest, 'objectStore' | 'keys' | 'directory'>;
export interface DrillOutcome {
  readonly error: string | undefined;
}

/** Returns the first reason why the drill has failed. */
export function failureOf({ damage, branches }: DrillReport): string | undefined {
  const failed = branches.find(({ error }) => error !== null);
  return damage[0] ?? (failed && `branch ${failed.name} of project ${failed.project_name}: ${failed.error}`);
}
