/** API routes for projects and for imports of data directories. */
import type { FastifyInstance } from 'fastify';
import { db } from '../../metadata/query.ts';
import type { Control } from '../../control.ts';
import { providePassword } from '../../follow/logins.ts';
import { withDefaultPgSettings } from '../../endpoints/pg-settings.ts';
import { checkPreloadLibraries } from './preload-routes.ts';
import { updateProject } from '../project-update.ts';
import * as fields from '../../routes/request-fields.ts';
import { rejectUnsupportedFields } from '../../routes/request-fields.ts';
import { serve } from '../../routes/serve.ts';
import * as shapes from '../../routes/shapes.ts';
import type { ProjectRow } from '../../metadata/metadata.ts';
import { connectionDetails, defaultBranchId, operationsOf, pageOf, rolesWithPasswords } from '../../routes/answers.ts';

const PROJECTS_LIMIT = { default: 10, max: 400 };

export function registerProjects(api: FastifyInstance, control: Control): void {
  const { projects, deletedProjects, imports, context } = control;
  const show = (row: ProjectRow) => shapes.project(row, context.config, lastActive(control, row.id));

  serve(api, 'GET /projects', (request) => {
    const { search, recoverable } = request.query;
    const list = projects.list({
      ...pageOf(request.query, PROJECTS_LIMIT),
      ...(search === undefined ? {} : { search }),
      lookup: request.query.lookup,
      recoverable: recoverable === 'true',
      only: request.access.projects('project.read'),
    });
    return {
      projects: list.items.map((row) => shapes.projectListItem(row, context.config, lastActive(control, row.id))),
      unavailable_project_ids: [],
      ...(list.cursor === undefined ? {} : { pagination: { cursor: list.cursor } }),
      applications: {},
      integrations: {},
    };
  });

  serve(api, 'GET /projects/shared', () => ({ projects: [], unavailable_project_ids: [] }));

  serve(api, 'POST /projects', async (request) => {
    rejectUnsupportedFields(request.body, fields.projectCreateFields);
    const { project } = request.body;
    const version = project.pg_version ?? context.config.defaultPgVersion;
    await checkPreloadLibraries(context, version, project);
    const created = await projects.create(await withDefaultPgSettings(context, version, project));
    return {
      project: show(created.project),
      connection_uris: connectionDetails(control, created.endpoint, () => created.password),
      roles: rolesWithPasswords(control, created.branch.id, () => created.password),
      databases: control.catalog.databases(created.branch.id).map(shapes.database),
      operations: operationsOf(control, created.operationIds),
      branch: shapes.branch(context.metadata, created.branch),
      endpoints: [shapes.endpoint(created.endpoint, context.config)],
    };
  });

  // An extension to Neon's API: imports a local data directory as a project. The import continues after the response.
  serve(api, 'POST /projects/import', async (request) => {
    const begun = await imports.begin(request.body.import);
    return {
      import: shapes.dataImport(begun.row),
      project: show(begun.project),
      operations: operationsOf(control, begun.operationIds),
      branch: shapes.branch(context.metadata, begun.branch),
      endpoints: [shapes.endpoint(begun.endpoint, context.config)],
    };
  });

  serve(api, 'DELETE /imports/:import', async (request) => ({
    import: shapes.dataImport(imports.cancel(request.params.import)),
  }));

  serve(api, 'GET /imports/:import', async (request) => {
    const row = imports.get(request.params.import);
    // Ignore a failure to read the import's progress, because the import may have ended since its row was read.
    const progress = await imports.progress(row).catch(() => undefined);
    const now = imports.get(row.id);
    const [endpoint] = now.state === 'finished' ? control.endpoints.records.ofBranch(row.branch_id) : [];
    return {
      import: shapes.dataImport(now, progress),
      ...(endpoint === undefined ? {} : { connection_uris: connectionDetails(control, endpoint) }),
    };
  });

  serve(api, 'GET /projects/:project', (request) => ({
    project: show(projects.get(request.params.project)),
  }));

  serve(api, 'PATCH /projects/:project', async (request) => {
    const current = { project: show(projects.get(request.params.project)) };
    rejectUnsupportedFields(request.body, fields.projectUpdateFields, current);
    if ((request.body.project.restricted_branching ?? request.body.project.strict_restriction) !== undefined) {
      request.access.require('branch.restrict', current.project.id);
    }
    const { pg_version: pgVersion } = current.project;
    await checkPreloadLibraries(context, pgVersion, request.body.project);
    const asked = await withDefaultPgSettings(context, pgVersion, request.body.project);
    const row = await updateProject(control, request.params.project, asked);
    const running = asked.default_endpoint_settings === undefined ? [] : control.endpoints.records.list(row.id);
    const restarts = await Promise.all(running.map(({ id }) => control.endpoints.lifecycle.configure(row.id, id)));
    if (request.body.project.history_retention_seconds !== undefined) {
      await context.storage.setRetention(row.tenant_id, row.history_retention_seconds);
    }
    return { project: show(row), operations: operationsOf(control, restarts.flat()) };
  });

  // An extension to Neon's API: the status of uploads to the object store.
  serve(api, 'GET /object_store', async () => {
    const status = await context.storage.objectStore();
    return { object_store: status === undefined ? null : shapes.objectStore(status) };
  });

  // An extension to Neon's API: garbage-collects history that is older than the retention period and not pinned.
  serve(api, 'POST /projects/:project/storage/collect', async (request) => {
    const project = projects.get(request.params.project);
    // Send the retention period to storage before garbage collection, because after a restart storage may not have
    // received it yet.
    await control.sendRetention(project.id);
    await context.storage.collectGarbage(project.tenant_id);
    return {};
  });

  // With `hard_delete`, the project is deleted permanently and its space is freed at once. This also works for a
  // project that is deleted but still recoverable. Neon's API has this parameter only for branches.
  serve(api, 'DELETE /projects/:project', async (request) => {
    const isForGood = request.query.hard_delete === 'true';
    const row = isForGood ? projects.kept(request.params.project) : projects.get(request.params.project);
    deletedProjects.refuseProtected(row);
    const project = show(isForGood ? deletedProjects.remove(row.id) : deletedProjects.delete(row.id));
    const left = await control.follows.reconciler.settle(row.id);
    return { project, ...(left.length > 0 && { left_in_source: left }) };
  });

  serve(api, 'POST /projects/:project/recover', (request) => {
    const row = deletedProjects.recover(request.params.project);
    const recovered = control.branches.all(row.id);
    control.branches.restrictedRows.warnOfPasswords(recovered);
    return { project: show(row), branches: recovered.map((branch) => shapes.branch(context.metadata, branch)) };
  });

  serve(api, 'GET /projects/:project/connection_uri', async (request) => {
    const { branch_id, endpoint_id, database_name, role_name, pooled, host } = request.query;
    const projectId = projects.get(request.params.project).id;
    const { access } = request;
    const branchId = branch_id ?? (endpoint_id === undefined ? defaultBranchId(control, access, projectId) : undefined);
    if (branchId !== undefined) access.requireOnBranch('branch.connect', projectId, branchId);
    if (endpoint_id !== undefined) access.requireOnEndpoint('branch.connect', projectId, endpoint_id);
    const endpoint = control.endpointFor(projectId, branchId, endpoint_id);
    await control.endpoints.catalogSync.refreshOrWake(control.branches.get(projectId, endpoint.branch_id));
    await providePassword(control, control.branches.get(projectId, endpoint.branch_id), role_name);
    control.knownPassword(endpoint.branch_id, role_name);
    return { uri: control.connectionUri(endpoint, role_name, database_name, { host, isPooled: pooled === 'true' }) };
  });
}

function lastActive(control: Control, projectId: string): number | undefined {
  const query = db
    .selectFrom('endpoints')
    .select((eb) => eb.fn.max('last_active').as('last_active'))
    .where('project_id', '=', projectId);
  return control.context.metadata.get(query)?.last_active ?? undefined;
}
