/**
 * Converts what earlier releases have stored, where SQL alone (schema.ts) cannot. Each step is idempotent, and runs at
 * every start, because each control plane has its own files, and a restored backup brings old rows back.
 */
import { join } from 'node:path';
import { PRIVILEGES_REVISION } from '../../../api/control.ts';
import type { JobKind } from '../../../api/jobs/job-kinds.ts';
import type { Logger } from '../../../base/log.ts';
import { IS_UNFINISHED } from '../conditions.ts';
import type { Metadata, OperationRow } from '../metadata.ts';
import { db, lit } from '../query.ts';
import { Settings } from '../settings.ts';
import { importAuditFile, importConsumptionFile } from './side-files.ts';
import { convertSnapshotRestores } from './snapshot-restores.ts';

/** Call it before any job is recovered, any compute starts, or any usage is read. */
export function convertAtStart(dataDirectory: string, { metadata, log }: { metadata: Metadata; log: Logger }): void {
  requestNewPrivileges(metadata);
  fillBranchVersions(metadata);
  fillJobKinds(metadata);
  convertSnapshotRestores(metadata);
  importAuditFile(join(dataDirectory, 'audit.db'), metadata, log);
  importConsumptionFile(join(dataDirectory, 'consumption.db'), metadata, log);
}

/**
 * If `PRIVILEGES_REVISION` has changed, marks the roles and databases of every branch as unread. Each branch's next
 * compute start then converts the objects inside its databases (compute/admin/owner-privileges.ts).
 */
function requestNewPrivileges(metadata: Metadata): void {
  const settings = new Settings(metadata);
  if (settings.get('rights-revision') === String(PRIVILEGES_REVISION)) return;
  metadata.transaction(() => {
    metadata.run(db.updateTable('branches').set({ catalog_is_seen: 0 }));
    settings.set('rights-revision', String(PRIVILEGES_REVISION));
  });
}

/** During a rolling upgrade, a control plane of cluster version 5 created branches without a Postgres version. */
function fillBranchVersions(metadata: Metadata): void {
  if (!metadata.has(db.selectFrom('branches').select('id').where('pg_version', '=', lit(0)))) return;
  metadata.run(
    db
      .updateTable('branches')
      .set('pg_version', (eb) =>
        eb.selectFrom('projects').select('projects.pg_version').whereRef('projects.id', '=', 'branches.project_id'),
      )
      .where('pg_version', '=', lit(0)),
  );
}

/** Releases before 0.9.0 stored only an operation's action. Its recovery needs the kind. */
function fillJobKinds(metadata: Metadata): void {
  const unfinished = db.selectFrom('operations').selectAll().where(IS_UNFINISHED);
  for (const row of metadata.all(unfinished.where('kind', 'is', null))) {
    const kind = kindOf(metadata, row);
    if (kind !== undefined) metadata.run(db.updateTable('operations').set({ kind }).where('id', '=', row.id));
  }
}

/** Returns undefined if the action alone selects the right recovery. */
function kindOf(metadata: Metadata, { id, action, branch_id: branchId }: OperationRow): JobKind | undefined {
  if (metadata.byId('masked_branches', branchId)?.operation_id === id) return 'mask_refresh';
  if (action !== 'create_branch') return undefined;
  const restores = db.selectFrom('restores').select('backup_id').where('restored_at', 'is', null);
  if (metadata.has(restores.where('backup_id', '=', branchId!))) return 'restore';
  return metadata.byId('branches', branchId)?.init_source === 'schema-only' ? 'schema_copy' : undefined;
}
