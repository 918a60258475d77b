/**
 * Manages the projects that are attached to one pageserver of a cluster. The pageserver starts with none, and the
 * control plane attaches each project under a new generation.
 *
 * An attached project always starts from its state in the object store, and gets later WAL from the safekeepers. Files
 * on the local disk serve only to avoid downloads.
 */
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import {
  type Attachment,
  type AttachRequest,
  type Handover,
  notAttached,
  TEMPLATE_ID_PREFIX,
  TEMPLATE_TENANT_ID,
  type TenantService,
} from '../../api/cluster/attachments.ts';
import { StrataError } from '../../base/errors.ts';
import { KeyedMutex } from '../../base/concurrency/keyed-mutex.ts';
import type { Logger } from '../../base/log.ts';
import type { RpcContext, RpcMethod, RpcReply } from '../../base/net/rpc.ts';
import type { ObjectStore } from '../../object-store/object-store.ts';
import type { WalReceiver } from '../ingest/wal-receiver.ts';
import { adoptIndexes } from '../remote/reconcile.ts';
import { readCachedIndex } from '../remote/cached-index.ts';
import { compareIndexes, type IndexName } from '../remote/object-names.ts';
import { restoreAtStart } from '../remote/restore.ts';
import { indexesInStore, listIndexes, newestIndex } from '../remote/timeline-objects.ts';
import type { Repairs } from '../serve/repair.ts';
import { findTimelineDirectories, isTimelineId } from '../store/timeline-directories.ts';
import { missingAncestors, type Timelines } from '../store/timelines.ts';
import { removeTimelineDirectory } from '../timeline/timeline-directory.ts';
import { prepareHandover, warmUp } from './handover.ts';
import type { TenantRemotes } from './tenant-remotes.ts';

export interface TenantsOptions {
  readonly dataDir: string;
  readonly store: ObjectStore;
  readonly remotes: TenantRemotes;
  readonly timelines: Timelines;
  readonly receiver: WalReceiver;
  readonly repairs: Repairs;
  readonly log: Logger;
}

interface Tenant extends Attachment {
  readonly detached: AbortController;
  readonly warm: Promise<void>;
}

/**
 * The RPC parameters that determine which project a call concerns: the timeline IDs, and the project's attachment to
 * this pageserver. The caller (cluster/pageservers/) adds the attachment to each call.
 */
interface RoutedParams {
  readonly attachment?: Attachment;
  readonly timelineId?: string;
  readonly ancestorTimelineId?: string;
  readonly otherTimelineId?: string;
}

/**
 * How long compute agents need to switch to a project's new pageserver, counted from when that pageserver has warmed
 * its caches.
 */
const SWITCH_MS = 3_000;

export class Tenants implements TenantService {
  readonly #options: TenantsOptions;
  readonly #directory: string;
  readonly #attached = new Map<string, Tenant>();
  /**
   * For each project, the IDs of the timelines that might have a directory on this pageserver's disk. The list is
   * incomplete while a project is attached: newly created timelines are added only when the project is detached.
   */
  readonly #onDisk = new Map<string, string[]>();
  readonly #locks = new KeyedMutex();
  #isClosed = false;

  constructor(options: TenantsOptions) {
    this.#options = options;
    this.#directory = join(options.dataDir, 'timelines');
    const found = Array.from(findTimelineDirectories(this.#directory).indexes.values(), ({ index }) => index);
    for (const [tenantId, indexes] of Map.groupBy(found, (index) => index.tenantId)) {
      if (tenantId !== TEMPLATE_TENANT_ID)
        this.#onDisk.set(
          tenantId,
          indexes.map(({ timelineId }) => timelineId),
        );
    }
  }

  list(): Attachment[] {
    return Array.from(this.#onDisk.keys(), (tenantId) => ({ tenantId, generation: this.#generationOf(tenantId) }));
  }

  attach(request: AttachRequest): ReturnType<TenantService['attach']> {
    const { tenantId, generation } = request;
    return this.#locks.run(tenantId, async () => {
      if (this.#generationOf(tenantId) >= generation) return { storedGeneration: this.#generationOf(tenantId) };
      if (this.#attached.has(tenantId)) {
        // Check that the object store is reachable before unloading the project's timelines. If it is down, this
        // throws, and the timelines are still served.
        await this.#newestIndexes(tenantId);
        await this.#unload(tenantId);
      }
      const newest = await this.#newestIndexes(tenantId);
      const storedGeneration = newest.reduce((highest, index) => Math.max(highest, index.generation), 0);
      if (storedGeneration >= generation) return { storedGeneration };
      await this.#load(request, newest);
      return undefined;
    });
  }

  async handOver(attachment: Attachment): Promise<Handover> {
    const remote = this.#options.remotes.of(this.#tenant(attachment));
    const handover = await prepareHandover(this.#options, remote, attachment.tenantId);
    // Wait for the queued deletions in the object store. Objects that are still undeleted when the project moves would
    // become orphans.
    await remote.settled(SWITCH_MS);
    return handover;
  }

  async warmUp(attachment: Attachment): Promise<void> {
    await this.#tenant(attachment).warm;
  }

  async isSettled(attachment: Attachment): Promise<boolean> {
    return this.#options.remotes.of(this.#tenant(attachment)).settled(0);
  }

  detach({ tenantId, generation }: Attachment): Promise<void> {
    return this.#locks.run(tenantId, async () => {
      if (this.#generationOf(tenantId) > generation) return;
      await this.#unload(tenantId);
      const timelineIds = await this.#lostByStore(tenantId);
      if (timelineIds.length > 0) {
        const next = 'to upload them again, move the project to this pageserver with "strata projects move"';
        this.#options.log.error({ tenantId, timelineIds }, `the object store lacks timelines of this disk: ${next}`);
        return;
      }
      for (const timelineId of this.#onDisk.get(tenantId) ?? []) {
        await removeTimelineDirectory(join(this.#directory, timelineId));
      }
      this.#onDisk.delete(tenantId);
      this.#options.log.info({ tenantId, generation }, 'detached a project');
    });
  }

  /**
   * Wraps the pageserver's RPC methods with a check of the project's attachment. A call succeeds only if its project is
   * attached to this pageserver under the generation that the call names, and stays attached until the call ends.
   */
  guard(methods: Readonly<Record<string, RpcMethod>>): Record<string, RpcMethod> {
    const guarded = (method: RpcMethod): RpcMethod => ({
      ...method,
      handle: (params: RoutedParams, context) => this.#handle(method, params, context),
    });
    return Object.fromEntries(Object.entries(methods).map(([name, method]) => [name, guarded(method)]));
  }

  /**
   * Rejects all further requests to attach a project to this pageserver. It does not close the loaded timelines or stop
   * their uploads, which the caller must do.
   */
  close(): void {
    this.#isClosed = true;
  }

  async #handle(method: RpcMethod, params: RoutedParams, context: RpcContext): Promise<RpcReply> {
    if (context.claims.scope === 'control') {
      await this.#loadTemplates([params.timelineId, params.ancestorTimelineId, params.otherTimelineId]);
    }
    if (params.attachment === undefined) return method.handle(params as never, context);
    const { signal } = this.#tenant(params.attachment).detached;
    try {
      return await method.handle(params as never, { ...context, signal: AbortSignal.any([context.signal, signal]) });
    } finally {
      signal.throwIfAborted();
    }
  }

  #tenant({ tenantId, generation }: Attachment): Tenant {
    const tenant = this.#attached.get(tenantId);
    if (tenant === undefined || tenant.generation !== generation) throw notAttached();
    return tenant;
  }

  #generationOf(tenantId: string): number {
    return this.#attached.get(tenantId)?.generation ?? 0;
  }

  async #newestIndexes(tenantId: string): Promise<IndexName[]> {
    return Array.from((await listIndexes(this.#options.store, tenantId)).values(), (indexes) => indexes.at(-1)!);
  }

  /**
   * Returns the IDs of the timelines on the local disk for which the object store has lost data: it has neither the
   * last index that this pageserver uploaded, nor a newer one.
   */
  async #lostByStore(tenantId: string): Promise<string[]> {
    const stored = await listIndexes(this.#options.store, tenantId);
    return (this.#onDisk.get(tenantId) ?? []).filter((timelineId) => {
      const retained = readCachedIndex(join(this.#directory, timelineId));
      const newest = stored.get(timelineId)?.at(-1);
      return retained !== undefined && (newest === undefined || compareIndexes(retained, newest) > 0);
    });
  }

  async #load(request: AttachRequest, newest: readonly IndexName[]): Promise<void> {
    const { store, remotes, timelines, receiver, repairs, log } = this.#options;
    const { tenantId, generation, retentionMs, handover } = request;
    const localIds = this.#onDisk.get(tenantId) ?? [];
    const ids = [...new Set([...localIds, ...newest.map(({ timelineId }) => timelineId)])];
    this.#onDisk.set(tenantId, ids);
    const { folders: directories, broken } = await this.#adopt(newest, ids);
    await this.#loadTemplates(missingAncestors(directories));
    if (this.#isClosed) throw new StrataError('unavailable', 'the pageserver is stopping');
    timelines.retention.set(tenantId, retentionMs);
    timelines.garbage.pause(tenantId);
    const mayDelete = Promise.withResolvers<unknown>();
    const remote = remotes.open(request, mayDelete.promise);
    for (const { timelineId, holder, lsn } of handover?.leases ?? []) timelines.leases.take(timelineId, holder, lsn);
    const loaded = timelines.load(directories, broken);
    for (const timeline of loaded) {
      repairs.forget(timeline);
      receiver.timelineAdded(timeline.timelineId);
    }
    const warm = handover === undefined ? Promise.resolve() : warmUp(this.#options, tenantId, handover);
    mayDelete.resolve(handover && warm.then(() => sleep(SWITCH_MS)));
    const detached = new AbortController();
    this.#attached.set(tenantId, { tenantId, generation, detached, warm });
    if (localIds.length > 0) {
      void restoreAtStart({ store, remote, tenantId, timelines: () => loaded, repair: timelines.repair, log });
    }
    log.info({ tenantId, generation, timelineCount: loaded.length }, 'attached a project');
  }

  async #adopt(newest: readonly IndexName[], timelineIds: readonly string[]) {
    const broken = new Map<string, string>();
    await adoptIndexes({ ...this.#options, trustsKnownLayers: true }, newest, broken);
    return { folders: findTimelineDirectories(this.#directory, timelineIds), broken };
  }

  /**
   * Loads from the object store those of the given timelines that are templates (newly initialised Postgres clusters)
   * and are not loaded yet. Templates are never unloaded.
   */
  async #loadTemplates(timelineIds: Iterable<string | undefined>): Promise<void> {
    const { store, timelines } = this.#options;
    for (const id of timelineIds) {
      if (!id?.startsWith(TEMPLATE_ID_PREFIX) || !isTimelineId(id) || timelines.find(id) !== undefined) continue;
      await this.#locks.run(id, async () => {
        const newest = newestIndex(await indexesInStore(store, TEMPLATE_TENANT_ID, id));
        if (timelines.find(id) !== undefined) return;
        const { folders: directories, broken } = await this.#adopt(newest === undefined ? [] : [newest], [id]);
        timelines.load(directories, broken);
      });
    }
  }

  async #unload(tenantId: string): Promise<void> {
    const { remotes, timelines, receiver } = this.#options;
    this.#attached.get(tenantId)?.detached.abort(notAttached());
    this.#attached.delete(tenantId);
    const [ids] = await Promise.all([
      timelines.unload(tenantId, this.#onDisk.get(tenantId) ?? []),
      remotes.close(tenantId),
    ]);
    this.#onDisk.set(tenantId, ids);
    for (const timelineId of ids) {
      receiver.timelineDetached(timelineId);
      timelines.leases.forget(timelineId);
    }
  }
}
