/**
 * The kinds of job, and what each locks. A job is the work behind an operation. control/job-recovery.ts has the
 * recovery of each kind.
 */
import type { Action } from '../access/policy.ts';
import type { Locks } from './lock-modes.ts';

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
  /** Undefined if the job excludes no other work. */
  readonly locks: Locks | undefined;
  /** The right that cancelling requires, on the job's branch. Without it, the job cannot be cancelled. */
  readonly right?: Action;
  readonly steps?: readonly string[];
  /** True if the duration does not depend on the data, so that the job is stuck if it takes minutes. */
  readonly isShort?: true;
}

const [CREATE, CONFIG, MERGE] = ['create_branch', 'apply_config', 'apply_schema_from_branch'] as const;

const NONE = undefined;
const replaces = (state: string) => ({ mode: 'replace', state }) as const;
const reshards = (command: string) =>
  ({ mode: 'reshard', queue: 'shards', state: `being changed by "shards ${command}"` }) as const;
const RESTORES = replaces('being restored');
const MERGES = { mode: 'write', queue: 'merges', state: 'being changed by a merge' } as const;
const MASKS = { mode: 'write', queue: 'masks', state: 'being refreshed' } as const;

export const JOB_KINDS = {
  create_timeline: { action: 'create_timeline', locks: NONE, isShort: true },
  create_branch: { action: CREATE, locks: NONE, isShort: true },
  delete_timeline: { action: 'delete_timeline', locks: NONE, isShort: true },
  start_compute: { action: 'start_compute', locks: NONE, isShort: true },
  suspend_compute: { action: 'suspend_compute', locks: NONE, isShort: true },
  apply_config: { action: CONFIG, locks: NONE, isShort: true },
  restore: { action: CREATE, locks: RESTORES, right: 'branch.manage', steps: ['switch'], isShort: true },
  snapshot: { action: CREATE, locks: NONE, right: 'snapshots.manage', isShort: true },
  snapshot_restore: { action: CREATE, locks: NONE, right: 'snapshots.manage', isShort: true },
  finalize_restore: { action: CONFIG, locks: RESTORES, right: 'snapshots.manage', steps: ['switch'], isShort: true },
  schema_copy: { action: CREATE, locks: NONE, right: 'branch.manage', steps: ['copy'] },
  schema_reset: { action: CREATE, locks: replaces('being reset'), right: 'branch.manage', steps: ['copy', 'switch'] },
  upgrade: {
    action: CREATE,
    locks: replaces('being upgraded'),
    right: 'branch.manage',
    steps: ['rehearse', 'copy', 'finish', 'switch', 'analyze'],
  },
  upgraded_copy: {
    action: CREATE,
    locks: NONE,
    right: 'branch.manage',
    steps: ['copy', 'finish', 'switch', 'analyze'],
  },
  mask_copy: { action: CREATE, locks: MASKS, right: 'masks.manage', steps: ['copy', 'switch'] },
  mask_refresh: { action: MERGE, locks: MASKS, right: 'masks.manage', steps: ['copy', 'switch'] },
  merge: { action: MERGE, locks: MERGES, right: 'branch.manage', steps: ['merge', 'commit', 'record'] },
  fast_forward: {
    action: MERGE,
    locks: { ...replaces('being fast-forwarded'), queue: 'merges' },
    right: 'branch.manage',
    steps: ['copy', 'switch'],
  },
  merge_script: { action: MERGE, locks: MERGES, right: 'merge.approve', steps: ['run', 'commit', 'record'] },
  shard_init: { action: CONFIG, locks: reshards('init') },
  shard_remove: { action: CONFIG, locks: reshards('remove') },
  shard_split: { action: CONFIG, locks: reshards('split'), right: 'branch.manage', steps: ['drain', 'switch'] },
  shard_undo: { action: CONFIG, locks: reshards('undo'), right: 'branch.manage', steps: ['copy', 'drain', 'switch'] },
  shard_cleanup: { action: CONFIG, locks: NONE, right: 'branch.manage' },
  follow_copy: { action: 'import_data', locks: NONE, right: 'platform.manage', steps: ['copy', 'record'] },
  cutover: { action: CONFIG, locks: replaces('being cut over'), right: 'platform.manage', steps: ['verify', 'switch'] },
  directory_import: { action: 'import_data', locks: NONE, right: 'platform.manage', steps: ['copy'] },
  dump_import: {
    action: 'import_data',
    locks: { mode: 'write', state: 'receiving an import' },
    right: 'branch.manage',
    steps: ['upload', 'restore'],
  },
  store_move: { action: CONFIG, locks: NONE, right: 'platform.manage', steps: ['copy', 'switch'] },
  backup: { action: CONFIG, locks: NONE, right: 'platform.manage', steps: ['copy', 'switch'] },
} as const satisfies Readonly<Record<string, JobTraits>>;

/** Work that needs locks, but is no operation. */
export const TASK_LOCKS = {
  /** Stops a branch's computes and swaps its data. It can be a step of a job that holds `replace`. */
  switch: { mode: 'switch', state: 'being restored or replaced' },
  /** Requests only check these three, and then continue without a claim. */
  change: { mode: 'alter', state: 'being changed' },
  deletion: { mode: 'delete', state: 'being deleted' },
  preview: { mode: 'compare', state: 'being compared' },
  /** Changes a role or a database. */
  catalog: { queue: 'catalog' },
  /** Changes the source or the settings of a follow, starts a new copy, or ends the follow. */
  follow_change: replaces('being changed by another follow command'),
  /** Spans the approval of a merge request, which needs no recovery meanwhile. */
  approval: {},
  /** Records the outcome of an approval. */
  merge_record: { queue: 'merges' },
  mask_rollback: { queue: 'masks' },
  /** Short work on the shards, such as a step of their monitor. */
  shard_step: { queue: 'shards' },
  /** Changes the shard layout, or needs it unchanged. */
  layout: { queue: 'layout' },
} as const satisfies Readonly<Record<string, Locks>>;

export type TaskKind = keyof typeof TASK_LOCKS;
export type JobKind = keyof typeof JOB_KINDS;
export type JobStep = Extract<(typeof JOB_KINDS)[JobKind], { steps: unknown }>['steps'][number];

/** An operation of another release can have no kind, or an unknown one. Only its stored action is known then. */
export function traitsOf({ kind, action }: { kind: string | null; action: OperationAction }): JobTraits {
  return JOB_KINDS[kind as JobKind] ?? { action, locks: NONE, isShort: true };
}

export function locksOf(kind: JobKind | TaskKind): Locks | undefined {
  return kind in TASK_LOCKS ? TASK_LOCKS[kind as TaskKind] : JOB_KINDS[kind as JobKind].locks;
}
