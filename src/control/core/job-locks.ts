/**
 * Decides which jobs and tasks exclude each other, from their declarations in api/jobs/job-kinds.ts.
 *
 * A claim first waits for its turn in its queue, and then holds its mode on its branches. While it waits, it excludes
 * nothing. A conflict of modes is rejected, never awaited, so only queues can deadlock. They nest in the order `merges`
 * or `masks`, `shards`, `layout`, `catalog`.
 *
 * Claims are only in memory. A crash ends them together with their work.
 */
import type { JobRefs } from '../../api/jobs/job.ts';
import { type JobKind, locksOf, type TaskKind } from '../../api/jobs/job-kinds.ts';
import { conflicts, type LockMode, type LockQueue, type Locks } from '../../api/jobs/lock-modes.ts';
import { KeyedMutex } from '../../base/concurrency/keyed-mutex.ts';
import { StrataError } from '../../base/errors.ts';
import type { Metadata } from '../metadata/metadata.ts';

type Kind = JobKind | TaskKind;

interface Claim {
  readonly kind: Kind;
  readonly refs: JobRefs;
  /** Absent for a task. */
  readonly operationId?: string;
  isWaiting: boolean;
  turn?: Promise<void>;
  readonly released: PromiseWithResolvers<void>;
}

export class JobLocks {
  readonly #metadata: Metadata;
  readonly #queues = new KeyedMutex();
  /** By operation ID, or by a symbol for a task. */
  readonly #claims = new Map<string | symbol, Claim>();

  constructor(metadata: Metadata) {
    this.#metadata = metadata;
  }

  /** Throws `locked` if work of this kind conflicts with running work, other than that for which it would wait. */
  check(kind: Kind, refs: JobRefs): void {
    const [wanted, queue] = [modesOf(kind, refs), queueOf(kind, refs)];
    if (wanted.length === 0) return;
    for (const other of this.#claims.values()) {
      if (other.isWaiting || (queue !== undefined && queue === queueOf(other.kind, other.refs))) continue;
      const held = modesOf(other.kind, other.refs).find(({ branchId, mode }) =>
        wanted.some((each) => each.branchId === branchId && conflicts(each.mode, mode)),
      );
      if (held === undefined) continue;
      const name = this.#metadata.byId('branches', held.branchId)?.name ?? held.branchId;
      const what = other.operationId === undefined ? 'that' : `operation ${other.operationId}`;
      throw new StrataError('locked', `branch ${name} is ${held.state}: try again when ${what} has ended`);
    }
  }

  /** Runs a task with the locks of its kind. It joins its queue before this call returns. */
  async hold<T>(kind: TaskKind, refs: JobRefs, work: () => Promise<T>): Promise<T> {
    const id = Symbol(kind);
    this.check(kind, refs);
    this.claim(id, kind, refs);
    try {
      const turn = this.turn(id);
      if (turn !== undefined) await turn;
      return await work();
    } finally {
      this.release(id);
    }
  }

  /** Registers a claim that has just passed `check`. */
  claim(id: string | symbol, kind: Kind, refs: JobRefs): void {
    const isWaiting = queueOf(kind, refs) !== undefined;
    const own = typeof id === 'string' && { operationId: id };
    if (locksOf(kind) === undefined) return;
    this.#claims.set(id, { kind, refs, ...own, isWaiting, released: Promise.withResolvers() });
  }

  /** Waits for the claim's turn, if it has a queue. The `signal` of the first call can end that wait. */
  turn(id: string | symbol, signal?: AbortSignal): Promise<void> | undefined {
    const claim = this.#claims.get(id);
    if (claim?.isWaiting !== true) return undefined;
    return (claim.turn ??= new Promise((resolve, reject) => {
      const take = (): Promise<void> => {
        this.check(claim.kind, claim.refs);
        claim.isWaiting = false;
        resolve();
        return claim.released.promise;
      };
      this.#queues.run(queueOf(claim.kind, claim.refs)!, take, signal).catch(reject);
    }));
  }

  release(id: string | symbol): void {
    this.#claims.get(id)?.released.resolve();
    this.#claims.delete(id);
  }

  /** Returns the running and waiting claims of the kinds that `matches` selects. */
  claims(matches: (locks: Locks, kind: Kind) => boolean): Readonly<Claim>[] {
    return [...this.#claims.values()].filter(({ kind }) => matches(locksOf(kind)!, kind));
  }

  /** Returns true if work of this kind, or with this mode, is running or waiting on the branch. */
  has(wanted: Kind | LockMode, branchId: string): boolean {
    const found = this.claims(({ mode }, kind) => wanted === kind || wanted === mode);
    return found.some(({ refs }) => branchIdsOf(refs).includes(branchId));
  }

  /** Returns true if work is running or waiting in the queue of the project or branch `ownerId`. */
  isQueueBusy(queue: LockQueue, ownerId: string): boolean {
    return [...this.#claims.values()].some(({ kind, refs }) => queueOf(kind, refs) === `${queue} ${ownerId}`);
  }
}

function branchIdsOf({ branchId, lockedIds }: JobRefs): readonly string[] {
  return lockedIds ?? (branchId === undefined ? [] : [branchId]);
}

function modesOf(kind: Kind, refs: JobRefs): { branchId: string; mode: LockMode; state: string }[] {
  const locks = locksOf(kind);
  if (locks?.mode === undefined) return [];
  const own = branchIdsOf(refs).map((branchId) => ({ branchId, mode: locks.mode, state: locks.state }));
  const { sourceId } = refs;
  return sourceId === undefined ? own : [...own, { branchId: sourceId, mode: 'compare', state: 'being merged' }];
}

function queueOf(kind: Kind, { projectId, branchId }: JobRefs): string | undefined {
  const queue = locksOf(kind)?.queue;
  return queue && `${queue} ${queue === 'merges' ? projectId : branchId}`;
}
