/**
 * Decides, for each kind of job, what a start of the control plane does with an unfinished one. Abandoned jobs need no
 * cleanup here: the sweepers remove their temporary branches and unused shards.
 */
import { JOB_KINDS, type JobKind } from '../api/jobs/job-kinds.ts';
import type { BranchParts } from './branches/branch-parts.ts';
import type { SchemaBranches } from './branches/schema-branches.ts';
import type { Follows } from './follow/follows.ts';
import { finishRestore } from './point-in-time/restores.ts';
import type { MaskedBranches } from './masks/masked-branches.ts';
import type { OperationRow } from './metadata/metadata.ts';
import type { Imports } from './projects/imports.ts';

interface RecoveryParts extends BranchParts {
  readonly schemaBranches: SchemaBranches;
  readonly imports: Imports;
  readonly masks: MaskedBranches;
  readonly follows: Follows;
}

type Recovery = (parts: RecoveryParts, row: OperationRow) => unknown;

const finish: Recovery = ({ context }, { id }) => context.operations.finish(id);
const create: Recovery = ({ branches }, row) => branches.finishCreate(row.id, row.branch_id!);
const endRefresh: Recovery = ({ masks }, row) => masks.endInterrupted(row);
const unchanged = abandon('before the operation had changed anything: run it again');
const repeatable = fail('before the operation had finished: run it again');

const RECOVERIES: Readonly<Record<JobKind, Recovery>> = {
  create_timeline: create,
  create_branch: create,
  snapshot: create,
  snapshot_restore: create,
  restore: (parts, row) => finishRestore(parts, row.id, row.branch_id!),
  // This starts computes and can be slow, so the platform does not wait for it.
  schema_copy: ({ context, schemaBranches }, row) =>
    context.operations.inBackground('schema copy', schemaBranches.finish(row.id, row.branch_id!, true)),
  // A new operation resumes the deletion of a branch or an endpoint.
  delete_timeline: finish,
  suspend_compute: finish,
  // The settings are stored, and the compute's next start applies them.
  apply_config: finish,
  start_compute: fail('before the compute had started; the next connection starts it'),
  finalize_restore: unchanged,
  schema_reset: unchanged,
  upgrade: unchanged,
  upgraded_copy: unchanged,
  fast_forward: unchanged,
  shard_split: unchanged,
  shard_undo: unchanged,
  cutover: unchanged,
  shard_init: repeatable,
  shard_remove: repeatable,
  shard_cleanup: repeatable,
  mask_copy: endRefresh,
  mask_refresh: endRefresh,
  // Only the target's Postgres knows the outcome. The next merge, or the upkeep of merge requests, asks it.
  merge: fail('during the merge, which was applied either completely or not at all: merge again'),
  merge_script: fail('during the script: the merge request shows which statements have run'),
  follow_copy: (parts, row) => {
    if (row.cancelled_at !== null) parts.follows.reconciler.cancelCopy(row.project_id);
    abandon('during the copy, which starts again as a new operation')(parts, row);
  },
  directory_import: ({ imports }, row) => imports.abandon(row),
  dump_import: fail('during the import: an incomplete project is removed, but an existing branch keeps what it got'),
  // The start of the platform has finished a move that was committed.
  store_move: abandon('during the move, and still uses its previous object store: run the command again'),
  backup: abandon('during the backup, or was restored from it'),
};

/** A failed recovery is only logged, so that the platform still starts. */
export async function recoverJobs(parts: RecoveryParts): Promise<void> {
  const { operations, log } = parts.context;
  const rows = operations.unfinished();
  if (rows.length > 0) log.info({ count: rows.length }, 'resuming unfinished operations');
  // Resume the creations last, because they wait for storage and can start other operations.
  const rank = ({ action }: OperationRow) => Number(/^(?:create|import)_/.test(action));
  for (const row of rows.toSorted((a, b) => rank(a) - rank(b))) {
    try {
      if (row.cancelled_at !== null) operations.job(row.id).cancel();
      await RECOVERIES[kindOf(row)](parts, row);
    } catch (error) {
      log.error({ err: error, operation: row.id }, 'could not resume an interrupted operation');
    }
  }
}

/** An operation of a later release can have an unknown kind. Its action then selects the recovery. */
function kindOf({ kind, action }: OperationRow): JobKind {
  if (kind !== null && kind in JOB_KINDS) return kind;
  if (action === 'import_data') return 'directory_import';
  return action === 'apply_schema_from_branch' ? 'merge' : action;
}

function fail(how: string): Recovery {
  return ({ context }, { id }) => context.operations.fail(id, `the platform stopped ${how}`);
}

/** For a job that takes effect in the transaction in which it passes its point of no return. */
function abandon(how: string): Recovery {
  return (parts, row) => (row.committed_at === null ? fail(how) : finish)(parts, row);
}
