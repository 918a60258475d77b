/**
 * Restricts an existing branch, and closes the ways to its rows that are already open:
 * - In strict mode, the branches that hold its rows become restricted.
 * - Open branches that have its credentials get new ones.
 * - Those of its own passwords that outsiders can know are replaced. Applications use them, so that needs consent.
 */
import type { RestrictionReport } from '../../api/v2/branches.ts';
import { DISCARDED_VERIFIER, isDiscarded } from '../../postgres/auth/passwords.ts';
import { StrataError } from '../../base/errors.ts';
import { quoteForShell } from '../../base/format.ts';
import type { Access } from '../access/access.ts';
import { exposureOf } from '../access/exposure.ts';
import { ancestorsOf, holdersOf, rootOf } from '../access/lineage.ts';
import {
  hasOutsiders,
  isUsedByOutsider,
  losesPasswords,
  rolesKnownToOutsiders,
  withdrawDormantPasswords,
} from '../access/outsiders.ts';
import { isStrict, originalsOf, restrictCopies } from '../access/restriction.ts';
import { requireCaller } from '../core/caller.ts';
import { requireAccepted } from '../core/consent.ts';
import { type Catalog, prepareRole } from '../endpoints/catalog.ts';
import { hasMaskedTimeline } from '../metadata/managed-branches.ts';
import type { BranchRow, Metadata, RoleRow } from '../metadata/metadata.ts';
import { db, lit } from '../metadata/query.ts';
import type { BranchParts } from './branch-parts.ts';
import { lockoutRisks, openRowsRisks } from './restricted-rows.ts';
import { servingShards } from '../metadata/shard-layouts.ts';
import { isRemoved, maskedBranchesOf } from '../metadata/conditions.ts';

const NAMES_SHOWN = 20;

interface RestrictionOptions {
  readonly keep_open?: boolean | undefined;
  readonly keep_passwords?: boolean | undefined;
}

/**
 * Restricts a branch by calling `restrict`. All consequences are recorded in the same transaction. A request to
 * restrict a branch means to take its rows from outsiders, so only a side effect needs consent for that.
 */
export async function restrictBranch(
  parts: BranchParts,
  branch: BranchRow,
  restrict: () => void,
  options: RestrictionOptions = {},
  isSideEffect = false,
): Promise<RestrictionReport> {
  const { context, catalog, branches, endpoints } = parts;
  const { metadata } = context;
  await Promise.all(branches.all(branch.project_id).map(({ id }) => endpoints.catalogSync.look(id)));
  const logins = (): RoleRow[] =>
    catalog
      .roles(branch.id)
      .filter((role) => role.can_log_in && role.scram_verifier && !isDiscarded(role.scram_verifier));
  const passwords = (): string =>
    logins()
      .map((role) => role.scram_verifier)
      .join();
  const spares = options.keep_passwords ? [] : await Promise.all(logins().map(({ name }) => prepareRole(name)));
  const before = passwords();
  const { withRows, renewed, followers, known, stopped } = metadata.transaction(() => {
    requireCaller();
    restrict();
    const row = branches.get(branch.project_id, branch.id);
    const known = options.keep_passwords || losesPasswords(metadata, row) ? [] : knownLogins(metadata, row, logins());
    const open = options.keep_open ? [] : relativesOf(metadata, catalog, row).withRows.filter(isLive);
    requireConsent(metadata, row, open, known, isSideEffect);
    withdrawDormantPasswords(metadata, row);
    const followers = isStrict(metadata, row.project_id) ? open : [];
    for (const { id } of followers) metadata.update('branches', id, { restricted: 1, restricted_by: row.id });
    restrictCopies(metadata, row.project_id);
    const { verifiers, copies, ...found } = relativesOf(metadata, catalog, row);
    for (const { id } of found.renewed) catalog.isolate(id, 'all', (verifier) => !verifiers.has(verifier));
    const isSecret = (verifier: string): boolean => known.every((role) => role.scram_verifier !== verifier);
    const accepting = copies
      .filter((each) => each.id !== row.id && (each.kind === 'branch' || isPointInTime(parts, each)))
      .filter(({ id }) => catalog.roles(id).some((role) => !isSecret(role.scram_verifier)));
    for (const { id } of accepting) catalog.isolate(id, 'passwords', isSecret);
    for (const { name } of known) {
      const spare = spares.find((each) => each.name === name);
      if (spare === undefined) throw new StrataError('conflict', `role ${name} was created meanwhile: try again`);
      catalog.setPassword(row, spare);
    }
    return {
      ...found,
      followers,
      known,
      stopped: [...(known.length > 0 ? [row] : []), ...accepting, ...found.renewed],
    };
  });
  const keepsPasswords = passwords() === before;
  // Stop the computes of the branches that get new passwords, because a running compute still accepts the old ones. A
  // crash here is safe, because recovery keeps none of these computes running.
  for (const each of stopped) {
    await endpoints.lifecycle.changeStopped(
      [...servingShards(metadata, each), each].map(({ id }) => id),
      () => {},
    );
    // Remove a point-in-time endpoint's internal branch entirely. It might show a state from before its branch's branch
    // point, which can be part of the restricted history.
    if (isPointInTime(parts, each)) branches.remove(metadata.byId('branches', each.id)!);
  }
  const [holders, changed] = [withRows.filter(isListed), renewed.filter(isListed)];
  const sharing = sharingPasswords(metadata, branch);
  const masked = metadata.all(maskedBranchesOf(branch.id).orderBy('created_at'));
  const rotate = `run "strata roles reset-password ROLE --branch ${branch.name}" for each role`;
  return {
    branches_with_rows: holders.map(({ id }) => id),
    branches_with_new_passwords: changed.map(({ id }) => id),
    warnings: [
      ...about(followers, `these branches hold rows of ${branch.name}, and are now restricted too`),
      ...known.map(({ name }) => `role ${name} of ${branch.name} has a new password: see "strata connection-string"`),
      ...about(holders, `these branches already hold rows of ${branch.name}, and are not restricted`),
      ...about(
        masked.filter(isListed),
        `these masked branches keep getting rows of ${branch.name}, so check their rules`,
      ),
      ...about(changed, 'these branches lose their connections, and the passwords that they have inherited'),
      ...about(sharing, `these branches accept a password of ${branch.name} until you change it`),
      ...(keepsPasswords
        ? [`the passwords of ${branch.name} are unchanged: if anyone but its maintainers has had them, ${rotate}`]
        : []),
    ],
  };
}

/**
 * Call this before a masked branch is created. In strict mode, it restricts the source, because masks hide nothing from
 * a developer who can copy the originals. Only the caller knows whether the source's ancestors have them too.
 */
export async function restrictMaskSource(parts: BranchParts, access: Access, source: BranchRow): Promise<void> {
  const { metadata } = parts.context;
  if (!isStrict(metadata, source.project_id) || hasMaskedTimeline(rootOf(metadata, source))) return;
  const request = parts.branches.restrictedRows.requests.getStore();
  const problem = `developers can read the rows that ${source.name} has inherited, until you restrict these branches`;
  for (const message of about(openAncestorsOf(metadata, source), problem)) {
    if (hasOutsiders(metadata, source.project_id)) requireAccepted([{ name: 'accept_open_rows', message }]);
    request?.warnings.add(message);
  }
  if (source.restricted === 1) return;
  if (!access.may('branch.restrict', source)) {
    const message = `developers can read the original rows in branch ${source.name}, until a maintainer restricts it`;
    return requireAccepted([{ name: 'accept_open_rows', message }]);
  }
  // A copy, such as a backup, has the restriction of its original.
  const originals = originalsOf(metadata, source);
  const restrict = (): void => {
    metadata.update('branches', originals.at(-1)!.id, { restricted: 1 });
    restrictCopies(metadata, source.project_id);
  };
  const branch = originals.findLast(isLive)!;
  const { warnings } = await restrictBranch(parts, branch, restrict, {}, true);
  for (const text of [`branch ${branch.name} is now restricted, because it has the original rows`, ...warnings]) {
    request?.warnings.add(text);
  }
}

/** Returns the open branches from which a branch descends. A copy, such as a backup, stands for its original. */
function openAncestorsOf(metadata: Metadata, branch: BranchRow): BranchRow[] {
  const originalOf = (row: BranchRow) => originalsOf(metadata, row).findLast(isLive);
  const found = new Map(
    ancestorsOf(metadata, branch)
      .flatMap((row) => originalOf(row) ?? [])
      .map((row) => [row.id, row]),
  );
  return [...found.values()].filter((row) => row.restricted === 0 && row.id !== originalOf(branch)?.id);
}

/** Throws unless the request accepts what happens to the `open` holders of the branch's rows, and to `known` logins. */
function requireConsent(
  metadata: Metadata,
  branch: BranchRow,
  open: BranchRow[],
  known: readonly RoleRow[],
  isSideEffect: boolean,
): void {
  const { name, project_id: projectId } = branch;
  const command = (option: string): string => `"strata branches restrict ${quoteForShell(name)} ${option}"`;
  const isFollowed = isStrict(metadata, projectId);
  const inUse = isFollowed ? open.find((each) => each.protected + each.is_default > 0) : undefined;
  if (inUse !== undefined) {
    throw new StrataError(
      'conflict',
      `the ${inUse.is_default === 1 ? 'default' : 'protected'} branch ${inUse.name} is open, and holds rows of ` +
        `${name}: restrict it first, or leave all such branches open with ${command('--keep-open')}`,
    );
  }
  const rotation = (role: RoleRow): string =>
    `a developer or key can know the password of role ${role.name} on ${name}, so it is replaced, and applications ` +
    `fail until they have the new one; ${command('--keep-passwords')} keeps it valid`;
  const lockout = `a developer or key uses branch ${name}, which becomes restricted, because it has the original rows`;
  requireAccepted([
    ...(isSideEffect && isUsedByOutsider(metadata, branch)
      ? [{ name: 'accept_lockout', message: lockout } as const]
      : []),
    ...known.map((role) => ({ name: 'accept_new_passwords', subject: branch.id, message: rotation(role) }) as const),
    ...(isFollowed
      ? lockoutRisks(metadata, name, isSideEffect ? open : [], `; ${command('--keep-open')} leaves it open`)
      : about(open, 'these branches').flatMap((where) => openRowsRisks(metadata, projectId, name, where))),
  ]);
}

/** Selects the logins whose password an outsider can know, or that is in the connection string of an open branch. */
function knownLogins(metadata: Metadata, branch: BranchRow, logins: readonly RoleRow[]): RoleRow[] {
  const known = rolesKnownToOutsiders(metadata, branch);
  const ofOpenBranches = db
    .selectFrom('roles')
    .innerJoin('branches', 'branches.id', 'roles.branch_id')
    .select('roles.name')
    .where('project_id', '=', branch.project_id)
    .where('restricted', '=', lit(0))
    .where('kind', '=', lit('branch'))
    .where((eb) => eb('deleted_at', 'is', null).or('recoverable_until', 'is not', null));
  return logins.filter(
    (role) =>
      known.includes(role.name) || metadata.has(ofOpenBranches.where('scram_verifier', '=', role.scram_verifier)),
  );
}

function isPointInTime({ endpoints }: BranchParts, { id, kind }: BranchRow): boolean {
  return kind === 'temporary' && endpoints.records.ofBranch(id)[0]?.type === 'read_only';
}

/** Returns the project's unrestricted branches that share a role password with `branch`. */
export function sharingPasswords(metadata: Metadata, branch: BranchRow): BranchRow[] {
  const roles = db.selectFrom('roles').where('scram_verifier', 'not in', ['', DISCARDED_VERIFIER]);
  const verifiers = roles.select('scram_verifier').where('branch_id', '=', branch.id);
  const unrestricted = db.selectFrom('branches').selectAll().where('restricted', '=', lit(0));
  return metadata
    .all(
      unrestricted
        .where('project_id', '=', branch.project_id)
        .where((eb) =>
          eb.exists(
            eb
              .selectFrom('roles')
              .select('roles.name')
              .whereRef('roles.branch_id', '=', 'branches.id')
              .where('scram_verifier', 'in', verifiers),
          ),
        )
        .orderBy('created_at'),
    )
    .filter(isListed);
}

/** Returns the suggestions of `strata doctor` about restricted branches. They are not failures. */
export function restrictionAdvice(metadata: Metadata): string[] {
  const admins = metadata.all(db.selectFrom('users').select('id').where('is_admin', '=', lit(1)));
  const members = Map.groupBy(metadata.all(db.selectFrom('members').selectAll()), (row) => row.project_id);
  const candidates = db
    .selectFrom('branches')
    .selectAll()
    .where((eb) => eb('is_default', '=', lit(1)).or('restricted', '=', lit(1)))
    .orderBy('created_at');
  return metadata.all(candidates).flatMap((branch) => {
    const project = metadata.byId('projects', branch.project_id)!;
    if (project.deleted_at !== null || !isListed(branch)) return [];
    const name = `branch ${branch.name} of project ${project.name}`;
    const options = `${branch.name} --project ${project.id}`;
    if (branch.restricted === 1) {
      const sharing = branch.protected === 1 ? sharingPasswords(metadata, branch) : [];
      const advice = `run "strata roles reset-password ROLE --branch ${options}" for each role`;
      return about(sharing, `${name} is restricted, but shares a password with`).map((text) => `${text}; ${advice}`);
    }
    const ids = new Set([...admins.map(({ id }) => id), ...(members.get(project.id) ?? []).map((row) => row.user_id)]);
    // Suggest a restriction only if at least two people have access to the project. If no user is an admin, count the
    // holder of the API key file as one more person.
    if (ids.size + (admins.length === 0 ? 1 : 0) < 2) return [];
    return `${name} is open to every developer: if it has production data, run "strata branches restrict ${options}"`;
  });
}

/** Returns the notes of `strata doctor` on open branches with rows that a restriction or a mask is meant to hide. */
export function openRowsAdvice(metadata: Metadata): string[] {
  const projects = db.selectFrom('projects').selectAll().where('deleted_at', 'is', null).orderBy('created_at');
  return metadata.all(projects.where('strict_restriction', '=', lit(1))).flatMap(({ id, name }) => {
    const sourceIds = db.selectFrom('masked_branches').select('source_branch_id');
    const open = metadata
      .all(db.selectFrom('branches').selectAll().where('project_id', '=', id).where('id', 'in', sourceIds))
      .filter((row) => isLive(row) && row.restricted === 0 && !hasMaskedTimeline(rootOf(metadata, row)))
      .filter((row) => metadata.all(maskedBranchesOf(row.id)).some(isLive));
    const notes = open.map(
      (row) =>
        `branch ${row.name} of project ${name} is open, and has the original rows of a masked branch: ` +
        `run "strata branches restrict ${quoteForShell(row.name)} --project ${id}"`,
    );
    if (exposureOf(metadata, id).every(({ kind }) => kind === 'deleted_branch')) return notes;
    const hint = `run "strata branches exposed --project ${id}"`;
    return [...notes, `open branches or snapshots of project ${name} hold restricted rows: ${hint}`];
  });
}

/**
 * Finds the unrestricted branches that were made from `branch` or from its copies. In the result, `withRows` lists
 * those that have its rows, and `renewed` those that still have its credentials. `verifiers` has the SCRAM verifiers of
 * the passwords of `branch` and its copies.
 */
function relativesOf(metadata: Metadata, catalog: Catalog, branch: BranchRow) {
  const all = metadata.all(
    db.selectFrom('branches').selectAll().where('project_id', '=', branch.project_id).orderBy('created_at'),
  );
  const byId = new Map(all.map((row) => [row.id, row]));
  const byTimeline = new Map(all.map((row) => [row.timeline_id, row]));
  const copies = new Set(all.filter((row) => originalsOf(metadata, row).some(({ id }) => id === branch.id)));
  const verifiersOf = ({ id }: BranchRow) =>
    catalog.roles(id).flatMap(({ scram_verifier: each }) => (each === '' || isDiscarded(each) ? [] : each));
  const verifiers = new Set([...copies].flatMap(verifiersOf));
  const ancestryOf = (row: BranchRow): BranchRow[] => {
    const chain = [row];
    for (;;) {
      const last = chain.at(-1)!;
      // If the branch was upgraded by dump and restore, continue with its parent branch. It has the parent's rows,
      // although its timeline does not descend from the parent's.
      const isDumped = last.ancestor_timeline_id === last.timeline_id && last.upgraded_lsn !== null;
      const next = isDumped ? byId.get(last.parent_id ?? '') : byTimeline.get(last.ancestor_timeline_id);
      if (next === undefined || chain.includes(next)) return chain;
      chain.push(next);
    }
  };
  /** Whether a schema-only branch descends from `branch`. That is assumed if its source no longer exists. */
  const hasCopiedSchema = (root: BranchRow, seen: readonly BranchRow[] = []): boolean => {
    if (root.init_source !== 'schema-only' || seen.includes(root)) return false;
    const source = byId.get(root.schema_source_id ?? '');
    const chain = source && ancestryOf(source);
    return !chain || chain.some((each) => copies.has(each)) || hasCopiedSchema(chain.at(-1)!, [...seen, root]);
  };
  const ownRoot = ancestryOf(byId.get(branch.id)!).at(-1);
  const origins = [...copies].map((row) => ({ timelineId: row.timeline_id, lsn: 0 }));
  const withRows = holdersOf(metadata, branch.project_id, origins).filter(({ restricted }) => restricted === 0);
  const renewed: BranchRow[] = [];
  for (const row of all.filter(({ restricted }) => restricted === 0)) {
    const chain = ancestryOf(row);
    const first = chain[chain.findIndex((each) => copies.has(each)) - 1];
    const root = chain.at(-1)!;
    const hasSchema = root !== ownRoot && root.ancestor_timeline_id === root.timeline_id;
    if (first === undefined && !hasSchema) continue;
    const isIsolated =
      row.inherited_secrets === 'all' ||
      (first === undefined ? row.isolated_lsn > 0 || !hasCopiedSchema(root) : row.isolated_lsn > first.ancestor_lsn);
    if (!isIsolated || verifiersOf(row).some((verifier) => verifiers.has(verifier))) renewed.push(row);
  }
  return { withRows, renewed, verifiers, copies: [...copies] };
}

function isListed(row: BranchRow): boolean {
  return row.kind === 'branch' && !isRemoved(row);
}

function isLive(row: BranchRow): boolean {
  return row.kind === 'branch' && row.deleted_at === null;
}

function about(branches: readonly BranchRow[], text: string): string[] {
  const names = branches
    .slice(0, NAMES_SHOWN)
    .map(({ name, deleted_at: at }) => (at === null ? name : `${name} (deleted)`));
  const others = branches.length > NAMES_SHOWN ? `, and ${branches.length - NAMES_SHOWN} more` : '';
  return branches.length === 0 ? [] : [`${text}: ${names.join(', ')}${others}`];
}
