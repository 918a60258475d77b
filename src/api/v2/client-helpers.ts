/** Helpers for API responses that the CLI and the console share. This file builds no schemas, so both can load it. */
import type { BranchOperation } from '../access/branch-rules.ts';
import type { AuditLogEntry } from './accounts.ts';
import type { Branch } from './branches.ts';
import type { MergeRequest } from './merges.ts';
import type { Operation } from './operations.ts';

export interface BranchParams {
  readonly project: string;
  readonly branch: string;
}

/** Returns the path parameters that identify a branch in API requests. */
export function branchParams(branch: Branch): BranchParams {
  return { project: branch.project_id, branch: branch.id };
}

/** Returns false if the branch refuses the operation. */
export function allows(branch: Branch, operation: BranchOperation): boolean {
  return branch.refused_operations?.[operation] === undefined;
}

/** Returns the names of the objects that an audit log entry concerned, separated by commas. */
export function auditedNames({ entity }: AuditLogEntry): string {
  return Object.entries(entity)
    .flatMap(([field, name]) => (field.endsWith('_name') ? name : []))
    .join(', ');
}

/** Describes the outcome of an audit log entry, and how many requests it stands for. */
export function auditedResult({ kind, status, error, count, entity }: AuditLogEntry): string {
  if ('opened_rows_of' in entity) return `opened restricted rows of ${entity['opened_rows_of']} to developers`;
  const success = kind === 'read' ? 'read' : kind === 'sign_in' ? 'signed in' : 'done';
  const result = error ?? (status === 0 ? 'running or interrupted' : success);
  return count === undefined ? result : `${result} (${count.toLocaleString('en')} requests)`;
}

/** Counts of changed rows, in diffs and merges. */
export type RowCounts = Readonly<Record<'inserted_rows' | 'updated_rows' | 'deleted_rows', number>>;

export function countRows(counts: RowCounts): number {
  return counts.inserted_rows + counts.updated_rows + counts.deleted_rows;
}

/**
 * Returns the name to display for the branch that an operation acted on. Uses the branch's current name if `names`,
 * which is keyed by branch ID, has it. Otherwise, uses the label stored with the operation, or else the branch ID. A
 * job that replaces a branch's data has the ID of the backup branch, so only its label names the branch.
 */
export function describeBranch(
  { kind, branch_id: id, branch_label: label }: Operation,
  names: ReadonlyMap<string, string>,
): string | undefined {
  if (label !== undefined && (kind === 'restore' || kind === 'schema_reset' || kind === 'upgrade')) return label;
  return id === undefined ? undefined : (names.get(id) ?? label ?? `deleted or internal branch ${id}`);
}

export function isRunning({ status }: Operation): boolean {
  return status === 'scheduling' || status === 'running' || status === 'cancelling';
}

/** Returns an operation's status, with the step and progress of a running job. */
export function describeStatus({ status, step, progress }: Operation): string {
  const details = [step, progress].filter(Boolean).join(': ');
  return details === '' ? status : `${status} (${details})`;
}

/** Returns the script of a request for a file or the clipboard, where only its first line can show its status. */
export function exportedScript({ number, status, script }: MergeRequest): string {
  if (status === 'approved') return `-- Approved in merge request ${number}.\n${script!.sql}`;
  if (status === 'merged') return `-- Merge request ${number} has already run this script.\n${script!.sql}`;
  return `-- NOT APPROVED: merge request ${number} is ${status}. Do not apply this script.\n${script!.sql}`;
}
