/** Keeps the routed endpoints in sync with the metadata database, rereading only the branches that have changed. */
import { isDeepStrictEqual } from 'node:util';
import { StrataError } from '../../base/errors.ts';
import { defaultEndpoint } from '../endpoints/client-endpoint.ts';
import type { Metadata, MetadataChange } from '../metadata/metadata.ts';
import { readRoutes, type RoutedEndpoint } from './branch-routes.ts';

/** Above this number of changed metadata rows, rereading the routes of all active branches in one query is cheaper. */
const CHANGES_MAX = 100;

export interface RouteChange {
  readonly endpointId: string;
  readonly before: RoutedEndpoint | undefined;
  readonly after: RoutedEndpoint | undefined;
}

export class RouteChanges {
  readonly current = new Map<string, RoutedEndpoint>();
  defaultEndpointId: string | null = null;
  readonly #metadata: Metadata;
  readonly #agentOf: (endpointId: string) => string | undefined;
  /**
   * The metadata changes that have not been applied to the routes yet. Undefined means that the changed rows are
   * unknown, so all routes must be read again.
   */
  #changes: MetadataChange[] | undefined;

  constructor(metadata: Metadata, agentOf: (endpointId: string) => string | undefined) {
    this.#metadata = metadata;
    this.#agentOf = agentOf;
  }

  get isStale(): boolean {
    return this.#changes?.length !== 0;
  }

  note(change: MetadataChange): void {
    const { table, id } = change;
    if (table !== 'endpoints' && table !== 'branches' && table !== 'projects') return;
    if (id === undefined || table === 'projects' || this.#changes?.length === CHANGES_MAX) this.noteAll();
    else this.#changes?.push(change);
  }

  noteAll(): void {
    this.#changes = undefined;
  }

  /**
   * Applies the pending metadata changes to the routes in `current`. If this throws, the next call retries the same
   * changes.
   */
  take(): RouteChange[] {
    const branchIds = this.#changes && new Set(this.#changes.map((change) => this.#branchOf(change)));
    const found = readRoutes(this.#metadata, branchIds && [...branchIds], this.#agentOf);
    this.defaultEndpointId = this.#readDefault();
    this.#changes = [];
    const changes: RouteChange[] = [];
    for (const [endpointId, before] of this.current) {
      if (branchIds?.has(before.branchId) === false || found.has(endpointId)) continue;
      this.current.delete(endpointId);
      changes.push({ endpointId, before, after: undefined });
    }
    for (const [endpointId, after] of found) {
      const before = this.current.get(endpointId);
      this.current.set(endpointId, after);
      if (!isDeepStrictEqual(before, after)) changes.push({ endpointId, before, after });
    }
    return changes;
  }

  #branchOf({ table, id }: MetadataChange): string {
    if (table === 'branches') return String(id);
    return this.current.get(String(id))?.branchId ?? this.#metadata.byId('endpoints', String(id))?.branch_id ?? '';
  }

  #readDefault(): string | null {
    try {
      return defaultEndpoint(this.#metadata).id;
    } catch (error) {
      if (error instanceof StrataError && error.code === 'not-found') return null;
      throw error;
    }
  }
}
