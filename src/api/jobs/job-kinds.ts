/** The kinds of job. A job is the work behind an operation. control/job-recovery.ts has the recovery of each kind. */
import type { Action } from '../access/policy.ts';

/** The names of Neon's API. Its clients reject any other, so each kind of job appears under the closest one. */
export type OperationAction =
  | 'create_timeline'
  | 'import_data'
  | 'create_branch'
  | 'delete_timeline'
  | 'start_compute'
  | 'suspend_compute'
  | 'apply_config'
  | 'apply_schema_from_branch';

export interface JobTraits {
  readonly action: OperationAction;
  /** The right that cancelling requires, on the job's branch. Without it, the job cannot be cancelled. */
  readonly right?: Action;
  readonly steps?: readonly string[];
  /** True if the duration does not depend on the data, so that the job is stuck if it takes minutes. */
  readonly isShort?: true;
}

const [CREATE, CONFIG, MERGE] = ['create_branch', 'apply_config', 'apply_schema_from_branch'] as const;

export const JOB_KINDS = {
  create_timeline: { action: 'create_timeline', isShort: true },
  create_branch: { action: CREATE, isShort: true },
  delete_timeline: { action: 'delete_timeline', isShort: true },
  start_compute: { action: 'start_compute', isShort: true },
  suspend_compute: { action: 'suspend_compute', isShort: true },
  apply_config: { action: CONFIG, isShort: true },
  restore: { action: CREATE, right: 'branch.manage', steps: ['switch'], isShort: true },
  snapshot: { action: CREATE, right: 'snapshots.manage', isShort: true },
  snapshot_restore: { action: CREATE, right: 'snapshots.manage', isShort: true },
  finalize_restore: { action: CONFIG, right: 'snapshots.manage', steps: ['switch'], isShort: true },
  schema_copy: { action: CREATE, right: 'branch.manage', steps: ['copy'] },
  schema_reset: { action: CREATE, right: 'branch.manage', steps: ['copy', 'switch'] },
  upgrade: { action: CREATE, right: 'branch.manage', steps: ['rehearse', 'copy', 'finish', 'switch', 'analyze'] },
  upgraded_copy: { action: CREATE, right: 'branch.manage', steps: ['copy', 'finish', 'switch', 'analyze'] },
  mask_copy: { action: CREATE, right: 'masks.manage', steps: ['copy', 'switch'] },
  mask_refresh: { action: MERGE, right: 'masks.manage', steps: ['copy', 'switch'] },
  merge: { action: MERGE, right: 'branch.manage', steps: ['merge', 'commit', 'record'] },
  fast_forward: { action: MERGE, right: 'branch.manage', steps: ['copy', 'switch'] },
  merge_script: { action: MERGE, right: 'merge.approve', steps: ['run', 'commit', 'record'] },
  shard_init: { action: CONFIG },
  shard_remove: { action: CONFIG },
  shard_split: { action: CONFIG, right: 'branch.manage', steps: ['drain', 'switch'] },
  shard_undo: { action: CONFIG, right: 'branch.manage', steps: ['copy', 'drain', 'switch'] },
  shard_cleanup: { action: CONFIG, right: 'branch.manage' },
  follow_copy: { action: 'import_data', right: 'platform.manage', steps: ['copy', 'record'] },
  cutover: { action: CONFIG, right: 'platform.manage', steps: ['verify', 'switch'] },
  directory_import: { action: 'import_data', right: 'platform.manage', steps: ['copy'] },
  dump_import: { action: 'import_data', right: 'branch.manage', steps: ['upload', 'restore'] },
  backup: { action: CONFIG, right: 'platform.manage', steps: ['copy', 'switch'] },
} as const satisfies Readonly<Record<string, JobTraits>>;

export type JobKind = keyof typeof JOB_KINDS;
export type JobStep = Extract<(typeof JOB_KINDS)[JobKind], { steps: unknown }>['steps'][number];

/** An operation of another release can have no kind, or an unknown one. Only its stored action is known then. */
export function traitsOf({ kind, action }: { kind: string | null; action: OperationAction }): JobTraits {
  return JOB_KINDS[kind as JobKind] ?? { action, isShort: true };
}
