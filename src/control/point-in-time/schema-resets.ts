/**
 * Resets a schema-only branch to the current schema of its source. The schema is copied into an internal branch, which
 * then swaps timelines with the branch and becomes its backup, as in a restore. A failure or crash before the swap
 * leaves only internal branches, which are removed.
 */
import { StrataError } from '../../base/errors.ts';
import { endOutbound, keepsOutbound } from '../access/outbound.ts';
import type { BranchParts } from '../branches/branch-parts.ts';
import type { SchemaBranches } from '../branches/schema-branches.ts';
import { secretsBetween } from '../endpoints/isolation.ts';
import { postgresOf } from '../metadata/branch-versions.ts';
import type { BranchRow, Metadata } from '../metadata/metadata.ts';
import { exchangeHidden, type RestoredBranch } from './restores.ts';

/** Returns the ID of the branch whose schema a reset copies. `askedId` overrides the recorded source. */
export function schemaSourceOf(metadata: Metadata, branch: BranchRow, askedId: string | undefined): string {
  const reject = (reason: string): never => {
    throw new StrataError('conflict', `cannot reset the schema of branch ${branch.name}, because ${reason}`);
  };
  if (branch.schema_source_id === null && branch.init_source !== 'schema-only') {
    reject('it is not a schema-only branch: restore it instead');
  }
  if (askedId === branch.id) reject('it cannot be its own source: specify another branch');
  const recorded = metadata.byId('branches', branch.schema_source_id);
  if (askedId !== undefined || recorded?.deleted_at === null) return askedId ?? recorded!.id;
  return reject('its source is unknown or deleted: specify one with --schema-from');
}

export async function resetSchema(
  parts: BranchParts & { readonly schemaBranches: SchemaBranches },
  branch: BranchRow,
  source: BranchRow,
  backupName: string | undefined,
): Promise<RestoredBranch> {
  const { context, branches, catalog, endpoints, schemaBranches } = parts;
  const { metadata, operations, storage } = context;
  const { project_id: projectId } = branch;
  branches.refuseNameInUse(projectId, backupName);
  return operations.perform('schema_reset', { projectId, branchId: branch.id }, async (job) => {
    await Promise.all([source, branch].map(({ id }) => endpoints.catalogSync.look(id)));
    const { lsn } = await branches.points.find(source, {});
    using scope = branches.temporary.scope('schema_reset');
    const original = await branches.createAt({ timelineId: source.timeline_id, lsn }, scope.reserve());
    const row = (wanted: string): BranchRow => metadata.byId('branches', wanted)!;
    const { id, timeline_id: timelineId } = metadata.transaction(() => {
      const current = branches.refuseReplaced(branch);
      const staged = scope.insert(current, { ...postgresOf(original), copies_subscriptions: 0, catalog_is_seen: 1 });
      const secrets = secretsBetween(metadata, current, branches.refuseReplaced(source));
      for (const each of [original, staged]) catalog.isolate(each.id, secrets, () => false);
      return staged;
    });
    await schemaBranches.copy(job, row(id), row(original.id), false);
    await storage.endWrites(timelineId);
    metadata.update('branches', id, { ancestor_lsn: await storage.headLsn(timelineId) });
    const endWrites = () => branches.shardCopies.endWrites(branch);
    await endpoints.catalogSync.switchData(job, [branches.refuseReplaced(branch)], endWrites, () => {
      if (!keepsOutbound(metadata, row(branch.id), source)) endOutbound(metadata, row(branch.id));
      exchangeHidden(parts, branch, id, backupName, 0);
      metadata.update('branches', branch.id, { init_source: 'schema-only', schema_source_id: source.id, ids_ahead: 0 });
      metadata.update('operations', job.id, { branch_id: id });
    });
    return { branch: row(branch.id), backup: row(id), operationIds: [job.id] };
  });
}
