/** API routes that create, list and update branches. */
import { StrataError } from '../../../base/errors.ts';
import { mayConnectOut, outboundObstacle } from '../../access/outbound.ts';
import { hasOutsiders } from '../../access/outsiders.ts';
import { protectionOf } from '../../access/restriction.ts';
import { limitedExpiry } from '../../access/sandbox-limits.ts';
import { requireAllowed } from '../../core/branch-traits.ts';
import { requireAccepted } from '../../core/consent.ts';
import { restrictBranch } from '../restricting.ts';
import { branchChanges } from '../../diff/branch-changes.ts';
import type { Control } from '../../control.ts';
import { prepareRole } from '../../endpoints/catalog.ts';
import { isTestBranch } from '../../endpoints/isolation.ts';
import { provideLoginPasswords } from '../new-passwords.ts';
import { rejectSharedDefault } from '../shared-passwords.ts';
import { sizeLimits } from '../../endpoints/compute-size.ts';
import { assertSizeAllowed } from '../../quotas/compute-quotas.ts';
import { withPgSettings } from '../../endpoints/pg-settings.ts';
import { sourceWarnings } from '../source-moments.ts';
import { rejectUnsupportedFields, branchCreateFields } from '../../routes/request-fields.ts';
import type { ApiScope } from '../../routes/serve.ts';
import * as shapes from '../../routes/shapes.ts';
import type { BranchRow } from '../../metadata/metadata.ts';
import { lastLayouts, hasShardHistory, servingShards, shardByName } from '../../metadata/shard-layouts.ts';
import { connectionDetails, defaultBranchId, pageOf, type PasswordOf, unlessPersonal } from '../../routes/answers.ts';
import { planBuildChange } from '../../upgrade/build-differences.ts';

const BRANCHES_LIMIT = { default: 10_000, max: 10_000 };

export function registerBranches({ serve, show, control }: ApiScope): void {
  const { branches, context } = control;

  serve('POST /projects/:project/branches', async (request) => {
    rejectUnsupportedFields(request.body, branchCreateFields);
    const { branch, endpoints = [], annotation_value: annotation = {} } = request.body ?? {};
    const { project, access } = request;
    const isSchemaOnly = branch?.init_source === 'schema-only';
    const creator = isSchemaOnly ? control.schemaBranches : branches;
    const parentId = branch?.parent_id ?? defaultBranchId(control, access, project.id);
    access.requireOnBranch(isSchemaOnly ? 'schema.read' : 'branch.copy', project.id, parentId);
    if (branch?.protected === true) access.require('branch.protect', project.id);
    if (branch?.restricted === true) access.require('branch.restrict', project.id);
    const parent = branches.get(project.id, parentId);
    requireAllowed(context.metadata, parent, 'create_child');
    // A caller who may not restrict branches can copy only rows that all developers may read anyway.
    const isRestrictedCopy =
      branch?.temporary === true && !isSchemaOnly && parent.restricted === 1 && access.may('branch.restrict', parent);
    if (branch?.open === true) {
      const restricted = Number(isRestrictedCopy || branch.restricted === true);
      branches.restrictedRows.keepOpen(access, { project_id: project.id, name: branch.name, restricted });
    }
    const traits = { is_default: 0, protected: Number(branch?.protected ?? false), follow_method: null };
    const ownership = { ...access.asOwner, ...traits, project_id: project.id };
    for (const each of endpoints) {
      assertSizeAllowed(context.metadata, ownership, sizeLimits(each)?.autoscaling_limit_max_cu);
    }
    const pgVersion = branch?.pg_version ?? parent.pg_version;
    const needsBuild = pgVersion !== parent.pg_version && endpoints.some((each) => each.settings !== undefined);
    const pgBuild = needsBuild ? (await planBuildChange(context, parent, { pg_version: pgVersion })).toBuild : null;
    const postgres = pgVersion === parent.pg_version ? parent : { pg_version: pgVersion, pg_build: pgBuild };
    const checked = await Promise.all(endpoints.map((each) => withPgSettings(context, postgres, each)));
    const expiresAt = limitedExpiry(access.key, branch?.expires_at, context.now(), parent.expires_at);
    const options = {
      ...branch,
      ...(expiresAt !== undefined && { expires_at: expiresAt }),
      ...(isRestrictedCopy && { restricted: true }),
      parent_id: parentId,
      annotation,
      isCopy: false,
      firstPassword: isTestBranch(parent) && !control.catalog.hasWithdrawn(parent) ? undefined : prepareRole(''),
      owner: access.asOwner,
    };
    const upgraded = await control.upgrades.createBranch(project, options, checked);
    const created = upgraded ?? (await creator.create(project, options, checked));
    const endpoint = created.endpoints[0];
    const generated = await provideLoginPasswords(control, created.branch);
    // If the new branch has no endpoint, no compute starts, and the response has the parent's current roles and
    // databases.
    if (endpoint !== undefined && created.branch.catalog_is_seen === 0) {
      await control.endpoints.catalogSync.refreshOrWake(created.branch);
      generated.push(...(await provideLoginPasswords(control, created.branch)));
    }
    const known = [await options.firstPassword, ...generated];
    const passwordOf: PasswordOf = (role) =>
      known.find((each) => each?.verifier === role.scram_verifier)?.password ?? control.catalog.password(role);
    return {
      ...show.change(created),
      ...sourceWarnings(context, created.branch),
      ...(upgraded && { upgrade: upgraded.upgrade }),
      endpoints: show.endpoints(created.endpoints),
      ...show.catalog(created.branch.id, unlessPersonal(control, request, created.branch, passwordOf)),
      ...(endpoint && { connection_uris: connectionDetails(control, request, endpoint, passwordOf) }),
    };
  });

  serve('GET /projects/:project/branches', ({ project: { id }, query, access }) => {
    const { sort_by = 'updated_at', sort_order = 'desc' } = query;
    const page = branches.list(id, { ...query, sort_by, sort_order }, pageOf(query, BRANCHES_LIMIT), access.principal);
    // For a sandbox key, report the branch that the sandbox is based on as the default branch. Clients then use that
    // branch whenever the user names none.
    const { sandbox_branch_id: baseId } = access.key;
    const asSeen = (row: BranchRow) => (baseId === null ? row : { ...row, is_default: row.id === baseId ? 1 : 0 });
    // Reading the layouts of the whole project would slow down the lookup of one branch.
    const layouts = page.items.length > 10 ? lastLayouts(context.metadata, id) : undefined;
    return {
      branches: page.items.map((row) => shapes.branch(context.metadata, asSeen(row), layouts)),
      ...(query.origins !== 'false' && { origins: branches.points.originsOf(page.items) }),
      annotations: Object.fromEntries(
        page.items.filter((row) => row.annotation !== '{}').map((row) => [row.id, shapes.annotation(row)]),
      ),
      // Omit the pagination cursor `next` on the last page, because clients keep requesting pages as long as it is
      // present.
      pagination: { next: page.cursor, sort_by, sort_order: sort_order.toUpperCase() },
    };
  });

  serve('GET /projects/:project/branches/count', ({ project, query, access }) => ({
    count: branches.count(project.id, query.search, access.principal),
  }));

  serve('GET /projects/:project/branches/:branch', async ({ branch }) => ({
    branch: { ...show.branch(branch), logical_size: await logicalSize(control, branch) },
    annotation: shapes.annotation(branch),
  }));

  // An extension to Neon's API: converts between a time and an LSN, and reports which branch's history contains the
  // point. Defaults to the head.
  serve('GET /projects/:project/branches/:branch/point', async ({ params, query }) => {
    const { project, branch } = params;
    const shard = shardByName(context.metadata, branches.ready(project, branch), query.shard);
    const point = await branches.points.find(shard, query);
    const isSharded = hasShardHistory(context.metadata, point.keeper.timeline_id);
    return { ...shapes.point(point, await branches.points.timestampUs(point)), ...(isSharded && { is_sharded: true }) };
  });

  // An extension to Neon's API: lists the changed pages of each relation.
  serve('GET /projects/:project/branches/:branch/changes', ({ params, query, access }) => {
    if (query.compare_to !== undefined) access.requireOnBranch('schema.read', params.project, query.compare_to);
    return branchChanges(control, branches.ready(params.project, params.branch), query);
  });

  serve('PATCH /projects/:project/branches/:branch', async ({ params, branch: row, body, access }) => {
    const { protected: isProtected = row.protected === 1, expires_at: expiresAt } = body.branch;
    if (isProtected !== (row.protected === 1)) access.requireOnBranch('branch.protect', params.project, row.id);
    const { restricted: isRestricted = row.restricted === 1 } = body.branch;
    if (isRestricted || row.restricted === 1) access.requireOnBranch('branch.restrict', params.project, row.id);
    if (row.restricted === 1 && !isRestricted) {
      branches.restrictedRows.keepOpen(access, { ...row, name: body.branch.name ?? row.name, restricted: 0 });
      protectionOf(context.metadata, body.branch, row); // Reject an impossible change before asking about it.
      const message = `developers and project keys could read the rows and the history of branch ${row.name}`;
      if (hasOutsiders(context.metadata, params.project)) requireAccepted([{ name: 'accept_open_rows', message }]);
    }
    const sinceMs = row.last_reset_at ?? row.created_at;
    const expiry = expiresAt !== undefined && { expires_at: limitedExpiry(access.key, expiresAt, sinceMs) ?? null };
    const update = () => branches.update(params.project, params.branch, { ...body.branch, ...expiry });
    if (body.branch.restricted !== true) return show.change({ branch: update() });
    const restriction = await restrictBranch(control, row, update, body);
    return { ...show.change({ branch: branches.get(params.project, params.branch) }), restriction };
  });

  serve('POST /projects/:project/branches/:branch/set_as_default', async ({ params }) => {
    const before = branches.ready(params.project, params.branch);
    // A branch that expires is rejected for that reason.
    if (before.expires_at === null) rejectSharedDefault(context.metadata, before);
    const isLinked = (row: BranchRow) => mayConnectOut(context.metadata, row);
    const linked = new Set(branches.all(params.project).flatMap((each) => (isLinked(each) ? each.id : [])));
    const branch = branches.setDefault(params.project, before.id);
    const changed = branches.all(params.project).filter((each) => isLinked(each) !== linked.has(each.id));
    for (const each of changed) await whileStopped(control, each, () => {});
    return show.change({ branch });
  });

  for (const [method, allows] of [
    ['PUT', 1],
    ['DELETE', 0],
  ] as const) {
    serve(`${method} /projects/:project/branches/:branch/outbound_connections`, async ({ params }) => {
      const branch = branches.ready(params.project, params.branch);
      const obstacle = allows === 1 ? outboundObstacle(context.metadata, branch) : undefined;
      if (obstacle !== undefined) {
        throw new StrataError('conflict', `cannot allow outbound connections of branch ${branch.name}: ${obstacle}`);
      }
      const change = () => {
        const { id } = branches.refuseReplaced(branch);
        context.metadata.update('branches', id, { allows_outbound: allows, updated_at: context.now() });
      };
      // A lent permission becomes the branch's own without a restart.
      if (Math.sign(branch.allows_outbound) !== allows) await whileStopped(control, branch, change);
      else if (branch.allows_outbound !== allows) change();
      return show.change({ branch: branches.get(params.project, params.branch) });
    });
  }
}

/** A compute learns only at its start whether it may connect to other servers. The home shard must stop last. */
function whileStopped({ context, endpoints }: Control, branch: BranchRow, change: () => void): Promise<void> {
  const ids = [...servingShards(context.metadata, branch), branch].map(({ id }) => id);
  return endpoints.lifecycle.changeStopped(ids, change);
}

/**
 * Returns the branch's logical size, or undefined if storage fails. A storage outage must not prevent reading the
 * branch.
 */
async function logicalSize(control: Control, branch: BranchRow): Promise<number | undefined> {
  try {
    return (await control.context.storage.status(branch.timeline_id)).logicalSizeBytes;
  } catch (error) {
    control.context.log.debug({ err: error, branchId: branch.id }, 'could not read the size of a branch');
    return undefined;
  }
}
