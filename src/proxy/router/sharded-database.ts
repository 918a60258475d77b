/**
 * A proxy's cached layout and schema of one sharded database. A stale cache is harmless, because each shard checks
 * every transaction against its own layout and schema (compute/shim/sessions/shard.c).
 */
import { setTimeout as sleep } from 'node:timers/promises';
import { isDeepStrictEqual } from 'node:util';
import { CACHE_TTL_MS } from '../../api/gateway/logins.ts';
import type { ShardRoute, ShardState } from '../../api/shards/layout.ts';
import { StrataError } from '../../base/errors.ts';
import { BUCKET_COUNT } from '../../sharding/buckets.ts';
import { schemaOf, type StoredSchema } from '../../sharding/schema/stored-schema.ts';
import type { OidTranslation } from '../pool/server-connection.ts';
import type { ComputeHandle } from '../session/compute-access.ts';
import { oidTranslation } from './oids/oids.ts';
import { RoutingSchema } from './routing-schema.ts';

/** The shards, in the order of their buckets. The first is the home shard. */
export type Layout = readonly ShardRoute[];

/** Wakes the home shard on behalf of a client. */
export type WakeHome = () => Promise<ComputeHandle>;

const POLL_MS = 3;
/**
 * How long a statement whose bucket is being moved waits for the new layout. After this time, it is retried on the old
 * shard, in case the move was abandoned.
 */
const RETRY_MS = 30;
const UNSETTLED_MS = 1000;

interface ShardSchema {
  /**
   * The ID of the router's schema version at the time when this entry was cached. The entry is stale once the router
   * has switched to another version.
   */
  readonly askedFor: number;
  readonly schema: RoutingSchema;
  readonly oids: OidTranslation | undefined;
}

export class ShardedDatabase {
  layout: Layout = [];
  schema!: RoutingSchema;
  clientCount = 0;
  lastUsedMs = Date.now();
  #home: ComputeHandle | undefined;
  #loading: Promise<void> | undefined;
  #loadedUntilMs = 0;
  /** The layout version at the last `refresh`. */
  #version: number | undefined;
  #poll: Promise<void> | undefined;
  #settledAtMs = 0;
  /** Each shard's schema, by endpoint ID. */
  readonly #shards = new Map<string, ShardSchema>();

  /**
   * True if the layout has been stable recently. It is false for a short time after buckets have moved, or after a
   * shard has refused a transaction's buckets. While it is false, the router must expect that a shard is removed and
   * stops.
   */
  get isSettled(): boolean {
    if (this.#settledAtMs !== 0 && performance.now() > this.#settledAtMs) this.#settledAtMs = 0;
    return this.#settledAtMs === 0;
  }

  /**
   * Prepares the cache for a new client. The layout version must be as recent as the client's login, because `shards
   * remove` and `shards init` can have replaced the whole schema. The first statement would then fail.
   */
  load(wakeHome: WakeHome): Promise<void> {
    this.lastUsedMs = Date.now();
    if (this.#loading === undefined || this.lastUsedMs >= this.#loadedUntilMs) {
      this.#loadedUntilMs = this.lastUsedMs + CACHE_TTL_MS;
      this.#loading = this.#refreshIfOutdated(wakeHome).catch((error: unknown) => {
        this.#loading = undefined;
        throw error;
      });
    }
    return this.#loading;
  }

  /** Reads the layout and the schema from the home shard. */
  async refresh(wakeHome: WakeHome): Promise<void> {
    const state = await this.#askHome(wakeHome, this.layout.length === 0 ? 0 : this.schema.id);
    if (state.schema !== undefined) this.#adopt(parseStored(state.schema));
    this.#noteLayout(state);
    this.#version = state.spec.version;
  }

  /** Resolves when the layout has changed, or after a short timeout. */
  async awaitChange(layout: Layout, wakeHome: WakeHome): Promise<void> {
    this.#settledAtMs = performance.now() + UNSETTLED_MS;
    const deadlineMs = performance.now() + RETRY_MS;
    while (this.layout === layout && performance.now() < deadlineMs) {
      await (this.#poll ??= this.#pollLayout(wakeHome).finally(() => (this.#poll = undefined)));
    }
  }

  /**
   * Returns the cached schema of one shard. Returns undefined if the shard must be queried, because its schema is not
   * cached or was cached under an earlier schema version of the router.
   */
  known(compute: ComputeHandle): ShardSchema | undefined {
    const known = this.#shards.get(compute.endpointId);
    return known?.askedFor === this.schema.id ? known : undefined;
  }

  /**
   * Reads the schema of one shard. If `isNewer` is true, the router also adopts that schema for planning statements
   * from now on.
   */
  async ask(compute: ComputeHandle, isNewer: boolean): Promise<ShardSchema> {
    const before = this.#shards.get(compute.endpointId);
    const { schema: text } = await compute.shardState(before?.schema.id ?? 0);
    const stored = text === undefined ? undefined : parseStored(text);
    const schema = stored === undefined ? before!.schema : this.#routingSchemaOf(stored);
    if (isNewer && schema.id !== this.schema.id) this.schema = schema;
    const oids = stored === undefined ? before!.oids : oidTranslation(stored);
    const found = { askedFor: this.schema.id, schema, oids };
    this.#shards.set(compute.endpointId, found);
    return found;
  }

  #routingSchemaOf({ id, content }: StoredSchema): RoutingSchema {
    return this.layout.length > 0 && id === this.schema.id ? this.schema : new RoutingSchema(id, schemaOf(content));
  }

  #adopt(stored: StoredSchema): void {
    this.schema = this.#routingSchemaOf(stored);
  }

  /** Asking for only the layout runs no SQL, so it never waits for the shard's other work. */
  async #refreshIfOutdated(wakeHome: WakeHome): Promise<void> {
    if (this.#version !== undefined && (await this.#askHome(wakeHome, null)).spec.version === this.#version) return;
    await this.refresh(wakeHome);
  }

  async #pollLayout(wakeHome: WakeHome): Promise<void> {
    const { layout } = this;
    this.#noteLayout(await this.#askHome(wakeHome, null));
    if (this.layout === layout) await sleep(POLL_MS);
  }

  #noteLayout({ spec: { shards = [] } }: ShardState): void {
    if (isDeepStrictEqual(shards, this.layout)) return;
    const isWhole = shards.every(({ first, end }, at) => first === (shards[at - 1]?.end ?? 0) && end > first);
    if (!isWhole || shards.at(-1)?.end !== BUCKET_COUNT)
      throw new StrataError('internal', 'the layout of the shards is invalid');
    this.layout = shards;
    this.#shards.clear();
  }

  async #askHome(wakeHome: WakeHome, knownSchemaId: number | null): Promise<ShardState> {
    const state = await this.#home?.shardState(knownSchemaId).catch(() => undefined);
    if (state !== undefined) return state;
    this.#home = await wakeHome();
    return this.#home.shardState(knownSchemaId);
  }
}

export function shardOf(layout: Layout, bucket: number): ShardRoute {
  return layout.find(({ end }) => bucket < end)!;
}

function parseStored(text: string): StoredSchema {
  return JSON.parse(text) as StoredSchema;
}
