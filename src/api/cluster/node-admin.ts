/** What the API can ask of a cluster about its nodes. */
import type { Finding } from '../v2/monitoring.ts';
import type { NodeList } from '../v2/nodes.ts';

export interface NodeAdmin {
  list(): NodeList;
  /** Completes a rolling upgrade. */
  finalize(): void;
  /** Removes a node that is down from the cluster. */
  remove(name: string): void;
  /** Resolves when the project's computes use that pageserver. */
  moveProject(tenantId: string, pageserver: string): Promise<void>;
  /** For `strata doctor`. */
  examine(): readonly Finding[];
}
