/** The Kubernetes-specific part of the leading control plane (docs/internals/kubernetes.md). */
import type { KubernetesOptions } from '../../api/cluster-options.ts';
import type { Finding } from '../../api/v2/monitoring.ts';
import type { Logger } from '../../base/log.ts';
import type { Metric } from '../../base/metrics.ts';
import type { Metadata } from '../../control/metadata/metadata.ts';
import { Settings } from '../../control/metadata/settings.ts';
import { PlatformKeys } from '../../orchestration/storage/platform-keys.ts';
import type { ComputeTable } from '../agents/compute-table.ts';
import { ComputePods } from '../kubernetes/compute-pods.ts';
import { keepKeysStored } from '../kubernetes/keys-secret.ts';
import type { KubernetesApi } from '../kubernetes/kubernetes-api.ts';
import { examinePods } from '../kubernetes/pod-findings.ts';
import { PodMonitor } from '../kubernetes/pod-monitor.ts';
import { deleteUnknownPods, forgetDeletedPods, labelLeader, labelProxies } from '../kubernetes/role-pods.ts';
import { StoredObjects } from '../kubernetes/stored-objects.ts';
import type { LinkServer } from '../link/link-server.ts';
import type { AttachmentTable } from '../pageservers/attachment-table.ts';
import { isNeededPageserver } from './control-nodes.ts';

export interface ControlPodsOptions extends KubernetesOptions {
  readonly api: KubernetesApi;
  readonly link: LinkServer;
  readonly metadata: Metadata;
  readonly attachments: AttachmentTable;
  readonly dataDirectory: string;
  readonly log: Logger;
}

export class ControlPods {
  readonly #options: ControlPodsOptions;
  readonly #monitor: PodMonitor;
  #pool: ComputePods | undefined;

  /** Points the Kubernetes Services at this control plane, so that nodes and users find it. */
  constructor(options: ControlPodsOptions) {
    const { api, name, podName, link, dataDirectory, log } = options;
    this.#options = options;
    this.#monitor = new PodMonitor(api, name, log);
    this.#monitor.add(labelLeader(api, podName));
    this.#monitor.add(labelProxies(api, link));
    this.#monitor.add(deleteUnknownPods(api, link));
    const keys = new PlatformKeys(dataDirectory, new Settings(options.metadata));
    this.#monitor.add(keepKeysStored(new StoredObjects(api, name), this.#monitor, dataDirectory, keys, log));
    link.on('down', () => this.#monitor.refresh());
    link.on('up', ({ row }) => row.role === 'proxy' && this.#monitor.refresh());
  }

  /**
   * Creates the pool of Kubernetes compute pods and passes it to `table`, which from then on starts computes in those
   * pods.
   */
  serve(table: ComputeTable): void {
    table.pool = this.#pool = new ComputePods({ ...this.#options, monitor: this.#monitor, table });
  }

  /** Starts managing pods. Call it once every agent has reported its computes or is down. */
  manage(): void {
    const { api, link, attachments } = this.#options;
    this.#pool!.manage();
    this.#monitor.add(forgetDeletedPods(api, link, (node) => isNeededPageserver(node, { link, attachments })));
  }

  examine(): Finding[] {
    const { listing, failure } = this.#monitor;
    const { api, link } = this.#options;
    const joined = link.nodes().filter(({ state }) => state === 'up' || state === 'down');
    return examinePods({
      ...{ namespace: api.namespace, listing, failure: failure?.message, pool: this.#pool!.status, nowMs: Date.now() },
      joinedPods: new Set(joined.flatMap(({ row }) => row.pod_name ?? [])),
    });
  }

  metrics(): Metric[] {
    return this.#pool!.metrics();
  }

  close(): void {
    this.#monitor.close();
  }
}
