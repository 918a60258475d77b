/** API routes for projects and for imports of data directories. */
import { strictnessOf } from '../../access/restriction.ts';
import { QUOTA_FIELDS, readQuota } from '../../../api/settings/quotas.ts';
import { StrataError } from '../../../base/errors.ts';
import type { Control } from '../../control.ts';
import { chooseBuild } from '../../core/pg-builds.ts';
import { DEFAULT_ROLE_NAME } from '../../core/identifiers.ts';
import { keepsSourcePasswords } from '../../metadata/follows.ts';
import { providePassword } from '../../branches/new-passwords.ts';
import { withDefaultPgSettings } from '../../endpoints/pg-settings.ts';
import { checkPreloadLibraries } from './extension-routes.ts';
import { projectHolder, quotaOf } from '../../quotas/quota-records.ts';
import { QUOTA_PATH, refusePgVersion } from '../projects.ts';
import { updateProject } from '../project-update.ts';
import { rejectUnsupportedFields, projectCreateFields, projectUpdateFields } from '../../routes/request-fields.ts';
import type { ApiScope } from '../../routes/serve.ts';
import * as shapes from '../../routes/shapes.ts';
import type { ProjectRow } from '../../metadata/metadata.ts';
import { connectionDetails, defaultBranchId, pageOf, remoteHostOf, unlessPersonal } from '../../routes/answers.ts';

const PROJECTS_LIMIT = { default: 10, max: 400 };

export function registerProjects({ serve, show, control }: ApiScope): void {
  const { projects, deletedProjects, imports, context } = control;
  const shown = (row: ProjectRow) => shapes.project(row, context);

  serve('GET /projects', ({ query, access }) => {
    const list = projects.list(pageOf(query, PROJECTS_LIMIT), query, access.projects('project.read'));
    return {
      projects: list.items.map((row) => ({ ...shapes.projectBase(row, context), active_time: 0 })),
      unavailable_project_ids: [],
      ...(list.cursor === undefined ? {} : { pagination: { cursor: list.cursor } }),
      applications: {},
      integrations: {},
    };
  });

  serve('GET /projects/shared', () => ({ projects: [], unavailable_project_ids: [] }));

  serve('POST /projects', async (request) => {
    const { body } = request;
    rejectUnsupportedFields(body, projectCreateFields);
    const { project } = body;
    const version = project.pg_version ?? context.config.defaultPgVersion;
    refusePgVersion(context, version);
    const postgres = { pg_version: version, pg_build: await chooseBuild(context, version, project.pg_build) };
    await checkPreloadLibraries(context, postgres, project);
    const created = await projects.create(await withDefaultPgSettings(context, postgres, project), postgres.pg_build);
    return {
      project: shown(created.project),
      connection_uris: connectionDetails(control, request, created.endpoint, () => created.password),
      ...show.catalog(
        created.branch.id,
        unlessPersonal(control, request, created.branch, () => created.password),
      ),
      ...show.change(created),
      endpoints: show.endpoints([created.endpoint]),
    };
  });

  // An extension to Neon's API: imports a local data directory as a project. The import continues after the response.
  serve('POST /projects/import', async ({ body }) => {
    const begun = await imports.begin(body.import);
    return {
      import: shapes.dataImport(begun.row),
      project: shown(begun.project),
      ...show.change(begun),
      endpoints: show.endpoints([begun.endpoint]),
    };
  });

  serve('DELETE /imports/:import', async ({ params }) => ({
    import: shapes.dataImport(imports.cancel(params.import)),
  }));

  serve('GET /imports/:import', async (request) => {
    const row = imports.get(request.params.import);
    // Ignore a failure to read the import's progress, because the import may have ended since its row was read.
    const progress = await imports.progress(row).catch(() => undefined);
    const now = imports.get(row.id);
    const [endpoint] = now.state === 'finished' ? control.endpoints.records.ofBranch(row.branch_id) : [];
    return {
      import: shapes.dataImport(now, progress),
      ...(endpoint === undefined ? {} : { connection_uris: connectionDetails(control, request, endpoint) }),
    };
  });

  serve('GET /projects/:project', ({ project }) => ({ project: shown(project) }));

  serve('PATCH /projects/:project', async ({ project, body, access }) => {
    rejectUnsupportedFields(body, projectUpdateFields, { project: shown(project) });
    if ((body.project.restricted_branching ?? body.project.strict_restriction) !== undefined) {
      access.require('branch.restrict', project.id);
      const asked = strictnessOf(project, body.project);
      const isWider = asked.restricted_branching === 'developers' && project.restricted_branching !== 'developers';
      if (isWider || asked.strict_restriction < project.strict_restriction) access.require('platform.manage');
    }
    checkDevelopmentBase(control, project.id, body.project.settings?.['development_base_id']);
    const holder = projectHolder(project.id);
    const limits = readQuota(body.project.settings?.['quota'], QUOTA_PATH);
    const quota = quotaOf(context.metadata, holder);
    const changesQuota = QUOTA_FIELDS.some((field) => (limits[field] ?? quota[field]) !== quota[field]);
    if (changesQuota) access.require('platform.manage');
    await checkPreloadLibraries(context, project, body.project);
    const asked = await withDefaultPgSettings(context, project, body.project);
    const row = await updateProject(control, project.id, asked);
    if (changesQuota) await control.endpoints.lifecycle.applyQuota(holder);
    const running = asked.default_endpoint_settings === undefined ? [] : control.endpoints.records.list(row.id);
    const restarts = await Promise.all(running.map(({ id }) => control.endpoints.lifecycle.configure(id)));
    if (body.project.history_retention_seconds !== undefined) {
      await context.storage.setRetention(row.tenant_id, row.history_retention_seconds);
    }
    return { project: shown(row), operations: show.operations(restarts.flat()) };
  });

  // An extension to Neon's API: the status of uploads to the object store.
  serve('GET /object_store', async () => {
    const [status, delay] = await Promise.all([context.storage.objectStore(), context.storage.uploadDelay?.()]);
    return { object_store: status === undefined ? null : shapes.objectStore(status, delay) };
  });

  // An extension to Neon's API: garbage-collects history that is older than the retention period and not pinned.
  serve('POST /projects/:project/storage/collect', async ({ project }) => {
    // Send the retention period to storage before garbage collection, because after a restart storage may not have
    // received it yet.
    await control.sendRetention(project.id);
    await context.storage.collectGarbage(project.tenant_id);
    return {};
  });

  // With `hard_delete`, the project is deleted permanently and its space is freed at once. This also works for a
  // project that is deleted but still recoverable. Neon's API has this parameter only for branches.
  serve('DELETE /projects/:project', async ({ params, query }) => {
    const isFailedImport = query.failed_import === 'true';
    const isForGood = isFailedImport || query.hard_delete === 'true';
    const row = isForGood ? projects.kept(params.project) : projects.get(params.project);
    if (isFailedImport && deletedProjects.keepIfBranched(row.id)) {
      const reason = 'someone has created a branch in it';
      throw new StrataError('conflict', `project ${row.id} has partial data, and was kept because ${reason}`);
    }
    deletedProjects.refuseProtected(row);
    const project = shown(isForGood ? deletedProjects.remove(row.id) : deletedProjects.delete(row.id));
    const left = await control.follows.reconciler.settle(row.id);
    return { project, ...(left.length > 0 && { left_in_source: left }) };
  });

  serve('POST /projects/:project/recover', ({ params }) => {
    const row = deletedProjects.recover(params.project);
    const recovered = control.branches.all(row.id);
    control.branches.restrictedRows.warnOfPasswords(recovered);
    return { project: shown(row), branches: recovered.map(show.branch) };
  });

  serve('GET /projects/:project/connection_uri', async (request) => {
    const { branch_id, endpoint_id, database_name, role_name, pooled, host, shared } = request.query;
    const projectId = request.project.id;
    const { access } = request;
    const branchId = branch_id ?? (endpoint_id === undefined ? defaultBranchId(control, access, projectId) : undefined);
    if (branchId !== undefined) access.requireOnBranch('branch.connect', projectId, branchId);
    if (endpoint_id !== undefined) access.requireOnEndpoint('branch.connect', projectId, endpoint_id);
    const endpoint = control.endpointFor(projectId, branchId, endpoint_id);
    await control.endpoints.catalogSync.refreshOrWake(control.branches.get(projectId, endpoint.branch_id));
    const branch = control.branches.get(projectId, endpoint.branch_id);
    await providePassword(control, branch, role_name);
    // The refusal advises a new password, which would lock out the application that has moved here.
    const isKept = role_name !== DEFAULT_ROLE_NAME && keepsSourcePasswords(control.context.metadata, branch);
    if (!isKept) control.knownPassword(branch.id, role_name);
    const options = {
      host,
      remoteHost: remoteHostOf(request),
      isPooled: pooled === 'true',
      ...(shared !== 'true' && { access }),
    };
    return { uri: control.connectionUri(endpoint, role_name, database_name, options) };
  });
}

function checkDevelopmentBase({ branches }: Control, projectId: string, id: unknown): void {
  if (id === undefined || id === null) return;
  if (typeof id !== 'string') {
    throw new StrataError('bad-request', 'project.settings.development_base_id must be the ID of a branch, or null');
  }
  const { name, restricted } = branches.get(projectId, id);
  if (restricted === 0) return;
  const next = 'choose a masked or schema-only branch';
  throw new StrataError('conflict', `branch ${name} is restricted, so it cannot be the development base: ${next}`);
}
