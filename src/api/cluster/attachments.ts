/**
 * Types for assigning projects to the pageservers of a multi-host cluster (docs/internals/cluster.md). Storage calls a
 * project a tenant.
 */
import { StrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { ServiceAddress } from '../process-config.ts';

/** The ID of the tenant that holds the template timelines. They never change, and every pageserver reads them. */
export const TEMPLATE_TENANT_ID = '0'.repeat(32);
export const TEMPLATE_ID_PREFIX = '0'.repeat(16);

/**
 * The assignment of a project to a pageserver. Each attachment has a unique generation, which is higher than those of
 * earlier attachments.
 */
export interface Attachment {
  readonly tenantId: string;
  readonly generation: number;
}

/** The pageserver that serves a project's pages, and the safekeeper group that stores its WAL. */
export interface StorageRoute extends Attachment {
  readonly pageserver: ServiceAddress;
  readonly safekeeperGroup: number;
}

/** The information that a project's previous pageserver passes to the next one in a planned handover. */
export interface Handover {
  readonly leases: readonly { readonly timelineId: string; readonly holder: string; readonly lsn: Lsn }[];
  /**
   * The layers that the previous pageserver read recently, most recent first. The next pageserver downloads them to
   * warm its cache.
   */
  readonly layers: readonly { readonly timelineId: string; readonly fileName: string }[];
}

export interface AttachRequest extends Attachment {
  readonly retentionMs: number;
  readonly handover?: Handover | undefined;
}

/** The RPC service `tenants`, through which the control plane attaches projects to a pageserver and detaches them. */
export interface TenantService {
  /**
   * Lists the projects that are attached to this pageserver. Also lists, with generation 0, the unattached projects
   * whose files an earlier pageserver process left on the disk.
   */
  list(): Attachment[];
  /**
   * Attaches a project to this pageserver under the requested generation. If the object store already has that
   * generation or a later one for the project, attaches nothing and returns the latest stored generation.
   */
  attach(request: AttachRequest): Promise<{ readonly storedGeneration: number } | undefined>;
  /**
   * Prepares to move the project to another pageserver: uploads its in-memory data, pauses garbage collection, and
   * returns what the next pageserver needs. The project stays attached to this pageserver.
   */
  handOver(attachment: Attachment): Promise<Handover>;
  /**
   * Waits for a project's new pageserver to warm up during a handover. Resolves when it has downloaded the layers that
   * the previous pageserver recently read and has caught up on WAL ingest, or after a time limit.
   */
  warmUp(attachment: Attachment): Promise<void>;
  /** Returns whether the project has no pending uploads or deletions. */
  isSettled(attachment: Attachment): Promise<boolean>;
  /**
   * Removes the project from the pageserver's memory and disk, unless it has since been attached with a later
   * generation.
   */
  detach(attachment: Attachment): Promise<void>;
}

const NOT_ATTACHED = 'the project is not attached to this pageserver';

/**
 * The error for a project that is not attached to this pageserver. The caller should wait to learn the project's new
 * pageserver, and retry there.
 */
export function notAttached(): StrataError {
  return new StrataError('unavailable', NOT_ATTACHED);
}

export function isNotAttached(error: unknown): boolean {
  return error instanceof StrataError && error.message === NOT_ATTACHED;
}
