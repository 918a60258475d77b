/**
 * The leader's view of the cluster's pods. It lists them every two seconds, and at once on request, and then runs its
 * reconcilers. They compare what should be with what is, so the next pass repeats a request that has failed.
 */
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { KubernetesApi } from './kubernetes-api.ts';
import { componentOf, conditionOf, type Deployment, LABELS, type Pod, type VolumeClaim } from './objects.ts';

export interface PodListing {
  /** By name. */
  readonly pods: ReadonlyMap<string, Pod>;
  /** Of the spare compute pods. */
  readonly deployment: Deployment;
  /** Empty while all safekeepers are ready. */
  readonly claims: readonly VolumeClaim[];
  /** A pod that existed then, and is not listed, is gone. */
  readonly startedAtMs: number;
}

/** Returns the requests that it has begun. */
export type Reconciler = (listing: PodListing) => readonly Promise<unknown>[];

const INTERVAL_MS = 2_000;
const PAUSE_MS_MIN = 200;

export class PodMonitor {
  readonly #api: KubernetesApi;
  readonly #name: string;
  readonly #log: Logger;
  readonly #reconcilers: Reconciler[] = [];
  #listing: PodListing | undefined;
  #failure: StrataError | undefined;
  /** Undefined during a pass. */
  #timer: NodeJS.Timeout | undefined;
  #isDue = false;
  #isClosed = false;

  constructor(api: KubernetesApi, name: string, log: Logger) {
    this.#api = api;
    this.#name = name;
    this.#log = log;
    void this.#run();
  }

  /** The last one that succeeded. */
  get listing(): PodListing | undefined {
    return this.#listing;
  }

  /** Of the last pass. */
  get failure(): StrataError | undefined {
    return this.#failure;
  }

  add(reconciler: Reconciler): void {
    this.#reconcilers.push(reconciler);
  }

  refresh(): void {
    if (this.#isDue) return;
    this.#isDue = true;
    if (this.#timer !== undefined) this.#schedule();
  }

  close(): void {
    this.#isClosed = true;
    clearTimeout(this.#timer);
  }

  #schedule(): void {
    clearTimeout(this.#timer);
    if (!this.#isClosed) this.#timer = setTimeout(() => void this.#run(), this.#isDue ? PAUSE_MS_MIN : INTERVAL_MS);
  }

  async #run(): Promise<void> {
    [this.#timer, this.#isDue] = [undefined, false];
    const failure = await this.#pass().catch(toStrataError);
    if (failure !== undefined && failure.message !== this.#failure?.message && !this.#isClosed) {
      this.#log.warn({ reason: failure.message }, 'could not update the pods');
    }
    this.#failure = failure;
    this.#schedule();
  }

  async #pass(): Promise<StrataError | undefined> {
    const listing = (this.#listing = await this.#list());
    if (this.#isClosed) return undefined;
    const results = await Promise.allSettled(this.#reconcilers.flatMap((reconcile) => reconcile(listing)));
    const errors = results.flatMap((result) => (result.status === 'rejected' ? toStrataError(result.reason) : []));
    // These two mean that a pod has gone since the list.
    return errors.find(({ code }) => code !== 'not-found' && code !== 'conflict');
  }

  async #list(): Promise<PodListing> {
    const startedAtMs = Date.now();
    const selector = encodeURIComponent(`${LABELS.cluster}=${this.#name}`);
    const [{ items }, deployment] = await Promise.all([
      this.#api.get<{ items: Pod[] }>(`pods?labelSelector=${selector}`),
      this.#api.get<Deployment>(`deployments/${this.#name}-compute`),
    ]);
    const hasTrouble = items.some(
      (pod) => componentOf(pod) === 'safekeeper' && conditionOf(pod, 'Ready')?.status !== 'True',
    );
    const claims = hasTrouble ? (await this.#api.get<{ items: VolumeClaim[] }>('persistentvolumeclaims')).items : [];
    return { pods: new Map(items.map((pod) => [pod.metadata.name, pod])), deployment, claims, startedAtMs };
  }
}
