/** The wakes that wait for a spare pod. Projects take turns, so that one with many wakes does not stall the others. */
import { StrataError } from '../../base/errors.ts';
import { counters } from '../../base/metrics.ts';

export const SPARE_WAIT_MS = 30_000;

const rejections = counters('strata_pod_wakes_rejected_total', 'Wakes that failed for lack of a spare pod').of();

export class SpareQueue {
  lastRejectedAtMs: number | undefined;
  readonly #waiting = new Set<{ readonly projectId: string | undefined }>();
  /**
   * For each project, a sequence number that records when it last got a spare pod while other projects waited. The
   * waiting project with the lowest number gets the next spare.
   */
  readonly #turns = new Map<string, number>();
  #turnCount = 0;

  get waitingCount(): number {
    return this.#waiting.size;
  }

  mayClaim(projectId: string): boolean {
    const turnOf = (id: string): number => this.#turns.get(id) ?? 0;
    return [...this.#waiting].every(
      (other) => other.projectId === undefined || turnOf(other.projectId) >= turnOf(projectId),
    );
  }

  noteClaim(projectId: string): void {
    if (this.#waiting.size === 0) this.#turns.clear();
    else this.#turns.set(projectId, ++this.#turnCount);
  }

  /**
   * Queues the caller for a spare compute pod until the promise from `until()` settles. That promise must reject when
   * the wait times out, and this method then throws `unavailable`. `projectId` is undefined if the pod will not be
   * assigned to a project.
   */
  async wait(projectId: string | undefined, purpose: string, until: () => Promise<void>): Promise<void> {
    const waiter = { projectId };
    this.#waiting.add(waiter);
    try {
      await until();
    } catch {
      rejections.value++;
      this.lastRejectedAtMs = Date.now();
      const problem = `no spare compute pod to ${purpose} after waiting ${SPARE_WAIT_MS / 1000} s`;
      throw new StrataError('unavailable', `${problem}: try again; "strata doctor" shows why no pod has started`);
    } finally {
      this.#waiting.delete(waiter);
    }
  }
}
