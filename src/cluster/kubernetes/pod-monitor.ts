/**
 * The leader's view of the cluster's pods. The monitor lists them every two seconds, or immediately on request, and
 * then runs its reconcilers. Reconcilers compare the desired state with the actual state, so the next pass retries any
 * failed request.
 */
import { StrataError, toStrataError } from '../../base/errors.ts';
import type { Logger } from '../../base/log.ts';
import type { KubernetesApi } from './kubernetes-api.ts';
import { componentOf, conditionOf, type Deployment, LABELS, type Pod, type VolumeClaim } from './objects.ts';

export interface PodListing {
  /** Pods by name. */
  readonly pods: ReadonlyMap<string, Pod>;
  /** The Deployment of the spare compute pods. */
  readonly deployment: Deployment;
  /**
   * The persistent volume claims. They are listed only while a safekeeper is not ready, and this is empty otherwise.
   */
  readonly claims: readonly VolumeClaim[];
  /** When the request to list the pods began. A pod that existed at that time and is not listed has been deleted. */
  readonly startedAtMs: number;
}

/**
 * A reconciler: given the current list of pods, starts the Kubernetes requests needed to reach the desired state, and
 * returns their promises.
 */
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
  /** Timer for the next pass of listing and reconciling pods. Undefined while a pass is running. */
  #timer: NodeJS.Timeout | undefined;
  #isDue = false;
  #isClosed = false;

  constructor(api: KubernetesApi, name: string, log: Logger) {
    this.#api = api;
    this.#name = name;
    this.#log = log;
    void this.#run();
  }

  /** The latest list of pods that was fetched successfully. */
  get listing(): PodListing | undefined {
    return this.#listing;
  }

  /** The error of the latest pass of listing and reconciling pods, if it failed. */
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
    // Ignore `not-found` and `conflict`, which only mean that a pod was deleted after the pods were listed.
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
