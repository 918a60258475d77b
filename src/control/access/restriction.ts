/**
 * Decides which branches are restricted. A maintainer restricts one branch. The restriction also applies to every
 * *copy* of that branch: its backups, snapshots and shards, branches restored from its snapshots, and the hidden
 * branches that Strata creates from it for diffs and merges. A child branch is not a copy; for those, see
 * branches/restricted-rows.ts.
 *
 * Each row stores the result in `restricted`, so that authorization reads only one row. A branch that a maintainer
 * restricted is also protected, unless it was created with an expiration time. A copy is not protected, so it can still
 * be deleted and expire.
 */
import type { Project } from '../../api/v2/projects.ts';
import { StrataError } from '../../base/errors.ts';
import type { BranchRow, Metadata, ProjectRow } from '../metadata/metadata.ts';
import { db, lit } from '../metadata/query.ts';
import { branchOrSuccessor, restoredIdOf } from './restore-chains.ts';
import { homeOf, isShard } from '../metadata/shard-layouts.ts';

interface Protection {
  readonly protected?: boolean | undefined;
  readonly restricted?: boolean | undefined;
  readonly expires_at?: string | null | undefined;
}

/** Returns true if the project is in strict mode, in which restriction follows the rows. */
export function isStrict(metadata: Metadata, projectId: string): boolean {
  return metadata.byId('projects', projectId)?.strict_restriction === 1;
}

/**
 * Returns a project's two settings after a request. Strict mode excludes branching by developers, so a change of one
 * setting also changes the other.
 */
export function strictnessOf(
  project: ProjectRow,
  asked: Pick<Project, 'restricted_branching' | 'strict_restriction'>,
): Pick<ProjectRow, 'restricted_branching' | 'strict_restriction'> {
  const who = asked.restricted_branching ?? (asked.strict_restriction ? 'maintainers' : project.restricted_branching);
  const byDefault = who === project.restricted_branching ? project.strict_restriction === 1 : who === 'maintainers';
  const isOn = asked.strict_restriction ?? byDefault;
  if (isOn && who === 'developers') {
    throw new StrataError('conflict', 'in strict mode, developers cannot branch from restricted branches: choose one');
  }
  return { restricted_branching: who, strict_restriction: Number(isOn) };
}

/** Returns the branch, followed by the branch of which it is a copy, and so on. */
export function originalsOf(metadata: Metadata, branch: BranchRow): BranchRow[] {
  const chain = [branch];
  for (;;) {
    const next = originalOf(metadata, chain.at(-1)!);
    if (next === undefined || chain.some(({ id }) => id === next.id)) return chain;
    chain.push(next);
  }
}

/**
 * Updates `restricted` on each branch copy in the project, such as a backup or snapshot, to match its original. Call it
 * in any transaction that changes a branch's restriction or which branch is a copy of which.
 */
export function restrictCopies(metadata: Metadata, projectId: string): void {
  const branches = db.selectFrom('branches').selectAll().where('project_id', '=', projectId);
  if (!metadata.has(branches.where('restricted', '=', lit(1)))) return;
  // These are the branches for which `originalOf` can find an original.
  const copies = branches.where((eb) =>
    eb.or([
      eb('kind', '<>', lit('branch')),
      eb('copy_of', 'is not', null),
      eb('restore_status', 'is not', null),
      eb('id', 'in', db.selectFrom('restores').select('backup_id')),
    ]),
  );
  for (const row of metadata.all(copies)) {
    const chain = originalsOf(metadata, row);
    // A copy can itself be copied. It is restricted if the branch at the start of that chain is, or a branch in the
    // chain that has a restriction of its own. A shard's protection only mirrors that of its home shard. A copy whose
    // original is gone keeps its current setting.
    const deciding = chain.filter(
      (each) => each === chain.at(-1) || each.restricted_by !== null || (each.protected === 1 && !isShard(each)),
    );
    const restricted = deciding.some((each) => each.restricted === 1) ? 1 : 0;
    if (restricted !== row.restricted) metadata.update('branches', row.id, { restricted });
  }
}

/**
 * Returns the columns `protected` and `restricted` after a request. `branch` is the existing branch, or undefined for a
 * new one. Throws if the request is contradictory or not possible.
 */
export function protectionOf(
  metadata: Metadata,
  asked: Protection,
  branch?: BranchRow,
): Pick<BranchRow, 'protected' | 'restricted'> {
  const isRestricted = asked.restricted ?? branch?.restricted === 1;
  const isTemporary = branch === undefined && typeof asked.expires_at === 'string';
  const isProtected = asked.protected ?? ((asked.restricted === true && !isTemporary) || branch?.protected === 1);
  const original = branch && originalsOf(metadata, branch).findLast((each) => each !== branch && each.restricted === 1);
  if (original !== undefined && !isRestricted) {
    throw new StrataError(
      'conflict',
      `branch ${branch!.name} holds a state of the restricted branch ${original.name}: ` +
        'create a child branch of it instead',
    );
  }
  if (isRestricted && !isProtected && !isTemporary && original === undefined && asked.protected === false) {
    const step = 'also set restricted to false, as "strata branches unrestrict --unprotect" does';
    throw new StrataError('conflict', `a restricted branch is always protected: ${step}`);
  }
  return { protected: isProtected ? 1 : 0, restricted: isRestricted ? 1 : 0 };
}

function originalOf(metadata: Metadata, branch: BranchRow): BranchRow | undefined {
  if (isShard(branch)) return homeOf(metadata, branch);
  if (branch.kind !== 'branch') return branchOrSuccessor(metadata, branch.copy_of ?? branch.parent_id);
  return branchOrSuccessor(metadata, restoredIdOf(metadata, branch.id) ?? branch.copy_of);
}
