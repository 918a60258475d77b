/**
 * The table of operations and branch traits. It decides what a branch can do, whereas policy.ts decides who may do it.
 * A trait refuses every operation that does not list it, so a forgotten combination fails with an error.
 *
 * The table produces the refusals, each branch's `refused_operations`, and docs/reference/branch-rules.md.
 */
import { StrataError } from '../../base/errors.ts';

/** The advice in the error for a merge into a followed branch. Clients recognize that error by it. */
export const APPLY_OUTSIDE = 'apply the migration to the outside Postgres server, from which Strata then copies it';
export const ON_SHARDS = 'run the migration directly on the target, with strata.scatter and strata.multi_shard on';

/** For each trait, the reason for a refusal and the usual next step. A branch can have several traits. */
export const TRAITS = {
  masked: ['only refreshes write a masked branch', 'create a child branch, and use that instead'],
  followed: [
    'only its source writes a followed branch',
    'use a child branch, or end following with "strata follow cutover" or "strata follow stop"',
  ],
  physical: ["it receives its source's WAL, so no Postgres can run on it", 'create a child branch, and use that'],
  sharded: ['it is sharded', 'import a dump of it into a branch without shards, and use that'],
  was_sharded: ['its history has shards', 'import a dump of it into a branch without shards, and use that'],
  default: ['it is the default branch', 'set another branch as default first'],
  protected: ['it is protected', 'remove its protection first, with "strata branches unprotect"'],
  expiring: [
    'it expires, which default and protected branches cannot',
    'remove its expiration (expires_at) first, with "strata branches set-expiration --never"',
  ],
} as const;

/** Replaces the entry `protected` for a restricted branch, which cannot lose only its protection. */
const RESTRICTED = [
  'it is restricted and protected',
  'remove both first, with "strata branches unrestrict --unprotect"',
] as const;

export type Trait = keyof typeof TRAITS;

export interface Rule {
  /** Completes the words "cannot … branch NAME". */
  readonly verb: string;
  readonly allows: readonly Trait[];
  /** Replaces the usual next step of a trait. The entry `sharded` also applies to `was_sharded`. */
  readonly next: Readonly<Partial<Record<Trait, string>>>;
  /** The error code if shards are the reason. For any other trait, it is `conflict`. */
  readonly shardCode: 'bad-request' | 'conflict';
}

const READ_ONLY = ['masked', 'followed', 'physical'] as const;
const SHARDS = ['sharded', 'was_sharded'] as const;
/** The traits that concern only the lifetime of a branch. */
const PLAIN = ['default', 'protected', 'expiring'] as const;
const WRITABLE = [...PLAIN, ...SHARDS] as const;
const UNSHARDED = [...PLAIN, ...READ_ONLY] as const;
const ANY_DATA = [...READ_ONLY, ...SHARDS] as const;
const ALL = [...PLAIN, ...ANY_DATA] as const;

const UNSHARD = { sharded: 'undo its splits, and run "strata shards remove"' };
const NO_SCRIPT = { sharded: `a maintainer must ${ON_SHARDS}; a request without a script merges no data steps` };
const OTHER_PROJECT = { sharded: 'use another project, or remove its shards first' };

export const RULES = {
  connect: rule('connect to', [...WRITABLE, 'masked', 'followed']),
  write: rule('write to', WRITABLE),
  add_primary: rule('create a read-write endpoint for', WRITABLE),
  change_catalog: rule('change the roles or databases of', WRITABLE),
  reset_password: rule('reset a password of', ALL),
  import: rule('import into', WRITABLE),
  import_grants: rule('restore privileges in', [...PLAIN, 'was_sharded'], UNSHARD, 'conflict'),
  export: rule('export the data directory of', UNSHARDED, { sharded: 'use "strata dump" instead' }),

  create_child: rule('create a child of', ALL),
  disjoint_sequences: rule('use disjoint_sequences with', UNSHARDED, { sharded: 'omit that option' }),
  use_lsn: rule('use an LSN of', UNSHARDED, { sharded: 'an LSN describes only one shard, so specify a time instead' }),
  snapshot: rule('take a snapshot of', ALL),
  restore: rule('restore', WRITABLE),
  compare: rule('compare the schema or rows of', ALL),
  list_pages: rule('list the changed pages of', UNSHARDED, { sharded: 'compare its rows with "strata branches diff"' }),
  read_history: rule('read the history of', UNSHARDED, { sharded: 'compare two times with "strata branches diff"' }),
  mask: rule('mask', UNSHARDED),
  rehearse: rule('record a rehearsal on', [...PLAIN, 'was_sharded']),

  merge_into: rule('merge into', WRITABLE, {
    followed: `${APPLY_OUTSIDE}; "strata branches schema-diff" shows the changed SQL definitions`,
  }),
  merge_rows: rule('merge rows into', PLAIN, {
    sharded: 'add --schema-only (schema_only) to merge only the schema',
    was_sharded: 'merge a schema-only branch, or apply the changes with SQL instead',
  }),
  merge_from: rule('merge into an unsharded branch from', UNSHARDED, { sharded: 'apply the changes with SQL instead' }),
  cherry_pick: rule('cherry-pick into', PLAIN, { sharded: 'copy the rows with SQL instead' }),
  fast_forward: rule('fast-forward', PLAIN, { sharded: 'restore it from the other branch instead' }),
  undo_merge: rule('undo a merge into', PLAIN, { sharded: 'revert its statements with SQL, or restore it to a time' }),
  revert: rule('revert commits of', PLAIN, {
    followed: 'write a repair script with "strata revert --script", and run it on the source',
    sharded: 'correct the rows with SQL, or restore it to a time',
  }),
  preview_revert: rule('preview a revert or write a repair script for', [...PLAIN, 'followed', 'physical'], {
    sharded: 'correct the rows with SQL, or restore it to a time',
  }),
  limit_wait: rule('limit the wait of a merge into', [...PLAIN, 'was_sharded'], { sharded: 'omit --max-wait' }),
  script_target: rule('run a script for', [...PLAIN, 'followed', 'physical'], NO_SCRIPT),
  script_source: rule('compare a script with', UNSHARDED, NO_SCRIPT),

  shard: rule('shard', WRITABLE),
  upgrade: rule('upgrade', [...PLAIN, 'was_sharded'], UNSHARD, 'conflict'),
  upgrade_copy: rule(
    'create an upgraded child of',
    [...PLAIN, 'masked', 'followed', 'was_sharded'],
    { ...UNSHARD, physical: 'create a child, connect to it once, and upgrade that' },
    'conflict',
  ),
  upgrade_past: rule('upgrade a past state of', [...PLAIN, 'masked', 'followed'], { sharded: 'upgrade its head' }),
  replicate: rule('enable logical replication for', [...UNSHARDED, 'was_sharded'], OTHER_PROJECT, 'conflict'),
  preload_cron: rule('preload pg_cron for', [...UNSHARDED, 'was_sharded'], OTHER_PROJECT, 'conflict'),

  set_default: rule('change the default to', [...ANY_DATA, 'default', 'protected']),
  protect: rule('protect or restrict', [...ANY_DATA, 'default', 'protected']),
  expire: rule('set an expiration for', [...ANY_DATA, 'expiring']),
  delete: rule('delete', [...ANY_DATA, 'expiring']),
} as const satisfies Readonly<Record<string, Rule>>;

export type BranchOperation = keyof typeof RULES;

/** The operations that a branch refuses, each with the trait that is the reason. */
export type Refusals = Readonly<Partial<Record<BranchOperation, Trait>>>;

const refusalsByTraits = new Map<string, Refusals>();

/** Returns what a branch with these traits refuses. If several traits refuse an operation, the first is the reason. */
export function refusalsFor(traits: readonly Trait[]): Refusals {
  const key = traits.join();
  if (!refusalsByTraits.has(key)) {
    const all = Object.entries(RULES).map(([name, { allows }]) => [name, traits.find((t) => !allows.includes(t))]);
    refusalsByTraits.set(key, Object.fromEntries(all.filter(([, trait]) => trait !== undefined)) as Refusals);
  }
  return refusalsByTraits.get(key)!;
}

/** Returns the error for a refused operation. `label` names the branch, as in `branch main`. */
export function refusal(operation: BranchOperation, trait: Trait, label: string, isRestricted = false): StrataError {
  const { verb, next, shardCode } = RULES[operation];
  // A newer platform can report a trait that this client does not know.
  const [reason, usual] =
    trait === 'protected' && isRestricted ? RESTRICTED : (TRAITS[trait] ?? [`it is ${trait}`, 'use another branch']);
  const isShards = trait === 'sharded' || trait === 'was_sharded';
  const step = next[trait] ?? (isShards ? next.sharded : undefined) ?? usual;
  return new StrataError(isShards ? shardCode : 'conflict', `cannot ${verb} ${label}, because ${reason}: ${step}`);
}

function rule(verb: string, allows: Rule['allows'], next: Rule['next'] = {}, code?: Rule['shardCode']): Rule {
  return { verb, allows, next, shardCode: code ?? 'bad-request' };
}
