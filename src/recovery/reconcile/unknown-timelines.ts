/**
 * Keeps the data of which the recovered metadata does not know yet, as branches named `recovered-…`. They are
 * restricted and get new passwords, because it is unknown who may read their rows.
 */
import { resolve } from 'node:path';
import { TEMPLATE_TENANT_ID } from '../../api/cluster/attachments.ts';
import type { BranchPoint } from '../../api/control.ts';
import { BUILD_ORIGINS } from '../../api/settings/pg-builds.ts';
import { RETENTION_MS } from '../../api/settings/retention.ts';
import { insertBranch } from '../../control/branches/branch-row.ts';
import { newBranchId, newProjectId } from '../../control/core/ids.ts';
import { ORDINARY, type Purpose } from '../../control/metadata/branch-kinds.ts';
import type { BranchRow, ProjectRow } from '../../control/metadata/metadata.ts';
import { db } from '../../control/metadata/query.ts';
import { Settings } from '../../control/metadata/settings.ts';
import { isInLayout, isShard } from '../../control/metadata/shard-layouts.ts';
import { templateTimelineId } from '../../orchestration/storage/template.ts';
import { allBranches, describe, type ReconcileContext, type RecoveredTimeline } from './context.ts';
import { ownerOfTimeline } from '../../control/metadata/conditions.ts';

/** The temporary branches whose timeline a job gives to a user's branch. */
const SWITCHED_TO: readonly (string | null)[] = [
  'upgrade',
  'fast_forward',
  'schema_reset',
  'spare',
] satisfies Purpose[];

/** A change of build compares recorded collation versions, which do not show a rebuild that was interrupted. */
const REINDEX_ADVICE = 'run REINDEX DATABASE in each of its databases';

export function keepUnknownTimelines(context: ReconcileContext): void {
  const { metadata, timelines, warn } = context;
  const owners = new Map(allBranches(metadata).map((row) => [row.timeline_id, row]));
  const keep = (timeline: RecoveredTimeline | undefined): BranchRow | undefined => {
    if (timeline === undefined || timeline.tenantId === TEMPLATE_TENANT_ID) return undefined;
    if (owners.has(timeline.timelineId)) return owners.get(timeline.timelineId);
    const ancestor = keep(timeline.ancestor && timelines.get(timeline.ancestor.timelineId));
    const row = insertRecovered(context, timeline);
    owners.set(timeline.timelineId, row);
    const what = ancestor === undefined ? 'a timeline' : `a child of ${describe(metadata, ancestor)}`;
    const doubt =
      buildOfTemplate(context, timeline) === undefined
        ? `; its Postgres build is uncertain, and it gets ${row.pg_build ?? 'that of the next start'}: if it had ` +
          `another or was changing its build, choose one with "strata builds change", and ${REINDEX_ADVICE}`
        : '';
    if (row.deleted_at === null) {
      warn(`${what} is newer than the metadata, and is kept as ${describe(metadata, row)}${doubt}`);
    }
    return row;
  };
  for (const timeline of timelines.values()) keep(timeline);
}

/** A start undoes an unfinished job. The job may have finished, though, and clients may have written to its result. */
export function keepJobResults({ metadata, timelines, warn }: ReconcileContext): void {
  for (const row of allBranches(metadata)) {
    const isResult = isShard(row)
      ? !isInLayout(metadata, row) && row.deleted_at === null
      : row.kind === 'temporary' && SWITCHED_TO.includes(row.holder);
    const timeline = timelines.get(row.timeline_id);
    if (!isResult || timeline === undefined || timeline.endLsn === timeline.startLsn) continue;
    const kept = keptColumns(timeline);
    const doubt = row.holder === 'upgrade' ? `; its indexes may not match its Postgres build: ${REINDEX_ADVICE}` : '';
    warn(`${describe(metadata, row)} belongs to an unfinished job, and is kept as branch ${kept.name}${doubt}`);
    metadata.update('branches', row.id, kept);
    for (const table of ['endpoints', 'roles', 'databases'] as const) {
      metadata.run(db.deleteFrom(table).where('branch_id', '=', row.id));
    }
  }
}

export function keepImports({ metadata, timelines, nowMs, warn }: ReconcileContext): void {
  // The timeline of an imported data directory is stored only when it is complete.
  for (const row of metadata.all(db.selectFrom('imports').selectAll().where('state', '=', 'importing'))) {
    const timeline = timelines.get(row.timeline_id);
    if (timeline === undefined) continue;
    metadata.update('branches', row.branch_id, { state: 'ready', ancestor_lsn: timeline.startLsn });
    metadata.run(db.updateTable('imports').set({ state: 'starting' }).where('id', '=', row.id));
    const job = db.updateTable('operations').where('branch_id', '=', row.branch_id).where('action', '=', 'import_data');
    metadata.run(job.set({ status: 'finished', updated_at: nowMs }));
  }
  metadata.run(db.updateTable('imports').set({ keep: 1 }).where('state', '=', 'starting'));
  const imported = db.selectFrom('projects').selectAll().where('is_incomplete', '=', 1).where('deleted_at', 'is', null);
  for (const { id, name } of metadata.all(imported)) {
    metadata.update('projects', id, { is_incomplete: 0, name: `unfinished-${id}` });
    warn(`the import of project ${name} may be incomplete, and is kept as project unfinished-${id}`);
  }
}

function keptColumns({ timelineId, ancestor, startLsn, pgVersion }: RecoveredTimeline) {
  return {
    ...ORDINARY,
    name: `recovered-${timelineId.slice(0, 8)}`,
    state: 'ready',
    ancestor_timeline_id: ancestor?.timelineId ?? timelineId,
    ancestor_lsn: ancestor?.lsn ?? startLsn,
    pg_version: pgVersion,
    upgraded_lsn: ancestor !== undefined && startLsn > ancestor.lsn ? startLsn : null,
    // Without a parent, the branch neither expires with another branch nor prevents its deletion.
    ...{ parent_id: null, parent_lsn: null, expires_at: null, ttl_seconds: null, deleted_at: null },
    ...{ restricted: 1, protected: 0, copy_of: null, owner_user_id: null, owner_key_id: null, owner_name: null },
    inherited_secrets: 'passwords',
    catalog_is_seen: 0,
  } satisfies Partial<BranchRow>;
}

/** Returns the build of a timeline that starts from a template, if the template's ID shows it. */
function buildOfTemplate({ metadata, pgBinDir }: ReconcileContext, timeline: RecoveredTimeline): string | undefined {
  const { ancestor, pgVersion } = timeline;
  if (ancestor === undefined) return undefined;
  const recorded = metadata.all(db.selectFrom('branches').select('pg_build').distinct());
  const names = [...BUILD_ORIGINS, ...recorded.flatMap((row) => row.pg_build ?? [])];
  return [...names, ...(pgBinDir === undefined ? [] : [resolve(pgBinDir)])].find((name) => {
    const id = templateTimelineId(pgVersion, name);
    // In a cluster, the template of a pageserver's fallback build also serves the builds that its host lacks.
    const stored = name === 'npm' || name === 'image' ? undefined : new Settings(metadata).get(`template-${id}`);
    return ancestor.timelineId === (stored === undefined ? id : (JSON.parse(stored) as BranchPoint).timelineId);
  });
}

function insertRecovered(context: ReconcileContext, timeline: RecoveredTimeline): BranchRow {
  const { metadata, nowMs } = context;
  const known = metadata.get(db.selectFrom('projects').selectAll().where('tenant_id', '=', timeline.tenantId));
  const project = known ?? insertProject(context, timeline);
  const ancestor = metadata.get(ownerOfTimeline(timeline.ancestor?.timelineId ?? ''));
  return insertBranch(metadata, {
    ...keptColumns(timeline),
    pg_build:
      buildOfTemplate(context, timeline) ??
      [ancestor, project].find((each) => each?.pg_version === timeline.pgVersion)?.pg_build ??
      null,
    id: newBranchId(),
    project_id: project.id,
    timeline_id: timeline.timelineId,
    is_default: Number(known === undefined),
    ...(known === undefined && { allows_outbound: 1, own_slots: null }),
    created_at: nowMs,
    deleted_at: project.recoverable_until === null ? project.deleted_at : null,
  });
}

function insertProject(context: ReconcileContext, timeline: RecoveredTimeline): ProjectRow {
  const { tenantId, pgVersion } = timeline;
  const project: ProjectRow = {
    id: newProjectId(),
    tenant_id: tenantId,
    name: `recovered-${tenantId.slice(0, 8)}`,
    pg_version: pgVersion,
    pg_build: buildOfTemplate(context, timeline) ?? null,
    settings: '{}',
    default_endpoint_settings: '{}',
    store_passwords: 1,
    history_retention_seconds: RETENTION_MS.default / 1000,
    created_at: context.metadataAtMs,
    updated_at: context.nowMs,
    deleted_at: null,
    recoverable_until: null,
    is_incomplete: 0,
    ids_taken: 0,
    restricted_branching: 'maintainers',
    strict_restriction: 1,
  };
  context.metadata.insert('projects', project);
  return project;
}
