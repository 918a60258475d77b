/**
 * Creates, lists and updates projects. A project is a tenant with a default branch, a read-write endpoint, a role and a
 * database.
 *
 * The first branch is a branch of the template, a newly initialised cluster of the same Postgres version, so a project
 * is as cheap to create as a branch. Its compute starts at once, and creates the role and the database. The first
 * branch of an imported project (imports.ts) has no ancestor.
 */
import type { JobKind } from '../../api/jobs/job-kinds.ts';
import type { BranchPoint } from '../../api/control.ts';
import type { EndpointOptions } from '../../api/v2/endpoints.ts';
import { settingsJson } from '../core/settings-json.ts';
import { RETENTION_MS } from '../../api/settings/retention.ts';
import { readQuota } from '../../api/settings/quotas.ts';
import type { ProjectCreateOptions, ProjectUpdateOptions } from '../../api/v2/projects.ts';
import type { QueryOf } from '../../api/v2/routes.ts';
import { StrataError } from '../../base/errors.ts';
import { PG_VERSIONS } from '../../postgres/version.ts';
import { assertAllowedIps } from '../../api/settings/allowed-ips.ts';
import { strictnessOf } from '../access/restriction.ts';
import type { BranchParts } from '../branches/branch-parts.ts';
import { insertBranch, rootTimeline } from '../branches/branch-row.ts';
import { prepareRole } from '../endpoints/catalog.ts';
import { changedDefaults } from '../endpoints/compute-size.ts';
import type { ControlContext } from '../core/context.ts';
import { assertDatabaseName, assertRoleName, DEFAULT_DATABASE_NAME, DEFAULT_ROLE_NAME } from '../core/identifiers.ts';
import { newBranchId, newProjectId, newTenantId } from '../core/ids.ts';
import { type Page, type PageRequest, decodeCursor, encodeCursor } from '../core/pagination.ts';
import { chooseBuild } from '../core/pg-builds.ts';
import { type Postgres, postgresOf } from '../metadata/branch-versions.ts';
import { matchesSearch } from '../metadata/conditions.ts';
import { db, lit } from '../metadata/query.ts';
import type { BranchRow, EndpointRow, ProjectRow } from '../metadata/metadata.ts';
import { changeQuota, projectHolder } from '../quotas/quota-records.ts';

export const QUOTA_PATH = 'project.settings.quota';
const DEFAULT_BRANCH_NAME = 'main';
const DEFAULT_HISTORY_RETENTION_SECONDS = RETENTION_MS.default / 1000;

export interface CreatedProject {
  readonly project: ProjectRow;
  readonly branch: BranchRow;
  readonly endpoint: EndpointRow;
  readonly operationIds: readonly string[];
  /**
   * The password of the project's only role. If the project stores no passwords, this is the only place where it
   * appears.
   */
  readonly password: string;
}

interface InsertedProject extends Omit<CreatedProject, 'operationIds'> {
  readonly ownerName: string;
  readonly operationId: string;
}

export interface ProjectParts extends BranchParts {
  readonly projects: Pick<Projects, 'get' | 'update'>;
}

export class Projects {
  readonly #parts: BranchParts;

  constructor(parts: BranchParts) {
    this.#parts = parts;
  }

  get(projectId: string): ProjectRow {
    const row = this.#find(projectId);
    if (row === undefined) throw new StrataError('not-found', `project ${projectId} does not exist`);
    return row;
  }

  has(projectId: string): boolean {
    return this.#find(projectId) !== undefined;
  }

  /** Like `get()`, but also returns a deleted project that can still be recovered. */
  kept(projectId: string): ProjectRow {
    const { metadata, now } = this.#parts.context;
    const row = metadata.byId('projects', projectId);
    return row !== undefined && (row.recoverable_until ?? 0) > now() ? row : this.get(projectId);
  }

  /** Returns the oldest project that is not deleted, or undefined if there is none. */
  oldest(): ProjectRow | undefined {
    const live = db.selectFrom('projects').selectAll().where('deleted_at', 'is', null);
    return this.#parts.context.metadata.get(live.orderBy('created_at').orderBy('id').limit(lit(1)));
  }

  /**
   * Lists projects, newest first. With `recoverable`, lists the deleted projects that can be recovered instead. `only`
   * restricts the list to the project that the caller's key may see.
   */
  list(page: PageRequest, filter: QueryOf<'GET /projects'> = {}, only?: readonly string[]): Page<ProjectRow> {
    const { search, lookup, recoverable } = filter;
    const after = page.cursor === undefined ? [Number.MAX_SAFE_INTEGER, ''] : decodeCursor(page.cursor);
    if (after.length !== 2 || typeof after[0] !== 'number') {
      throw new StrataError('bad-request', `invalid cursor: ${JSON.stringify(page.cursor)}`);
    }
    const { metadata, now } = this.#parts.context;
    const [createdAt, id] = after as readonly [number, string];
    const items = metadata.all(
      db
        .selectFrom('projects')
        .selectAll()
        .where((eb) => (recoverable === 'true' ? eb('recoverable_until', '>', now()) : eb('deleted_at', 'is', null)))
        .where(matchesSearch('projects', search))
        .$if(lookup !== undefined, (all) => all.where((eb) => eb('id', '=', lookup!).or('name', '=', lookup!)))
        .where((eb) => (only === undefined ? eb.and([]) : eb.or(only.map((each) => eb('id', '=', each)))))
        .where((eb) => eb(eb.refTuple('created_at', 'id'), '<', eb.tuple(createdAt, id)))
        .orderBy('created_at', 'desc')
        .orderBy('id', 'desc')
        .limit(page.limit),
    );
    const last = items.at(-1);
    return { items, ...(last === undefined ? {} : { cursor: encodeCursor([last.created_at, last.id]) }) };
  }

  /** `chosenBuild` is the result of `chooseBuild`, if the caller has it. */
  async create(options: ProjectCreateOptions, chosenBuild?: string | null): Promise<CreatedProject> {
    const { storage, config } = this.#parts.context;
    const pgVersion = options.pg_version ?? config.defaultPgVersion;
    const { role_name: roleName = DEFAULT_ROLE_NAME, database_name: databaseName = DEFAULT_DATABASE_NAME } =
      options.branch ?? {};
    refusePgVersion(this.#parts.context, pgVersion);
    assertAllowedIps(options.settings?.['allowed_ips']);
    assertRoleName(roleName);
    assertDatabaseName(databaseName);
    const pgBuild =
      chosenBuild !== undefined ? chosenBuild : await chooseBuild(this.#parts.context, pgVersion, options.pg_build);
    const template = await storage.ensureTemplate(pgVersion, pgBuild);
    const { project, branch, endpoint, operationId, password } = await this.insertWith(
      { ...options, pg_version: pgVersion, pg_build: pgBuild },
      'create_timeline',
      template,
      (inserted) => this.#parts.catalog.insertDatabase(inserted.branch.id, databaseName, roleName),
    );
    await this.#parts.branches.finishCreate(operationId, branch.id);
    const startIds = this.#parts.endpoints.lifecycle.start(project.id, endpoint.id);
    return {
      project: this.get(project.id),
      branch: this.#parts.branches.get(project.id, branch.id),
      endpoint: this.#parts.endpoints.records.get(project.id, endpoint.id),
      operationIds: [operationId, ...startIds],
      password,
    };
  }

  /**
   * Inserts the metadata rows of a new project, which has no databases yet. The callback `also` runs in the same
   * transaction. Without `ancestor`, the first branch records its own timeline as its ancestor, with LSN 0 because its
   * starting LSN is not known yet.
   */
  async insertWith(
    options: Omit<ProjectCreateOptions, 'pg_build'> & Postgres,
    kind: JobKind,
    ancestor: BranchPoint | undefined,
    also: (inserted: InsertedProject) => void,
  ): Promise<InsertedProject> {
    const { metadata, operations, now } = this.#parts.context;
    refusePgVersion(this.#parts.context, options.pg_version);
    const roleName = options.branch?.role_name ?? DEFAULT_ROLE_NAME;
    assertRoleName(roleName);
    const role = await prepareRole(roleName);
    const projectId = newProjectId();
    const branchId = newBranchId();
    const createdAt = now();
    const project: ProjectRow = {
      id: projectId,
      tenant_id: newTenantId(),
      name: options.name ?? projectId,
      ...postgresOf(options),
      settings: settingsJson(options.settings ?? {}),
      default_endpoint_settings: settingsJson(
        changedDefaults(
          {},
          {
            autoscaling_limit_min_cu: options.autoscaling_limit_min_cu,
            autoscaling_limit_max_cu: options.autoscaling_limit_max_cu,
            ...options.default_endpoint_settings,
          },
        ),
      ),
      store_passwords: options.store_passwords === false ? 0 : 1,
      history_retention_seconds: options.history_retention_seconds ?? DEFAULT_HISTORY_RETENTION_SECONDS,
      created_at: createdAt,
      updated_at: createdAt,
      deleted_at: null,
      recoverable_until: null,
      is_incomplete: options.incomplete ? 1 : 0,
      ids_taken: 0,
      restricted_branching: 'maintainers',
      strict_restriction: 1,
    };
    return metadata.transaction(() => {
      metadata.insert('projects', project);
      changeQuota(metadata, projectHolder(projectId), readQuota(options.settings?.['quota'], QUOTA_PATH));
      const branch = insertBranch(metadata, {
        id: branchId,
        project_id: projectId,
        ...rootTimeline(),
        ...(ancestor && { ancestor_timeline_id: ancestor.timelineId, ancestor_lsn: ancestor.lsn }),
        ...postgresOf(options),
        name: options.branch?.name ?? DEFAULT_BRANCH_NAME,
        is_default: 1,
        allows_outbound: Number(options.branch?.outbound_connections !== false),
        // Mark the branch's roles and databases in the metadata as current, so that they need not be read back from
        // Postgres. The compute's first start creates them from the metadata, and nothing can change them before that.
        catalog_is_seen: 1,
        copies_subscriptions: kind === 'directory_import' ? 1 : 0,
        annotation: JSON.stringify(options.branch?.annotations ?? {}),
        created_at: createdAt,
      });
      this.#parts.catalog.insertRole(branch, role);
      const endpoint = this.#parts.endpoints.records.insert(project, branchId, {});
      const operationId = operations.begin(kind, { projectId, branchId });
      const inserted = { project, branch, endpoint, operationId, ownerName: role.name, password: role.password };
      also(inserted);
      return inserted;
    });
  }

  update(projectId: string, options: ProjectUpdateOptions): ProjectRow {
    const { metadata, now } = this.#parts.context;
    assertAllowedIps(options.settings?.['allowed_ips']);
    return metadata.transaction(() => {
      const project = this.get(projectId);
      const defaults = JSON.parse(project.default_endpoint_settings) as EndpointOptions;
      const settings = JSON.parse(project.settings) as { readonly quota?: object };
      const quota = options.settings?.['quota'] as object | null | undefined;
      // As in Neon, the limits that a request omits do not change.
      const merged = quota === undefined ? {} : { quota: { ...settings.quota, ...quota } };
      if (quota !== undefined) changeQuota(metadata, projectHolder(projectId), readQuota(quota, QUOTA_PATH));
      metadata.update('projects', projectId, {
        name: options.name ?? project.name,
        history_retention_seconds: options.history_retention_seconds ?? project.history_retention_seconds,
        ...(options.incomplete === undefined ? {} : { is_incomplete: 0 }),
        ...strictnessOf(project, options),
        settings: settingsJson({ ...settings, ...options.settings, ...merged }),
        default_endpoint_settings: settingsJson(changedDefaults(defaults, options.default_endpoint_settings ?? {})),
        updated_at: now(),
      });
      return this.get(projectId);
    });
  }

  #find(projectId: string): ProjectRow | undefined {
    const row = this.#parts.context.metadata.byId('projects', projectId);
    return row?.deleted_at === null ? row : undefined;
  }
}

export function refusePgVersion({ config }: Pick<ControlContext, 'config'>, version: number): void {
  const available = config.availablePgVersions;
  if (available.includes(version)) return;
  const have = `available: ${available.join(', ')}`;
  // If Strata supports the requested Postgres version, suggest adding it to the container image. A supported version
  // can be unavailable only if the image was built without its binaries.
  const orAdd = PG_VERSIONS.some((each) => each === version) ? ', or add it to POSTGRES_MAJORS of the image' : '';
  throw new StrataError(
    'bad-request',
    `pg_version ${version} is not available: this platform has no binaries for Postgres ${version} (${have}); ` +
      `choose an available version${orAdd}`,
  );
}
