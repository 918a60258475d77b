/**
 * How the control plane assigns projects to the pageservers of a cluster (docs/internals/cluster.md). A project is a
 * tenant.
 */
import { StrataError } from '../../base/errors.ts';
import type { Lsn } from '../../postgres/lsn.ts';
import type { ServiceAddress } from '../process-config.ts';

/** The tenant of the templates. Every pageserver reads its timelines, which never change. */
export const TEMPLATE_TENANT_ID = '0'.repeat(32);
export const TEMPLATE_ID_PREFIX = '0'.repeat(16);

/** No two attachments have the same generation, and a later one has a higher generation. */
export interface Attachment {
  readonly tenantId: string;
  readonly generation: number;
}

/** Where a project's pages and WAL are. */
export interface StorageRoute extends Attachment {
  readonly pageserver: ServiceAddress;
  readonly safekeeperGroup: number;
}

/** The information that a project's previous pageserver passes to the next one in a planned handover. */
export interface Handover {
  readonly leases: readonly { readonly timelineId: string; readonly holder: string; readonly lsn: Lsn }[];
  /** The recently read layers, most recent first. */
  readonly layers: readonly { readonly timelineId: string; readonly fileName: string }[];
}

export interface AttachRequest extends Attachment {
  readonly retentionMs: number;
  readonly handover?: Handover | undefined;
}

/** The RPC service `tenants`, through which the control plane attaches projects to a pageserver and detaches them. */
export interface TenantService {
  /**
   * Lists the projects that are attached to this pageserver. A project whose files were only left on disk by an earlier
   * pageserver process is listed with generation 0.
   */
  list(): Attachment[];
  /**
   * Attaches a project to this pageserver under the requested generation. If the object store already has that
   * generation or a later one for the project, attaches nothing and returns the latest stored generation.
   */
  attach(request: AttachRequest): Promise<{ readonly storedGeneration: number } | undefined>;
  /** Uploads the project's in-memory data, and pauses garbage collection. The project stays attached. */
  handOver(attachment: Attachment): Promise<Handover>;
  /**
   * Resolves when the new pageserver has the layers that the previous one recently read and has caught up on WAL
   * ingest, or after a time limit.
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
 * The error for a project that is not attached to this pageserver. The caller waits for a new route, and retries there.
 */
export function notAttached(): StrataError {
  return new StrataError('unavailable', NOT_ATTACHED);
}

export function isNotAttached(error: unknown): boolean {
  return error instanceof StrataError && error.message === NOT_ATTACHED;
}
