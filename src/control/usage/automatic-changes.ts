/**
 * Records the platform's automatic changes in the audit log. Each appears as the equivalent API request, under a pseudo
 * key whose name gives the cause.
 */
import { errorTable, type StrataError } from '../../base/errors.ts';
import type { ControlContext } from '../core/context.ts';
import type { BranchRow, ProjectRow } from '../metadata/metadata.ts';

export type AutomaticCause = 'expiry' | 'end of recovery' | 'schedule' | 'unfinished import';

export interface AutomaticChange {
  readonly method: 'POST' | 'DELETE';
  /** The API path that an automatic change is audited under, relative to the project's path. */
  readonly path: string;
  readonly entity: Readonly<Record<string, string>> & { readonly project_id: string };
  readonly isForGood?: true;
  /** The error, if the automatic change that is being audited failed. */
  readonly error?: StrataError;
}

/** The key ID for automatic changes. No real API key has it. */
const OWN_KEY_ID = 0;

/** Adds an automatic change to the audit log. Never throws, because the change has already been made. */
export function auditAutomaticChange(
  { audit, now, log }: ControlContext,
  cause: AutomaticCause,
  change: AutomaticChange,
): void {
  const { method, path, entity, isForGood, error } = change;
  try {
    audit.add({
      ...{ at: now(), request_id: '', key_id: OWN_KEY_ID, key_name: `platform: ${cause}`, address: '', method },
      path: `/api/v2/projects/${entity.project_id}${path}`,
      project_id: entity.project_id,
      entity: JSON.stringify(entity),
      fields: JSON.stringify(isForGood ? ['hard_delete'] : []),
      status: error === undefined ? 200 : errorTable[error.code].httpStatus,
      error: error?.message ?? null,
    });
  } catch (thrown) {
    log.error({ err: thrown, entity }, 'could not write an audit log entry');
  }
}

export function projectRemoval({ id, name }: ProjectRow): AutomaticChange {
  return { method: 'DELETE', path: '', entity: { project_id: id, project_name: name }, isForGood: true };
}

export function branchDeletion(branch: BranchRow): AutomaticChange {
  return { method: 'DELETE', path: `/branches/${branch.id}`, entity: branchEntity(branch) };
}

/** Describes the creation of a scheduled snapshot. `snapshot` is absent if it failed. */
export function snapshotTaking(branch: BranchRow, snapshot?: BranchRow): AutomaticChange {
  const entity = { ...branchEntity(branch), ...(snapshot && snapshotEntity(snapshot)) };
  return { method: 'POST', path: `/branches/${branch.id}/snapshot`, entity };
}

export function snapshotDeletion(snapshot: BranchRow): AutomaticChange {
  return { method: 'DELETE', path: `/snapshots/${snapshot.kept_for}`, entity: snapshotEntity(snapshot) };
}

function branchEntity({ project_id: projectId, id, name }: BranchRow): AutomaticChange['entity'] {
  return { project_id: projectId, branch_id: id, branch_name: name };
}

function snapshotEntity({ project_id: projectId, kept_for: id, name }: BranchRow): AutomaticChange['entity'] {
  return { project_id: projectId, snapshot_id: id!, snapshot_name: name };
}
