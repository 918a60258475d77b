/** On a full disk, the API serves only reads and the changes that free space or need almost none. */
import type { FastifyRequest } from 'fastify';
import type { DiskMonitor } from '../../base/disk/disk-monitor.ts';
import { isReadOnly } from '../routes/access.ts';

/** PATCH is allowed on a full disk, because it can shorten the retention period or unprotect a branch. */
const ALLOWED_METHODS = new Set(['DELETE', 'PATCH']);
/**
 * Routes whose path ends in one of these segments are allowed on a full disk, whatever their HTTP method. A backup, for
 * example, is safe because it writes to another disk. An endpoint start checks the disk itself.
 */
const ALLOWED_ACTIONS = /\/(api_keys|backups|cancel|collect|doctor|links|set_as_default|start|suspend)$/;

/** Returns true if the request is a change that is allowed while the disk is full. */
export function isAllowedOnFullDisk(request: FastifyRequest): boolean {
  if (isReadOnly(request)) return false;
  return ALLOWED_METHODS.has(request.method) || ALLOWED_ACTIONS.test(request.routeOptions.url ?? '');
}

/** Throws `disk-full` if the request is not allowed while the disk is full. */
export function admitOnFullDisk(request: FastifyRequest, disk: DiskMonitor | undefined): void {
  if (disk === undefined || isReadOnly(request) || disk.level === 'ok') return;
  if (!isAllowedOnFullDisk(request)) throw disk.error();
  // Release some of the disk space that Strata reserves for emergencies, so that the request's metadata change and its
  // audit log entry can be written.
  disk.reserve.makeRoom();
}
