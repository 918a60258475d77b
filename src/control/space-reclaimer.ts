/**
 * Frees disk space in the background. Sends the agent the owner of each endpoint's files, so that the agent can remove
 * unused files. When a full disk has space again, resumes the deletions that failed meanwhile.
 *
 * An ordinary pass covers only what has changed. A complete pass covers every endpoint. It runs at the start, on a full
 * disk, after a change to unknown rows, and at long intervals for files that were left behind in any other way.
 */
import type { FileOwner } from '../api/agent.ts';
import { tunable } from '../base/process/tunable.ts';
import type { Branches } from './branches/branches.ts';
import type { ControlContext } from './core/context.ts';
import type { MetadataChange } from './metadata/metadata.ts';
import { db, type Parameter, prepared } from './metadata/query.ts';

const TICK_MS = 1_000;
/** The interval between passes that remove unused compute files, when no metadata change triggers one. */
const INTERVAL_MS = tunable('RECLAIM_MS', 60_000);
const FULL_DISK_INTERVAL_MS = 3_000;
/** Each endpoint with files adds this much to the minimum pause, and to the interval, between complete passes. */
const PAUSE_MS_PER_ENDPOINT = 20;
const INTERVAL_MS_PER_ENDPOINT = 500;

const endpointIds = db.selectFrom('endpoints').select('id');
const endpointsOfBranch = prepared((id: Parameter<string>) => endpointIds.where('branch_id', '=', id));
const ownerOfEndpoint = prepared((id: Parameter<string>) =>
  db
    .selectFrom('endpoints')
    .innerJoin('branches', 'branches.id', 'branch_id')
    .innerJoin('projects', 'projects.id', 'endpoints.project_id')
    .select((eb) => ['timeline_id', eb.fn.coalesce('branches.deleted_at', 'projects.deleted_at').as('deleted_at')])
    .where('endpoints.id', '=', id)
    .where('endpoints.deleted_at', 'is', null),
);

export class SpaceReclaimer {
  readonly #context: ControlContext;
  readonly #branches: Branches;
  #timer: NodeJS.Timeout | undefined;
  #stopWatching: (() => void) | undefined;
  #pass: Promise<void> | undefined;
  #lastPassMs = 0;
  #lastComplete = { atMs: 0, endpointCount: 0 };
  readonly #changes: MetadataChange[] = [];
  #isWanted = false;
  #isCompleteWanted = true;
  #wasFull = false;

  constructor(context: ControlContext, branches: Branches) {
    this.#context = context;
    this.#branches = branches;
  }

  start(): void {
    const { metadata, computes } = this.#context;
    this.#stopWatching = metadata.watch((changes) => {
      for (const change of changes) {
        if (change.table !== 'branches' && change.table !== 'projects') continue;
        if (change.id === undefined) this.#isCompleteWanted = true;
        else this.#changes.push(change);
      }
    });
    computes.onExit(() => (this.#isWanted = true));
    this.#timer = setInterval(() => {
      this.#pass ??= this.#reclaim()
        .catch((error: unknown) => this.#context.log.error({ err: error }, 'could not reclaim disk space'))
        .finally(() => (this.#pass = undefined));
    }, TICK_MS).unref();
  }

  async close(): Promise<void> {
    clearInterval(this.#timer);
    this.#stopWatching?.();
    await this.#pass;
  }

  async #reclaim(): Promise<void> {
    const { disk, computeFiles, metadata } = this.#context;
    const isFull = disk !== undefined && disk.level !== 'ok';
    const hasRecovered = this.#wasFull && !isFull;
    this.#wasFull = isFull;
    if (hasRecovered) this.#branches.resumeDeletions();
    const intervalMs = isFull ? FULL_DISK_INTERVAL_MS : INTERVAL_MS;
    const isDue = this.#isWanted || this.#changes.length > 0 || performance.now() - this.#lastPassMs >= intervalMs;
    const isComplete = hasRecovered || (isFull ? isDue || this.#isCompleteWanted : this.#isCompleteDue());
    if (!isDue && !isComplete) return;
    this.#isWanted = false;
    this.#isCompleteWanted &&= !isComplete;
    this.#lastPassMs = performance.now();
    const before = this.#lastComplete;
    // If this pass fails, a complete pass makes up for it after the ordinary interval.
    this.#lastComplete = { atMs: performance.now(), endpointCount: 0 };
    const { changedIds, hasDeletedProject } = this.#takeChanges();
    const seenIds = new Set<string>();
    const ownerOf = (endpointId: string): FileOwner => {
      seenIds.add(endpointId);
      return this.#ownerOf(endpointId);
    };
    if (!(await computeFiles.removeUnused(ownerOf, isComplete ? undefined : changedIds))) this.#isWanted = true;
    this.#lastComplete = isComplete ? { atMs: performance.now(), endpointCount: seenIds.size } : before;
    if (!isComplete && !hasDeletedProject) return;
    const projects = metadata.all(db.selectFrom('projects').select('id').where('deleted_at', 'is', null));
    await computeFiles.retainBases(projects.map(({ id }) => id));
  }

  #isCompleteDue(): boolean {
    const { atMs, endpointCount } = this.#lastComplete;
    const intervalMs = Math.max(INTERVAL_MS, endpointCount * INTERVAL_MS_PER_ENDPOINT);
    return performance.now() - atMs >= (this.#isCompleteWanted ? endpointCount * PAUSE_MS_PER_ENDPOINT : intervalMs);
  }

  /** Returns the endpoints of the branches that have changed since the last pass, and of newly deleted projects. */
  #takeChanges(): { changedIds: string[]; hasDeletedProject: boolean } {
    const { metadata } = this.#context;
    const changes = this.#changes.splice(0);
    const idsIn = (wanted: string) => [
      ...new Set(changes.flatMap(({ table, id }) => (table === wanted ? String(id) : []))),
    ];
    const deleted = idsIn('projects').filter((id) => metadata.byId('projects', id)?.deleted_at !== null);
    const endpoints = [
      ...idsIn('branches').flatMap((id) => metadata.all(endpointsOfBranch(id))),
      ...deleted.flatMap((id) => metadata.all(endpointIds.where('project_id', '=', id))),
    ];
    return { changedIds: endpoints.map(({ id }) => id), hasDeletedProject: deleted.length > 0 };
  }

  #ownerOf(endpointId: string): FileOwner {
    const owner = this.#context.metadata.get(ownerOfEndpoint(endpointId));
    if (owner === undefined) return { kind: 'none' };
    return owner.deleted_at === null ? { kind: 'live', timelineId: owner.timeline_id } : { kind: 'deleted' };
  }
}
